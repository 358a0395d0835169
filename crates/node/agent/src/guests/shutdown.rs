//! Stops all local guests without involving the cluster, because the machine is shutting down.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hypervisor::{Hypervisor, LiveState, Running, Shutdown};
use model::{DiskId, NodeId, State};
use protocol::Failure;
use protocol::agent::Hardware;

use super::Guests;
use crate::config::Config;
use crate::hypervisors::{Hypervisors, run_number};
use crate::to_failure;

/// Interval for checking whether the guard has paused a guest that is shutting down.
const PAUSED_INTERVAL: Duration = Duration::from_millis(200);

/// Stops this machine's guests without a running daemon, and returns a report for each. Fails if one survives.
pub async fn without_daemon(config: &Config, timeout: Duration) -> Result<Vec<String>, Failure> {
    // Nothing may be left to pause them when the lease expires.
    kill_protected(config);
    let hypervisors = Hypervisors::detect(config).await?;
    for driver in hypervisors.all() {
        driver.adopt().await.map_err(to_failure)?;
    }
    // A guest can't shut down without its disks. On an exempt or unarmed node, such a guest was not killed above.
    stop_guests(config, &hypervisors, |guest| if needs_daemon(config, guest) { Duration::ZERO } else { timeout }).await
}

/// Kills the guests that must not run without a lease. This ends every shutdown, even if earlier steps failed.
pub fn kill_protected(config: &Config) {
    guard::kill_protected(&config.run_dir, &config.boot);
}

impl Guests {
    /// Makes in-progress starts fail for all runs that the state assigns to this node.
    pub fn abort_starts(&self, state: &State, node: NodeId) {
        for instance in state.instances.values().filter(|it| it.owner.is_some_and(|owner| owner.node == node)) {
            instance.run.into_iter().for_each(|run| self.stopped_runs.record(instance.id, run));
        }
    }

    /// Stops all guests, by force after `timeout`. Returns a line about each; fails if one survives.
    pub async fn stop_all(&self, timeout: Duration) -> Result<Vec<String>, Failure> {
        stop_guests(&self.config, &self.hypervisors, |_| timeout).await
    }
}

/// Whether a guest has a disk of the disk process, which soon exits without guard and daemon.
fn needs_daemon(config: &Config, guest: &Running) -> bool {
    let hardware = run_number(&guest.run).and_then(|run| crate::machines::hardware(config).get::<Hardware>(run));
    let is_served = |disk: DiskId| mirror::manager::has_replica(&config.replicas(), disk);
    hardware.is_some_and(|hardware| hardware.disks.iter().any(|disk| is_served(disk.id)))
}

/// Shuts down the running guests concurrently, and kills those that are paused or exceed their `timeout`. Returns a
/// line about each; fails if one survives.
async fn stop_guests(
    config: &Config,
    hypervisors: &Hypervisors,
    timeout: impl Fn(&Running) -> Duration,
) -> Result<Vec<String>, Failure> {
    let mut stops = Vec::new();
    for driver in hypervisors.all() {
        for guest in driver.list().await {
            let timeout = timeout(&guest);
            stops.push(stop(Arc::clone(driver), guest, timeout));
        }
    }
    let kills = async {
        loop {
            guard::kill_paused(&config.run_dir, &config.boot);
            tokio::time::sleep(PAUSED_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        never = kills => never,
        lines = join_all(stops) => lines.into_iter().filter_map(Result::transpose).collect(),
    }
}

async fn stop(driver: Arc<dyn Hypervisor>, guest: Running, timeout: Duration) -> Result<Option<String>, Failure> {
    let runs =
        matches!(guest.state, LiveState::Running | LiveState::Migrating | LiveState::Asleep | LiveState::Unmanaged);
    if !runs || timeout.is_zero() || !matches!(driver.shutdown(&guest.run, timeout).await, Ok(Shutdown::Clean)) {
        driver.destroy(&guest.run).await.map_err(to_failure)?;
    }
    // The guest of such a VM runs on another node.
    if guest.state == LiveState::Incoming {
        return Ok(None);
    }
    Ok(Some(format!("Instance '{}' was not moved away; it was stopped on this node", guest.instance)))
}
