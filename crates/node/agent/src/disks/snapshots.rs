//! Snapshots of mirrored disks.

use std::collections::BTreeMap;

use model::pool::Pool;
use model::{DiskId, InstanceId, SnapshotId};
use protocol::Failure;
use protocol::agent::CaptureSource;

use super::Disks;
use super::operations::MIB;
use crate::to_failure;

impl Disks {
    pub(crate) async fn snapshot_source(&self, snapshot: SnapshotId, disk: DiskId) -> Result<CaptureSource, Failure> {
        if let Some(source) = self.ceph.snapshot_source(snapshot, disk).await? {
            return Ok(source);
        }
        let export = self.replica_manager()?.snapshot_export(disk, snapshot).await.map_err(to_failure)?;
        Ok(CaptureSource::Nbd { socket: export.socket.display().to_string(), export: export.name, bitmap: None })
    }

    /// See [`protocol::agent::Call::SnapshotUsage`].
    pub(crate) async fn snapshot_usage(&self, only: Option<InstanceId>) -> Result<BTreeMap<SnapshotId, u64>, Failure> {
        let manager = self.replica_manager()?;
        let (state, mut usage) = (manager.state(), BTreeMap::new());
        let holds_any = |mirror: &model::Mirror| mirror.cuts.keys().any(|id| mirror.holds(*id, manager.node()));
        let instances = state.instances.values().filter(|instance| only.is_none_or(|only| instance.id == only));
        let disks = instances.flat_map(|instance| &instance.disks);
        for disk in disks.filter(|disk| disk.mirror.as_ref().is_some_and(holds_any)) {
            for (snapshot, bytes) in manager.snapshot_usage(disk.id).await.map_err(to_failure)? {
                *usage.entry(snapshot).or_default() += bytes;
            }
        }
        Ok(usage)
    }

    /// See [`protocol::agent::Call::SnapshotSpace`].
    pub(crate) async fn snapshot_space_mib(&self, pool: Option<&Pool>) -> Result<u64, Failure> {
        let root = pool.map_or_else(|| self.config.replicas(), |pool| self.replica_root(pool));
        let bytes = mirror::backing::space_for_cuts(root).await.map_err(to_failure)?;
        Ok(bytes / MIB)
    }

    /// See [`protocol::agent::Call::MapSnapshot`].
    pub(crate) async fn map_snapshot(
        &self,
        snapshot: SnapshotId,
        disk: DiskId,
        (offset, len): (u64, u64),
        changed: bool,
    ) -> Result<Vec<(u64, u64)>, Failure> {
        let manager = self.replica_manager()?;
        if !changed {
            return manager.snapshot_allocated(disk, snapshot, offset, len).await.map_err(to_failure);
        }
        // The union of a cut's bitmap with itself (C7).
        let changes = manager.snapshot_changes(disk, snapshot, snapshot, offset, len).await.map_err(to_failure)?;
        Ok(changes.unwrap_or_else(|| vec![(offset, len)]))
    }

    /// See [`protocol::agent::Call::DigestSnapshot`].
    pub(crate) async fn digest_snapshot(
        &self,
        snapshot: SnapshotId,
        disk: DiskId,
        ranges: Vec<(u64, u64)>,
    ) -> Result<[u8; 32], Failure> {
        let device = self.replica_manager()?.snapshot_device(disk, snapshot).await.map_err(to_failure)?;
        let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
        for (offset, len) in ranges {
            let end = offset.saturating_add(len);
            for at in (offset..end).step_by(MIB as usize) {
                let unreadable = |why| Failure::failed(format!("the snapshot can't be read at offset {at}: {why}"));
                hash.update(&device.read(at, MIB.min(end - at) as u32).await.map_err(unreadable)?);
            }
        }
        <[u8; 32]>::try_from(hash.finish().as_ref()).map_err(to_failure)
    }

    /// See [`protocol::agent::Call::QueryRollback`].
    pub(crate) async fn rollback_left_mib(&self, disks: &[DiskId]) -> Result<u64, Failure> {
        let (manager, mut left) = (self.replica_manager()?, 0);
        for disk in disks {
            let (done, total) = manager.rollback_progress(*disk).await.map_err(to_failure)?.unwrap_or_default();
            left += total.saturating_sub(done);
        }
        Ok(left.div_ceil(MIB))
    }
}
