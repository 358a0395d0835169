//! The messages between the guard and the processes that it supervises, one line of JSON each.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use ha_rules::Now;
use ha_rules::guard::Protection;
use model::{Generation, Incarnation, NodeId, RunId};
use serde::{Deserialize, Serialize};
use vm_handle::VmId;

/// The protocol version. A guard starts whichever daemon is installed, so each must work with the other of the previous
/// release. Those of 0.9.0 use the disk process only if the first line that they read states 3 or more.
pub(super) const VERSION: u32 = 3;

/// A message from the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ToGuard {
    /// The first line, with the daemon's [`VERSION`]; answered by [`ToDaemon::Hello`].
    Hello(u32),
    /// A heartbeat with the node's membership; answered by [`ToDaemon::Lease`].
    Tick(NodeMembership),
    /// The possible masters and the master IP.
    #[serde(rename = "surroundings")]
    Peers(Peers),
    /// Add the master IP for the master of `term`; answered by [`ToDaemon::Answered`] with the same `number`. The guard
    /// does this because a stalled daemon could add it after another node has taken it.
    #[serde(rename = "put_address_on")]
    AddMasterIp { number: u64, term: u64, address: MasterIp },
    /// Watch a run; answered by [`ToDaemon::Answered`].
    Register { number: u64, watched: Watched },
    /// A run without a process has ended.
    Ended(RunId),
    /// Whether to keep a disk process running.
    NeedsDisks(bool),
    /// The lease duration, in milliseconds, of the cluster that the node is about to create or join.
    RecordedLease(u32),
}

/// A message from the disk process.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FromDisks {
    /// A heartbeat.
    Tick,
    /// Hold the attached listening sockets instead of any others.
    Sockets,
}

/// A message to the disk process.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ToDisks {
    /// The first message. The listening sockets of the previous disk process are attached, if the guard has them.
    Sockets,
    /// The lease has changed.
    Lease(crate::disks::Lease),
}

/// A message from the guard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ToDaemon {
    /// The guard's [`VERSION`].
    Hello(u32),
    /// A heartbeat with the lease's expiry time.
    Lease(Now),
    /// The result of a request: success, or the reason for the refusal.
    Answered { number: u64, outcome: Result<(), String> },
}

/// The node's membership, as far as its daemon knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum NodeMembership {
    /// The daemon has just started; keep the previous value.
    #[default]
    Unknown,
    /// In no cluster.
    Outside,
    /// In a cluster.
    Inside(WireIdentity),
}

/// The serialized form of [`ha_rules::guard::Identity`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WireIdentity {
    pub inc: Incarnation,
    pub node: NodeId,
    #[serde(rename = "life")]
    pub generation: Generation,
}

impl From<ha_rules::guard::Identity> for WireIdentity {
    fn from(ha_rules::guard::Identity { inc, node, generation }: ha_rules::guard::Identity) -> Self {
        Self { inc, node, generation }
    }
}

impl From<WireIdentity> for ha_rules::guard::Identity {
    fn from(WireIdentity { inc, node, generation }: WireIdentity) -> Self {
        Self { inc, node, generation }
    }
}

/// A run, as the guard knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Watched {
    pub run: RunId,
    /// The VM; `None` for a fake run. Serialized as `process` for compatibility.
    #[serde(rename = "process")]
    pub vm_id: Option<VmId>,
    /// Whether the run must be paused when the lease expires.
    pub protected: bool,
    /// Whether its storage fences it, so that it is not killed after a long pause.
    #[serde(rename = "mirrored", default, skip_serializing_if = "std::ops::Not::not")]
    pub may_stay_paused: bool,
}

impl Watched {
    pub fn new(run: RunId, vm_id: Option<VmId>, protection: Protection) -> Self {
        Self { run, vm_id, protected: protection.needs_lease(), may_stay_paused: protection == Protection::Pause }
    }

    pub fn protection(&self) -> Protection {
        match (self.protected, self.may_stay_paused) {
            (false, _) => Protection::None,
            (true, true) => Protection::Pause,
            (true, false) => Protection::PauseThenKill,
        }
    }
}

/// The addresses of the possible masters, and the master IP that the guard may have to remove.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peers {
    /// The nodes that may be master, with their node port addresses.
    pub nodes: BTreeMap<NodeId, SocketAddr>,
    /// The same on the secondary network, for those that have one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secondary: BTreeMap<NodeId, SocketAddr>,
    /// The master IP, as it would be configured on this node.
    pub address: Option<MasterIp>,
    /// Changes whenever the node's certificate or trusted CAs do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificates: Option<model::Uuid>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterIp {
    pub address: Ipv4Addr,
    pub netmask: u8,
    pub netdev: String,
}

/// Serializes a message as one line.
pub(super) fn line(message: &impl Serialize) -> Vec<u8> {
    // Cannot fail: all map keys are numbers, and all values are representable in JSON.
    let mut line = serde_json::to_vec(message).unwrap_or_default();
    line.push(b'\n');
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip() {
        let peers = Peers {
            nodes: BTreeMap::from([(NodeId(1), ([10, 0, 0, 5], 5081).into())]),
            secondary: BTreeMap::from([(NodeId(1), ([10, 1, 0, 5], 5081).into())]),
            address: Some(MasterIp { address: [10, 0, 0, 1].into(), netmask: 32, netdev: "br0".into() }),
            certificates: Some(model::Uuid::nil()),
        };
        let watched = Watched::new(RunId(7), None, Protection::Pause);
        let identity = WireIdentity { inc: Incarnation::default(), node: NodeId(1), generation: Generation(3) };
        for message in [
            ToGuard::Tick(NodeMembership::Inside(identity)),
            ToGuard::Tick(NodeMembership::Unknown),
            ToGuard::Peers(peers),
            ToGuard::Register { number: 1, watched },
            ToGuard::Ended(RunId(7)),
        ] {
            assert_eq!(serde_json::from_slice::<ToGuard>(&line(&message)).unwrap(), message);
        }
        for message in [
            ToDaemon::Lease(Now::from_nanos(1_234_567_891)),
            ToDaemon::Answered { number: 1, outcome: Err("gone".into()) },
        ] {
            assert_eq!(serde_json::from_slice::<ToDaemon>(&line(&message)).unwrap(), message);
        }
    }

    #[test]
    fn a_process_is_written_without_a_tag() {
        let json = r#"{"run":7,"process":{"pid":12,"start_time":345,"boot_id":"b"},"protected":true}"#;
        let watched: Watched = serde_json::from_str(json).unwrap();
        assert!(matches!(&watched.vm_id, Some(VmId::Process(process)) if process.pid == 12));
        assert_eq!(serde_json::to_string(&watched).unwrap(), json);
    }
}
