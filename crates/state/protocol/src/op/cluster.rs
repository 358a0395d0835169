//! Operations on the cluster as a whole.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use model::policy::PolicyChange;
use model::private_params::PrivateChanges;
use model::{DiskTemplate, ParamValue, UidPool};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ListAction, SettingOptions};

/// The tag of the nodes and instances that `cardume cluster epo` has stopped, until it has started them again.
pub const EPO_TAG: &str = "epo";

/// Parameters common to all verification opcodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct Verify {
    /// Report each check.
    #[serde(default)]
    #[arg(short, long)]
    pub verbose: bool,
    /// Print each finding with its error code, for scripts.
    #[serde(default)]
    #[arg(long)]
    pub error_codes: bool,
    /// Report findings with this code as warnings; may be repeated, as in ENODEN1.
    #[serde(default)]
    #[arg(short = 'I', long, value_name = "CODE", value_delimiter = ',')]
    pub ignore_errors: Vec<String>,
    /// Checks to skip.
    #[serde(default)]
    #[arg(skip)]
    pub skip_checks: BTreeSet<OptionalCheck>,
}

/// A check that verification can skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum OptionalCheck {
    /// The N+1 memory check.
    #[serde(rename = "nplusone_mem")]
    SpareMemory,
}

/// Parameters of `OP_CLUSTER_VERIFY`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct VerifyCluster {
    /// Verify only this node group.
    #[arg(short = 'g', long = "node-group", value_name = "GROUP")]
    pub group_name: Option<String>,
    /// Options common to all verification opcodes.
    #[serde(flatten)]
    #[command(flatten)]
    pub options: Verify,
}

/// Parameters of the verification of a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VerifyGroup {
    /// Name of the node group.
    pub group_name: String,
    /// Options common to all verification opcodes.
    #[serde(flatten)]
    pub options: Verify,
}

/// Parameters of `OP_CLUSTER_SET_PARAMS`. Omitted settings are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct ClusterSetParams {
    /// Hypervisor parameters, by hypervisor; `null` restores the built-in default.
    #[serde(default)]
    #[arg(skip)]
    pub hvparams: BTreeMap<String, BTreeMap<String, Option<ParamValue>>>,
    /// Backend parameters; `null` restores the built-in default.
    #[serde(default)]
    #[arg(skip)]
    pub beparams: BTreeMap<String, Option<ParamValue>>,
    /// NIC parameters; `null` restores the built-in default.
    #[serde(default)]
    #[arg(skip)]
    pub nicparams: BTreeMap<String, Option<ParamValue>>,
    /// Maximum number of master candidates.
    #[arg(short = 'C', long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub candidate_pool_size: Option<u32>,
    /// Maximum number of jobs that run concurrently.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub max_running_jobs: Option<u32>,
    /// Node lease duration in milliseconds (500 to 60000); 'cardume cluster verify' recommends a minimum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long = "lease", value_name = "MS")]
    pub lease_ms: Option<u32>,
    /// Whether root on a witness may change the cluster, which makes it root on all servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "YES/NO", value_parser = super::yes_no)]
    pub witness_commands: Option<bool>,
    /// Whether a guest that powers itself off stays off; under kvm it also needs the hypervisor parameter user_shutdown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long = "user-shutdown", value_name = "YES/NO", value_parser = super::yes_no)]
    pub enabled_user_shutdown: Option<bool>,
    #[serde(flatten)]
    #[command(flatten)]
    pub settings: SettingOptions,
    /// MAC address prefix (three octets) for new NICs, as in aa:00:01.
    #[arg(short, long, value_name = "OCTETS")]
    pub mac_prefix: Option<String>,
    /// User IDs for guests with security_model=pool, as in 4000-4019,5000; in JSON, pairs of first and last.
    #[arg(long, value_name = "RANGES")]
    pub uid_pool: Option<UidPool>,
    /// User IDs to add to the pool.
    #[arg(long, value_name = "RANGES")]
    pub add_uids: Option<UidPool>,
    /// User IDs to remove from the pool; a running guest keeps its ID.
    #[arg(long, value_name = "RANGES")]
    pub remove_uids: Option<UidPool>,
    /// Enabled hypervisors, the default one first, as in kvm,fake.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub enabled_hypervisors: Option<Vec<String>>,
    /// Enabled disk templates, the default one first.
    #[arg(skip)]
    pub enabled_disk_templates: Option<Vec<DiskTemplate>>,
    /// LVM volume group for new disks (empty for none); must exist on every node, as in xenvg.
    #[serde(default)]
    #[arg(long, value_name = "NAME")]
    pub vg_name: Option<String>,
    /// OS definitions to hide from lists or to show again: `[["add", "noop"]]`.
    #[serde(default)]
    #[arg(skip)]
    pub hidden_os: Option<Vec<(ListAction, String)>>,
    /// OS definitions to forbid for new instances or to allow again.
    #[serde(default)]
    #[arg(skip)]
    pub blacklisted_os: Option<Vec<(ListAction, String)>>,
    /// OS parameters, by OS name; `null` removes a parameter.
    #[serde(default)]
    #[arg(skip)]
    pub osparams: BTreeMap<String, BTreeMap<String, Option<ParamValue>>>,
    /// Private OS parameters, by OS name. They are stored encrypted and never displayed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, BTreeMap<String, Option<String>>>")]
    #[arg(skip)]
    pub osparams_private_cluster: BTreeMap<String, PrivateChanges>,
    /// Hypervisor parameters, by OS name and hypervisor; `null` removes a parameter.
    #[serde(default)]
    #[arg(skip)]
    pub os_hvp: BTreeMap<String, BTreeMap<String, BTreeMap<String, Option<ParamValue>>>>,
    /// Disk parameters, by disk template; `null` restores the built-in default.
    #[serde(default)]
    #[arg(skip)]
    pub diskparams: BTreeMap<DiskTemplate, BTreeMap<String, Option<ParamValue>>>,
    /// Instance policy settings; `null` restores the built-in default.
    #[serde(default)]
    #[arg(skip)]
    pub ipolicy: Box<PolicyChange>,
    /// Node parameters; `null` restores the built-in default.
    #[serde(default)]
    #[arg(skip)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
    /// Directory for disks of the file template; can be changed only while no instance uses it.
    #[arg(long, value_name = "DIRECTORY")]
    pub file_storage_dir: Option<String>,
    /// Directory for disks of the sharedfile template; can be changed only while no instance uses it.
    #[arg(long, value_name = "DIRECTORY")]
    pub shared_file_storage_dir: Option<String>,
}

/// Parameters of `OP_CLUSTER_RENAME`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRename {
    /// The new name, or the current one.
    pub name: String,
    /// The new master IP; default: the address to which the name resolves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master_ip: Option<std::net::Ipv4Addr>,
}

/// Parameters of `OP_CLUSTER_RUN_COMMAND` (not in Ganeti, which uses SSH). Restricted to `root`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRunCommand {
    /// Shell command line.
    pub command: String,
    /// Names of the nodes to run it on; default: all online nodes except witnesses.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// Run it on the nodes of this group.
    pub group_name: Option<String>,
}

/// Parameters of `OP_CLUSTER_COPY_FILE` (not in Ganeti, which uses SSH). Restricted to `root`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterCopyFile {
    /// Absolute path of the file, the same on all nodes.
    pub filename: String,
    /// Node to copy from.
    pub source: String,
    /// Names of the nodes to copy to; default: all online nodes except witnesses.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// Copy to the nodes of this group.
    pub group_name: Option<String>,
}

/// Parameters of `OP_CLUSTER_RENEW_CRYPTO`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRenewCrypto {
    /// Give each node a new key and certificate.
    #[serde(default)]
    pub node_certificates: bool,
    /// New certificate for the remote API; default: unchanged (not in Ganeti).
    #[serde(default)]
    pub rapi_certificate: Option<ApiCertificate>,
    /// Replace the cluster CA, and with it the nodes' certificates, the cluster key and DRBD's secrets (not a parameter of Ganeti).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster_certificate: bool,
    /// Replace the cluster key, and with it the shared secrets of kernel DRBD (not a parameter of Ganeti).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster_key: bool,
}

/// A certificate for the remote API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ApiCertificate {
    /// Each node uses its own node certificate.
    OfNode,
    /// A site-provided certificate, the same on all nodes.
    File {
        /// Name of the node that has the file.
        source: String,
        /// Absolute path of a PEM file with the certificate chain and the key.
        filename: String,
    },
}

/// Parameters of an opcode that has none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Nothing {}
