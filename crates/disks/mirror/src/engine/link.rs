//! The primary's links to its peers (5.1).

use model::ReplicaId;

use super::base::Base;
use super::effect::Effect;
use super::event::Conn;
use super::flush::send_flush;
use super::mutant::Mutant;
use super::peer::{Peer, Stage};
use super::primary::{Primary, Step};
use super::status::HeldBack;
use super::write::send_write;
use crate::wire::{Channel, Frame, Hello, Link, RefuseReason, ReplicaState};

impl Primary {
    /// Opens a link to a replica, if one is wanted now.
    pub fn try_link(&mut self, base: &mut Base, rid: ReplicaId) {
        let wanted = match self.must_ack.contains(&rid) {
            true => self.step >= Step::Greet(super::Micros(0)) && !self.outdating.contains(&rid),
            false => self.step == Step::Serve && !self.soloed.contains(&rid) && !self.is_releasing(),
        };
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        // Without a member there is nothing to serve or to copy from (B2).
        if !wanted || self.in_sync.is_empty() {
            return;
        }
        // Back off from a flapping replica, but not from a member: the guest waits for that (J7).
        let may_wait = !self.must_ack.contains(&rid) || base.is_mutant(Mutant::MemberBacksOff);
        if may_wait && join_delay(base, peer).is_some() {
            return;
        }
        self.next_link += 1;
        let conn = Conn::Out(base.next_id());
        peer.link = Link { start: self.session.start, k: self.next_link };
        peer.data = Some(conn);
        peer.stage = Stage::Opening;
        peer.last_heard = base.now;
        peer.waiting_since = None;
        base.out.push(Effect::Open { conn, node: peer.node, replica: rid, channel: Channel::Data });
    }

    /// Opens the resync connection of a link.
    pub fn open_resync(&mut self, base: &mut Base, rid: ReplicaId) {
        let Some(peer) = self.peers.get_mut(&rid).filter(|peer| !peer.local && peer.resync.is_none()) else { return };
        let conn = Conn::Out(base.next_id());
        peer.resync = Some((conn, false));
        base.out.push(Effect::Open { conn, node: peer.node, replica: rid, channel: Channel::Resync });
    }

    fn peer_of_conn(&self, conn: Conn) -> Option<(ReplicaId, Channel)> {
        self.peers.values().find_map(|peer| {
            if peer.data == Some(conn) {
                return Some((peer.rid, Channel::Data));
            }
            let resync = peer.resync.is_some_and(|(of, _)| of == conn);
            resync.then_some((peer.rid, Channel::Resync))
        })
    }

    /// Sends the Hello on a newly established connection.
    pub fn connected(&mut self, base: &mut Base, conn: Conn) {
        let (Some((rid, channel)), Some(view)) = (self.peer_of_conn(conn), &base.view) else { return base.close(conn) };
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        let hello = Hello {
            inc: view.inc,
            disk: base.sb.disk,
            from: self.own,
            to: rid,
            epoch: self.session.epoch,
            link: peer.link,
            channel,
            ver: self.ver,
        };
        peer.last_heard = base.now;
        match channel {
            Channel::Data => peer.stage = Stage::Greeting,
            Channel::Resync => peer.resync = Some((conn, true)),
        }
        base.send(conn, Frame::Hello(hello));
    }

    pub fn disconnected(&mut self, base: &mut Base, conn: Conn) {
        let Some((rid, channel)) = self.peer_of_conn(conn) else { return };
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        // The connection is already closed; do not close it again.
        match channel {
            Channel::Data => peer.data = None,
            Channel::Resync => peer.resync = None,
        }
        self.drop_link(base, rid);
    }

    /// Handles a frame from a replica.
    pub fn received(&mut self, base: &mut Base, conn: Conn, frame: Frame) {
        let Some((rid, channel)) = self.peer_of_conn(conn) else { return };
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        peer.last_heard = base.now;
        match (channel, frame) {
            (Channel::Data, Frame::State(state)) if peer.stage == Stage::Greeting => {
                self.on_replica_state(base, rid, state)
            }
            (Channel::Data, Frame::Ack { seq }) => self.on_write_ack(base, rid, seq),
            (Channel::Data, Frame::Flushed { upto }) => self.flushed(base, rid, upto),
            (Channel::Data, Frame::Adopted { ver }) => peer.adopted = ver,
            (Channel::Data, Frame::SyncStarted) if peer.stage == Stage::Starting => peer.stage = Stage::Syncing,
            (Channel::Data, Frame::SyncFinished) if peer.stage == Stage::Finishing => peer.stage = Stage::Joined,
            (Channel::Data, Frame::Data { id, content }) => match self.reads.contains_key(&id) {
                true => self.on_read_done(base, rid, id, content),
                false => self.on_copy_read(base, id, content),
            },
            (Channel::Data, Frame::Digested { id, digest }) => match self.copies.contains_key(&id) {
                true => self.on_copy_digest(base, id, rid, digest),
                false => self.on_check_digest(base, id, Some(rid), digest),
            },
            (Channel::Data, Frame::Hole { id, len }) => self.on_hole(base, id, rid, len),
            (Channel::Resync, Frame::Copied { range }) => {
                peer.last_copied = base.now;
                if let Some(id) = self.copy_of(rid, range) {
                    self.on_copy_written(base, id);
                }
            }
            (Channel::Data, Frame::CutDone { number, held }) => self.on_cut_done(base, rid, number, held),
            (Channel::Data, Frame::Pong) => {}
            (Channel::Data, Frame::Bye) => {
                if !self.byes.remove(&rid) {
                    peer.left = true;
                    self.drop_link(base, rid);
                }
            }
            (_, Frame::Refused { reason, .. }) => {
                // O8: this does not wait for a write, or a takeover could choose the failed replica.
                let has_failed = reason == RefuseReason::Failed && !base.is_mutant(Mutant::FailedMemberStays);
                if has_failed && self.must_ack.contains(&rid) {
                    self.outdating.insert(rid);
                }
                self.drop_link(base, rid);
            }
            // Any other frame is a protocol error.
            _ => self.drop_link(base, rid),
        }
    }

    /// Handles a replica's reply to the Hello.
    fn on_replica_state(&mut self, base: &mut Base, rid: ReplicaId, state: Box<ReplicaState>) {
        if !self.must_ack.contains(&rid) {
            return self.begin_join(base, rid, state);
        }
        if self.step < Step::Settle(0) {
            return self.greeted(base, rid, state);
        }
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        let same = peer.boot.as_ref() == Some(&state.boot)
            && state.window.is_some()
            && state.consistent
            && state.epoch == self.session.epoch
            && !peer.went_back(&state, self.session.start);
        if !same {
            // O4: it may have lost unflushed writes.
            self.may_have_lost_writes.insert(rid);
            self.outdating.insert(rid);
            return self.drop_link(base, rid);
        }
        peer.stage = Stage::Member;
        peer.state = Some(state);
        peer.left = false;
        self.suspended = false;
        self.resend(base, rid);
    }

    /// Resends the unacknowledged writes and flushes to a member that reconnected intact (O2).
    fn resend(&mut self, base: &mut Base, rid: ReplicaId) {
        self.send_marks(base, rid, false);
        let (ver, stable) = (self.ver, self.stable());
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        peer.adopted = model::Version::default();
        if let Some(data) = peer.data {
            base.send(data, Frame::Adopt { ver, settled: false });
        }
        for (seq, write) in self.writes.iter().filter(|(_, write)| write.waiting.contains(&rid)) {
            send_write(base, peer, *seq, write, stable);
        }
        for (upto, _) in self.flushes.iter().filter(|(_, flush)| flush.waiting.contains(&rid)) {
            send_flush(base, peer, *upto);
        }
    }
}

/// Returns for how much longer a replica that has flapped (J7) or was slow (O7) may not join.
pub(super) fn join_delay(base: &Base, peer: &Peer) -> Option<HeldBack> {
    let joins = peer.joins.iter().filter(|at| base.now.ms_since(**at) < base.cfg.t_flap_ms).count();
    let after_flapping =
        if joins >= base.cfg.flap_joins { peer.joins.last().map(|last| last.plus_ms(FLAP_DELAY_MS)) } else { None };
    let until = after_flapping.max(peer.lag.rejoin_at()).filter(|until| base.now < *until)?;
    Some(HeldBack { left_ms: until.ms_since(base.now), was_slow: Some(until) == peer.lag.rejoin_at() })
}

/// Least time between two joins of a flapping replica, in milliseconds.
const FLAP_DELAY_MS: u64 = 30_000;
