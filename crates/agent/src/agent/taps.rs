//! Keeps the taps of running guests in their bridges. A restart of the host's networking deletes the bridges, and
//! creates them again without the ports that it does not know.

use std::sync::Arc;
use std::time::Duration;

use hypervisor::{Hypervisor, LiveState};
use model::{Instance, RunId};
use protocol::Failure;
use tokio::time::timeout;

use super::nics::{announce, attachment, netlink, tap_of};
use super::{run_name, run_number, to_failure};
use crate::member::Member;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A hotplug may wait long for its guest, which must not delay the other guests.
const LOCK_TIMEOUT: Duration = Duration::from_millis(200);

/// Runs while this node is a member. What it cannot repair becomes the node's problem `network_failing`.
pub(super) async fn keep_connected(member: &Member) {
    let Ok(driver) = member.agent.hypervisor("kvm") else { return };
    loop {
        guard::next_tick(CHECK_INTERVAL).await;
        let mut failures = Vec::new();
        for run in running(&**driver).await {
            let state = member.state();
            // A migration directs the traffic itself.
            let found = state.instances.values().find(|it| it.run == Some(run) && it.migration.is_none());
            let Some(instance) = found else { continue };
            // A guest that has just stopped has lost its taps.
            if let Err(failure) = reconnect(member, driver, instance, run).await
                && running(&**driver).await.contains(&run)
            {
                failures.push(format!("a NIC of {} is disconnected ({})", instance.name, failure.text));
            }
        }
        let outcome = if failures.is_empty() { Ok(()) } else { Err(Failure::failed(failures.join("; "))) };
        member.agent.networks.record("taps", outcome);
    }
}

async fn running(driver: &dyn Hypervisor) -> Vec<RunId> {
    let guests = driver.list().await;
    guests.iter().filter(|guest| guest.state == LiveState::Running).filter_map(|guest| run_number(&guest.run)).collect()
}

/// Reconnects every tap that it can, and returns the first failure.
async fn reconnect(
    member: &Member,
    driver: &Arc<dyn Hypervisor>,
    instance: &Instance,
    run: RunId,
) -> Result<(), Failure> {
    let Ok(_lock) = timeout(LOCK_TIMEOUT, member.agent.start_locks.acquire(run)).await else { return Ok(()) };
    let (net, mut outcome) = (netlink()?, Ok(()));
    for nic in member.agent.nics_of(run) {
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
