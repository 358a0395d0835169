//! Snapshots as read-only NBD exports, with their changes as dirty bitmaps.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use model::snapshot::{Keeps, Purpose};
use model::{DiskId, Mirror, NodeId, SnapshotId, State};
use nbd::ExportOptions;
use nbd::device::{Device, DirtyBitmap, Extent, IoRefusal};
use tokio::sync::{Semaphore, watch};

use super::{CutTask, Shared, views};
use crate::backing::{Backing, BackingError};
use crate::driver::{Chain, Driver, extents};
use crate::pacing::{Pacer, SMALL_TRANSFER};
use crate::wire::{Content, Range};

/// Maximum reads in flight per export. They share the replica's blocking threads with the guest.
const MAX_READS: usize = 4;

/// Returns the name of the NBD export of one disk of a snapshot.
pub fn snapshot_export_name(disk: DiskId, snapshot: SnapshotId) -> String {
    format!("snapshot-{snapshot}-{disk}")
}

/// Returns the backing of a replica, if that is open. Holding it keeps the files locked.
pub(super) async fn backing(drivers: &watch::Receiver<Option<Driver>>) -> Option<Backing> {
    let driver = drivers.borrow().clone()?;
    driver.backing().await
}

/// A cut that the state lists as held by this node.
#[derive(Clone, Copy)]
pub(super) struct Held {
    pub id: SnapshotId,
    /// The disk's size at the cut, in bytes.
    pub size: u64,
    pub has_data: bool,
}

impl Held {
    pub fn of(mirror: &Mirror, id: SnapshotId, node: NodeId) -> Option<Self> {
        let cut = mirror.cuts.get(&id).filter(|_| mirror.holds(id, node))?;
        Some(Self { id, size: cut.size_mib << 20, has_data: cut.keeps != Keeps::Changes })
    }

    /// Returns parts of a range that include all in which this cut differs from `since` (C7).
    pub fn changes(self, backing: &Backing, since: Held, range: Range) -> Result<Vec<Range>, BackingError> {
        let mut changed = backing.changed_between(since.id, self.id, range)?;
        let grown = since.size.max(range.offset);
        changed.insert_range(Range::new(grown, range.end().saturating_sub(grown)));
        Ok(changed.runs(range))
    }
}

/// One disk of a snapshot.
pub(super) struct SnapshotDevice {
    drivers: watch::Receiver<Option<Driver>>,
    states: watch::Receiver<Arc<State>>,
    node: NodeId,
    disk: DiskId,
    cut: Held,
    reads: Semaphore,
    pacer: Pacer,
}

impl SnapshotDevice {
    pub fn new(shared: &Shared, drivers: watch::Receiver<Option<Driver>>, disk: DiskId, cut: Held) -> Arc<Self> {
        let (states, node) = (shared.authority.watch(), shared.config.node);
        let pacer = shared.pacer.for_disk(disk);
        Arc::new(Self { drivers, states, node, disk, cut, reads: Semaphore::new(MAX_READS), pacer })
    }

    async fn read_range(&self, range: Range) -> Result<Bytes, IoRefusal> {
        // This comes first, because the backing keeps the files locked.
        self.pacer.wait().await;
        let backing = backing(&self.drivers).await.ok_or(IoRefusal::Closing)?;
        match backing.read_cut(self.cut.id, range).await.map_err(refusal)? {
            Content::Data(data) => Ok(data),
            Content::Zeroes => Ok(Bytes::from(vec![0; range.len as usize])),
        }
    }

    /// Exports the device, unless that has been done.
    pub fn offer(self: Arc<Self>, shared: &Shared) -> String {
        let name = snapshot_export_name(self.disk, self.cut.id);
        drop(shared.exports.table.insert(name.clone(), self, ExportOptions { read_only: true, run: None }));
        name
    }
}

fn refusal(error: BackingError) -> IoRefusal {
    tracing::warn!(error = %Chain(&error), "cannot read a snapshot");
    if matches!(error, BackingError::Released { .. }) { IoRefusal::Range } else { IoRefusal::BackingFailed }
}

#[async_trait]
impl Device for SnapshotDevice {
    fn size(&self) -> u64 {
        self.cut.size
    }

    fn multi_conn(&self) -> bool {
        true
    }

    fn accepts_releases(&self) -> bool {
        let state = self.states.borrow();
        state.snapshots.get(&self.cut.id).is_some_and(|snapshot| snapshot.purpose == Purpose::Backup)
    }

    async fn read(&self, offset: u64, len: u32) -> Result<Bytes, IoRefusal> {
        let range = Range::new(offset, len.into());
        if !self.pacer.wants_small_transfers() {
            let _permit = self.reads.acquire().await;
            return self.read_range(range).await;
        }
        let _permits = self.reads.acquire_many(MAX_READS as u32).await;
        let mut data = Vec::with_capacity(len as usize);
        for piece in range.pieces(SMALL_TRANSFER) {
            data.extend_from_slice(&self.read_range(piece).await?);
        }
        Ok(data.into())
    }

    async fn write(&self, _: u64, _: Bytes, _: bool) -> Result<(), IoRefusal> {
        Err(IoRefusal::ReadOnly)
    }

    async fn flush(&self) -> Result<(), IoRefusal> {
        Ok(())
    }

    async fn trim(&self, offset: u64, len: u64, _: bool) -> Result<(), IoRefusal> {
        if !self.accepts_releases() {
            return Err(IoRefusal::ReadOnly);
        }
        let backing = backing(&self.drivers).await.ok_or(IoRefusal::Closing)?;
        backing.release_cut_everywhere(self.cut.id, Range::new(offset, len)).await.map_err(refusal)
    }

    async fn write_zeroes(&self, _: u64, _: u64, _: bool, _: bool) -> Result<(), IoRefusal> {
        Err(IoRefusal::ReadOnly)
    }

    async fn map(&self, offset: u64, len: u64) -> Result<Vec<Extent>, IoRefusal> {
        let (backing, range) = (backing(&self.drivers).await.ok_or(IoRefusal::Closing)?, Range::new(offset, len));
        Ok(extents(range, &backing.cut_allocated(self.cut.id, range).await.map_err(refusal)?))
    }

    /// One for each cut that this replica holds, named by its ID and by each of its baselines.
    async fn dirty_bitmaps(&self) -> Vec<(String, Arc<dyn DirtyBitmap>)> {
        let (Some(backing), state) = (backing(&self.drivers).await, self.states.borrow().clone()) else {
            return Vec::new();
        };
        let Some((_, mirror)) = views::find(&state, self.disk) else { return Vec::new() };
        let by_id = mirror.cuts.keys().map(|id| (id.to_string(), *id));
        // A baseline's name must not stand for the ID of another cut.
        let is_id = |name: &str| mirror.cuts.keys().any(|id| id.to_string() == name);
        let by_name = mirror.baselines.iter().filter(|(name, _)| !is_id(name)).map(|(name, id)| (name.clone(), *id));
        let bitmap = |(name, id)| {
            let since = Held::of(mirror, id, self.node)
                .filter(|_| mirror.tracks(id) && backing.check_cut(id, false).is_ok())?;
            let changes: Arc<dyn DirtyBitmap> =
                Arc::new(Changes { drivers: self.drivers.clone(), cut: self.cut, since });
            Some((name, changes))
        };
        by_name.chain(by_id).filter_map(bitmap).collect()
    }
}

/// The differences between two cuts.
struct Changes {
    drivers: watch::Receiver<Option<Driver>>,
    cut: Held,
    since: Held,
}

#[async_trait]
impl DirtyBitmap for Changes {
    async fn map(&self, offset: u64, len: u64) -> Result<Vec<Extent>, IoRefusal> {
        let (backing, range) = (backing(&self.drivers).await.ok_or(IoRefusal::Closing)?, Range::new(offset, len));
        // If tracking has been lost since the client connected, everything may have changed.
        Ok(extents(range, &self.cut.changes(&backing, self.since, range).unwrap_or_else(|_| vec![range])))
    }
}

impl CutTask<'_> {
    /// Exports exactly the snapshots that this replica holds in the disk's record.
    pub(super) fn export(&self, mirror: Option<&Mirror>) {
        let (table, node) = (&self.shared.exports.table, self.shared.config.node);
        let held = mirror.iter().flat_map(|mirror| mirror.cuts.keys().filter_map(|id| Held::of(mirror, *id, node)));
        let offer = |cut| SnapshotDevice::new(self.shared, self.drivers.clone(), self.disk, cut).offer(self.shared);
        let wanted: Vec<String> = held.filter(|cut| cut.has_data).map(offer).collect();
        let suffix = format!("-{}", self.disk);
        table.remove_where(|name| name.ends_with(&suffix) && !wanted.iter().any(|it| it == name));
    }
}

impl Drop for CutTask<'_> {
    fn drop(&mut self) {
        self.export(None);
    }
}
