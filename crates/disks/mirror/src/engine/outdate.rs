//! Handling of unresponsive members (5.4), and continuing alone in manual mode (7.2).

use model::{ReplicaId, Version};

use super::Micros;
use super::base::Base;
use super::event::{Outcome, ProposalId};
use super::mutant::Mutant;
use super::old_data::OldData;
use super::peer::{Hold, Peer, Stage};
use super::primary::{Admission, Primary, Step, close_link};
use crate::wire::{Frame, Range};

impl Primary {
    /// Closes a replica's link and handles the consequences.
    pub fn drop_link(&mut self, base: &mut Base, rid: ReplicaId) {
        self.end_hold_if_answered(base, rid);
        self.count_failed_read(base, rid);
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        let was = peer.stage;
        if was == Stage::Member {
            (peer.recent, peer.lost_at) = (base.recent_writes(), base.now);
            // However long the hold has lasted on this link, `Outdate` gets its time before continuing alone (7.2).
            if let Some(hold) = &mut peer.hold {
                hold.since = hold.since.max(Micros(base.now.0.saturating_sub(base.cfg.t_out_strict_ms * 1000)));
            }
        }
        close_link(base, peer);
        peer.stage = Stage::Down;
        peer.waiting_since = None;
        peer.old_data = OldData::NotKept;
        peer.retry_at = base.now.plus_ms(base.cfg.t_reconnect_ms);
        self.abort_seeks_of(base, rid);
        self.abort_copies_of(base, rid);
        self.abort_checks_of(base, rid);
        self.requeue_reads_of(rid);
        self.byes.remove(&rid);
        if !self.must_ack.contains(&rid) {
            self.stop_waiting_for(rid);
            if self.step == Step::Reconcile && self.source == Some(rid) {
                self.on_source_lost(base);
            }
            return;
        }
        match was {
            // J5: it has all data, but the outcome of its `InSync` is unknown.
            Stage::Confirming(_) | Stage::Finishing | Stage::Joined => {
                if base.is_mutant(Mutant::DropBeforeVersionGrew) && !self.in_sync.contains(&rid) {
                    return self.drop_member(base, rid);
                }
                self.outdating.insert(rid);
            }
            Stage::Ready if self.source == Some(rid) => self.on_source_lost(base),
            Stage::Ready => {
                self.outdating.insert(rid);
            }
            _ => {}
        }
    }

    /// Stops waiting for a replica's acknowledgements.
    fn stop_waiting_for(&mut self, rid: ReplicaId) {
        for write in self.writes.values_mut() {
            write.waiting.remove(&rid);
        }
        for flush in self.flushes.values_mut() {
            flush.waiting.remove(&rid);
        }
        // Drop internal flushes that no longer wait for any replica.
        self.flushes.retain(|_, flush| flush.request().is_some() || !flush.waiting.is_empty());
    }

    /// Whether any operation is waiting for this replica.
    fn is_awaited(&self, rid: ReplicaId) -> bool {
        self.writes.values().any(|write| write.waiting.contains(&rid))
            || self.flushes.values().any(|flush| flush.waiting.contains(&rid))
            || self.copies.values().any(|copy| copy.target == rid)
            || self.byes.contains(&rid)
    }

    /// Whether acknowledgements are held until this member has adopted the current version and its marks (S5).
    fn is_gating(&self, rid: ReplicaId) -> bool {
        let behind = self.peers.get(&rid).is_some_and(|peer| peer.adopted != self.ver);
        behind && self.must_ack.contains(&rid) && !(self.writes.is_empty() && self.flushes.is_empty())
    }

    /// Returns when the next ping is due, if the disk is healthy and nothing else depends on time.
    pub fn idle_until(&self, base: &Base) -> Option<Micros> {
        let is_drained = self.writes.is_empty() && self.flushes.is_empty() && self.reads.is_empty();
        let is_guest_idle = is_drained && base.now.ms_since(self.last_guest) >= IDLE_PING_INTERVAL_MS;
        let has_own_work = !self.copies.is_empty() || self.verify.is_some() || self.cutting.is_some();
        let is_recorded =
            self.outdating.is_empty() && self.soloed.is_empty() && self.proposal.is_none() && !self.unconfirmed;
        let is_steady = |peer: &Peer| {
            let is_settled = peer.local || peer.adopted == self.ver && peer.unflushed.is_empty();
            peer.stage == Stage::Member && peer.todo.is_empty() && is_settled
        };
        let is_serving = self.step == Step::Serve && self.admission == Admission::Open;
        if !is_guest_idle || has_own_work || !is_recorded || !is_serving || !self.peers.values().all(is_steady) {
            return None;
        }
        let last_ping = self.peers.values().filter(|peer| !peer.local).map(|peer| peer.last_ping).min();
        Some(last_ping.unwrap_or(base.now).plus_ms(IDLE_PING_INTERVAL_MS))
    }

    /// Checks the timeouts of all links, reconnects and pings (O1, O3, `t_peer`).
    pub fn check_links(&mut self, base: &mut Base) {
        let rids: Vec<ReplicaId> = self.peers.values().filter(|peer| !peer.local).map(|peer| peer.rid).collect();
        for rid in rids {
            self.end_hold_if_answered(base, rid);
            self.check_lag(base, rid);
            if self.have_copies_stalled(base, rid) {
                self.drop_link(base, rid);
            }
            let awaited = self.is_awaited(rid) || self.is_gating(rid);
            let (stable, flushed) = (self.stable(), self.flushed);
            let Some(peer) = self.peers.get_mut(&rid) else { continue };
            if peer.stage == Stage::Down {
                if base.now >= peer.retry_at {
                    self.try_link(base, rid);
                }
            } else {
                let steady = peer.stage == Stage::Member && peer.adopted == self.ver;
                let waits = awaited || !steady;
                // Measure from when the wait began, because an idle link is normally silent for longer.
                let (since, limit) = match waits {
                    true => {
                        let since = *peer.waiting_since.get_or_insert(base.now);
                        (since.max(peer.last_heard), base.cfg.t_peer_ms)
                    }
                    false => {
                        peer.waiting_since = None;
                        (peer.last_heard, base.cfg.t_peer_ms + IDLE_PING_INTERVAL_MS)
                    }
                };
                if base.now.ms_since(since) >= limit {
                    self.drop_link(base, rid);
                } else if peer.is_linked()
                    && let Some(data) = peer.data
                    && (waits || base.now.ms_since(peer.last_ping) >= IDLE_PING_INTERVAL_MS)
                {
                    peer.last_ping = base.now;
                    base.send(data, Frame::Ping { stable, flushed });
                }
            }
            self.check_member_timeout(base, rid, awaited);
        }
    }

    /// Ends the hold of a member that is back and has answered what was held (O2). The handshake alone proves too
    /// little: a link with a wrong MTU passes it every time, and never a write.
    fn end_hold_if_answered(&mut self, base: &Base, rid: ReplicaId) {
        let Some(peer) = self.peers.get_mut(&rid).filter(|peer| peer.stage == Stage::Member) else { return };
        let Some(Hold { next_seq, .. }) = peer.hold else { return };
        let owes_answer = peer.adopted != self.ver
            || self.writes.range(..next_seq).any(|(_, write)| write.waiting.contains(&rid))
            || self.flushes.range(..next_seq).any(|(_, flush)| flush.waiting.contains(&rid));
        if !owes_answer || base.is_mutant(Mutant::ReconnectEndsHold) {
            peer.hold = None;
        }
    }

    /// Whether a replica's resync connection has stopped answering (J6). Pings use the data connection, so they do
    /// not show that.
    fn have_copies_stalled(&self, base: &Base, rid: ReplicaId) -> bool {
        let copies = || self.copies.values().filter(|copy| copy.target == rid);
        let Some(peer) = self.peers.get(&rid) else { return false };
        // Digests use the data connection too, so their answers say nothing about the copies, which have a source.
        let silences = copies().filter_map(|copy| {
            Some(copy.sent?.max(if copy.source.is_some() { peer.last_copied } else { peer.last_digested }))
        });
        let Some(silent_since) = silences.min() else { return false };
        // A copy holds its range lock. While that delays no guest, a slow device gets all the time that it may take.
        let guest_waits = self.step < Step::Serve
            || self.waiting_writes.values().any(|write| copies().any(|copy| copy.range.overlaps(write.range)));
        let limit = if guest_waits { base.cfg.t_copy_ms } else { base.cfg.t_disk_ms };
        base.now.ms_since(silent_since) >= limit && !base.is_mutant(Mutant::CopyNeverTimesOut)
    }

    /// Outdates a disconnected member, or continues without it, once its timeout has expired (O1, O3, 7.2).
    fn check_member_timeout(&mut self, base: &mut Base, rid: ReplicaId, awaited: bool) {
        let member = self.must_ack.contains(&rid);
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        // J5: `t_out` applies to a connected replica that finishes its join only if it delays a migration or a release.
        let is_joining = (Stage::Starting..Stage::Member).contains(&peer.stage);
        let is_open = self.admission == Admission::Open || base.is_mutant(Mutant::ReleaseWaitsForJoin);
        let may_finish_join = is_joining && is_open && !base.is_mutant(Mutant::JoinTimesOut);
        if !member || self.step < Step::Adopt || may_finish_join {
            peer.hold = None;
            return;
        }
        if peer.stage == Stage::Member {
            return;
        }
        if peer.hold.is_none() && (awaited || self.step < Step::Serve || !peer.unflushed.is_empty()) {
            peer.hold = Some(Hold { since: base.now, next_seq: self.next_seq });
        }
        let Some(Hold { since, .. }) = peer.hold else { return };
        let held = base.now.ms_since(since);
        if held >= base.cfg.t_out_strict_ms || peer.left || base.is_mutant(Mutant::AckBeforeOutdate) {
            self.outdating.insert(rid);
        }
        if base.may_write_alone() && base.cfg.continue_alone && held >= base.solo_delay_ms() {
            self.continue_alone(base, rid);
        }
    }

    /// Continues without a member while neither it nor the master is reachable (7.2).
    fn continue_alone(&mut self, base: &mut Base, rid: ReplicaId) {
        let own_holds = self.must_ack.contains(&self.own) && !self.outdating.contains(&self.own);
        if !own_holds || !self.in_sync.contains(&rid) || self.soloed.contains(&rid) {
            return;
        }
        self.soloed.insert(rid);
        let left = self.ver;
        self.continue_without(base, rid, left);
        self.adopt(base, false);
    }

    /// Handles the commit of this member's `Outdate`.
    pub fn drop_member(&mut self, base: &mut Base, rid: ReplicaId) {
        let left = base.view.as_ref().and_then(|view| view.mirror.replicas.get(&rid)).map(|replica| replica.left);
        self.continue_without(base, rid, left.unwrap_or_default());
    }

    /// Removes a replica from `must_ack` and starts tracking the writes that it misses (O3).
    pub fn continue_without(&mut self, base: &mut Base, rid: ReplicaId, left: Version) {
        self.outdating.remove(&rid);
        let exact = self.step == Step::Serve;
        let Some(peer) = self.peers.get_mut(&rid) else {
            self.must_ack.remove(&rid);
            return;
        };
        let slot = peer.slot;
        peer.hold = None;
        peer.exact = exact;
        let marked = base.boot.marks.get(&slot).is_some_and(|marks| marks.rid == rid);
        // A replica lost before its `InSync` was decided still has the bitmap from before its resync.
        if !marked {
            base.begin_marks(slot, rid, left);
        }
        let mut lacks: Vec<Range> = base.window();
        lacks.extend(peer.unflushed.all().ranges());
        peer.unflushed = Default::default();
        if base.is_mutant(Mutant::WindowNotSeeded) {
            lacks.clear();
        }
        for range in &lacks {
            base.mark(slot, *range);
        }
        self.broadcast_marks(base, slot, rid, !marked, &lacks);
        self.must_ack.remove(&rid);
        self.stop_waiting_for(rid);
        if base.is_mutant(Mutant::LinkKeptAfterOutdate)
            && self.peers.get(&rid).is_some_and(|peer| peer.receives_writes())
        {
            return;
        }
        self.drop_link(base, rid);
    }

    /// Handles the outcome of a proposal.
    pub fn on_proposal_outcome(&mut self, base: &mut Base, id: ProposalId, outcome: Outcome) {
        let Some(proposal) = self.proposal.take_if(|proposal| proposal.id == id) else { return };
        let retry_at = base.now.plus_ms(base.cfg.t_propose_ms);
        match outcome {
            Outcome::Accepted => {
                // The version is now past every proposal made before the restart.
                self.unconfirmed = false;
                // The command was a compare-and-set on this version, so the new record can be computed locally.
                if let Some(view) = base.view.as_ref().filter(|view| view.mirror.ver == proposal.ver) {
                    let boot = |rid| self.peers.get(&rid).and_then(|peer| Some(peer.state.as_ref()?.boot.clone()));
                    let view = view.after(&proposal.command, boot);
                    if base.update_view(&view) {
                        self.apply_view(base, &view);
                    }
                } else if self.ver <= proposal.ver {
                    self.awaited_version = Some(proposal.ver.next());
                }
            }
            Outcome::Rejected(model::DiskRejection::VersionMoved { now, .. }) => {
                self.awaited_version = (now > self.ver).then_some(now);
            }
            // Proposed in a node generation that has ended, but the disk now belongs to this node's next one: retry.
            Outcome::Rejected(model::DiskRejection::GenerationEnded(of)) if is_renewed(base, of) => {
                self.propose_after = retry_at
            }
            Outcome::Rejected(_) => self.depose(base),
            Outcome::Refused => {
                self.propose_after = retry_at;
                // The peer's generation has ended, or the replica was removed.
                if let super::DiskCommand::InSync(rid, _) = proposal.command
                    && (self.must_ack.contains(&rid) || base.is_mutant(Mutant::LateRefusalOutdates))
                {
                    self.outdating.insert(rid);
                }
            }
            Outcome::Unknown => self.propose_after = retry_at,
        }
    }
}

/// Whether the replicated state names this node as the primary in a generation later than `of`.
fn is_renewed(base: &Base, of: model::NodeGeneration) -> bool {
    let primary = base.view.as_ref().and_then(|view| view.mirror.primary);
    primary.is_some_and(|now| now.node == base.node && now.node == of.node && now.generation > of.generation)
}

/// Ping interval on an idle link, in milliseconds.
const IDLE_PING_INTERVAL_MS: u64 = 1_000;
