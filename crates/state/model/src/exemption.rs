//! Exemptions from lease enforcement (protocol, 7.5), and the settings of automatic failover.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// The settings of `cardume ha set`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HaSettings {
    /// Seconds that a newly formed majority waits for the other nodes before declaring them dead (L11).
    pub grace_s: u32,
    /// Seconds that a voter must be absent before nodes are exempted. `None` disables exemptions.
    pub exempt_after_s: Option<u32>,
}

impl HaSettings {
    /// The valid range of both settings.
    pub const SECONDS: RangeInclusive<u32> = 0..=3600;

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Default for HaSettings {
    fn default() -> Self {
        Self { grace_s: 120, exempt_after_s: Some(10) }
    }
}

/// The nodes that are not declared dead automatically, and so need not pause their guests when their lease expires.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Exemptions {
    /// Incremented by every change, so that a node can recognize stale information.
    serial: u64,
    nodes: BTreeMap<NodeId, Exemption>,
}

/// One node's exemption.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exemption {
    /// The node runs its guests and acknowledges their writes without a lease.
    Active {
        /// The voters whose absence is the reason.
        absent: BTreeSet<NodeId>,
    },
    /// The node must enforce its lease again, but has not yet confirmed that it does.
    Revoked {
        /// [`Exemptions::serial`] of the revocation, which the confirmation has to name.
        serial: u64,
    },
}

impl Exemptions {
    /// Number of the latest change.
    pub fn serial(&self) -> u64 {
        self.serial
    }

    pub fn get(&self, node: NodeId) -> Option<&Exemption> {
        self.nodes.get(&node)
    }

    /// Whether the node may be running guests and writing without a lease. That is so until it has confirmed a revocation.
    pub fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    /// Whether the exemption of `primary` has to be ended or renewed before a replica on `node` is declared in sync (E5).
    pub fn postpones_sync(&self, primary: NodeId, node: NodeId) -> bool {
        match self.get(primary) {
            Some(Exemption::Active { absent }) => absent.contains(&node),
            Some(Exemption::Revoked { .. }) => node != primary,
            None => false,
        }
    }

    /// Exempts a node, or changes the reason.
    pub fn grant(&mut self, node: NodeId, absent: BTreeSet<NodeId>) {
        self.serial += 1;
        self.nodes.insert(node, Exemption::Active { absent });
    }

    /// Revokes an active exemption. Returns whether there was one.
    pub fn revoke(&mut self, node: NodeId) -> bool {
        let is_active = matches!(self.get(node), Some(Exemption::Active { .. }));
        if is_active {
            self.serial += 1;
            self.nodes.insert(node, Exemption::Revoked { serial: self.serial });
        }
        is_active
    }

    /// Ends an exemption whose node has confirmed the revocation `serial`. Returns whether that is the current one.
    pub fn end(&mut self, node: NodeId, serial: u64) -> bool {
        self.get(node) == Some(&Exemption::Revoked { serial }) && self.remove(node)
    }

    /// Drops an exemption without the node's confirmation, which is safe only if the node is not armed. Returns whether there
    /// was one.
    pub fn remove(&mut self, node: NodeId) -> bool {
        let removed = self.nodes.remove(&node).is_some();
        self.serial += u64::from(removed);
        removed
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.serial == 0
    }
}
