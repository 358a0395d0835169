//! Decides by the kept digests which member is damaged, and repairs it (R5).
//!
//! An extent stays locked from its comparison, through the query for its kept digests, to the end of its copy.

use std::collections::{BTreeMap, BTreeSet};

use model::damage::{Differences, MAX_SAMPLES, Sample};
use model::{Level, ReplicaId, SnapshotId};

use super::base::Base;
use super::bitmap::Bitmap;
use super::effect::Io;
use super::mutant::Mutant;
use super::peer::{Peer, Stage};
use super::primary::{Holder, Primary};
use super::verify::{Answer, Answers};
use crate::wire::{Content, Digest, Frame, Range};

/// The part of one verification that uses the kept digests.
#[derive(Default)]
pub(super) struct SelfRepair {
    /// The members that may be overwritten, for as long as they hold these snapshots, which keep their data.
    pub targets: BTreeMap<ReplicaId, BTreeSet<SnapshotId>>,
    /// The extents that await their comparison after a copy; `None` if the copy was aborted.
    pub copied: BTreeMap<Range, Option<Damage>>,
    /// The bytes of each member that are damaged, and were left so.
    pub damaged: BTreeMap<ReplicaId, u64>,
    /// The bytes of each member that were copied, and were then equal.
    pub repaired: BTreeMap<ReplicaId, u64>,
    /// The extents that [`Self::damaged`] counts.
    pub accused: Bitmap,
    pub differences: Differences,
}

impl SelfRepair {
    /// Notes what the members hold in a range that differs, by which backups are judged later (C18).
    pub fn sample(&mut self, base: &Base, range: Range, content: &Answers, damaged: Option<ReplicaId>) {
        // The blocks of an accused extent are compared too, and add nothing.
        if self.accused.touches(range) || base.view.as_ref().is_none_or(|view| view.level < Level::KNOWN_DAMAGE) {
            return;
        }
        let differences = &mut self.differences;
        differences.is_undecided |= damaged.is_none();
        if differences.samples.len() == MAX_SAMPLES {
            differences.is_partial = true;
            return;
        }
        let digests = content.iter().filter_map(|(rid, answer)| match answer {
            Answer::Digest(digest) => Some((*rid, data_encoding::HEXLOWER.encode(digest))),
            Answer::Awaited | Answer::ReadError | Answer::Disconnected => None,
        });
        differences.samples.push(Sample { offset: range.offset, len: range.len, digests: digests.collect(), damaged });
    }
}

/// The outcome for an extent in which exactly one member lacks the agreed content.
pub(super) struct Damage {
    intact: ReplicaId,
    pub damaged: ReplicaId,
    agreed: Answer,
}

impl Damage {
    /// Whether the data of its copy is the agreed content. A device may answer a second read differently.
    pub fn is_repaired_by(&self, base: &Base, range: Range, content: &Content) -> bool {
        base.is_mutant(Mutant::SelfRepairCopiesUnchecked)
            || self.agreed == Answer::Digest(crate::digest::digest(content, range.len))
    }
}

/// Returns the cuts that a replica holds and only an operator can judge, such as those from before a repair (C12).
pub(super) fn kept_cuts(base: &Base, rid: ReplicaId) -> BTreeSet<SnapshotId> {
    let cuts = base.view.iter().flat_map(|view| &view.mirror.cuts);
    let kept = cuts.filter(|(_, cut)| {
        cut.holders.contains(&rid) && cut.doubt.as_ref().is_some_and(|doubt| doubt.originals.is_empty())
    });
    kept.map(|(id, _)| *id).collect()
}

/// Returns the digest that every member has answered, if there are at least two.
pub(super) fn unanimous(answers: &Answers) -> Option<Digest> {
    let first @ Answer::Digest(digest) = answers.values().next()? else { return None };
    (answers.len() > 1 && answers.values().all(|answer| answer == first)).then_some(*digest)
}

/// Finds the damaged member, given the digests of the members' content and those that they have kept.
pub(super) fn find_damage(base: &Base, content: &Answers, kept: &Answers) -> Option<Damage> {
    // A replica that went back in time unnoticed has a digest that matches its old data, and knows of no write.
    let agreed = if base.is_mutant(Mutant::OneDigestSuffices) {
        *kept.get(&base.sb.rid)?
    } else {
        *kept.values().find(|answer| matches!(answer, Answer::Digest(_)))?
    };
    // The others may have lost their digests since, in the very crash that made the accused member the primary.
    let stands_accused = |damaged| {
        base.is_accused(damaged)
            && kept.get(&damaged) == Some(&agreed)
            && kept.values().all(|answer| *answer == agreed || *answer == Answer::ReadError)
            && !base.is_mutant(Mutant::AccusationNeedsEveryDigest)
    };
    let is_proven =
        |damaged| unanimous(kept).is_some() || stands_accused(damaged) || base.is_mutant(Mutant::OneDigestSuffices);
    let (intact, damaged): (Vec<ReplicaId>, Vec<ReplicaId>) = content.keys().partition(|rid| content[rid] == agreed);
    match (&intact[..], &damaged[..]) {
        (&[intact, ..], &[damaged]) if content.keys().eq(kept.keys()) && is_proven(damaged) => {
            Some(Damage { intact, damaged, agreed })
        }
        _ => None,
    }
}

/// Returns how the own replica and another one are asked for the digest of a range's content, or for the kept one.
pub(super) fn digest_request(id: u64, range: Range, is_kept: bool) -> (Io, Frame) {
    if is_kept {
        (Io::KeptDigest(range), Frame::KeptDigest { id, range })
    } else {
        (Io::Digest(range), Frame::Digest { id, range })
    }
}

impl Base {
    /// Whether the state records a replica as damaged (C16).
    pub fn is_accused(&self, rid: ReplicaId) -> bool {
        self.view.as_ref().is_some_and(|view| view.accused.contains(&rid))
    }
}

impl Peer {
    /// Returns the extent whose kept digest may show that the target of a copy is better off without it (J9). A remote
    /// replica says itself whether that digest is current.
    ///
    /// The copy's lock is enough: a write to the rest of the extent can only make the digests differ.
    pub fn extent_to_spare(&self, base: &Base, range: Range) -> Option<Range> {
        let extent = Range::new(range.offset - range.offset % base.cfg.copy_bytes, base.cfg.copy_bytes);
        let covers =
            if base.is_mutant(Mutant::PartOfExtentNotSpared) { range == extent } else { range.end() <= extent.end() };
        let may_have_digest = if self.local { base.has_current_digest(extent) } else { base.is_whole_extent(extent) };
        let may_spread = base.is_accused(self.rid) && !base.is_mutant(Mutant::ResyncSpreadsDamage);
        (may_spread && covers && may_have_digest).then_some(extent)
    }

    /// Whether a copy to it must wait for its resync connection.
    pub fn lacks_resync_connection(&self) -> bool {
        !self.local && !self.resync.is_some_and(|(_, open)| open)
    }
}

impl Primary {
    /// Has the members keep a digest. The extent is still locked, so each gets it before any later write.
    pub fn share_digest(&self, base: &mut Base, range: Range, digest: Digest) {
        base.keep_digest(range, digest);
        for data in self.peers.values().filter(|peer| peer.stage == Stage::Member).filter_map(|peer| peer.data) {
            base.send(data, Frame::Agreed { range, digest });
        }
    }

    /// Returns a target whose connection must be opened first, so that no locked extent waits for that.
    pub fn unconnected_target(&self) -> Option<ReplicaId> {
        let verify = self.verify.as_ref().filter(|verify| !verify.finished)?;
        let mut targets = verify.self_repair.targets.keys().filter_map(|rid| self.peers.get(rid));
        targets.find(|peer| peer.stage == Stage::Member && peer.lacks_resync_connection()).map(|peer| peer.rid)
    }

    /// Passes the lock of a check to a copy that repairs its extent. Returns `false` if the damage is only counted.
    pub fn begin_self_repair(&mut self, base: &mut Base, check: u64, range: Range, damage: Damage) -> bool {
        let Damage { intact, damaged, .. } = damage;
        let is_ready = self.may_verify()
            && self
                .peers
                .get(&damaged)
                .is_some_and(|peer| peer.stage == Stage::Member && !peer.lacks_resync_connection());
        let Some(verify) = &mut self.verify else { return false };
        let is_kept =
            verify.self_repair.targets.get(&damaged).is_some_and(|cuts| cuts.is_subset(&kept_cuts(base, damaged)));
        if !is_ready || !is_kept {
            *verify.self_repair.damaged.entry(damaged).or_default() += range.len;
            verify.self_repair.accused.set(range);
            return false;
        }
        verify.self_repair.copied.insert(range, Some(damage));
        // A device that has damaged a block may also lose the write that repairs it.
        verify.check_again(range);
        if base.is_mutant(Mutant::SelfRepairUnlocks) {
            self.release(base, Holder::Check(check));
            self.queue_copy(base, damaged, range, Some(intact));
            return true;
        }
        let copy = self.add_copy(base, damaged, range, Some(intact));
        self.locks.rename(Holder::Check(check), Holder::Copy(copy));
        self.begin_copy(base, copy);
        true
    }
}
