//! What becomes of a proposal.

use serde::{Deserialize, Serialize};

use crate::disk::DiskRejection;
use crate::ids::{JobId, Life, NodeId, RunId};

/// What a command did.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Applied {
    /// It is done.
    Done,
    /// A node got this number.
    Node(NodeId),
    /// A node got this life.
    Life(Life),
    /// A job got this number.
    Job(JobId),
    /// An instance got this run.
    Run(RunId),
    /// This item of the batch was refused, and changed nothing.
    Refused(String),
}

/// Why a proposal was rejected. The texts are for administrators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rejection {
    /// It was made in another incarnation of the cluster.
    #[error("the cluster is in incarnation {now}, the request was made in incarnation {then}")]
    Incarnation {
        /// The state's.
        now: u64,
        /// The proposal's.
        then: u64,
    },
    /// It was proposed by the master of an earlier Raft term.
    #[error("the request came from the master of term {then}, which has been replaced (the current term is {now})")]
    Office {
        /// The Raft term of the current master.
        now: u64,
        /// The proposal's.
        then: u64,
    },
    /// No master candidate has signed it, or it is a replay.
    #[error("the log entry is not signed by a master candidate")]
    Unsigned,
    /// There is no cluster yet.
    #[error("this is not a cluster yet; run 'gnt-cluster init'")]
    NoCluster,
    /// There is already one.
    #[error("Cluster is already initialised")]
    AlreadyInitialised,
    /// No such object.
    #[error("{kind} '{name}' not known")]
    Unknown {
        /// `Instance`, `Node`, `Job`, `Token`.
        kind: String,
        /// Its name or number.
        name: String,
    },
    /// There is already one of that name.
    #[error("{kind} '{name}' is already in the cluster")]
    Exists {
        /// `Instance`, `Node`, `MAC address`.
        kind: String,
        /// Its name.
        name: String,
    },
    /// The object's state does not allow it.
    #[error("{0}")]
    State(String),
    /// The value makes no sense.
    #[error("{0}")]
    Invalid(String),
    /// A command of a mirrored disk's primary came too late.
    #[error(transparent)]
    Disk(DiskRejection),
    /// The queue is full or drained.
    #[error("{0}")]
    Queue(String),
}
