//! The availability of instances as clients read it (`docs/operating/events.md`).

use std::collections::BTreeMap;

use model::Timestamp;
use model::availability::Cause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The availability of one instance during a period.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Uptime {
    /// The instance's name.
    pub name: String,
    /// The start of the period, which is later than requested if the record is shorter. `None` if it has never run.
    pub since: Option<Timestamp>,
    /// The end of the period: the time of the report.
    pub until: Timestamp,
    /// Why it does not run now.
    pub down: Option<Cause>,
    /// The time for which it ran.
    pub up_ms: u64,
    /// Planned downtime.
    pub planned_ms: u64,
    /// Unplanned downtime.
    pub unplanned_ms: u64,
    /// `up_ms` as a percentage of `up_ms + unplanned_ms`; `None` if both are zero.
    pub availability: Option<f64>,
    pub causes: BTreeMap<Cause, Downtime>,
    /// The single outages, oldest first, if they were requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outages: Option<Vec<OutageReport>>,
}

/// The downtime for one cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Downtime {
    /// The number of outages.
    pub count: u64,
    /// Their duration within the period.
    pub ms: u64,
    /// Whether that is a lower bound, because the start of one is unknown.
    pub at_least: bool,
}

/// One outage, in full even if it began before the period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OutageReport {
    pub cause: Cause,
    /// Whether that counts as planned.
    pub planned: bool,
    /// When it began.
    pub start: Timestamp,
    /// When it ended.
    pub end: Option<Timestamp>,
    /// Its duration so far.
    pub ms: u64,
    /// Whether it began at an unknown time before `start`, so that all its durations are lower bounds.
    pub at_least: bool,
    /// The instance's node when it began.
    pub node: String,
    /// The node to which the instance was assigned meanwhile.
    pub to: Option<String>,
    /// Set if that was a takeover.
    pub takeover: Option<TakeoverTimes>,
}

/// The times of a takeover, from the start of its outage. `None` is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TakeoverTimes {
    /// Until the hypervisor ran the guest.
    pub ran_ms: Option<u64>,
    /// Until the guest answered.
    pub answered_ms: Option<u64>,
}
