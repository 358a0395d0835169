//! Kills protected guests when the machine shuts down (protocol, 9.1).
//!
//! At the end of a shutdown, systemd sends SIGCONT to every remaining process. A guest that was paused for lack of a
//! lease may be running on another node by then, so it must be killed first.

use std::path::Path;

use hypervisor::Carrier;

use super::RUNS;
use super::guests::LeftBehind;

/// Kills the protected guests that are paused. Works without guard and daemon.
pub fn kill_paused(run_dir: &Path, boot: &str) {
    kill(run_dir, boot, Carrier::is_still);
}

/// Kills all protected guests, since those still running would be paused once the guard exits.
pub fn kill_protected(run_dir: &Path, boot: &str) {
    kill(run_dir, boot, |_| true);
}

fn kill(run_dir: &Path, boot: &str, chosen: fn(&Carrier) -> bool) {
    for watched in LeftBehind::read(&run_dir.join(RUNS), boot).runs.into_iter().filter(|it| it.protected) {
        let Some(carrier) = watched.carrier.filter(chosen) else { continue };
        match carrier.open().and_then(|grip| grip.map(|grip| grip.kill()).transpose()) {
            Ok(Some(())) => tracing::warn!(run = %watched.run, "the machine is shutting down: the guest is killed"),
            Ok(None) => {}
            Err(error) => tracing::error!(run = %watched.run, %error, "a guest can't be killed"),
        }
    }
}
