//! The cluster as a whole: its name, its address, and what holds unless a group, node or instance says otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::ids::{Timestamp, Uuid};
use crate::instance::DiskTemplate;
use crate::node::NewNode;
use crate::params::{ParamValue, Params};
use crate::policy::{OwnPolicy, PolicyChange};
use crate::uid_pool::UidPool;

/// Usual length of a lease, milliseconds (protocol, section 8).
pub const LEASE_MS: u32 = 1300;

/// How much more patient than usual everybody is with others where leases have that length: never less.
///
/// Who chooses longer leases does so because nodes or networks stand still for longer; then elections must not begin earlier.
pub fn stretch(lease_ms: u32) -> f64 {
    f64::from(lease_ms.max(LEASE_MS)) / f64::from(LEASE_MS)
}

/// Configuration of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// Its name, as given to `gnt-cluster init`.
    pub name: String,
    /// Identity of the cluster; part of every node's certificate.
    pub uuid: Uuid,
    /// When it was made.
    pub ctime: Timestamp,
    /// When its configuration was last changed.
    pub mtime: Timestamp,
    /// Grows with each change.
    pub serial_no: u64,
    /// The address that follows the master.
    pub address: Ipv4Addr,
    /// Prefix length of [`Self::address`] on the master's interface.
    pub netmask: u8,
    /// Interface that carries [`Self::address`].
    pub netdev: String,
    /// First three octets of the hardware addresses given to instances, `aa:00:00`.
    pub mac_prefix: String,
    /// Enabled hypervisors; the first is the default.
    pub hypervisors: Vec<String>,
    /// Hypervisor parameters that differ from the built-in defaults.
    pub hvparams: BTreeMap<String, Params>,
    /// Back-end parameters that differ from the built-in defaults.
    pub beparams: Params,
    /// Default parameters of network interfaces.
    pub nicparams: Params,
    /// Parameters of disk templates that differ from the built-in defaults.
    #[serde(default)]
    pub diskparams: BTreeMap<DiskTemplate, Params>,
    /// Node parameters that differ from the built-in defaults.
    pub ndparams: Params,
    /// The part of the instance policy that differs from the built-in one.
    #[serde(default)]
    pub ipolicy: OwnPolicy,
    /// Enabled disk templates; the first is the default.
    pub disk_templates: Vec<DiskTemplate>,
    /// Folder for disks of the template `file`.
    pub file_storage_dir: String,
    /// Folder for disks of the template `sharedfile`: the same on all nodes, by NFS or a cluster file system. Empty: none.
    #[serde(default)]
    pub shared_file_storage_dir: String,
    /// Volume group for disks of the template `plain`, and for replicas of mirrored disks. Empty: none, and replicas are files.
    #[serde(default)]
    pub volume_group: String,
    /// How many nodes are master candidates at the most.
    pub candidate_pool_size: u32,
    /// How many jobs run at once.
    pub max_running_jobs: u32,
    /// Whom guests with `security_model=pool` run as.
    #[serde(default)]
    pub uid_pool: UidPool,
    /// Tags of the cluster.
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// What is set for single operating systems.
    #[serde(default)]
    pub os: BTreeMap<String, OsSettings>,
    /// Whether no new jobs are taken.
    #[serde(default)]
    pub drained: bool,
    /// Whether nodes are armed for automatic failover as soon as they can be; `cardume ha disarm` takes it away.
    #[serde(default = "yes")]
    pub ha: bool,
    /// Length of a lease, milliseconds. See also [`crate::State::old_lease`].
    #[serde(default = "usual_lease")]
    pub lease_ms: u32,
    /// The cluster's certificate authority, PEM. Every node's certificate is signed by it.
    pub ca_certificate: String,
    /// The same with its private key, PEM; [encrypted](crate::secret) from feature level 4 on.
    pub ca_key: String,
}

impl Cluster {
    /// The folder in which a node has the disks of a template; `/dev/<volume group>` for volumes. Empty if there is none.
    pub fn folder(&self, template: DiskTemplate) -> String {
        match template {
            DiskTemplate::SharedFile => self.shared_file_storage_dir.clone(),
            DiskTemplate::File | DiskTemplate::Diskless => self.file_storage_dir.clone(),
            // Without a volume group, replicas are files in a folder of the node's own.
            DiskTemplate::Plain | DiskTemplate::Drbd if self.volume_group.is_empty() => String::new(),
            DiskTemplate::Plain | DiskTemplate::Drbd => format!("/dev/{}", self.volume_group),
        }
    }
}

fn yes() -> bool {
    true
}

fn usual_lease() -> u32 {
    LEASE_MS
}

/// What is set for one operating system.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OsSettings {
    /// Not shown in lists.
    pub hidden: bool,
    /// Not used for new instances.
    pub blacklisted: bool,
    /// Parameters for its scripts.
    pub osparams: Params,
    /// Parameters of hypervisors, by their names, for instances that have it; those of the instance count for more.
    #[serde(default)]
    pub hvparams: BTreeMap<String, Params>,
}

/// A change of [`Cluster`]; absent fields stay.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterChange {
    /// Whether no new jobs are taken.
    pub drained: Option<bool>,
    /// See [`Cluster::ha`].
    #[serde(default)]
    pub ha: Option<bool>,
    /// Parameters of disk templates to set (`Some`) or to give back to the built-in defaults (`None`).
    #[serde(default)]
    pub diskparams: BTreeMap<DiskTemplate, BTreeMap<String, Option<ParamValue>>>,
    /// See [`Cluster::name`].
    #[serde(default)]
    pub name: Option<String>,
    /// See [`Cluster::address`]. Only while nobody holds it.
    #[serde(default)]
    pub address: Option<Ipv4Addr>,
    /// See [`Cluster::mac_prefix`].
    #[serde(default)]
    pub mac_prefix: Option<String>,
    /// See [`Cluster::candidate_pool_size`].
    #[serde(default)]
    pub candidate_pool_size: Option<u32>,
    /// See [`Cluster::max_running_jobs`].
    #[serde(default)]
    pub max_running_jobs: Option<u32>,
    /// See [`crate::State::witness_commands`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness_commands: Option<bool>,
    /// See [`Cluster::lease_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u32>,
    /// See [`Cluster::uid_pool`].
    #[serde(default)]
    pub uid_pool: Option<UidPool>,
    /// See [`Cluster::hypervisors`].
    #[serde(default)]
    pub hypervisors: Option<Vec<String>>,
    /// See [`Cluster::disk_templates`].
    #[serde(default)]
    pub disk_templates: Option<Vec<DiskTemplate>>,
    /// See [`Cluster::volume_group`].
    #[serde(default)]
    pub volume_group: Option<String>,
    /// Parameters of hypervisors to set (`Some`) or to give back to the built-in defaults (`None`).
    #[serde(default)]
    pub hvparams: BTreeMap<String, BTreeMap<String, Option<ParamValue>>>,
    /// Back-end parameters likewise.
    #[serde(default)]
    pub beparams: BTreeMap<String, Option<ParamValue>>,
    /// Parameters of network interfaces likewise.
    #[serde(default)]
    pub nicparams: BTreeMap<String, Option<ParamValue>>,
    /// See [`Cluster::ipolicy`].
    #[serde(default)]
    pub ipolicy: Box<PolicyChange>,
    /// What is set for single operating systems, by their names; what is set for the others stays.
    #[serde(default)]
    pub os: BTreeMap<String, OsSettings>,
    /// Tags to add.
    #[serde(default)]
    pub add_tags: BTreeSet<String>,
    /// Tags to take away.
    #[serde(default)]
    pub remove_tags: BTreeSet<String>,
    /// Node parameters to set (`Some`) or to give back to the level above (`None`).
    #[serde(default)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
    /// See [`Cluster::file_storage_dir`].
    pub file_storage_dir: Option<String>,
    /// See [`Cluster::shared_file_storage_dir`].
    pub shared_file_storage_dir: Option<String>,
}

/// Permission for one machine to join as one node, used once.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinToken {
    /// SHA-256 of the secret, hexadecimal. The secret itself is known only to who typed the command.
    pub secret_sha256: String,
    /// What the node will be.
    pub node: NewNode,
    /// Proposer's time after which it is refused.
    pub expires: Timestamp,
}
