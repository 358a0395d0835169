//! The NBD exports of a node's disks, one per disk and run.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use model::{DiskId, RunId};
use parking_lot::Mutex;

use super::ReplicaManagerError;
use nbd::device::Device;
use nbd::{ExportError, ExportOptions, ExportTable, RunOfProcess};

/// What a hypervisor needs to use a disk.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Export {
    /// A unix socket on which an NBD server listens.
    pub socket: PathBuf,
    /// Name of the export.
    pub name: String,
}

/// The exports, and the runs that have ended. An export's name contains its run, so the hypervisor of an old run can
/// never reach the disk (W1).
pub(super) struct Exports {
    pub table: ExportTable,
    socket: PathBuf,
    /// The last run that ended, per disk. Run IDs increase.
    ended: Mutex<BTreeMap<DiskId, RunId>>,
}

impl Exports {
    pub fn new(socket: PathBuf, runs: RunOfProcess) -> Self {
        Self { table: ExportTable::for_guests(runs), socket, ended: Mutex::default() }
    }

    pub fn export(&self, disk: DiskId, run: RunId) -> Export {
        Export { socket: self.socket.clone(), name: name(disk, run) }
    }

    /// Exports a disk to a run, unless the run has ended.
    pub fn offer(&self, disk: DiskId, run: RunId, device: Arc<dyn Device>) -> Result<(), ReplicaManagerError> {
        let ended = self.ended.lock();
        if ended.get(&disk).is_some_and(|last| run <= *last) {
            return Ok(());
        }
        match self.table.insert(name(disk, run), device, ExportOptions { read_only: false, run: Some(run) }) {
            Ok(()) | Err(ExportError::Exists { .. }) => Ok(()),
            Err(source) => Err(ReplicaManagerError::Export { disk, source }),
        }
    }

    /// Permanently removes a run's export and disconnects its hypervisor. `refuse` must reject the run's pending
    /// requests.
    pub async fn end(&self, disk: DiskId, run: RunId, refuse: impl FnOnce()) {
        let removed = {
            let mut ended = self.ended.lock();
            let last = ended.entry(disk).or_insert(run);
            *last = run.max(*last);
            self.table.remove(&name(disk, run))
        };
        refuse();
        if let Some(removed) = removed {
            removed.end().await;
        }
    }

    /// Removes all exports of a disk whose replica was closed. Hypervisors reconnect when it is back.
    pub fn withdraw(&self, disk: DiskId) {
        let prefix = format!("{disk}-");
        self.table.remove_where(|name| name.starts_with(&prefix));
    }
}

pub(super) fn name(disk: DiskId, run: RunId) -> String {
    format!("{disk}-{run}")
}
