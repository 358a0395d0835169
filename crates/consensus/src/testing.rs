//! A simulated disk that may lose any unsynced sector in a crash.

use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use redb::StorageBackend;

/// The atomic unit of a write, in bytes.
const SECTOR: usize = 512;

#[derive(Debug, Default)]
struct Medium {
    /// The content that is sure to survive a crash.
    durable: Vec<u8>,
    /// The content that reads return.
    cached: Vec<u8>,
    /// Sectors written since the last sync.
    dirty: std::collections::BTreeSet<usize>,
    /// Counts crashes and restarts, each of which invalidates the open handles.
    life: u64,
}

/// A simulated disk, which outlives its node's crashes.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<Medium>>);

/// An open handle to a disk.
#[derive(Debug)]
pub struct Handle {
    disk: Disk,
    life: u64,
}

impl Disk {
    fn medium(&self) -> MutexGuard<'_, Medium> {
        self.0.lock()
    }

    /// Opens the disk until the next crash or restart.
    pub fn open(&self) -> Handle {
        Handle { disk: self.clone(), life: self.medium().life }
    }

    /// Simulates a process restart: nothing is lost, but open handles stop working.
    pub fn restart(&self) {
        self.medium().life += 1;
    }

    /// Simulates a power loss. `kept` decides for each unsynced sector whether it survives.
    pub fn crash(&self, mut kept: impl FnMut() -> bool) {
        let mut medium = self.medium();
        let medium = &mut *medium;
        medium.durable.resize(medium.cached.len(), 0);
        for sector in std::mem::take(&mut medium.dirty) {
            let range = sector * SECTOR..((sector + 1) * SECTOR).min(medium.cached.len());
            if !range.is_empty() && kept() {
                medium.durable[range.clone()].copy_from_slice(&medium.cached[range]);
            }
        }
        medium.cached.clone_from(&medium.durable);
        medium.life += 1;
    }
}

impl Handle {
    fn medium(&self) -> io::Result<MutexGuard<'_, Medium>> {
        let medium = self.disk.medium();
        if medium.life != self.life {
            return Err(io::Error::other("the power has failed"));
        }
        Ok(medium)
    }
}

impl StorageBackend for Handle {
    fn len(&self) -> io::Result<u64> {
        Ok(self.medium()?.cached.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let medium = self.medium()?;
        let from = offset as usize;
        let data = medium.cached.get(from..from + out.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        out.copy_from_slice(data);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.medium()?.cached.resize(len as usize, 0);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut medium = self.medium()?;
        let medium = &mut *medium;
        medium.durable.resize(medium.cached.len(), 0);
        for sector in std::mem::take(&mut medium.dirty) {
            let range = sector * SECTOR..((sector + 1) * SECTOR).min(medium.cached.len());
            if !range.is_empty() {
                medium.durable[range.clone()].copy_from_slice(&medium.cached[range]);
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut medium = self.medium()?;
        let from = offset as usize;
        medium.cached.get_mut(from..from + data.len()).ok_or(io::ErrorKind::UnexpectedEof)?.copy_from_slice(data);
        medium.dirty.extend(from / SECTOR..(from + data.len()).div_ceil(SECTOR));
        Ok(())
    }
}
