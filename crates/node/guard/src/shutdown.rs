//! Kills protected guests when the machine shuts down (protocol, 9.1).
//!
//! At the end of a shutdown, systemd sends SIGCONT to every remaining process. A guest that was paused for lack of a
//! lease may be running on another node by then, so it must be killed first.

use std::path::Path;

use vm_handle::VmId;

use super::RUNS_FILE;
use super::guests::SavedState;

/// Kills the protected guests that are paused. Works without guard and daemon.
pub fn kill_paused(run_dir: &Path, boot: &str) {
    kill(run_dir, boot, VmId::is_stopped_or_gone);
}

/// Kills all protected guests, since those still running would be paused once the guard exits.
pub fn kill_protected(run_dir: &Path, boot: &str) {
    kill(run_dir, boot, |_| true);
}

fn kill(run_dir: &Path, boot: &str, chosen: fn(&VmId) -> bool) {
    for watched in SavedState::read(&run_dir.join(RUNS_FILE), boot).runs.into_iter().filter(|it| it.protected) {
        let Some(vm_id) = watched.vm_id.filter(chosen) else { continue };
        match vm_id.open().and_then(|handle| handle.map(|handle| handle.kill()).transpose()) {
            Ok(Some(())) => tracing::warn!(run = %watched.run, "the machine is shutting down: the guest is killed"),
            Ok(None) => {}
            Err(error) => tracing::error!(run = %watched.run, %error, "a guest can't be killed"),
        }
    }
}
