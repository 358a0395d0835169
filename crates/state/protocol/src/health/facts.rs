//! What a node reports about itself for the cluster's health.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use model::links::NodeNetwork;
use model::{DiskId, InstanceId, Level, NodeId, RunId, Timestamp};
use placement::TrialOutcome;
use serde::{Deserialize, Serialize};

use super::GuestState;
use crate::disks::ResyncReport;

/// What a node reports about itself. Any member may ask, and the answer waits for no disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeFacts {
    /// The version of its daemon.
    pub version: String,
    /// The highest feature level that it supports.
    pub supported: Level,
    /// Its clock.
    pub time: Timestamp,
    /// When the first of its certificates expires, in seconds since 1970.
    pub certificate_expiry: Option<i64>,
    /// The runs that have a VM.
    pub guests: BTreeMap<RunId, GuestState>,
    /// The latest measurements of its storage.
    pub storage: StorageFacts,
    /// The state of its private networks and services.
    #[serde(skip_serializing_if = "NetworkFacts::is_empty")]
    pub network: NetworkFacts,
    /// The latest results of its probes.
    #[serde(skip_serializing_if = "Probes::is_empty")]
    pub probes: Probes,
}

/// Whether the parts of a node work. A field is `None` until its first measurement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Probes {
    /// The links to other nodes that fail.
    pub links: Option<Vec<FailingLink>>,
    /// The nodes that answer on no network, while others do.
    pub unreachable: BTreeSet<NodeId>,
    /// The ports of other nodes that it can't reach, although those nodes answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocked_ports: Option<Vec<BlockedPort>>,
    /// The ports whose last probe has proved nothing.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unjudged_ports: BTreeSet<NodePort>,
    /// Whether a name server of its `resolv.conf` has answered a probe since its daemon started.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_resolved: bool,
    /// The things outside the cluster that it would use and can't, each with the reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreachable_targets: Option<Vec<(OutsideTarget, String)>>,
    /// What it has found by ARP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub neighbours: Option<Neighbours>,
    /// The bridges that guests use here, or would after a takeover.
    pub bridges: Option<BTreeMap<String, BridgeState>>,
    /// The interfaces whose forwarded packets the host's firewall drops, each with the table that does so.
    pub firewall: Option<BTreeMap<String, String>>,
    /// Likewise the bridges of private networks whose DNS queries it drops.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub dropped_dns: BTreeMap<String, String>,
    /// The directories that Cardume writes to.
    pub mounts: Option<Vec<Mount>>,
    /// Those of them in which no file can be created now. A change calls for a start trial.
    #[serde(skip)]
    pub unwritable: BTreeSet<String>,
    /// The result of its last start trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_trial: Option<StartTrial>,
    /// The pools that it should have, as far as they were measured.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: PoolStates,
    /// The symptoms of Ceph, if that has answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ceph: Option<CephHealth>,
    /// Why it could not change these servers' entries in Ceph's blocklist.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub blocklist_failures: BTreeMap<NodeId, String>,
    /// All physical drives that have SMART. Only queries need them, so they are not sent with every health report.
    #[serde(skip)]
    pub drives: Vec<DriveHealth>,
    /// The physical drives that have a symptom.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing_drives: Option<Vec<DriveHealth>>,
    /// The md arrays that need attention.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub degraded_arrays: Option<Vec<DegradedArray>>,
    /// The system disks to which the boot loader could not be written.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unbootable_disks: Vec<String>,
    /// The mirrored disks at which something has recently waited for long.
    pub delays: Option<BTreeMap<DiskId, DiskDelays>>,
    /// The other disks whose block device completes none of its requests, with the milliseconds since it did.
    pub stalled_devices: BTreeMap<DiskId, u64>,
    /// The unmirrored disks that cannot be used, with the reason.
    pub missing_disks: Option<BTreeMap<DiskId, String>>,
    /// The names of the guests that should not be here.
    pub unexpected_guests: Option<BTreeSet<String>>,
    /// The guests that have suspended themselves to RAM. Their state is [`GuestState::Paused`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub asleep: BTreeSet<RunId>,
    /// The VMs that it can neither examine nor control, with the reason. Their state is [`GuestState::Unknown`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unmanaged: BTreeMap<RunId, String>,
    /// The guests whose serial console shows that they have given up, each with a predicate such as "has panicked".
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub halted: BTreeMap<RunId, String>,
    /// The guests that have recently reported a panic which they handle themselves.
    pub crash_dumps: BTreeSet<RunId>,
    /// The USB devices that were unplugged since their guests started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unplugged_usb: Option<BTreeMap<RunId, Vec<model::params::UsbId>>>,
    /// The fullest file system of the guests in which that is nearly full, or has been reported as full. `None` if a
    /// guest reports none. A guest whose agent has not answered has no entry.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub guest_file_systems: BTreeMap<RunId, Option<crate::usage::GuestFileSystem>>,
    /// What it cannot do with the audit trail, and why.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audit_failure: Option<String>,
    /// Whether its daemon could load its identity, keys and Raft log again, or why not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_files: Option<Result<(), String>>,
    /// How many daemons in a row have crashed, if they are a crash loop that may not be over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub daemon_crashes: Option<u32>,
    /// Whether [`NodeFacts::certificate_expiry`] is that of a certificate which was installed for the remote API.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_api_certificate_first: bool,
    /// Why its copy of the cluster state cannot be used.
    pub state_fault: Option<String>,
    /// The outcomes of guests' health checks. A guest that may still be booting has none.
    pub checks: BTreeMap<RunId, Result<(), String>>,
    /// What cannot be measured, with the reason.
    pub failing: BTreeMap<String, String>,
}

impl Probes {
    /// The key of the node's replicas in [`Self::failing`].
    pub const REPLICAS: &str = "its replicas";

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the result of a probe of `what`, and lists it in [`Self::failing`] if there is none.
    pub fn record<T>(&mut self, what: &str, outcome: Result<T, String>) -> Option<T> {
        self.failing.remove(what);
        outcome.map_err(|why| self.failing.insert(what.to_owned(), why)).ok()
    }
}

/// Whether a server could start a guest, as found by trying.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StartTrial {
    /// The outcome under the default hypervisor, and under each that an instance uses.
    pub hypervisors: BTreeMap<String, TrialOutcome>,
    /// Why the logs of guests can't be written. Guests start without them.
    pub log_failure: Option<String>,
}

impl StartTrial {
    /// Whether any part of it has failed.
    pub fn has_failure(&self) -> bool {
        self.log_failure.is_some() || self.hypervisors.values().any(|it| matches!(it, TrialOutcome::Failed(_)))
    }
}

/// A network over which a node does not reach another that is up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingLink {
    /// The other node.
    pub to: NodeId,
    pub network: NodeNetwork,
    /// Whether small packets pass.
    pub only_large_packets: bool,
}

/// A port that a node must have open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodePort {
    pub node: NodeId,
    pub traffic: Traffic,
    pub address: SocketAddrV4,
}

/// What a [`NodePort`] carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Traffic {
    /// Raft, leases, RPCs and migrations.
    Cluster,
    /// The built-in mirror, and checkpoints.
    Replication,
    KernelDrbd,
    /// Private networks.
    Vxlan,
    /// The remote API, and joining.
    Api,
    /// The challenges of ACME by HTTP.
    Acme,
    /// The consoles of guests. A firewall may rightly admit only administrators.
    Vnc,
    /// The queries of guests in a private network. The gateway node probes its own port.
    Dns,
    /// Those whose answers are too large for a datagram.
    DnsOverTcp,
}

impl Traffic {
    pub fn is_dns(self) -> bool {
        matches!(self, Self::Dns | Self::DnsOverTcp)
    }
}

/// A port that has failed several probes in a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedPort {
    pub port: NodePort,
    /// The error of the last probe.
    pub why: String,
}

/// Something outside the cluster to which servers connect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutsideTarget {
    /// The fence device of this node.
    Fence(NodeId),
    /// The backup target of this name.
    Backup(String),
    /// The alert target of this name.
    Alert(String),
    /// The directory of this name.
    Directory(String),
    /// The name servers to which the gateway of a private network forwards; if empty, those of its `resolv.conf`.
    NameServers(Vec<Ipv4Addr>),
}

/// What a node has found by ARP. It lists only exceptions, because it is sent with every health report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Neighbours {
    /// The guests with a NIC that used to answer this node and has stopped, each with that NIC's address.
    pub silent: BTreeMap<InstanceId, Ipv4Addr>,
    /// The guests on this node that need not answer anyone, because they boot or were paused.
    pub excused: BTreeSet<InstanceId>,
    /// The addresses at which the guests on this node work, but ignore a server that has none in their subnet.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub ignoring: BTreeSet<(InstanceId, Ipv4Addr)>,
    pub conflicts: Vec<AddressConflict>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub mac_conflicts: BTreeSet<MacConflict>,
}

/// A MAC address that belongs to a node's side of a bridge, and whose frames also come in through an uplink.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MacConflict {
    pub bridge: String,
    /// The guest that has it; `None` if the bridge does.
    pub instance: Option<InstanceId>,
}

/// An address for which another machine answers beside its holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressConflict {
    pub address: Ipv4Addr,
    /// The guest that has it; `None` if the reporting node does.
    pub instance: Option<InstanceId>,
    /// The MAC address of the other machine.
    pub other: String,
}

/// Whether the guests on a bridge can reach other machines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BridgeState {
    /// An uplink has a carrier.
    Connected,
    /// It has no uplink, which may be intended.
    Isolated,
    /// It does not exist.
    Missing,
    Down,
    /// None of these uplinks has a carrier.
    NoCarrier(Vec<String>),
    /// These VLANs of guests reach no uplink.
    LacksVlans(Vec<u16>),
}

/// The symptoms of Ceph, each in Ceph's own words.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CephHealth {
    /// Requests wait for long.
    pub slow: Option<String>,
    /// It will soon refuse writes.
    pub nearly_full: Option<String>,
    /// It refuses writes.
    pub full: Option<String>,
    /// The guests' user could add an entry to the blocklist. Tried from level 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub guest_may_blocklist: bool,
}

/// The space of each pool on one node, or why the node can't use it.
pub type PoolStates = BTreeMap<model::PoolId, Result<PoolSpace, String>>;

/// The space of a pool on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolSpace {
    /// Its size, MiB; 0 if a Ceph without a manager does not tell its space.
    pub total_mib: u64,
    /// Free space, MiB.
    pub free_mib: u64,
}

/// A directory that Cardume writes to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub path: String,
    /// What it holds.
    pub content: MountContent,
    /// The type of its file system, or why that does not answer.
    pub file_system: Result<FileSystemType, String>,
}

/// What a directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MountContent {
    /// The node's identity, or its Raft log.
    State,
    /// Log files.
    Logs,
    /// A backup target.
    Backups,
    Disks(model::DiskTemplate),
    /// The disks of this added pool.
    Pool(model::PoolId),
}

/// What a file system guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileSystemType {
    /// tmpfs or ramfs: a reboot empties it.
    Volatile,
    /// ZFS or btrfs: overwriting needs new space, whatever was reserved.
    CopyOnWrite,
    /// Any other.
    Other,
}

/// What SMART says about a physical drive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DriveHealth {
    /// The arguments that select it for `smartctl`: its device, and its type if it is behind a RAID controller.
    pub device: String,
    pub model: String,
    /// Its serial number.
    pub serial: String,
    /// Whether it fails its own overall health check.
    pub has_failed: bool,
    /// What is wrong, each as a predicate such as "has become read-only".
    pub symptoms: Vec<String>,
}

/// An md array that lacks a member, or has a faulty one. Members are given by their devices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub struct DegradedArray {
    pub device: String,
    /// The number of slots without a member that is in sync.
    pub missing: usize,
    /// The members that are in sync.
    pub in_sync: Vec<String>,
    /// The members that have failed and were not removed yet.
    pub faulty: Vec<String>,
    /// The members that are being rebuilt.
    pub rebuilding: Vec<String>,
}

impl DegradedArray {
    /// Whether it stays degraded without an operator.
    pub fn needs_member(&self) -> bool {
        self.missing > self.rebuilding.len()
    }
}

/// The long waits at a node's replica of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskDelays {
    /// The longest recent wait of a guest's request, in milliseconds.
    pub request_ms: u64,
    /// The longest recent I/O on the replica's storage, in milliseconds.
    pub device_ms: u64,
    /// The other replicas whose resync is delayed.
    pub held_back: Vec<HeldBackReplica>,
}

/// A replica whose resync its primary delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldBackReplica {
    pub node: NodeId,
    /// The seconds that are left.
    pub left_s: u64,
    /// Whether it was too slow; otherwise it was lost repeatedly.
    pub was_slow: bool,
}

/// The state of a node's private networks and services.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkFacts {
    /// Why the node cannot set them up.
    pub error: Option<String>,
    /// What fails is needed for the gateways or the services, so another node should have them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fails_as_gateway: bool,
    /// On the gateway node: the backends that pass their health check, by service.
    pub up: BTreeMap<String, BTreeSet<InstanceId>>,
}

impl NetworkFacts {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Measurements of a node's storage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageFacts {
    /// The latency of fsync beside the Raft log, in microseconds; `None` before the first measurement.
    pub fsync_us: Option<u64>,
    /// The fullest of the file systems that Cardume writes to; `None` before the first measurement.
    pub fullest: Option<FileSystem>,
    /// The one among them that has used the largest share of its inodes, if any has a limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inodes: Option<Inodes>,
    /// The resyncs whose source is this node.
    pub resyncs: BTreeMap<DiskId, ResyncReport>,
    /// The disks whose replica on this node cannot be used, with the reason.
    pub failed: BTreeMap<DiskId, String>,
    /// The connections that its primary replicas have lacked for longer than a restart of a disk process takes.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub disconnected: BTreeSet<Disconnection>,
}

/// A replica to which its primary has no connection. It stays in sync until the guest writes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Disconnection {
    pub disk: DiskId,
    /// The name of the replica's node.
    pub node: String,
    /// The state of the connection, with the reason if the replica is refused.
    pub why: String,
}

/// The space on a file system.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FileSystem {
    /// A directory on it.
    pub path: String,
    /// Used space, MiB.
    pub used_mib: u64,
    /// Space that is available without privileges, MiB.
    pub free_mib: u64,
}

impl FileSystem {
    /// The used share in percent, as `df` computes it.
    pub fn used_percent(&self) -> u64 {
        percent(self.used_mib, self.free_mib)
    }
}

/// The inodes of a file system. Each file takes one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Inodes {
    /// A directory on it.
    pub path: String,
    pub used: u64,
    pub free: u64,
}

impl Inodes {
    /// The used share in percent, as `df -i` computes it.
    pub fn used_percent(&self) -> u64 {
        percent(self.used, self.free)
    }
}

fn percent(used: u64, free: u64) -> u64 {
    used.saturating_mul(100).div_ceil(used.saturating_add(free).max(1))
}
