//! Online verification: compares the members of a disk with its primary by digest while the guest keeps running.
//!
//! A range is locked against writes until all its digests have arrived, so they describe the same point in time. A
//! range that differs, or that a member can't read, is then compared block by block, unless it is repaired by R5.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use model::{NodeId, ReplicaId};

use super::Micros;
use super::base::{Base, IoPurpose};
use super::bitmap::{BLOCK, Bitmap};
use super::mutant::Mutant;
use super::peer::Stage;
use super::primary::{Holder, Primary, Step};
use super::rate_limit::VERIFY_BURST_MS;
use super::seek::Scan;
use super::self_repair::{SelfRepair, digest_request, find_damage, kept_cuts, unanimous};
use super::unreadable::{BadBlock, Unreadable};
use crate::wire::{Digest, Range};

/// Number of ranges compared concurrently while the guest is idle.
const MAX_CONCURRENT_CHECKS: usize = 4;

/// A member's answer to a request for a digest.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Answer {
    Awaited,
    Digest(Digest),
    /// Also the answer of a member that has no current kept digest.
    ReadError,
    Disconnected,
}

pub(super) type Answers = BTreeMap<ReplicaId, Answer>;

/// A block to copy between members.
#[derive(Clone, Copy)]
struct Repair {
    source: ReplicaId,
    target: ReplicaId,
    block: Range,
}

/// A verification in progress or finished.
#[derive(Default)]
pub(super) struct Verify {
    /// For a repair: the member whose content is authoritative (R3).
    source: Option<ReplicaId>,
    /// Pending repair copies.
    repairs: VecDeque<Repair>,
    /// Repair copies that wait for the restore of a bad block near them.
    deferred: Vec<Repair>,
    /// Checks have been started for everything before this offset.
    pub at: u64,
    /// Single blocks to compare, from ranges that differ or are unreadable; and extents that R5 has copied.
    blocks_to_check: BTreeSet<Range>,
    checks: BTreeMap<u64, Check>,
    pub differing: Bitmap,
    /// When it first met a difference, if the state had none then (J10).
    pub news_at: Option<Micros>,
    pub unreadable: Unreadable,
    pub self_repair: SelfRepair,
    /// Bytes that were not compared on every member, because one was disconnected or could not read them.
    pub unchecked: u64,
    /// The final flush, which makes the repairs durable.
    flush: Option<u64>,
    pub finished: bool,
}

struct Check {
    range: Range,
    /// Empty until the range is locked.
    answers: Answers,
    /// The digests of the content, while `answers` collects the kept ones (R5).
    content: Option<Answers>,
}

impl Verify {
    /// Returns the offset up to which the disk has been compared.
    pub fn done(&self) -> u64 {
        let open = self.checks.values().map(|check| check.range).chain(self.blocks_to_check.iter().copied());
        open.map(|range| range.offset).fold(self.at, u64::min)
    }

    pub fn check_again(&mut self, range: Range) {
        self.blocks_to_check.insert(range);
    }

    /// Records that a repair copy was not made.
    pub fn abort_repair(&mut self, block: Range) {
        // A self-repair or a restore is judged by the comparison that follows it.
        if let Some(target) = self.self_repair.copied.get_mut(&block) {
            *target = None;
        } else if !self.unreadable.is_restoring(block) {
            self.unchecked += block.len;
        }
    }

    /// Decides what follows from a check that has all its answers.
    fn conclude(&mut self, base: &Base, own: ReplicaId, range: Range, answers: &Answers) {
        let members = |wanted: &dyn Fn(&Answer) -> bool| {
            Vec::from_iter(answers.iter().filter(|(_, answer)| wanted(answer)).map(|(rid, _)| *rid))
        };
        let readable = members(&|answer| matches!(answer, Answer::Digest(_)));
        let unreadable = members(&|answer| *answer == Answer::ReadError);
        let preferred = self.source.unwrap_or(own);
        let reference = if readable.contains(&preferred) { Some(preferred) } else { readable.first().copied() };
        let reference_answer = reference.and_then(|reference| answers.get(&reference));
        let (equal, different): (Vec<ReplicaId>, Vec<ReplicaId>) =
            readable.iter().partition(|rid| answers.get(rid) == reference_answer);
        self.unreadable.record(range, &readable, &unreadable);

        let searches = self.unreadable.is_worth_searching(base, &unreadable);
        if range.len > BLOCK && (searches || !different.is_empty()) {
            let blocks = (range.offset..range.end()).step_by(BLOCK as usize);
            return self.blocks_to_check.extend(blocks.map(|block| base.clip(Range::new(block, BLOCK))));
        }
        let was_restored = self.unreadable.is_restoring(range);
        if was_restored {
            self.unreadable.confirm(&equal);
        }
        // A repair never copies from another member than the named one (R3).
        let source = reference.filter(|reference| self.source.is_none_or(|named| named == *reference));
        if !different.is_empty() {
            if self.source.is_none() && base.view.as_ref().is_some_and(|view| !view.mirror.differs()) {
                self.news_at.get_or_insert(base.now);
            }
            self.differing.set(range);
            self.self_repair.sample(base, range, answers, None);
            if let Some(named) = self.source.and(source) {
                for target in different {
                    let repair = Repair { source: named, target, block: range };
                    if self.unreadable.is_near_bad_block(base, target, range) {
                        self.deferred.push(repair);
                    } else {
                        self.repairs.push_back(repair);
                    }
                }
            }
        }
        if let Some(source) = source
            && !unreadable.is_empty()
            && range.len <= BLOCK
            && !was_restored
        {
            return self.unreadable.found.push_back(BadBlock { range, source, targets: unreadable });
        }
        if source.is_none() || readable.len() < answers.len().max(2) {
            self.unchecked += range.len;
        }
    }

    /// Whether every check so far has ended, and all their copies have been started.
    fn is_compared(&self, base: &Base) -> bool {
        self.at >= base.sb.size && self.checks.is_empty() && self.blocks_to_check.is_empty() && self.repairs.is_empty()
    }

    /// Where replicas differ, the readable one may be the damaged one, so only an operator may choose it (R4).
    fn may_restore(&self, base: &Base) -> bool {
        let differs = base.view.as_ref().is_none_or(|view| view.mirror.differs()) || !self.differing.is_empty();
        !differs || self.source.is_some() || base.is_mutant(Mutant::RewriteDespiteDifference)
    }

    /// Restores the bad blocks one at a time, and only after the last difference could have been found. The deferred
    /// repairs follow.
    fn restore_next(&mut self, base: &Base) {
        while self.is_compared(base)
            && let Some(block) = self.unreadable.found.pop_front()
        {
            if self.may_restore(base) {
                let repair = |&target| Repair { source: block.source, target, block: block.range };
                self.repairs.extend(block.targets.iter().map(repair));
                self.unreadable.current = Some(block);
            } else {
                self.unchecked += block.range.len;
            }
        }
        if self.is_compared(base) {
            for repair in std::mem::take(&mut self.deferred) {
                if self.unreadable.is_near_bad_block(base, repair.target, repair.block) {
                    self.unchecked += repair.block.len;
                } else {
                    self.repairs.push_back(repair);
                }
            }
        }
    }
}

impl Primary {
    /// Starts a verification, unless one is in progress. R5 may overwrite the replicas on the nodes `repairable`.
    pub fn begin_verify(&mut self, base: &Base, source: Option<ReplicaId>, repairable: &[NodeId]) {
        if self.verify.as_ref().is_none_or(|verify| verify.finished) {
            let targets = self
                .peers
                .values()
                .filter(|peer| repairable.contains(&peer.node))
                .map(|peer| (peer.rid, kept_cuts(base, peer.rid)));
            let self_repair = SelfRepair { targets: targets.collect(), ..SelfRepair::default() };
            self.verify = Some(Verify { source, self_repair, ..Verify::default() });
        }
    }

    /// Whether checks and their copies may start.
    pub fn may_verify(&self) -> bool {
        let own = self.peers.get(&self.own).is_some_and(|own| own.stage == Stage::Member);
        self.step == Step::Serve && !self.deposed && !self.is_releasing() && own
    }

    /// Advances the verification.
    pub fn advance_verify(&mut self, base: &mut Base) {
        if !self.may_verify() {
            return;
        }
        if let Some(target) = self.unconnected_target() {
            return self.open_resync(base, target);
        }
        if let Some(verify) = &mut self.verify {
            verify.restore_next(base);
        }
        self.repair(base);
        while let Some(range) = self.next_check(base) {
            let id = base.next_id();
            if let Some(verify) = &mut self.verify {
                verify.checks.insert(id, Check { range, answers: Answers::new(), content: None });
            }
            if self.locks.acquire(range, Holder::Check(id)) {
                self.begin_check(base, id);
            }
        }
        self.finish_verify(base);
    }

    /// Starts as many pending repair copies as the limits allow.
    fn repair(&mut self, base: &mut Base) {
        let limit = if self.is_guest_busy(base) { base.cfg.busy_copies } else { base.cfg.max_copies };
        while self.copies.len() < limit {
            let Some(verify) = &mut self.verify else { return };
            let Some(&Repair { source, target, block }) = verify.repairs.front() else { return };
            let peer = self.peers.get(&target).filter(|peer| peer.stage == Stage::Member);
            if peer.is_some_and(|peer| peer.lacks_resync_connection()) {
                return self.open_resync(base, target);
            }
            verify.repairs.pop_front();
            if verify.unreadable.is_restoring(block) && verify.repairs.is_empty() {
                // Range locks are granted in order, so this check follows the block's copies.
                verify.check_again(block);
            }
            match peer {
                Some(_) => self.queue_copy(base, target, block, Some(source)),
                None => verify.abort_repair(block),
            }
        }
    }

    fn next_check(&mut self, base: &mut Base) -> Option<Range> {
        // Failed reads are slow, and several in a drive's queue could add up to `t_disk`.
        let has_errors = self.verify.as_ref().is_some_and(|verify| verify.unreadable.has_errors());
        let usual = if self.is_guest_busy(base) { base.cfg.busy_copies } else { MAX_CONCURRENT_CHECKS };
        let limit = if has_errors { 1 } else { usual };
        if self
            .verify
            .as_ref()
            .is_none_or(|verify| verify.finished || verify.checks.len() + verify.repairs.len() >= limit)
            || self.is_yielding(base)
            || !self.rate_limit_allows(base, VERIFY_BURST_MS)
        {
            return None;
        }
        if self.verify.as_ref()?.blocks_to_check.is_empty() && self.awaits_seek(base, Scan::Verify) {
            return None;
        }
        let verify = self.verify.as_mut()?;
        let range = verify.blocks_to_check.pop_first().unwrap_or_else(|| {
            let range = base.clip(Range::new(verify.at, base.cfg.copy_bytes));
            verify.at = range.end();
            range
        });
        self.rate_limiter.take(range.len);
        (range.len > 0).then_some(range)
    }

    /// Requests the digests of a check whose range is now locked.
    pub fn begin_check(&mut self, base: &mut Base, id: u64) {
        let Some(check) = self.verify.as_mut().and_then(|verify| verify.checks.get_mut(&id)) else { return };
        let range = check.range;
        let (io, frame) = digest_request(id, range, check.content.is_some());
        let has_answer = check.content.is_none() || base.has_current_digest(range);
        if has_answer {
            base.submit(io, IoPurpose::CheckDigest(id));
        }
        check.answers.insert(self.own, Answer::Awaited);
        let members = self.peers.values().filter(|peer| !peer.local && self.must_ack.contains(&peer.rid));
        for peer in members {
            let data = peer.data.filter(|_| peer.stage == Stage::Member);
            check.answers.insert(peer.rid, if data.is_some() { Answer::Awaited } else { Answer::Disconnected });
            if let Some(data) = data {
                base.send(data, frame.clone());
            }
        }
        if !has_answer {
            self.on_check_digest(base, id, None, None);
        }
    }

    /// Handles a digest from the peer `of`, or from the local replica if that is `None`.
    pub fn on_check_digest(&mut self, base: &mut Base, id: u64, of: Option<ReplicaId>, digest: Option<Digest>) {
        let Some(check) = self.verify.as_mut().and_then(|verify| verify.checks.get_mut(&id)) else { return };
        check.answers.insert(of.unwrap_or(self.own), digest.map_or(Answer::ReadError, Answer::Digest));
        self.end_check(base, id);
    }

    /// Stops waiting for the digests of a lost member.
    pub fn abort_checks_of(&mut self, base: &mut Base, rid: ReplicaId) {
        // A local read completes even if the replica has failed.
        let Some(verify) = self.verify.as_mut().filter(|_| rid != self.own) else { return };
        let mut open = Vec::new();
        for (id, check) in &mut verify.checks {
            if let Some(answer) = check.answers.get_mut(&rid).filter(|answer| **answer == Answer::Awaited) {
                *answer = Answer::Disconnected;
                open.push(*id);
            }
        }
        for id in open {
            self.end_check(base, id);
        }
    }

    fn end_check(&mut self, base: &mut Base, id: u64) {
        let Some(verify) = &mut self.verify else { return };
        let complete = |check: &Check| check.answers.values().all(|answer| *answer != Answer::Awaited);
        if !verify.checks.get(&id).is_some_and(complete) {
            return;
        }
        let Some(Check { range, mut answers, content }) = verify.checks.remove(&id) else { return };
        if let Some(content) = content {
            let damage = find_damage(base, &content, &answers);
            if let Some(damage) = &damage {
                verify.self_repair.sample(base, range, &content, Some(damage.damaged));
            }
            if damage.is_some_and(|damage| self.begin_self_repair(base, id, range, damage)) {
                return;
            }
            answers = content;
        } else if base.is_whole_extent(range) {
            let copied = verify.self_repair.copied.remove(&range);
            let is_readable = answers.len() > 1 && answers.values().all(|answer| matches!(answer, Answer::Digest(_)));
            // An extent is copied at most once, and an operator's choice of a source stands.
            let is_undecided = copied.is_none() && verify.source.is_none();
            let may_decide = base.has_current_digest(range) || answers.keys().any(|rid| base.is_accused(*rid));
            if let Some(digest) = unanimous(&answers) {
                if let Some(damage) = copied.flatten() {
                    *verify.self_repair.repaired.entry(damage.damaged).or_default() += range.len;
                }
                self.share_digest(base, range, digest);
            } else if is_readable && is_undecided && !base.failed && may_decide {
                verify.checks.insert(id, Check { range, answers: Answers::new(), content: Some(answers) });
                return self.begin_check(base, id);
            }
        }
        if let Some(verify) = &mut self.verify {
            verify.conclude(base, self.own, range, &answers);
        }
        self.release(base, Holder::Check(id));
    }

    /// Flushes the members once everything is compared and repaired.
    fn finish_verify(&mut self, base: &mut Base) {
        let Some(verify) = self.verify.as_ref().filter(|verify| !verify.finished) else { return };
        let is_restored = verify.unreadable.found.is_empty() && verify.deferred.is_empty();
        if !verify.is_compared(base) || !is_restored || !self.copies.is_empty() {
            return;
        }
        let flush = match verify.flush {
            Some(flush) => flush,
            None => self.begin_flush(base, None, self.must_ack.clone()),
        };
        let finished = self.take_flush(base, flush);
        if let Some(verify) = &mut self.verify {
            verify.flush = Some(flush);
            verify.finished = finished;
        }
    }
}
