//! Saves the data of a replica before its resync, if that may be the only intact copy of something (J10).

use model::snapshot::Keeps;
use model::{Level, ReplicaId, SnapshotId};

use super::base::Base;
use super::event::View;
use super::mutant::Mutant;
use super::peer::Stage;
use super::primary::Primary;
use crate::wire::{Frame, ReplicaState};

/// How long resyncs wait for a job to record a difference, in milliseconds. It polls every second, or was killed.
const FINDING_TIMEOUT_MS: u64 = 10_000;
/// Delay after a failed cut, in milliseconds. Each failure costs a commit.
const CUT_RETRY_DELAY_MS: u64 = 10_000;

/// What a replica has saved on its current link.
pub(super) enum OldData {
    NotKept,
    /// Its join continues with this reply to the Hello once it has answered the cut with this number.
    Cutting {
        number: u64,
        id: SnapshotId,
        state: Box<ReplicaState>,
    },
    Kept(SnapshotId),
}

impl Primary {
    /// Returns the cut that a replica needs before its resync, and has not made on this link.
    fn missing_cut(&self, base: &Base, view: &View, rid: ReplicaId) -> Option<SnapshotId> {
        let &(_, id) = view.endangered.iter().find(|(endangered, _)| *endangered == rid)?;
        let is_kept = matches!(self.peers.get(&rid)?.old_data, OldData::Kept(kept) if kept == id);
        // A replica that was never a member has nothing to lose.
        (view.mirror.has_left(rid) && !is_kept && !base.is_mutant(Mutant::ResyncKeepsNothing)).then_some(id)
    }

    /// Returns `state` if the replica may begin to join, and otherwise has it cut its data. Nothing has been sent to it
    /// on this link, and its earlier I/O has completed (5.1). So if the cut fails, it is still as it was.
    pub fn keep_old_data(
        &mut self,
        base: &mut Base,
        view: &View,
        rid: ReplicaId,
        state: Box<ReplicaState>,
    ) -> Option<Box<ReplicaState>> {
        if matches!(self.peers.get(&rid)?.old_data, OldData::Cutting { .. }) {
            return None;
        }
        let Some(id) = self.missing_cut(base, view, rid) else { return Some(state) };
        if !view.mirror.has_room_for_kept_cut() {
            self.refuse(
                base,
                rid,
                "it may have the only intact copy, and the disk has too many snapshots to save that",
            );
            return None;
        }
        let (peer, number, keeps) = (self.peers.get_mut(&rid)?, base.next_id(), Keeps::Data);
        match peer.data {
            Some(data) => base.send(data, Frame::Cut { number, id, keeps }),
            None => base.cut(number, id, keeps),
        }
        if base.is_mutant(Mutant::CopiesBeforeCutIsDurable) {
            peer.old_data = OldData::Kept(id);
            return Some(state);
        }
        peer.old_data = OldData::Cutting { number, id, state };
        None
    }

    /// Handles a replica's answer to a cut, if it is that of [`Self::keep_old_data`].
    pub fn on_old_data_cut(&mut self, base: &mut Base, rid: ReplicaId, answered: u64, held: bool) {
        let Some(peer) = self.peers.get_mut(&rid) else { return };
        match std::mem::replace(&mut peer.old_data, OldData::NotKept) {
            OldData::Cutting { number, id, state } if number == answered => {
                if held || base.is_mutant(Mutant::ResyncDespiteFailedCut) {
                    peer.old_data = OldData::Kept(id);
                    // The primary's own replica joins as soon as it is idle, and a release admits no join.
                    if !peer.local && !self.is_releasing() {
                        self.begin_join(base, rid, state);
                    }
                } else {
                    // If it has the cut from an earlier link, it reports that, and then needs none.
                    self.refuse(base, rid, "it may have the only intact copy, and has not saved that as a snapshot");
                    self.peers.entry(rid).and_modify(|peer| peer.retry_at = base.now.plus_ms(CUT_RETRY_DELAY_MS));
                }
            }
            other => peer.old_data = other,
        }
    }

    /// Ends a resync that has begun before the finding, or whose cut is lost. The next join saves what is left.
    pub fn restart_join_for_cut(&mut self, base: &mut Base, rid: ReplicaId) {
        let is_syncing =
            self.peers.get(&rid).is_some_and(|peer| matches!(peer.stage, Stage::Starting | Stage::Syncing));
        if is_syncing
            && base.view.as_ref().is_some_and(|view| self.missing_cut(base, view, rid).is_some())
            && !base.is_mutant(Mutant::LateFindingKeepsNothing)
        {
            self.drop_link(base, rid);
        }
    }

    /// Whether this primary has just met a difference that the state does not show yet.
    pub fn awaits_finding(&self, base: &Base) -> bool {
        let met = self.verify.as_ref().and_then(|verify| verify.news_at);
        met.is_some_and(|met| base.now.ms_since(met) < FINDING_TIMEOUT_MS)
            && base.view.as_ref().is_some_and(|view| view.level >= Level::KNOWN_DAMAGE && !view.mirror.differs())
            && !base.is_mutant(Mutant::CopiesBeforeFinding)
    }
}
