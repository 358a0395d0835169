//! Executes the daemon's calls.

use std::sync::Arc;

use mirror::manager::{NewReplica, ReplicaManager, ReplicaManagerError};
use model::{DiskId, RunId, SnapshotId};
use nbd::device::Device;
use serde::Serialize;
use serde_json::Value;
use tokio::net::UnixStream;

use super::Server;
use crate::wire::{Call, EXPORT};
use crate::{Error, Result};

impl Server {
    pub(super) async fn call(self: &Arc<Self>, manager: &Arc<ReplicaManager>, call: Call) -> Result<Value> {
        let (Call::Create(NewReplica { disk, .. })
        | Call::CreateIn { new: NewReplica { disk, .. }, .. }
        | Call::MoveReplica { disk, .. }
        | Call::RemoveCopy { disk, .. }
        | Call::Remove { disk, .. }
        | Call::Grow { disk, .. }) = call
        else {
            return self.execute(manager, call).await;
        };
        // Work on files can't be cancelled, so its repetition by the next daemon must wait for it.
        let lock = {
            let mut locks = self.file_locks.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(disk).or_default())
        };
        let (turn, server, manager) = (lock.lock_owned().await, Arc::clone(self), Arc::clone(manager));
        let work = tokio::spawn(async move {
            let _turn = turn;
            server.execute(&manager, call).await
        });
        work.await.map_err(Error::of)?
    }

    async fn execute(&self, manager: &Arc<ReplicaManager>, call: Call) -> Result<Value> {
        let sessions = self.sessions(manager);
        match call {
            Call::Create(new) => reply(manager.create(new).await),
            Call::CreateIn { new, root } => reply(manager.create_in(new, root).await),
            Call::MoveReplica { disk, replica, to, finish } => {
                reply(manager.move_replica(disk, replica, to, finish).await)
            }
            Call::RemoveCopy { disk, replica, root } => reply(manager.remove_copy(disk, replica, root).await),
            Call::CreateInKernel { disk, replica, device } => reply(manager.create_in_kernel(disk, replica, &device)),
            Call::Remove { disk, replica } => reply(manager.remove(disk, replica).await),
            Call::Grow { disk, size } => reply(manager.grow(disk, size).await),
            Call::AddTrailer { disk } => reply(manager.add_trailer(disk).await),
            Call::Has { disk, replica } => reply(manager.has(disk, replica).await),
            Call::DeviceOf { disk, replica } => reply(manager.device_of(disk, replica).await),
            Call::Size { disk } => reply(manager.size(disk).await),
            Call::HasHoles { disk, run } => reply(Ok(device(manager, disk, run).await?.has_holes().await)),
            Call::Serving { disk, run, within } => reply(manager.serving(disk, run, within).await),
            Call::Admits { disk, run, within } => reply(manager.admits(disk, run, within).await),
            Call::Standby { disk, run } => reply(manager.standby(disk, run).await),
            Call::KernelDevice { disk, run, standby, within } => {
                reply(manager.kernel_device(disk, run, standby, within).await)
            }
            Call::Quiesce { disk, migration, within } => {
                reply(manager.quiesce(disk, migration, within).await.map(drop))
            }
            Call::Resume { disk, migration } => reply(manager.resume(disk, migration).await),
            Call::EndRun { disk, run, release_within } => {
                manager.end_run(disk, run).await;
                // A disk that was disowned meanwhile is already released, and a late call must not release a later run's.
                match release_within.filter(|_| manager.is_primary(disk, run)) {
                    Some(within) => reply(manager.release(disk, within).await),
                    None => reply(Ok(())),
                }
            }
            Call::WaitAllStrict { within } => reply(manager.wait_all_strict(within).await),
            Call::RecordStarts { within } => reply(Ok(manager.record_starts(within).await)),
            Call::Verify { disk, repair } => reply(manager.verify(disk, repair).await),
            Call::RepairFrom { disk, node } => reply(manager.repair_from(disk, node).await),
            Call::SelfRepair { disk, nodes } => reply(manager.self_repair(disk, nodes).await),
            Call::DiscardDivergedInKernel { disk } => reply(manager.discard_diverged_in_kernel(disk)),
            Call::Digests { disk, chunk } => reply(manager.digests(disk, chunk).await),
            Call::Cut { snapshot, disks, run } => {
                reply(Ok(sessions.cut(snapshot, disks, run).await.map_err(Error::of)?))
            }
            Call::SnapshotExport { disk, snapshot } => reply(manager.snapshot_export(disk, snapshot).await),
            Call::SnapshotAllocated { disk, snapshot, offset, len } => {
                reply(manager.snapshot_allocated(disk, snapshot, offset, len).await)
            }
            Call::SnapshotChanges { disk, snapshot, since, offset, len } => {
                reply(manager.snapshot_changes(disk, snapshot, since, offset, len).await)
            }
            Call::LinkSnapshot { disk, snapshot, target, offset } => {
                reply(manager.link_snapshot(disk, snapshot, target, offset).await)
            }
            Call::SnapshotUsage { disk } => reply(manager.snapshot_usage(disk).await),
            Call::RollbackProgress { disk } => reply(Ok(manager.rollback_progress(disk))),
            Call::Status => reply(Ok(manager.status().await)),
            Call::StatusOf { disks } => reply(Ok(manager.status_of(&disks).await)),
            Call::Stranded => reply(Ok(manager.stranded().await)),
            Call::FtBegin { session } => sessions.begin(session).map(|()| Value::Null).map_err(Error::of),
            Call::FtWait { session } => reply(Ok(sessions.wait(session).await)),
            Call::FtResume { session } => reply(Ok(sessions.resume(session).await)),
            Call::FtStatistics => reply(Ok(sessions.statistics())),
        }
    }
}

fn reply(result: std::result::Result<impl Serialize, ReplicaManagerError>) -> Result<Value> {
    serde_json::to_value(result.map_err(Error::of)?).map_err(Error::of)
}

async fn device(manager: &ReplicaManager, disk: DiskId, run: RunId) -> Result<Arc<dyn Device>> {
    // This waits until the replica is open.
    manager.size(disk).await.map_err(Error::of)?;
    manager.device(disk, run).map_err(Error::of)
}

/// Serves one disk by NBD until the client disconnects.
pub(super) async fn attach(manager: &ReplicaManager, disk: DiskId, run: RunId, stream: UnixStream) -> Result<()> {
    serve(device(manager, disk, run).await?, false, stream).await
}

/// Like [`attach`], for a snapshot of the disk.
pub(super) async fn attach_snapshot(
    manager: &ReplicaManager,
    disk: DiskId,
    snapshot: SnapshotId,
    stream: UnixStream,
) -> Result<()> {
    serve(manager.snapshot_device(disk, snapshot).await.map_err(Error::of)?, true, stream).await
}

async fn serve(device: Arc<dyn Device>, read_only: bool, stream: UnixStream) -> Result<()> {
    let exports = nbd::ExportTable::new();
    exports.insert(EXPORT, device, nbd::ExportOptions { read_only, run: None }).map_err(Error::of)?;
    nbd::serve_connection(stream, exports).await;
    Ok(())
}
