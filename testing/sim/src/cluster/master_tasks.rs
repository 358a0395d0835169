//! The master's production job runner and HA controller. They are futures that need no runtime: the world polls them
//! when it has input for them, and executes the requests that they leave at their [`Port`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::StreamExt as _;
use futures::channel::oneshot::Sender;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use ha_controller::{Failover, FailoverState, LeaseExpiry, RunEnded};
use jobs::{CallError, ProposeError, Runner};
use model::{Applied, NodeId, Proposal, RunId, Timestamp};
use protocol::agent::Reply;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::cluster::agent::AgentRequest;
use crate::cluster::daemon::{Message, Token};
use crate::cluster::members::index;
use crate::cluster::node::{Input, Role};
use crate::cluster::port::{Port, PortRequest};
use crate::cluster::raft::Outcome;
use crate::cluster::world::{Ev, World};

/// How long to wait for a proposal before its outcome is unknown, in microseconds, as in `consensus::Config`.
const PROPOSE_TIMEOUT: u64 = 3_000_000;
/// How long a caller takes to detect a broken connection, in microseconds.
const KEEPALIVE_TIMEOUT: u64 = 700_000;

/// A task's pending wait.
enum Waiting {
    Outcome(Sender<Result<Vec<Applied>, ProposeError>>),
    Answer { to: usize, until: u64, sender: Sender<Result<Reply, CallError>> },
    Time { _sender: Sender<()> },
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The master's tasks for one term, other than the lease server.
pub struct MasterTasks {
    port: Arc<Port>,
    memory: Arc<FailoverState>,
    tasks: FuturesUnordered<BoxFuture<'static, ()>>,
    woken: Arc<Woken>,
    waiting: BTreeMap<u64, Waiting>,
    /// Sends lease expiries to the HA controller.
    pub expiries: UnboundedSender<LeaseExpiry>,
    /// Sends the failure detector's suspicions to the HA controller.
    pub suspicions: UnboundedSender<ha_rules::suspicion::Effect>,
}

impl MasterTasks {
    /// Starts the tasks of a new master.
    pub fn new(term: u64, voters: usize, broken: ha_rules::ActiveMutant) -> Self {
        let (port, memory) = (Arc::new(Port::new(term, voters)), Arc::new(FailoverState::with(broken)));
        let ((expiries, expiry_receiver), (suspicions, suspicion_receiver)) =
            (unbounded_channel(), unbounded_channel());
        let tasks = FuturesUnordered::<BoxFuture<'static, ()>>::new();
        tasks.push(Box::pin(Runner::new(port.clone()).run()));
        let (master, kept) = (Arc::clone(&port), Arc::clone(&memory));
        tasks.push(Box::pin(async move {
            Failover { master: &*master, memory: &kept }.run(expiry_receiver, suspicion_receiver).await
        }));
        Self { port, memory, tasks, woken: Arc::default(), waiting: BTreeMap::new(), expiries, suspicions }
    }

    /// Handles a node's report that a run has ended. The node repeats the report as long as it applies.
    pub fn on_run_ended(&self, node: NodeId, run: RunId, powered_off: bool) {
        let (master, memory) = (Arc::clone(&self.port), Arc::clone(&self.memory));
        let ended = RunEnded { run, how: "its process is gone".into(), powered_off };
        self.tasks.push(Box::pin(async move {
            Failover { master: &*master, memory: &memory }.on_run_ended(node, &ended).await;
        }));
    }

    /// Delivers the outcome of a proposal.
    pub fn proposed(&mut self, id: u64, outcome: Outcome) {
        if let Some(Waiting::Outcome(sender)) = self.waiting.remove(&id) {
            // The receiver may have been dropped.
            let _ = sender.send(outcome.map_err(ProposeError::Rejected));
        }
    }

    /// Delivers the response to an RPC.
    pub fn answered(&mut self, id: u64, answer: Result<Reply, CallError>) {
        if let Some(Waiting::Answer { sender, .. }) = self.waiting.remove(&id) {
            // The receiver may have been dropped.
            let _ = sender.send(answer);
        }
    }

    /// Polls the tasks until all are blocked, and returns their requests.
    fn poll(&mut self) -> Vec<PortRequest> {
        let waker = Waker::from(Arc::clone(&self.woken));
        loop {
            self.woken.0.store(false, Ordering::Relaxed);
            let ended = self.tasks.poll_next_unpin(&mut Context::from_waker(&waker)) == Poll::Ready(Some(()));
            if !ended && !self.woken.0.load(Ordering::Relaxed) {
                return std::mem::take(&mut self.port.lock_state().requests);
            }
        }
    }
}

impl World {
    fn master_tasks(&mut self, node: usize) -> Option<&mut MasterTasks> {
        self.master_term(node)?.tasks.as_mut()
    }

    /// If the node is the master, applies `action` to its tasks and polls them.
    pub fn with_master_tasks(&mut self, node: usize, action: impl FnOnce(&mut MasterTasks)) {
        let (now, uptime, lease) = (Timestamp(self.now), self.clock(node), self.times.lease);
        let member = &self.raft.members[node];
        let (state, applied) = (Arc::clone(&member.state), member.applied as u64);
        let Some(master_term) = self.master_term(node) else { return };
        let Some(tasks) = &mut master_term.tasks else { return };
        {
            let mut port = tasks.port.lock_state();
            let is_served = |id: &NodeId| master_term.grants.age(*id, uptime).is_some_and(|age| age < lease);
            port.served = state.nodes.keys().copied().filter(is_served).collect();
            let is_awaited = |id: &NodeId| master_term.grants.is_awaited(*id, uptime);
            port.awaited = state.nodes.keys().copied().filter(is_awaited).collect();
            if !Arc::ptr_eq(&port.state, &state) {
                port.watchers.clear();
            }
            (port.state, port.applied, port.now, port.uptime) = (state, applied, now, uptime);
        }
        action(tasks);
        let term = master_term.term;
        for request in tasks.poll() {
            self.execute_port_request(node, term, request);
        }
    }

    fn execute_port_request(&mut self, node: usize, term: u64, request: PortRequest) {
        let (id, start) = (self.next_id(), self.daemon_start(node));
        let (waiting, delay) = match request {
            PortRequest::CancelExpiry(of, generation) => {
                return self.leases_step(node, ha_rules::grants::Event::ExpiryCancelled { node: of, generation });
            }
            PortRequest::Sleep(time, sender) => {
                let delay = self.machines[node].clock.until(self.clock(node) + time, self.now);
                (Waiting::Time { _sender: sender }, delay)
            }
            PortRequest::Propose(commands, sender) => {
                let proposal =
                    Proposal { incarnation: self.inc(), master_term: Some(term), at: Timestamp(self.now), commands };
                self.propose(node, proposal, start, Token::MasterTask(id));
                (Waiting::Outcome(sender), PROPOSE_TIMEOUT)
            }
            PortRequest::Call(to, call, job, within, sender) => {
                let (to, until) = (index(to), self.now + within.as_micros() as u64);
                let request = AgentRequest { id, term, job, call: *call };
                self.send(node, to, Role::Daemon, Message::Request(Box::new(request)));
                (Waiting::Answer { to, until, sender }, KEEPALIVE_TIMEOUT)
            }
        };
        self.after(delay, Ev::At(node, Role::Daemon, Some(start), Input::MasterTask(id)));
        if let Some(tasks) = self.master_tasks(node) {
            tasks.waiting.insert(id, waiting);
        }
    }

    /// Handles the expiry of a wait. An RPC is extended while its node is still executing it.
    pub fn master_task_timer(&mut self, node: usize, id: u64) {
        let Some(waiting) = self.master_tasks(node).and_then(|tasks| tasks.waiting.get(&id)) else {
            return;
        };
        if let Waiting::Answer { to, until, .. } = *waiting
            && self.now < until
            && self.are_linked(node, to)
            && self.daemon(to).is_some_and(|daemon| daemon.agent.is_executing(id))
        {
            let start = self.daemon_start(node);
            return self.after(KEEPALIVE_TIMEOUT, Ev::At(node, Role::Daemon, Some(start), Input::MasterTask(id)));
        }
        self.with_master_tasks(node, |tasks| drop(tasks.waiting.remove(&id)));
    }
}
