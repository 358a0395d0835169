//! What the master does about lives that end and guests that end: takeover, starting, watching, arming (protocol, 7.3 and 9).
//!
//! The decisions are in [`ha`] and in the state; here they are carried out. Nothing here waits for a job or a
//! lock, with one exception: an instance on which an unfinished job works is the job's, unless its node has died.
//!
//! The log, the nodes and the clock are reached through [`Master`] alone, so the simulator runs this very code.

mod arming;
mod exemptions;
mod fencing;
mod leftovers;
mod lives;
mod master;
mod ready;
mod resuming;
mod rooms;
mod starting;
#[cfg(test)]
mod tests;
mod watching;

use std::collections::{BTreeMap, BTreeSet};

use jobs::ProposeError;
use jobs::locks::Lock;
use model::{AdminState, Applied, Command, Happening, Instance, InstanceId, NodeId, NodeLife, Provision, RunId, State};
use parking_lot::{Mutex, MutexGuard};
use placement::Host;
use protocol::{Failure, Opcode};
use tokio::sync::mpsc::UnboundedReceiver;

pub use fencing::FENCE_PATIENCE;
pub use lives::Sentence;
pub use master::{Master, Votes};
pub use watching::{Ended, Heard};

/// The failover of one term in office.
#[derive(Clone, Copy)]
pub struct Failover<'a> {
    /// Its way to the outside.
    pub master: &'a dyn Master,
    /// What it keeps; the same for the whole term.
    pub memory: &'a Memory,
}

impl Failover<'_> {
    /// Keeps instances running until it is dropped. The leases tell it which lives have ended (`sentences`) and which nodes are
    /// silent for unusually long (`doubts`).
    pub async fn run(
        self,
        sentences: UnboundedReceiver<Sentence>,
        doubts: UnboundedReceiver<ha_rules::suspicion::Effect>,
    ) {
        let (starts, queued) = futures::channel::mpsc::unbounded();
        futures::join!(
            self.mind_lives(sentences, starts.clone()),
            self.mind_starts(queued),
            self.mind_doubts(doubts, starts),
            self.keep_off(),
            self.keep_watch(),
            self.keep_settled(),
            self.keep_armed(),
            self.probe_voters(),
            self.update_exemptions(),
            self.keep_rooms(),
        );
    }

    async fn submit(&self, commands: Vec<Command>) -> Result<Vec<Applied>, Failure> {
        self.master.propose(commands).await.map_err(|error| match error {
            ProposeError::Rejected(rejection) => rejection.into(),
            ProposeError::Interrupted => Failure::in_doubt("It is not known whether the change was made"),
        })
    }

    /// Waits until every earlier proposal has taken effect or never will. A read barrier does not tell that: it passes entries
    /// that are still being stored. An empty entry comes after them.
    async fn await_outcomes(&self) {
        while self.master.propose(Vec::new()).await.is_err() {
            // Out of office this is dropped.
            self.master.sleep(std::time::Duration::from_millis(50)).await;
        }
    }
}

/// What one term in office knows for this.
#[derive(Default)]
pub struct Memory {
    rooms: Mutex<BTreeMap<NodeId, Host>>,
    /// A node has got something that it lacked: an instance that fitted nowhere may fit now.
    need_met: tokio::sync::Notify,
    /// Instances whose runs are being started without a job, and the newest of these runs.
    starting: Mutex<BTreeMap<InstanceId, RunId>>,
    /// Instances that were shut down as planned and whose start has been queued.
    resumed: Mutex<BTreeSet<InstanceId>>,
    /// Held while it is judged what becomes of a guest that has ended, so that nobody judges it twice.
    judging: tokio::sync::Mutex<()>,
    /// Why nodes are not armed, one sentence each.
    unarmed: Mutex<BTreeMap<NodeId, String>>,
    /// The voters that no voter reaches, and since when. `None` until they have been probed.
    unreachable: Mutex<Option<BTreeMap<NodeId, ha_rules::Now>>>,
}

impl Memory {
    /// What the nodes have room for, as they told last.
    pub fn rooms(&self) -> BTreeMap<NodeId, Host> {
        lock(&self.rooms).clone()
    }

    /// Why a node is not armed, as far as that is known: one sentence.
    pub fn why_unarmed(&self, node: NodeId) -> Option<String> {
        lock(&self.unarmed).get(&node).cloned()
    }

    fn is_starting(&self, instance: InstanceId) -> bool {
        lock(&self.starting).contains_key(&instance)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// Whether an instance is one that should run now.
fn should_run(instance: &Instance) -> bool {
    instance.want == AdminState::Up && instance.provision == Provision::Ready
}

/// Names of the instances on which unfinished jobs work, or will.
fn worked_on(state: &State) -> BTreeSet<String> {
    let jobs = state.jobs.values().filter(|job| !job.status.is_final());
    let ops = jobs.flat_map(|job| &job.ops).filter(|op| !op.status.is_final());
    // Of an opcode that this version does not know its job is refused.
    let opcodes = ops.filter_map(|op| serde_json::from_value::<Opcode>(op.input.clone()).ok());
    let names = opcodes.flat_map(|opcode| jobs::ops::locks(&opcode, state)).filter_map(|(lock, _)| match lock {
        Lock::Instance(name) => Some(name),
        _ => None,
    });
    names.collect()
}

/// The newest record about an instance.
fn newest_of(state: &State, id: InstanceId) -> Option<&Happening> {
    let about = |what: &Happening| match what {
        Happening::TakenOver { instance, .. }
        | Happening::NotTakenOver { instance, .. }
        | Happening::Started { instance, .. }
        | Happening::NotStarted { instance, .. }
        | Happening::Crashed { instance, .. }
        | Happening::ShutDown { instance, .. }
        | Happening::Moved { instance, .. }
        | Happening::Forced { instance, .. } => *instance == id,
        _ => false,
    };
    state.history.iter().rev().map(|record| &record.what).find(|what| about(what))
}

/// The runs that a life of a node has the right to: its own, and those that are prepared there for migrations and takeovers.
pub fn runs_of(state: &State, at: NodeLife) -> BTreeSet<RunId> {
    let runs = state.instances.values().flat_map(|instance| {
        let own = instance.run.filter(|_| instance.owner == Some(at));
        let coming = instance.migration.filter(|migration| migration.to == at).map(|migration| migration.run);
        let ready = instance.standby.filter(|standby| standby.to == at).map(|standby| standby.run);
        own.into_iter().chain(coming).chain(ready)
    });
    runs.collect()
}
