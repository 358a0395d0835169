//! Starting and stopping guests on this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hypervisor::{LiveState, MachineSpec, Shutdown};
use model::{InstanceId, RunId, State};
use parking_lot::Mutex;
use protocol::Failure;
use protocol::agent::{DiskRef, Hardware, InstanceSpec, Stopped, calls};

use super::Guests;
use crate::disks::Exporting;
use crate::hypervisors::run_name;
use crate::machines::inventory::without_unusable_vnc_port;
use crate::machines::nics;
use crate::machines::spec::disk_spec;
use crate::to_failure;

/// The latest run of each instance that was told to stop here. Run ids only increase, so neither that run nor an
/// earlier one is ever started again, even by a late or in-flight RPC.
#[derive(Default)]
pub(super) struct StoppedRuns(Mutex<BTreeMap<InstanceId, RunId>>);

impl StoppedRuns {
    pub(super) fn record(&self, id: InstanceId, run: RunId) {
        let mut over = self.0.lock();
        let last = over.entry(id).or_insert(run);
        *last = run.max(*last);
    }

    pub(super) fn contains(&self, run: RunId) -> bool {
        self.0.lock().values().any(|last| *last == run)
    }

    /// Fails if the run was already told to stop.
    pub(super) fn check(&self, spec: &InstanceSpec, run: RunId) -> Result<(), Failure> {
        match self.0.lock().get(&spec.id) {
            Some(last) if run <= *last => {
                Err(Failure::failed(format!("run {run} of instance '{}' was already told to stop", spec.name)))
            }
            _ => Ok(()),
        }
    }
}

impl Guests {
    /// Starts a run. Idempotent.
    pub(crate) async fn start(&self, spec: &InstanceSpec, run: RunId, paused: bool) -> Result<(), Failure> {
        let driver = Arc::clone(self.hypervisors.get(&spec.hypervisor)?);
        let name = run_name(run);
        let _lock = self.start_locks.acquire(run).await;
        let existing = driver.list().await.into_iter().find(|running| running.run == name);
        if existing.as_ref().is_some_and(|it| matches!(it.state, LiveState::Migrating | LiveState::PostMigrate)) {
            // A late RPC: the run was started, and its migration now decides whether it resumes here.
            return Ok(());
        }
        let vm_id = match existing {
            Some(existing) => {
                self.wait_until_served(spec, run).await?;
                self.machines.restore_disk_limits(&*driver, run).await?;
                self.standbys.lock().remove(&run);
                existing.vm_id
            }
            None => {
                self.stopped_runs.check(spec, run)?;
                let creation = async {
                    let _permit = self.disks.acquire(&spec.disks, run).await?;
                    let startable = without_unusable_vnc_port(self.machines.with_startable_cdroms(spec).await);
                    let machine = self.build(&startable, run, Exporting::Serving).await?;
                    Ok(self.boot(&*driver, machine, run).await?.vm_id)
                };
                self.create(spec, run, creation).await?
            }
        };
        self.destroy_if_stopped(spec, run).await?;
        self.lease.register_with_guard(run, vm_id).await?;
        self.machines.route(spec, run).await?;
        if !paused {
            driver.resume(&name).await.map_err(to_failure)?;
            nics::announce(driver, spec.name.clone(), nics::taps(spec), name);
        }
        Ok(())
    }

    /// Creates a paused standby VM. Its disks accept no writes until the instance is assigned to its run.
    pub(crate) async fn stand_by(&self, spec: &InstanceSpec, run: RunId) -> Result<(), Failure> {
        let _lock = self.start_locks.acquire(run).await;
        self.stopped_runs.check(spec, run)?;
        let driver = self.hypervisors.get(&spec.hypervisor)?;
        if driver.list().await.iter().any(|running| running.run == run_name(run)) {
            return Ok(());
        }
        self.standbys.lock().insert(run, spec.name.clone());
        let creation = async {
            let startable = without_unusable_vnc_port(self.machines.with_startable_cdroms(spec).await);
            let machine = self.build(&startable, run, Exporting::Standby).await?;
            self.boot(&**driver, machine, run).await
        };
        self.create(spec, run, creation).await?;
        self.destroy_if_stopped(spec, run).await
    }

    /// Creates a VM for the memory of a guest on another node, and waits until its taps forward frames. Idempotent.
    pub(crate) async fn receive(&self, spec: &InstanceSpec, run: RunId, machine: String) -> Result<(), Failure> {
        let _lock = self.start_locks.acquire(run).await;
        if self.hypervisors.live_state(&spec.hypervisor, run).await?.is_some() {
            return nics::wait_until_forwarding(&nics::taps(spec)).await;
        }
        self.stopped_runs.check(spec, run)?;
        let creation = async {
            let mut destination = self.build(spec, run, Exporting::Standby).await?;
            destination.machine = Some(machine);
            nics::hold(spec).await?;
            tracing::info!(instance = spec.name, %run, "waiting for the memory of a guest on another node");
            self.hypervisors.get(&spec.hypervisor)?.start_incoming(&destination).await.map_err(to_failure)
        };
        let made = self.create(spec, run, creation).await?;
        self.destroy_if_stopped(spec, run).await?;
        self.lease.register_with_guard(run, made.vm_id).await?;
        nics::wait_until_forwarding(&nics::taps(spec)).await
    }

    /// Creates a paused VM. QEMU exits if it can't talk to a USB device, and the guest is better off without that.
    async fn boot(
        &self,
        driver: &dyn hypervisor::Hypervisor,
        mut machine: MachineSpec,
        run: RunId,
    ) -> Result<hypervisor::Running, Failure> {
        match driver.start(&machine).await {
            Err(error) if !machine.usb_devices.is_empty() => {
                tracing::warn!(instance = machine.instance, %error, "starting the guest again without USB devices");
                self.machines.release_usb_devices(&mut machine, run)?;
                driver.start(&machine).await.map_err(to_failure)
            }
            outcome => outcome.map_err(to_failure),
        }
    }

    /// Claims the instance's taps for a run, and builds its machine.
    async fn build(&self, spec: &InstanceSpec, run: RunId, how: Exporting) -> Result<MachineSpec, Failure> {
        self.tap_claims.claim(spec.id, run).await;
        let machine = self.machines.build(spec, run, how).await?;
        crate::fault::point(self.config.fault_points.as_ref(), || "node.machine.built".into()).await;
        Ok(machine)
    }

    /// Awaits a VM's creation. No hypervisor lists a run that failed, so nothing else ends its claim on the taps.
    async fn create<T>(
        &self,
        spec: &InstanceSpec,
        run: RunId,
        creation: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let outcome = self.trials.yield_to(creation).await;
        if outcome.is_err() {
            let driver = self.hypervisors.get(&spec.hypervisor)?;
            if let Err(error) = self.release_taps(&**driver, &spec.name, spec.id, run).await {
                tracing::warn!(instance = spec.name, ?error, "cannot remove the taps of a VM that did not start");
            }
        }
        outcome
    }

    /// Returns whether any standby VM is waiting here.
    pub(super) fn has_standbys(&self) -> bool {
        !self.standbys.lock().is_empty()
    }

    /// Kills the standby VMs for which the predicate on instance name and run holds.
    pub(super) async fn kill_standbys(&self, state: &State, over: impl Fn(&str, RunId) -> bool) -> Result<(), Failure> {
        let ending: Vec<RunId> =
            self.standbys.lock().iter().filter(|(run, name)| over(name, **run)).map(|(run, _)| *run).collect();
        for run in &ending {
            // Wait for a VM that is still being created.
            let _lock = self.start_locks.acquire(*run).await;
            self.kill_runs(state, |_, it| it == *run).await?;
            self.standbys.lock().remove(run);
        }
        Ok(())
    }

    /// Waits until all mirrored disks serve a run that was created as a standby.
    async fn wait_until_served(&self, spec: &InstanceSpec, run: RunId) -> Result<(), Failure> {
        let mirrored = spec.disks.iter().filter(|disk| disk.disk.mirror.is_some());
        let serving = mirrored.map(|disk| self.disks.source(disk, run, Exporting::Serving));
        futures::future::try_join_all(serving).await.map(|_| ())
    }

    /// Destroys a new VM before its guest executes, and fails, if the run was stopped while the VM was being created.
    async fn destroy_if_stopped(&self, spec: &InstanceSpec, run: RunId) -> Result<(), Failure> {
        let Err(over) = self.stopped_runs.check(spec, run) else { return Ok(()) };
        let driver = self.hypervisors.get(&spec.hypervisor)?;
        driver.destroy(&run_name(run)).await.map_err(to_failure)?;
        self.release_taps(&**driver, &spec.name, spec.id, run).await?;
        Err(over)
    }

    /// Stops a run for good, and removes what it had on this node.
    pub(crate) async fn stop(&self, request: calls::Stop, level: model::Level) -> Result<Stopped, Failure> {
        let calls::Stop { hypervisor, instance, id, run, timeout, disks, release, only_cleanly } = request;
        // Before the run is recorded as stopped, because it may go on.
        let has_shut_down = only_cleanly && self.shut_down_guest(&hypervisor, run, timeout).await?;
        self.stopped_runs.record(id, run);
        let how = self.stop_vm(&hypervisor, &instance, run, timeout).await?;
        self.remove_remains(&hypervisor, &instance, id, run).await?;
        self.disks.end_run(&disks, run, release).await?;
        Ok(match how {
            _ if has_shut_down => Stopped::Clean,
            // Unmanaged guests came with this level.
            Stopped::Unasked if level < model::Level::START_TRIALS => Stopped::Forced,
            how => how,
        })
    }

    /// Asks a guest to shut down, and fails unless it does within `timeout` seconds. Returns whether it was running.
    async fn shut_down_guest(&self, hypervisor: &str, run: RunId, timeout: u32) -> Result<bool, Failure> {
        let driver = self.hypervisors.get(hypervisor)?;
        match driver.shutdown(&run_name(run), Duration::from_secs(u64::from(timeout))).await {
            Ok(Shutdown::Clean) => Ok(true),
            Ok(Shutdown::TimedOut) => Err(Failure::failed(format!("the guest did not shut down within {timeout} s"))),
            Err(hypervisor::Error::NoSuchRun { .. }) => Ok(false),
            Err(error) => Err(to_failure(error)),
        }
    }

    /// Removes the taps and the records of a run whose VM is gone.
    pub(crate) async fn remove_remains(
        &self,
        hypervisor: &str,
        instance: &str,
        id: InstanceId,
        run: RunId,
    ) -> Result<(), Failure> {
        self.release_taps(&**self.hypervisors.get(hypervisor)?, instance, id, run).await?;
        self.migration_records().forget(run);
        self.machines.forget(run);
        Ok(())
    }

    /// Stops a run by a guest shutdown, or by force after `timeout` seconds. Returns once the process is gone.
    async fn stop_vm(&self, hypervisor: &str, instance: &str, run: RunId, timeout: u32) -> Result<Stopped, Failure> {
        let driver = self.hypervisors.get(hypervisor)?;
        let name = run_name(run);
        let running = driver.list().await.into_iter().find(|running| running.run == name);
        if running.is_none() {
            // It may be just starting.
            driver.destroy(&name).await.map_err(to_failure)?;
            return Ok(Stopped::NotRunning);
        }
        let mut how = Stopped::Forced;
        if timeout > 0 {
            match driver.shutdown(&name, Duration::from_secs(u64::from(timeout))).await {
                Ok(Shutdown::Clean) => return Ok(Stopped::Clean),
                Ok(Shutdown::TimedOut) => tracing::info!(instance, timeout, "the guest did not shut down in time"),
                Err(hypervisor::Error::NoSuchRun { .. }) => return Ok(Stopped::Clean),
                Err(error) => {
                    tracing::warn!(instance, error = crate::chain(&error), "cannot ask the guest to shut down");
                    how = Stopped::Unasked;
                }
            }
        }
        driver.destroy(&name).await.map_err(to_failure)?;
        Ok(how)
    }

    /// Notifies a running guest that a disk has grown.
    pub(crate) async fn notify_disk_size(&self, hypervisor: &str, run: RunId, disk: &DiskRef) -> Result<(), Failure> {
        let slot = match self.machines.hardware().get::<Hardware>(run) {
            Some(now) => now.disks.iter().find(|it| it.id == disk.disk.id).map(|it| (it.slot, it.access)),
            None => Some((disk.slot, disk.disk.access)),
        };
        // The disk is not plugged in; the guest gets it at its next start.
        let Some(place) = slot else { return Ok(()) };
        let disk = &mut disk.clone();
        (disk.slot, disk.disk.access) = place;
        let source = self.disks.source(disk, run, Exporting::Serving).await?;
        let driver = self.hypervisors.get(hypervisor)?;
        let bytes = disk.disk.size_mib << 20;
        driver.resize_disk(&run_name(run), &disk_spec(disk, source), bytes).await.map_err(to_failure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machines::spec::tests::vm1;

    #[test]
    fn a_late_start_does_not_recreate_a_stopped_run() {
        let (spec, over) = (vm1(), StoppedRuns::default());
        over.check(&spec, RunId(1)).unwrap();
        over.record(spec.id, RunId(5));
        over.record(spec.id, RunId(3));
        assert!(over.check(&spec, RunId(3)).is_err());
        assert!(over.check(&spec, RunId(5)).is_err());
        over.check(&spec, RunId(6)).unwrap();
        over.check(&InstanceSpec { id: InstanceId(uuid::Uuid::from_u128(2)), ..spec }, RunId(1)).unwrap();
    }
}
