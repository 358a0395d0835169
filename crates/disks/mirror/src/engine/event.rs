//! Events: the inputs of a replica.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use model::snapshot::Keeps;
use model::{DiskRejection, Generation, Incarnation, Mirror, NodeId, ReplicaId, RunId, SnapshotId, Uuid};

use super::DiskCommand;
use crate::wire::{Content, Frame, Hello, Range};

/// The ID of a guest request, chosen by the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The ID of an I/O or a store, chosen by the replica and unique while it is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IoId(pub u64);

/// The ID of a proposal, chosen by the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// The ID of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Conn {
    /// An outgoing connection, opened by [`Effect::Open`](super::Effect::Open) and numbered by the replica.
    Out(u64),
    /// An incoming connection, numbered by the driver.
    In(u64),
}

/// A guest operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GuestOp {
    Read(Range),
    Write {
        /// The byte offset.
        offset: u64,
        /// The data. The buffer now belongs to the replica and must not change.
        data: Bytes,
        /// Whether the write must be durable before it is acknowledged.
        fua: bool,
    },
    /// Make a range read as zeroes: write-zeroes, and discard on a backing that reads zeroes after it.
    Zero {
        /// The range to zero.
        range: Range,
        /// Whether the zeroes must be durable before they are acknowledged.
        fua: bool,
    },
    /// Make every previously acknowledged write durable.
    Flush,
}

/// A guest operation and its origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestRequest {
    /// Matches the reply to the request.
    pub id: RequestId,
    /// The run whose export it came through.
    pub run: RunId,
    pub op: GuestOp,
}

/// The committed state of the disk at some point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// Incarnation of the cluster.
    pub inc: Incarnation,
    /// Feature level of the cluster.
    pub level: model::Level,
    /// The disk's record. Boxed, because every event would be as large.
    pub mirror: Box<Mirror>,
    /// The current generation of each node that has a replica.
    pub generations: BTreeMap<NodeId, Generation>,
    /// The migration of the disk's instance, with the run that it prepares.
    pub migration: Option<(Uuid, RunId)>,
    /// The replicas that are known to be damaged (C16).
    pub accused: Vec<ReplicaId>,
    /// The replicas that cut their data before a resync, with the ID for that (J10).
    pub endangered: Vec<(ReplicaId, SnapshotId)>,
}

/// An I/O failed. The driver has logged the error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IoFailed;

/// The result of an I/O or a store; `Some` holds the content read.
pub type IoResult = Result<Option<Content>, IoFailed>;

/// The outcome of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Outcome {
    /// It was committed and has taken effect.
    Accepted,
    /// It was rejected, before or when it was applied, and will never take effect.
    Rejected(DiskRejection),
    /// It was refused for another reason and will never take effect.
    Refused,
    /// The outcome is unknown: it may still take effect at any time.
    Unknown,
}

/// An input to a replica.
#[derive(Clone, Debug)]
pub enum Event {
    /// The time requested by [`Effect::Wake`](super::Effect::Wake) has come.
    Tick,
    /// An update of the disk's record.
    View(View),
    /// The node has a new generation within the same boot.
    Generation(Generation),
    /// Start serving (protocol, 5.6): a committed entry makes this node the primary, or did before its process
    /// restarted. The view was read with a barrier. Idempotent.
    Promote(View),
    /// Open a migration target's export for `run`: reads are served, flushes succeed, writes wait (protocol, H2).
    Standby(RunId),
    /// A run has ended and its hypervisor is gone. Its requests, including held ones, are rejected from now on.
    EndRun(RunId),
    /// Close admission, drain and flush for this migration (H4); answered by
    /// [`Notice::Quiesced`](super::Notice::Quiesced).
    Quiesce(Uuid),
    /// This migration's cancellation was committed: admit the run again.
    Resume(Uuid),
    /// Hold the new writes of this run for a cut (C1), until [`Event::Cut`] or for at most a second.
    Hold(SnapshotId, RunId),
    /// Cut the disk on all members and admit writes again; answered by [`Notice::Cut`](super::Notice::Cut).
    Cut(SnapshotId, Keeps),
    /// The run has ended and the disk will be disowned: release it cleanly (5.7). Answered by
    /// [`Notice::Released`](super::Notice::Released).
    Release,
    /// The process is shutting down. A secondary shuts down cleanly and sends
    /// [`Notice::Stopped`](super::Notice::Stopped). A primary does not, because its run continues when the process is
    /// back.
    Shutdown,
    /// Raise the counter `start` if the data has changed (B1). Sent regularly while the cluster records the counter.
    RaiseStart,
    /// Whether the node's lease is valid (R2). Initially true.
    Lease(bool),
    /// Whether the node is preparing for leases (protocol, 7.3), which makes the replica durably strict regardless of
    /// the replicated state. Initially false.
    Strict(bool),
    /// Whether the node is exempt from its lease (protocol, 7.5): a primary acts as in manual mode. Initially false.
    Exempt(bool),
    /// The nodes whose replicas are not declared in sync until this node's exemption has been reviewed (E5).
    PostponeSync(BTreeSet<NodeId>),
    /// The node's copy of the state makes it the primary of this epoch, and the log can't be reached to confirm that (7.6).
    Unconfirmed(model::Epoch),
    /// Compare all members with this primary, online. With `true`, overwrite the blocks that differ on them.
    /// [`Status`](super::Status) reports the result.
    Verify(bool),
    /// Compare all members, and copy differing blocks from this member to all others (R3).
    RepairFrom(model::ReplicaId),
    /// Compare all members, and repair the replicas on these nodes where the kept digests show them damaged (R5).
    SelfRepair(Vec<model::NodeId>),
    /// New rate limits for resync and verification: [`Config::min_rate`](super::Config::min_rate) and `max_rate`.
    Rates(u64, u64),
    /// For this many milliseconds, a verification starts no check, and a resync runs as if the guest were active (5.5).
    Yield(u64),
    /// A new `t_peer` in milliseconds. It scales with the cluster's lease duration.
    PeerTimeout(u64),
    /// A write has found no space. The driver repeats it, and reports its end with [`Event::IoDone`] (S7).
    NoSpace(IoId),
    /// The backing has grown to this size in bytes.
    Grown(u64),
    Guest(GuestRequest),
    /// An outgoing connection is established.
    Connected(Conn),
    /// An incoming connection sent this Hello, which names its channel.
    Accepted(Conn, Hello),
    /// A frame arrived.
    Received(Conn, Frame),
    /// A connection was lost or could not be established.
    Disconnected(Conn),
    /// An I/O or a store has completed.
    IoDone(IoId, IoResult),
    Proposed(ProposalId, Outcome),
}

impl View {
    /// Returns [`Self::accused`] for a disk.
    pub fn accused_in(state: &model::State, disk: model::DiskId) -> Vec<ReplicaId> {
        state.damage.findings.get(&disk).iter().flat_map(|finding| finding.damaged.keys().copied()).collect()
    }

    /// Returns [`Self::endangered`] for a disk. It has members too, which [`Self::after`] may outdate.
    pub fn endangered_in(state: &model::State, disk: model::DiskId, mirror: &Mirror) -> Vec<(ReplicaId, SnapshotId)> {
        let Some(finding) = state.damage.findings.get(&disk) else { return Vec::new() };
        let endangered = mirror.replicas.keys().filter(|rid| finding.endangers(mirror, **rid));
        endangered.map(|rid| (*rid, finding.reserved_cut(*rid))).collect()
    }

    /// Returns the view after `command` was accepted at this view's version. `boot` looks up the boot ID of a replica's
    /// node.
    pub(super) fn after(&self, command: &DiskCommand, boot: impl Fn(ReplicaId) -> Option<String>) -> Self {
        let mut next = self.clone();
        let mirror = &mut next.mirror;
        let before = mirror.ver;
        match command {
            DiskCommand::Outdate(rids) | DiskCommand::Solo(rids) => {
                for (_, replica) in mirror.replicas.iter_mut().filter(|(rid, _)| rids.contains(rid)) {
                    if replica.member.take().is_some() {
                        replica.left = before;
                    }
                }
            }
            DiskCommand::InSync(rid, _) => {
                mirror.rewound.remove(rid);
                if let Some(replica) = mirror.replicas.get_mut(rid) {
                    replica.member = Some(boot(*rid).unwrap_or_default());
                }
            }
        }
        // The new version belongs to the current incarnation.
        mirror.ver = model::Version { n: self.inc.n, v: before.v + 1 };
        next
    }
}
