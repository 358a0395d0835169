//! The operations on a disk during a run: admit, quiesce for a migration, resume, end and release.

use std::time::Duration;

use model::{DiskId, Epoch, RunId, Uuid};

use super::Part;
use super::minder::Slot;
use super::{Export, Keeper, KeeperError, OPEN_TIME, views};
use crate::driver::{Driver, Progress};
use crate::engine::Event;

/// Interval at which an unanswered release request is repeated.
const ASK_AGAIN: Duration = Duration::from_millis(500);

impl Keeper {
    /// Waits until this node's replica admits the run, and returns its export. A committed entry must have assigned the
    /// run to this node.
    ///
    /// # Errors
    /// [`KeeperError::Late`]; the run may still be admitted later.
    pub async fn serving(&self, disk: DiskId, run: RunId, within: Duration) -> Result<Export, KeeperError> {
        let admitted = |progress: &Progress| progress.serving.is_some_and(|(_, served)| served == Some(run));
        self.wait(disk, "served", within, |_, _| {}, admitted).await?;
        self.shared.exports.offer(disk, run, self.device(disk, run)?)?;
        Ok(self.shared.exports.export(disk, run))
    }

    /// Like [`Self::serving`], but also for kernel DRBD disks, which have no export.
    ///
    /// # Errors
    /// [`KeeperError::Late`].
    pub async fn admits(&self, disk: DiskId, run: RunId, within: Duration) -> Result<(), KeeperError> {
        match self.drbd.disk(disk) {
            Some(found) => found.usable(Part::Serving(run), within).await.map(drop),
            None => self.serving(disk, run, within).await.map(drop),
        }
    }

    /// Exports the disk to the run on a migration target (protocol, H2): reads are served for probing, flushes succeed,
    /// and writes wait until the run is admitted.
    ///
    /// # Errors
    /// [`KeeperError::NotOpen`].
    pub async fn standby(&self, disk: DiskId, run: RunId) -> Result<Export, KeeperError> {
        let (_, driver) = self.open_slot(disk, OPEN_TIME).await?;
        driver.event(Event::Standby(run));
        self.shared.exports.offer(disk, run, self.device(disk, run)?)?;
        Ok(self.shared.exports.export(disk, run))
    }

    /// Quiesces the disk for a migration (H4), so that every acknowledged write is flushed on all members. Returns the
    /// epoch and the last write's sequence number.
    ///
    /// # Errors
    /// [`KeeperError::Late`]; the disk may still be quiesced later. [`KeeperError::NotPrepared`] or
    /// [`KeeperError::NoLog`] if the migration is not known to be pending, since nothing would resume the disk.
    pub async fn quiesce(&self, disk: DiskId, migration: Uuid, within: Duration) -> Result<(Epoch, u64), KeeperError> {
        if let Some(found) = self.drbd.disk(disk) {
            // Either both nodes have every write acknowledged to the paused guest, or the handover command is rejected.
            found.accounted_for("quiesced", within).await?;
            let state = self.state();
            let epoch = views::find(&state, disk).map(|(_, mirror)| mirror.epoch);
            return Ok((epoch.unwrap_or_default(), 0));
        }
        let start = tokio::time::Instant::now();
        let done = |progress: &Progress| progress.quiesced.is_some_and(|(id, ..)| id == migration);
        // After a daemon restart, wait for the promotion first. It may restore the quiesced state by itself.
        let primary = |progress: &Progress| progress.serving.is_some() || done(progress);
        self.wait(disk, "quiesced", within, |_, _| {}, primary).await?;
        // A delayed request must not quiesce the disk of a guest that is no longer migrating.
        if !views::is_pending(&self.state(), disk, migration) {
            let newest = self.shared.authority.barrier().await.ok_or(KeeperError::NoLog { migration })?;
            if !views::is_pending(&newest, disk, migration) {
                return Err(KeeperError::NotPrepared { disk, migration });
            }
        }
        let within = within.saturating_sub(start.elapsed());
        let ask = |_: &Slot, driver: &Driver| driver.event(Event::Quiesce(migration));
        let (progress, _) = self.wait(disk, "quiesced", within, ask, done).await?;
        match progress.quiesced {
            Some((_, epoch, seq)) => Ok((epoch, seq)),
            None => Err(KeeperError::NotOpen { disk, why: None }),
        }
    }

    /// Admits the disk's run again, after checking with a barrier that its migration was cancelled.
    ///
    /// # Errors
    /// [`KeeperError::NotCancelled`] or [`KeeperError::NoLog`]; the guest must not be resumed.
    pub async fn resume(&self, disk: DiskId, migration: Uuid) -> Result<(), KeeperError> {
        let state = self.shared.authority.barrier().await.ok_or(KeeperError::NoLog { migration })?;
        let me = self.shared.me(&state);
        let cancelled = views::find(&state, disk).is_some_and(|(instance, mirror)| {
            let over = instance.migration.is_none_or(|other| other.id != migration);
            over && me.is_some_and(|me| mirror.primary == Some(me))
        });
        if !cancelled {
            return Err(KeeperError::NotCancelled { disk, migration });
        }
        if self.drbd.disk(disk).is_some() {
            return Ok(());
        }
        let (_, driver) = self.open_slot(disk, OPEN_TIME).await?;
        if let Some(view) = views::view(&state, disk) {
            driver.event(Event::View(view));
        }
        driver.event(Event::Resume(migration));
        Ok(())
    }

    /// Permanently removes the export of a run whose hypervisor has exited, and rejects its pending requests.
    /// Idempotent.
    pub async fn end_run(&self, disk: DiskId, run: RunId) {
        let driver = self.shared.slot(disk).and_then(|slot| slot.driver.borrow().clone());
        let refuse = || driver.into_iter().for_each(|driver| driver.event(Event::EndRun(run)));
        self.shared.exports.end(disk, run, refuse).await;
    }

    /// Releases a disk cleanly after its run has ended (protocol, 5.7), before it is disowned.
    ///
    /// # Errors
    /// [`KeeperError::Late`]; the disk may still be released later.
    pub async fn release(&self, disk: DiskId, within: Duration) -> Result<(), KeeperError> {
        if let Some(found) = self.drbd.disk(disk) {
            let run = views::find(&self.state(), disk).and_then(|(_, mirror)| mirror.run);
            return found.release(run, within).await;
        }
        let ask = |slot: &Slot, driver: &Driver| {
            // An earlier release does not answer this request.
            slot.progress.send_modify(|progress| progress.released = false);
            driver.event(Event::Release);
        };
        // A replica with unrecorded solo writes ignores the request until it is promoted.
        let again = async {
            loop {
                tokio::time::sleep(ASK_AGAIN).await;
                let slot = self.shared.slot(disk);
                let driver = slot.and_then(|slot| slot.driver.borrow().clone());
                driver.into_iter().for_each(|driver| driver.event(Event::Release));
            }
        };
        tokio::select! {
            biased;
            // There is no open replica to release. To the members this looks like a crash of this node.
            () = self.given_up(disk) => Ok(()),
            released = self.wait(disk, "released", within, ask, |progress| progress.released) => released.map(drop),
            never = again => never,
        }
    }
}
