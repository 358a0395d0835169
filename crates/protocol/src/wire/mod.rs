//! The daemon's native API: requests and replies.
//!
//! A client posts a [`Request`] as JSON to [`CALL_PATH`] on the daemon's socket. It receives status 200 with the reply
//! documented at the request, or 4xx/5xx with a [`Failure`](crate::Failure). Every node accepts every request, and
//! forwards those that need the master.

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

/// A request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "call", rename_all = "snake_case")]
pub enum Request {
    /// Returns this node's status. Answered locally, even outside a cluster. Reply: [`NodeStatus`].
    Status,
    /// Initializes a cluster with this node as its first member. Only on an uninitialised daemon. Reply: null.
    Init(Box<Init>),
    /// Joins a cluster with a token. Only on an uninitialised daemon. Reply: null, when the node is a member.
    Join(Join),
    /// Destroys the cluster. Only on the master. Reply: null.
    Destroy,
    /// Makes this node the master. Reply: null, once it is master.
    MasterFailover,
    /// This node's machine is shutting down: empties the node, hands the master role over and records a planned leave.
    /// Answered by the node itself. Reply: a list of warnings, when no guest runs here any more.
    PrepareShutdown {
        /// Seconds that the cluster has to empty the node. Guests that are left then are shut down locally.
        timeout: u32,
        /// Seconds that a guest has to shut down by itself.
        shutdown_timeout: u32,
    },
    /// Forced recovery (protocol, section 11): this node continues alone, in a new incarnation of the cluster. Answered
    /// locally, and only on the local socket. Reply: [`Recovery`].
    Recover {
        /// Names of the nodes that the operator asserts to be off: all the others.
        off: Vec<String>,
        /// Perform the recovery. Otherwise only report what would be done and lost.
        commit: bool,
    },
    /// The cluster's health. Without a master, the node that gets it answers. Reply:
    /// [`HealthReport`](crate::health::HealthReport).
    Health,
    /// What happened to an instance or a node, and why. Reply: [`Why`].
    Why {
        /// Its name.
        name: String,
    },
    /// Long-polls the event log. Answered by the node that gets it. Reply: [`EventPage`](crate::events::EventPage).
    Events {
        /// Where to begin.
        start: crate::events::EventStart,
        /// Maximum wait in seconds for an event after an ID; 0 returns immediately.
        wait: u32,
    },
    /// Returns the availability of instances. Reply: a list of [`Uptime`](crate::uptime::Uptime), sorted by name.
    Uptime {
        /// Instance names; empty for all.
        names: Vec<String>,
        /// The start of the period; `None` for all that is recorded.
        since: Option<model::Timestamp>,
        /// Also list the single outages.
        outages: bool,
    },
    /// Returns an instance's recent load. Answered by the node that gets it. Reply: a list of
    /// [`LoadSample`](crate::load::LoadSample), oldest first.
    Load {
        /// The instance's name.
        name: String,
    },
    /// Returns each instance's maximum takeover time. Reply: a list of [`InstanceBound`].
    HaBound,
    /// The schedule and the results of drills. Reply: [`DrillReport`](crate::drill::DrillReport).
    Drills,
    /// The placement rules. Reply: a list of [`RuleReport`](crate::balance::RuleReport).
    Rules,
    /// The moves that would balance the cluster. Reply: [`BalanceReport`](crate::balance::BalanceReport).
    Balance(crate::balance::Options),
    /// Queues the migrations of a new plan as one job. Reply: its ID, or null if there are none.
    ApplyBalance,
    /// For each node, what happens if it dies now. Reply: a list of [`NodePlan`].
    HaPlan {
        /// Node names; empty for all.
        names: Vec<String>,
    },
    /// Returns the lease status of the nodes. Reply: a list of [`NodeLease`].
    HaStatus,
    /// Sets a node's fence agent. Reply: null.
    HaFence {
        /// Name of the node.
        node: String,
        /// The fence agent; `None` removes it.
        fence: Option<Fence>,
    },
    /// Queries the power state through the fence agents, from each node that may become master. Reply: a list of
    /// [`FenceTest`].
    HaFenceTest {
        /// Node names; empty for all nodes that have a fence agent.
        names: Vec<String>,
    },
    /// Enables or disables automatic failover for the cluster. Reply: null, once all reachable nodes have applied the
    /// change.
    HaSwitch {
        /// Whether to enable it.
        on: bool,
    },
    /// Changes the given automatic failover settings. Reply: the resulting [`model::HaSettings`].
    HaSet {
        /// See [`model::HaSettings::grace_s`].
        grace_s: Option<u32>,
        /// See [`model::HaSettings::exempt_after_s`].
        exempt_after: Option<ExemptAfter>,
    },
    /// The cluster's users, their tokens, and who changed them. Reply: [`UserReport`](crate::users::UserReport).
    Users,
    /// Changes a user of the remote API or one of the user's tokens. Only for root, except that users change their
    /// own sessions and TOTP. Reply: null.
    ChangeUser {
        /// The user's name.
        user: String,
        /// The change to make.
        change: model::user::UserChange,
    },
    /// Looks up a credential for a remote API login. Reply: [`Credential`](crate::users::Credential), or null.
    Credential {
        /// The identity that the client claims.
        claim: crate::users::Claim,
    },
    /// Lists, tests or changes alert targets and silences.
    Alert {
        /// What to do, which also determines the reply.
        request: crate::alerts::AlertRequest,
    },
    /// Lists or changes backup targets and schedules, or lists backups.
    Backup {
        /// What to do, which also determines the reply.
        request: crate::backups::BackupRequest,
    },
    /// Queues a job. Reply: its [`JobId`].
    Submit(Submit),
    /// Queues a dry run, which runs the job's checks and changes nothing. Reply: its [`JobId`].
    Try(Submit),
    /// Says what a job would destroy, without queueing it. Reply: [`Preview`](crate::preview::Preview), or null below
    /// feature level 9.
    Preview(Submit),
    /// Long-polls a job: waits up to `wait` seconds for a log line after `after`, a status other than `status`, or the
    /// job's end. Reply: [`Job`], whose `ops[].log` has only the lines after `after`.
    Job {
        /// Job ID.
        id: JobId,
        /// Serial of the last line that the client has.
        after: u64,
        /// Last status that the client has seen.
        status: Option<JobStatus>,
        /// Maximum wait in seconds; 0 returns immediately.
        wait: u32,
    },
    /// Cancels a job that has not begun. Reply: null.
    CancelJob {
        /// Job ID.
        id: JobId,
    },
    /// Aborts a running job at its next long wait; the job then fails. A job that has not started is cancelled. Reply:
    /// null.
    KillJob {
        /// Job ID.
        id: JobId,
    },
    /// Archives a finished job. Reply: null.
    ArchiveJob {
        /// Job ID.
        id: JobId,
    },
    /// Runs a query. Reply: [`Table`].
    Query(Query),
    /// What `gnt-cluster info` shows. Reply: [`Tree`].
    ClusterInfo,
    /// Returns the cluster's settings under Ganeti's names, without secrets. Reply: an object.
    ClusterSettings,
    /// What `gnt-node info` shows. Reply: [`Tree`].
    NodeInfo {
        /// Node names; empty for all.
        names: Vec<String>,
    },
    /// What `gnt-instance info` shows. Reply: [`Tree`].
    InstanceInfo {
        /// Instance names; empty for all.
        names: Vec<String>,
        /// Don't query the nodes for runtime state.
        is_static: bool,
    },
    /// Returns the status of mirrored disks. Reply: a list of [`DiskReport`](crate::disks::DiskReport), sorted by
    /// instance and index.
    Disks {
        /// Instance names; empty for all.
        names: Vec<String>,
    },
    /// Each node's version, and what keeps an upgrade from being finished. Answered by the node that gets it. Reply:
    /// [`UpgradeStatus`](crate::upgrade::UpgradeStatus).
    UpgradeStatus,
    /// Collects a part of `cardume report`. Answered by the node that gets it, with or without a master. Reply:
    /// [`ReportPart`](crate::report::ReportPart).
    Report {
        /// The node whose versions and log are wanted; `None` for the cluster's status and configuration.
        node: Option<String>,
    },
    /// Raises the feature level to the one that all nodes support. Reply: the [`Level`](model::Level).
    UpgradeFinish,
}

impl Request {
    /// Returns whether the request needs write access. Anything not known to be harmless counts as a change.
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
            | Request::Events { .. }
            | Request::Uptime { .. }
            | Request::Load { .. }
            | Request::Health
            | Request::HaBound
            | Request::Drills
            | Request::Rules
            | Request::Balance(_)
            | Request::HaPlan { .. }
            | Request::HaStatus
            | Request::Users
            | Request::UpgradeStatus => false,
            Request::Alert { request } => *request != crate::alerts::AlertRequest::List,
            Request::Backup { request } => request.changes(),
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
            // Likewise: daemon logs are only for root.
            | Request::Report { .. }
            | Request::UpgradeFinish
            | Request::ApplyBalance
            | Request::Submit(_)
            | Request::Try(_)
            | Request::Preview(_)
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
