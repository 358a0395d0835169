//! The setting by which background work yields to guests, and what a node reports about it.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{DiskTemplate, NodeId, ParamValue, State};

/// How much a node slows the background work on a replica, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Slowdown {
    /// The percentage of the time in which the work yields.
    pub yield_percent: u64,
    /// Whether it yields to the resync of a disk on one copy; otherwise to guests.
    pub for_resync: bool,
}

impl fmt::Display for Slowdown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = if self.for_resync {
            "a disk on one copy is being resynchronized"
        } else {
            "it has raised the disk latency of guests"
        };
        write!(f, "background work yields {}% of the time: {why}", self.yield_percent)
    }
}

impl State {
    /// Whether a node paces its background work.
    pub fn is_pacing(&self, node: NodeId) -> bool {
        let params = self.filled_diskparams(DiskTemplate::Drbd, self.group_of(node));
        params.get("pacing") == Some(&ParamValue::Bool(true))
    }
}
