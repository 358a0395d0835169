//! A lock that an operation holds for a part of its time, in addition to those of its opcode.

use std::sync::Arc;
use std::time::Duration;

use model::JobId;
use parking_lot::Mutex;

use crate::context::{Context, Halt};
use crate::locks::Lock;
use crate::runner::Locks;

/// Interval between attempts to acquire the lock.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Releases the lock when it is dropped.
pub(crate) struct BriefLock {
    locks: Arc<Mutex<Locks>>,
    job: JobId,
    lock: Lock,
}

impl Drop for BriefLock {
    fn drop(&mut self) {
        let mut locks = self.locks.lock();
        let granted = locks.table.release_one(self.job, &self.lock);
        locks.wake(granted);
    }
}

impl Context {
    /// Waits until no other job holds a lock, and acquires it exclusively. `None` if the opcode has it anyway.
    ///
    /// It does not queue behind waiting jobs, which may be waiting for this one. No deadlock can arise as long as the
    /// holders of `lock` don't wait like this for a lock of the caller.
    pub(crate) async fn lock_briefly(&self, lock: Lock) -> Result<Option<BriefLock>, Halt> {
        let (locks, job) = (self.locks(), self.job());
        if locks.lock().table.holds(job, &lock) {
            return Ok(None);
        }
        while !locks.lock().table.try_add(job, &lock) {
            self.unless_killed(self.world().sleep(RETRY_INTERVAL)).await?;
        }
        Ok(Some(BriefLock { locks: Arc::clone(locks), job, lock }))
    }
}
