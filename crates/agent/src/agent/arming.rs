//! Arming this node (protocol, 7.3), and the protection of its runs.
//!
//! An armed node may be declared dead without being contacted, and a disk whose nodes are all armed is strict. This
//! node learns of either only with a delay. So from the moment it reports that it is ready, it treats *all* its
//! mirrored disks as strict and all runs on them as protected, regardless of its copy of the state, until the Raft log
//! shows a later disarming.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use fsutil::{Durability, atomic_write};
use ha_rules::guard::Protection;
use hypervisor::VmId;
use model::{Instance, NodeId, ParamValue, RunId, State};
use parking_lot::Mutex;
use protocol::{ErrorCode, Failure};
use tokio::sync::watch;

use super::{Agent, run_number, to_failure};

/// Timeout for the replicas to persist strict mode.
const STRICT_STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether this node has reported that it is ready to be armed. Persisted, because it must survive a crash.
pub struct Arming {
    mark: PathBuf,
    ready: watch::Sender<Option<Ready>>,
    strict: watch::Sender<bool>,
    /// Serializes changes.
    changing: Mutex<()>,
}

/// When the node became ready, ordered from old to new.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ready {
    /// The marker is unreadable. It counts as ready until the node has been armed and disarmed again.
    Unknown,
    /// The cluster's incarnation, and the node's count of disarmings.
    Since(u64, u64),
}

impl Ready {
    fn at(state: &State, node: NodeId) -> Self {
        Self::Since(state.incarnation.n, state.nodes.get(&node).map_or(0, |own| own.disarmings))
    }

    fn parse(text: &str) -> Option<Self> {
        let (incarnation, disarmings) = text.trim().split_once(' ')?;
        Some(Self::Since(incarnation.parse().ok()?, disarmings.parse().ok()?))
    }
}

impl Arming {
    pub fn new(state_dir: &std::path::Path) -> Self {
        let (ready, strict) = (watch::Sender::new(None), watch::Sender::new(false));
        let arming = Self { mark: crate::state_dir::armed_mark(state_dir), ready, strict, changing: Mutex::default() };
        arming.reload();
        arming
    }

    /// Reloads the marker file.
    pub fn reload(&self) {
        let ready = match std::fs::read_to_string(&self.mark) {
            Ok(text) => Some(Ready::parse(&text).unwrap_or(Ready::Unknown)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::error!(%error, path = %self.mark.display(), "cannot read whether this node is armed");
                Some(Ready::Unknown)
            }
        };
        self.set(ready);
    }

    fn get(&self) -> Option<Ready> {
        *self.ready.borrow()
    }

    fn set(&self, ready: Option<Ready>) {
        self.ready.send_replace(ready);
        self.strict.send_if_modified(|strict| std::mem::replace(strict, ready.is_some()) != ready.is_some());
    }

    /// Subscribes to whether all of this node's replicas are strict, and all runs on them protected.
    pub fn strict(&self) -> watch::Receiver<bool> {
        self.strict.subscribe()
    }

    pub fn is_strict(&self) -> bool {
        *self.strict.borrow()
    }

    /// Persists readiness, then puts it into effect. Blocks.
    fn store(&self, ready: Ready) -> io::Result<()> {
        let _changing = self.changing.lock();
        if self.get() >= Some(ready) {
            return Ok(());
        }
        let text = match ready {
            Ready::Since(incarnation, disarmings) => format!("{incarnation} {disarmings}\n"),
            _ => String::new(),
        };
        atomic_write(&self.mark, text, 0o644, Durability::Durable)?;
        self.set(Some(ready));
        Ok(())
    }

    /// Clears readiness if the node was disarmed after it became ready; earlier disarmings can arrive at any time.
    /// Readiness ends even if the marker can't be removed, and is then cleared again after a restart.
    fn clear_if_disarmed(&self, now: Ready) -> io::Result<()> {
        let _changing = self.changing.lock();
        if self.get().is_none_or(|since| since == Ready::Unknown || since >= now) {
            return Ok(());
        }
        tracing::info!("this node is not armed any more");
        self.set(None);
        crate::state_dir::remove_file(&self.mark)
    }
}

/// How long a guest that is ready to run waits for the node's lease.
const LEASE_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

impl Agent {
    /// Prepares for being armed, or for the end of an exemption. On return, this node enforces leases and strict mode,
    /// even after a crash.
    pub(super) async fn arm(&self) -> Result<(), Failure> {
        let guard = &self.guard;
        let refused = |text: &str| Err(Failure::refused(ErrorCode::WrongState, text));
        if !guard.connected() {
            return refused(&guard::GuardError::NotConnected.to_string());
        }
        if !guard.holds() {
            return refused("this node's guard has no lease yet");
        }
        let manager = self.replica_manager()?;
        let Some(newest) = manager.barrier_state().await else {
            return refused("the Raft log can't be reached");
        };
        self.exemption
            .follow(&newest, manager.node(), true)
            .await
            .map_err(|error| Failure::failed(format!("The end of this node's exemption can't be stored: {error}")))?;
        if self.exemption.is_active() {
            return refused("this node is exempt from its lease");
        }
        self.store_ready(Ready::at(&newest, manager.node()))
            .await
            .map_err(|error| Failure::failed(format!("This node cannot record that it is armed: {error}")))?;
        manager.wait_all_strict(STRICT_STORE_TIMEOUT).await.map_err(to_failure)?;
        let state = manager.state();
        for (run, vm_id) in self.local_runs().await {
            let protection = self.protection_of(&state, run).unwrap_or(Protection::Unfenced);
            if let Err(error) = guard.register(run, vm_id, protection).await
                && self.runs().await.contains(&run)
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
    pub(super) async fn disarm(&self) -> Result<(), Failure> {
        let manager = self.replica_manager()?;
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
        let now = Ready::at(state, node);
        if state.nodes.get(&node).is_some_and(|own| own.armed) {
            if self.arming.get() < Some(now)
                && let Err(error) = self.store_ready(now).await
            {
                tracing::error!(%error, "cannot record that this node is armed");
                self.arming.set(Some(now));
            }
        } else if self.arming.get().is_some_and(|since| since < now)
            && let Err(error) = self.arming.clear_if_disarmed(now)
        {
            tracing::warn!(%error, "cannot remove the marker that says that this node is armed");
        }
    }

    async fn store_ready(&self, ready: Ready) -> io::Result<()> {
        let arming = std::sync::Arc::clone(&self.arming);
        tokio::task::spawn_blocking(move || arming.store(ready)).await?
    }

    /// Returns a run's protection, or `None` if no instance has that run in `state`.
    fn protection_of(&self, state: &State, run: RunId) -> Option<Protection> {
        runs(state).find(|(it, _)| *it == run).map(|(_, instance)| self.protection(state, instance))
    }

    fn protection(&self, state: &State, instance: &Instance) -> Protection {
        let mirrored = !instance.disks.is_empty() && instance.disks.iter().all(|disk| disk.mirror.is_some());
        match self.strongest_protection() {
            Protection::Unfenced if mirrored => Protection::Mirrored,
            Protection::Unfenced if counts_on_guard(state, instance) => Protection::Unfenced,
            _ => Protection::None,
        }
    }

    /// Returns the protection for a run whose instance is unknown.
    fn strongest_protection(&self) -> Protection {
        if self.arming.is_strict() && !self.exemption.is_active() { Protection::Unfenced } else { Protection::None }
    }

    /// Returns the runs in this node's hypervisors, with their VM identities.
    async fn local_runs(&self) -> Vec<(RunId, Option<VmId>)> {
        let mut runs = Vec::new();
        for driver in self.hypervisors.values() {
            let found = driver.list().await.into_iter();
            runs.extend(found.filter_map(|running| Some((run_number(&running.run)?, running.vm_id))));
        }
        runs
    }

    /// Sends the guard any changes to the local runs and their protection.
    pub(crate) async fn sync_runs_with_guard(&self, state: &State) {
        let here = self.local_runs().await;
        let all = here.iter().map(|(run, _)| *run).collect();
        self.guard.retain(&all);
        // A single pass, because this runs for every Raft log entry.
        let instances: BTreeMap<RunId, &Instance> = runs(state).filter(|(run, _)| all.contains(run)).collect();
        for (run, vm_id) in here {
            let known = || self.guard.protection(run).unwrap_or(self.strongest_protection());
            let protection = instances.get(&run).map_or_else(known, |instance| self.protection(state, instance));
            self.guard.register_async(run, vm_id, protection);
        }
    }

    /// Registers a run with the guard before its guest resumes. Fails if the guest must not run.
    pub(super) async fn register_with_guard(&self, run: RunId, vm_id: Option<VmId>) -> Result<(), Failure> {
        let protection = match self.replica_manager() {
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
}

/// Returns each instance's current run, and the run that a migration has prepared for it.
fn runs(state: &State) -> impl Iterator<Item = (RunId, &Instance)> {
    state.instances.values().flat_map(|instance| {
        instance.run.into_iter().chain(instance.migration.map(|it| it.run)).map(move |run| (run, instance))
    })
}

/// Returns whether the takeover of a class C instance (protocol, 8.5) relies on the guard: because `ha_unfenced` is
/// set, or because the watchdog resets the machine if the guard fails. Pausing any other such instance would protect
/// nothing.
fn counts_on_guard(state: &State, instance: &Instance) -> bool {
    let unfenced = || state.filled_beparams(&instance.beparams).get("ha_unfenced").and_then(ParamValue::as_bool);
    let owner = instance.owner.and_then(|owner| state.nodes.get(&owner.node));
    instance.disk_template.runs_on_any_node()
        && (unfenced() == Some(true) || owner.is_some_and(|node| node.watchdog_s.is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn that_a_node_may_be_armed_outlives_its_daemon_until_it_is_ended() {
        let dir = tempfile::tempdir().unwrap();
        let read = || Arming::new(dir.path());
        assert_eq!((read().get(), read().is_strict()), (None, false));
        read().store(Ready::Since(1, 0)).unwrap();
        let arming = read();
        assert_eq!((arming.get(), arming.is_strict()), (Some(Ready::Since(1, 0)), true));
        arming.clear_if_disarmed(Ready::Since(1, 1)).unwrap();
        assert_eq!((arming.get(), arming.is_strict(), read().get()), (None, false, None));
    }

    #[test]
    fn the_frozen_mark_is_read_and_written_as_it_was() {
        let (sample, dir) = (frozen::path(1, "node/state"), tempfile::tempdir().unwrap());
        assert_eq!(Arming::new(&sample).get(), Some(Ready::Since(1, 0)));
        Arming::new(dir.path()).store(Ready::Since(1, 0)).unwrap();
        assert_eq!(frozen::text(&dir.path().join("armed")), frozen::text(&sample.join("armed")));
    }

    /// Otherwise the master would commit that the node is armed while its guests can outlive their lease.
    #[test]
    fn a_stale_disarming_does_not_undo_the_next_arming() {
        let dir = tempfile::tempdir().unwrap();
        let arming = Arming::new(dir.path());
        arming.store(Ready::Since(1, 1)).unwrap();
        arming.store(Ready::Since(1, 0)).unwrap();
        arming.clear_if_disarmed(Ready::Since(1, 1)).unwrap();
        assert!(arming.is_strict());
        arming.clear_if_disarmed(Ready::Since(2, 0)).unwrap();
        assert!(!arming.is_strict(), "a forced recovery disarms all, and may forget disarmings");
    }

    #[test]
    fn subscribers_see_each_change_once() {
        let dir = tempfile::tempdir().unwrap();
        let arming = Arming::new(dir.path());
        let mut strict = arming.strict();
        arming.store(Ready::Since(1, 0)).unwrap();
        assert!(strict.has_changed().unwrap() && *strict.borrow_and_update());
        arming.store(Ready::Since(1, 1)).unwrap();
        assert!(!strict.has_changed().unwrap());
        arming.clear_if_disarmed(Ready::Since(1, 2)).unwrap();
        assert!(strict.has_changed().unwrap() && !*strict.borrow_and_update());
    }

    #[test]
    fn a_mark_that_is_damaged_counts() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(crate::state_dir::armed_mark(dir.path()), [0xff; 8]).unwrap();
        assert!(Arming::new(dir.path()).is_strict());
    }

    fuzzer::tests!(armed_file);

    fn armed_file(fuzzer: fuzzer::Fuzzer) {
        fuzzer.text(&["1 0\n"], |text| Ready::parse(text).is_some());
    }
}
