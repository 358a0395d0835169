//! Resynchronizing a replica so that it can join the in-sync set (5.5), and the block copies that this consists of.

use std::collections::BTreeSet;

use model::{MAX_REPLICAS, ReplicaId, Version};

use super::base::{Base, IoPurpose};
use super::effect::{Effect, Io, Notice};
use super::event::{Conn, View};
use super::mutant::Mutant;
use super::peer::{Peer, Stage};
use super::primary::{Holder, Primary, Step};
use super::rate_limit::RESYNC_BURST_MS;
use super::seek::Scan;
use super::self_repair::digest_request;
use super::{Bitmap, Micros};
use crate::wire::{Channel, Content, Digest, Frame, HighWater, MAX_RANGES, Mark, Range, ReplicaState};

/// Bytes copied between flushes of the target, so that an interrupted resync can resume where it stopped.
const RESYNC_FLUSH_BYTES: u64 = 64 << 20;

/// A resync copy in flight. It holds its range lock from before the read until the write has completed.
pub(super) struct Copy {
    pub target: ReplicaId,
    pub range: Range,
    /// Since when the target owes its digest, or its answer to the data.
    pub sent: Option<Micros>,
    /// For a repair: the only replica allowed as its source (R3).
    repair_from: Option<ReplicaId>,
    /// The replica that is read, chosen once the range is locked.
    pub source: Option<ReplicaId>,
    /// The accused source whose kept digest is awaited, in place of that of its content (J9).
    accused: Option<ReplicaId>,
    /// Whether its data has been handed to the target.
    is_writing: bool,
    /// Digests of the source and the target, if they are compared first. `Some(None)` means unreadable.
    digests: [Option<Option<Digest>>; 2],
}

impl Primary {
    /// Advances the resync of every replica that is not in sync.
    pub fn advance_joins(&mut self, base: &mut Base) {
        if self.step != Step::Serve || self.deposed || self.in_sync.is_empty() {
            return;
        }
        let ends = self.is_releasing();
        // As with a peer's links (5.1), earlier local I/O must complete first: a write whose range is no longer locked
        // could otherwise land after a copy or a later write.
        let drained = !base.is_busy() || base.is_mutant(Mutant::NoOwnDrain);
        let is_due = |own: &Peer| own.stage == Stage::Down && (own.refused.is_none() || base.now >= own.retry_at);
        if self.peers.get(&self.own).is_some_and(is_due) && !base.failed && !ends && drained {
            self.join_own(base);
        }
        // During a release, only replicas whose `InSync` may be committed at any moment continue.
        let wanted = |rid: &&ReplicaId| !ends || self.must_ack.contains(rid);
        let rids: Vec<ReplicaId> = self.peers.keys().filter(wanted).copied().collect();
        for rid in rids {
            self.restart_join_for_cut(base, rid);
            self.advance_join(base, rid);
        }
    }

    fn advance_join(&mut self, base: &mut Base, rid: ReplicaId) {
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        match peer.stage {
            Stage::Starting if peer.local && base.is_settled() => peer.stage = Stage::Syncing,
            Stage::Syncing => {
                let busy = self.copies.values().any(|copy| copy.target == rid);
                if peer.todo.is_empty() && !busy {
                    let skip = base.is_mutant(Mutant::NoFlushBeforeInSync);
                    let targets = if skip { BTreeSet::new() } else { BTreeSet::from([rid]) };
                    let upto = self.begin_flush(base, None, targets);
                    self.set_stage(rid, Stage::Flushing(upto));
                    self.advance_join(base, rid);
                }
            }
            Stage::Flushing(upto) => {
                if !self.take_flush(base, upto) {
                    return;
                }
                // J4: from here on the replica leaves `must_ack` only through a committed `Outdate`.
                if !base.is_mutant(Mutant::InSyncBeforeMustAck) {
                    self.must_ack.insert(rid);
                }
                let last = self.next_seq - 1;
                self.set_stage(rid, Stage::Confirming(last));
                self.advance_join(base, rid);
            }
            Stage::Confirming(last) => {
                let all = self.writes.range(..=last).all(|(_, write)| !write.waiting.contains(&rid));
                if all {
                    self.finish_resync(base, rid);
                }
            }
            Stage::Finishing if peer.local && base.is_settled() && base.sb.consistent => peer.stage = Stage::Joined,
            _ => {}
        }
    }

    fn set_stage(&mut self, rid: ReplicaId, stage: Stage) {
        if let Some(peer) = self.peers.get_mut(&rid) {
            peer.stage = stage;
        }
    }

    fn set_adopted(&mut self, rid: ReplicaId, ver: Version) {
        if let Some(peer) = self.peers.get_mut(&rid) {
            peer.adopted = ver;
        }
    }

    /// Completes a resync: the replica flushes the writes that it has acknowledged since, then durably marks itself
    /// consistent.
    fn finish_resync(&mut self, base: &mut Base, rid: ReplicaId) {
        self.set_stage(rid, Stage::Finishing);
        let ver = self.ver;
        let mode = base.view.as_ref().map(|view| view.mirror.mode).unwrap_or_default();
        let Some(peer) = self.peers.get(&rid) else { return };
        if peer.local {
            base.submit_finish(IoPurpose::FinishSync);
        } else if let Some(data) = peer.data {
            self.send_marks(base, rid, true);
            base.send(data, Frame::Adopt { ver, settled: false });
            base.send(data, Frame::FinishSync { ver, mode });
            self.set_adopted(rid, Version::default());
        }
    }

    /// Starts the resync of an out-of-sync replica that has answered the Hello (J1, J2).
    pub fn begin_join(&mut self, base: &mut Base, rid: ReplicaId, state: Box<ReplicaState>) {
        let Some(view) = base.view.clone() else { return };
        if let Some(why) = self.reason_to_refuse(base, &view, &state) {
            return self.refuse(base, rid, why);
        }
        if self.lacks_source(base, &view, rid, &state) && !base.is_mutant(Mutant::JoinsWithoutSource) {
            if rid != self.own {
                self.drop_link(base, rid);
            }
            return;
        }
        let Some(state) = self.keep_old_data(base, &view, rid, state) else { return };
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        peer.refused = None;
        if !base.is_mutant(Mutant::JoinTimesOut) {
            peer.left = false;
        }
        peer.joins.retain(|at| base.now.ms_since(*at) < base.cfg.t_flap_ms);
        peer.joins.push(base.now);
        let slot = peer.slot;
        let left = view.mirror.replicas.get(&rid).map(|replica| replica.left).unwrap_or_default();
        // S5: the bitmap is usable only if it goes back to when the replica left.
        let marks = base.boot.marks.get(&slot).filter(|marks| marks.rid == rid && marks.since <= left);
        // B3: no bitmap says what an image lacks, not even that of an interrupted full resync.
        let is_rewound = view.mirror.rewound.contains_key(&rid) && !base.is_mutant(Mutant::RewoundKeepsBitmap);
        let known = if is_rewound { None } else { marks.map(|marks| marks.bits.clone()) };
        let everything = known.is_none() && (view.mirror.has_left(rid) || !base.is_mutant(Mutant::NewReplicaNotFilled));
        let mut extra = base.window();
        if everything {
            base.begin_marks(slot, rid, Version::default());
            extra = vec![base.whole_disk()];
        } else {
            extra.extend(state.window.iter().flatten());
            // Add what it may have lost in a crash or hold alone, unless the bitmap is known to cover that.
            if state.window.is_none() && !peer.exact {
                extra.extend(&state.active);
            }
            // B4: the image of a clean replica has a window in any boot.
            let has_rebooted = peer.boot.as_ref() != Some(&state.boot);
            if state.window.is_none() || has_rebooted && !base.is_mutant(Mutant::CleanImageNotCompared) {
                extra.append(&mut peer.recent);
            }
        }
        extra.retain(|range| range.len > 0);
        let mut compare_first = Bitmap::default();
        for range in &extra {
            base.mark(slot, *range);
            compare_first.set(*range);
        }
        known.iter().for_each(|known| compare_first.subtract(known));
        self.broadcast_marks(base, slot, rid, everything, &extra);
        let todo = base.boot.marks.get(&slot).map(|marks| marks.bits.clone()).unwrap_or_default();
        let ver = self.ver;
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        peer.todo = todo;
        peer.compare_first = compare_first;
        peer.cursor = 0;
        peer.copied = 0;
        // It has acknowledged nothing in this boot, or that was just checked.
        peer.acked = 0;
        // From here on, blocks stay in the bitmap until it flushes them.
        peer.unflushed = Default::default();
        // Unflushed writes from an earlier primary are in no bitmap, so a partial resync is exact only after a
        // confirmed flush.
        peer.exact |= everything;
        peer.stage = Stage::Starting;
        peer.state = Some(state);
        if peer.local {
            base.set_superblock(|sb| sb.consistent = false);
        } else if let Some(data) = peer.data {
            let conn = Conn::Out(base.next_id());
            peer.resync = Some((conn, false));
            base.send(data, Frame::StartSync { ver });
            base.out.push(Effect::Open { conn, node: peer.node, replica: rid, channel: Channel::Resync });
        }
    }

    /// Returns whether a replica needs copies that no member can supply now. A join would make it inconsistent, although
    /// it may be the only copy that is left (J11).
    fn lacks_source(&self, base: &Base, view: &View, rid: ReplicaId, state: &ReplicaState) -> bool {
        let Some(peer) = self.peers.get(&rid).filter(|_| self.source_for(rid).is_none()) else { return false };
        let left = view.mirror.replicas.get(&rid).map(|replica| replica.left).unwrap_or_default();
        let marks = base.boot.marks.get(&peer.slot).filter(|marks| marks.rid == rid && marks.since <= left);
        let has_missed_nothing = marks.is_some_and(|marks| marks.bits.is_empty()) && base.window().is_empty();
        let is_same_boot = peer.boot.as_ref() == Some(&state.boot);
        let has_lost_nothing = match &state.window {
            Some(window) => window.is_empty() && (is_same_boot || peer.recent.is_empty()),
            None => (peer.exact || state.active.is_empty()) && peer.recent.is_empty(),
        };
        !(has_missed_nothing && (peer.local || has_lost_nothing)) || view.mirror.rewound.contains_key(&rid)
    }

    /// Returns why a replica must not join, if it must not (J1).
    fn reason_to_refuse(&self, base: &Base, view: &View, state: &ReplicaState) -> Option<&'static str> {
        let hw = state.hw;
        if state.epoch > self.session.epoch || hw.ver > self.ver {
            return Some("it has a later version of the disk than the cluster knows: state went back in time");
        }
        let fork = |base: Version, at: Version| {
            let (low, high) = (HighWater { ver: base, solo: false }, HighWater { ver: at, solo: false });
            low < hw && hw < high
        };
        let forked = hw.solo || view.mirror.forces.iter().any(|force| fork(force.base, force.at));
        if forked && !base.is_mutant(Mutant::NoForkTest) {
            return Some("it holds writes that are not part of the disk's history");
        }
        if state.size < base.sb.size {
            return Some("it is smaller than the disk");
        }
        // The local backing has been locked throughout, so it cannot have lost writes.
        let peer = self.peers.get(&state.rid).filter(|peer| !peer.local)?;
        peer.went_back(state, self.session.start)
            .then_some("it has lost writes that it had acknowledged: it went back in time")
    }

    /// Rejects a replica's attempt to join and leaves its data untouched.
    pub fn refuse(&mut self, base: &mut Base, rid: ReplicaId, why: &'static str) {
        self.drop_link(base, rid);
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        peer.retry_at = base.now.plus_ms(base.cfg.t_reconnect_ms * 20);
        if peer.refused != Some(why) {
            peer.refused = Some(why);
            base.notify(Notice::Refused { replica: rid, why });
        }
    }

    /// Starts the resync of the primary's own replica, which joins like any other but without a link.
    fn join_own(&mut self, base: &mut Base) {
        let state = ReplicaState {
            rid: self.own,
            size: base.sb.size,
            generation: base.generation,
            boot: base.boot_id.clone(),
            epoch: self.session.epoch,
            hw: HighWater::default(),
            mode: base.sb.mode,
            clean: false,
            consistent: false,
            window: None,
            active: Vec::new(),
            applied: None,
        };
        self.begin_join(base, self.own, Box::new(state));
    }

    /// Handles the commit of a replica's `InSync`.
    pub fn on_in_sync(&mut self, base: &mut Base, rid: ReplicaId) {
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        let slot = peer.slot;
        self.must_ack.insert(rid);
        if peer.stage != Stage::Joined {
            // It was lost after `InSync` was proposed, so the writes that it misses are still being marked.
            return;
        }
        peer.stage = Stage::Member;
        peer.boot = peer.state.as_ref().map(|state| state.boot.clone());
        peer.hold = None;
        // O5: the last member may have failed while this replica finished its join.
        if !base.is_mutant(Mutant::SuspendedAfterJoin) {
            self.suspended = false;
        }
        base.end_marks(slot);
        for conn in self.member_conns_except(rid) {
            base.send(conn, Frame::Mark(Mark { slot, rid, since: None, fresh: false, ranges: Vec::new() }));
        }
    }

    /// Returns the data connections of all connected members except `rid`.
    fn member_conns_except(&self, rid: ReplicaId) -> Vec<Conn> {
        let others = self.peers.values().filter(|peer| peer.rid != rid && peer.stage >= Stage::Finishing);
        others.filter_map(|peer| peer.data).collect()
    }

    /// Sends the other members the ranges to mark dirty for a replica (S4, S5).
    pub fn broadcast_marks(&self, base: &mut Base, slot: u8, rid: ReplicaId, fresh: bool, ranges: &[Range]) {
        let Some(since) = base.boot.marks.get(&slot).map(|marks| marks.since) else { return };
        for conn in self.member_conns_except(rid) {
            send_marks_for(base, conn, slot, rid, since, fresh, ranges);
        }
    }

    /// Sends a member the bitmaps of the out-of-sync replicas. With `fresh` they replace its own.
    pub fn send_marks(&self, base: &mut Base, to: ReplicaId, fresh: bool) {
        let Some((conn, own_slot)) = self.peers.get(&to).and_then(|peer| Some((peer.data?, peer.slot))) else { return };
        for slot in (0..MAX_REPLICAS as u8).filter(|slot| *slot != own_slot) {
            match base.boot.marks.get(&slot) {
                Some(marks) => {
                    let (rid, since) = (marks.rid, marks.since);
                    let ranges: Vec<Range> = marks.bits.ranges().collect();
                    send_marks_for(base, conn, slot, rid, since, fresh, &ranges);
                }
                None => {
                    let rid = self.peers.values().find(|peer| peer.slot == slot).map(|peer| peer.rid);
                    let Some(rid) = rid else { continue };
                    base.send(conn, Frame::Mark(Mark { slot, rid, since: None, fresh, ranges: Vec::new() }));
                }
            }
        }
    }

    /// Starts as many resync copies as the limits allow (5.5: rate-limited, and yielding to the guest).
    pub fn start_copies(&mut self, base: &mut Base) {
        if self.deposed || self.is_releasing() {
            return;
        }
        let is_limited = self.is_guest_busy(base) || self.is_yielding(base);
        let limit = if is_limited { base.cfg.busy_copies } else { base.cfg.max_copies };
        let is_held = |peer: &Peer| peer.stage == Stage::Syncing && self.awaits_finding(base);
        let wanted = |peer: &&Peer| peer.receives_copies() && !peer.todo.is_empty() && !is_held(peer);
        let targets: Vec<ReplicaId> = self.peers.values().filter(wanted).map(|it| it.rid).collect();
        for target in targets {
            while self.copies.values().filter(|copy| copy.target == target).count() < limit {
                // Copies during a promotion are not rate-limited, because the guest is waiting for them.
                if self.step == Step::Serve && !self.rate_limit_allows(base, RESYNC_BURST_MS) {
                    break;
                }
                let Some(range) = self.next_copy(base, target) else { break };
                self.queue_copy(base, target, range, None);
            }
        }
    }

    /// Queues a copy, which starts once its range is locked.
    pub fn queue_copy(&mut self, base: &mut Base, target: ReplicaId, range: Range, repair_from: Option<ReplicaId>) {
        let id = self.add_copy(base, target, range, repair_from);
        if base.is_mutant(Mutant::CopyWithoutLock) || self.locks.acquire(range, Holder::Copy(id)) {
            self.begin_copy(base, id);
        }
    }

    /// Returns the ID of a new copy, which has no lock yet.
    pub fn add_copy(
        &mut self,
        base: &mut Base,
        target: ReplicaId,
        range: Range,
        repair_from: Option<ReplicaId>,
    ) -> u64 {
        if repair_from.is_some() {
            // A disconnected replica may have the wrong content too.
            base.mark_all(range);
        }
        let id = base.next_id();
        let (sent, source, accused, digests) = (None, None, None, [None, None]);
        self.copies.insert(id, Copy { target, range, sent, repair_from, source, accused, is_writing: false, digests });
        id
    }

    /// Takes the next range to copy to a replica.
    fn next_copy(&mut self, base: &mut Base, target: ReplicaId) -> Option<Range> {
        let is_accused = base.is_accused(self.source_for(target)?.rid);
        let limit = base.cfg.copy_bytes;
        if self.peers.get(&target)?.lacks_resync_connection() || self.awaits_seek(base, Scan::Resync(target)) {
            return None;
        }
        let peer = self.peers.get_mut(&target)?;
        let mut found = peer.next_todo(limit)?;
        if is_accused {
            // J9 judges whole extents, so a run that begins inside one must not shift the following copies.
            found.len = found.len.min(limit - found.offset % limit);
        }
        peer.cursor = found.end();
        peer.todo.clear(found);
        let range = base.clip(found);
        if range.len == 0 {
            return self.next_copy(base, target);
        }
        peer.copied += range.len;
        if peer.copied >= RESYNC_FLUSH_BYTES && peer.stage == Stage::Syncing {
            peer.copied = 0;
            self.begin_flush(base, None, BTreeSet::from([target]));
        }
        Some(range)
    }

    /// Chooses the source of a copy to `target`: the promotion's source, else the local replica if it is a member, else
    /// another member.
    pub fn source_for(&self, target: ReplicaId) -> Option<&Peer> {
        let holds = |peer: &&Peer| {
            let member = peer.stage == Stage::Member && self.must_ack.contains(&peer.rid);
            peer.rid != target && (member || (self.source == Some(peer.rid) && peer.stage == Stage::Ready))
        };
        let first = match self.source {
            Some(source) if self.step < Step::Serve => source,
            _ => self.own,
        };
        self.peers
            .get(&first)
            .filter(holds)
            .or_else(|| self.peers.values().filter(holds).min_by_key(|peer| peer.failed_reads))
    }

    /// Starts a copy whose range is now locked: reads it, or compares digests first.
    pub fn begin_copy(&mut self, base: &mut Base, id: u64) {
        let Some((target, range)) = self.copies.get(&id).map(|copy| (copy.target, copy.range)) else { return };
        let is_repair = self.copies.get(&id).is_some_and(|copy| copy.repair_from.is_some());
        let peers = self.source_for(target).zip(self.peers.get(&target)).filter(|_| !is_repair);
        let Some((source, peer)) = peers else { return self.read_copy(base, id) };
        let extent = source.extent_to_spare(base, range).filter(|_| self.step == Step::Serve);
        let spares = extent.is_some();
        let compares = spares || source.local && peer.compare_first.touches(range);
        if !compares || [source, peer].iter().any(|it| !it.local && it.data.is_none()) {
            return self.read_copy(base, id);
        }
        for (asked, is_kept) in [(source, spares), (peer, false)] {
            let (io, frame) = digest_request(id, extent.unwrap_or(range), is_kept);
            match asked.data {
                Some(data) => base.send(data, frame),
                None => base.submit(io, IoPurpose::CopyDigest(id)),
            }
        }
        let sent = (!peer.local && !base.is_mutant(Mutant::DigestNeverTimesOut)).then_some(base.now);
        let accused = spares.then_some(source.rid);
        self.copies.entry(id).and_modify(|copy| (copy.sent, copy.accused) = (sent, accused));
    }

    /// Handles the digest of a copy's range, from its source or its target.
    pub fn on_copy_digest(&mut self, base: &mut Base, id: u64, of: ReplicaId, digest: Option<Digest>) {
        let Some(copy) = self.copies.get_mut(&id) else { return };
        let theirs = of == copy.target;
        copy.accused.take_if(|source| *source == of);
        copy.digests[usize::from(theirs)] = Some(digest);
        if theirs {
            copy.sent = None;
            self.peers.entry(copy.target).and_modify(|peer| peer.last_digested = base.now);
        }
        match &copy.digests {
            [Some(Some(source)), Some(Some(target))] if source == target => self.on_copy_written(base, id),
            [Some(_), Some(_)] => self.read_copy(base, id),
            _ => {}
        }
    }

    fn read_copy(&mut self, base: &mut Base, id: u64) {
        let Some((target, range)) = self.copies.get(&id).map(|copy| (copy.target, copy.range)) else { return };
        // Only actual copies count against the rate limit.
        self.rate_limiter.take(range.len);
        let source = match self.copies.get(&id).and_then(|copy| copy.repair_from) {
            Some(named) if !base.is_mutant(Mutant::RepairFromAnyMember) => {
                self.peers.get(&named).filter(|peer| peer.stage == Stage::Member && self.must_ack.contains(&named))
            }
            _ => self.source_for(target),
        };
        let Some(source) = source else { return self.abort_copy(base, id) };
        if source.local {
            base.submit(Io::Read(range), IoPurpose::CopyRead(id));
        } else if let Some(data) = source.data {
            base.send(data, Frame::Read { id, range });
        }
        let source = source.rid;
        if let Some(copy) = self.copies.get_mut(&id) {
            copy.source = Some(source);
        }
    }

    /// Sends the data read for a copy to its target.
    pub fn on_copy_read(&mut self, base: &mut Base, id: u64, content: Option<Content>) {
        let Some(copy) = self.copies.get_mut(&id) else { return };
        let (target, range) = (copy.target, copy.range);
        let restores = copy.repair_from.is_some()
            && self.verify.as_ref().is_some_and(|verify| verify.unreadable.is_restoring(range));
        // R5: the source may be the only intact member, so a bad read neither fails it nor reaches the target.
        if let Some(Some(damage)) = self.verify.as_ref().and_then(|verify| verify.self_repair.copied.get(&range))
            && copy.repair_from.is_some()
            && !content.as_ref().is_some_and(|content| damage.is_repaired_by(base, range, content))
        {
            return self.abort_copy(base, id);
        }
        let Some(content) = content else {
            // A local read error fails the local replica, so it is not chosen as a source again. A restore is not retried.
            if copy.source == Some(self.own) && !restores {
                base.fail();
            } else if let Some(source) = copy.source {
                if self.step == Step::Reconcile {
                    return self.drop_link(base, source);
                }
                self.count_failed_read(base, source);
            }
            return self.abort_copy(base, id);
        };
        let Some(peer) = self.peers.get(&target) else { return };
        // No backup has read a replica that was never a member.
        if base.view.as_ref().is_none_or(|view| view.mirror.is_member(target) || view.mirror.has_left(target)) {
            base.track_copy(range);
        }
        if peer.local {
            copy.is_writing = true;
            base.submit(Io::Copy { range, content, restores }, IoPurpose::CopyWrite(id));
        } else if let Some((conn, true)) = peer.resync {
            copy.sent = Some(base.now);
            copy.is_writing = true;
            base.send(conn, Frame::Copy { range, content, restores });
        }
    }

    /// Completes a copy that the target has written.
    pub fn on_copy_written(&mut self, base: &mut Base, id: u64) {
        let Some(copy) = self.copies.remove(&id) else { return };
        if let Some(peer) = self.peers.get_mut(&copy.target) {
            peer.unflushed.record_ack(copy.range);
        }
        self.release(base, Holder::Copy(id));
    }

    /// Finds the copy of `range` to `target`.
    pub fn copy_of(&self, target: ReplicaId, range: Range) -> Option<u64> {
        self.copies.iter().find(|(_, copy)| copy.target == target && copy.range == range).map(|(id, _)| *id)
    }

    fn abort_copy(&mut self, base: &mut Base, id: u64) {
        match self.copies.remove(&id) {
            // A repair is reported as unchecked; it is never retried from another source.
            Some(Copy { repair_from: Some(_), range, .. }) => {
                self.verify.iter_mut().for_each(|verify| verify.abort_repair(range));
            }
            Some(copy) => {
                if let Some(peer) = self.peers.get_mut(&copy.target).filter(|peer| peer.receives_copies()) {
                    peer.todo.set(copy.range);
                }
            }
            None => {}
        }
        self.release(base, Holder::Copy(id));
    }

    /// Aborts the copies from or to a lost replica, requeueing them where possible.
    pub fn abort_copies_of(&mut self, base: &mut Base, rid: ReplicaId) {
        // J3: a copy that is being written no longer needs its source, and must keep the guest's writes behind it.
        let keeps_lock = self.step == Step::Serve && !base.is_mutant(Mutant::CopyUnlockedWithSource);
        let reads = |copy: &Copy| copy.source.or(copy.accused) == Some(rid) && !(copy.is_writing && keeps_lock);
        let hit = |copy: &Copy| copy.target == rid || reads(copy);
        let lost: Vec<u64> = self.copies.iter().filter(|(_, copy)| hit(copy)).map(|(id, _)| *id).collect();
        for id in lost {
            self.abort_copy(base, id);
        }
    }
}

impl Peer {
    /// Whether the replica has applied less than it acknowledged, without having rebooted (J1).
    pub fn went_back(&self, state: &ReplicaState, start: u64) -> bool {
        let applied = state.applied.filter(|(of, _)| *of == start).map_or(0, |(_, seq)| seq);
        self.boot.as_ref() == Some(&state.boot) && applied < self.acked
    }
}

fn send_marks_for(
    base: &mut Base,
    conn: Conn,
    slot: u8,
    rid: ReplicaId,
    since: Version,
    mut fresh: bool,
    ranges: &[Range],
) {
    let mut pieces = ranges.chunks(MAX_RANGES);
    let mut piece = pieces.next().unwrap_or(&[]);
    loop {
        let mark = Mark { slot, rid, since: Some(since), fresh, ranges: piece.to_vec() };
        base.send(conn, Frame::Mark(mark));
        fresh = false;
        match pieces.next() {
            Some(next) => piece = next,
            None => return,
        }
    }
}
