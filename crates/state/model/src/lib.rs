//! The replicated state of a cluster, and the commands that change it.
//!
//! [`State`] holds everything that must survive the loss of a node and be identical on every voter: the configuration,
//! the job queue, and the owners of instances and of the master IP. It changes only through [`State::apply`], which is
//! pure and deterministic: the same [`Proposal`]s in the same order give the same state on every node, and each one
//! either takes effect atomically or is [rejected](Rejection) without any effect. This crate has no clock, randomness
//! or I/O; the proposer supplies the time and any random ids.
//!
//! The rules for incarnations, node generations, owners and master terms are in the protocol, sections 2, 3 and 7 to 9.

mod addresses;
mod admission;
pub mod alert;
mod allowed_paths;
mod apply;
pub mod availability;
pub mod backup;
pub mod caller;
pub mod capabilities;
mod cause;
pub mod ceph;
pub mod certificate;
pub mod clock;
pub mod cloud_init;
mod cluster;
mod command;
pub mod damage;
pub mod directory;
mod disk;
pub mod drill;
pub mod event;
mod exemption;
pub mod fill;
mod filter;
pub mod firewall;
mod firmware;
pub mod ft;
pub mod grant;
mod group;
pub mod health;
pub mod history;
pub mod identity;
mod ids;
pub mod image;
pub mod import_host;
mod incarnation;
mod instance;
pub mod instance_list;
mod job;
mod lease;
mod level;
pub mod links;
pub mod names;
pub mod network;
mod node;
mod outcome;
pub mod pacing;
pub mod params;
pub mod policy;
pub mod pool;
pub mod private_params;
pub mod project;
mod proposal;
mod replay;
pub mod rewind;
pub mod rules;
pub mod secret;
pub mod service;
pub mod settings;
pub mod shared;
mod shares;
pub mod snapshot;
pub mod standby;
mod state;
pub mod tags;
pub mod timeline;
mod uid_pool;
pub mod user;
pub mod user_group;
mod voters;

pub use allowed_paths::AllowedPaths;
#[cfg(feature = "testing")]
pub use apply::testing;
pub use base::limits;
use base::spelling;
pub use cause::{Cause, ErrorReason};
pub use cluster::{Cluster, ClusterChange, JoinToken, LEASE_MS, OsSettings, timeout_scale};
pub use command::{Applied, Command, Proposal, Rejection};
pub use disk::{
    Comparison, DiskRejection, Epoch, Forced, KernelDrbd, MAX_REPLICAS, Migration, Mirror, MirrorMode, MirrorReplica,
    Version,
};
pub use exemption::{Exemption, Exemptions, HaSettings};
pub use filter::{FilterAction, JobFilter};
pub use firmware::FIRMWARE_PARAMS;
pub use group::{AllocPolicy, Group, GroupChange};
pub use history::{Evidence, History, HistoryEvent, Record};
pub use identity::DiskIdentity;
pub use ids::{
    DiskId, Generation, GroupId, InstanceId, JobId, NetworkId, NodeId, PoolId, ReplicaId, RunId, Timestamp, Uuid,
};
pub use incarnation::{ForkPoint, Incarnation};
pub use instance::{
    AdminState, Disk, DiskAccess, DiskRole, DiskTemplate, Instance, InstanceChange, NewStorage, Nic, NodeGeneration,
    Provision, Standby,
};
pub use job::{
    Job, JobChange, JobEnd, JobStatus, LogEntry, LogKind, LogSeverity, MAX_QUEUED_JOBS, NewJob, Op, OpStatus, Step,
    StepDone, SystemUser, WATCHER,
};
pub use lease::{LEASE_RANGE, OldLease, check_lease};
pub use level::Level;
pub use node::{Fence, NewNode, Node, NodeChange, NodeRole};
pub use params::{ParamValue, Params};
pub use secret::{Keys, Secret};
pub use snapshot::SnapshotId;
pub use state::{MasterTerm, State};
pub use uid_pool::UidPool;
pub use voters::voters;
