//! Counts the crashes of this node's daemons, for the problem `daemon_crashing`.
//!
//! A daemon that lives for a few seconds each time keeps the node's lease (protocol, L9), since ending that would reboot
//! healthy guests. The master takes each gap for a restart, so only the node can tell that it repeats.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use agent::{Agent, Config};
use fsutil::Durability;
use serde::{Deserialize, Serialize};

/// In the run directory. A daemon that is stopped on purpose removes it.
const FILE: &str = "daemon-start.json";
/// A daemon that has run for this long ends a crash loop.
const CRASH_LOOP_WINDOW: Duration = Duration::from_secs(60);
/// Number of crashes in a row that make a loop.
const LOOP_CRASHES: u32 = 5;

/// The start of the latest daemon.
#[derive(Serialize, Deserialize)]
struct Start {
    boot: String,
    /// By [`guard::boottime`].
    at: Duration,
    /// The crashes in a row that preceded it.
    crashes: u32,
}

/// Records this daemon's start, and reports a crash loop until this daemon has outlived it.
pub(super) fn report_loop(config: &Config, agent: &Arc<Agent>) {
    let crashes = record_start(&config.run_dir, &config.boot, guard::boottime());
    if crashes < LOOP_CRASHES {
        return;
    }
    agent.probes.lock().daemon_crashes = Some(crashes);
    let agent = Arc::clone(agent);
    tokio::spawn(async move {
        tokio::time::sleep(CRASH_LOOP_WINDOW).await;
        agent.probes.lock().daemon_crashes = None;
    });
}

/// Returns the number of crashes in a row before this start.
fn record_start(run_dir: &Path, boot: &str, now: Duration) -> u32 {
    let file = run_dir.join(FILE);
    let previous = std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice::<Start>(&bytes).ok());
    let recent = previous.filter(|start| start.boot == boot && now.saturating_sub(start.at) < CRASH_LOOP_WINDOW);
    let crashes = recent.map_or(0, |start| start.crashes.saturating_add(1));
    let content = serde_json::to_vec(&Start { boot: boot.to_owned(), at: now, crashes }).unwrap_or_default();
    if let Err(error) = fsutil::atomic_write(&file, content, 0o600, Durability::Volatile) {
        tracing::warn!(%error, file = %file.display(), "cannot record this start; a crash loop would not be reported");
    }
    crashes
}

/// Records that this daemon ends on purpose.
pub(super) fn record_stop(run_dir: &Path) {
    // At worst, the next daemon counts one crash too many.
    let _ = std::fs::remove_file(run_dir.join(FILE));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crashes_add_up_until_a_daemon_lasts_or_is_stopped_or_the_machine_boots() {
        let dir = tempfile::tempdir().unwrap();
        let start = |boot, second| record_start(dir.path(), boot, Duration::from_secs(second));
        assert_eq!([0, 4, 63, 123, 127].map(|second| start("first", second)), [0, 1, 2, 0, 1]);
        record_stop(dir.path());
        assert_eq!([start("first", 130), start("first", 134), start("second", 138)], [0, 1, 0]);
    }
}
