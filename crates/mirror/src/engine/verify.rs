//! Online verification: compares the members of a disk with its primary by digest while the guest keeps running.
//!
//! A range is locked against writes until all its digests have arrived, so they describe the same point in time. A
//! range that differs is then compared block by block.

use std::collections::{BTreeMap, VecDeque};

use model::ReplicaId;

use super::base::{Base, IoPurpose};
use super::bitmap::{BLOCK, Bitmap};
use super::effect::Io;
use super::peer::Stage;
use super::primary::{Holder, Primary, Step};
use crate::wire::{Digest, Frame, Range};

/// Number of ranges compared concurrently while the guest is idle.
const MAX_CONCURRENT_CHECKS: usize = 4;

/// `None` while a digest is awaited; `Some(None)` if the range was unreadable.
type DigestReply = Option<Option<Digest>>;

/// A verification in progress or finished.
#[derive(Default)]
pub(super) struct Verify {
    /// For a repair: the member whose content is authoritative (R3).
    source: Option<ReplicaId>,
    /// Pending repair copies, with their targets.
    repairs: VecDeque<(ReplicaId, Range)>,
    /// Checks have been started for everything before this offset.
    at: u64,
    /// Single blocks to compare, from ranges that differ.
    blocks_to_check: Vec<Range>,
    checks: BTreeMap<u64, Check>,
    pub differing: Bitmap,
    /// Bytes that were not compared on every member, because one was disconnected or could not read them.
    pub unchecked: u64,
    /// The final flush, which makes the repairs durable.
    flush: Option<u64>,
    pub finished: bool,
}

struct Check {
    range: Range,
    ours: DigestReply,
    theirs: BTreeMap<ReplicaId, DigestReply>,
}

impl Verify {
    /// Returns the offset up to which the disk has been compared.
    pub fn done(&self) -> u64 {
        let open = self.checks.values().map(|check| check.range).chain(self.blocks_to_check.iter().copied());
        open.map(|range| range.offset).fold(self.at, u64::min)
    }
}

impl Primary {
    /// Starts a verification, unless one is in progress.
    pub fn begin_verify(&mut self, source: Option<ReplicaId>) {
        if self.verify.as_ref().is_none_or(|verify| verify.finished) {
            self.verify = Some(Verify { source, ..Verify::default() });
        }
    }

    /// Advances the verification.
    pub fn advance_verify(&mut self, base: &mut Base) {
        let own = self.peers.get(&self.own).is_some_and(|own| own.stage == Stage::Member);
        if self.step != Step::Serve || self.deposed || self.is_releasing() || !own {
            return;
        }
        while let Some(range) = self.next_check(base) {
            let id = base.next_id();
            if let Some(verify) = &mut self.verify {
                verify.checks.insert(id, Check { range, ours: None, theirs: BTreeMap::new() });
            }
            if self.locks.acquire(range, Holder::Check(id)) {
                self.begin_check(base, id);
            }
        }
        self.repair(base);
        self.finish_verify(base);
    }

    /// Starts as many pending repair copies as the limits allow.
    fn repair(&mut self, base: &mut Base) {
        let limit = if self.is_guest_busy(base) { base.cfg.busy_copies } else { base.cfg.max_copies };
        while self.copies.len() < limit {
            let Some(verify) = &mut self.verify else { return };
            let (Some(source), Some(&(target, range))) = (verify.source, verify.repairs.front()) else { return };
            let Some(peer) = self.peers.get(&target).filter(|peer| peer.stage == Stage::Member) else {
                verify.repairs.pop_front();
                verify.unchecked += range.len;
                continue;
            };
            if !peer.local && !peer.resync.is_some_and(|(_, open)| open) {
                return self.open_resync(base, target);
            }
            verify.repairs.pop_front();
            self.queue_copy(base, target, range, Some(source));
        }
    }

    fn next_check(&mut self, base: &Base) -> Option<Range> {
        let limit = if self.is_guest_busy(base) { 1 } else { MAX_CONCURRENT_CHECKS };
        if self
            .verify
            .as_ref()
            .is_none_or(|verify| verify.finished || verify.checks.len() + verify.repairs.len() >= limit)
            || !self.rate_limit_allows(base)
        {
            return None;
        }
        let verify = self.verify.as_mut()?;
        let range = verify.blocks_to_check.pop().unwrap_or_else(|| {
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
        base.submit(Io::Digest(check.range), IoPurpose::CheckDigest(id));
        let members = self.peers.values().filter(|peer| !peer.local && self.must_ack.contains(&peer.rid));
        for peer in members {
            let data = peer.data.filter(|_| peer.stage == Stage::Member);
            // A disconnected member counts as unreadable.
            check.theirs.insert(peer.rid, if data.is_some() { None } else { Some(None) });
            if let Some(data) = data {
                base.send(data, Frame::Digest { id, range: check.range });
            }
        }
    }

    /// Handles a digest from the peer `of`, or from the local replica if that is `None`.
    pub fn on_check_digest(&mut self, base: &mut Base, id: u64, of: Option<ReplicaId>, digest: Option<Digest>) {
        let Some(check) = self.verify.as_mut().and_then(|verify| verify.checks.get_mut(&id)) else { return };
        match of {
            None => check.ours = Some(digest),
            Some(rid) => drop(check.theirs.insert(rid, Some(digest))),
        }
        self.end_check(base, id);
    }

    /// Stops waiting for the digests of a lost member.
    pub fn abort_checks_of(&mut self, base: &mut Base, rid: ReplicaId) {
        let Some(verify) = &mut self.verify else { return };
        let mut open = Vec::new();
        for (id, check) in &mut verify.checks {
            if let Some(answer) = check.theirs.get_mut(&rid).filter(|answer| answer.is_none()) {
                *answer = Some(None);
                open.push(*id);
            }
        }
        for id in open {
            self.end_check(base, id);
        }
    }

    fn end_check(&mut self, base: &mut Base, id: u64) {
        let Some(verify) = &mut self.verify else { return };
        let complete = |check: &Check| check.ours.is_some() && check.theirs.values().all(Option::is_some);
        if !verify.checks.get(&id).is_some_and(complete) {
            return;
        }
        let Some(Check { range, ours, theirs }) = verify.checks.remove(&id) else { return };
        let mut digests: BTreeMap<_, _> = theirs.into_iter().map(|(rid, answer)| (rid, answer.flatten())).collect();
        digests.insert(self.own, ours.flatten());
        let reference = digests.get(&verify.source.unwrap_or(self.own)).copied().flatten();
        if reference.is_none() || digests.len() < 2 || digests.values().any(Option::is_none) {
            verify.unchecked += range.len;
        }
        let differs = |digest: &Option<Digest>| reference.is_some() && digest.is_some() && *digest != reference;
        let different: Vec<ReplicaId> = digests.iter().filter(|(_, it)| differs(it)).map(|(rid, _)| *rid).collect();
        if !different.is_empty() && range.len > BLOCK {
            let blocks = (range.offset..range.end()).step_by(BLOCK as usize);
            verify.blocks_to_check.extend(blocks.map(|block| base.clip(Range::new(block, BLOCK))));
        } else if !different.is_empty() {
            verify.differing.set(range);
            if verify.source.is_some() {
                verify.repairs.extend(different.into_iter().map(|rid| (rid, range)));
            }
        }
        self.release(base, Holder::Check(id));
    }

    /// Flushes the members once everything is compared and repaired.
    fn finish_verify(&mut self, base: &mut Base) {
        let Some(verify) = self.verify.as_ref().filter(|verify| !verify.finished) else { return };
        let compared = verify.at >= base.sb.size && verify.checks.is_empty() && verify.blocks_to_check.is_empty();
        if !compared || !self.copies.is_empty() || !verify.repairs.is_empty() {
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
