//! Each instance's record of the times when its guest did not run. No decision rests on it.
//!
//! `apply::availability` keeps it, from the cluster's own decisions and from the nodes' [`Observations`].

use std::collections::{BTreeMap, VecDeque};
use std::ops::Not;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{NodeGeneration, NodeId, RunId, Timestamp};

/// Maximum number of outages that are kept singly for one instance. Older ones remain as totals.
pub const MAX_OUTAGES: usize = 64;

/// While a record is ahead of the clock, the present is dated this long after its last outage, so that the next one
/// can be backdated.
const BACKDATING_MARGIN_S: u64 = 300;
/// For this long after an outage the record keeps its lead, so that late reports fit that outage.
const LATE_REPORT_WINDOW_S: u64 = 3600;

/// Why a guest did not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// A job stopped it, or it powered itself off and may stay off.
    Stop,
    /// A job stopped it, and started it on another node.
    Failover,
    /// The switchover of a migration.
    Migration,
    /// A planned shutdown or maintenance of its node or of the cluster.
    NodeShutdown,
    /// Its node failed.
    NodeFailure,
    /// It exited unexpectedly, or could not be started.
    Crash,
    /// Its node's lease had expired.
    LeaseLost,
    /// A disk returned an error.
    IoError,
    /// Something else paused it in the hypervisor.
    Paused,
    /// It ran, but failed its health check.
    CheckFailed,
}

impl Cause {
    /// Whether somebody asked for the outage.
    pub fn is_planned(self) -> bool {
        matches!(self, Self::Stop | Self::Failover | Self::Migration | Self::NodeShutdown)
    }

    /// Its name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Failover => "failover",
            Self::Migration => "migration",
            Self::NodeShutdown => "node_shutdown",
            Self::NodeFailure => "node_failure",
            Self::Crash => "crash",
            Self::LeaseLost => "lease_lost",
            Self::IoError => "io_error",
            Self::Paused => "paused",
            Self::CheckFailed => "check_failed",
        }
    }
}

/// A time during which a guest did not run, for one cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    pub cause: Cause,
    /// When it began.
    pub start: Timestamp,
    /// Whether it began at an unknown time before `start`.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub start_unknown: bool,
    /// When the guest ran again, or the cause changed.
    pub end: Option<Timestamp>,
    /// The instance's node when it began.
    pub node: NodeId,
    /// The node to which the instance was assigned meanwhile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeId>,
    /// Set if that was a takeover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takeover: Option<Takeover>,
}

/// The progress of a takeover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    pub run: RunId,
    /// When its vCPUs were started.
    pub ran: Option<Timestamp>,
    /// When its guest first answered.
    pub answered: Option<Timestamp>,
}

/// The sum of some outages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Total {
    pub count: u64,
    /// Their duration in microseconds.
    pub micros: u64,
    /// Whether one of them has an [unknown start](Outage::start_unknown).
    pub at_least: bool,
}

impl Total {
    /// Adds an outage.
    pub fn add(&mut self, micros: u64, start_unknown: bool) {
        self.count += 1;
        self.micros = self.micros.saturating_add(micros);
        self.at_least |= start_unknown;
    }
}

/// The record of one instance. It begins with the first start, or with feature level 6.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Availability {
    /// When the record began.
    pub since: Timestamp,
    /// The time from which `outages` is complete.
    pub listed_since: Timestamp,
    /// The outages before `listed_since`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier: BTreeMap<Cause, Total>,
    /// Oldest first. They do not overlap, whatever the clocks do, and only the last may be open.
    pub outages: VecDeque<Outage>,
    /// The latest run in which the guest is known to have started.
    pub(crate) started: Option<RunId>,
    /// The run and [`Observation::clock_us`] of the latest observation, since a node may repeat its report.
    pub(crate) observed: Option<(RunId, u64)>,
    /// The run whose migration or crash is the last outage, until its node has reported when that began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) source: Option<RunId>,
    /// While the record ends in the future: the microseconds that are added to new times, so that outages keep their
    /// lengths. Old times are not moved instead, because it may be the present clock that is wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lead_us: Option<u64>,
}

impl Availability {
    pub(crate) fn new(since: Timestamp) -> Self {
        Self { since, listed_since: since, ..Self::default() }
    }

    /// Why the guest does not run now; `None` if it does.
    pub fn down(&self) -> Option<Cause> {
        self.outages.back().filter(|outage| outage.end.is_none()).map(|outage| outage.cause)
    }

    /// The latest time in the record.
    pub fn latest(&self) -> Timestamp {
        self.outages.back().map_or(self.listed_since, |last| last.end.unwrap_or(last.start))
    }

    /// Returns the present in the record's own dates.
    pub fn present(&self, now: Timestamp) -> Timestamp {
        let latest = self.latest();
        if latest.is_future(now) && self.down().is_some() { self.dated(now) } else { now }.max(latest)
    }

    pub(crate) fn dated(&self, at: Timestamp) -> Timestamp {
        Timestamp(at.0.saturating_add(self.lead_us.unwrap_or(0)))
    }

    /// Returns what [`Self::lead_us`] has to be when the clock shows `now`.
    pub(crate) fn lead_at(&self, now: Timestamp) -> Option<u64> {
        let (latest, dated, is_up) = (self.latest(), self.dated(now), self.down().is_none());
        if !latest.is_future(now) {
            None
        } else if latest.is_future(dated) || is_up && dated > latest.plus_seconds(LATE_REPORT_WINDOW_S) {
            Some(latest.plus_seconds(if is_up { BACKDATING_MARGIN_S } else { 0 }).0 - now.0)
        } else {
            self.lead_us
        }
    }

    /// Whether `run` is that of a takeover whose guest has not answered yet.
    pub fn awaits_answer(&self, run: RunId) -> bool {
        self.outages.iter().filter_map(|outage| outage.takeover).any(|it| it.run == run && it.answered.is_none())
    }

    pub(crate) fn open_mut(&mut self) -> Option<&mut Outage> {
        self.outages.back_mut().filter(|outage| outage.end.is_none())
    }

    /// Begins an outage, which ends an open one of another cause.
    pub(crate) fn begin(&mut self, cause: Cause, node: NodeId, at: Timestamp, start_unknown: bool) {
        if self.down() == Some(cause) {
            return;
        }
        self.end(at);
        self.source = None;
        let start = self.dated(at).max(self.latest());
        self.outages.push_back(Outage { cause, start, start_unknown, end: None, node, to: None, takeover: None });
        if self.outages.len() > MAX_OUTAGES
            && let Some(Outage { cause, start, start_unknown, end: Some(end), .. }) = self.outages.pop_front()
        {
            self.earlier.entry(cause).or_default().add(end.0.saturating_sub(start.0), start_unknown);
            self.listed_since = end;
        }
    }

    /// Ends the open outage, if there is one.
    pub(crate) fn end(&mut self, at: Timestamp) {
        let at = self.dated(at);
        if let Some(open) = self.open_mut() {
            open.end = Some(at.max(open.start));
        }
    }

    /// Moves the start of an outage back, at most to the end of the one before it.
    pub(crate) fn backdate(&mut self, index: usize, at: Timestamp, start_unknown: bool) {
        let at = self.dated(at);
        let earliest = index.checked_sub(1).and_then(|it| self.outages.get(it)?.end).unwrap_or(self.listed_since);
        if let Some(outage) = self.outages.get_mut(index) {
            (outage.start, outage.start_unknown) = (at.min(outage.start).max(earliest), start_unknown);
        }
    }
}

/// What a node has seen of its guests. Times are by its monotonic clock, so that its wall clock does not matter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observations {
    /// The node, which proposes this itself.
    pub by: NodeGeneration,
    /// Its clock when it made the proposal, in microseconds.
    pub clock_us: u64,
    /// For each run, in strictly ascending order of time.
    pub seen: Vec<Observation>,
    /// After a reboot: a time by which its previous boot had ended, by its wall clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_by: Option<Timestamp>,
}

/// One change of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    pub run: RunId,
    /// When it happened; see [`Observations::clock_us`].
    pub clock_us: u64,
    pub what: RunChange,
}

/// What a node can see happen to a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunChange {
    /// Its vCPUs run.
    Running,
    /// Its guest agent has answered, or the guest has sent a frame.
    Answered,
    /// It was paused through the hypervisor.
    Paused,
    /// It was paused by a disk error.
    IoError,
    /// It was paused because the lease expired.
    LeaseLost,
    /// Its vCPUs run, but it fails its health check.
    CheckFailed,
    /// All its memory has been sent to another node.
    Sent {
        /// For how long it had been paused by then, if the hypervisor has said so.
        paused_ms: Option<u64>,
    },
    /// The guest powered off without having been asked to.
    PoweredOff,
    /// It ended in another way, without having been told to stop.
    Exited,
}
