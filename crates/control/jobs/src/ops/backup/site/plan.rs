//! What the restore of a site does with each instance (Y10). No I/O: the preview and the job give it the same readings.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use model::backup::Doubt;
use model::instance_list::{InstanceList, LastState, ListedInstance};
use model::rules::{MAX_WAIT_S, Rule};
use model::standby::{Promotion, is_plausible};
use model::timeline::EntryKind;
use model::{AdminState, Instance, InstanceId, State, Timestamp};
use protocol::backups::{BackupEntry, incomplete_listing, short_id};
use protocol::format::date_time_utc;
use protocol::op::{BackupRestoreSite, RestoredSite, SiteAction, SiteInstance};
use protocol::preview::Preview;
use protocol::{ErrorCode, Failure};
use serde::{Deserialize, Serialize};

use super::source::Source;
use crate::ops::{wrong_input, wrong_state};

/// What was read from the target.
pub struct Readings {
    pub backups: Vec<BackupEntry>,
    /// Each cluster's last list up to the requested time.
    pub lists: Vec<InstanceList>,
    pub marks: Vec<Promotion>,
}

#[derive(Serialize, Deserialize)]
pub struct Plan {
    pub(super) source: Source,
    /// The time of the source's list.
    listed_at: Option<Timestamp>,
    /// In start order.
    pub(super) entries: Vec<Entry>,
    pub(super) start_order: BTreeMap<String, Rule>,
    /// Sentences without a full stop.
    pub(super) warnings: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Entry {
    pub shown: SiteInstance,
    /// Its name in the backup.
    pub former_name: String,
    /// Those of its tags that the start order names.
    pub tags: BTreeSet<String>,
    /// The number of the source's last promotion of it.
    pub promotion: u32,
    /// Whether it is yet to get its state. An instance that has run here has the state that somebody has given it.
    pub is_pending: bool,
    /// Whether its guest starts before its disks are copied.
    pub starts_now: bool,
    /// Whether it has a newer backup, which is damaged.
    pub is_outdated: bool,
}

/// What the target says about one instance of the source.
struct Subject<'a> {
    id: InstanceId,
    name: &'a str,
    state: LastState,
    listed: Option<&'a ListedInstance>,
    /// The source's backups of it, oldest first.
    backups: &'a [&'a BackupEntry],
    promotion: u32,
    /// The promotion by which another cluster has taken it from the source.
    rival: Option<&'a Promotion>,
}

impl Plan {
    pub fn new(state: &State, op: &BackupRestoreSite, read: &Readings, now: Timestamp) -> Result<Self, Failure> {
        check(state, op)?;
        let source = Source::choose(state, &op.target, op.cluster.as_deref(), &read.backups)?;
        let list = read.lists.iter().find(|list| Some(list.cluster) == source.id);
        if list.is_none() && !op.tags.is_empty() {
            return Err(wrong_state(format!(
                "The target has no list of the instances of cluster '{}', so their tags are unknown. Nothing was \
                 changed; use --all, or restore them by name",
                source.name
            )));
        }
        let start_order = start_order(state, list);
        let ordering = BTreeSet::from_iter(start_order.iter().flat_map(|(tag, rule)| rule.after.iter().chain([tag])));
        let by_instance = backups_by_instance(&source, list, op.at, &read.backups);
        let marks = marks_that_count(state, read);
        let mut entries = Vec::new();
        for (id, backups) in &by_instance {
            let Some(subject) = Subject::new(*id, &source, list, backups, &marks, now) else { continue };
            let tags = Vec::from_iter(subject.listed.iter().flat_map(|listed| &listed.tags));
            if op.tags.is_empty() || tags.iter().any(|tag| op.tags.contains(*tag)) {
                let tags = tags.into_iter().filter(|tag| ordering.contains(tag)).cloned().collect();
                entries.push(Entry { tags, ..subject.entry(state, op) });
            }
        }
        if entries.is_empty() {
            let which = if op.tags.is_empty() { "backups from that time" } else { "instance with such a tag" };
            let text = format!("Cluster '{}' has no {which} on '{}'. Nothing was changed", source.name, op.target);
            return Err(Failure::refused(ErrorCode::UnknownEntity, text));
        }
        skip_former_bearers(&mut entries);
        sort(&mut entries, &start_order);
        let mut warnings = warnings(state, op, list, &entries);
        let outdated = entries.iter().filter(|entry| entry.is_outdated && entry.is_pending);
        warnings.extend(outdated.map(|entry| format!("The newest backup of {} is damaged", entry.shown.name)));
        warnings.extend(incomplete_listing(&read.backups));
        Ok(Self { warnings, listed_at: list.map(|list| list.at), source, entries, start_order })
    }

    /// Has the instances that are restored or started as its objects, so that a newer backup needs no new confirmation.
    pub fn preview(&self, op: &BackupRestoreSite) -> Preview {
        let (mut preview, name) = (Preview::default(), &self.source.name);
        let count = self.entries.iter().filter(|entry| entry.shown.action == SiteAction::Restore).count();
        preview.say(format!("{count} instance(s) of cluster '{name}' will be restored from '{}'.", op.target));
        for entry in &self.entries {
            if entry.is_pending {
                preview.about(entry.shown.uuid, entry.line());
            } else {
                preview.say(entry.line());
            }
        }
        if self.entries.iter().any(|entry| entry.shown.start) {
            preview.say(format!("Cluster '{name}' must be off, or these guests will run twice."));
        } else if self.entries.iter().any(|entry| entry.is_pending && entry.shown.state == LastState::Running) {
            preview.say(format!(
                "No guest will be started. Once you are certain that cluster '{name}' is off, add --source-is-off."
            ));
        }
        if let Some(at) = self.listed_at {
            preview.say(format!("The last change of an instance that it has recorded is from {}.", date_time_utc(at)));
        }
        for warning in &self.warnings {
            preview.say(format!("WARNING: {warning}."));
        }
        preview
    }

    pub(super) fn report(&self) -> RestoredSite {
        let instances = self.entries.iter().map(|entry| entry.shown.clone()).collect();
        RestoredSite { cluster: self.source.name.clone(), cluster_id: self.source.id, instances }
    }
}

impl Entry {
    fn line(&self) -> String {
        let SiteInstance { name, state, action, start, backup, time, reason, .. } = &self.shown;
        let then = match state {
            _ if self.starts_now => ", and started at once",
            _ if *start => ", and started",
            LastState::Offline => ", and marked offline",
            LastState::Running => ", and left stopped, although it was running",
            LastState::Unknown => ", and left stopped, because its state is unknown",
            LastState::Stopped | LastState::Standby | LastState::Removed => ", and left stopped",
        };
        let (backup, reason) = (short_id(backup.as_deref().unwrap_or_default()), reason.as_deref().unwrap_or_default());
        match action {
            SiteAction::Restore => {
                format!(
                    "{name}: restored from backup {backup} of {}{then}.",
                    time.map(date_time_utc).unwrap_or_default()
                )
            }
            SiteAction::Keep if self.is_pending => {
                format!("{name}: was restored earlier and has not run; it is kept{then}.")
            }
            SiteAction::Keep => format!("{name}: exists here, and is kept."),
            SiteAction::Skip => format!("{name}: skipped, because {reason}."),
            SiteAction::Fail => format!("{name}: CANNOT BE RESTORED, because {reason}."),
        }
    }

    fn leave_out(&mut self, action: SiteAction, reason: String) {
        let (backup, time, reason) = (None, None, Some(reason));
        self.shown = SiteInstance { action, start: false, backup, time, reason, ..self.shown.clone() };
        self.is_pending = false;
    }
}

impl<'a> Subject<'a> {
    fn new(
        id: InstanceId,
        source: &Source,
        list: Option<&'a InstanceList>,
        backups: &'a [&'a BackupEntry],
        marks: &'a [Promotion],
        now: Timestamp,
    ) -> Option<Self> {
        let (listed, newest) = (list.and_then(|list| list.instances.get(&id)), backups.last());
        let name = listed.map(|listed| &listed.name).or(newest.map(|backup| &backup.instance))?;
        let state = match list.map(|list| list.state_of(id, newest.map_or(list.at, |backup| backup.time))) {
            // It was handed over, and the list did not follow.
            _ if newest.is_some_and(|it| it.site.last.is_some() && list.is_none_or(|list| list.at < it.time)) => {
                LastState::Standby
            }
            state => state.unwrap_or(LastState::Unknown),
        };
        let (own, others): (Vec<_>, Vec<_>) =
            marks.iter().filter(|mark| mark.instance == id).partition(|mark| Some(mark.site.id) == source.id);
        let numbers = own.iter().map(|mark| mark.number).chain(backups.iter().map(|backup| backup.site.promotion));
        let promotion = numbers.filter(|number| is_plausible(*number, now)).max().unwrap_or(0);
        let rival = others.into_iter().filter(|mark| mark.number >= promotion).max_by_key(|mark| mark.number);
        Some(Self { id, name, state, listed, backups, promotion, rival })
    }

    fn entry(&self, state: &State, op: &BackupRestoreSite) -> Entry {
        let (here, choice) = (state.instances.get(&self.id), self.backup(state));
        let shown = SiteInstance {
            name: here.map_or(self.name, |here| &here.name).to_owned(),
            uuid: self.id,
            state: self.state,
            action: if here.is_some() { SiteAction::Keep } else { SiteAction::Restore },
            start: op.source_is_off && self.state == LastState::Running,
            backup: None,
            time: None,
            reason: None,
        };
        let (former_name, tags, starts_now, is_outdated) = Default::default();
        let mut entry =
            Entry { shown, former_name, tags, promotion: self.promotion, is_pending: true, starts_now, is_outdated };
        match (here, choice) {
            (Some(here), _) if state.sites.is_copy(here.id) => {
                let reason = "it is a standby copy here, which 'cardume standby promote' starts";
                entry.leave_out(SiteAction::Skip, reason.into());
            }
            (Some(here), _) => {
                let is_elsewhere = self.rival.is_some_and(|rival| !state.is_own(rival));
                entry.is_pending = !is_elsewhere && self.belongs() && is_untouched(state, here);
                entry.shown.start &= entry.is_pending;
            }
            (None, Err((action, reason))) => entry.leave_out(action, reason),
            (None, Ok(backup)) => {
                (entry.shown.backup, entry.shown.time) = (Some(backup.id.clone()), Some(backup.time));
                entry.former_name.clone_from(&backup.instance);
                let was_mirrored = self.listed.is_some_and(|listed| listed.is_mirrored);
                let is_mirrored = op.disk_template.map_or(was_mirrored, |template| template.is_mirrored());
                entry.starts_now = op.start_now && entry.shown.start && is_mirrored;
                entry.is_outdated = self.backups.last().is_some_and(|newest| newest.id != backup.id);
            }
        }
        entry
    }

    fn belongs(&self) -> bool {
        !matches!(self.state, LastState::Removed | LastState::Standby)
    }

    /// Returns the backup to restore, or what happens instead and why.
    fn backup(&self, state: &State) -> Result<&'a BackupEntry, (SiteAction, String)> {
        let skip = |reason: &str| Err((SiteAction::Skip, reason.to_owned()));
        let fail = |reason: String| Err((SiteAction::Fail, reason));
        if let Some(rival) = self.rival {
            return skip(&format!("cluster '{}' has promoted it", rival.site.name));
        }
        match self.state {
            LastState::Removed => return skip("it had been removed"),
            LastState::Standby => return skip("it was a standby copy, or had been handed over"),
            LastState::Running | LastState::Stopped | LastState::Offline | LastState::Unknown => {}
        }
        let choose = "choose one of 'cardume backup history' with --id";
        let Some(backup) = self.backups.iter().copied().rfind(|backup| backup.doubt != Some(Doubt::Damaged)) else {
            return match self.listed {
                Some(listed) if !listed.is_expected && self.backups.is_empty() => {
                    skip("it existed, but was not backed up to this target")
                }
                Some(_) | None => fail("that cluster has made no usable backup of it on this target".into()),
            };
        };
        if backup.site.promotion < self.promotion {
            return fail(format!("it has changed sites since that cluster's last backup; {choose}"));
        }
        if backup.warning().is_some() {
            return fail(format!("its backup {} may hold wrong data; {choose}", short_id(&backup.id)));
        }
        if state.instance_by_name(self.name).is_some() {
            let id = short_id(&backup.id);
            return fail(format!("another instance has its name here; rename that, or restore --id {id} with --as"));
        }
        Ok(backup)
    }
}

fn check(state: &State, op: &BackupRestoreSite) -> Result<(), Failure> {
    state.backup_target(&op.target)?;
    if op.start_now && !op.source_is_off {
        return Err(wrong_input("Guests are started only if their source is off; add --source-is-off"));
    }
    match &op.pool {
        Some(name) if !has_pool(state, name) => Err(wrong_input(format!("This cluster has no pool '{name}'"))),
        Some(_) | None => Ok(()),
    }
}

pub(super) fn has_pool(state: &State, name: &str) -> bool {
    state.all_pools().iter().any(|pool| pool.name == name)
}

/// Returns whether an instance was restored here, and has neither run nor been marked offline since. An interrupted
/// job leaves such instances, and so does one that was not told that the source is off.
fn is_untouched(state: &State, instance: &Instance) -> bool {
    let Some(timeline) = state.timelines.get(&instance.id).filter(|timeline| timeline.dropped == 0) else {
        return false;
    };
    let has = |kind: EntryKind| timeline.entries().any(|entry| entry.kind == kind);
    instance.want != AdminState::Offline && has(EntryKind::Restored) && !has(EntryKind::Started)
}

/// Omits this cluster's marks without a backup of its own. They are left from a restore that was undone, and the source
/// still has the newest data.
fn marks_that_count(state: &State, read: &Readings) -> Vec<Promotion> {
    let made = BTreeSet::from_iter(read.backups.iter().map(|backup| (backup.instance_id, backup.cluster_id)));
    let counts = |mark: &&Promotion| !state.is_own(mark) || made.contains(&(mark.instance, Some(mark.site.id)));
    read.marks.iter().filter(counts).cloned().collect()
}

/// Returns the source's backups of each instance that has any or is in its list.
fn backups_by_instance<'a>(
    source: &Source,
    list: Option<&InstanceList>,
    until: Option<u64>,
    all: &'a [BackupEntry],
) -> BTreeMap<InstanceId, Vec<&'a BackupEntry>> {
    let mut found = BTreeMap::from_iter(list.iter().flat_map(|list| list.instances.keys()).map(|id| (*id, Vec::new())));
    let is_early = |backup: &BackupEntry| until.is_none_or(|until| backup.time.0 / 1_000_000 <= until);
    for backup in all.iter().filter(|backup| source.has_made(backup) && is_early(backup)) {
        found.entry(backup.instance_id).or_default().push(backup);
    }
    if until.is_some() {
        // The listing has the order of making, which a wrong clock can separate from that of the times.
        found.values_mut().for_each(|backups| backups.sort_by_key(|backup| backup.time));
    }
    found
}

/// Returns the source's rules. This cluster's start order for a tag takes precedence.
fn start_order(state: &State, list: Option<&InstanceList>) -> BTreeMap<String, Rule> {
    let own = state.placement.rules.iter().filter(|(_, rule)| !rule.after.is_empty());
    let rules = list.into_iter().flat_map(|list| &list.start_order).chain(own);
    rules.map(|(tag, rule)| (tag.clone(), Rule { delay_s: rule.delay_s.min(MAX_WAIT_S), ..rule.clone() })).collect()
}

/// Without a list, only the backups show which instance had a name last.
fn skip_former_bearers(entries: &mut [Entry]) {
    let mut last = BTreeMap::new();
    for entry in entries.iter().filter(|entry| entry.shown.action == SiteAction::Restore) {
        let newest = last.entry(entry.shown.name.clone()).or_insert((entry.shown.time, entry.shown.uuid));
        *newest = (entry.shown.time, entry.shown.uuid).max(*newest);
    }
    for entry in entries.iter_mut().filter(|entry| entry.shown.action == SiteAction::Restore) {
        if last[&entry.shown.name].1 != entry.shown.uuid {
            entry.leave_out(SiteAction::Skip, "a later instance had its name".into());
        }
    }
}

/// Puts the guests that were running first, in their start order, so that their disks are copied first.
fn sort(entries: &mut [Entry], rules: &BTreeMap<String, Rule>) {
    let was_running = |entry: &Entry| entry.is_pending && entry.shown.state == LastState::Running;
    let running = entries.iter().filter(|entry| was_running(entry));
    let tags = running.map(|entry| (entry.shown.name.clone(), entry.tags.clone())).collect();
    let names = ha_rules::order::batches(rules, &tags).into_iter().flat_map(|(_, names)| names);
    let places: BTreeMap<String, usize> = names.zip(0..).collect();
    entries.sort_by_cached_key(|entry| {
        let place = places.get(&entry.shown.name).filter(|_| was_running(entry));
        (place.copied().unwrap_or(usize::MAX), !entry.is_pending, entry.shown.name.clone())
    });
}

fn warnings(state: &State, op: &BackupRestoreSite, list: Option<&InstanceList>, entries: &[Entry]) -> Vec<String> {
    let Some(list) = list else {
        let unknown = "The target has no list of that cluster's instances, so it is unknown which were running, and \
                       which had been removed";
        return vec![unknown.into()];
    };
    let restored = entries.iter().filter(|entry| entry.shown.action == SiteAction::Restore);
    let listed = Vec::from_iter(restored.filter_map(|entry| list.instances.get(&entry.shown.uuid)));
    let networks = BTreeSet::from_iter(listed.iter().flat_map(|instance| &instance.networks));
    let networks = networks.into_iter().filter(|name| state.network_by_name(name).is_none()).map(|name| {
        format!(
            "The instances in the network '{name}' will fail, which is missing; run 'cardume backup restore-config'"
        )
    });
    let pools = BTreeSet::from_iter(listed.iter().flat_map(|instance| &instance.pools).filter(|_| op.pool.is_none()));
    let pools = pools.into_iter().filter(|name| !has_pool(state, name)).map(|name| {
        format!("The disks of the pool '{name}' will go to the default pool, unless you first run 'cardume pool add'")
    });
    networks.chain(pools).collect()
}
