//! Fault tolerance by sessions (protocol, section 13): begins and ends them, keeps standby VMs, and resumes those.
//!
//! Checkpoints and frames pass through the disk process, so a session outlives the daemon. This part reconciles the VMs
//! with the replicated state, in one task for each run with `ft=on` (`primary`) and for each standby VM (`standby`).
//!
//! It owns a record for each VM that takes part in a session. A record is written before the VM is touched, and removed
//! last, so a later daemon finds whatever is half done. It also owns the suspensions of protection for operations.

mod primary;
mod restart;
mod standby_vms;
mod suspension;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hypervisor::SessionSupport;
use mirror::driver::Authority;
use mirror::engine::Outcome;
use model::ft::{Change, Reason, Report, Session};
use model::{Command, InstanceId, NodeGeneration, RunId, State};
use protocol::Failure;
use protocol::agent::{FtStatistics, FtSupport};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use self::standby_vms::{PATH, StandbyRequest};
use self::suspension::Suspensions;
use crate::config::Config;
use crate::disks::Disks;
use crate::guests::Guests;
use crate::hypervisors::{Hypervisors, run_name};
use crate::lease::Lease;
use crate::machines::Machines;
use crate::member::Member;
use crate::member::reconcile::reconcile;
use crate::records::Records;
use crate::run_locks::RunLocks;
use crate::to_failure;

/// How long a hung disk process may delay the node's facts and metrics.
const STATISTICS_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay before a step that must succeed in the end is repeated.
const STEP_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The sessions in which this node is the primary or the backup node.
pub struct Sessions {
    hypervisors: Arc<Hypervisors>,
    disks: Arc<Disks>,
    lease: Arc<Lease>,
    machines: Arc<Machines>,
    guests: Arc<Guests>,
    /// A [`primary::Record`] for each protected run.
    primaries: Records,
    /// Signals that one of those records was removed.
    ended: watch::Sender<()>,
    suspensions: Suspensions,
    /// A [`standby_vms::Record`] for each reserved run.
    standbys: Records,
    /// Serializes the creation, loading and removal of each standby VM.
    standby_locks: RunLocks,
}

/// A VM on this node. It may outlast its instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Vm {
    instance: InstanceId,
    name: String,
    hypervisor: String,
    run: RunId,
}

impl Vm {
    fn of(instance: &model::Instance, run: RunId) -> Self {
        Self { instance: instance.id, name: instance.name.clone(), hypervisor: instance.hypervisor.clone(), run }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Task {
    Primary(Vm),
    Standby(Vm),
}

/// What the tasks work with.
struct Context {
    sessions: Arc<Sessions>,
    member: Arc<Member>,
    authority: Box<dyn Authority>,
}

/// Keeps this node's guests protected, and its standby VMs in line with their sessions, while it is a member.
pub async fn protect(member: Arc<Member>, sessions: Arc<Sessions>, authority: Box<dyn Authority>) {
    let context = Arc::new(Context { sessions, member, authority });
    let start = |task| {
        let context = Arc::clone(&context);
        async move {
            match task {
                Task::Primary(vm) => primary::run(&context, &vm).await,
                Task::Standby(vm) => standby_vms::run(&context, &vm).await,
            }
        }
    };
    reconcile(&context.member, |state| context.tasks(state), start).await;
}

impl Context {
    /// Returns the tasks, at most one for each run. A VM with a record keeps its task whatever the state says.
    fn tasks(&self, state: &State) -> Vec<Task> {
        let (mut primaries, mut standbys) = (BTreeMap::new(), BTreeMap::new());
        for instance in state.instances.values() {
            if instance.owner.is_some_and(|owner| owner.node == self.member.id)
                && let Some(run) = instance.run
                && state.wants_session(instance)
            {
                primaries.insert(run, Vm::of(instance, run));
            }
            if let Some(session) = state.ft.sessions.get(&instance.id)
                && session.backup.node == self.member.id
            {
                standbys.insert(session.id, Vm::of(instance, session.id));
            }
        }
        for primary::Record { vm, .. } in self.sessions.primaries.all() {
            primaries.insert(vm.run, vm);
        }
        for standby_vms::Record { vm, .. } in self.sessions.standbys.all() {
            standbys.insert(vm.run, vm);
        }
        primaries.into_values().map(Task::Primary).chain(standbys.into_values().map(Task::Standby)).collect()
    }

    async fn propose(&self, by: NodeGeneration, instance: InstanceId, change: Change) -> Outcome {
        self.authority.propose(self.member.incarnation(), Command::Ft(Report { by, instance, change })).await
    }
}

/// Waits for a state that meets a condition.
async fn until(member: &Member, holds: impl Fn(&State) -> bool) -> Arc<State> {
    let mut views = member.log.watch_configuration();
    let found = views.wait_for(|view| holds(&view.state)).await.map(|view| Arc::clone(&view.state));
    match found {
        Ok(state) => state,
        // The membership is ending, and its tasks with it.
        Err(_) => std::future::pending().await,
    }
}

fn failed(error: impl std::error::Error) -> Reason {
    Reason::Failed(crate::chain(&error))
}

impl Sessions {
    pub(crate) fn new(
        config: &Config,
        hypervisors: &Arc<Hypervisors>,
        disks: &Arc<Disks>,
        lease: &Arc<Lease>,
        machines: &Arc<Machines>,
        guests: &Arc<Guests>,
    ) -> Arc<Self> {
        Arc::new(Self {
            hypervisors: Arc::clone(hypervisors),
            disks: Arc::clone(disks),
            lease: Arc::clone(lease),
            machines: Arc::clone(machines),
            guests: Arc::clone(guests),
            primaries: Records(config.run_dir.join("ft-primaries")),
            ended: Default::default(),
            suspensions: Default::default(),
            standbys: Records(config.run_dir.join("ft-standbys")),
            standby_locks: Default::default(),
        })
    }

    /// Returns whether a run, or else the installed hypervisor, can take part in a session.
    pub(crate) async fn support(&self, hypervisor: &str, run: Option<RunId>) -> Result<FtSupport, Failure> {
        let support = self.hypervisors.get(hypervisor)?.session_support(run.map(run_name).as_deref()).await;
        let SessionSupport { mut refusal, version, accelerator, .. } = support.map_err(to_failure)?;
        // The disk process keeps its version until its guard is restarted.
        if let Err(error) = self.disks.replica_manager()?.ft_statistics().await {
            refusal.get_or_insert(format!("{error}; after an upgrade, restart the guard"));
        }
        Ok(FtSupport { refusal, version, accelerator: accelerator.to_string() })
    }

    async fn cpu_vendor(&self, hypervisor: &str) -> Result<Option<String>, Failure> {
        if !model::capabilities::hypervisor(hypervisor).cpu_models {
            return Ok(None);
        }
        Ok(self.hypervisors.get(hypervisor)?.offer().await.map_err(to_failure)?.vendor.clone())
    }

    /// Whether a run is the primary of a session that has not been cleared away. Its exit must not be reported yet: a
    /// restart would boot a guest that the backup node can resume (F12).
    pub fn is_primary(&self, run: RunId) -> bool {
        self.primaries.get::<primary::Record>(run).is_some()
    }

    /// Returns the statistics of the sessions whose primary this node is, or none if the disk process does not answer.
    pub async fn statistics(&self) -> Vec<FtStatistics> {
        let Ok(manager) = self.disks.replica_manager() else { return Vec::new() };
        if manager.state().ft.sessions.values().all(|session| session.primary.node != manager.node()) {
            return Vec::new();
        }
        let answer = tokio::time::timeout(STATISTICS_TIMEOUT, manager.ft_statistics()).await;
        answer.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Closes the NBD exports of a session's protected or reserved run, for good.
    async fn close_exports(&self, session: &Session, run: RunId) -> Result<(), Failure> {
        self.disks.end_run(&Vec::from_iter(session.disks.keys().copied()), run, false).await
    }
}
