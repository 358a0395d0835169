//! Decides by the kept digests which member is damaged, and repairs it (R5).
//!
//! An extent stays locked from its comparison, through the query for its kept digests, to the end of its copy.

use std::collections::BTreeMap;

use model::ReplicaId;

use super::base::Base;
use super::mutant::Mutant;
use super::peer::{Peer, Stage};
use super::primary::{Holder, Primary};
use super::verify::{Answer, Answers};
use crate::wire::{Digest, Frame, Range};

/// The part of one verification that uses the kept digests.
#[derive(Default)]
pub(super) struct SelfRepair {
    /// The members that may be overwritten, because a snapshot keeps their data.
    pub targets: Vec<ReplicaId>,
    /// The extents that await their comparison after a copy, with its target; `None` if the copy was aborted.
    pub copied: BTreeMap<Range, Option<ReplicaId>>,
    /// The bytes of each member that are damaged, and were left so.
    pub damaged: BTreeMap<ReplicaId, u64>,
    /// The bytes of each member that were copied, and were then equal.
    pub repaired: BTreeMap<ReplicaId, u64>,
}

/// The outcome for an extent in which exactly one member lacks the agreed content.
pub(super) struct Damage {
    intact: ReplicaId,
    damaged: ReplicaId,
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
        Answer::Digest(unanimous(kept)?)
    };
    let (intact, damaged): (Vec<ReplicaId>, Vec<ReplicaId>) = content.keys().partition(|rid| content[rid] == agreed);
    match (&intact[..], &damaged[..]) {
        (&[intact, ..], &[damaged]) if content.keys().eq(kept.keys()) => Some(Damage { intact, damaged }),
        _ => None,
    }
}

impl Peer {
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
        let mut targets = verify.self_repair.targets.iter().filter_map(|rid| self.peers.get(rid));
        targets.find(|peer| peer.stage == Stage::Member && peer.lacks_resync_connection()).map(|peer| peer.rid)
    }

    /// Passes the lock of a check to a copy that repairs its extent. Returns `false` if the damage is only counted.
    pub fn begin_self_repair(&mut self, base: &mut Base, check: u64, range: Range, damage: Damage) -> bool {
        let Damage { intact, damaged } = damage;
        let is_ready = self.may_verify()
            && self
                .peers
                .get(&damaged)
                .is_some_and(|peer| peer.stage == Stage::Member && !peer.lacks_resync_connection());
        let Some(verify) = &mut self.verify else { return false };
        if !is_ready || !verify.self_repair.targets.contains(&damaged) {
            *verify.self_repair.damaged.entry(damaged).or_default() += range.len;
            return false;
        }
        verify.self_repair.copied.insert(range, Some(damaged));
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
