//! Ending all guests of this node without the cluster, because its machine is shutting down.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hypervisor::{Hypervisor, LiveState, Running, Shutdown};
use model::{DiskId, NodeId, State};
use protocol::Failure;
use protocol::agent::Hardware;

use super::{Agent, hypervisor_failed, run_number};
use crate::config::Config;

/// How often guests that are shutting down are checked for having been paused by the guard.
const PAUSED_INTERVAL: Duration = Duration::from_millis(200);

impl Agent {
    /// Makes the starts fail that are under way for the runs that the state gives to this node.
    pub(crate) fn abort_starts(&self, state: &State, node: NodeId) {
        for instance in state.instances.values().filter(|it| it.owner.is_some_and(|owner| owner.node == node)) {
            instance.run.into_iter().for_each(|run| self.over.note(instance.id, run));
        }
    }

    /// See [`stop_guests`].
    pub(crate) async fn stop_guests(&self, timeout: Duration) -> Result<Vec<String>, Failure> {
        let drivers: Vec<_> = self.hypervisors.values().cloned().collect();
        stop_guests(&self.config, &drivers, |_| timeout).await
    }
}

/// Whether a guest has a disk that the daemon serves. Needs no daemon.
pub(crate) fn needs_daemon(config: &Config, guest: &Running) -> bool {
    let hardware = run_number(&guest.run).and_then(|run| super::machine::hardware(config).get::<Hardware>(run));
    let is_served = |disk: DiskId| mirror::keeper::has_replica(&config.replicas(), disk);
    hardware.is_some_and(|hardware| hardware.disks.iter().any(|disk| is_served(disk.id)))
}

/// Shuts down the guests that run, all at once, and kills those that are paused or exceed their `timeout`. Returns a line about
/// each.
///
/// # Errors
/// A guest is still there.
pub(crate) async fn stop_guests(
    config: &Config,
    drivers: &[Arc<dyn Hypervisor>],
    timeout: impl Fn(&Running) -> Duration,
) -> Result<Vec<String>, Failure> {
    let mut stops = Vec::new();
    for driver in drivers {
        for guest in driver.list().await {
            let timeout = timeout(&guest);
            stops.push(stop(Arc::clone(driver), guest, timeout));
        }
    }
    let kills = async {
        loop {
            crate::guard::kill_paused(&config.run_dir, &config.boot);
            tokio::time::sleep(PAUSED_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        never = kills => never,
        lines = join_all(stops) => lines.into_iter().collect(),
    }
}

async fn stop(driver: Arc<dyn Hypervisor>, guest: Running, timeout: Duration) -> Result<String, Failure> {
    let runs = matches!(guest.state, LiveState::Running | LiveState::Migrating);
    if !runs || timeout.is_zero() || !matches!(driver.shutdown(&guest.run, timeout).await, Ok(Shutdown::Clean)) {
        driver.destroy(&guest.run).await.map_err(hypervisor_failed)?;
    }
    Ok(format!("Instance '{}' was not moved away; it was stopped on this node", guest.instance))
}
