//! The daemon's own API: what its clients ask, and what they get.
//!
//! A client posts a [`Request`] as JSON to [`CALL_PATH`] on the daemon's socket. It gets status 200 with the reply named at
//! the request, or 4xx/5xx with a [`Failure`](crate::Failure). Any node takes any request; what needs the master goes on to it.

mod ha;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use model::policy::PolicyChange;
use model::{DiskTemplate, Fence, Job, JobId, JobStatus, Params};
use serde::{Deserialize, Serialize};

pub use self::ha::*;
pub use self::table::*;
use crate::op::Opcode;

/// Socket of the daemon, unless it is told otherwise.
pub const SOCKET: &str = "/run/cardume/api.sock";
/// A file beside the socket, in which a daemon that could not go on says why.
pub const LAST_WORDS: &str = "ended";
/// Where requests are posted.
pub const CALL_PATH: &str = "/cardume/1/call";
/// Where a console is opened: `POST {CONSOLE_PATH}/{instance}` with `Upgrade: cardume-console`; then a stream of bytes.
pub const CONSOLE_PATH: &str = "/cardume/1/console";
/// Protocol named in the `Upgrade` header of a console.
pub const CONSOLE_PROTOCOL: &str = "cardume-console";
/// Port of the API over TLS.
pub const API_PORT: u16 = 5080;
/// Port between nodes.
pub const NODE_PORT: u16 = 5081;
/// Port for replication between nodes.
pub const MIRROR_PORT: u16 = 5082;

/// A request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "call", rename_all = "snake_case")]
pub enum Request {
    /// What this node is. Answered by the node itself, cluster or not. Reply: [`NodeStatus`].
    Status,
    /// Makes a cluster with this node as its first. Only on an uninitialised daemon. Reply: null.
    Init(Box<Init>),
    /// Joins a cluster with a token. Only on an uninitialised daemon. Reply: null, when the node is a member.
    Join(Join),
    /// Ends the cluster. On the master. Reply: null.
    Destroy,
    /// Makes this node the master. Reply: null, when it is in office.
    MasterFailover,
    /// This node's machine is shutting down: empties the node, hands the master role over and records a planned leave.
    /// Answered by the node itself. Reply: a list of warnings, when no guest runs here any more.
    PrepareShutdown {
        /// Seconds that the cluster has to empty the node. Guests that are left then are shut down locally.
        timeout: u32,
        /// Seconds that a guest has to shut down by itself.
        shutdown_timeout: u32,
    },
    /// Forced recovery (protocol, section 11): this node goes on alone, in a new incarnation of the cluster. Answered by the
    /// node itself, and only on its local socket. Reply: [`Recovery`].
    Recover {
        /// Names of the nodes that the operator asserts to be off: all the others.
        off: Vec<String>,
        /// Do it; otherwise only say what would be done and lost.
        commit: bool,
    },
    /// What happened to an instance or a node, and why. Reply: [`Why`].
    Why {
        /// Its name.
        name: String,
    },
    /// For each instance, how long a takeover takes at the most. Reply: a list of [`InstanceBound`].
    HaBound,
    /// For each node, what happens if it dies now. Reply: a list of [`NodePlan`].
    HaPlan {
        /// Which ones; none: all.
        names: Vec<String>,
    },
    /// How leases are. Reply: a list of [`NodeLease`].
    HaStatus,
    /// Says how a node is switched off from outside. Reply: null.
    HaFence {
        /// Its name.
        node: String,
        /// `None`: it can't be.
        fence: Option<Fence>,
    },
    /// Asks fence agents whether their machines are on, from each node that may be master. Reply: a list of [`FenceTest`].
    HaFenceTest {
        /// Of which nodes; none: all that have one.
        names: Vec<String>,
    },
    /// Switches automatic failover on or off for the whole cluster. Reply: null, when all nodes that answer have followed.
    HaSwitch {
        /// On.
        on: bool,
    },
    /// Changes the settings of automatic failover that are given. Reply: [`model::HaSettings`], as they are then.
    HaSet {
        /// See [`model::HaSettings::grace_s`].
        grace_s: Option<u32>,
        /// See [`model::HaSettings::exempt_after_s`].
        exempt_after: Option<ExemptAfter>,
    },
    /// The cluster's users, their tokens, and who changed them. Reply: [`UserReport`](crate::users::UserReport).
    Users,
    /// Changes a user of the remote API or one of the user's tokens. Only for root. Reply: null.
    ChangeUser {
        /// The user's name.
        user: String,
        /// What is done.
        change: model::user::UserChange,
    },
    /// For a login to the remote API. Reply: [`Credential`](crate::users::Credential), or null.
    Credential {
        /// Whom the client claims to be.
        claim: crate::users::Claim,
    },
    /// Queues a job. Reply: its [`JobId`].
    Submit(Submit),
    /// Queues a job that only checks whether it could be done, and changes nothing. Reply: its [`JobId`].
    Try(Submit),
    /// A job; waits up to `wait` seconds for a line after `after`, for another state than `status`, or for its end.
    /// Reply: [`Job`], in its `ops[].log` only lines after `after`.
    Job {
        /// Its number.
        id: JobId,
        /// Serial of the last line that the client has.
        after: u64,
        /// State that the client knows.
        status: Option<JobStatus>,
        /// Seconds to wait at the most; 0: answer at once.
        wait: u32,
    },
    /// Cancels a job that has not begun. Reply: null.
    CancelJob {
        /// Its number.
        id: JobId,
    },
    /// Ends a job that runs, as soon as it waits for something long; it fails then. One that has not begun is cancelled. Reply:
    /// null.
    KillJob {
        /// Its number.
        id: JobId,
    },
    /// Takes finished jobs out of the queue. Reply: null.
    ArchiveJob {
        /// Its number.
        id: JobId,
    },
    /// A table. Reply: [`Table`].
    Query(Query),
    /// What `gnt-cluster info` shows. Reply: [`Tree`].
    ClusterInfo,
    /// What is set for the cluster, with Ganeti's names. Has no secrets. Reply: an object.
    ClusterSettings,
    /// What `gnt-node info` shows. Reply: [`Tree`].
    NodeInfo {
        /// Which ones; none: all.
        names: Vec<String>,
    },
    /// What `gnt-instance info` shows. Reply: [`Tree`].
    InstanceInfo {
        /// Which ones; none: all.
        names: Vec<String>,
        /// Don't ask the nodes.
        is_static: bool,
    },
    /// How mirrored disks are. Reply: a list of [`DiskReport`](crate::disks::DiskReport), by instance and index.
    Disks {
        /// Of which instances; none: all.
        names: Vec<String>,
    },
    /// Each node's version, and what keeps an upgrade from being finished. Answered by the node that gets it. Reply:
    /// [`UpgradeStatus`](crate::upgrade::UpgradeStatus).
    UpgradeStatus,
    /// Raises the feature level to the one that all nodes support. Reply: the [`Level`](model::Level).
    UpgradeFinish,
}

impl Request {
    /// Whether it changes anything. What is not known to be harmless counts as a change.
    pub fn changes(&self) -> bool {
        match self {
            Request::Status
            | Request::Job { .. }
            | Request::Query(_)
            | Request::ClusterInfo
            | Request::ClusterSettings
            | Request::NodeInfo { .. }
            | Request::InstanceInfo { .. }
            | Request::Disks { .. }
            | Request::Why { .. }
            | Request::HaBound
            | Request::HaPlan { .. }
            | Request::HaStatus
            | Request::Users
            | Request::UpgradeStatus => false,
            Request::HaSet { grace_s, exempt_after } => grace_s.is_some() || exempt_after.is_some(),
            Request::Init(_)
            | Request::Join(_)
            | Request::Destroy
            | Request::MasterFailover
            | Request::PrepareShutdown { .. }
            | Request::Recover { .. }
            | Request::HaSwitch { .. }
            | Request::HaFence { .. }
            | Request::HaFenceTest { .. }
            | Request::ChangeUser { .. }
            // It changes nothing, but its reply has a password's hash.
            | Request::Credential { .. }
            | Request::UpgradeFinish
            | Request::Submit(_)
            | Request::Try(_)
            | Request::CancelJob { .. }
            | Request::KillJob { .. }
            | Request::ArchiveJob { .. } => true,
        }
    }
}

/// Parameters of [`Request::Init`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Init {
    /// Name of the cluster; resolved on the node to get its address.
    pub cluster_name: String,
    /// Interface that carries the cluster's address.
    pub master_netdev: Option<String>,
    /// Its prefix length.
    pub master_netmask: Option<u8>,
    /// Address of this node for replication.
    pub secondary_ip: Option<Ipv4Addr>,
    /// First three octets of the instances' hardware addresses.
    pub mac_prefix: Option<String>,
    /// Whom guests with `security_model=pool` run as.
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
    /// Folder for disks of the template `file`.
    pub file_storage_dir: Option<String>,
    /// Folder for disks of the template `sharedfile`, the same on all nodes.
    #[serde(default)]
    pub shared_file_storage_dir: Option<String>,
    /// Volume group for disks of the template `plain`, and for replicas of mirrored ones.
    #[serde(default)]
    pub vg_name: Option<String>,
    /// How many nodes are master candidates at the most.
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
    /// Done one after the other.
    pub ops: Vec<Opcode>,
    /// −20 (first) to 19 (last).
    #[serde(default)]
    pub priority: i8,
    /// Jobs that must have ended before, and in which state.
    #[serde(default)]
    pub depends: Vec<(JobId, Vec<JobStatus>)>,
    /// Why.
    #[serde(default)]
    pub reason: Vec<crate::reason::Reason>,
}

/// Reply to [`Request::Job`]: the job, its log cut to what is new.
pub type JobReply = Job;

/// Reply to [`Request::Status`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Version of the daemon.
    pub version: String,
    /// This node's name, as the cluster knows it; `None`: not in a cluster.
    pub node: Option<String>,
    /// Name of the cluster.
    pub cluster: Option<String>,
    /// Name of the last master that this node knows of, dead or alive.
    pub master: Option<String>,
    /// Whether a master is reachable that a majority follows.
    pub has_master: bool,
    /// Incarnation of the cluster.
    pub incarnation: u64,
    /// Term of the master's office.
    pub term: u64,
    /// Names of the nodes that vote.
    #[serde(default)]
    pub voters: BTreeSet<String>,
}
