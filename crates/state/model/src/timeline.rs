//! An instance's timeline: its own events and who caused them, for `cardume instance history`.
//!
//! The [event log](crate::event) and the jobs are shared by all instances, so a busy cluster soon drops what they say
//! of a quiet instance. A timeline has its own bounds. No decision reads it.
//!
//! Everyone who may see the instance may read its timeline. So an entry has neither an error's text nor the value of a
//! parameter that is free text. Only [`EntryKind::ClonedFrom`] and the detail of [`EntryKind::Cloned`] name another
//! instance, and need a cluster role.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{JobId, RunId, SystemUser, Timestamp};

/// Maximum number of an instance's entries.
pub const MAX_ENTRIES: usize = 100;
/// Maximum bytes of all details in a timeline.
const MAX_DETAILS_SIZE: usize = 4096;
/// A longer detail is shortened.
const MAX_DETAIL_SIZE: usize = 256;

macro_rules! kinds {
    ($($name:ident: $template:literal,)*) => {
        /// The type of an entry. A new one needs a new feature level.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
        #[serde(rename_all = "snake_case")]
        pub enum EntryKind {
            $(#[doc = $template] $name,)*
        }

        impl EntryKind {
            /// All types.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns its English text, with `{}` for each detail.
            pub fn template(self) -> &'static str {
                match self {
                    $(Self::$name => $template,)*
                }
            }
        }
    };
}

kinds! {
    Created: "Created on {}",
    Renamed: "Renamed from {} to {}",
    Started: "Started on {}",
    Stopped: "Stopped",
    Rebooted: "Rebooted",
    PoweredOff: "Shut down from inside the guest",
    WaitsForNode: "Stays off until {} is back",
    Paused: "Paused",
    PausedByDisk: "Paused after a disk error",
    PausedByIsolation: "Paused, because {} lost contact with the cluster",
    Resumed: "Continued after a pause",
    Crashed: "Stopped unexpectedly on {}",
    CrashedForGood: "Stopped unexpectedly on {}, and is not restarted",
    NodeFailed: "Stopped, because {} failed",
    TakenOver: "Taken over by {} after a failure on {}",
    NotTakenOver: "Its node failed, and no other could take it over",
    MemoryKept: "Continued on {} without a reboot",
    MemoryLost: "Could not continue on {} without a reboot",
    Migrated: "Migrated from {} to {} while running",
    Moved: "Moved from {} to {}",
    Forced: "Forced to use the copy on {}, which may lack recent writes",
    CdMissing: "Its CD image was missing at the start",
    UsbMissing: "USB device {} was missing at the start",
    CopyOutdated: "The copy of disk {} on {} fell out of date",
    CopyInSync: "The copy of disk {} on {} is up to date",
    CopyRepaired: "Damaged data of disk {} on {} was repaired",
    CopyAdded: "A copy of its disks was added on {}",
    CopyRemoved: "The copy of its disks on {} was removed",
    CopyReplaced: "A copy of its disks was replaced",
    VcpusSet: "vCPUs set to {}",
    MemorySet: "Memory set to {}",
    SettingsChanged: "Settings changed: {}",
    NotesChanged: "Notes changed",
    CdChanged: "CD changed",
    TagsAdded: "Tags added: {}",
    TagsRemoved: "Tags removed: {}",
    NicAdded: "NIC added",
    NicChanged: "NIC changed",
    NicRemoved: "NIC removed",
    DiskAdded: "Disk of {} added",
    DiskChanged: "Settings of a disk changed",
    DiskRemoved: "Disk removed",
    DiskGrown: "Disk {} grown to {}",
    DiskMoved: "Storage moved to pool {}",
    DisksConverted: "Storage converted to {}",
    DisksRecreated: "Disks replaced by empty ones",
    Reinstalled: "System reinstalled",
    SnapshotTaken: "Snapshot '{}' taken",
    SnapshotRemoved: "Snapshot '{}' removed",
    RolledBack: "Rolled back to snapshot '{}'",
    Cloned: "A clone was made of it",
    ClonedFrom: "Cloned from {}",
    Exported: "Exported to {}",
    BackedUp: "Backed up",
    Restored: "Restored from a backup",
    BackupAttached: "Disks of a backup attached",
    BackupDetached: "Disks of a backup detached",
    StandbyUpdated: "Updated from the other site's backup",
    Promoted: "Promoted from a standby copy",
    HandedOver: "Handed over to another site",
    Operation: "Operation {} completed",
    StartFailed: "Could not be started",
    StopFailed: "Could not be stopped",
    MoveFailed: "A move to another node failed",
    SnapshotFailed: "A snapshot failed",
    BackupFailed: "A backup failed",
    RestoreFailed: "A restore or rollback failed",
    OperationFailed: "An operation failed",
}

/// Fills a [template](EntryKind::template) or its translation. Details without a place say which disk, NIC or clone is
/// meant; entries from below level 10 lack them.
pub fn fill(template: &str, details: &[String]) -> String {
    let (placed, others) = details.split_at(template.matches("{}").count().min(details.len()));
    let values = placed.iter().map(String::as_str).chain(std::iter::repeat(""));
    let text: String = template.split("{}").zip(values).flat_map(|(words, value)| [words, value]).collect();
    if others.is_empty() { text } else { format!("{text} ({})", others.join(", ")) }
}

/// The job that caused an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// The job, which may since have been archived.
    pub job: JobId,
    /// See [`Job::user`](crate::Job::user).
    pub user: String,
}

/// One event of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Time by the proposer's clock.
    pub at: Timestamp,
    pub kind: EntryKind,
    /// The values for the [template](EntryKind::template).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<String>,
    /// Who caused it, if a job did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<Author>,
    /// How often a schedule did this in a row, if more than once. The other fields are those of the last time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub times: Option<u32>,
}

impl Entry {
    fn is_scheduled(&self) -> bool {
        self.by.as_ref().is_some_and(|author| author.user == SystemUser::Schedule.name())
    }

    fn repeats(&self, earlier: &Self) -> bool {
        self.is_scheduled() && earlier.is_scheduled() && (self.kind, &self.details) == (earlier.kind, &earlier.details)
    }
}

/// The events of one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    entries: Vec<Arc<Entry>>,
    /// How many entries were dropped.
    pub dropped: u64,
    /// The last run that a job began. Its node reports the guest's start later, and does not know who asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) starter: Option<(RunId, Author)>,
}

impl Timeline {
    /// The entries in the order of their commits, whatever the clocks said.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.iter().map(|entry| &**entry)
    }

    pub(crate) fn add(&mut self, mut entry: Entry) {
        for detail in entry.details.iter_mut().filter(|detail| detail.len() > MAX_DETAIL_SIZE) {
            *detail = format!("{}…", &detail[..detail.floor_char_boundary(MAX_DETAIL_SIZE)]);
        }
        if let Some(last) = self.entries.pop_if(|last| entry.repeats(last)) {
            entry.times = Some(last.times.unwrap_or(1).saturating_add(1));
        }
        // A guest that continues from its checkpoint is also reported as started, before or after.
        match (self.entries.last().map(|last| last.kind), entry.kind) {
            (Some(EntryKind::MemoryKept), EntryKind::Started) => return,
            (Some(EntryKind::Started), EntryKind::MemoryKept) => drop(self.entries.pop()),
            _ => {}
        }
        self.entries.push(Arc::new(entry));
        let size = |entry: &Entry| entry.details.iter().map(String::len).sum::<usize>();
        while self.entries().map(size).sum::<usize>() > MAX_DETAILS_SIZE {
            self.drop_one(size);
        }
        if self.entries.len() > MAX_ENTRIES {
            self.drop_one(|_| 1);
        }
    }

    /// Drops the oldest entry of the type that takes the most room, so that a crash loop or a script's snapshots don't
    /// displace the one restore.
    fn drop_one(&mut self, room: impl Fn(&Entry) -> usize) {
        let mut totals = BTreeMap::<EntryKind, usize>::new();
        for entry in self.entries() {
            *totals.entry(entry.kind).or_default() += room(entry);
        }
        let largest = totals.values().max();
        let oldest = self.entries().position(|entry| totals.get(&entry.kind) == largest);
        self.entries.remove(oldest.unwrap_or_default());
        self.dropped += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::EntryKind::*;
    use super::*;

    fn timeline<'a>(entries: impl IntoIterator<Item = (EntryKind, &'a str, &'a str)>) -> Timeline {
        let mut timeline = Timeline::default();
        for ((kind, detail, user), number) in entries.into_iter().zip(0..) {
            let by = Some(Author { job: JobId(number), user: user.into() });
            timeline.add(Entry { at: Timestamp(number), kind, details: vec![detail.into()], by, times: None });
        }
        timeline
    }

    #[test]
    fn details_without_a_place_follow_the_text() {
        let text = |kind: EntryKind, details: &[&str]| {
            fill(kind.template(), &Vec::from_iter(details.iter().map(|detail| (*detail).to_owned())))
        };
        assert_eq!(text(DiskRemoved, &[]), "Disk removed");
        assert_eq!(text(DiskRemoved, &["#1", "2 GiB"]), "Disk removed (#1, 2 GiB)");
        assert_eq!(text(Renamed, &["{}", "b"]), "Renamed from {} to b");
    }

    #[test]
    fn frequent_events_do_not_displace_a_rare_one() {
        let crashes = [(Crashed, "a", "watcher"), (Started, "a", "watcher")].repeat(500);
        let timeline = timeline([(Restored, "", "root")].into_iter().chain(crashes));
        assert!(timeline.entries().map(|entry| entry.at.0).eq([0].into_iter().chain(902..=1000)));
        assert_eq!(timeline.dropped, 901);
    }

    #[test]
    fn long_details_are_bounded() {
        let tags = "€".repeat(10_000);
        let timeline = timeline([(Created, "a", "root")].into_iter().chain([(TagsAdded, tags.as_str(), "root"); 90]));
        assert!(crate::limits::json_size(&timeline) < 2 * MAX_DETAILS_SIZE);
        assert_eq!(timeline.entries[0].kind, Created);
        assert!(timeline.entries[1].details[0].ends_with("€…"));
    }

    #[test]
    fn only_a_schedules_repetitions_share_an_entry() {
        let timeline = timeline([(BackedUp, "", "schedule"); 3].into_iter().chain([(BackedUp, "", "root"); 2]));
        let entries = Vec::from_iter(timeline.entries().map(|entry| (entry.at.0, entry.times)));
        assert_eq!(entries, [(2, Some(3)), (3, None), (4, None)]);
    }

    #[test]
    fn a_guest_that_kept_its_memory_was_not_started() {
        for kinds in [[TakenOver, Started, MemoryKept], [TakenOver, MemoryKept, Started]] {
            let timeline = timeline(kinds.map(|kind| (kind, "", "")));
            assert!(timeline.entries().map(|entry| entry.kind).eq([TakenOver, MemoryKept]));
        }
    }
}
