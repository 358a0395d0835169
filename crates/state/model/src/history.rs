//! The history of node and instance events, with the evidence for each decision. `cardume why` reports it.
//!
//! Most records are added while a command is applied, so no decision can lack one. Other events arrive through
//! [`Command::Note`](crate::Command::Note).
//!
//! Users can repeat a request at will, so from level 10 each [`Subject`] has a share, beyond which it replaces its own
//! oldest record. The changes of users are then in the audit trail instead.

use std::collections::VecDeque;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Level;
use crate::ids::{Generation, InstanceId, NodeId, RunId, Timestamp};
use crate::shares::{make_room, oldest_of_greediest};

/// Maximum number of records; the oldest are dropped first.
pub const MAX_RECORDS: usize = 1000;
/// The records that one [`Subject`] may have.
const SHARE: usize = 100;

/// The newest records, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct History(Arc<VecDeque<Arc<Record>>>);

impl History {
    /// The records, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Record> {
        self.0.iter().map(|record| &**record)
    }

    pub(crate) fn add(&mut self, record: Record, level: Level) {
        if level >= Level::AUDIT_TRAIL && matches!(record.what, HistoryEvent::UserChanged { .. }) {
            return;
        }
        let records = Arc::make_mut(&mut self.0);
        if level < Level::FAIR_HISTORY {
            make_room(records, MAX_RECORDS, |_| true);
        } else {
            let subject = Subject::of(&record.what);
            make_room(records, SHARE, |other| Subject::of(&other.what) == subject);
            make_room_fairly(records);
        }
        records.push_back(Arc::new(record));
    }
}

/// Drops a record if the history is full. A subject's records go in their order, so that none outlasts one that
/// supersedes it.
///
/// A quarter of a share goes only by age. It holds the crashes that the watcher counts, which must not give way to the
/// last records of instances that are long gone. One user may have any number of instances, so the records that can be
/// caused at will also compete with each other once they fill half of the history.
fn make_room_fairly(records: &mut VecDeque<Arc<Record>>) {
    if records.len() < MAX_RECORDS {
        return;
    }
    let members = Vec::from_iter(records.iter().enumerate().map(|(index, record)| (index, Subject::of(&record.what))));
    let at_will = Vec::from_iter(members.iter().filter(|(index, _)| is_caused_at_will(&records[*index].what)).copied());
    let victim = oldest_of_greediest(&members, |_| SHARE / 4)
        .or_else(|| oldest_of_greediest(&at_will, |_| 0).filter(|_| at_will.len() >= MAX_RECORDS / 2))
        .map(|index| Subject::of(&records[index].what));
    if let Some(&(index, _)) = members.iter().find(|(_, subject)| victim.is_none_or(|victim| victim == *subject)) {
        records.remove(index);
    }
}

/// Whether a user with a grant, or a guest, can add any number of such records.
fn is_caused_at_will(what: &HistoryEvent) -> bool {
    use HistoryEvent::{CdromMissing, Moved, PoweredOff, UsbMissing};
    matches!(what, Moved { .. } | PoweredOff { .. } | CdromMissing { .. } | UsbMissing { .. })
}

/// Whose share a record counts against.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject<'a> {
    Cluster,
    Node(NodeId),
    Instance(InstanceId),
    /// Whoever has changed another user.
    Administrator(&'a str),
    /// A user who has changed their own account, which needs no role.
    Account(&'a str),
}

impl<'a> Subject<'a> {
    pub(crate) fn of(what: &'a HistoryEvent) -> Self {
        if let HistoryEvent::UserChanged { user, by, .. } = what {
            let by = crate::caller::remote_user(by).unwrap_or(by);
            return if by == user { Self::Account(user) } else { Self::Administrator(by) };
        }
        let instance = instance_of(what).map(|(instance, _)| Self::Instance(instance));
        instance.or_else(|| node_of(what).map(Self::Node)).unwrap_or(Self::Cluster)
    }

    pub(crate) fn is_like(self, other: Self) -> bool {
        std::mem::discriminant(&self) == std::mem::discriminant(&other)
    }
}

/// Returns the instance that an event concerns, with its name.
pub fn instance_of(what: &HistoryEvent) -> Option<(InstanceId, &str)> {
    match what {
        HistoryEvent::TakenOver { instance, name, .. }
        | HistoryEvent::NotTakenOver { instance, name, .. }
        | HistoryEvent::Started { instance, name, .. }
        | HistoryEvent::Recovered { instance, name, .. }
        | HistoryEvent::ReplicaRepaired { instance, name, .. }
        | HistoryEvent::CdromMissing { instance, name, .. }
        | HistoryEvent::UsbMissing { instance, name, .. }
        | HistoryEvent::NotStarted { instance, name, .. }
        | HistoryEvent::Crashed { instance, name, .. }
        | HistoryEvent::PoweredOff { instance, name, .. }
        | HistoryEvent::ShutDown { instance, name, .. }
        | HistoryEvent::Moved { instance, name, .. }
        | HistoryEvent::Forced { instance, name, .. }
        | HistoryEvent::Outdated { instance, name, .. }
        | HistoryEvent::InSync { instance, name, .. } => Some((*instance, name)),
        HistoryEvent::NewMaster { .. }
        | HistoryEvent::NodeDead { .. }
        | HistoryEvent::NodeOff { .. }
        | HistoryEvent::NodeLeft { .. }
        | HistoryEvent::Maintenance { .. }
        | HistoryEvent::Halted { .. }
        | HistoryEvent::NodeJoined { .. }
        | HistoryEvent::Armed { .. }
        | HistoryEvent::Exempted { .. }
        | HistoryEvent::ExemptionEnded { .. }
        | HistoryEvent::UserChanged { .. }
        | HistoryEvent::StateRepaired { .. }
        | HistoryEvent::ForcedRecovery { .. } => None,
    }
}

/// Returns the node that a node event concerns; `None` for a cluster-wide event.
pub fn node_of(what: &HistoryEvent) -> Option<NodeId> {
    match what {
        HistoryEvent::NewMaster { node }
        | HistoryEvent::NodeDead { node, .. }
        | HistoryEvent::NodeOff { node, .. }
        | HistoryEvent::NodeLeft { node }
        | HistoryEvent::Maintenance { node, .. }
        | HistoryEvent::NodeJoined { node, .. }
        | HistoryEvent::StateRepaired { node, .. }
        | HistoryEvent::Exempted { node, .. }
        | HistoryEvent::ExemptionEnded { node }
        | HistoryEvent::Armed { node, .. } => Some(*node),
        _ => None,
    }
}

/// One event, with its time and the master at that time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Record {
    /// Time by the proposer's clock.
    pub at: Timestamp,
    /// The master term.
    pub term: u64,
    pub master: Option<NodeId>,
    pub what: HistoryEvent,
}

/// An event in the history. Names are stored with ids because the object may be gone when the history is read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HistoryEvent {
    /// A node became master.
    #[serde(rename = "office")]
    NewMaster {
        /// The new master.
        node: NodeId,
    },
    /// A node was declared dead.
    NodeDead {
        node: NodeId,
        /// The generation that ended.
        #[serde(rename = "life")]
        generation: Generation,
        /// Evidence that this was safe.
        evidence: Evidence,
    },
    /// A dead node was fenced.
    NodeOff {
        node: NodeId,
        /// Evidence of the fencing.
        evidence: Evidence,
    },
    /// A node shut down cleanly.
    NodeLeft { node: NodeId },
    /// A node's maintenance began or ended.
    Maintenance {
        node: NodeId,
        /// Whether it began.
        on: bool,
    },
    /// The cluster was shut down, or that was cancelled.
    Halted {
        /// Whether it was shut down.
        on: bool,
    },
    /// A guest was shut down for a planned outage of its node, to be restarted afterwards.
    ShutDown { instance: InstanceId, name: String, node: NodeId },
    /// A node started a new generation.
    NodeJoined {
        node: NodeId,
        #[serde(rename = "life")]
        generation: Generation,
        /// Whether the previous generation had been declared dead.
        was_dead: bool,
    },
    /// A node was armed or disarmed.
    Armed {
        node: NodeId,
        /// Whether it is now armed.
        armed: bool,
    },
    /// A node was exempted from its lease, or the reason for that has changed.
    Exempted {
        node: NodeId,
        /// The voters that were absent.
        absent: Vec<NodeId>,
    },
    /// A node that was exempt enforces its lease again.
    ExemptionEnded { node: NodeId },
    /// An instance whose owner's generation had ended was assigned to another node, or to its node's new generation.
    TakenOver {
        instance: InstanceId,
        name: String,
        /// The previous owner.
        from: NodeId,
        /// The new owner.
        to: NodeId,
        run: RunId,
        /// One sentence on why this node was chosen.
        reason: String,
    },
    /// An instance whose owner's generation had ended could not be taken over.
    NotTakenOver {
        instance: InstanceId,
        name: String,
        /// The reason, in one sentence.
        reason: String,
    },
    /// A guest started after a takeover or restart.
    Started { instance: InstanceId, name: String, node: NodeId, run: RunId },
    /// A fault-tolerant instance was resumed after its takeover, or had to boot.
    Recovered {
        instance: InstanceId,
        name: String,
        /// The node that took it over.
        node: NodeId,
        /// Its run there.
        run: RunId,
        recovery: crate::ft::Recovery,
    },
    /// A run was started without a CD, because its node could not read the image.
    CdromMissing {
        instance: InstanceId,
        name: String,
        node: NodeId,
        run: RunId,
        /// The image.
        path: String,
    },
    /// A run was started without a USB device, because its node had none free.
    UsbMissing {
        instance: InstanceId,
        name: String,
        node: NodeId,
        run: RunId,
        /// The device, as `VENDOR:PRODUCT`.
        device: String,
    },
    /// A guest failed to start after a takeover or restart.
    NotStarted {
        instance: InstanceId,
        name: String,
        node: NodeId,
        run: RunId,
        /// The node's error message.
        reason: String,
    },
    /// A guest stopped unexpectedly.
    Crashed {
        instance: InstanceId,
        name: String,
        node: NodeId,
        run: RunId,
        /// The cause, as reported by the hypervisor.
        how: String,
        /// One sentence on the action taken.
        decision: String,
        /// Whether the watcher has stopped restarting the instance.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        gave_up: bool,
    },
    /// A guest powered itself off, and stays off.
    PoweredOff { instance: InstanceId, name: String, node: NodeId, run: RunId },
    /// An operator's job moved an instance, by live migration or by starting it on another node.
    Moved {
        instance: InstanceId,
        name: String,
        /// The source node.
        from: NodeId,
        /// The target node.
        to: NodeId,
        /// Whether the guest kept running.
        live: bool,
    },
    /// An operator force-promoted the replicas on a node.
    Forced {
        instance: InstanceId,
        name: String,
        /// The previous owner, if any.
        from: Option<NodeId>,
        /// The new owner.
        to: NodeId,
    },
    /// Replicas left the in-sync set of a mirrored disk.
    Outdated {
        instance: InstanceId,
        name: String,
        /// Index of the disk.
        index: usize,
        /// The nodes of the replicas that left.
        nodes: Vec<NodeId>,
    },
    /// A replica of a mirrored disk is in sync again.
    InSync {
        instance: InstanceId,
        name: String,
        /// Index of the disk.
        index: usize,
        /// The replica's node.
        node: NodeId,
    },
    /// A comparison has overwritten damaged or unreadable data of a replica from another one (R4, R5).
    ReplicaRepaired {
        instance: InstanceId,
        name: String,
        /// Index of the disk.
        index: usize,
        /// The replica's node.
        node: NodeId,
        /// The amount.
        bytes: u64,
        /// The snapshot that keeps the old data; `None` if that was unreadable.
        kept: Option<String>,
    },
    /// A user of the remote API, or one of the user's tokens, was changed.
    UserChanged {
        /// The user's name.
        user: String,
        /// Human-readable description of the change.
        change: String,
        /// The requesting user.
        by: String,
    },
    /// Forced recovery: one node continues alone, in a new incarnation of the cluster.
    #[serde(rename = "founded")]
    ForcedRecovery {
        node: NodeId,
        /// Nodes that an operator asserted to be off.
        off: Vec<NodeId>,
    },
    /// A node's copy of the state differed from the majority's, and was replaced.
    StateRepaired {
        node: NodeId,
        /// Index of the Raft log entry at which the states were compared.
        index: u64,
    },
}

/// Evidence that a node's lease has expired, or that the node is fenced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Evidence {
    /// No round that could have renewed the node's lease began for longer than a lease lasts (L7).
    LeaseEnded {
        /// Milliseconds from the start of the last such round to the decision.
        silent_ms: u64,
        /// The required wait `W`, in milliseconds.
        wait_ms: u64,
        /// Whether that round belonged to an earlier master, as reported by the voters (L6).
        of_older_master: bool,
        /// The voters that confirmed this master's leadership at the time.
        voters: Vec<NodeId>,
    },
    /// The machine has rebooted.
    NewBoot {
        /// The new boot id.
        boot: String,
    },
    /// An operator asserted that the machine is off.
    AssertedOff,
    /// A fence agent powered the machine off and confirmed it.
    Fenced {
        /// The fence agent.
        agent: String,
    },
    /// The node was unresponsive, and its fence agent reported it powered off.
    FoundOff {
        /// The fence agent.
        agent: String,
    },
    /// The node's watchdog was not fed for longer than its timeout.
    Watchdog {
        /// The watchdog timeout.
        seconds: u32,
    },
}

#[cfg(test)]
mod tests;
