//! Starts runs that were taken over (protocol, T6): without jobs or locks, in order of priority.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender};
use futures::future::BoxFuture;
use jobs::CallError;
use jobs::ops::cdroms;
use model::{Applied, Command, DiskTemplate, Happening, Instance, InstanceId, NodeId, Params, RunId, State};
use protocol::agent::calls;

use crate::{Failover, Memory, lock};

/// Maximum number of guests that start concurrently on one node.
pub(crate) const AT_ONCE: usize = 4;
/// Timeout for a start.
const START: Duration = Duration::from_secs(60);
/// Timeout for a start from a checkpoint, including a boot if that fails.
const REVIVE: Duration = Duration::from_secs(300);
/// Timeout for stopping a run that failed to start.
const STOP: Duration = Duration::from_secs(30);
/// Maximum number of attempts to start a run on one node.
const TRIES: usize = 2;
/// How long an unreachable node is retried. A dead node is declared dead sooner.
const PATIENCE: Duration = Duration::from_secs(20);
/// Delay before a failed stop is retried.
const STOP_AGAIN: Duration = Duration::from_secs(1);
/// Delay before an unreachable node is called again.
const RETRY: Duration = Duration::from_millis(100);

/// How long a start waits for the dead node's lock on a shared file. NFSv4 releases it when that node's NFS lease
/// expires, usually after 90 s; NFSv3 when that node has rebooted.
const LOCK_TIMEOUT: Duration = Duration::from_secs(900);
/// Interval between attempts while the file is locked.
const LOCK_INTERVAL: Duration = Duration::from_secs(3);

/// A run that a takeover has assigned to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Given {
    pub instance: InstanceId,
    pub node: NodeId,
    pub run: RunId,
}

/// The outcome of a start.
enum Outcome {
    Started,
    /// The run should no longer be started: the state has changed, or another node is master.
    Over,
    Failed(String),
}

/// Hides an instance from the watcher while one of its runs is being started.
pub(crate) struct Starting<'a>(&'a Memory, Given);

/// The queue of starts. Each item is the ordered list of runs for one node.
pub(crate) type Starts<'a> = UnboundedSender<Vec<Starting<'a>>>;

impl<'a> Starting<'a> {
    /// Marks the run as starting; `None` if it is starting already.
    fn begin(memory: &'a Memory, given: Given) -> Option<Self> {
        let before = lock(&memory.starting).insert(given.instance, given.run);
        (before != Some(given.run)).then(|| Self(memory, given))
    }
}

impl Drop for Starting<'_> {
    fn drop(&mut self) {
        let mut starting = lock(&self.0.starting);
        // Keep the entry if a later run has replaced it, because this run's node has died too.
        if starting.get(&self.1.instance) == Some(&self.1.run) {
            starting.remove(&self.1.instance);
        }
    }
}

impl<'a> Failover<'a> {
    /// Queues the runs to be started in this order, several at a time on each node.
    pub(crate) fn start_all(&self, runs: Vec<Given>, starts: &Starts<'a>) {
        let mut by_node: BTreeMap<NodeId, Vec<Starting<'a>>> = BTreeMap::new();
        for starting in runs.into_iter().filter_map(|given| Starting::begin(self.memory, given)) {
            by_node.entry(starting.1.node).or_default().push(starting);
        }
        for runs in by_node.into_values() {
            // The receiver lives as long as the senders.
            let _ = starts.unbounded_send(runs);
        }
    }

    /// Executes the starts that [`Self::start_all`] queues, until dropped.
    pub(crate) fn mind_starts(self, queued: UnboundedReceiver<Vec<Starting<'a>>>) -> BoxFuture<'a, ()> {
        let on_node = move |runs: Vec<Starting<'a>>| {
            let starts = futures::stream::iter(runs).map(move |run| self.see_to_start(run, true));
            // Starts that wait for a lock don't hold up the others.
            starts.buffer_unordered(AT_ONCE).for_each_concurrent(None, move |locked| self.wait_for_lock(locked))
        };
        Box::pin(queued.for_each_concurrent(None, on_node))
    }

    /// Retries a start while a disk is locked. That is not a crash, and another node would meet the same lock.
    async fn wait_for_lock(self, mut locked: Option<Starting<'a>>) {
        let deadline = self.master.uptime() + LOCK_TIMEOUT;
        while let Some(starting) = locked {
            self.master.sleep(LOCK_INTERVAL).await;
            locked = self.see_to_start(starting, self.master.uptime() < deadline).await;
        }
    }

    /// Starts a run; if that keeps failing, moves on to another node that has the data. With `may_wait`, returns a run
    /// whose shared disk is still locked.
    async fn see_to_start(self, first: Starting<'a>, may_wait: bool) -> Option<Starting<'a>> {
        let mut starting = first;
        let mut tried = BTreeSet::new();
        loop {
            let given = starting.1;
            tried.insert(given.node);
            let state = self.master.state();
            let instance = state.instances.get(&given.instance)?;
            let (name, node) = (instance.name.clone(), state.node_name(given.node));
            let begun = self.master.uptime();
            let reason = match self.start_run(given).await {
                Outcome::Over => {
                    tracing::info!(instance = name, node, run = %given.run, "the run no longer needs to be started");
                    return None;
                }
                Outcome::Started => {
                    let ms = (self.master.uptime() - begun).as_millis() as u64;
                    tracing::info!(instance = name, node, run = %given.run, ms, "started");
                    let Given { instance, node, run } = given;
                    self.note(vec![Happening::Started { instance, name, node, run }]).await;
                    self.note_missing_cdroms(given).await;
                    return None;
                }
                Outcome::Failed(reason) if may_wait && is_locked(instance, &reason) => {
                    tracing::warn!(instance = name, node, reason, "its disk is still locked; the start is tried again");
                    return Some(starting);
                }
                Outcome::Failed(reason) => reason,
            };
            tracing::warn!(instance = name, node, run = %given.run, reason, "did not start");
            // Stop it before recording the failure: the next master ignores runs whose outcome is recorded.
            if !self.end_rest(given).await {
                return None;
            }
            let (id, at, run) = (given.instance, given.node, given.run);
            self.note(vec![Happening::NotStarted { instance: id, name, node: at, run, reason }]).await;
            // If no other node fits, the instance stays here and is left to the watcher.
            starting = Starting::begin(self.memory, self.give_elsewhere(given, &tried).await?)?;
        }
    }

    async fn start_run(&self, given: Given) -> Outcome {
        let since = self.master.uptime();
        let mut tries = 0;
        loop {
            let state = self.master.state();
            let Some(instance) = still(&state, given) else { return Outcome::Over };
            let spec = Box::new(jobs::ops::spec(&state, instance, &Params::new(), &Params::new()));
            let call = calls::Start { spec, run: given.run, paused: false };
            let within = if state.tolerance(instance).is_some() { REVIVE } else { START };
            let answer = tokio::select! {
                biased;
                answer = self.master.request(given.node, call, within) => answer,
                // This node has died too, so no answer will come.
                () = self.no_longer(given) => return Outcome::Over,
            };
            match answer {
                Ok(_) => return Outcome::Started,
                Err(CallError::Deposed) => return Outcome::Over,
                Err(CallError::Failed(failure)) => {
                    tries += 1;
                    if tries >= TRIES {
                        return Outcome::Failed(failure.text);
                    }
                    tracing::info!(run = %given.run, failure = failure.text, "did not start, trying again");
                }
                Err(CallError::Unreachable(why)) if self.master.uptime() >= since + PATIENCE => {
                    return Outcome::Failed(format!("the node does not answer: {why}"));
                }
                Err(CallError::Unreachable(_)) => self.master.sleep(RETRY).await,
            }
        }
    }

    /// Records in the history which CD-ROMs the node has omitted from a run.
    async fn note_missing_cdroms(&self, given: Given) {
        let state = self.master.state();
        let Some(instance) = still(&state, given) else { return };
        let spec = jobs::ops::spec(&state, instance, &Params::new(), &Params::new());
        let Some(question) = cdroms::question(&spec, given.run) else { return };
        let Ok(answer) = self.master.request(given.node, question, cdroms::HARDWARE_TIMEOUT).await else { return };
        let mut missing = cdroms::left_out(&spec, given.node, given.run, &answer);
        missing.retain(|what| what.since() <= state.level);
        self.note(missing).await;
    }

    /// Resolves when the state no longer assigns the run to its node.
    async fn no_longer(&self, given: Given) {
        let mut state = self.master.state();
        while still(&state, given).is_some() {
            state = self.master.changed(&state).await;
        }
    }

    /// Stops the remains of a run that failed to start: a process that was created but never resumed looks like a
    /// running one. Returns `false` if the run is no longer this master's concern.
    async fn end_rest(&self, given: Given) -> bool {
        loop {
            let state = self.master.state();
            let Some(instance) = still(&state, given) else { return false };
            let stop = jobs::ops::stop_call(instance, given.run, 0, true);
            let answer = tokio::select! {
                biased;
                answer = self.master.request(given.node, stop, STOP) => answer,
                () = self.no_longer(given) => return false,
            };
            match answer {
                Ok(_) => return true,
                Err(CallError::Deposed) => return false,
                Err(error) => {
                    tracing::warn!(run = %given.run, ?error, "could not yet stop the remains of a run that failed to start");
                    self.master.sleep(STOP_AGAIN).await;
                }
            }
        }
    }

    /// Reassigns the instance of a run that failed to start to another node, if one fits.
    async fn give_elsewhere(&self, given: Given, tried: &BTreeSet<NodeId>) -> Option<Given> {
        let state = self.master.state();
        let instance = still(&state, given)?;
        let to = next_node(&state, instance, tried, &self.memory.rooms())?;
        let reason = format!("it did not start on node '{}'", state.node_name(given.node));
        let commands = vec![
            Command::Disown { instance: given.instance, run: given.run, want: None },
            Command::Takeover { instance: given.instance, to, reason },
        ];
        match self.submit(commands).await.as_deref() {
            Ok([_, Applied::Run(run)]) => Some(Given { node: to, run: *run, ..given }),
            Ok(applied) => {
                tracing::warn!(instance = instance.name, ?applied, "could not reassign the instance to another node");
                None
            }
            Err(failure) => {
                tracing::warn!(
                    instance = instance.name,
                    failure = failure.text,
                    "could not reassign the instance to another node"
                );
                None
            }
        }
    }

    /// Appends events to the history, best effort: nothing depends on them.
    pub(crate) async fn note(&self, what: Vec<Happening>) {
        if what.is_empty() {
            return;
        }
        let notes = what.into_iter().map(|what| Command::Note(Box::new(what))).collect();
        if let Err(failure) = self.submit(notes).await {
            tracing::info!(failure = failure.text, "could not record events in the history");
        }
    }
}

/// Returns whether QEMU refused to start because another process has locked a shared disk (`block/file-posix.c`).
fn is_locked(instance: &Instance, reason: &str) -> bool {
    let phrases = ["\" lock", "Failed to lock byte"];
    instance.disk_template == DiskTemplate::SharedFile && phrases.iter().any(|phrase| reason.contains(phrase))
}

/// Returns the instance, if the run is still its current one and the node still owns it.
fn still(state: &State, given: Given) -> Option<&Instance> {
    let instance = state.instances.get(&given.instance)?;
    let owner = instance.owner.filter(|owner| owner.node == given.node && !state.is_void(*owner));
    (instance.run == Some(given.run) && owner.is_some()).then_some(instance)
}

/// Returns a node that can run the instance and has not been tried.
pub(crate) fn next_node(
    state: &State,
    instance: &Instance,
    tried: &BTreeSet<NodeId>,
    rooms: &BTreeMap<NodeId, placement::Host>,
) -> Option<NodeId> {
    let mut candidates = ha_rules::takeover::candidates(state, instance).into_iter().map(|candidate| candidate.node);
    candidates.find(|id| !tried.contains(id) && ha_rules::takeover::fits(state, instance, *id, rooms))
}
