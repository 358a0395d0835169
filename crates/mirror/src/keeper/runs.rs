//! A disk through the life of a run: admitted, closed for a migration and opened again, ended, released.

use std::time::Duration;

use model::{DiskId, Epoch, RunId, Uuid};

use super::Part;
use super::minder::Slot;
use super::{Export, Keeper, KeeperError, OPEN_TIME, views};
use crate::driver::{Driver, Progress};
use crate::engine::Event;

/// How long a replica may be silent about its release before it is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(500);

impl Keeper {
    /// Waits until this node's replica admits the run, and tells by which export. The run was given to this node by a
    /// committed entry.
    ///
    /// # Errors
    /// [`KeeperError::Late`]: not within that time; it may still happen.
    pub async fn serving(&self, disk: DiskId, run: RunId, within: Duration) -> Result<Export, KeeperError> {
        let admitted = |progress: &Progress| progress.serving.is_some_and(|(_, served)| served == Some(run));
        self.wait(disk, "served", within, |_, _| {}, admitted).await?;
        self.shared.exports.offer(disk, run, self.device(disk, run)?)?;
        Ok(self.shared.exports.export(disk, run))
    }

    /// As [`Self::serving`], however the run comes to the disk.
    ///
    /// # Errors
    /// [`KeeperError::Late`].
    pub async fn admits(&self, disk: DiskId, run: RunId, within: Duration) -> Result<(), KeeperError> {
        match self.drbd.disk(disk) {
            Some(found) => found.usable(Part::Serving(run), within).await.map(drop),
            None => self.serving(disk, run, within).await.map(drop),
        }
    }

    /// Exports the disk to the run of a migration's destination (protocol, H2): reads are served for probing, flushes
    /// succeed, writes wait until the run is admitted.
    ///
    /// # Errors
    /// [`KeeperError::NotOpen`].
    pub async fn standby(&self, disk: DiskId, run: RunId) -> Result<Export, KeeperError> {
        let (_, driver) = self.open_slot(disk, OPEN_TIME).await?;
        driver.event(Event::Standby(run));
        self.shared.exports.offer(disk, run, self.device(disk, run)?)?;
        Ok(self.shared.exports.export(disk, run))
    }

    /// Closes the disk's run for a migration (H4): everything acknowledged is on all members and flushed. Answers the
    /// epoch and the number of the last write.
    ///
    /// # Errors
    /// [`KeeperError::Late`]: not within that time; it may still happen. [`KeeperError::NotPrepared`] or
    /// [`KeeperError::NoLog`]: nobody would ever open the disk again.
    pub async fn quiesce(&self, disk: DiskId, migration: Uuid, within: Duration) -> Result<(Epoch, u64), KeeperError> {
        if let Some(found) = self.drbd.disk(disk) {
            // What the stopped guest was answered is on both nodes, or the log refuses the handover.
            found.accounted_for("quiesced", within).await?;
            let state = self.state();
            let epoch = views::find(&state, disk).map(|(_, mirror)| mirror.epoch);
            return Ok((epoch.unwrap_or_default(), 0));
        }
        let start = tokio::time::Instant::now();
        let done = |progress: &Progress| progress.quiesced.is_some_and(|(id, ..)| id == migration);
        // After a restart of the daemon it becomes primary first; then it may know of the migration already.
        let primary = |progress: &Progress| progress.serving.is_some() || done(progress);
        self.wait(disk, "quiesced", within, |_, _| {}, primary).await?;
        // An order that comes late, or was waiting until now, must not close the disk of a guest that stays.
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

    /// Admits the disk's run again after its migration was cancelled, which is read in the log first.
    ///
    /// # Errors
    /// [`KeeperError::NotCancelled`] or [`KeeperError::NoLog`]: the guest must not go on.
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

    /// A run is over, its hypervisor gone: its export goes for good, and what it waits for is refused. Harmless if
    /// repeated.
    pub async fn end_run(&self, disk: DiskId, run: RunId) {
        let driver = self.shared.slot(disk).and_then(|slot| slot.driver.borrow().clone());
        let refuse = || driver.into_iter().for_each(|driver| driver.event(Event::EndRun(run)));
        self.shared.exports.end(disk, run, refuse).await;
    }

    /// Brings a disk whose run has ended to its orderly end (protocol, 5.7), before it is disowned.
    ///
    /// # Errors
    /// [`KeeperError::Late`]: not within that time; it may still happen.
    pub async fn release(&self, disk: DiskId, within: Duration) -> Result<(), KeeperError> {
        if let Some(found) = self.drbd.disk(disk) {
            let run = views::find(&self.state(), disk).and_then(|(_, mirror)| mirror.run);
            return found.release(run, within).await;
        }
        let ask = |slot: &Slot, driver: &Driver| {
            // What was told of an earlier time does not answer this.
            slot.progress.send_modify(|progress| progress.released = false);
            driver.event(Event::Release);
        };
        // A replica that is ahead of the log does not listen before its promotion.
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
            // Nothing is there to bring to an end. For the members it is as if this node had died.
            () = self.given_up(disk) => Ok(()),
            released = self.wait(disk, "released", within, ask, |progress| progress.released) => released.map(drop),
            never = again => never,
        }
    }
}
