//! The daemon's native API: requests and replies.
//!
//! A client posts a [`Request`] as JSON to [`CALL_PATH`] on the daemon's socket. It receives status 200 with the reply
//! declared in [`requests`], or 4xx/5xx with a [`Failure`](crate::Failure). Every node accepts every request, and
//! forwards those that need the master.

mod backup_files;
mod columns;
mod ha;
mod nested;
pub mod requests;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use model::policy::PolicyChange;
use model::{DiskTemplate, Job, JobId, JobStatus, Params};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::backup_files::{BackupFiles, FILES_PATH, FILES_PROTOCOL};
pub use self::columns::{ApiRequest, Reader, RequestDefinition, RequestNames, RequestSecrets};
pub use self::ha::*;
pub use self::requests::{Request, RequestId};
pub use self::table::*;
use crate::op::Opcode;

/// Default path of the daemon's socket.
pub const SOCKET: &str = "/run/cardume/api.sock";
/// Name of the file, next to the socket, in which the daemon records a fatal error.
pub const FATAL_ERROR_FILE: &str = "ended";
/// Where requests are posted.
pub const CALL_PATH: &str = "/cardume/1/call";
/// Where a console is opened: `POST {CONSOLE_PATH}/{instance}` with `Upgrade: cardume-console`; then a stream of bytes.
pub const CONSOLE_PATH: &str = "/cardume/1/console";
/// Protocol named in the `Upgrade` header of a console.
pub const CONSOLE_PROTOCOL: &str = "cardume-console";
/// Where a node serves its metrics, on the socket and on [`API_PORT`].
pub const METRICS_PATH: &str = "/metrics";
/// Port of the API over TLS.
pub const API_PORT: u16 = 5080;
/// Port between nodes.
pub const NODE_PORT: u16 = 5081;
/// Port for replication between nodes.
pub const MIRROR_PORT: u16 = 5082;

/// Parameters of [`Request::Init`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Init {
    /// Name of the cluster; resolved on the node to get its address.
    pub cluster_name: String,
    /// Network interface for the master IP.
    pub master_netdev: Option<String>,
    /// Prefix length of the master IP.
    pub master_netmask: Option<u8>,
    /// Address of this node for replication.
    pub secondary_ip: Option<Ipv4Addr>,
    /// MAC address prefix (three octets) for instances.
    pub mac_prefix: Option<String>,
    /// User IDs for guests with `security_model=pool`.
    #[serde(default)]
    pub uid_pool: model::UidPool,
    /// Enabled hypervisors, the default one first.
    pub enabled_hypervisors: Option<Vec<String>>,
    /// Enabled disk templates, the default one first.
    pub enabled_disk_templates: Option<Vec<DiskTemplate>>,
    /// Hypervisor parameters.
    #[serde(default)]
    pub hvparams: BTreeMap<String, Params>,
    /// Back-end parameters.
    #[serde(default)]
    pub beparams: Params,
    /// Parameters of network interfaces.
    #[serde(default)]
    pub nicparams: Params,
    /// Parameters of disk templates.
    #[serde(default)]
    pub diskparams: BTreeMap<DiskTemplate, Params>,
    /// Directory for disks of the `file` template.
    pub file_storage_dir: Option<String>,
    /// Directory for disks of the `sharedfile` template, the same on all nodes.
    #[serde(default)]
    pub shared_file_storage_dir: Option<String>,
    /// Volume group for disks of the template `plain`, and for replicas of mirrored ones.
    #[serde(default)]
    pub vg_name: Option<String>,
    /// Maximum number of master candidates.
    pub candidate_pool_size: Option<u32>,
    /// Length of a node's lease, milliseconds.
    #[serde(default)]
    pub lease_ms: Option<u32>,
    /// Parts of the instance policy that differ from the built-in one.
    #[serde(default)]
    pub ipolicy: PolicyChange,
    /// Parameters of nodes.
    #[serde(default)]
    pub ndparams: Params,
    /// Whether guests may stay off after powering themselves off.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub user_shutdown: bool,
}

/// Parameters of [`Request::Join`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Join {
    /// Address of a member, with or without a port.
    pub address: String,
    /// The one-time token that `gnt-node add` printed.
    pub token: String,
}

/// Parameters of [`Request::Submit`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Submit {
    /// The opcodes, executed in order.
    pub ops: Vec<Opcode>,
    /// −20 (highest) to 19 (lowest).
    #[serde(default)]
    pub priority: i8,
    /// Jobs that must finish first, each with its acceptable final statuses.
    #[serde(default)]
    pub depends: Vec<(JobId, Vec<JobStatus>)>,
    /// The reason trail.
    #[serde(default)]
    pub reason: Vec<crate::reason::Reason>,
    /// The objects of the [preview](crate::preview::Preview) to which the user has agreed. The job destroys no others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed: Option<BTreeSet<String>>,
}

/// Reply to [`Request::Job`]: the job, its log cut to what is new.
pub type JobReply = Job;

/// Reply to [`Request::Status`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    /// Version of the daemon.
    pub version: String,
    /// This node's name, as the cluster knows it; `None`: not in a cluster.
    pub node: Option<String>,
    /// Name of the cluster.
    pub cluster: Option<String>,
    /// Name of the last master that this node knows of, dead or alive.
    pub master: Option<String>,
    /// Whether a master with a quorum is reachable.
    pub has_master: bool,
    /// Incarnation of the cluster.
    pub incarnation: u64,
    /// The master's Raft term.
    pub term: u64,
    /// Names of the nodes that vote.
    #[serde(default)]
    pub voters: BTreeSet<String>,
}
