//! Short calls to file systems that may hang, such as a network mount whose server is gone.
//!
//! A thread in such a call can't be interrupted, so it is left behind. Until it returns, further calls for its path fail
//! at once, which bounds both the threads and the waiting.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

/// A file system counts as hung when a call has taken this long.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The path and the deadline of each call, for as long as its thread runs.
static CALLS: Mutex<Vec<Weak<(PathBuf, Instant)>>> = Mutex::new(Vec::new());

/// Runs `call`, which examines `path`, on another thread. Fails if the file system hangs.
pub async fn probe<T: Send + 'static>(
    path: &Path,
    call: impl FnOnce(&Path) -> T + Send + 'static,
) -> Result<T, String> {
    probe_within(CALL_TIMEOUT, path, call).await
}

/// Like [`probe`], for a call that may take up to `limit`.
pub async fn probe_within<T: Send + 'static>(
    limit: Duration,
    path: &Path,
    call: impl FnOnce(&Path) -> T + Send + 'static,
) -> Result<T, String> {
    let hung = || format!("its file system has not answered for {} s", limit.as_secs());
    let entry = Arc::new((path.to_owned(), Instant::now() + limit));
    {
        let mut calls = CALLS.lock();
        calls.retain(|call| call.strong_count() > 0);
        if calls.iter().filter_map(Weak::upgrade).any(|call| call.1 <= Instant::now() && path.starts_with(&call.0)) {
            return Err(hung());
        }
        calls.push(Arc::downgrade(&entry));
    }
    // Boxed, so that callers share tokio's code for the task.
    let thread = tokio::task::spawn_blocking(Box::new(move || call(&entry.0)) as Box<dyn FnOnce() -> T + Send>);
    timeout(limit, thread).await.map_err(|_| hung())?.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hung_call_holds_one_thread_and_affects_only_its_path() {
        let (release, hang) = std::sync::mpsc::channel::<()>();
        let why = probe("/hung".as_ref(), move |_| hang.recv()).await.unwrap_err();
        assert_eq!(probe("/hung/disk".as_ref(), |_| ()).await, Err(why));
        assert_eq!(probe("/other".as_ref(), |_| 7).await, Ok(7));
        drop(release);
        while probe("/hung".as_ref(), |_| ()).await.is_err() {
            tokio::task::yield_now().await;
        }
    }
}
