//! What can be wrong with a disk, besides that it has no power.

use std::fmt;
use std::io;
use std::time::Duration;

use nix::errno::Errno;
use parking_lot::{Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard};
use serde::{Deserialize, Serialize};

use super::disk::Purpose;

/// What is wrong with one kind of a disk's operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFault {
    /// Each takes that much longer. Up to eight are under way at a time.
    Slow(Duration),
    /// Each fails: an I/O error (EIO).
    Fails,
}

/// What is wrong with a disk. By default nothing is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFaults {
    /// Reads.
    pub read: Option<DiskFault>,
    /// Writes, and whatever else changes the content of a file.
    pub write: Option<DiskFault>,
    /// Syncs, of files and of directories.
    pub sync: Option<DiskFault>,
    /// There is no space left (ENOSPC), also when something is removed. What has its space can still be written.
    pub full: bool,
    /// Only the replicas of mirrored disks are hit, as if they had a disk of their own. Else the log and everything else are
    /// too, and a node can't do without those.
    pub only_replicas: bool,
}

impl DiskFaults {
    /// What of them hits a file.
    fn hit(self, purpose: Purpose) -> DiskFaults {
        if self.only_replicas && purpose == Purpose::Other { DiskFaults::default() } else { self }
    }
}

impl fmt::Display for DiskFaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [("reads", self.read), ("writes", self.write), ("syncs", self.sync)];
        let mut said: Vec<String> = kinds
            .into_iter()
            .filter_map(|(kind, fault)| match fault? {
                DiskFault::Slow(by) => Some(format!("{kind} take {by:?} longer")),
                DiskFault::Fails => Some(format!("{kind} fail")),
            })
            .collect();
        if self.full {
            said.push("full".to_owned());
        }
        if said.is_empty() {
            return f.write_str("ok");
        }
        f.write_str(if self.only_replicas { "replicas: " } else { "" })?;
        f.write_str(&said.join(", "))
    }
}

/// Picks the kind of an operation.
pub(super) type Kind = fn(&DiskFaults) -> Option<DiskFault>;

/// Held while an operation is carried out.
pub(super) type Running<'a> = RwLockReadGuard<'a, ()>;

/// How a disk is at the moment.
#[derive(Debug)]
pub(super) struct Condition {
    now: Mutex<Now>,
    changed: Condvar,
    /// Held by each operation while it is carried out.
    running: RwLock<()>,
}

#[derive(Debug)]
struct Now {
    power: bool,
    faults: DiskFaults,
}

impl Condition {
    pub fn new(faults: DiskFaults) -> Condition {
        Condition { now: Mutex::new(Now { power: true, faults }), changed: Condvar::new(), running: RwLock::default() }
    }

    /// Lets an operation on a file begin after as long as it has to wait, unless it is to fail.
    pub fn begin(&self, kind: Kind, purpose: Purpose) -> io::Result<Running<'_>> {
        let fault = |now: &Now| kind(&now.faults.hit(purpose));
        let mut now = self.now();
        let first = fault(&now);
        if let Some(DiskFault::Slow(by)) = first {
            // A loss of power, or another fault, is not to wait for the end of this one.
            let lasts = |now: &mut Now| now.power && fault(now) == first;
            self.changed.wait_while_for(&mut now, lasts, by);
        }
        drop(now);
        let running = self.running.read();
        let now = self.now();
        if now.power && fault(&now) != Some(DiskFault::Fails) { Ok(running) } else { Err(Errno::EIO.into()) }
    }

    /// Whether there is no space left for what a file needs more.
    pub fn is_full(&self, purpose: Purpose) -> bool {
        self.now().faults.hit(purpose).full
    }

    pub fn set(&self, faults: DiskFaults) {
        self.now().faults = faults;
        self.changed.notify_all();
    }

    /// From now on every operation fails at once, and none is under way while `then` runs.
    pub fn power_off<T>(&self, then: impl FnOnce() -> T) -> T {
        self.now().power = false;
        self.changed.notify_all();
        let _alone = self.running.write();
        then()
    }

    fn now(&self) -> MutexGuard<'_, Now> {
        self.now.lock()
    }
}
