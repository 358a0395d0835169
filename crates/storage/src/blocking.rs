//! Work that blocks, away from the threads that must not.

use std::path::Path;

use parking_lot::Mutex;

use crate::error::{Error, Result};

/// Changes are made one at a time: work whose future was dropped goes on, and the step that repeats it must find it
/// either not begun or done.
static CHANGES: Mutex<()> = Mutex::new(());

/// Runs work on what is at `path` where it may block.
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

/// The same for work that changes something.
pub(crate) async fn change<T, F>(path: &Path, work: F) -> Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T> + Send + 'static,
{
    blocking(path, move || {
        let _one = CHANGES.lock();
        work()
    })
    .await
}
