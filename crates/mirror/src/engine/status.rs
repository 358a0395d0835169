//! What `disk status` shows.

use model::{Epoch, NodeId, ReplicaId, RunId, Version};
use serde::{Deserialize, Serialize};

use super::base::Base;
use super::bitmap::BLOCK;
use super::peer::{Peer, Stage};
use super::primary::{Closed, Primary, Step};
use super::replica::Replica;

/// The role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleStatus {
    /// It follows.
    Secondary,
    /// It is becoming primary.
    Promoting,
    /// It serves its run.
    Primary,
    /// It is primary, and admission is closed for a migration or for good.
    Closed,
}

/// How far a primary is with another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerStatus {
    /// There is no link.
    Disconnected,
    /// A link is being made.
    Connecting,
    /// It gets what it lacks; bytes that are left.
    Syncing(u64),
    /// It has every acknowledged write.
    InSync,
    /// It is kept aside, for this reason.
    Refused(&'static str),
}

/// A replica as its primary sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The replica.
    pub rid: ReplicaId,
    /// Its node.
    pub node: NodeId,
    /// Whether it is in the in-sync set as far as is known.
    pub member: bool,
    /// Where it is.
    pub state: PeerStatus,
    /// Bytes that it lacks or may lack.
    pub lacks: u64,
}

/// A replica's own account of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Its role.
    pub role: RoleStatus,
    /// The epoch that it has promised.
    pub epoch: Epoch,
    /// The version that it has adopted.
    pub ver: Version,
    /// Whether its content is one that the disk had at some time.
    pub consistent: bool,
    /// Whether it is strict, durably, and the log knows of all that it did before.
    pub strict: bool,
    /// Whether its medium failed.
    pub failed: bool,
    /// Whether a secondary has a link to its primary.
    pub linked: bool,
    /// The replicas, on the primary only; its own is among them.
    pub replicas: Vec<ReplicaStatus>,
    /// Writes under way.
    pub writes: usize,
    /// Requests that wait, for whatever reason.
    pub waiting: usize,
    /// Whether the guest is suspended: see [`Notice::Suspended`](super::Notice::Suspended).
    pub suspended: bool,
    /// The run that can never go on: every member has lost writes that its guest was told are done (the exception in G2). It
    /// has to be ended, and booted anew on a member.
    pub stranded: Option<RunId>,
    /// Whether acknowledgements are held because of a member that does not answer.
    pub holding: bool,
    /// The comparison of the members that is under way, or was the last.
    pub verify: Option<VerifyStatus>,
}

/// A comparison of a disk's members with its primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifyStatus {
    /// Bytes that were compared.
    pub done: u64,
    /// Bytes of the disk.
    pub total: u64,
    /// What differed: offset and length in bytes, ascending; the first thousand ranges.
    pub differing: Vec<(u64, u64)>,
    /// Bytes that differed.
    pub differing_bytes: u64,
    /// Bytes that could not be compared with every member, because one was away or could not read them.
    pub unchecked_bytes: u64,
    /// Whether it is over, and what was to be copied is durable everywhere.
    pub finished: bool,
}

/// Ranges that are told of a comparison.
const MOST_RANGES: usize = 1000;

impl Replica {
    /// What it knows about itself.
    pub fn status(&self) -> Status {
        let base = &self.base;
        let role = match &self.primary {
            None => RoleStatus::Secondary,
            Some(primary) if primary.step < Step::Serve => RoleStatus::Promoting,
            Some(primary) if primary.closed != Closed::Open => RoleStatus::Closed,
            Some(_) => RoleStatus::Primary,
        };
        let primary = self.primary.as_ref();
        Status {
            role,
            epoch: base.sb.epoch,
            ver: primary.map_or(base.sb.hw.ver, |primary| primary.ver),
            consistent: base.sb.consistent,
            strict: base.durably(|sb| sb.mode == model::MirrorMode::Strict) && !base.exempt && !base.is_ahead_of_log(),
            failed: base.failed,
            linked: self.secondary.linked().is_some(),
            replicas: primary.map(|primary| replicas(primary, base)).unwrap_or_default(),
            writes: primary.map_or(0, |primary| primary.writes.len()),
            waiting: self.guest.waiting(),
            stranded: primary.filter(|it| it.suspended && it.in_sync.is_subset(&it.forgetful)).and_then(|it| it.run),
            suspended: primary.is_some_and(|primary| primary.suspended),
            holding: primary.is_some_and(|primary| primary.peers.values().any(|peer| peer.held_since.is_some())),
            verify: primary.and_then(|primary| primary.verify.as_ref()).map(|verify| VerifyStatus {
                done: verify.done(),
                total: base.sb.size,
                differing: verify.differing.ranges().take(MOST_RANGES).map(|range| (range.offset, range.len)).collect(),
                differing_bytes: verify.differing.count() * BLOCK,
                unchecked_bytes: verify.unchecked,
                finished: verify.finished,
            }),
        }
    }

    /// Whether the medium of this replica holds everything that the run may read, now: it is served here, from here, and the
    /// lease is valid.
    pub fn holds_all(&self, run: RunId) -> bool {
        let served = |primary: &&Primary| {
            let own = primary.peers.get(&primary.own).is_some_and(|own| own.stage == Stage::Member);
            primary.step == Step::Serve && !primary.deposed && primary.run == Some(run) && own
        };
        self.primary.as_ref().filter(served).is_some_and(|primary| primary.has_lease(&self.base))
    }

    /// The replicas whose answers a write needs, on a primary that serves: for the tests of invariant I3.
    pub fn must_ack(&self) -> Option<(Epoch, Vec<ReplicaId>)> {
        let primary = self.primary.as_ref().filter(|primary| primary.step == Step::Serve)?;
        Some((primary.session.epoch, primary.must_ack.iter().copied().collect()))
    }
}

fn replicas(primary: &Primary, base: &Base) -> Vec<ReplicaStatus> {
    let status = |peer: &Peer| {
        let state = match (peer.stage, peer.refused) {
            // It is asked again from time to time, and stays aside until its answer is another.
            (Stage::Down | Stage::Opening | Stage::Greeting, Some(why)) => PeerStatus::Refused(why),
            (Stage::Down, None) => PeerStatus::Disconnected,
            (Stage::Opening | Stage::Greeting, _) => PeerStatus::Connecting,
            (Stage::Member | Stage::Ready, _) => PeerStatus::InSync,
            _ => PeerStatus::Syncing(peer.todo.count() * BLOCK),
        };
        let marks = base.boot.marks.get(&peer.slot).filter(|marks| marks.rid == peer.rid);
        ReplicaStatus {
            rid: peer.rid,
            node: peer.node,
            member: primary.in_sync.contains(&peer.rid),
            state,
            lacks: marks.map_or(0, |marks| marks.bits.count() * BLOCK),
        }
    };
    primary.peers.values().map(status).collect()
}
