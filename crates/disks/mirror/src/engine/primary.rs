//! The primary role: its state, its proposals, and the function that drives it.

use std::collections::{BTreeMap, BTreeSet};

use model::{MirrorMode, ReplicaId, RunId, Uuid, Version};

use super::Micros;
use super::base::{Base, IoPurpose};
use super::cut::Cutting;
use super::effect::{DiskCommand, Effect, Notice};
use super::event::{IoResult, ProposalId, View};
use super::flush::FlushOp;
use super::guest::Guest;
use super::locks::Locks;
use super::mutant::Mutant;
use super::peer::{Peer, Stage};
use super::rate_limit::RateLimiter;
use super::read::ReadOp;
use super::resync::Copy;
use super::seek::{Scan, Seeker, hole_in};
use super::stored::Session;
use super::verify::Verify;
use super::write::{WaitingWrite, Write};
use super::write_through::WriteThrough;
use crate::wire::{Content, Digest, Frame, HighWater};

/// The holder of a range lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    /// A waiting write, by its ticket.
    Ticket(u64),
    /// A write in flight, by its sequence number.
    Write(u64),
    /// A resync copy.
    Copy(u64),
    /// A verification check.
    Check(u64),
    Seek(u64),
}

/// The progress of a promotion (5.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Waiting for the I/O of earlier roles and links to complete, for the epoch to be durable and, after a restart,
    /// for the empty `Outdate` to be committed.
    Drain,
    /// Waiting, until this deadline, for the other members to answer the Hello.
    Greet(Micros),
    /// Copying the windows.
    Reconcile,
    /// Waiting for the flush with this number on all members.
    Settle(u64),
    /// Waiting for the members to adopt the version and clear their windows.
    Adopt,
    /// The run is admitted.
    Serve,
}

/// Whether admission of guest requests is closed, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// Requests are admitted.
    Open,
    /// For a migration; with the number of the final flush, and whether quiescing is complete.
    Quiesce(Uuid, Option<u64>, bool),
    /// For a release; with the number of the final flush, and whether `Bye` was sent.
    Release(Option<u64>, bool),
}

/// A proposal whose outcome is awaited.
pub(super) struct Proposal {
    pub id: ProposalId,
    pub ver: Version,
    pub command: DiskCommand,
}

pub(super) struct Primary {
    pub own: ReplicaId,
    pub session: Session,
    pub step: Step,
    pub run: Option<RunId>,
    pub admission: Admission,
    pub ver: Version,
    pub in_sync: BTreeSet<ReplicaId>,
    pub must_ack: BTreeSet<ReplicaId>,
    /// Members that the primary continues without in manual mode, before the Raft log records that (7.2).
    pub soloed: BTreeSet<ReplicaId>,
    pub peers: BTreeMap<ReplicaId, Peer>,
    /// Replicas to be outdated. They leave `must_ack` only through a committed `Outdate`.
    pub outdating: BTreeSet<ReplicaId>,
    pub proposal: Option<Proposal>,
    pub propose_after: Micros,
    /// The disk is known to be at this version. Nothing is proposed until a view of it has arrived.
    pub awaited_version: Option<Version>,
    /// An `Outdate` must be committed, even an empty one (5.6, step 1).
    pub restarted: bool,
    /// The primary continued alone instead of committing that `Outdate`, and no proposal has been accepted since (7.6).
    pub unconfirmed: bool,
    /// When the promotion began.
    pub began: Micros,
    /// The replica whose content is authoritative for this epoch, once chosen.
    pub source: Option<ReplicaId>,
    pub suspended: bool,
    /// Members that reconnected but may have lost writes that they had acknowledged.
    pub may_have_lost_writes: BTreeSet<ReplicaId>,
    pub deposed: bool,
    /// The release is complete.
    pub released: bool,
    pub next_link: u64,
    pub next_seq: u64,
    pub writes: BTreeMap<u64, Write>,
    pub waiting_writes: BTreeMap<u64, WaitingWrite>,
    pub write_bytes: u64,
    pub flushes: BTreeMap<u64, FlushOp>,
    /// All writes up to this sequence number are flushed on all members.
    pub flushed: u64,
    pub write_through: WriteThrough,
    /// The internal flush that will make activity log extents evictable.
    pub eviction_flush: Option<u64>,
    pub verify: Option<Verify>,
    pub cutting: Option<Cutting>,
    pub rate_limiter: RateLimiter,
    /// See [`Event::Yield`](super::Event::Yield).
    pub yields_until: Micros,
    /// When the last guest request was admitted.
    pub last_guest: Micros,
    pub reads: BTreeMap<u64, ReadOp>,
    /// The reads that no replica is working on.
    pub pending_reads: BTreeSet<u64>,
    pub copies: BTreeMap<u64, Copy>,
    pub seekers: BTreeMap<Scan, Seeker>,
    pub locks: Locks<Holder>,
    pub byes: BTreeSet<ReplicaId>,
    pub bye_until: Micros,
}

impl Primary {
    /// Whether operations may be acknowledged under the current version (S2, S5).
    pub fn may_acknowledge(&self, base: &Base) -> bool {
        let hw = self.high_water();
        // Every replica that may be a member by now must have stored its marks. A resyncing one receives them later.
        let mut members = self.peers.values().filter(|peer| {
            let begins = peer.stage >= Stage::Starting && peer.stage < Stage::Finishing;
            !peer.local && !begins && self.must_ack.contains(&peer.rid)
        });
        // A failed local replica cannot store the high-water mark, and need not, since it counts as no member.
        (base.failed || base.durably(|sb| sb.hw == hw)) && members.all(|peer| peer.adopted == self.ver)
    }

    pub fn high_water(&self) -> HighWater {
        HighWater { ver: self.ver, solo: !self.soloed.is_empty() || self.unconfirmed }
    }

    /// Returns the sequence number up to which all writes are on all members.
    pub fn stable(&self) -> u64 {
        self.writes.keys().next().copied().unwrap_or(self.next_seq) - 1
    }

    /// Applies a new view of the disk's record.
    pub fn apply_view(&mut self, base: &mut Base, view: &View) {
        let mirror = &view.mirror;
        if mirror.ver < self.ver || self.deposed {
            return;
        }
        let mine = mirror.primary.is_some_and(|primary| primary.node == base.node);
        if mirror.epoch != self.session.epoch || !mine {
            return self.depose(base);
        }
        let grew = mirror.ver > self.ver;
        let before = std::mem::replace(&mut self.in_sync, mirror.in_sync());
        let known = std::mem::replace(&mut self.ver, mirror.ver);
        if self.awaited_version.is_some_and(|awaited| awaited <= self.ver) {
            self.awaited_version = None;
        }
        self.update_peers(base, view);
        self.distrust_view();
        if !grew {
            return;
        }
        self.restarted = false;
        // A resync that ended just before the replica went back must not make it a member (B3).
        for (rid, _) in mirror.rewound.iter().filter(|(_, since)| **since > known) {
            self.drop_link(base, *rid);
        }
        if self.in_sync.is_empty() {
            // The last member went back. It stays in `must_ack`, so that nothing is acknowledged until the run ends.
            return;
        }
        // The solo period is now recorded for the replicas that have left the in-sync set.
        self.soloed.retain(|rid| self.in_sync.contains(rid) || self.unconfirmed);
        self.may_have_lost_writes.retain(|rid| self.in_sync.contains(rid));
        let joined: Vec<ReplicaId> =
            self.in_sync.difference(&before).filter(|rid| !self.soloed.contains(rid)).copied().collect();
        for rid in joined {
            self.on_in_sync(base, rid);
        }
        let gone: Vec<ReplicaId> = self.must_ack.difference(&self.in_sync).copied().collect();
        for rid in gone {
            let Some(peer) = self.peers.get(&rid) else { continue };
            let joining = peer.stage >= Stage::Confirming(0) && peer.stage < Stage::Member;
            if joining && !self.outdating.contains(&rid) && !self.slow_replicas(base).any(|slow| slow == rid) {
                continue;
            }
            // The replica stays in `must_ack` while its `InSync` may still be accepted; an `Outdate` rules that out
            // (J5).
            if peer.proposed.is_none_or(|ver| ver < self.ver) {
                self.drop_member(base, rid);
            } else {
                self.outdating.insert(rid);
            }
        }
        self.fall_back_on_own(base);
        self.adopt(base, false);
    }

    /// Applies the addition and removal of replicas.
    fn update_peers(&mut self, base: &mut Base, view: &View) {
        for (rid, replica) in &view.mirror.replicas {
            let local = *rid == self.own;
            let peer = Peer::new(*rid, replica.slot, replica.node, local, base.now);
            // A rewound node comes back under a new ID (B8).
            self.peers.entry(*rid).or_insert(peer).node = replica.node;
        }
        let removed: Vec<ReplicaId> =
            self.peers.keys().filter(|rid| !view.mirror.replicas.contains_key(rid)).copied().collect();
        for rid in removed {
            // A member may be removed while others remain; stop waiting for it.
            self.must_ack.remove(&rid);
            self.outdating.remove(&rid);
            self.drop_link(base, rid);
            if let Some(peer) = self.peers.remove(&rid) {
                base.end_marks(peer.slot);
            }
            if self.source == Some(rid) && self.step < Step::Serve {
                // It was the promotion's source, so another must be chosen.
                self.source = None;
                self.step = Step::Greet(base.now.plus_ms(base.cfg.t_out_strict_ms));
            }
        }
    }

    /// Raises the high-water marks to the current version (S2).
    pub fn adopt(&mut self, base: &mut Base, settled: bool) {
        let hw = self.high_water();
        base.set_superblock(|sb| sb.hw = hw);
        let ver = self.ver;
        for peer in self.peers.values_mut().filter(|peer| !peer.local && peer.is_linked()) {
            if let Some(data) = peer.data {
                peer.adopted = Version::default();
                base.send(data, Frame::Adopt { ver, settled });
            }
        }
    }

    /// Gives up the role because a new epoch has begun or this node generation has ended. Nothing more is acknowledged
    /// or read (O3).
    pub fn depose(&mut self, base: &mut Base) {
        self.deposed = true;
        base.notify(Notice::Deposed { epoch: self.session.epoch });
    }

    /// Cleans up after the role has ended: closes the links and parks the requests in flight.
    pub fn abandon(mut self, base: &mut Base, guest: &mut Guest) {
        let rids: Vec<ReplicaId> = self.peers.keys().copied().collect();
        for rid in rids {
            if let Some(peer) = self.peers.get_mut(&rid) {
                close_link(base, peer);
            }
        }
        let run = self.run.unwrap_or_default();
        let writes = self.writes.values().filter(|write| !write.acked).map(|write| write.request);
        let waiting = self.waiting_writes.values().map(|write| write.request);
        let flushes = self.flushes.values().filter_map(FlushOp::request);
        let reads = self.reads.values().map(|read| read.request);
        for request in writes.chain(waiting).chain(flushes).chain(reads) {
            guest.park(request, run);
        }
        base.orphan();
    }

    /// Advances every operation as far as possible.
    pub fn advance(&mut self, base: &mut Base, guest: &mut Guest) {
        if base.failed {
            self.on_local_failure(base);
        }
        self.promote(base);
        self.acknowledge(base);
        self.dispatch_reads(base);
        self.advance_joins(base);
        self.start_copies(base);
        self.advance_verify(base);
        self.advance_close(base);
        self.advance_cut(base);
        if base.awaits_eviction() {
            // Writes wait for this, so it does not wait for a tick.
            self.shrink_activity_log(base);
        }
        self.admit(base, guest);
        self.propose(base);
    }

    /// Handles a failure of the local backing device (O5).
    fn on_local_failure(&mut self, base: &mut Base) {
        let own = self.own;
        if self.peers.get(&own).is_some_and(|peer| peer.stage != Stage::Down) {
            self.drop_link(base, own);
        }
        if self.must_ack.contains(&own) {
            self.outdating.insert(own);
        }
    }

    /// Makes the next proposal that is due. Only one is pending at a time.
    fn propose(&mut self, base: &mut Base) {
        if self.proposal.is_some() || base.now < self.propose_after || self.awaited_version.is_some() || self.deposed {
            return;
        }
        let solo: Vec<ReplicaId> = self.soloed.iter().copied().collect();
        let mut lost: Vec<ReplicaId> = self.outdating.intersection(&self.must_ack).copied().collect();
        lost.extend(&solo);
        lost.extend(self.slow_replicas(base));
        let last = self.in_sync.iter().all(|rid| lost.contains(rid));
        if last {
            // The in-sync set cannot be empty. Keep a peer rather than the local replica, which is listed only because
            // its device failed, but never a peer that lacks solo writes. The guest waits until that peer is back.
            let kept =
                self.in_sync.iter().find(|rid| **rid != self.own && !solo.contains(rid)).copied().unwrap_or(self.own);
            lost.retain(|rid| *rid != kept);
            self.outdating.remove(&kept);
            // It may have reconnected while an earlier proposal was pending.
            let is_back = self.peers.get(&kept).is_some_and(|peer| !peer.local && peer.stage == Stage::Member)
                && !base.is_mutant(Mutant::SuspendedAfterReconnect);
            if !is_back && !std::mem::replace(&mut self.suspended, true) {
                base.notify(Notice::Suspended);
            }
        }
        let ready = self.peers.values().find(|peer| peer.stage == Stage::Joined && !is_postponed(base, peer));
        let manual = base.view.as_ref().is_some_and(|view| view.mirror.mode == MirrorMode::Manual);
        let command = if !solo.is_empty() && manual {
            DiskCommand::Solo(lost)
        } else if !lost.is_empty() {
            DiskCommand::Outdate(lost)
        } else if self.restarted && self.step == Step::Drain || self.unconfirmed {
            DiskCommand::Outdate(Vec::new())
        } else if let Some((rid, generation)) = ready.and_then(|it| Some((it.rid, it.state.as_ref()?.generation))) {
            let ver = self.ver;
            if let Some(peer) = self.peers.get_mut(&rid) {
                peer.proposed = Some(ver);
            }
            DiskCommand::InSync(rid, generation)
        } else {
            return;
        };
        let id = ProposalId(base.next_id());
        let (epoch, ver) = (self.session.epoch, self.ver);
        base.out.push(Effect::Propose { id, epoch, ver, command: command.clone() });
        self.proposal = Some(Proposal { id, ver, command });
    }

    /// Handles a completed local I/O.
    pub fn io_done(&mut self, base: &mut Base, job: IoPurpose, result: IoResult) {
        let own = self.own;
        match (job, result) {
            (IoPurpose::GuestRead(id), result) => self.on_read_done(base, own, id, result.ok().flatten()),
            (IoPurpose::CopyRead(id), result) => self.on_copy_read(base, id, result.ok().flatten()),
            (IoPurpose::CopyDigest(id), result) => self.on_copy_digest(base, id, own, digest_in(result)),
            (IoPurpose::CheckDigest(id), result) => self.on_check_digest(base, id, None, digest_in(result)),
            (IoPurpose::Seek(id), result) => self.on_hole(base, id, own, hole_in(result)),
            (IoPurpose::Cut(number), result) => self.on_cut_done(base, own, number, result.is_ok()),
            (_, Err(_)) => base.fail(),
            (IoPurpose::OwnWrite(seq), Ok(_)) => self.on_write_ack(base, own, seq),
            (IoPurpose::OwnSync(upto), Ok(_)) => self.flushed(base, own, upto),
            (IoPurpose::CopyWrite(id), Ok(_)) => self.on_copy_written(base, id),
            (IoPurpose::FinishSync, Ok(_)) => {
                self.mark_local_equal(base);
                base.set_superblock(|sb| sb.consistent = true);
            }
            _ => {}
        }
    }

    /// Whether a mutant lets an acknowledgement go out without `rid`.
    pub fn ignores(&self, base: &Base, rid: ReplicaId) -> bool {
        base.is_mutant(Mutant::AckBeforeOutdate) && self.outdating.contains(&rid)
    }
}

/// Whether a replica's `InSync` is postponed (E5). The wait is bounded, so that an exemption that never ends cannot
/// keep the disk degraded.
fn is_postponed(base: &Base, peer: &Peer) -> bool {
    const POSTPONE_TIMEOUT_MS: u64 = 15_000;
    base.postponed.contains(&peer.node)
        && peer.joins.last().is_some_and(|at| base.now.ms_since(*at) < POSTPONE_TIMEOUT_MS)
}

/// Extracts the digest from an I/O result; `None` if the range was unreadable.
pub(super) fn digest_in(result: IoResult) -> Option<Digest> {
    match result {
        Ok(Some(Content::Data(digest))) => digest.as_ref().try_into().ok(),
        _ => None,
    }
}

/// Closes both connections of a link.
pub(super) fn close_link(base: &mut Base, peer: &mut Peer) {
    if let Some(conn) = peer.data.take() {
        base.close(conn);
    }
    if let Some((conn, _)) = peer.resync.take() {
        base.close(conn);
    }
}
