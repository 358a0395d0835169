//! Cluster-wide configuration: name, master IP, and the defaults that groups, nodes and instances may override.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::capabilities::StorageKind;
use crate::ids::{Timestamp, Uuid};
use crate::instance::DiskTemplate;
use crate::node::NewNode;
use crate::params::{ParamValue, Params};
use crate::policy::{OwnPolicy, PolicyChange};
use crate::settings::Settings;
use crate::uid_pool::UidPool;

/// Default lease duration in milliseconds (protocol, section 8).
pub const LEASE_MS: u32 = 1300;

/// Returns the factor, at least 1, by which peer timeouts are scaled for leases of `lease_ms`.
///
/// Longer leases are chosen where nodes or networks stall for longer, so election timeouts must grow with them.
pub fn timeout_scale(lease_ms: u32) -> f64 {
    f64::from(lease_ms.max(LEASE_MS)) / f64::from(LEASE_MS)
}

/// Configuration of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// Cluster name, as given to `gnt-cluster init`.
    pub name: String,
    /// Identity of the cluster; part of every node's certificate.
    pub uuid: Uuid,
    /// Creation time.
    pub ctime: Timestamp,
    /// Time of the last modification.
    pub mtime: Timestamp,
    /// Incremented by each modification.
    pub serial_no: u64,
    /// The master IP.
    pub address: Ipv4Addr,
    /// Prefix length of [`Self::address`] on the master's interface.
    pub netmask: u8,
    /// Interface on which [`Self::address`] is configured.
    pub netdev: String,
    /// First three octets of generated MAC addresses, such as `aa:00:00`.
    pub mac_prefix: String,
    /// Enabled hypervisors; the first is the default.
    pub hypervisors: Vec<String>,
    /// Hypervisor parameters that differ from the built-in defaults.
    pub hvparams: BTreeMap<String, Params>,
    /// Back-end parameters that differ from the built-in defaults.
    pub beparams: Params,
    /// Default NIC parameters.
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
    /// Directory for disks of the template `file`.
    pub file_storage_dir: String,
    /// Directory for disks of the template `sharedfile`, shared over NFS or a cluster file system. Empty if unset.
    #[serde(default)]
    pub shared_file_storage_dir: String,
    /// Volume group for `plain` disks and for replicas of mirrored disks. If empty, replicas are files.
    #[serde(default)]
    pub volume_group: String,
    /// Maximum number of master candidates.
    pub candidate_pool_size: u32,
    /// Maximum number of concurrently running jobs.
    pub max_running_jobs: u32,
    /// User ids for guests with `security_model=pool`.
    #[serde(default)]
    pub uid_pool: UidPool,
    /// Tags of the cluster.
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// Per-OS settings.
    #[serde(default)]
    pub os: BTreeMap<String, OsSettings>,
    /// Whether the job queue rejects new jobs.
    #[serde(default)]
    pub drained: bool,
    /// Whether nodes are armed for automatic failover as soon as possible. Cleared by `cardume ha disarm`.
    #[serde(default = "yes")]
    pub ha: bool,
    /// Lease duration in milliseconds. See also [`crate::State::old_lease`].
    #[serde(default = "default_lease_ms")]
    pub lease_ms: u32,
    /// Whether guests may stay off after powering themselves off. See [`crate::State::allows_user_shutdown`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub user_shutdown: bool,
    #[serde(default, skip_serializing_if = "Settings::is_empty")]
    pub settings: Settings,
    /// The cluster's certificate authority, PEM. Every node's certificate is signed by it.
    pub ca_certificate: String,
    /// The CA certificate with its private key, PEM; [encrypted](crate::secret) once the cluster has keys.
    pub ca_key: String,
}

impl Cluster {
    /// Returns the directory that holds a template's disks (`/dev/<volume group>` for volumes); empty if there is none.
    pub fn storage_dir(&self, template: DiskTemplate) -> String {
        match template.capabilities().storage {
            Some(StorageKind::SharedFiles) => self.shared_file_storage_dir.clone(),
            Some(StorageKind::Ceph) => String::new(),
            Some(StorageKind::Files) | None => self.file_storage_dir.clone(),
            // Without a volume group, replicas are files in a directory that the node chooses.
            Some(StorageKind::Volumes | StorageKind::Replicas) if self.volume_group.is_empty() => String::new(),
            Some(StorageKind::Volumes | StorageKind::Replicas) => format!("/dev/{}", self.volume_group),
        }
    }
}

fn yes() -> bool {
    true
}

fn default_lease_ms() -> u32 {
    LEASE_MS
}

/// Settings of one OS definition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OsSettings {
    /// Not shown in lists.
    pub hidden: bool,
    /// Not used for new instances.
    pub blacklisted: bool,
    /// Parameters for its scripts.
    pub osparams: Params,
    /// Parameters, by hypervisor name, for instances with this OS. An instance's own parameters override them.
    #[serde(default)]
    pub hvparams: BTreeMap<String, Params>,
}

/// A change of [`Cluster`]; absent fields are left unchanged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterChange {
    /// See [`Cluster::drained`].
    pub drained: Option<bool>,
    /// See [`Cluster::ha`].
    #[serde(default)]
    pub ha: Option<bool>,
    /// Disk template parameters to set (`Some`) or reset to the built-in default (`None`).
    #[serde(default)]
    pub diskparams: BTreeMap<DiskTemplate, BTreeMap<String, Option<ParamValue>>>,
    /// See [`Cluster::name`].
    #[serde(default)]
    pub name: Option<String>,
    /// See [`Cluster::address`]. Allowed only while no node holds the master IP.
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
    /// See [`Cluster::user_shutdown`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_shutdown: Option<bool>,
    #[serde(default, skip_serializing_if = "Settings::is_empty")]
    pub settings: Settings,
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
    /// Hypervisor parameters to set (`Some`) or reset to the built-in default (`None`).
    #[serde(default)]
    pub hvparams: BTreeMap<String, BTreeMap<String, Option<ParamValue>>>,
    /// Back-end parameters to set or reset.
    #[serde(default)]
    pub beparams: BTreeMap<String, Option<ParamValue>>,
    /// NIC parameters to set or reset.
    #[serde(default)]
    pub nicparams: BTreeMap<String, Option<ParamValue>>,
    /// See [`Cluster::ipolicy`].
    #[serde(default)]
    pub ipolicy: Box<PolicyChange>,
    /// Settings to replace, by OS name. Other OS definitions keep theirs.
    #[serde(default)]
    pub os: BTreeMap<String, OsSettings>,
    #[serde(default)]
    pub add_tags: BTreeSet<String>,
    #[serde(default)]
    pub remove_tags: BTreeSet<String>,
    /// Node parameters to set (`Some`) or reset to the built-in default (`None`).
    #[serde(default)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
    /// See [`Cluster::file_storage_dir`].
    pub file_storage_dir: Option<String>,
    /// See [`Cluster::shared_file_storage_dir`].
    pub shared_file_storage_dir: Option<String>,
}

/// Single-use permission for one machine to join the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinToken {
    /// SHA-256 of the secret, in hexadecimal. Only the administrator who ran the command knows the secret.
    pub secret_sha256: String,
    /// Configuration of the new node.
    pub node: NewNode,
    /// Expiry time, compared with the proposer's clock.
    pub expires: Timestamp,
}
