//! Commands on standby copies (protocol, section 21).

use super::backups::MAX_FAILURE_CHARS;
use super::unknown;
use crate::backup::Failed;
use crate::standby::{Sites, StandbyChange, StandbyCopy, SubscriptionChange};
use crate::{AdminState, Applied, Instance, InstanceId, Rejection, State, Timestamp};

impl State {
    pub(super) fn change_standby(
        &mut self,
        id: InstanceId,
        change: &StandbyChange,
        at: Timestamp,
    ) -> Result<Applied, Rejection> {
        let instance = self.instances.get(&id).ok_or_else(|| unknown("Instance", id))?;
        let name = &instance.name;
        let is_in_use = instance.owner.is_some() || self.rollback(instance).is_some();
        match (change, self.sites.copies.get(&id).cloned()) {
            (StandbyChange::Configure(settings), Some(copy)) => {
                self.backup_target(&settings.target)?;
                self.sites.copies.insert(id, StandbyCopy { settings: settings.clone(), failure: None, ..copy });
            }
            (StandbyChange::Configure(settings), None) => {
                self.backup_target(&settings.target)?;
                if let Some(node) = self.may_still_run_on(instance) {
                    reject!(State, "Instance '{name}' may still run on node '{}'", self.node_name(node));
                }
                let (content, undo, test, failure) = Default::default();
                let copy = StandbyCopy { settings: settings.clone(), content, undo, test, failure };
                self.set_copy(id, Some(copy), at);
                self.forget_boot_test(id);
                self.sites.restored.remove(&id);
            }
            (StandbyChange::Begin { undo, test }, Some(copy)) => {
                if copy.content.is_none() || copy.undo.is_some() || is_in_use {
                    reject!(State, "The disks of the standby copy '{name}' are in use, or hold no backup");
                }
                self.set_copy(id, Some(StandbyCopy { undo: Some(*undo), test: *test, ..copy }), at);
            }
            (StandbyChange::Holds(content), Some(copy)) => {
                if is_in_use {
                    reject!(State, "The disks of the standby copy '{name}' are still in use");
                }
                if let Some(undo) = copy.undo {
                    self.remove_snapshot(undo)?;
                }
                let content = Some((**content).clone());
                self.set_copy(id, Some(StandbyCopy { content, undo: None, test: None, ..copy }), at);
            }
            (StandbyChange::ForgetPromotions, Some(_)) => {
                self.sites.promoted.remove(&id);
                self.sites.elsewhere.remove(&id);
            }
            (StandbyChange::Begin { .. } | StandbyChange::Holds(_) | StandbyChange::ForgetPromotions, None) => {
                reject!(State, "Instance '{name}' is no standby copy");
            }
            (StandbyChange::Outcome { job, failure }, _) => {
                if let Some(copy) = self.sites.copies.get_mut(&id) {
                    let text = failure.as_ref().map(|text| text.chars().take(MAX_FAILURE_CHARS).collect());
                    copy.failure = text.map(|text| Failed { at, job: *job, text });
                }
            }
            (StandbyChange::Restored(provenance), _) => self.sites.restored.insert(id, provenance.clone()),
            (StandbyChange::Promote(promotion), copy) => {
                if let Some(copy) = copy {
                    if copy.undo.is_some() {
                        reject!(State, "The standby copy '{name}' has the changes of an unfinished update or test");
                    }
                    self.set_copy(id, None, at);
                    self.forget_boot_test(id);
                    self.renew_generation_id(id, at);
                }
                self.sites.restored.remove(&id);
                self.sites.promoted.insert(id, promotion.clone());
            }
            (StandbyChange::Seen(promotion), _) => {
                if self.is_news(promotion) {
                    let known =
                        if self.is_own(promotion) { &mut self.sites.promoted } else { &mut self.sites.elsewhere };
                    known.insert(id, promotion.clone());
                }
            }
        }
        Ok(Applied::Done)
    }

    pub(super) fn change_subscription(&mut self, change: &SubscriptionChange, at: Timestamp) -> Result<(), Rejection> {
        match change {
            SubscriptionChange::Set(new) => {
                let target = &new.settings.target;
                self.backup_target(target)?;
                let Some(source) = &new.settings.source else { reject!(Invalid, "A subscription needs a source") };
                self.sites.subscriptions.retain(|old| !old.is_to(target, source.id));
                self.sites.subscriptions.push((**new).clone());
            }
            SubscriptionChange::End { target, source } => {
                self.sites.subscriptions.retain(|old| !old.is_to(target, *source));
            }
            SubscriptionChange::Outcome { target, source, job, failure } => {
                if let Some(subscription) = self.sites.subscriptions.iter_mut().find(|it| it.is_to(target, *source)) {
                    let text = failure.as_ref().map(|text| text.chars().take(MAX_FAILURE_CHARS).collect());
                    subscription.failure = text.map(|text| Failed { at, job: *job, text });
                }
            }
        }
        Ok(())
    }

    /// Outside a test, a copy is marked offline: it can't be started, and placement reserves no memory for it.
    fn set_copy(&mut self, id: InstanceId, copy: Option<StandbyCopy>, at: Timestamp) {
        if let Some(instance) = self.instances.get_mut(&id) {
            let may_start = copy.as_ref().is_none_or(|copy| copy.test.is_some());
            instance.want = if may_start { AdminState::Down } else { AdminState::Offline };
        }
        match copy {
            Some(copy) => self.sites.copies.insert(id, copy),
            None => self.sites.copies.remove(&id),
        }
        self.account_admin_state(id, at);
    }
}

impl Sites {
    /// Keeps a copy marked offline, whichever job asks.
    pub(super) fn check_want(&self, instance: &Instance, want: AdminState) -> Result<(), Rejection> {
        if want != AdminState::Offline && self.copies.get(&instance.id).is_some_and(|copy| copy.test.is_none()) {
            reject!(State, "Instance '{}' is a standby copy; only 'cardume standby promote' starts it", instance.name);
        }
        Ok(())
    }

    /// Refuses the removal of a target that a copy needs.
    pub(super) fn check_unused(&self, target: &str) -> Result<(), Rejection> {
        if self.subscriptions.iter().any(|subscription| subscription.settings.target == target) {
            reject!(
                State,
                "This cluster follows another through backup target '{target}'. Nothing was changed; run 'cardume \
                 standby unfollow --target {target}' first"
            );
        }
        if self.copies.values().any(|copy| copy.settings.target == target) {
            reject!(
                State,
                "Standby copies use backup target '{target}'. Nothing was changed; promote or remove those that \
                 'cardume standby list' shows"
            );
        }
        Ok(())
    }

    pub(super) fn forget(&mut self, id: InstanceId) {
        if self.copies.contains_key(&id) || self.promoted.contains_key(&id) {
            for subscription in &mut self.subscriptions {
                subscription.removed.insert(id);
            }
        }
        self.copies.remove(&id);
        self.promoted.remove(&id);
        self.elsewhere.remove(&id);
        self.restored.remove(&id);
    }
}
