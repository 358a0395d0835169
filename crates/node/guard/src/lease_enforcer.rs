//! The lease enforcer: a process that outlives a cleanly stopped guard, so that protected guests keep running, but not
//! beyond their lease.
//!
//! A guard restarted by an operator or a package upgrade is back within a second, and its guests should not notice. If
//! it is not back when the lease expires, no guest that another node takes over may keep running. The guard cannot wait
//! for that itself, because service managers start the next guard only after it has exited.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ha_rules::Now;
use vm_handle::VmId;

use super::guests::SavedState;
use super::timer::Alarm;
use super::watchdog::Watchdog;
use super::{LOCK_FILE, RUNS_FILE};
use crate::clock::boottime;
use crate::files;

/// Interval for checking whether the next guard has started.
const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Starts [`enforce_lease`] in a separate process that outlives this one.
pub(super) fn start(command: &[OsString], until: Now) -> std::io::Result<u32> {
    let mut process = Command::new(&command[0]);
    process.args(&command[1..]).arg(until.as_millis().to_string()).arg(std::process::id().to_string());
    // Keep it out of reach of signals to the guard's process group.
    process.stdin(Stdio::null()).process_group(0).spawn().map(|child| child.id())
}

/// Waits for the lease to expire and pauses the previous guard's protected guests, unless a new guard starts first.
/// `guard` is the previous guard's pid; it may not have exited yet.
///
/// The master takes the watchdog as proof that no guest has outlasted the lease (8.5). So it is not fed after the lease,
/// and is stopped only when every protected guest is seen to be paused. Otherwise it resets the machine.
pub async fn enforce_lease(run_dir: &Path, until: Now, guard: i32) -> std::io::Result<()> {
    let alarm = Alarm::new()?;
    // Open the handles now, since a pid could be reused by the time the lease expires.
    let previous = SavedState::read(&run_dir.join(RUNS_FILE), &crate::clock::boot_id()?);
    let protected = previous.runs.into_iter().filter(|watched| watched.protected);
    let guests: Vec<(_, VmId)> = protected.filter_map(|watched| Some((watched.run, watched.vm_id?))).collect();
    let handles: Vec<_> = guests.iter().filter_map(|(run, vm_id)| Some((run, vm_id.open().transpose()?))).collect();
    let lock = run_dir.join(LOCK_FILE);
    let mut watchdog = previous.watchdog.map(Watchdog::new);
    let has_successor = || files::lock_holder(&lock).map(|holder| holder.flatten().is_some_and(|pid| pid != guard));
    loop {
        if has_successor()? {
            // The next guard feeds the watchdog.
            return Ok(());
        }
        let now = boottime();
        if now >= until {
            break;
        }
        watchdog.iter_mut().for_each(|watchdog| watchdog.feed(now));
        alarm.at((now + SUCCESSOR_POLL_INTERVAL).min(until)).await?;
    }
    // Hold the lock, so that a new guard cannot resume a guest that is then paused here.
    let locked = files::try_lock(&lock)?;
    for (run, handle) in handles {
        if let Err(error) = handle.and_then(|handle| handle.stop()) {
            tracing::error!(%run, %error, "cannot pause a guest");
        }
    }
    drop(locked);
    tracing::warn!(guests = guests.len(), "the lease has expired and there is no guard: guests are paused");
    let Some(mut watchdog) = watchdog else { return Ok(()) };
    // A signal takes effect with a delay, and a failed pause never.
    while !guests.iter().all(|(_, vm_id)| vm_id.is_stopped_or_gone()) {
        alarm.at(boottime() + SUCCESSOR_POLL_INTERVAL).await?;
        if has_successor()? {
            return Ok(());
        }
    }
    // The watchdog must be opened before it can be stopped.
    watchdog.feed(boottime());
    watchdog.stop();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_watchdog_is_neither_fed_nor_stopped_while_a_guest_that_cannot_be_paused_runs() {
        let dir = tempfile::tempdir().unwrap();
        let (watchdog, domain_id) = (dir.path().join("watchdog"), dir.path().join("domain"));
        std::fs::write(&watchdog, "").unwrap();
        // A Xen guest with an unreadable ID can't be paused, and is not known to be gone.
        std::fs::write(&domain_id, "damaged").unwrap();
        let saved = serde_json::json!({
            "boot": crate::boot_id().unwrap(),
            "around": { "nodes": {} },
            "runs": [{ "run": 7, "process": { "domain": dir.path() }, "protected": true }],
            "watchdog": watchdog,
        });
        std::fs::write(dir.path().join(RUNS_FILE), saved.to_string()).unwrap();

        let mut enforcer = std::pin::pin!(enforce_lease(dir.path(), Now::ZERO, 0));
        // The lease has expired, so the first poll tries the pause.
        tokio::select! {
            biased;
            ended = &mut enforcer => panic!("it has ended beside a running guest: {ended:?}"),
            () = std::future::ready(()) => {}
        }
        assert!(dir.path().join("held").exists(), "the pause was not tried");
        assert_eq!(std::fs::read_to_string(&watchdog).unwrap(), "");

        std::fs::remove_file(&domain_id).unwrap();
        enforcer.await.unwrap();
        assert_eq!(std::fs::read_to_string(&watchdog).unwrap(), "V");
    }
}
