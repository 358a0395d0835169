//! The two networks between the nodes, and which of them carries replication (protocol, N4).

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::health::ProblemId;
use crate::{DiskTemplate, Level, Node, NodeId, ParamValue, State};

/// One of the networks between the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeNetwork {
    /// That of the primary addresses.
    Primary,
    /// That of the secondary addresses.
    Secondary,
}

impl NodeNetwork {
    /// Both networks.
    pub const ALL: [Self; 2] = [Self::Primary, Self::Secondary];

    /// Its name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Secondary => "secondary",
        }
    }

    /// Returns a node's address on it.
    pub fn address(self, node: &Node) -> Ipv4Addr {
        match self {
            Self::Primary => node.primary_ip,
            Self::Secondary => node.secondary_ip,
        }
    }

    /// Identifies the problem that is open while it fails.
    pub fn problem(self) -> ProblemId {
        ProblemId::new("link_failing", self.as_str())
    }
}

impl State {
    /// Returns whether the settings let a node's replication use the primary network.
    pub fn allows_fallback(&self, node: NodeId) -> bool {
        self.is_switched_on("fallback", node)
    }

    fn is_switched_on(&self, parameter: &str, node: NodeId) -> bool {
        let params = self.filled_diskparams(DiskTemplate::Drbd, self.group_of(node));
        self.level >= Level::SELF_HEALING && params.get(parameter) == Some(&ParamValue::Bool(true))
    }

    /// Returns the network over which a node sends disk data and guest memory now.
    pub fn replication_network(&self, from: NodeId) -> NodeNetwork {
        let is_failing = |network: NodeNetwork| self.problems.contains_key(&network.problem());
        if is_failing(NodeNetwork::Secondary) && !is_failing(NodeNetwork::Primary) && self.allows_fallback(from) {
            NodeNetwork::Primary
        } else {
            NodeNetwork::Secondary
        }
    }

    /// Returns the network that kernel DRBD and private networks use now. Their ends must agree, so it is the same for
    /// all servers.
    pub fn unencrypted_network(&self) -> NodeNetwork {
        let falls_back = |id| {
            self.replication_network(id) == NodeNetwork::Primary && self.is_switched_on("fallback-unencrypted", id)
        };
        let mut servers = self.nodes.iter().filter(|(_, node)| node.vm_capable);
        if servers.all(|(id, _)| falls_back(*id)) { NodeNetwork::Primary } else { NodeNetwork::Secondary }
    }

    /// Returns the address of `to` on the [`replication_network`](Self::replication_network) of `from`.
    pub fn replication_address(&self, from: NodeId, to: NodeId) -> Option<Ipv4Addr> {
        Some(self.replication_network(from).address(self.nodes.get(&to)?))
    }
}
