//! The report of a node's resources.

use std::collections::BTreeMap;

use model::RunId;
use serde::{Deserialize, Serialize};

use crate::{Memory, Need, Qemu};

/// A node's reported resources, which are not in the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    pub memory: Memory,
    /// `None` from a node of a version before 0.8.0.
    pub inventory: Option<Inventory>,
}

impl Host {
    /// Returns a report that states only the available memory.
    pub fn with_memory(available_mib: u64) -> Self {
        Self { memory: Memory { available_mib, ..Memory::default() }, inventory: None }
    }
}

/// A node's answer about the needs that it was asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The unmet needs, each with an explanation.
    pub unmet: Vec<(Need, String)>,
    /// The needs that could not be checked in time.
    pub unknown: Vec<Need>,
    /// What its QEMU offers, if that was asked for and is known.
    pub qemu: Option<Qemu>,
    /// The needs of its running guests, regardless of later configuration changes. Filled only on the master's request.
    pub running: BTreeMap<RunId, Vec<Need>>,
    /// The outcome of its last start trial, by hypervisor.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub trials: BTreeMap<String, TrialOutcome>,
}

/// Whether a node could start a guest under one hypervisor. It ranks the node, and never excludes it (T7).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrialOutcome {
    Passed,
    /// With the error of the start.
    Failed(String),
    /// That hypervisor can't be tried there.
    Unknown,
}

impl Inventory {
    /// Why the node does not meet a need, if it is known not to.
    pub fn lacks(&self, need: &Need) -> Option<&str> {
        self.unmet.iter().find(|(unmet, _)| unmet == need).map(|(_, why)| why.as_str())
    }

    /// Fills in the unknown parts from an earlier report.
    pub fn complete(&mut self, earlier: &Self) {
        self.unmet.extend(earlier.unmet.iter().filter(|(need, _)| self.unknown.contains(need)).cloned());
        self.unmet.sort();
        if self.qemu.is_none() {
            self.qemu.clone_from(&earlier.qemu);
        }
        if self.trials.is_empty() {
            self.trials.clone_from(&earlier.trials);
        }
    }
}
