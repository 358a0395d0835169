//! Runs blocking work outside the async worker threads.

use std::path::Path;

use parking_lot::Mutex;

use crate::error::{Error, Result};

/// Serialises changes. Work continues after its future is dropped, and a retry must find it either not started or
/// complete.
static CHANGE_LOCK: Mutex<()> = Mutex::new(());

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

/// Like [`blocking`], but serialised with all other changes.
pub(crate) async fn change<T, F>(path: &Path, work: F) -> Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T> + Send + 'static,
{
    blocking(path, move || {
        let _guard = CHANGE_LOCK.lock();
        work()
    })
    .await
}
