//! Snapshots and change tracking on a node (protocol, section 17).
//!
//! Each open replica has a [`CutTask`], which makes its cuts agree with the replicated state: it exports those that it
//! holds, removes those that the state lacks, reports those that it has lost or has taken before a resync, fetches
//! those that it lacks, and rolls the disk back. It acts only on a state read with a barrier, because the node's own may
//! lag behind its files.

mod export;
mod fetch;
mod release;
mod requests;
mod rollback;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

pub use export::snapshot_export_name;
pub(super) use fetch::serve;
use model::snapshot::{CutEvent, CutReport, Keeps};
use model::{Command, DiskId, Level, Mirror, ReplicaId, SnapshotId, State};
pub use requests::Holders;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Shared, views};
use crate::backing::{Backing, BackingError, CutState, NO_SPACE};
use crate::driver::{Chain, Driver, Progress};
use crate::engine::Outcome;

/// Interval at which a replica that has cuts checks them and the free space.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The longest interval between two checks of the free space.
const MAX_SPACE_INTERVAL: Duration = Duration::from_secs(10);
/// The bytes a second with which a file system is assumed to fill at most.
const MAX_FILL_RATE: u64 = 4 << 30;
/// How much longer the pause after a reflink is than the reflink. A write waits for every replica, and they link at
/// different times, so two that each took half of the time could hold the guest throughout.
const REFLINK_PAUSE_FACTOR: u32 = 9;

/// Maximum number of cuts that a node fetches at a time.
pub(super) const MAX_FETCHES: usize = 2;

/// Looks after the cuts of one open replica.
struct CutTask<'a> {
    shared: &'a Arc<Shared>,
    disk: DiskId,
    replica: ReplicaId,
    drivers: watch::Receiver<Option<Driver>>,
    progress: &'a watch::Sender<Progress>,
    backing: Backing,
}

/// Runs the [`CutTask`] of a replica, until this future is dropped to close that.
pub(super) async fn run(
    shared: &Arc<Shared>,
    disk: DiskId,
    replica: ReplicaId,
    drivers: watch::Receiver<Option<Driver>>,
    progress: &watch::Sender<Progress>,
) -> Infallible {
    let Some(backing) = export::backing(&drivers).await else { std::future::pending().await };
    let task = CutTask { shared, disk, replica, drivers, progress, backing };
    tokio::select! {
        never = task.follow_state() => never,
        never = task.fetch_missing() => never,
        never = task.roll_back_when_due() => never,
        never = task.forward_releases() => never,
        never = task.reflink_snapshots() => never,
        never = task.keep_snapshot_log() => never,
    }
}

/// Waits until the state satisfies `is`, which may read no instance but that of `disk`.
pub(super) async fn until(shared: &Shared, disk: DiskId, is: impl Fn(&State) -> bool) {
    if shared.authority.watch_disk(disk).wait_for(|state| is(state)).await.is_err() {
        // The authority is gone, so the process is shutting down.
        std::future::pending().await
    }
}

/// What a replica must do about one cut.
#[derive(Debug)]
enum Action {
    Remove,
    DropData,
    ReportHeld,
    ReportLost(String),
}

type LocalCuts = BTreeMap<SnapshotId, (CutState, Keeps)>;

impl CutTask<'_> {
    fn mirror<'s>(&self, state: &'s State) -> Option<&'s Mirror> {
        views::find(state, self.disk).map(|(_, mirror)| mirror)
    }

    async fn follow_state(&self) -> Infallible {
        let (mut had_cuts, mut check_space_at) = (false, Instant::now());
        loop {
            let state = self.shared.authority.watch().borrow().clone();
            let (local, listed) = (self.backing.cuts(), self.mirror(&state).is_some_and(|it| !it.cuts.is_empty()));
            self.backing.pin_cut(self.mirror(&state).and_then(|mirror| mirror.rollback));
            self.backing.protect_cuts(self.protected_cuts(&state));
            let has_cuts = listed || !local.is_empty();
            if std::mem::replace(&mut had_cuts, has_cuts) || has_cuts {
                self.export(self.mirror(&state));
            }
            let update = async {
                self.reconcile(&state, &local).await?;
                self.free_space(&state, &local, &mut check_space_at).await
            };
            if let Err(error) = update.await {
                tracing::warn!(disk = %self.disk, error = %Chain(&error), "cannot update the snapshots of a replica");
            }
            tokio::select! {
                () = until(self.shared, self.disk, |now| !std::ptr::eq(now, &*state)) => {}
                () = tokio::time::sleep(CHECK_INTERVAL), if has_cuts => {}
                // A late cut of a snapshot that has been removed.
                () = self.backing.cut_begun() => {}
            }
        }
    }

    /// Returns the cuts that this replica has taken before its resyncs (J10). The last member protects none, because its
    /// guest would wait with it.
    fn protected_cuts(&self, state: &State) -> Vec<SnapshotId> {
        let has_stand_in = |mirror: &Mirror| mirror.in_sync().iter().any(|member| *member != self.replica);
        let finding = state.damage.findings.get(&self.disk).filter(|_| self.mirror(state).is_some_and(has_stand_in));
        let Some(finding) = finding else { return Vec::new() };
        let own = finding.kept.iter().filter(|kept| kept.replica == self.replica).map(|kept| kept.snapshot);
        own.chain([finding.reserved_cut(self.replica)]).collect()
    }

    /// Returns the cuts of one kind that this replica holds.
    fn held_cuts(&self, state: &State, keeps: Keeps) -> Vec<SnapshotId> {
        let cuts = self.mirror(state).into_iter().flat_map(|mirror| &mirror.cuts);
        cuts.filter(|(_, cut)| cut.keeps == keeps && cut.holders.contains(&self.replica)).map(|(id, _)| *id).collect()
    }

    /// Has the users' snapshots share the data's blocks (C15). After a move, the change of pool wakes this.
    async fn reflink_snapshots(&self) -> Infallible {
        loop {
            let state = self.shared.authority.watch().borrow().clone();
            for id in self.held_cuts(&state, Keeps::Data) {
                let mut started = Instant::now();
                // After an error the cut is gone or the replica has failed, which others report.
                while self.backing.reflink_cut(id).await.unwrap_or(false) {
                    tokio::time::sleep(started.elapsed() * REFLINK_PAUSE_FACTOR).await;
                    started = Instant::now();
                }
            }
            until(self.shared, self.disk, |now| !std::ptr::eq(now, &*state)).await;
        }
    }

    /// Has the users' snapshots save their old data once for all (C20). A cut is complete before the state lists it.
    async fn keep_snapshot_log(&self) -> Infallible {
        until(self.shared, self.disk, |state| state.level >= Level::SNAPSHOT_LOG).await;
        loop {
            let state = self.shared.authority.watch().borrow().clone();
            // An error has failed the replica, which others report.
            while self.backing.keep_snapshot_log().await.unwrap_or(false) {}
            tokio::select! {
                () = until(self.shared, self.disk, |now| !std::ptr::eq(now, &*state)) => {}
                () = tokio::time::sleep(CHECK_INTERVAL), if self.backing.has_snapshot_log() => {}
            }
        }
    }

    /// `local` was listed before the barrier, so a cut that the state then lacks has really been removed (C5).
    async fn reconcile(&self, known: &State, local: &LocalCuts) -> Result<(), BackingError> {
        if !self.actions(known, local).is_empty()
            && let Some(state) = self.shared.authority.barrier().await
        {
            for (id, action) in self.actions(&state, &self.backing.cuts()) {
                match action {
                    Action::Remove if local.contains_key(&id) => self.backing.remove_cut(id).await?,
                    Action::Remove => {}
                    Action::DropData => self.backing.drop_cut_data(id).await?,
                    Action::ReportHeld => {
                        self.report(&state, id, CutEvent::Held).await;
                    }
                    Action::ReportLost(why) => {
                        tracing::warn!(disk = %self.disk, snapshot = %id, why, "a replica has lost a snapshot");
                        self.report(&state, id, CutEvent::Lost(why)).await;
                    }
                }
            }
        }
        Ok(())
    }

    fn actions(&self, state: &State, local: &LocalCuts) -> Vec<(SnapshotId, Action)> {
        let Some(mirror) = self.mirror(state) else { return Vec::new() };
        let reserved = views::reserved_cut(state, self.disk, self.replica);
        let unlisted = local.iter().filter(|(id, _)| !mirror.cuts.contains_key(id)).filter_map(|(id, (state, _))| {
            let action = match state {
                _ if reserved != Some(*id) => Action::Remove,
                CutState::Incomplete => return None,
                CutState::Complete => Action::ReportHeld,
                CutState::Lost(why) => Action::ReportLost(why.clone()),
            };
            Some((*id, action))
        });
        let held = mirror.cuts.iter().filter(|(_, cut)| cut.holders.contains(&self.replica));
        let others = held.filter_map(|(id, cut)| {
            let action = match local.get(id) {
                Some((CutState::Complete, keeps)) if *keeps == cut.keeps => return None,
                Some((CutState::Complete, _)) if cut.keeps == Keeps::Changes => Action::DropData,
                Some((CutState::Complete, _)) => Action::ReportLost("the replica was closed and reopened".into()),
                Some((CutState::Lost(why), _)) => Action::ReportLost(why.clone()),
                Some((CutState::Incomplete, _)) | None => Action::ReportLost("its file is missing".into()),
            };
            Some((*id, action))
        });
        unlisted.chain(others).collect()
    }

    /// Gives up one cut while space is short: a temporary one first, and otherwise the largest (C3).
    async fn free_space(&self, state: &State, local: &LocalCuts, check_at: &mut Instant) -> Result<(), BackingError> {
        if Instant::now() < *check_at {
            return Ok(());
        }
        let rollback = self.mirror(state).and_then(|mirror| mirror.rollback);
        // These may be the only intact copy (J10), so they are not given up ahead of need.
        let kept = state.damage.findings.get(&self.disk).into_iter().flat_map(|finding| &finding.kept);
        let reserved = views::reserved_cut(state, self.disk, self.replica);
        let spared = Vec::from_iter(kept.map(|kept| kept.snapshot).chain(reserved).chain(rollback));
        let has_data = |id: &SnapshotId, (state, keeps): &(CutState, Keeps)| {
            *state == CutState::Complete && *keeps != Keeps::Changes && !spared.contains(id)
        };
        let cuts: Vec<_> = local.iter().filter(|(id, cut)| has_data(id, cut)).collect();
        if cuts.is_empty() {
            return Ok(());
        }
        let Ok(spare) = self.backing.spare_space().await else { return Ok(()) };
        if let Some(spare) = spare {
            // Each check takes a thread, which hundreds of idle replicas must not need twice a second.
            *check_at = Instant::now() + Duration::from_secs(spare / MAX_FILL_RATE).min(MAX_SPACE_INTERVAL);
            return Ok(());
        }
        if self.backing.is_freeing_space().await? {
            return Ok(());
        }
        let used = |id| self.backing.cut_usage(id).ok().filter(|bytes| *bytes > 0);
        // A cut in doubt may be all that is left of what a repair has overwritten.
        let is_trusted = |id| self.mirror(state).is_none_or(|mirror| mirror.doubt(id).is_none());
        let ranked = cuts
            .into_iter()
            .filter_map(|(id, (_, keeps))| Some((*keeps != Keeps::Data, is_trusted(*id), used(*id)?, *id)));
        let Some((.., id)) = ranked.max() else { return Ok(()) };
        self.backing.give_up_cut(id, NO_SPACE.into()).await?;
        // The space is freed in the background.
        tokio::time::sleep(CHECK_INTERVAL).await;
        Ok(())
    }

    async fn report(&self, state: &State, id: SnapshotId, what: CutEvent) -> Outcome {
        let Some(by) = self.shared.me(state) else { return Outcome::Refused };
        let report = CutReport { by, disk: self.disk, replica: self.replica, id, what };
        self.shared.authority.propose(state.incarnation, Command::ReportCut(report)).await
    }
}
