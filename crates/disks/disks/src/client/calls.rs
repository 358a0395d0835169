//! The calls that the daemon makes to the replica manager.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use mirror::manager::{Destination, Export, Holders, NewReplica, ReplicaStatus, Stranded};
use model::{DiskId, NodeId, ReplicaId, RunId, SnapshotId, Uuid};

use super::DiskClient;
use crate::Result;
use crate::wire::Call;

macro_rules! forward {
    ($($variant:ident: fn $name:ident($($argument:ident: $type:ty),*) -> $reply:ty;)*) => {$(
        #[doc = concat!("See [`mirror::manager::ReplicaManager::", stringify!($name), "`].")]
        pub async fn $name(&self, $($argument: $type),*) -> Result<$reply> {
            self.call(Call::$variant { $($argument),* }).await
        }
    )*};
}

impl DiskClient {
    forward! {
        CreateIn: fn create_in(new: NewReplica, root: PathBuf) -> ();
        MoveReplica: fn move_replica(disk: DiskId, replica: ReplicaId, to: Destination, finish: bool) -> u64;
        RemoveCopy: fn remove_copy(disk: DiskId, replica: ReplicaId, root: PathBuf) -> Option<PathBuf>;
        CreateInKernel: fn create_in_kernel(disk: DiskId, replica: ReplicaId, device: PathBuf) -> ();
        Remove: fn remove(disk: DiskId, replica: ReplicaId) -> ();
        Grow: fn grow(disk: DiskId, size: u64) -> ();
        AddTrailer: fn add_trailer(disk: DiskId) -> u64;
        Has: fn has(disk: DiskId, replica: ReplicaId) -> bool;
        DeviceOf: fn device_of(disk: DiskId, replica: ReplicaId) -> Option<PathBuf>;
        Size: fn size(disk: DiskId) -> u64;
        Serving: fn serving(disk: DiskId, run: RunId, within: Duration) -> Export;
        Admits: fn admits(disk: DiskId, run: RunId, within: Duration) -> ();
        Standby: fn standby(disk: DiskId, run: RunId) -> Export;
        KernelDevice: fn kernel_device(disk: DiskId, run: RunId, standby: bool, within: Duration) -> PathBuf;
        Quiesce: fn quiesce(disk: DiskId, migration: Uuid, within: Duration) -> ();
        Resume: fn resume(disk: DiskId, migration: Uuid) -> ();
        WaitAllStrict: fn wait_all_strict(within: Duration) -> ();
        RecordStarts: fn record_starts(within: Duration) -> bool;
        Verify: fn verify(disk: DiskId, repair: bool) -> ();
        RepairFrom: fn repair_from(disk: DiskId, node: NodeId) -> ();
        SelfRepair: fn self_repair(disk: DiskId, nodes: Vec<NodeId>) -> ();
        DiscardDivergedInKernel: fn discard_diverged_in_kernel(disk: DiskId) -> ();
        Digests: fn digests(disk: DiskId, chunk: u64) -> Vec<String>;
        Cut: fn cut(snapshot: SnapshotId, disks: Vec<DiskId>, run: RunId) -> Holders;
        SnapshotExport: fn snapshot_export(disk: DiskId, snapshot: SnapshotId) -> Export;
        SnapshotAllocated: fn snapshot_allocated(disk: DiskId, snapshot: SnapshotId, offset: u64, len: u64)
            -> Vec<(u64, u64)>;
        SnapshotChanges: fn snapshot_changes(disk: DiskId, snapshot: SnapshotId, since: SnapshotId, offset: u64, len: u64)
            -> Option<Vec<(u64, u64)>>;
        LinkSnapshot: fn link_snapshot(disk: DiskId, snapshot: SnapshotId, target: PathBuf, offset: u64) -> u64;
        SnapshotUsage: fn snapshot_usage(disk: DiskId) -> BTreeMap<SnapshotId, u64>;
        RollbackProgress: fn rollback_progress(disk: DiskId) -> Option<(u64, u64)>;
        Status: fn status() -> Vec<ReplicaStatus>;
        StatusOf: fn status_of(disks: BTreeSet<DiskId>) -> Vec<ReplicaStatus>;
        Stranded: fn stranded() -> Vec<(RunId, Stranded)>;
    }

    /// See [`mirror::manager::ReplicaManager::create`].
    pub async fn create(&self, new: NewReplica) -> Result<()> {
        self.call(Call::Create(new)).await
    }

    /// Permanently disconnects a run from a disk. With a timeout, also releases the disk if it still serves that run.
    pub async fn end_run(&self, disk: DiskId, run: RunId, release_within: Option<Duration>) -> Result<()> {
        self.shared.ended.lock().entry(disk).and_modify(|last| *last = run.max(*last)).or_insert(run);
        self.call(Call::EndRun { disk, run, release_within }).await
    }
}
