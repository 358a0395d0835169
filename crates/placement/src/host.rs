//! What a node has reported.

use std::collections::BTreeMap;

use model::RunId;
use serde::{Deserialize, Serialize};

use crate::{Memory, Need, Qemu};

/// What is known of a node besides the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    /// Its memory.
    pub memory: Memory,
    /// `None` from a node of a version before 0.3.0.
    pub inventory: Option<Inventory>,
}

impl Host {
    /// A node of which nothing is known but that so many MiB are available.
    pub fn with_memory(available_mib: u64) -> Self {
        Self { memory: Memory { available_mib, ..Memory::default() }, inventory: None }
    }
}

/// A node's answer about the needs that it was asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The needs that it does not meet, each with a clause for people.
    pub unmet: Vec<(Need, String)>,
    /// The needs that it could not look for in time.
    pub unknown: Vec<Need>,
    /// What its QEMU offers, if that was asked for and is known.
    pub qemu: Option<Qemu>,
    /// The needs of its guests as they run, whatever was configured since their start. Only if the master asked for them.
    pub running: BTreeMap<RunId, Vec<Need>>,
}

impl Inventory {
    /// Why the node does not meet a need, if it is known not to.
    pub fn lacks(&self, need: &Need) -> Option<&str> {
        self.unmet.iter().find(|(unmet, _)| unmet == need).map(|(_, why)| why.as_str())
    }

    /// Takes from an earlier answer what this one does not know.
    pub fn complete(&mut self, earlier: &Self) {
        self.unmet.extend(earlier.unmet.iter().filter(|(need, _)| self.unknown.contains(need)).cloned());
        self.unmet.sort();
        if self.qemu.is_none() {
            self.qemu.clone_from(&earlier.qemu);
        }
    }
}
