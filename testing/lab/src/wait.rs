//! Waiting for conditions that have no notification.

use std::time::{Duration, Instant};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Polls until `attempt` succeeds. On timeout, the error names the condition and the last failure.
pub(crate) fn eventually<T>(
    what: &str,
    timeout: Duration,
    mut attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt() {
            Err(_) if Instant::now() <= deadline => std::thread::sleep(POLL_INTERVAL),
            result => {
                return result.map_err(|seen| seen.context(format!("not within {} s: {what}", timeout.as_secs())));
            }
        }
    }
}
