//! Standby copies in the daemon's API, and the decisions about them that the master's survey and the jobs share.

use std::collections::BTreeMap;

use model::backup::{Doubt, Failed};
use model::instance_list::{InstanceList, LastState};
use model::standby::{Content, LastBackup, Promotion, Sites, StandbyChange, Subscription, is_plausible};
use model::{Command, InstanceId, State, Timestamp, Uuid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::backups::BackupEntry;

/// A standby copy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CopyInfo {
    /// The name of the instance.
    pub instance: String,
    /// The name of the backup target.
    pub target: String,
    /// The name of the cluster that it follows.
    pub source: Option<String>,
    pub state: CopyState,
    /// The ID of the backup that it holds.
    pub backup: Option<String>,
    /// The instant that this backup holds.
    pub time: Option<Timestamp>,
    /// Seconds since then, unless that is in the future.
    pub age_s: Option<u64>,
    /// The age above which it is a problem.
    pub max_age_s: u64,
    /// For networks and bridges of the source, those of this cluster.
    pub network_map: BTreeMap<String, String>,
    /// The last failure of an update or else of a test, unless one has succeeded since.
    pub failure: Option<Failed>,
    /// Why it is failing, in sentences.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The state of a standby copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    /// It holds a recent backup.
    Ready,
    /// It holds the backup of the source's handover.
    Final,
    /// Its backup is too old, or dated in the future.
    Stale,
    /// Its last update or test has failed, or its node lacks a bridge for it.
    Failing,
    /// An update is being written or undone.
    Updating,
    /// A test is running or being undone.
    Testing,
    /// This cluster has handed it over, and follows no other yet.
    HandedOver,
    /// This cluster's last backup of it is missing.
    Unsaved,
}

impl CopyState {
    /// Returns its name, as in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Final => "final",
            Self::Stale => "stale",
            Self::Failing => "failing",
            Self::Updating => "updating",
            Self::Testing => "testing",
            Self::HandedOver => "handed_over",
            Self::Unsaved => "unsaved",
        }
    }
}

/// Returns the seconds since `time`, unless a wrong clock has dated it in the future.
pub fn age_s(time: Timestamp, now: Timestamp) -> Option<u64> {
    time.unless_future(now).map(|time| now.0.saturating_sub(time.0) / 1_000_000)
}

/// Returns an age in the largest unit of which it has at least two, rounded down.
pub fn age_text(seconds: u64) -> String {
    let mut units = [(86_400, "days"), (3600, "h"), (60, "min")].into_iter();
    let (length, unit) = units.find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "s"));
    format!("{} {unit}", seconds / length)
}

/// Returns the backup that a copy should hold, which may be the one that it holds (Y2). `all` is a target's listing.
pub fn wanted_backup<'a>(
    sites: &Sites,
    instance: InstanceId,
    source: Uuid,
    all: &'a [BackupEntry],
    now: Timestamp,
) -> Option<&'a BackupEntry> {
    let held = sites.copies.get(&instance).and_then(|copy| copy.content.as_ref());
    // What the source wrote before this cluster ran the instance, or before its own promotion, has been replaced since.
    let of_source = sites.elsewhere.get(&instance).filter(|promotion| promotion.site.id == source);
    let floor = of_source.map_or(0, |promotion| promotion.number).max(sites.note(instance).promotion);
    let floor = held.map_or(floor, |content| content.note.promotion.max(floor));
    // The listing has the order of making. Only if the held backup was removed do the source's times decide.
    let of_same_source = held.filter(|content| content.made_by == source);
    let position = of_same_source.and_then(|content| all.iter().position(|backup| backup.id == content.backup));
    let is_later = |backup: &BackupEntry, content: &Content| position.is_some() || backup.time >= content.time;
    all[position.unwrap_or(0)..].iter().rfind(|backup| {
        (backup.instance_id, backup.cluster_id) == (instance, Some(source))
            && backup.site.promotion >= floor
            && is_plausible(backup.site.promotion, now)
            && backup.site.last != Some(LastBackup::Superseded)
            && backup.warning().is_none()
            && of_same_source.is_none_or(|content| is_later(backup, content))
    })
}

/// Returns a sentence, without a full stop, if the source has marked the backup that a copy holds (C18).
pub fn held_damage(copy: &model::standby::StandbyCopy, all: &[BackupEntry]) -> Option<String> {
    let source = copy.settings.source.as_ref()?;
    let held = copy.content.as_ref().filter(|held| held.made_by == source.id)?;
    let backup = all.iter().find(|backup| backup.id == held.backup)?;
    backup.warning().filter(|_| matches!(backup.doubt, Some(Doubt::DamagedReplica | Doubt::Suspect)))
}

/// Returns the name and the backup of each instance that a subscription covers, and that this cluster lacks.
pub fn missing_copies<'a>(
    state: &State,
    subscription: &Subscription,
    list: &'a InstanceList,
    all: &'a [BackupEntry],
    now: Timestamp,
) -> Vec<(&'a str, &'a BackupEntry)> {
    let covered = list.instances.iter().filter(|(id, listed)| {
        listed.state != LastState::Standby
            && (subscription.tags.is_empty() || !subscription.tags.is_disjoint(&listed.tags))
            && !subscription.removed.contains(*id)
            && !state.instances.contains_key(*id)
    });
    let with_backups = covered.filter_map(|(id, listed)| {
        Some((listed.name.as_str(), wanted_backup(&state.sites, *id, list.cluster, all, now)?))
    });
    with_backups.collect()
}

/// Returns whether a copy needs a rollback, and its snapshot is lost or may be damaged.
pub fn has_lost_undo(state: &State, id: InstanceId) -> bool {
    let Some(undo) = state.sites.copies.get(&id).and_then(|copy| copy.undo) else { return false };
    state.snapshots.get(&undo).is_none_or(|snapshot| snapshot.given_up.is_some())
        || state.instances.get(&id).is_some_and(|instance| instance.is_in_doubt(undo))
}

/// Returns the commands that record what a target's marks say about this cluster's instances.
pub fn news(state: &State, marks: &[Promotion], now: Timestamp) -> Vec<Command> {
    let mut latest = BTreeMap::new();
    for mark in marks.iter().filter(|mark| is_plausible(mark.number, now) && state.is_news(mark)) {
        // This cluster's own marks come first, or an older one of another cluster would briefly count as a rival.
        let last = latest.entry((!state.is_own(mark), mark.instance)).or_insert(mark);
        if last.number < mark.number {
            *last = mark;
        }
    }
    let seen =
        |mark: &Promotion| Command::Standby { instance: mark.instance, change: StandbyChange::Seen(mark.clone()) };
    latest.into_values().map(seen).collect()
}

#[cfg(test)]
mod tests {
    use model::standby::{CopySettings, SiteNote, StandbyCopy};
    use serde_json::json;

    use super::*;

    const INSTANCE: InstanceId = InstanceId(Uuid::from_u128(1));
    const SOURCE: Uuid = Uuid::from_u128(2);
    const OTHER: Uuid = Uuid::from_u128(3);

    fn backup(id: &str, time: u64) -> BackupEntry {
        let entry = json!({"id": id, "instance": "db", "instance_id": INSTANCE, "cluster": "a", "cluster_id": SOURCE,
            "time": time, "frozen": false, "disks": [], "site": {"promotion": 1}});
        serde_json::from_value(entry).unwrap()
    }

    #[test]
    fn a_copy_moves_only_forward_along_one_instance_of_one_cluster() {
        let (held, mut sites) = (backup("held", 50), Sites::default());
        let (start_order, connections, disks, undo, test, failure) = Default::default();
        let (id, time, note) = (held.id.clone(), held.time, held.site);
        let services = BTreeMap::new();
        let content =
            Some(Content { backup: id, time, made_by: SOURCE, note, start_order, connections, disks, services });
        let settings = CopySettings::new("nas");
        sites.copies.insert(INSTANCE, StandbyCopy { settings, content, undo, test, failure });
        let wanted =
            |all: &[BackupEntry]| wanted_backup(&sites, INSTANCE, SOURCE, all, time).map(|backup| backup.id.clone());
        let new = || backup("new", 60);
        for unfit in [
            BackupEntry { instance_id: InstanceId(OTHER), ..new() },
            BackupEntry { cluster_id: Some(OTHER), ..new() },
            BackupEntry { cluster_id: None, ..new() },
            BackupEntry { replicas_differed: true, ..new() },
            BackupEntry { site: SiteNote::default(), ..new() },
            BackupEntry { site: SiteNote { promotion: u32::MAX, last: None }, ..new() },
            BackupEntry { site: SiteNote { promotion: 1, last: Some(LastBackup::Superseded) }, ..new() },
        ] {
            assert_eq!(wanted(&[held.clone(), unfit.clone()]).as_deref(), Some("held"), "{unfit:?}");
        }
        assert_eq!(
            wanted(&[held.clone(), BackupEntry { instance: "renamed".into(), ..new() }]).as_deref(),
            Some("new")
        );
        assert_eq!(wanted(&[held, backup("after a clock step", 10)]).as_deref(), Some("after a clock step"));
        // The held backup has expired.
        assert_eq!(wanted(&[backup("old", 40)]), None);
        assert_eq!(wanted(&[backup("old", 40), new()]).as_deref(), Some("new"));
    }
}
