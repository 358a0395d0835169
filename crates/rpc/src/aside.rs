//! Work that grows with the cluster, away from the threads that carry heartbeats.
//!
//! A listing of thousands of instances is made in tenths of a second. A few of them on the threads of the
//! runtime, and a master is not heard from for longer than its followers wait.

use tokio::sync::Semaphore;

/// How many are at work at once: whoever may only look at the cluster must not be able to take all cores from its guests.
pub const TURNS: usize = 2;

static FREE: Semaphore = Semaphore::const_new(TURNS);

/// Does `work` on a thread of its own, when it is its turn. What it owns is dropped there, which may take as long as it took
/// to make it.
///
/// # Panics
/// If `work` does.
pub async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // It goes with the work, which goes on if the caller does not.
    let turn = FREE.acquire().await;
    let done = tokio::task::spawn_blocking(move || (work(), turn).0);
    match done.await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime ends, and the caller with it.
        Err(Err(_)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_turn_lasts_as_long_as_the_work_also_if_nobody_waits_for_it() {
        let (begin, begun) = oneshot::channel();
        let (end, ended) = mpsc::channel::<()>();
        let caller = tokio::spawn(aside(move || begin.send(()).map(|()| ended.recv())));
        // This runtime has one thread, which is free.
        begun.await.unwrap();
        caller.abort();
        assert!(caller.await.unwrap_err().is_cancelled());
        assert_eq!(FREE.available_permits(), TURNS - 1);
        drop(end);
        drop(FREE.acquire_many(TURNS as u32).await.unwrap());
    }
}
