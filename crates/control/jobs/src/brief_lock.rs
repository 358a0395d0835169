//! Locks that an operation holds for a part of its time, in addition to those of its opcode.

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
    /// Locks an instance and its guest until the result is dropped. What the opcode holds anyway stays locked.
    ///
    /// It does not queue behind waiting jobs, which may be waiting for this one. No deadlock can arise as long as the
    /// instance's holders don't wait like this for a lock of the caller. The guest comes last, so that a restart is not
    /// held up while the instance is awaited.
    pub(crate) async fn lock_briefly(&self, instance: &str) -> Result<Vec<BriefLock>, Halt> {
        let mut added = Vec::new();
        for lock in [Lock::Instance(instance.to_owned()), Lock::Guest(instance.to_owned())] {
            added.extend(self.hold_briefly(lock).await?);
        }
        Ok(added)
    }

    /// Like [`Self::lock_briefly`], for one lock of any kind.
    pub(crate) async fn hold_briefly(&self, lock: Lock) -> Result<Option<BriefLock>, Halt> {
        let is_added = self.add_lock(&lock).await?;
        Ok(is_added.then(|| BriefLock { locks: Arc::clone(self.locks()), job: self.job(), lock }))
    }

    /// Lets other jobs [lock an instance briefly](Self::lock_briefly) that this one has locked, until it does so itself.
    pub(crate) fn lend(&self, instance: &str) {
        for lock in [Lock::Instance(instance.to_owned()), Lock::Guest(instance.to_owned())] {
            self.locks().lock().table.lend(self.job(), lock);
        }
    }

    /// Waits for a restart that is in progress, and excludes others until the opcode ends. An opcode calls it before
    /// the steps of [`ControlsFrom`](protocol::op::OnFailure::ControlsFrom).
    pub(crate) async fn lock_guest(&self, instance: &str) -> Result<(), Halt> {
        self.add_lock(&Lock::Guest(instance.to_owned())).await.map(drop)
    }

    /// Waits until no other job holds a lock, and acquires it exclusively. Returns `false` if the opcode has it anyway.
    async fn add_lock(&self, lock: &Lock) -> Result<bool, Halt> {
        let (locks, job) = (self.locks(), self.job());
        let is_own = locks.lock().table.holds(job, lock);
        while !locks.lock().table.try_add(job, lock) {
            self.unless_killed(self.world().sleep(RETRY_INTERVAL)).await?;
        }
        Ok(!is_own)
    }
}
