//! Drills: rehearsals of a takeover with a canary instance (protocol, 9.3).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Instance, InstanceId, JobId, RunId, State, Timestamp, Uuid};

/// The name of every canary. It is not a host name, so no user's instance can have it.
pub const CANARY_NAME: &str = "drill_canary";
/// The upper half of every canary's ID. It makes the UUID one of version 8, and all other instances have version 4.
const CANARY_PREFIX: u64 = 0xca9a_0000_0000_8000;

/// The range of the interval between scheduled drills, in seconds.
pub const INTERVAL_RANGE: std::ops::RangeInclusive<u64> = 60..=366 * DAY_S;
/// Maximum number of results, and of leftovers; the oldest are dropped first.
pub const MAX_RESULTS: usize = 20;
const DAY_S: u64 = 86_400;

/// Returns the ID for a canary, given a fresh UUID.
pub fn canary_id(fresh: Uuid) -> InstanceId {
    InstanceId(Uuid::from_u64_pair(CANARY_PREFIX, fresh.as_u64_pair().1))
}

/// What the cluster knows about drills.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Drills {
    /// When the master starts a drill by itself.
    pub schedule: Option<Schedule>,
    /// The newest results, oldest first.
    pub results: Vec<DrillResult>,
    /// The canary that was stopped and waits for its takeover, and the run that has ended.
    pub stopped: Option<(InstanceId, RunId)>,
    /// Removed canaries of which a node may still have a replica or a process.
    pub leftovers: Vec<Instance>,
}

/// The schedule of drills.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// Seconds from the end of one drill to the next.
    pub interval_s: u64,
    /// When it was set.
    pub since: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrillResult {
    /// The drill's job.
    pub job: JobId,
    /// When it ended.
    pub ended: Timestamp,
    /// The name of the node on which the canary was stopped.
    pub from: String,
    /// The name of the node that was to take it over.
    pub to: String,
    /// Why it failed, without a full stop; `None` if it passed.
    pub failure: Option<String>,
    /// `detection`, `commit`, `promote`, `start`, their `total`, and the guest's `boot`. Empty unless the canary
    /// answered on the other node.
    pub phases: Vec<Phase>,
    /// The number of writes that the canary had reported as acknowledged when it was stopped.
    pub writes_acknowledged: Option<u16>,
    /// The number of consecutive writes that it found on the other node.
    pub writes_found: Option<u16>,
}

/// One phase of a takeover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Phase {
    pub name: String,
    /// What `cardume ha bound` allows for it, in milliseconds; `None` if it is not part of the bound.
    pub promised_ms: Option<u64>,
    /// Its duration in milliseconds; `None` if the job was interrupted meanwhile.
    pub took_ms: Option<u64>,
    /// Whether the duration is computed from the lease, and not measured.
    pub computed: bool,
}

impl Phase {
    /// Returns the milliseconds by which it took longer than promised, if it did.
    pub fn excess_ms(&self) -> Option<u64> {
        self.took_ms?.checked_sub(self.promised_ms?).filter(|ms| *ms > 0)
    }
}

/// A change of [`Drills`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrillChange {
    /// Sets the interval between drills in seconds, or removes the schedule.
    Schedule(Option<u64>),
    /// Records the owner's confirmation that the canary's process has exited (D1).
    Stopped {
        canary: InstanceId,
        /// Its current run.
        run: RunId,
    },
    /// Does to the stopped canary what the death of its owner would, so that a takeover can follow (D2). The same
    /// applies to an instance whose session of fault tolerance is [stopped](crate::ft::Phase::Stopped) (F12).
    Depose { canary: InstanceId },
    /// Ends a drill.
    End {
        /// Its result; `None` if it was cancelled.
        result: Option<DrillResult>,
        /// Its canary, if a node has not confirmed the removal.
        leftover: Option<Box<Instance>>,
    },
    /// Records that no node has anything of a canary any more.
    Cleaned { canary: InstanceId },
}

impl Drills {
    /// Returns when the next scheduled drill is due.
    pub fn due(&self, now: Timestamp) -> Option<Timestamp> {
        let Schedule { interval_s, since } = self.schedule?;
        let last = self.results.last().and_then(|last| last.ended.unless_future(now));
        let next = last.map(|ended| ended.plus_seconds(interval_s));
        Some(next.max(since.unless_future(now)).unwrap_or(now))
    }

    /// Returns whether a drill has been due for half of the interval, or for a day.
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        let Some((due, schedule)) = self.due(now).zip(self.schedule) else { return false };
        now > due.plus_seconds((schedule.interval_s / 2).min(DAY_S))
    }

    /// Returns the failed drills that were not repeated in the same direction, newest first.
    pub fn failures(&self) -> impl Iterator<Item = &DrillResult> {
        let mut seen = std::collections::BTreeSet::new();
        self.results.iter().rev().filter(move |it| seen.insert((&it.from, &it.to)) && it.failure.is_some())
    }

    pub(crate) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

impl State {
    /// Returns whether an instance is a drill's canary, or was one before it was removed.
    pub fn is_canary(&self, id: InstanceId) -> bool {
        id.0.as_u64_pair().0 == CANARY_PREFIX
    }
}
