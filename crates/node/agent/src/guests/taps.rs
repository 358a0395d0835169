//! Keeps the taps of running guests in their bridges. A restart of the host's networking deletes the bridges, and
//! creates them again without the ports that it does not know. Also removes the taps that no run needs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hypervisor::{Hypervisor, LiveState};
use model::capabilities::NicBackend;
use model::{Instance, InstanceId, RunId};
use parking_lot::Mutex;
use protocol::Failure;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::Guests;
use crate::hypervisors::{run_name, run_number};
use crate::machines::nics::{announce, attachment, tap_of};
use crate::member::Member;
use crate::networks::{Networks, Part, netlink};
use crate::to_failure;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A hotplug may wait long for its guest, which must not delay the other guests.
const LOCK_TIMEOUT: Duration = Duration::from_millis(200);

/// The latest run of each instance that has begun to create its VM here. An instance's runs share its taps, and a
/// hypervisor lists a VM only some time after they were created for it.
#[derive(Default)]
pub(super) struct TapClaims(Mutex<BTreeMap<InstanceId, Arc<tokio::sync::Mutex<Option<RunId>>>>>);

impl TapClaims {
    async fn lock(&self, id: InstanceId) -> OwnedMutexGuard<Option<RunId>> {
        let claim = Arc::clone(self.0.lock().entry(id).or_default());
        claim.lock_owned().await
    }

    /// Waits for a removal in progress, and keeps earlier runs from beginning another.
    pub(super) async fn claim(&self, id: InstanceId, run: RunId) {
        let mut claim = self.lock(id).await;
        *claim = Some(run).max(*claim);
    }
}

impl Guests {
    /// Removes the taps of a run whose VM is gone, unless another run of its instance needs them.
    pub(super) async fn release_taps(
        &self,
        driver: &dyn Hypervisor,
        instance: &str,
        id: InstanceId,
        run: RunId,
    ) -> Result<(), Failure> {
        let mut claim = self.tap_claims.lock(id).await;
        if *claim > Some(run) {
            return Ok(());
        }
        *claim = None;
        if driver.list().await.iter().any(|other| other.instance == instance) {
            return Ok(());
        }
        self.machines.remove_taps(id).await
    }
}

/// Runs while this node is a member. What it cannot repair becomes the node's problem `network_failing`.
pub(super) async fn keep_connected(member: &Member, guests: &Guests, networks: &Networks) {
    let drivers = guests.hypervisors.capable(|can| can.nics == Some(NicBackend::Tap));
    loop {
        guard::next_tick(CHECK_INTERVAL).await;
        let mut failures = Vec::new();
        let mut runs = Vec::new();
        for &driver in &drivers {
            runs.extend(running(&**driver).await.into_iter().map(|run| (driver, run)));
        }
        if !runs.is_empty() {
            restore_mtus().await;
        }
        for (driver, run) in runs {
            let state = member.state();
            // A migration directs the traffic itself.
            let found = state.instances.values().find(|it| it.run == Some(run) && it.migration.is_none());
            let Some(instance) = found else { continue };
            // A guest that has just stopped has lost its taps.
            if let Err(failure) = reconnect(guests, driver, instance, run).await
                && running(&**driver).await.contains(&run)
            {
                failures.push(format!("a NIC of {} is disconnected ({})", instance.name, failure.text));
            }
        }
        let outcome = if failures.is_empty() { Ok(()) } else { Err(Failure::failed(failures.join("; "))) };
        networks.record(Part::Taps, outcome);
    }
}

async fn restore_mtus() {
    match async { network::tap::restore_mtus(&netlink()?).await.map_err(to_failure) }.await {
        Ok(taps) => taps.iter().for_each(|tap| tracing::warn!(tap, "a tap's MTU was too low, and is raised again")),
        // A guest that has just stopped has lost its taps.
        Err(failure) => tracing::debug!(failure = failure.text, "cannot restore the MTUs of taps"),
    }
}

async fn running(driver: &dyn Hypervisor) -> Vec<RunId> {
    let guests = driver.list().await;
    let may_run = |state| matches!(state, LiveState::Running | LiveState::Unmanaged);
    guests.iter().filter(|guest| may_run(guest.state)).filter_map(|guest| run_number(&guest.run)).collect()
}

/// Reconnects every tap that it can, and returns the first failure.
async fn reconnect(
    guests: &Guests,
    driver: &Arc<dyn Hypervisor>,
    instance: &Instance,
    run: RunId,
) -> Result<(), Failure> {
    let Ok(_lock) = timeout(LOCK_TIMEOUT, guests.start_locks.acquire(run)).await else { return Ok(()) };
    let (net, mut outcome) = (netlink()?, Ok(()));
    for nic in guests.machines.nics_of(run) {
        let (to, tap) = (attachment(&nic)?, tap_of(instance.id, &nic));
        match to.reconnect(&net, &tap).await {
            Ok(false) => {}
            Ok(true) => {
                tracing::warn!(instance = instance.name, tap, "a tap was disconnected, and is in its bridge again");
                announce(driver.clone(), instance.name.clone(), vec![tap], run_name(run));
            }
            Err(error) => outcome = outcome.and(Err(to_failure(error))),
        }
    }
    outcome
}
