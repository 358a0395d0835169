//! Offloads work that grows with the cluster from the threads that carry heartbeats.
//!
//! Listing thousands of instances takes tenths of a second. A few such listings on the runtime's threads would silence
//! the master for longer than the election timeout.

use tokio::sync::Semaphore;

/// Maximum number of concurrent tasks, so that a read-only user cannot take all CPUs from the guests.
pub const MAX_CONCURRENT: usize = 2;

static PERMITS: Semaphore = Semaphore::const_new(MAX_CONCURRENT);

/// Runs `work` on a blocking thread once a permit is free. Its captured values are dropped there too, which can cost as
/// much as building them. A panic is propagated.
pub async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // The permit moves into the task, which keeps running if the caller is cancelled.
    let permit = PERMITS.acquire().await;
    fsutil::blocking(move || (work(), permit).0).await
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn the_permit_is_held_until_the_work_ends_even_if_the_caller_is_cancelled() {
        let (begin, begun) = oneshot::channel();
        let (end, ended) = mpsc::channel::<()>();
        let caller = tokio::spawn(offload(move || begin.send(()).map(|()| ended.recv())));
        // This runtime's only thread is not blocked.
        begun.await.unwrap();
        caller.abort();
        assert!(caller.await.unwrap_err().is_cancelled());
        assert_eq!(PERMITS.available_permits(), MAX_CONCURRENT - 1);
        drop(end);
        drop(PERMITS.acquire_many(MAX_CONCURRENT as u32).await.unwrap());
    }
}
