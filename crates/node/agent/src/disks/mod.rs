//! The disks on this node: files, volumes, replicas and RBD images.
//!
//! It owns the connection to the disk process, the mirrored disks that are exposed as files, and the claims of copies. It
//! also owns the records of captures, because opening a disk must fail the captures that read it in place. It knows runs,
//! which are the right to write, but no VMs.

mod allocations;
pub(crate) mod captures;
pub(crate) mod checks;
mod driver;
pub(crate) mod endpoint;
pub(crate) mod exports;
mod file;
mod fuse;
mod links;
mod mirrored;
mod operations;
mod orphans;
mod plain;
mod pool_drives;
pub(crate) mod pools;
mod rbd;
mod relocation;
mod replicas;
pub(crate) mod scratch;
mod snapshots;
pub(crate) mod stalls;
pub(crate) mod thin;
mod volumes;
pub(crate) mod writers;
mod zeroing;

use std::collections::BTreeMap;
use std::sync::Arc;

use disks::DiskClient;
use parking_lot::Mutex;
use protocol::Failure;
use protocol::agent::DiskRef;
use storage::DiskSpec;

use self::captures::CaptureRecords;
use self::fuse::Attached;
pub(crate) use self::operations::{Exporting, MIB, in_kernel, serve_timeout};
pub(crate) use self::volumes::{make_room_for_trailers, physical_volumes};
use self::writers::Writers;
use crate::ceph::Ceph;
use crate::config::Config;

/// The disks of this node.
pub struct Disks {
    config: Arc<Config>,
    ceph: Arc<Ceph>,
    /// The replica manager in the disk process, while this node is in a cluster.
    replica_manager: Mutex<Option<Arc<DiskClient>>>,
    attached: tokio::sync::Mutex<Attached>,
    move_locks: Mutex<BTreeMap<model::DiskId, Arc<tokio::sync::Mutex<()>>>>,
    writers: Writers,
    capture_records: CaptureRecords,
    allocations: allocations::Allocations,
}

impl Disks {
    pub(crate) fn new(config: &Arc<Config>) -> Arc<Self> {
        Arc::new(Self {
            config: Arc::clone(config),
            ceph: Ceph::new(config),
            replica_manager: Default::default(),
            attached: Default::default(),
            move_locks: Default::default(),
            writers: Default::default(),
            capture_records: CaptureRecords::open(&config.run_dir),
            allocations: Default::default(),
        })
    }

    /// Sets or clears the replica manager when the node enters or leaves a cluster. Detaches disks exposed as files.
    pub async fn set_replica_manager(&self, replica_manager: Option<Arc<DiskClient>>) {
        self.attached.lock().await.clear();
        *self.replica_manager.lock() = replica_manager;
    }

    /// Has the counters of this node's replicas committed (protocol, B1). Returns whether that has happened in time.
    pub async fn record_starts(&self, within: std::time::Duration) -> bool {
        let Ok(manager) = self.replica_manager() else { return true };
        // Before that level, the disk process may be of a release that lacks this call.
        if manager.state().level < model::Level::REPLICA_TRAILERS {
            return true;
        }
        matches!(tokio::time::timeout(within, manager.record_starts(within)).await, Ok(Ok(true)))
    }

    pub(crate) fn replica_manager(&self) -> Result<Arc<DiskClient>, Failure> {
        let replica_manager = self.replica_manager.lock().clone();
        replica_manager.ok_or_else(|| Failure::failed("this node has no mirrored disks: it is not in a cluster"))
    }

    pub(crate) fn ceph(&self) -> &Arc<Ceph> {
        &self.ceph
    }

    pub(crate) fn writers(&self) -> &Writers {
        &self.writers
    }

    pub(crate) fn capture_records(&self) -> &CaptureRecords {
        &self.capture_records
    }
}

/// Returns an unmirrored disk as the crate `storage` knows it.
pub(crate) fn spec_of(disk: &DiskRef) -> DiskSpec {
    DiskSpec {
        instance: disk.instance.clone(),
        index: disk.index,
        id: disk.disk.id,
        size_mib: disk.disk.size_mib,
        dir: disk.file_storage_dir.clone().into(),
        stripes: disk.stripes,
        adopt: disk.adopt.clone(),
    }
}
