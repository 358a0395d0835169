//! Operations on the cluster as a whole.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use model::policy::PolicyChange;
use model::private_params::PrivateChanges;
use model::{DiskTemplate, ParamValue, UidPool};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ListAction;

/// Parameters of the verifications.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct Verify {
    /// Say what is looked at.
    #[serde(default)]
    #[arg(short, long)]
    pub verbose: bool,
    /// Write each finding with its code, for scripts.
    #[serde(default)]
    #[arg(long)]
    pub error_codes: bool,
    /// Only warn of findings with this code; may be given several times, as in ENODEN1.
    #[serde(default)]
    #[arg(short = 'I', long, value_name = "CODE", value_delimiter = ',')]
    pub ignore_errors: Vec<String>,
    /// What is not looked at.
    #[serde(default)]
    #[arg(skip)]
    pub skip_checks: BTreeSet<OptionalCheck>,
}

/// Something that a verification can leave out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum OptionalCheck {
    /// Whether the memory would do if a node were lost.
    #[serde(rename = "nplusone_mem")]
    SpareMemory,
}

/// Parameters of `OP_CLUSTER_VERIFY`. The result is `{"jobs": [[true, 17], …]}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct VerifyCluster {
    /// Only this group.
    #[arg(short = 'g', long = "node-group", value_name = "GROUP")]
    pub group_name: Option<String>,
    /// What is common to all verifications.
    #[serde(flatten)]
    #[command(flatten)]
    pub options: Verify,
}

/// Parameters of the verification of a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VerifyGroup {
    /// Its name.
    pub group_name: String,
    /// What is common to all verifications.
    #[serde(flatten)]
    pub options: Verify,
}

/// Parameters of `OP_CLUSTER_SET_PARAMS`; absent ones stay.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct ClusterSetParams {
    /// Parameters of hypervisors; `null`: back to the built-in default.
    #[serde(default)]
    #[arg(skip)]
    pub hvparams: BTreeMap<String, BTreeMap<String, Option<ParamValue>>>,
    /// Back-end parameters likewise.
    #[serde(default)]
    #[arg(skip)]
    pub beparams: BTreeMap<String, Option<ParamValue>>,
    /// Parameters of network interfaces likewise.
    #[serde(default)]
    #[arg(skip)]
    pub nicparams: BTreeMap<String, Option<ParamValue>>,
    /// How many nodes are master candidates at the most.
    #[arg(short = 'C', long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub candidate_pool_size: Option<u32>,
    /// How many jobs run at once.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub max_running_jobs: Option<u32>,
    /// How long a node's lease lasts, in milliseconds (500 to 60000); 'gnt-cluster verify' says what fits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long = "lease", value_name = "MS")]
    pub lease_ms: Option<u32>,
    /// Whether root on a witness may change the cluster, which makes it root on all servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "YES/NO", value_parser = super::yes_no)]
    pub witness_commands: Option<bool>,
    /// First three octets of the hardware addresses of new interfaces, as in aa:00:01.
    #[arg(short, long, value_name = "OCTETS")]
    pub mac_prefix: Option<String>,
    /// User ids for guests with security_model=pool, as in 4000-4019,5000; in JSON, pairs of first and last.
    #[arg(long, value_name = "RANGES")]
    pub uid_pool: Option<UidPool>,
    /// More of them.
    #[arg(long, value_name = "RANGES")]
    pub add_uids: Option<UidPool>,
    /// Fewer of them; a guest that runs keeps its own.
    #[arg(long, value_name = "RANGES")]
    pub remove_uids: Option<UidPool>,
    /// Hypervisors that may be used, the usual one first, as in kvm,fake.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub enabled_hypervisors: Option<Vec<String>>,
    /// Enabled disk templates, the default one first.
    #[arg(skip)]
    pub enabled_disk_templates: Option<Vec<DiskTemplate>>,
    /// LVM volume group for new disks, which every node has to have; empty: none, as in xenvg.
    #[serde(default)]
    #[arg(long, value_name = "NAME")]
    pub vg_name: Option<String>,
    /// Operating systems that are left out of lists, or are in them again: `[["add", "noop"]]`.
    #[serde(default)]
    #[arg(skip)]
    pub hidden_os: Option<Vec<(ListAction, String)>>,
    /// Operating systems that new instances may not have, or may again.
    #[serde(default)]
    #[arg(skip)]
    pub blacklisted_os: Option<Vec<(ListAction, String)>>,
    /// Parameters for the scripts of operating systems, by their names; `null` takes one away.
    #[serde(default)]
    #[arg(skip)]
    pub osparams: BTreeMap<String, BTreeMap<String, Option<ParamValue>>>,
    /// Their private parameters likewise, which are stored encrypted and shown to nobody.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, BTreeMap<String, Option<String>>>")]
    #[arg(skip)]
    pub osparams_private_cluster: BTreeMap<String, PrivateChanges>,
    /// Parameters of hypervisors for the instances of operating systems, by the names of both; `null` takes one away.
    #[serde(default)]
    #[arg(skip)]
    pub os_hvp: BTreeMap<String, BTreeMap<String, BTreeMap<String, Option<ParamValue>>>>,
    /// Parameters of disk templates; `null`: back to the built-in default.
    #[serde(default)]
    #[arg(skip)]
    pub diskparams: BTreeMap<DiskTemplate, BTreeMap<String, Option<ParamValue>>>,
    /// Parts of the instance policy likewise.
    #[serde(default)]
    #[arg(skip)]
    pub ipolicy: Box<PolicyChange>,
    /// Node parameters; `null`: back to the built-in default.
    #[serde(default)]
    #[arg(skip)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
    /// Folder for disks of the template file; only while no instance has such.
    #[arg(long, value_name = "DIRECTORY")]
    pub file_storage_dir: Option<String>,
    /// Folder for disks of the template sharedfile; only while no instance has such.
    #[arg(long, value_name = "DIRECTORY")]
    pub shared_file_storage_dir: Option<String>,
}

/// Parameters of `OP_CLUSTER_RENAME`. The result is the new name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRename {
    /// The new name; it is resolved to the cluster's new address.
    pub name: String,
}

/// Parameters of `OP_CLUSTER_RUN_COMMAND` (not an opcode of Ganeti, which uses SSH). Only `root` may. The result is a list of
/// `[node, exit code, output]`; in place of a code stands null where a node did not answer, and why in the output.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRunCommand {
    /// A line for the shell.
    pub command: String,
    /// On these nodes, by name; none: on all that are not offline.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// On the nodes of this group.
    pub group_name: Option<String>,
}

/// Parameters of `OP_CLUSTER_COPY_FILE` (not an opcode of Ganeti, which uses SSH). Only `root` may. The result is a list of
/// `[node, null]`, with a reason in place of null where it failed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterCopyFile {
    /// Its absolute path, the same on all nodes.
    pub filename: String,
    /// The node that has it.
    pub source: String,
    /// To these nodes, by name; none: to all that are not offline.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// To the nodes of this group.
    pub group_name: Option<String>,
}

/// Parameters of `OP_CLUSTER_RENEW_CRYPTO`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRenewCrypto {
    /// Give each node a new key and certificate.
    #[serde(default)]
    pub node_certificates: bool,
    /// What users of the remote API are presented from now on; absent: what they are (not a parameter of Ganeti).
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
    /// That of each node.
    OfNode,
    /// One of the site's own, the same on all nodes.
    File {
        /// Name of the node that has the file.
        source: String,
        /// Its absolute path: PEM, with certificates and key.
        filename: String,
    },
}

/// Parameters of an opcode that has none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Nothing {}
