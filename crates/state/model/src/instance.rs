//! Instances (virtual machines), their disks and NICs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::disk::{Migration, Mirror};
use crate::ids::{DiskId, Generation, InstanceId, JobId, NetworkId, NodeId, RunId, Timestamp, Uuid};
use crate::params::{ParamValue, Params};

/// A node in a specific generation. Instances are owned by these, so ownership lapses when the generation ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeGeneration {
    pub node: NodeId,
    /// The node's generation.
    #[serde(rename = "life")]
    pub generation: Generation,
}

/// The state that the administrator, or the guest's user, has requested for an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdminState {
    /// Running.
    Up,
    /// Stopped.
    Down,
    /// Stopped, with no memory reserved.
    Offline,
    /// Stopped, because the guest has powered itself off.
    UserDown,
}

impl AdminState {
    /// Returns Ganeti's name for the state.
    pub fn as_str(self) -> &'static str {
        match self {
            AdminState::Up => "up",
            AdminState::Down | AdminState::UserDown => "down",
            AdminState::Offline => "offline",
        }
    }
}

/// How an instance's disks are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DiskTemplate {
    /// No disks.
    Diskless,
    /// A file on one node.
    File,
    /// A file in a directory that all nodes share.
    SharedFile,
    /// Mirrored between nodes.
    Drbd,
    /// A logical volume on one node.
    Plain,
    /// An image in a Ceph pool.
    Rbd,
}

impl DiskTemplate {
    /// All templates, in display order. The first is the default of a new cluster.
    pub const ALL: [DiskTemplate; 6] = [
        DiskTemplate::Drbd,
        DiskTemplate::File,
        DiskTemplate::Diskless,
        DiskTemplate::SharedFile,
        DiskTemplate::Plain,
        DiskTemplate::Rbd,
    ];
}

impl fmt::Display for DiskTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for DiskTemplate {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        DiskTemplate::ALL
            .into_iter()
            .find(|template| template.name() == name)
            .ok_or_else(|| format!("unknown disk template '{name}'"))
    }
}

/// Whether the guest may write to a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DiskAccess {
    /// Read-write.
    #[default]
    Rw,
    /// Read-only.
    Ro,
}

/// What a state disk stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskRole {
    /// The UEFI variables without Secure Boot.
    EfiVars,
    /// The UEFI variables with Secure Boot. They are a separate store, because that begins with the keys enrolled.
    SecureBootVars,
    /// The permanent state of the TPM.
    TpmState,
    /// Which chunks of the other disks a restore has filled. It exists only until they are complete.
    FillMap,
}

impl DiskRole {
    /// The size of the firmware's state disks.
    pub const SIZE_MIB: u64 = 1;

    /// Describes what the disk holds, for messages.
    pub fn content(self) -> &'static str {
        match self {
            DiskRole::EfiVars => "the UEFI variables",
            DiskRole::SecureBootVars => "the UEFI variables for Secure Boot",
            DiskRole::TpmState => "the state of the TPM",
            DiskRole::FillMap => "the progress of its restore or import",
        }
    }
}

/// A virtual disk.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Disk {
    pub id: DiskId,
    /// A name given by the administrator.
    pub name: Option<String>,
    /// Size in MiB.
    pub size_mib: u64,
    /// Whether the guest may write.
    pub access: DiskAccess,
    /// Creation time.
    pub ctime: Timestamp,
    /// The replication record, if the disk is mirrored.
    #[serde(default)]
    pub mirror: Option<Mirror>,
    /// Its volume group, if that is not the cluster's.
    #[serde(default)]
    pub volume_group: Option<String>,
    /// Its storage pool: an added one, or [`PoolId::DEFAULT`](crate::PoolId::DEFAULT).
    #[serde(default, skip_serializing_if = "crate::PoolId::is_implicit")]
    pub pool: crate::PoolId,
    /// Set for a state disk, which the guest does not see as a disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<DiskRole>,
    /// What a QEMU guest knows it by. Unlike [`Self::id`], every copy of the disk keeps this.
    #[serde(default, skip_serializing_if = "crate::DiskIdentity::is_empty")]
    pub identity: crate::DiskIdentity,
}

impl Disk {
    /// Whether the kernel's DRBD mirrors it.
    pub fn uses_kernel_drbd(&self) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| mirror.kernel.is_some())
    }
}

/// A virtual network interface.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Nic {
    pub uuid: Uuid,
    /// A name given by the administrator.
    pub name: Option<String>,
    /// MAC address, in lower case.
    pub mac: String,
    /// IP address assigned to the guest. In a change, [`POOL`](crate::network::POOL) selects the lowest free address of
    /// the network.
    pub ip: Option<String>,
    /// In a change, the addresses that the pool must skip because other machines have them. The job can't choose the
    /// address itself, since concurrent jobs would choose the same one.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub skipped: BTreeSet<std::net::Ipv4Addr>,
    /// The IP network that it is in.
    #[serde(default)]
    pub network: Option<NetworkId>,
    /// `mode`, `link`, `vlan` where they differ from the cluster's.
    #[serde(default)]
    pub params: Params,
}

/// Provisioning state of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Provision {
    /// Being created. Only this job may start, modify or remove the instance; it is removed if the job fails.
    Creating(JobId),
    /// Fully provisioned.
    Ready,
    /// Being copied to new disks. Only this job may start, modify or remove the instance. The old disks are kept until
    /// the copy completes, and restored if the job fails.
    Converting(JobId),
    /// Being removed by this job.
    Removing(JobId),
}

/// A virtual machine.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Instance {
    pub id: InstanceId,
    /// Its name, unique in the cluster.
    pub name: String,
    /// Provisioning state.
    pub provision: Provision,
    /// The primary node, whether or not the instance is running.
    pub primary: NodeId,
    /// Nodes that hold further replicas of its disks.
    #[serde(default)]
    pub secondaries: Vec<NodeId>,
    /// The requested state.
    pub want: AdminState,
    /// The node and generation allowed to run the instance. Committed *before* the hypervisor is started.
    pub owner: Option<NodeGeneration>,
    /// The run for which [`Self::owner`] was granted.
    pub run: Option<RunId>,
    /// The live migration in progress.
    #[serde(default)]
    pub migration: Option<Migration>,
    /// The standby VM on another node, for use if the owner's generation ends.
    #[serde(default)]
    pub standby: Option<Standby>,
    /// TCP port of the VNC console, the same on every node. Assigned to each instance that can have one.
    #[serde(default)]
    pub network_port: Option<u16>,
    /// Hypervisor that runs it.
    pub hypervisor: String,
    /// Operating system, `os+variant`.
    pub os: String,
    /// Hypervisor parameters that differ from the cluster's.
    #[serde(default)]
    pub hvparams: Params,
    /// Back-end parameters that differ from the cluster's.
    #[serde(default)]
    pub beparams: Params,
    /// Parameters for the operating system's scripts.
    #[serde(default)]
    pub osparams: Params,
    /// How its disks are stored.
    pub disk_template: DiskTemplate,
    /// Its disks, in the order in which the guest sees them, followed by its [state disks](Disk::role).
    pub disks: Vec<Disk>,
    /// Its NICs, in the order in which the guest sees them.
    pub nics: Vec<Nic>,
    /// Creation time.
    pub ctime: Timestamp,
    /// Time of the last modification.
    pub mtime: Timestamp,
    /// Incremented by each modification.
    pub serial_no: u64,
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// What its administrators have written about it, as plain text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub notes: String,
}

impl Instance {
    /// Identifies the present text of its notes, so that an edit can name the text that it is based on.
    pub fn notes_revision(&self) -> String {
        format!("{:016x}", crate::secret::digest(&self.notes))
    }

    /// The disks that the guest sees: all but the state disks.
    pub fn guest_disks(&self) -> impl Iterator<Item = &Disk> {
        self.disks.iter().filter(|disk| disk.role.is_none())
    }

    /// The records of its mirrored disks.
    pub fn mirrors(&self) -> impl Iterator<Item = &Mirror> {
        self.disks.iter().filter_map(|disk| disk.mirror.as_ref())
    }

    pub(crate) fn mirrors_mut(&mut self) -> impl Iterator<Item = &mut Mirror> {
        self.disks.iter_mut().filter_map(|disk| disk.mirror.as_mut())
    }
}

/// A VM created in advance, which stays paused until a [`Takeover`](crate::Command::Takeover) assigns the instance to
/// its run. Its disks accept no writes before then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// The standby node.
    pub to: NodeGeneration,
    /// The run that the instance will have there.
    pub run: RunId,
}

/// Replacement disks for an instance, possibly of another template.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewStorage {
    /// See [`Instance::disk_template`].
    pub template: DiskTemplate,
    /// See [`Instance::disks`].
    pub disks: Vec<Disk>,
    /// See [`Instance::primary`]; `None` leaves it unchanged.
    #[serde(default)]
    pub primary: Option<NodeId>,
    /// See [`Instance::secondaries`].
    pub secondaries: Vec<NodeId>,
}

/// A change of an instance's configuration; absent fields are left unchanged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct InstanceChange {
    /// See [`Instance::name`]. Requires an instance without an owner.
    #[serde(default)]
    pub name: Option<String>,
    /// See [`Instance::want`].
    pub want: Option<AdminState>,
    /// See [`Instance::provision`].
    pub provision: Option<Provision>,
    /// A secondary node to swap with the primary. Requires an instance without an owner.
    #[serde(default)]
    pub primary: Option<NodeId>,
    /// Replacement disks. Requires an instance without an owner, unless [`Self::under`] is set.
    #[serde(default)]
    pub storage: Option<NewStorage>,
    /// See [`Instance::os`].
    pub os: Option<String>,
    /// Hypervisor parameters to set (`Some`) or reset to the cluster's value (`None`).
    #[serde(default)]
    pub hvparams: BTreeMap<String, Option<ParamValue>>,
    /// Back-end parameters to set or reset.
    #[serde(default)]
    pub beparams: BTreeMap<String, Option<ParamValue>>,
    /// OS parameters to set or reset.
    #[serde(default)]
    pub osparams: BTreeMap<String, Option<ParamValue>>,
    /// The new list of NICs.
    pub nics: Option<Vec<Nic>>,
    #[serde(default)]
    pub add_tags: BTreeSet<String>,
    #[serde(default)]
    pub remove_tags: BTreeSet<String>,
    /// See [`Instance::notes`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notes: Option<String>,
    /// For hotplug: the run during which [`Self::storage`] may add disks, which that run owns immediately, and remove
    /// disks that the guest has released.
    pub under: Option<RunId>,
}

impl InstanceChange {
    /// Returns a change of the admin state only.
    pub fn want(state: AdminState) -> Self {
        Self { want: Some(state), ..Self::default() }
    }
}
