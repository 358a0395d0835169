//! Periodic work for the guests that run here: resuming those that a disk error has paused, capping their logs, keeping
//! their taps connected, and reporting those that panic or should not be here.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hypervisor::{Hypervisor, LiveState, Running};
use model::RunId;
use protocol::Failure;

use super::Guests;
use crate::hypervisors::run_number;
use crate::member::Member;
use crate::networks::Networks;
use crate::{SharedProbes, to_failure};

/// Interval for resuming a guest paused by a disk error, which retries the failed requests.
const RESUME_INTERVAL: Duration = Duration::from_secs(2);
/// How often the sizes of the logs are checked.
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs while this node is a member.
pub async fn run(member: &Member, guests: &Arc<Guests>, networks: &Networks, probes: &SharedProbes) {
    tokio::join!(
        resume_guests(member, guests),
        cap_logs(member),
        super::taps::keep_connected(member, guests, networks),
        super::exits::watch_unexpected(member, guests, probes),
        super::trial::run(member, guests, probes),
        guests.machines.watch_usb_devices(probes),
        super::exits::watch_crash_dumps(guests, probes)
    );
}

async fn cap_logs(member: &Member) {
    loop {
        let dir = member.config.log_dir.join("instances");
        // It reports its own errors.
        let _ = tokio::task::spawn_blocking(move || hypervisor::cap_logs(&dir)).await;
        guard::next_tick(LOG_CHECK_INTERVAL).await;
    }
}

async fn resume_guests(member: &Member, guests: &Guests) {
    let mut reported = BTreeSet::new();
    loop {
        guard::next_tick(RESUME_INTERVAL).await;
        let mut paused = BTreeSet::new();
        for driver in guests.hypervisors.all() {
            for guest in driver.list().await.iter().filter(|guest| guest.state == LiveState::IoError) {
                let Some(run) = run_number(&guest.run) else { continue };
                paused.insert(run);
                if !reported.contains(&run) {
                    tracing::warn!(instance = guest.instance, %run, "paused after an I/O error; retrying until the disk works");
                }
                if let Err(failure) = resume(member, guests, driver.as_ref(), guest, run).await {
                    tracing::debug!(instance = guest.instance, %failure, "it can't be resumed now");
                }
            }
        }
        reported = paused;
    }
}

async fn resume(
    member: &Member,
    guests: &Guests,
    driver: &dyn Hypervisor,
    guest: &Running,
    run: RunId,
) -> Result<(), Failure> {
    guests.lease.register_with_guard(run, guest.vm_id.clone()).await?;
    // Check after waiting for the lease: a migration that began meanwhile decides where the guest resumes.
    let state = member.state();
    let is_ours = state.instance_by_name(&guest.instance).is_some_and(|instance| {
        instance.run == Some(run)
            && instance.migration.is_none()
            && instance.owner.is_some_and(|it| Some(it) == member.generation())
    });
    if is_ours {
        driver.resume(&guest.run).await.map_err(to_failure)?;
    }
    Ok(())
}
