//! What jobs ask of a node: cutting the disks of an instance, and reading snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use model::{DiskId, Mirror, ReplicaId, RunId, SnapshotId, State};
use nbd::device::Device;

use super::export::{Held, SnapshotDevice};
use super::views;
use crate::backing::{Backing, ThinTarget};
use crate::driver::{Chain, Driver, Progress};
use crate::engine::Event;
use crate::manager::task::Slot;
use crate::manager::{Export, OPEN_TIMEOUT, ReplicaManager, ReplicaManagerError};
use crate::wire::Range;

/// Maximum length of a range whose map is asked for, in bytes.
const MAX_MAP_LEN: u64 = 16 << 30;

/// The replicas that hold a snapshot, for each disk.
pub type Holders = BTreeMap<DiskId, BTreeSet<ReplicaId>>;

type Result<T> = std::result::Result<T, ReplicaManagerError>;

fn failed(disk: DiskId, snapshot: SnapshotId, why: impl ToString) -> ReplicaManagerError {
    ReplicaManagerError::Snapshot { disk, snapshot, why: why.to_string() }
}

fn pairs(ranges: Vec<Range>) -> Vec<(u64, u64)> {
    ranges.into_iter().map(|range| (range.offset, range.len)).collect()
}

impl ReplicaManager {
    /// Finds something in a disk's record. Reads the state with a barrier if this node's copy lacks it.
    async fn find_in<T>(&self, disk: DiskId, find: impl Fn(&Mirror) -> Option<T>) -> Option<T> {
        let find = |state: &State| find(views::find(state, disk)?.1);
        match find(&self.state()) {
            Some(found) => Some(found),
            None => find(&*self.barrier_state().await?),
        }
    }

    /// Cuts disks that this node serves in `run`, all at one instant (C1), for a snapshot that has been begun. A repeated
    /// call returns the same holders, or fails: a snapshot is never taken at a second instant.
    pub async fn cut(&self, snapshot: SnapshotId, disks: Vec<DiskId>, run: RunId) -> Result<Holders> {
        let disks: BTreeSet<DiskId> = disks.into_iter().collect();
        let (mut slots, mut requests) = (Vec::<(Arc<Slot>, Driver)>::new(), Vec::new());
        for &disk in &disks {
            let cut = self.find_in(disk, |mirror| Some((mirror.cuts.get(&snapshot)?.clone(), mirror.ver))).await;
            let cut = cut.filter(|(cut, _)| cut.holders.is_empty());
            let (cut, version) = cut.ok_or_else(|| failed(disk, snapshot, "it has been taken or removed meanwhile"))?;
            requests.push(Event::Cut(snapshot, cut.keeps));
            self.admits(disk, run, OPEN_TIMEOUT).await?;
            let (slot, driver) = self.open_slot(disk, OPEN_TIMEOUT).await?;
            slot.catch_up(version).await;
            slots.push((slot, driver));
        }
        let Some((first, _)) = slots.first() else { return Ok(Holders::new()) };
        let mut last = first.last_cut.lock().await;
        if let Some((_, holders)) = last.as_ref().filter(|(id, _)| *id == snapshot) {
            return Ok(holders.clone());
        }
        for (slot, driver) in &slots {
            slot.progress.send_modify(|progress| progress.cut = None);
            driver.event(Event::Hold(snapshot, run));
        }
        // Any reply shows that a replica has handled the event. No disk may continue before all of them have.
        join_all(slots.iter().map(|(_, driver)| driver.backing())).await;
        slots.iter().zip(requests).for_each(|((_, driver), request)| driver.event(request));

        let within = Duration::from_millis(self.shared.config.engine.t_disk_ms);
        let confirmed = disks.iter().zip(&slots).map(|(&disk, (slot, _))| async move {
            let has_ended = |it: &Progress| it.cut.as_ref().is_some_and(|(id, _)| *id == snapshot);
            let mut progress = slot.progress.subscribe();
            let ended = progress.wait_for(|it| has_ended(it) || (it.serving.is_none() && it.quiesced.is_none()));
            let ended = tokio::time::timeout(within, ended).await.ok().and_then(|it| it.ok()?.cut.clone());
            match ended {
                Some((id, holders)) if id == snapshot && !holders.is_empty() => {
                    Ok((disk, holders.into_iter().collect()))
                }
                _ => Err(failed(disk, snapshot, "no replica has stored it; see the free space and the daemon log")),
            }
        });
        let holders: Holders = try_join_all(confirmed).await?.into_iter().collect();
        *last = Some((snapshot, holders.clone()));
        Ok(holders)
    }

    /// Returns a snapshot's cut, if this node holds it and can read it.
    async fn open_snapshot(&self, disk: DiskId, snapshot: SnapshotId) -> Result<(Arc<Slot>, Backing, Held)> {
        let held = self.find_in(disk, |mirror| Held::of(mirror, snapshot, self.node()).filter(|it| it.has_data)).await;
        let held = held.ok_or_else(|| failed(disk, snapshot, "this node does not hold it"))?;
        let (slot, driver) = self.open_slot(disk, OPEN_TIMEOUT).await?;
        let backing = driver.backing().await.ok_or_else(|| ReplicaManagerError::NotOpen { disk, why: None })?;
        backing
            .check_cut(snapshot, true)
            .map_err(|error| ReplicaManagerError::files("read", disk, slot.replica, error))?;
        Ok((slot, backing, held))
    }

    /// Returns one disk of a snapshot that this node holds. Reads fail once the snapshot is lost or removed.
    pub async fn snapshot_device(&self, disk: DiskId, snapshot: SnapshotId) -> Result<Arc<dyn Device>> {
        let (slot, _, held) = self.open_snapshot(disk, snapshot).await?;
        Ok(SnapshotDevice::new(&self.shared, slot.driver.clone(), disk, held))
    }

    /// Returns the NBD export of one disk of a snapshot that this node holds. A reader asks again when it is done, to
    /// learn whether the data has gone back meanwhile (B9).
    pub async fn snapshot_export(&self, disk: DiskId, snapshot: SnapshotId) -> Result<Export> {
        let (slot, backing, held) = self.open_snapshot(disk, snapshot).await?;
        backing.check_trailer().await.map_err(|error| ReplicaManagerError::files("read", disk, slot.replica, error))?;
        let name = SnapshotDevice::new(&self.shared, slot.driver.clone(), disk, held).offer(&self.shared);
        Ok(Export { socket: self.shared.config.run_dir.join(crate::manager::SOCKET), name })
    }

    /// Links one disk of a snapshot that this node holds into the file of a new disk, from `offset` on (C19). Returns how
    /// far it has got.
    pub async fn link_snapshot(&self, disk: DiskId, snapshot: SnapshotId, target: PathBuf, offset: u64) -> Result<u64> {
        let (_, backing, held) = self.open_snapshot(disk, snapshot).await?;
        let linked = async { backing.link_cut(snapshot, held.size, &ThinTarget::open(target).await?, offset).await };
        linked.await.map_err(|error| failed(disk, snapshot, Chain(&error)))
    }

    /// Like [`Self::open_snapshot`], for the map of a range, which is clipped to the snapshot.
    async fn open_range(&self, disk: DiskId, id: SnapshotId, offset: u64, len: u64) -> Result<(Backing, Held, Range)> {
        let (_, backing, held) = self.open_snapshot(disk, id).await?;
        let range = Range::new(offset, len.min(held.size.saturating_sub(offset)));
        if range.len == 0 || range.len > MAX_MAP_LEN {
            return Err(failed(
                disk,
                id,
                format!("{len} bytes at offset {offset} are outside it, or more than 16 GiB"),
            ));
        }
        Ok((backing, held, range))
    }

    /// Returns the parts of a range, as offset and length, outside of which a snapshot is zero.
    pub async fn snapshot_allocated(
        &self,
        disk: DiskId,
        snapshot: SnapshotId,
        offset: u64,
        len: u64,
    ) -> Result<Vec<(u64, u64)>> {
        let (backing, _, range) = self.open_range(disk, snapshot, offset, len).await?;
        let allocated = backing.cut_allocated(snapshot, range).await;
        allocated.map(pairs).map_err(|error| failed(disk, snapshot, error))
    }

    /// Returns the parts of a range, as offset and length, outside of which a snapshot equals `since`. `None` means that
    /// this node does not know them.
    pub async fn snapshot_changes(
        &self,
        disk: DiskId,
        snapshot: SnapshotId,
        since: SnapshotId,
        offset: u64,
        len: u64,
    ) -> Result<Option<Vec<(u64, u64)>>> {
        let (backing, held, range) = self.open_range(disk, snapshot, offset, len).await?;
        let since = self.find_in(disk, |mirror| Held::of(mirror, since, self.node())).await;
        Ok(since.and_then(|since| held.changes(&backing, since, range).ok()).map(pairs))
    }

    /// Returns how many bytes have changed since each cut of this node's replica. A snapshot needs at most that space.
    pub async fn snapshot_usage(&self, disk: DiskId) -> Result<BTreeMap<SnapshotId, u64>> {
        let (_, driver) = self.open_slot(disk, OPEN_TIMEOUT).await?;
        let backing = driver.backing().await.ok_or(ReplicaManagerError::NotOpen { disk, why: None })?;
        Ok(backing.cuts().into_keys().filter_map(|id| Some((id, backing.cut_usage(id).ok()?))).collect())
    }

    /// Returns the bytes that a rollback on this node has restored, and their total.
    pub fn rollback_progress(&self, disk: DiskId) -> Option<(u64, u64)> {
        self.shared.slot(disk)?.progress.borrow().rollback
    }

    /// Waits until a disk has no unfinished rollback.
    pub(in crate::manager) async fn rolled_back(&self, disk: DiskId, within: Duration) -> Result<()> {
        let is_done = |state: &State| views::find(state, disk).is_none_or(|(_, mirror)| mirror.rollback.is_none());
        let done = tokio::time::timeout(within, super::until(&self.shared, disk, is_done)).await;
        done.map_err(|_| ReplicaManagerError::TimedOut { disk, what: "rolled back to its snapshot", within, why: None })
    }
}
