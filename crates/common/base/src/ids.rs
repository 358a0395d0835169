//! Identifiers. Unlike names, they are never reused.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use uuid::Uuid;

macro_rules! numbered {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

numbered! {
    /// Id of a node, also used in Raft. Never reused, because a voter that returned under an old id with an empty log
    /// could vote twice.
    NodeId
}
numbered! {
    /// Number of a job, ascending from 1.
    JobId
}
numbered! {
    /// Generation of a node: assigned when it joins, and ended by a reboot or by being declared dead. Never reused;
    /// zero before the first join.
    Generation
}
numbered! {
    /// One start of one instance. Never reused; part of the names of the instance's sockets and exports.
    RunId
}

macro_rules! unique {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
        #[serde(transparent)]
        pub struct $name(pub Uuid);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

unique! {
    /// Identity of an instance.
    InstanceId
}
unique! {
    /// Identity of a disk.
    DiskId
}
unique! {
    /// Identity of a replica of a mirrored disk; a replica that is removed and added again gets another one.
    ReplicaId
}
unique! {
    /// Identity of a snapshot, and of the cuts of its disks.
    SnapshotId
}
unique! {
    /// Identity of a node group.
    GroupId
}
unique! {
    /// Identity of an IP network.
    NetworkId
}

/// Incarnation of a cluster. Each forced recovery increments `n` and draws a random `id`, which distinguishes two
/// independent recoveries: the same `n` with a different `id` is a *fork*, and the two sides refuse each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Incarnation {
    /// 1 for a new cluster; one more for every forced recovery. 0 only before `init`.
    pub n: u64,
    /// Random identity of this incarnation.
    pub id: Uuid,
}

impl Incarnation {
    /// Returns the first incarnation of a cluster.
    pub fn first(id: Uuid) -> Self {
        Self { n: 1, id }
    }

    /// Returns whether the two incarnations are a fork.
    pub fn forks_from(&self, other: &Incarnation) -> bool {
        self.n == other.n && self.id != other.id
    }
}
