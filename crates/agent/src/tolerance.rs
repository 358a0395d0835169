//! Fault tolerance (`-H ft=on`): this node sends checkpoints of such guests to their backups.
//!
//! No job and no master has a part in it. The node follows the state: so a guest is protected again by itself after a
//! migration, a takeover, a reboot, or the return of its backup.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hypervisor::{CheckpointOptions, LiveState, Running};
use model::{Instance, InstanceId, NodeId, NodeLife, RunId, State};
use parking_lot::{Mutex, MutexGuard};
use rpc::{Fault, FaultKind, Lane, Upgrade};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use crate::agent::run_name;
use crate::chain;
use crate::member::Member;
use crate::migration::tunnel;

/// Where checkpoints come in.
pub const PATH: &str = "/checkpoints";

/// The least time between two looks at the state.
const LOOK: Duration = Duration::from_millis(250);
/// Pause before checkpoints are begun again, which costs all of the guest's memory each time; doubled after each failure.
const AGAIN: Duration = Duration::from_secs(2);
const AGAIN_LATER: Duration = Duration::from_secs(60);

/// Whose checkpoints they are.
#[derive(Debug, Serialize, Deserialize)]
pub struct Origin {
    /// The protected instance.
    pub instance: InstanceId,
    /// The node that runs it.
    pub owner: NodeLife,
    /// Its run on that node.
    pub run: RunId,
    /// Its machine as it was started, whatever was configured since.
    pub machine: String,
    /// Its memory size.
    pub memory_mib: u64,
    /// Its number of vCPUs.
    pub vcpus: u32,
}

/// What is to be sent where.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Duty {
    instance: InstanceId,
    name: String,
    hypervisor: String,
    owner: NodeLife,
    run: RunId,
    backup: NodeLife,
    options: CheckpointOptions,
}

impl Duty {
    fn of(state: &State, instance: &Instance, here: NodeId) -> Option<Self> {
        let owner = instance.owner.filter(|owner| owner.node == here && !state.is_void(*owner))?;
        let tolerance = state.tolerance(instance).filter(|_| instance.migration.is_none())?;
        Some(Self {
            instance: instance.id,
            name: instance.name.clone(),
            hypervisor: instance.hypervisor.clone(),
            owner,
            run: instance.run?,
            backup: state.live(tolerance.backup?)?,
            options: CheckpointOptions {
                interval: Duration::from_millis(tolerance.interval_ms),
                silence: lease(state),
            },
        })
    }
}

/// How long a node may be silent in this cluster.
pub fn lease(state: &State) -> Duration {
    Duration::from_millis(state.cluster.as_ref().map_or(0, |cluster| cluster.lease_ms).into())
}

/// When the last checkpoint of each run was stored. The hypervisor sends them as long as somebody listens here.
#[derive(Default)]
pub(crate) struct Protections(Mutex<BTreeMap<RunId, watch::Receiver<Option<Instant>>>>);

impl Protections {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<RunId, watch::Receiver<Option<Instant>>>> {
        self.0.lock()
    }

    /// How old the checkpoint is that the run's backup has; `None` while none are being stored.
    pub fn age(&self, run: RunId) -> Option<Duration> {
        self.lock().get(&run)?.borrow().map(|stored| stored.elapsed())
    }
}

/// Keeps this node's guests protected while it is a member.
pub async fn protect(member: Arc<Member>) {
    let mut views = member.log.watch_configuration();
    let mut tasks = JoinSet::new();
    let mut begun: Vec<(Duty, AbortHandle)> = Vec::new();
    loop {
        let state = Arc::clone(&views.borrow_and_update().state);
        member.agent.backups.sweep(&state, member.id);
        let duties: Vec<Duty> = state.instances.values().filter_map(|it| Duty::of(&state, it, member.id)).collect();
        for (duty, task) in begun.extract_if(.., |(duty, _)| !duties.contains(duty)) {
            task.abort();
            member.agent.protections.lock().remove(&duty.run);
        }
        for duty in duties {
            if begun.iter().all(|(other, _)| *other != duty) {
                begun.push((duty.clone(), tasks.spawn(Arc::clone(&member).keep_sending(duty))));
            }
        }
        while tasks.try_join_next().is_some() {}
        tokio::time::sleep(LOOK).await;
        if views.changed().await.is_err() {
            return;
        }
    }
}

impl Member {
    async fn keep_sending(self: Arc<Self>, duty: Duty) {
        let mut pause = AGAIN;
        loop {
            let begun = Instant::now();
            let sent = self.send_checkpoints(&duty).await;
            pause = if sent.is_ok() || begun.elapsed() > AGAIN_LATER { AGAIN } else { AGAIN_LATER.min(pause * 2) };
            if let Err(why) = sent {
                tracing::warn!(instance = duty.name, why, "checkpoints are interrupted; retrying");
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns when they have ended, or the guest does not run.
    async fn send_checkpoints(&self, duty: &Duty) -> Result<(), String> {
        let driver = self.agent.hypervisor(&duty.hypervisor).map_err(|failure| failure.text)?;
        let (name, node) = (run_name(duty.run), duty.backup.node);
        let running = driver.list().await.into_iter().find(|it| it.run == name && it.state == LiveState::Running);
        let Some(Running { machine, memory_mib, vcpus, .. }) = running else { return Ok(()) };
        let origin = Origin { instance: duty.instance, owner: duty.owner, run: duty.run, machine, memory_mib, vcpus };
        let origin = serde_json::to_vec(&self.letter(origin)).map_err(|error| chain(&error))?;
        // The network for disks carries memory too.
        let address = self.state().nodes.get(&node).ok_or("its backup node has left the cluster")?.secondary_ip;
        let address = (address, self.config.node_port).into();
        let stream = self.client.open_stream(node.0, address, Lane::Bulk, PATH, origin.into(), duty.options.silence);
        let stream = stream.await.map_err(|error| chain(&error))?;
        let (end, ours) = tunnel::ends().map_err(|error| chain(&error))?;
        let carrying = tunnel::Carrying::start(ours, stream, std::future::ready(()));
        // The guest waits for each checkpoint.
        carrying.stop_pacing();
        let (stored, told) = watch::channel(None);
        self.agent.protections.lock().insert(duty.run, told);
        driver.send_checkpoints(&name, end, duty.options, stored).await.map_err(|error| chain(&error))
    }

    /// The backup's end of the stream.
    pub async fn back_up(&self, origin: Origin, upgrade: Upgrade) -> Result<(), Fault> {
        let state = self.state();
        let is_meant = |instance: &&Instance| {
            Duty::of(&state, instance, origin.owner.node)
                .is_some_and(|it| (it.run, it.backup.node) == (origin.run, self.id))
        };
        let Some(instance) = state.instances.get(&origin.instance).filter(is_meant) else {
            let text =
                format!("node '{}' is not the backup node of run {} according to its state", self.name(), origin.run);
            return Err(Fault::new(FaultKind::Conflict, text));
        };
        let (name, disks): (_, Vec<_>) = (instance.name.clone(), instance.disks.iter().map(|disk| disk.id).collect());
        drop(state);
        if let Ok(stream) = upgrade.accept().await
            && let Err(error) = self.agent.keep_checkpoints(origin, &disks, stream).await
        {
            tracing::info!(instance = name, %error, "stopped receiving checkpoints");
        }
        Ok(())
    }
}
