//! The rules for standby copies: which backup each holds, and which site may hand over or promote (protocol, section 21).
//!
//! A copy changes only by a drawn operation, since the lab rejects the master's own updates. So it can fall behind by
//! several backups, and the one that it holds can expire.

use super::{Backup, Identity, Instance, Model, Outcome, require};
use crate::lifecycle::operation::{ClusterAction, InstanceAction, Label, Site, StandbyAction, Template};

/// Why a site has made its last backup of an instance.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LastBackup {
    Handover,
    /// It preserves the disks before the way back overwrites them.
    Superseded,
}

/// Returns how an ordinary operation ends on a copy. With `Succeeds`, the operation's usual rule applies.
pub(super) fn restriction(action: &InstanceAction) -> Option<Outcome> {
    use InstanceAction::*;
    match action {
        Remove | Rename { .. } | RemoveSnapshot { .. } | Expire { .. } | MoveDisk { .. } | Move | Failover => {
            Some(Outcome::Succeeds)
        }
        ReplaceReplica { .. } | MoveReplica | AddReplica | RemoveReplica | VerifyReplicas => Some(Outcome::Succeeds),
        Start | Reboot | Reinstall { .. } | Restore { .. } | Snapshot { .. } | Rollback { .. } => Some(Outcome::Fails),
        AddDisk { .. } | RemoveDisk { .. } | GrowDisk { .. } => Some(Outcome::Fails),
        _ => None,
    }
}

impl Model {
    /// Returns the instance with the same UUID at the other site, and its name there.
    pub fn counterpart(&self, site: Site, name: &str) -> Option<(&String, &Instance)> {
        let identity = self.instance(site, name)?.identity;
        self.instances_of(site.other()).find(|(_, other)| other.identity == identity)
    }

    /// Returns the number of a site's last promotion of an instance, or 0.
    pub(super) fn promotion(&self, site: Site, identity: Identity) -> usize {
        self.promotions.get(&(site, identity)).copied().unwrap_or(0)
    }

    fn last_promotion(&self, identity: Identity) -> usize {
        self.promotion(Site::First, identity).max(self.promotion(Site::Second, identity))
    }

    pub(super) fn apply_to_standby(&mut self, site: Site, name: &str, action: &StandbyAction) -> Option<Outcome> {
        use StandbyAction::*;
        require(!self.is_degraded(site))?;
        if let Add { of, placement } = action {
            return self.add_copy(site, name, *of, placement.template);
        }
        if let Some(torn) = action.power_failure() {
            self.apply_to_cluster(site, &ClusterAction::PowerCycle { torn })?;
        }
        let Instance { identity, template, running, damage, held, .. } = self.instance(site, name)?.clone();
        require(damage.is_none() && !self.lost_promotions.contains(&identity))?;
        let (own, other) = (self.promotion(site, identity), self.promotion(site.other(), identity));
        let is_following = held.as_ref().is_some_and(|held| held.site != site);
        match (action, held) {
            (Update { full, power_failure: None }, Some(_)) if is_following => return self.update(site, name, *full),
            (Update { full, .. }, Some(_)) if is_following => self.must_update(site, name, *full)?,
            (Test { power_failure: None }, Some(_)) if !template.is_replicated() => return Some(Outcome::Fails),
            (Test { power_failure: None }, Some(_)) => require(template == Template::Drbd)?,
            (Test { .. }, Some(_)) if is_following && template == Template::Drbd => {
                self.must_update(site, name, false)?;
            }
            (Handover { .. }, _) if is_following => return Some(Outcome::Fails),
            (Handover { .. }, None) if other > own => return Some(Outcome::Fails),
            (Handover { label }, None) => {
                if running && template.is_replicated() {
                    self.back_up(site, name, *label, false)?;
                }
                self.make_last_backup(site, name, label + 1, LastBackup::Handover)?;
            }
            (Follow { label }, held) if !is_following && !running => {
                require(self.own_backups(site.other(), identity).last()?.last != Some(LastBackup::Superseded))?;
                if self.current_backup(site.other(), identity).is_none() {
                    return Some(Outcome::Fails);
                }
                if held.is_none() {
                    self.make_last_backup(site, name, *label, LastBackup::Superseded)?;
                }
                self.must_update(site, name, false)?;
            }
            (PromotePlanned, Some(_)) if !is_following => return Some(Outcome::Fails),
            (PromotePlanned, Some(_)) => {
                self.must_update(site, name, false)?;
                let held = self.instance(site, name)?.held.as_ref()?;
                if held.last != Some(LastBackup::Handover) || held.promotion < own.max(other) {
                    return Some(Outcome::Fails);
                }
                self.promote(site, name, true)?;
            }
            // It waits for the target only briefly, so it may miss a promotion that only a mark shows.
            (Promote { start }, Some(held)) if other <= own.max(held.promotion) => self.promote(site, name, *start)?,
            (Overrule, None) if other > own => self.promote(site, name, true)?,
            _ => return None,
        }
        Some(Outcome::Succeeds)
    }

    /// Returns the newest backup that a site has made since the last promotion anywhere.
    fn current_backup(&self, source: Site, identity: Identity) -> Option<&Backup> {
        self.own_backups(source, identity).into_iter().rfind(|backup| {
            backup.promotion == self.last_promotion(identity) && backup.last != Some(LastBackup::Superseded)
        })
    }

    fn add_copy(&mut self, site: Site, name: &str, of: Label, template: Template) -> Option<Outcome> {
        let identity = self.backup(of).filter(|backup| backup.site != site)?.identity;
        let backup = self.current_backup(site.other(), identity).filter(|backup| backup.is_sound())?.clone();
        let all = self.own_backups(site.other(), identity);
        require(all.iter().all(|backup| backup.last != Some(LastBackup::Superseded)))?;
        require(self.instance(site, name).is_none() && !self.lost_promotions.contains(&identity))?;
        if self.instances_of(site).any(|(_, instance)| instance.identity == identity) {
            return Some(Outcome::Fails);
        }
        let mut copy = Instance::new(identity, template, backup.disks.clone());
        copy.secondaries = copy.secondaries.min(site.nodes().len() - 1);
        copy.settings.clone_from(&backup.settings);
        copy.held = Some(backup);
        Some(self.insert(site, name, copy))
    }

    fn must_update(&mut self, site: Site, name: &str, full: bool) -> Option<()> {
        require(self.update(site, name, full)? == Outcome::Succeeds)
    }

    fn update(&mut self, site: Site, name: &str, full: bool) -> Option<Outcome> {
        let held = self.instance(site, name)?.held.as_ref()?;
        let stored = self.backup(held.label);
        if held.site != site && stored.is_none() {
            // Only their dates say which backups are later than one that was forgotten.
            let (all, offset) = (self.own_backups(held.site, held.identity), held.clock_offset?);
            require(all.iter().all(|backup| backup.clock_offset == Some(offset)))?;
        }
        let backup = match self.current_backup(site.other(), held.identity) {
            Some(newer) if held.site == site || newer.label > held.label => newer.clone(),
            _ if full => stored?.clone(),
            _ => return Some(Outcome::Succeeds),
        };
        require(backup.is_sound())?;
        let copy = self.instances.get_mut(&(site, name.to_owned()))?;
        let keeps_disks = copy.template.is_replicated()
            && copy.disks.len() == backup.disks.len()
            && copy.disks.iter().zip(&backup.disks).all(|(disk, new)| disk.content.sectors() <= new.sectors());
        if keeps_disks {
            copy.disks.iter_mut().zip(&backup.disks).for_each(|(disk, new)| disk.content = new.clone());
        } else if copy.snapshots.is_empty() {
            copy.replace_disks(backup.disks.clone());
        } else {
            return Some(Outcome::Fails);
        }
        copy.settings.clone_from(&backup.settings);
        copy.held = Some(backup);
        Some(Outcome::Succeeds)
    }

    fn make_last_backup(&mut self, site: Site, name: &str, label: Label, reason: LastBackup) -> Option<()> {
        self.back_up(site, name, label, false)?;
        let (backup, instance) = (self.backups.last_mut()?, self.instances.get_mut(&(site, name.to_owned()))?);
        backup.last = Some(reason);
        (instance.held, instance.running) = (Some(backup.clone()), false);
        Some(())
    }

    pub(super) fn promote(&mut self, site: Site, name: &str, start: bool) -> Option<()> {
        let instance = self.instances.get_mut(&(site, name.to_owned()))?;
        (instance.held, instance.running) = (None, start);
        let identity = instance.identity;
        self.promotions.insert((site, identity), self.last_promotion(identity) + 1);
        Some(())
    }
}
