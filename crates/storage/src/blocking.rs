//! Runs blocking work outside the async worker threads.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::error::{Error, Result};

/// Serialises the changes in each directory. Work continues after its future is dropped, and a retry must find it either
/// not started or complete. With a single lock, a hung mount would block the disks on all others.
static CHANGE_LOCKS: Mutex<BTreeMap<PathBuf, Arc<Mutex<()>>>> = Mutex::new(BTreeMap::new());

/// Runs `work` on a blocking thread. `path` is used in the error if the runtime is shutting down.
pub(crate) async fn blocking<T, F>(path: &Path, work: F) -> Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T> + Send + 'static,
{
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(Error::Stopping { path: path.to_owned() }),
        },
    }
}

/// Like [`blocking`], but serialised with the other changes in `path`.
pub(crate) async fn change<T, F>(path: &Path, work: F) -> Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T> + Send + 'static,
{
    let lock = Arc::clone(CHANGE_LOCKS.lock().entry(path.to_owned()).or_default());
    blocking(path, move || {
        let _guard = lock.lock();
        work()
    })
    .await
}
