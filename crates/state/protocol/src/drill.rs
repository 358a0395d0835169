//! What the API and the nodes report about drills.

use model::drill::DrillResult;
use model::{RunId, State, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::agent::DiskRef;

/// Reply to [`Request::Drills`](crate::wire::Request::Drills).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DrillReport {
    /// Seconds between scheduled drills; `None` without a schedule.
    pub interval_s: Option<u64>,
    /// When the next scheduled drill is due.
    pub due: Option<Timestamp>,
    /// The newest results, oldest first.
    pub results: Vec<DrillResult>,
}

impl DrillReport {
    /// Returns the report for a state.
    pub fn of(state: &State, now: Timestamp) -> Self {
        let drills = &state.drills;
        Self {
            interval_s: drills.schedule.map(|it| it.interval_s),
            due: drills.due(now),
            results: drills.results.clone(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CanaryRun {
    /// The canary's disk.
    pub disk: DiskRef,
    pub run: RunId,
}

/// What a canary has last printed on its serial port. It numbers its writes from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryReport {
    /// The number of consecutive writes that it found on its disk when it booted.
    pub found: u16,
    /// The number of its last acknowledged write.
    pub acknowledged: u16,
}
