//! What the cluster has last seen in a target's repository, and how far the target's scheduled maintenance is.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Account, AccountChange, Backups, Maintenance, Space};
use crate::{JobId, Timestamp};

/// The default of [`Schedule::verify_days`](super::Schedule::verify_days).
pub const DEFAULT_VERIFY_DAYS: u32 = 30;
/// Its maximum.
pub const MAX_VERIFY_DAYS: u32 = 366;

/// The findings about a repository. They are recorded from level 9.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Health {
    /// What is wrong with instances' last backups, by their IDs. One that has vanished stays after the next backup,
    /// since older ones may have gone with it. From level 10, any damaged backup stays until a verification disproves that.
    pub conditions: BTreeMap<String, Condition>,
    /// Whether a pack is damaged, even if no backup is.
    pub has_damaged_packs: bool,
    /// Whether the next backup that ends is followed by a repair.
    pub is_repair_due: bool,
    /// The index of the [`Part`] to verify next. It counts verifications, not days, so no clock can skip a part.
    pub next_part: u32,
    /// The last scheduled job of each kind.
    pub jobs: BTreeMap<Maintenance, MaintenanceJob>,
    /// Whether it is on a removable disk that is not connected, or whose server is down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_absent: bool,
    /// Whether a copy of its key has been compared with the cluster's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_key_checked: bool,
    /// Whether all its backups are accounted for.
    #[serde(default, skip_serializing_if = "Account::is_unused")]
    pub account: Account,
    /// The space that the last job has found, if that was low. Recorded from level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub low_space: Option<Space>,
}

/// Why a backup that has succeeded cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// Some of its data is missing or bad.
    Damaged,
    /// The repository does not list it, and this cluster has not removed it.
    Vanished,
    /// It was removed on purpose.
    Forgotten,
}

/// One of several equal parts of a repository's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Which one, from 0.
    pub index: u32,
    /// How many there are.
    pub count: NonZeroU32,
}

/// A scheduled prune or verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceJob {
    pub job: JobId,
    /// When it was queued.
    pub queued: Timestamp,
    /// When it ended without having done its work.
    pub postponed: Option<Timestamp>,
    /// How many jobs in a row were postponed before it.
    pub retries: u32,
}

/// A change of [`Health`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthChange {
    /// Sets or clears the conditions of backups. A finding may be late, so it is ignored for a backup that has been
    /// forgotten. Nor has a backup vanished that was followed by another.
    Conditions(BTreeMap<String, Option<Condition>>),
    /// Records whether packs are damaged.
    Packs {
        /// See [`Health::has_damaged_packs`].
        are_damaged: bool,
        /// See [`Health::is_repair_due`].
        is_repair_due: bool,
    },
    /// Records that a part has been read.
    PartVerified(Part),
    /// Like [`BackupChange::Queued`](super::BackupChange::Queued), for maintenance.
    Queued {
        /// What the job does.
        work: Maintenance,
        /// The last such job that the proposer has seen.
        previous: Option<JobId>,
    },
    /// Has the work of this job repeated soon, if it is a scheduled one.
    Postponed(JobId),
    /// Sets [`Health::is_absent`].
    Absent(bool),
    /// Sets [`Health::is_key_checked`].
    KeyChecked,
    /// Changes [`Health::account`].
    Account(AccountChange),
    /// Sets [`Health::low_space`].
    LowSpace(Option<Space>),
}

impl Health {
    /// How many vanished backups, and how many damaged ones, are remembered besides the watched ones.
    pub const MAX_EARLIER_CONDITIONS: usize = 1000;

    /// Returns the IDs of the backups in a condition.
    pub fn backups(&self, condition: Condition) -> impl Iterator<Item = &String> {
        self.conditions.iter().filter(move |(_, found)| **found == condition).map(|(id, _)| id)
    }

    /// Returns the IDs of the vanished backups, as far as they are recorded, and the number of all whose ID is known.
    pub fn identified_losses(&self) -> (BTreeSet<&String>, u64) {
        let loss = self.account.open_loss();
        let ids =
            BTreeSet::from_iter(self.backups(Condition::Vanished).chain(loss.iter().flat_map(|loss| &loss.first)));
        let count = loss.map_or(0, |loss| loss.count).max(ids.len() as u64);
        (ids, count)
    }

    pub(super) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

impl Backups {
    /// Returns the ID of each instance's last backup on a target.
    pub fn last_backups(&self, target: &str) -> BTreeSet<String> {
        let successes = self.records.values().filter_map(|record| record.targets.get(target)?.success.as_ref());
        successes.map(|success| success.backup.clone()).collect()
    }

    /// Returns the IDs of the backups on a target whose [`Condition`] is recorded: each instance's last one, the
    /// newest, and the protected ones.
    pub fn watched_backups(&self, name: &str) -> BTreeSet<String> {
        let target = self.targets.get(&name.to_owned());
        let protection = target.and_then(|target| self.protections.get(&target.repository_id));
        let mut ids = self.last_backups(name);
        ids.extend(target.and_then(|target| target.health.account.newest.clone()));
        ids.extend(protection.into_iter().flat_map(|protection| protection.protected.iter().cloned()));
        ids
    }

    /// Returns in how many days all of a target is to be verified: the fewest that one of its schedules asks for.
    pub fn verify_days(&self, target: &str) -> Option<NonZeroU32> {
        let schedules = self.schedules.values().filter(|schedule| schedule.uses(target));
        schedules.filter_map(|schedule| NonZeroU32::new(schedule.verify_days.unwrap_or(DEFAULT_VERIFY_DAYS))).min()
    }

    /// Returns the part of a target that is to be verified next.
    pub fn next_part(&self, target: &String) -> Option<Part> {
        let count = self.verify_days(target).or(NonZeroU32::new(DEFAULT_VERIFY_DAYS))?;
        Some(Part { index: self.targets.get(target)?.health.next_part % count, count })
    }
}
