//! Replies to node RPCs.

use std::collections::BTreeMap;

use model::capabilities::StorageKind;
use model::{DiskId, ReplicaId, RunId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[cfg(doc)]
use super::{Call, DIGEST_CHUNK};
use super::{FailedHook, FilePart, Hardware};
use crate::disks::ReplicaReport;

/// The addresses that are in use, each with the MAC addresses that have answered for it.
pub type AddressHolders = BTreeMap<std::net::Ipv4Addr, std::collections::BTreeSet<String>>;

/// A finding of a verification.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Problem {
    /// Ganeti's code, `ENODEHV`.
    pub code: String,
    /// `node`, `instance` or `cluster`.
    pub kind: String,
    /// Name of the object.
    pub name: String,
    /// What is wrong.
    pub text: String,
    /// Only a warning.
    pub warning: bool,
    /// What the master acts on, where the code is too coarse.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defect: Option<Defect>,
}

/// A finding that the master must tell from others with the same code.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Defect {
    /// The disk does not exist, as opposed to being unreadable or of the wrong size.
    DiskMissing,
    /// The instance with this name could not be started on the node.
    Unstartable(String),
}

impl Problem {
    /// The code of what `cardume doctor` would warn of. Such findings concern optional features, so they are notices.
    pub const HOST_CODE: &str = "ENODEHOST";
    /// The code of a path that no probe can judge. Such findings are notices too.
    pub const UNCHECKED_CODE: &str = "ECLUSTERUNCHECKED";

    pub fn error(code: &str, kind: &str, name: &str, text: String) -> Self {
        Self { code: code.into(), kind: kind.into(), name: name.into(), text, warning: false, defect: None }
    }

    pub fn warning(code: &str, kind: &str, name: &str, text: String) -> Self {
        Self { warning: true, ..Self::error(code, kind, name, text) }
    }

    /// Returns whether this finding of a node is `defect`.
    pub fn is(&self, defect: &Defect) -> bool {
        self.defect.as_ref() == Some(defect)
    }
}

/// An instance that a hypervisor has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LiveInstance {
    /// Name.
    pub instance: String,
    pub run: RunId,
    /// Memory that it was started with, MiB.
    pub memory_mib: u64,
    /// Memory returned to the host through the balloon, MiB.
    #[serde(default)]
    pub balloon_mib: u64,
    /// Virtual CPUs.
    pub vcpus: u32,
    /// `running`, `paused`, …
    pub state: String,
    /// Milliseconds since another node stored its last checkpoint; `None` while none are being stored.
    #[serde(default)]
    pub checkpoint_age_ms: Option<u64>,
    /// What its guest agent has last reported; `None` if it has no channel for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guest: Option<GuestInfo>,
    /// Whether its QEMU has been replaced since it started; `None` from a node that does not check that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qemu_outdated: Option<bool>,
}

/// What a guest says about itself. It is for display only.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GuestInfo {
    /// The agent's state: `not-running`, `unresponsive`, `running` or `frozen`.
    pub agent: String,
    /// Its addresses, except loopback and link-local ones.
    pub ips: Vec<std::net::IpAddr>,
    pub os_name: Option<String>,
}

impl LiveInstance {
    /// Whether the hypervisor has paused it because a disk returned an error.
    pub fn has_io_error(&self) -> bool {
        self.state == "io-error"
    }

    /// Whether its virtual CPUs are stopped in a way that [`super::Call::Start`] ends.
    pub fn is_paused(&self) -> bool {
        self.state == "paused" || self.is_asleep()
    }

    /// Whether its guest has suspended itself to RAM.
    pub fn is_asleep(&self) -> bool {
        self.state == "asleep"
    }

    /// Whether its node can neither examine nor control it.
    pub fn is_unmanaged(&self) -> bool {
        self.state == "unmanaged"
    }

    /// Memory that it has now, MiB.
    pub fn memory_now_mib(&self) -> u64 {
        self.memory_mib.saturating_sub(self.balloon_mib)
    }
}

/// A node's resources and running instances.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Facts {
    /// Memory of the machine, MiB.
    pub memory_total_mib: u64,
    /// Memory that is free or can be freed, MiB.
    pub memory_free_mib: u64,
    /// Memory that the node itself uses, MiB.
    pub memory_node_mib: u64,
    /// Space for disks, MiB.
    pub disk_total_mib: u64,
    /// Free space for disks, MiB.
    pub disk_free_mib: u64,
    /// Free space for replicas of mirrored disks, MiB.
    #[serde(default)]
    pub mirror_free_mib: u64,
    /// Space of the volume group, MiB; 0 without one.
    #[serde(default)]
    pub volumes_total_mib: u64,
    /// Free space in the volume group, MiB.
    #[serde(default)]
    pub volumes_free_mib: u64,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: crate::health::PoolStates,
    /// Its physical drives that have SMART, as of their last check.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drives: Vec<crate::health::DriveHealth>,
    pub cpus: u32,
    /// Boot ID.
    pub boot: String,
    /// The time on the node, microseconds since 1970.
    pub time: u64,
    /// Version of the daemon.
    pub version: String,
    /// The QEMU accelerator and the reason for it, such as `tcg (…)`.
    pub accelerator: String,
    pub instances: Vec<LiveInstance>,
    /// Those of [`Self::cpus`] that the node itself may use.
    #[serde(default)]
    pub cpus_of_node: usize,
    /// NUMA nodes.
    #[serde(default)]
    pub cpu_nodes: u32,
    #[serde(default)]
    pub cpu_sockets: u32,
    /// The answer to a [`super::Survey`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inventory: Option<placement::Inventory>,
    /// The recent CPU load of its guests by instance name, in thousandths of a CPU.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub loads: BTreeMap<String, u32>,
    /// The sessions of fault tolerance whose primary it is.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ft: Vec<super::FtStatistics>,
}

impl Facts {
    /// Returns the facts that [`placement::check`] needs.
    pub fn host(&self) -> placement::Host {
        let for_guests_mib = self.memory_total_mib.saturating_sub(self.memory_node_mib);
        let memory = placement::Memory {
            available_mib: self.memory_free_mib,
            for_guests_mib: (self.memory_total_mib > 0).then_some(for_guests_mib),
            runs: self.instances.iter().map(|live| (live.run, live.memory_mib)).collect(),
            reserved: Default::default(),
        };
        placement::Host { memory, inventory: self.inventory.clone() }
    }

    /// Returns the free space in a kind of storage, MiB; `None` if nodes do not report it.
    pub fn free_mib(&self, kind: StorageKind) -> Option<u64> {
        match kind {
            StorageKind::Files => Some(self.disk_free_mib),
            StorageKind::Replicas => Some(self.mirror_free_mib),
            StorageKind::Volumes => Some(self.volumes_free_mib),
            StorageKind::SharedFiles | StorageKind::Ceph => None,
        }
    }

    /// Returns the facts by which nodes are chosen.
    pub fn capacity(&self) -> placement::Capacity {
        let free_disk_mib =
            StorageKind::PER_NODE.into_iter().filter_map(|kind| Some((kind, self.free_mib(kind)?))).collect();
        let free_pool_mib =
            self.pools.iter().filter_map(|(id, space)| Some((*id, space.as_ref().ok()?.free_mib))).collect();
        placement::Capacity {
            host: self.host(),
            cpus: self.cpus,
            free_disk_mib,
            free_pool_mib,
            loads: self.loads.clone(),
        }
    }

    /// Returns why QEMU falls back to emulation on the node, if it does.
    pub fn why_emulated(&self) -> Option<&str> {
        self.accelerator.strip_prefix("tcg (")?.strip_suffix(')')
    }
}

/// An OS definition on a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OsInfo {
    /// Its name, without a variant.
    pub name: String,
    pub path: String,
    /// Whether it can be used.
    pub valid: bool,
    /// Why it is invalid.
    pub diagnosis: String,
    pub variants: Vec<String>,
    /// Versions of the interface.
    pub api_versions: Vec<u32>,
    /// Parameters: name and help.
    pub parameters: Vec<(String, String)>,
}

/// A run, as its hypervisor sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveRun {
    /// What it is doing.
    pub state: RunState,
    /// Its versioned machine type.
    pub machine: String,
    /// The rest of its virtual hardware, if the node has recorded it.
    pub hardware: Option<Hardware>,
}

/// What a run is doing, as far as a migration cares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunState {
    /// The guest runs.
    Running,
    /// The guest is paused and can be resumed.
    Paused,
    /// Its memory is being sent.
    Migrating,
    /// All memory was sent; the guest is paused.
    PostMigrate,
    /// A destination that has not yet received all memory.
    Incoming,
    /// The VM is shutting down.
    Ending,
}

/// Progress of a migration's memory transfer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Sending {
    /// The transfer is running.
    Active {
        /// Bytes sent.
        transferred: u64,
        /// Bytes still to be sent.
        remaining: u64,
        /// Total guest memory in bytes.
        total: u64,
    },
    /// The source is paused and the destination has all memory.
    Complete {
        /// Total duration in milliseconds; `None` after a daemon restart.
        total_ms: Option<u64>,
        /// Milliseconds for which the guest was paused.
        downtime_ms: Option<u64>,
        /// Bytes of memory sent.
        bytes: u64,
        /// Whether the guest was paused before, and is to stay so.
        paused: bool,
    },
    /// The transfer failed or was cancelled. The guest keeps running at the source, unless its run has ended.
    Failed {
        /// The error.
        why: String,
    },
}

/// How an instance was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Stopped {
    /// The guest shut itself down.
    Clean,
    /// The guest did not shut down in time and was killed.
    Forced,
    /// The guest could not be asked to shut down, and was killed. Sent from level 10.
    Unasked,
    /// It was not running.
    NotRunning,
}

/// A unit of storage for disks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageUnit {
    /// The directory, volume group or device.
    pub name: String,
    /// Its size, MiB.
    pub size_mib: u64,
    /// Free space, MiB.
    pub free_mib: u64,
    /// Whether new disks may be put there.
    pub allocatable: bool,
}

/// A replica as it is found on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredReplica {
    /// Its identity.
    #[schemars(with = "model::Uuid")]
    pub replica: ReplicaId,
    /// Its disk; null for a logical volume that no file refers to.
    #[schemars(with = "Option<model::Uuid>")]
    pub disk: Option<DiskId>,
    /// Its data: a file or a logical volume.
    pub path: String,
    /// Its size, MiB.
    pub size_mib: u64,
}

/// The result of a program that a node has run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// Exit code; `None` if a signal terminated it.
    pub code: Option<i32>,
    /// Standard output and standard error, truncated if long.
    pub text: String,
}

/// A node's answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// See [`Call::Fence`]: whether the machine is on.
    Powered(bool),
    /// Success without a result.
    Done,
    /// See [`Call::MeasureVolume`], [`Call::MeasureDisk`] and [`Call::ZeroVolume`]: a size in MiB.
    Mib(u64),
    /// See [`Call::Facts`].
    Facts(Box<Facts>),
    /// See [`Call::QueryNetworkDefaults`].
    NetworkDefaults(super::NetworkDefaults),
    /// See [`Call::RunHooks`]: those that failed.
    Hooks(Vec<FailedHook>),
    /// See [`Call::RunCommand`] and [`Call::RunRestricted`].
    Output(Output),
    /// See [`Call::ReadFile`].
    File(FilePart),
    /// See [`Call::RequestCertificate`]: PEM.
    Request(String),
    /// An MTU, in bytes.
    Mtu(u16),
    /// See [`Call::ProbeAddresses`].
    Holders(AddressHolders),
    /// See [`Call::CheckFt`].
    FtSupport(FtSupport),
    /// See [`Call::ReadExport`]; `None`: there is none.
    Export(Option<String>),
    /// See [`Call::RemoveExport`]: whether there was one.
    Removed(bool),
    /// See [`Call::Thaw`].
    Thawed(bool),
    /// See [`Call::CutSnapshot`].
    Cut(super::CutResult),
    /// See [`Call::BeginCapture`].
    Freezing(super::Freezing),
    /// See [`Call::OpenCapture`].
    Sources(Vec<super::CaptureSource>),
    /// See [`Call::SnapshotUsage`].
    SnapshotUsage(std::collections::BTreeMap<model::SnapshotId, u64>),
    /// See [`Call::FirewallCounts`].
    FirewallCounts(model::firewall::Counts),
    /// See [`Call::ReadCanary`].
    Canary(Option<crate::drill::CanaryReport>),
    /// See [`Call::RunImageTask`].
    Image(super::ImageProgress),
    /// See [`Call::RunCopyTask`].
    Copy(super::CopyProgress),
    /// See [`Call::OpenRepository`].
    Repository(super::OpenedRepository),
    /// See [`Call::ListDrives`].
    Drives(crate::drives::ServerDrives),
    /// See [`Call::PlanReplacement`].
    Replacement(Box<crate::drives::Replacement>),
    /// See [`Call::ReplaceDrive`].
    HasBootLoader(bool),
    /// See [`Call::UnmountedDisks`].
    UnmountedDisks(Vec<crate::backups::UnmountedDisk>),
    /// See [`Call::ListBackups`].
    Backups(Vec<crate::backups::BackupEntry>),
    /// See [`Call::AuditBackups`].
    Audit(super::Audit),
    /// See [`Call::MeasureBackupTarget`].
    TargetSpace(Option<model::backup::Space>),
    /// See [`Call::PinImages`].
    SourceFiles(Box<model::fill::SourceFiles>),
    /// See [`Call::ReadInstanceLists`].
    InstanceLists(Vec<model::instance_list::InstanceList>),
    /// See [`Call::ListPromotions`].
    Promotions(Vec<model::standby::Promotion>),
    /// See [`Call::ReadBackupManifest`].
    Manifest(model::Secret),
    /// See [`Call::RunBackupTask`].
    Backup(super::BackupProgress),
    /// See [`Call::QueryBoot`].
    Boot(super::BootSigns),
    /// See [`Call::SavePicture`].
    Saved(bool),
    /// See [`Call::ReadPicture`].
    Picture(String),
    /// See [`Call::Exports`] and [`Call::Images`].
    Names(Vec<String>),
    /// See [`Call::Verify`].
    Problems(Vec<Problem>),
    /// See [`Call::ListOs`].
    Systems(Vec<OsInfo>),
    /// See [`Call::Stop`].
    Stopped(Stopped),
    /// See [`Call::AttachDisks`].
    Paths(Vec<String>),
    /// See [`Call::Replicas`].
    Replicas(Vec<ReplicaReport>),
    /// See [`Call::StoredReplicas`].
    StoredReplicas(Vec<StoredReplica>),
    /// SHA-256 of each [`DIGEST_CHUNK`] bytes of the disk, hexadecimal.
    Digests(Vec<String>),
    /// See [`Call::DigestSnapshot`].
    Digest([u8; 32]),
    /// See [`Call::MapSnapshot`]: offsets and lengths in bytes, ascending.
    Ranges(Vec<(u64, u64)>),
    /// See [`Call::QueryRun`]; `None`: there is no such run.
    Run(Option<LiveRun>),
    /// See [`Call::QueryHardware`].
    Hardware(Vec<(RunId, Hardware)>),
    /// See [`Call::GuestLoads`].
    Loads(BTreeMap<RunId, crate::usage::GuestLoad>),
    /// See [`Call::GuestFileSystems`].
    FileSystems(BTreeMap<RunId, Vec<crate::usage::GuestFileSystem>>),
    /// See [`Call::DiskAllocations`].
    Allocations(BTreeMap<DiskId, u64>),
    /// See [`Call::Send`].
    Sending(Sending),
    /// See [`Call::PhysicalVolumes`].
    Units(Vec<StorageUnit>),
    /// See [`Call::QueryPackages`].
    Packages(Box<super::Packages>),
    /// See [`Call::RunApt`].
    Apt(super::AptProgress),
    /// See [`Call::EndReplicaMove`].
    Pool(model::PoolId),
    /// What a server has found out about Ceph.
    Ceph(CephCheck),
}

/// A hypervisor's support for fault tolerance. It must be equal on both nodes of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FtSupport {
    /// Why it has none.
    pub refusal: Option<String>,
    /// The hypervisor's version.
    pub version: String,
    /// Its accelerator, such as `kvm`.
    pub accelerator: String,
}

/// What a server has found out about Ceph.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CephCheck {
    /// The identity of the Ceph cluster.
    pub fsid: String,
    /// The addresses from which the server connects.
    pub addresses: std::collections::BTreeSet<std::net::Ipv4Addr>,
}
