//! The backup node's standby VMs: creating them, loading one after a takeover, and removing the others.

use std::time::Duration;

use hypervisor::{LiveState, Running};
use mirror::engine::Outcome;
use model::ft::{Change, Phase, Reason, Recovery, Session};
use model::params::{CrossVendor, HvParams};
use model::{Instance, InstanceId, NodeId, ParamValue, Params, RunId, State};
use placement::{Obstacle, VendorChange};
use protocol::Failure;
use protocol::agent::{FtSupport, Hardware, InstanceSpec, SeedSpec};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{Context, STEP_RETRY_DELAY, Sessions, Vm, failed, primary, until};
use crate::disks::serve_timeout;
use crate::hypervisors::{run_name, run_number};
use crate::member::Member;
use crate::to_failure;

/// Path on the node port for a [`StandbyRequest`].
pub const PATH: &str = "/ft/standby";

/// Timeout for the session's Raft log entry to arrive.
const SESSION_ENTRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a takeover in progress is checked for its outcome.
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A primary's request for a standby VM that matches its own, regardless of later configuration changes.
#[derive(Debug, Serialize, Deserialize)]
pub struct StandbyRequest {
    pub(super) instance: InstanceId,
    /// Without a session, the node only checks that it could create the VM.
    pub(super) session: Option<RunId>,
    pub(super) support: FtSupport,
    pub(super) machine: String,
    pub(super) memory_mib: u64,
    /// The vCPUs at the VM's start.
    pub(super) vcpus: u32,
    pub(super) hardware: Hardware,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) cpu_vendor: Option<String>,
}

/// Exists from before a standby VM is created until it is removed, or its takeover is complete.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub vm: Vm,
    session: Session,
    /// Set before the guest executes here. Until then, the run's VM is the standby VM.
    recovery: Option<Recovery>,
}

/// What a state of any age means for a standby VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Waiting,
    /// Its run is the instance's run.
    TakenOver,
    Unused,
}

impl Fate {
    pub fn of(state: &State, vm: &Vm) -> Self {
        if state.instances.get(&vm.instance).is_some_and(|instance| instance.run == Some(vm.run)) {
            Self::TakenOver
        } else if state.last_run < vm.run.0 || session_of(state, vm.instance, vm.run).is_some() {
            Self::Waiting
        } else {
            Self::Unused
        }
    }
}

fn session_of(state: &State, instance: InstanceId, id: RunId) -> Option<&Session> {
    state.ft.sessions.get(&instance).filter(|session| session.id == id)
}

/// Follows a standby VM until it is removed, or the outcome of its takeover is committed.
pub(super) async fn run(context: &Context, vm: &Vm) {
    let Context { sessions, member, .. } = context;
    loop {
        let state = until(member, |state| Fate::of(state, vm) != Fate::Waiting).await;
        if Fate::of(&state, vm) == Fate::Unused {
            let Err(failure) = sessions.remove_standby(vm).await else { return };
            tracing::warn!(instance = vm.name, %failure, "cannot remove an unused standby VM");
            sleep(STEP_RETRY_DELAY).await;
        } else if let Some(Record { session, recovery: Some(recovery), .. }) = sessions.standbys.get(vm.run)
            && matches!(sessions.hypervisors.live_state(&vm.hypervisor, vm.run).await, Ok(Some(LiveState::Running)))
        {
            let change = Change::Recovered(vm.run, recovery);
            while context.propose(session.backup, vm.instance, change.clone()).await == Outcome::Unknown {
                sleep(STEP_RETRY_DELAY).await;
            }
            let _lock = sessions.standby_locks.acquire(vm.run).await;
            return sessions.standbys.forget(vm.run);
        } else {
            sleep(RECOVERY_POLL_INTERVAL).await;
        }
    }
}

/// Checks that the backup node's hypervisor can load what the primary's sends.
pub(super) fn check_support(node: &str, own: &FtSupport, primary: &FtSupport) -> Result<(), Reason> {
    match &own.refusal {
        Some(why) => Err(Reason::Unsupported(format!("on node '{node}', {why}"))),
        None if own != primary => Err(Reason::Unsupported(format!(
            "the guest's hypervisor has version {} ({}), but node '{node}' has {} ({}); make the nodes equal, then \
             migrate or restart the instance",
            primary.version, primary.accelerator, own.version, own.accelerator
        ))),
        None => Ok(()),
    }
}

impl StandbyRequest {
    fn spec(&self, member: &Member, state: &State, instance: &Instance) -> Result<InstanceSpec, Reason> {
        let mut size = Params::new();
        size.insert("maxmem".into(), ParamValue::Int(self.memory_mib.try_into().unwrap_or(i64::MAX)));
        size.insert("vcpus".into(), ParamValue::Int(i64::from(self.vcpus) + i64::from(self.hardware.added_vcpus)));
        let mut spec = protocol::agent::spec(state, instance, &Params::new(), &size).with(Some(self.hardware.clone()));
        if let Some(SeedSpec::NoCloud(settings)) = &mut spec.seed
            && let Some(user_data) = &mut settings.user_data
        {
            user_data.0 = member.decrypt(&user_data.0).map_err(|_| {
                let node = member.name();
                Reason::Unsupported(format!(
                    "node '{node}' lacks the key of the guest's user data; make it a master candidate"
                ))
            })?;
        }
        Ok(spec)
    }
}

impl Sessions {
    /// Whether a VM only holds the checkpoints of a guest.
    pub(crate) fn is_standby(&self, vm: &Running) -> bool {
        // A VM that was adopted while the guard had stopped it counts as paused.
        matches!(vm.state, LiveState::Incoming | LiveState::Paused)
            && run_number(&vm.run).is_some_and(|run| self.standbys.get::<Record>(run).is_some())
    }

    /// Answers the request of the node `from`.
    pub async fn stand_by(&self, member: &Member, from: NodeId, request: StandbyRequest) -> Result<(), Reason> {
        let known = until(member, |state| request.session.is_none_or(|id| state.last_run >= id.0));
        let lagging = |_| Reason::Failed(format!("node '{}' has not caught up with the cluster", member.name()));
        let state = timeout(SESSION_ENTRY_TIMEOUT, known).await.map_err(lagging)?;
        let instance = state.instances.get(&request.instance).ok_or(Reason::Operation)?;
        if instance.owner.is_none_or(|owner| owner.node != from) || member.shutdown.has_begun() {
            return Err(Reason::Operation);
        }
        let spec = request.spec(member, &state, instance)?;
        self.remove_unused_standbys(member, instance.id).await.map_err(failed)?;
        let Some(id) = request.session else {
            self.check_standby(member, &spec, &request).await?;
            return self.check_vendor(&state, instance, request.cpu_vendor).await;
        };
        let session = session_of(&state, instance.id, id).filter(|session| Some(session.backup) == member.generation());
        let record =
            Record { vm: Vm::of(instance, id), session: session.ok_or(Reason::Operation)?.clone(), recovery: None };
        self.create_standby(member, &spec, &record, request).await
    }

    /// A resume is a migration, and one that crashes would be worse than the boot of an ordinary takeover.
    async fn check_vendor(&self, state: &State, instance: &Instance, primary: Option<String>) -> Result<(), Reason> {
        let policy = HvParams::decode(&state.hvparams_of(instance, &instance.hvparams)).migration_cross_vendor;
        match primary.zip(self.cpu_vendor(&instance.hypervisor).await.map_err(failed)?) {
            Some((from, to)) if from != to && policy != CrossVendor::Allow => {
                Err(Reason::Unsupported(Obstacle::CpuVendor(VendorChange { from, to }).to_string()))
            }
            _ => Ok(()),
        }
    }

    /// The reasons name nothing that varies, because each new one is committed.
    async fn check_standby(
        &self,
        member: &Member,
        spec: &InstanceSpec,
        request: &StandbyRequest,
    ) -> Result<(), Reason> {
        let (driver, node) = (self.hypervisors.get(&spec.hypervisor).map_err(failed)?, member.name());
        // An earlier run, such as the source of a migration, has the instance's taps until it is cleared away.
        if driver.list().await.iter().any(|vm| vm.instance == spec.name)
            || self.primaries.all::<primary::Record>().iter().any(|record| record.vm.instance == spec.id)
        {
            return Err(Reason::Operation);
        }
        check_support(&node, &self.support(&spec.hypervisor, None).await.map_err(failed)?, &request.support)?;
        let needed = request.memory_mib;
        if driver.node_info().await.map_err(failed)?.memory_free_mib < needed {
            return Err(Reason::Unsupported(format!(
                "node '{node}' lacks {needed} MiB of free memory for the standby VM"
            )));
        }
        self.machines.check_needs(spec).await.map_err(|failure| Reason::Unsupported(failure.text))
    }

    /// After a failure the primary ends the session, upon which [`run`] removes what was created.
    async fn create_standby(
        &self,
        member: &Member,
        spec: &InstanceSpec,
        record: &Record,
        request: StandbyRequest,
    ) -> Result<(), Reason> {
        let run = record.vm.run;
        let _lock = self.standby_locks.acquire(run).await;
        if self.standbys.get::<Record>(run).is_some() {
            return Err(Reason::Failed("the standby VM was requested twice".into()));
        }
        self.record_standby(record).map_err(failed)?;
        // Checked after the record exists, since only that keeps the task alive beyond the session's end.
        if record.session.phase_in(&member.log.watch_configuration().borrow().state) != Some(Phase::Syncing) {
            self.standbys.forget(run);
            return Err(Reason::Operation);
        }
        self.guests.receive(spec, run, request.machine).await.map_err(failed)?;
        let support = self.support(&spec.hypervisor, Some(run)).await.map_err(failed)?;
        check_support(&member.name(), &support, &request.support)?;
        let stream = self.disks.replica_manager().map_err(failed)?.ft_receive(&record.session).await.map_err(failed)?;
        let driver = self.hypervisors.get(&spec.hypervisor).map_err(failed)?;
        driver.stand_by(&run_name(run), stream.into()).await.map_err(failed)
    }

    fn record_standby(&self, record: &Record) -> Result<(), Failure> {
        let written = self.standbys.write(record.vm.run, record);
        written.map_err(|error| Failure::failed(format!("the standby VM can't be recorded: {error}")))
    }

    /// Removes an instance's standby VMs whose sessions have ended, so that a new VM can have their taps.
    pub(crate) async fn remove_unused_standbys(&self, member: &Member, instance: InstanceId) -> Result<(), Failure> {
        for Record { vm, .. } in self.standbys.all() {
            if vm.instance == instance && Fate::of(&member.state(), &vm) == Fate::Unused {
                self.remove_standby(&vm).await?;
            }
        }
        Ok(())
    }

    async fn remove_standby(&self, vm: &Vm) -> Result<(), Failure> {
        let _lock = self.standby_locks.acquire(vm.run).await;
        let Some(Record { session, .. }) = self.standbys.get(vm.run) else { return Ok(()) };
        self.destroy(vm).await?;
        self.guests.remove_remains(&vm.hypervisor, &vm.name, vm.instance, vm.run).await?;
        self.close_exports(&session, vm.run).await?;
        self.standbys.forget(vm.run);
        Ok(())
    }

    async fn destroy(&self, vm: &Vm) -> Result<(), Failure> {
        self.hypervisors.get(&vm.hypervisor)?.destroy(&run_name(vm.run)).await.map_err(to_failure)
    }

    /// Precedes every start. If the run was reserved by a session, it leaves either a paused VM that matches the disks,
    /// which the start resumes, or no VM, so that the guest boots (F10). Idempotent.
    pub(crate) async fn prepare_start(&self, member: &Member, spec: &InstanceSpec, run: RunId) -> Result<(), Failure> {
        let _lock = self.standby_locks.acquire(run).await;
        // A late request. A new VM would have no filters, and a takeover could revoke its output (F12).
        if self.is_primary(run) && self.hypervisors.find_run(&spec.hypervisor, run).await?.is_none() {
            return Err(Failure::failed(format!("run {run} of instance '{}' has ended", spec.name)));
        }
        let mut record = match (self.standbys.get::<Record>(run), session_of(&member.state(), spec.id, run).cloned()) {
            (Some(record), _) => record,
            // The primary has failed before it asked for the standby VM. A VM without a record is the guest itself.
            (None, Some(session)) if self.hypervisors.find_run(&spec.hypervisor, run).await?.is_none() => {
                let vm = Vm { instance: spec.id, name: spec.name.clone(), hypervisor: spec.hypervisor.clone(), run };
                Record { vm, session, recovery: None }
            }
            (None, _) => return Ok(()),
        };
        let recovery = match record.recovery {
            None => self.load(&record.vm).await?,
            Some(Recovery::Resumed) if self.hypervisors.find_run(&spec.hypervisor, run).await?.is_none() => {
                Recovery::Booted("the standby VM has exited".into())
            }
            Some(_) => return Ok(()),
        };
        match &recovery {
            Recovery::Resumed => tracing::info!(instance = spec.name, %run, "resuming from the last checkpoint"),
            Recovery::Booted(why) => {
                tracing::warn!(instance = spec.name, %run, why, "booting the guest although it has ft=on");
                self.destroy(&record.vm).await?;
            }
        }
        record.recovery = Some(recovery);
        self.record_standby(&record)
    }

    /// Rewinds the disks and loads the last checkpoint. After an error the rewind may still run, so nothing may start.
    async fn load(&self, vm: &Vm) -> Result<Recovery, Failure> {
        let manager = self.disks.replica_manager()?;
        // The clients' frames queue in the taps meanwhile.
        let redirect = async {
            match self.machines.redirect_traffic(vm.instance, vm.run).await {
                Ok(()) => Ok(()),
                // The bridge may have been recreated since the VM was.
                Err(_) => self.machines.connect_taps(vm.instance, vm.run).await,
            }
        };
        let (recovery, redirected) = tokio::join!(manager.ft_resume(vm.run), redirect);
        if let Err(failure) = redirected {
            tracing::warn!(instance = vm.name, %failure, "a NIC of the standby VM is disconnected");
        }
        if let booted @ Recovery::Booted(_) = recovery.map_err(to_failure)? {
            return Ok(booted);
        }
        let driver = self.hypervisors.get(&vm.hypervisor)?;
        let Err(error) = driver.wait_until_loaded(&run_name(vm.run), serve_timeout(&manager)).await else {
            return Ok(Recovery::Resumed);
        };
        tracing::warn!(instance = vm.name, error = crate::chain(&error), "cannot load the last checkpoint");
        Ok(Recovery::Booted("the standby VM did not load the last checkpoint".into()))
    }
}
