//! What this node's lease means for its guests.
//!
//! It owns the connection to the guard, which holds the lease, and the node's records of being armed and of being exempt.
//! From them it derives the protection of each run, which it registers with the guard before the guest may resume.

mod arming;
mod exemption;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use guard::GuardLink;
use ha_rules::guard::Protection;
use hypervisor::VmId;
use model::{Instance, NodeId, ParamValue, RunId, State};
use protocol::{ErrorCode, Failure};
use tokio::sync::watch;

use self::arming::{Arming, Ready};
use self::exemption::OwnExemption;
use crate::config::Config;
use crate::disks::Disks;
use crate::hypervisors::{Hypervisors, run_number};
use crate::{blocking, to_failure};

/// Timeout for the replicas to persist strict mode.
const STRICT_STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a guest that is ready to run waits for the node's lease.
const LEASE_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's lease, and whether its guests depend on it.
pub struct Lease {
    hypervisors: Arc<Hypervisors>,
    disks: Arc<Disks>,
    guard: Arc<GuardLink>,
    arming: Arc<Arming>,
    exemption: OwnExemption,
}

impl Lease {
    pub(crate) fn new(
        config: &Config,
        guard: Arc<GuardLink>,
        hypervisors: &Arc<Hypervisors>,
        disks: &Arc<Disks>,
    ) -> Arc<Self> {
        Arc::new(Self {
            hypervisors: Arc::clone(hypervisors),
            disks: Arc::clone(disks),
            guard,
            arming: Arc::new(Arming::new(&config.state_dir)),
            exemption: OwnExemption::new(&config.state_dir),
        })
    }

    /// The connection to this node's guard.
    pub fn guard(&self) -> &Arc<GuardLink> {
        &self.guard
    }

    /// Whether this node has reported that it is ready to be armed, and has seen no disarming since.
    pub fn is_strict(&self) -> bool {
        self.arming.is_strict()
    }

    /// Subscribes to changes of [`Self::is_strict`].
    pub fn watch_strict(&self) -> watch::Receiver<bool> {
        self.arming.strict()
    }

    /// Subscribes to whether this node is exempt from its lease.
    pub fn watch_exempt(&self) -> watch::Receiver<bool> {
        self.exemption.watch()
    }

    /// Whether protected guests and the gateway's addresses need a valid lease.
    pub(crate) fn is_enforced(&self) -> bool {
        self.arming.is_strict() && !self.exemption.is_active()
    }

    /// Reads from the state directory again whether this node is armed.
    pub(crate) fn reload_arming(&self) {
        self.arming.reload();
    }

    /// Forgets the cluster that this node has left, after its state directory was wiped.
    pub async fn forget(&self) {
        self.arming.reload();
        self.exemption.forget().await;
        self.guard.identify(None);
    }

    /// Confirms that the master may arm this node, or end its exemption (7.3, E4). After that the node can be declared
    /// dead without being reached, so on success it enforces leases and strict mode, even after a crash.
    ///
    /// A failure or crash at any step leaves the node at most stricter than the master takes it to be, which is safe.
    pub(crate) async fn arm(&self) -> Result<(), Failure> {
        let guard = &self.guard;
        let refused = |text: &str| Err(Failure::refused(ErrorCode::WrongState, text));
        if !guard.connected() {
            return refused(&guard::GuardError::NotConnected.to_string());
        }
        // Protecting a run without a lease would pause a healthy guest.
        if !guard.holds() {
            return refused("this node's guard has no lease yet");
        }
        let manager = self.disks.replica_manager()?;
        // With an outdated count of disarmings, late news of an old `Disarm` would undo this confirmation.
        let Some(newest) = manager.barrier_state().await else {
            return refused("the Raft log can't be reached");
        };
        // Durably, or a restarted daemon with an older state would be exempt again (E3).
        self.exemption
            .follow(&newest, manager.node(), true)
            .await
            .map_err(|error| Failure::failed(format!("The end of this node's exemption can't be stored: {error}")))?;
        if self.exemption.is_active() {
            return refused("this node is exempt from its lease");
        }
        // This makes the replicas strict and protects every run that starts from now on. So it precedes the listing of
        // the runs, or one could start in between and be missed.
        self.store_ready(Ready::at(&newest, manager.node()))
            .await
            .map_err(|error| Failure::failed(format!("This node cannot record that it is armed: {error}")))?;
        // No primary may still write alone, or have such writes that the Raft log does not know (7.2, K4).
        manager.wait_all_strict(STRICT_STORE_TIMEOUT).await.map_err(to_failure)?;
        let state = manager.state();
        for (run, vm_id) in self.hypervisors.vm_ids().await {
            let protection = self.protection_of(&state, run).unwrap_or(Protection::PauseThenKill);
            // Only the guard's answer shows that the run is protected. One that has exited meanwhile needs none.
            if let Err(error) = guard.register(run, vm_id, protection).await
                && self.hypervisors.runs().await.contains(&run)
            {
                return Err(Failure::failed(format!("Run {run} can't be registered with the guard: {error}")));
            }
        }
        if !guard.connected() || !guard.holds() {
            return refused("this node's guard has lost its lease");
        }
        Ok(())
    }

    /// Handles being disarmed: disks follow their mode in the state, and runs are no longer protected.
    pub(crate) async fn disarm(&self) -> Result<(), Failure> {
        let manager = self.disks.replica_manager()?;
        let newest = manager.barrier_state().await.ok_or_else(|| {
            Failure::failed("Cannot tell whether this node was disarmed: the Raft log can't be reached")
        })?;
        self.follow_arming(&newest, manager.node()).await;
        self.sync_runs_with_guard(&newest).await;
        Ok(())
    }

    /// Reconciles arming and exemption with the state, since the node may have been disarmed without notification.
    pub(crate) async fn follow_arming(&self, state: &State, node: NodeId) {
        if !ha_rules::exemption::awaits_lease(&state.exemptions, node, self.guard.holds())
            && let Err(error) = self.exemption.follow(state, node, false).await
        {
            tracing::error!(%error, "the change of this node's exemption can't be stored");
        }
        let seen = Ready::at(state, node);
        if state.nodes.get(&node).is_some_and(|own| own.armed) {
            if self.arming.get() < Some(seen)
                && let Err(error) = self.store_ready(seen).await
            {
                tracing::error!(%error, "cannot record that this node is armed");
                // The master already relies on it, so it takes effect even without the marker.
                self.arming.set(Some(seen));
            }
        } else if self.arming.get().is_some_and(|since| since < seen)
            && let Err(error) = self.arming.clear_if_disarmed(seen)
        {
            tracing::warn!(%error, "cannot remove the marker that says that this node is armed");
        }
    }

    async fn store_ready(&self, ready: Ready) -> io::Result<()> {
        let arming = Arc::clone(&self.arming);
        blocking(move || arming.store(ready)).await
    }

    /// Returns a run's protection, or `None` if no instance has that run in `state`.
    fn protection_of(&self, state: &State, run: RunId) -> Option<Protection> {
        runs(state).find(|(other, _)| *other == run).map(|(_, instance)| self.protection(state, instance))
    }

    /// Returns the protection for the instance's fencing class (8.5). It ignores the disks' mode in `state`, which may
    /// not show yet that they are strict (7.3).
    fn protection(&self, state: &State, instance: &Instance) -> Protection {
        if !self.is_enforced() {
            Protection::None
        } else if instance.disk_template.fences_writers() {
            Protection::Pause
        } else if takeover_relies_on_guard(state, instance) {
            Protection::PauseThenKill
        } else {
            Protection::None
        }
    }

    /// Returns the protection for a run whose instance is unknown.
    fn strongest_protection(&self) -> Protection {
        if self.is_enforced() { Protection::PauseThenKill } else { Protection::None }
    }

    /// Sends the guard any changes to the local runs and their protection.
    pub(crate) async fn sync_runs_with_guard(&self, state: &State) {
        let here = self.hypervisors.vm_ids().await;
        let all = here.iter().map(|(run, _)| *run).collect();
        self.guard.retain(&all);
        // A single pass, because this runs for every Raft log entry.
        let instances: BTreeMap<RunId, &Instance> = runs(state).filter(|(run, _)| all.contains(run)).collect();
        for (run, vm_id) in here {
            // A run that the state lacks may be newer than it (L9), or taken over. It must not lose its protection.
            let known = || self.guard.protection(run).unwrap_or(self.strongest_protection());
            let protection = instances.get(&run).map_or_else(known, |instance| self.protection(state, instance));
            self.guard.register_async(run, vm_id, protection);
        }
    }

    /// Registers a run with the guard before its guest resumes. Fails if the guest must not run.
    pub(crate) async fn register_with_guard(&self, run: RunId, vm_id: Option<VmId>) -> Result<(), Failure> {
        let protection = match self.disks.replica_manager() {
            Ok(manager) => self.protection_of(&manager.state(), run).unwrap_or(self.strongest_protection()),
            Err(_) => Protection::None,
        };
        let registered = self.guard.register(run, vm_id, protection).await;
        if !protection.needs_lease() {
            return Ok(());
        }
        let text = match registered {
            Err(error) => error.to_string(),
            // After a guard restart, the lease arrives with the master's next answer.
            Ok(()) if !self.guard.wait_for_lease(LEASE_WAIT_TIMEOUT).await => "this node has no lease now".into(),
            Ok(()) => return Ok(()),
        };
        Err(Failure::failed(format!("Run {run} must not be resumed: {text}")))
    }

    /// Has the guests' clocks corrected whenever the lease is renewed after it had expired. The guard pauses guests by
    /// a signal, which QEMU does not report.
    pub(crate) async fn correct_clocks(&self) {
        let mut regained = self.guard.regained();
        while regained.changed().await.is_ok() {
            for driver in self.hypervisors.capable(|can| can.host_process) {
                for guest in driver.list().await {
                    if run_number(&guest.run)
                        .and_then(|run| self.guard.protection(run))
                        .is_some_and(Protection::needs_lease)
                    {
                        driver.correct_clock(&guest.run);
                    }
                }
            }
        }
    }
}

/// Returns each instance's current run, and the run that a migration or a session has prepared for it.
fn runs(state: &State) -> impl Iterator<Item = (RunId, &Instance)> {
    state.instances.values().flat_map(|instance| {
        let standby = state.ft.sessions.get(&instance.id).map(|session| session.id);
        instance
            .run
            .into_iter()
            .chain(instance.migration.map(|migration| migration.run))
            .chain(standby)
            .map(move |run| (run, instance))
    })
}

/// Returns whether the takeover of a class C instance (protocol, 8.5) relies on the guard: because `ha_unfenced` is
/// set, or because the watchdog resets the machine if the guard fails. Pausing any other such instance would protect
/// nothing.
fn takeover_relies_on_guard(state: &State, instance: &Instance) -> bool {
    let unfenced = || state.beparam(&instance.beparams, "ha_unfenced").as_ref().and_then(ParamValue::as_bool);
    let owner = instance.owner.and_then(|owner| state.nodes.get(&owner.node));
    instance.disk_template.runs_on_any_node()
        && (unfenced() == Some(true) || owner.is_some_and(|node| node.watchdog_s.is_some()))
}
