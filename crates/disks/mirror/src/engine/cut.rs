//! Cutting a disk on all members at one point of its history, and admission during a rollback (section 17).

use std::collections::BTreeMap;

use model::snapshot::Keeps;
use model::{ReplicaId, RunId, SnapshotId};

use super::Micros;
use super::base::Base;
use super::effect::Notice;
use super::event::Conn;
use super::mutant::Mutant;
use super::peer::{Peer, Stage};
use super::primary::{Primary, Step};
use crate::wire::Frame;

/// How long writes are held for a cut that is not requested after all, in milliseconds.
const HOLD_TIMEOUT_MS: u64 = 1000;
/// Distinguishes the requests of a rollback from those of the guest in the same run.
const ROLLBACK_BIT: u64 = 1 << 63;

/// Returns the run in whose name the rollback writes that precedes `run` (C8).
pub fn rollback_run(run: RunId) -> RunId {
    RunId(run.0 | ROLLBACK_BIT)
}

/// Returns the run that a [`rollback_run`] precedes.
pub(super) fn run_after_rollback(run: RunId) -> Option<RunId> {
    (run.0 & ROLLBACK_BIT != 0).then_some(RunId(run.0 & !ROLLBACK_BIT))
}

/// The progress of a cut (C1).
pub(super) enum Cutting {
    /// New writes are held, at most until then, while the instance's other disks do the same.
    Held(SnapshotId, Micros),
    /// Waiting for the writes in flight.
    Draining(SnapshotId, Keeps),
    /// Writes are admitted again, and the members make their cuts durable.
    Confirming {
        id: SnapshotId,
        /// Matches the replies to this attempt.
        number: u64,
        /// The members that have not answered, with the connection on which they will.
        waiting: BTreeMap<ReplicaId, Option<Conn>>,
        holders: Vec<ReplicaId>,
    },
}

impl Primary {
    /// Returns the run whose requests may be executed (W1, C8).
    pub fn admitted_run(&self, base: &Base) -> Option<RunId> {
        let is_first = base.is_rolling_back() && !base.is_mutant(Mutant::ServesDuringRollback);
        self.run.map(|run| if is_first { rollback_run(run) } else { run })
    }

    /// Whether a cut holds new writes.
    pub fn holds_writes(&self, base: &Base) -> bool {
        let holds = matches!(self.cutting, Some(Cutting::Held(..) | Cutting::Draining(..)));
        holds && !base.is_mutant(Mutant::CutHoldsNothing)
    }

    /// Holds new writes, if this run is being served.
    pub fn hold(&mut self, base: &Base, id: SnapshotId, run: RunId) {
        if self.step == Step::Serve && self.admitted_run(base) == Some(run) {
            self.cutting = Some(Cutting::Held(id, base.now.plus_ms(HOLD_TIMEOUT_MS)));
        }
    }

    /// Continues a cut. Returns `false` unless writes have been held for it without interruption.
    pub fn cut(&mut self, id: SnapshotId, keeps: Keeps) -> bool {
        let is_held = matches!(self.cutting, Some(Cutting::Held(held, _)) if held == id);
        if is_held {
            self.cutting = Some(Cutting::Draining(id, keeps));
        }
        is_held
    }

    pub fn advance_cut(&mut self, base: &mut Base) {
        match &mut self.cutting {
            Some(Cutting::Held(_, until)) if base.now >= *until => self.cutting = None,
            &mut Some(Cutting::Draining(id, keeps)) => {
                if self.writes.is_empty() && self.waiting_writes.is_empty() || base.is_mutant(Mutant::CutWithoutDrain) {
                    self.cut_members(base, id, keeps);
                }
            }
            Some(Cutting::Confirming { id, waiting, holders, .. }) => {
                // A cut is never repeated on a new link: the member may have received later writes.
                let is_linked = |peer: &Peer, conn| peer.stage != Stage::Down && peer.data == conn;
                waiting.retain(|rid, conn| self.peers.get(rid).is_some_and(|peer| is_linked(peer, *conn)));
                if waiting.is_empty() {
                    base.notify(Notice::Cut { id: *id, holders: std::mem::take(holders) });
                    self.cutting = None;
                }
            }
            Some(Cutting::Held(..)) | None => {}
        }
    }

    fn cut_members(&mut self, base: &mut Base, id: SnapshotId, keeps: Keeps) {
        let (number, mut waiting) = (base.next_id(), BTreeMap::new());
        for peer in self.peers.values() {
            let is_member = peer.stage == Stage::Member && self.must_ack.contains(&peer.rid);
            if is_member || peer.receives_writes() && base.is_mutant(Mutant::CutOnJoiningReplica) {
                waiting.insert(peer.rid, peer.data);
                match peer.data {
                    Some(data) => base.send(data, Frame::Cut { number, id, keeps }),
                    None => base.cut(number, id, keeps),
                }
            }
        }
        self.cutting = Some(Cutting::Confirming { id, number, waiting, holders: Vec::new() });
    }

    /// Handles a replica's answer to a cut.
    pub fn on_cut_done(&mut self, base: &mut Base, rid: ReplicaId, answered: u64, held: bool) {
        self.on_old_data_cut(base, rid, answered, held);
        if let Some(Cutting::Confirming { number, waiting, holders, .. }) = &mut self.cutting
            && *number == answered
            && waiting.remove(&rid).is_some()
            && held
        {
            holders.push(rid);
        }
    }
}
