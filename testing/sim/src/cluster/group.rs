//! Replaces the Raft oracle with the production consensus: openraft on its simulated runtime, with each member's store
//! on a disk that loses unsynced writes.
//!
//! The world controls time. Before it handles its next event, it runs the members until that event is due or one of
//! them has output. A paused daemon neither sends nor receives; only its timers keep running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use consensus::testing::Disk;
use consensus::{
    Config, Consensus, Log, NodeInfo, ProposeError, RaftReply, RaftRequest, Status, Store, Task, Transport,
    TransportError, View,
};
use model::{NodeId, Proposal, State};
use openraft_rt::{AsyncRuntime as _, Instant as _};
use openraft_rt_sim::{SimInstant, SimRuntime as Rt};
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt as _;
use tokio::sync::Notify;

use crate::cluster::daemon::Token;
use crate::cluster::invariants;
use crate::cluster::members::{bootstrap_cluster, index, is_witness, node_id, proposal, voters};
use crate::cluster::node::{DiskCondition, Input, Role};
use crate::cluster::plan::Plan;
use crate::cluster::raft::{Leader, Outcome};
use crate::cluster::world::World;

/// How long bootstrapping a cluster may take.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout of a leadership transfer or a read barrier.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

struct Member {
    log: Arc<dyn Log>,
    start: u64,
}

/// The state shared between the world and the members.
#[derive(Default)]
struct Inner {
    members: BTreeMap<usize, Member>,
    cut: BTreeSet<(usize, usize)>,
    paused: BTreeSet<usize>,
    /// The nodes whose disk I/O never completes.
    stuck: BTreeSet<usize>,
    /// Whether messages are occasionally delayed for a long time.
    faults: bool,
    starts: u64,
    changed: BTreeSet<usize>,
    outcomes: Vec<(usize, u64, Token, Outcome)>,
    /// The results of [`Group::barrier`]. `None` while the request is pending.
    barriers: BTreeMap<usize, Option<usize>>,
}

#[derive(Default)]
struct Shared {
    inner: Mutex<Inner>,
    notify: Notify,
}

impl Shared {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    fn is_alive(&self, node: usize, start: u64) -> bool {
        self.inner().members.get(&node).is_some_and(|member| member.start == start)
    }

    fn update_and_notify(&self, news: impl FnOnce(&mut Inner)) {
        news(&mut self.inner());
        self.notify.notify_one();
    }
}

/// The members of a cluster's Raft group.
pub struct Group {
    runtime: Rt,
    start_time: SimInstant,
    shared: Arc<Shared>,
    disks: Vec<Disk>,
    witnesses: BTreeSet<usize>,
    /// The highest index that any member has applied.
    pub newest: u64,
}

/// One member's transport to the others.
struct SimTransport {
    shared: Arc<Shared>,
    from: usize,
    start: u64,
}

impl SimTransport {
    async fn transit(&self, from: usize, to: usize) {
        let late = self.shared.inner().faults && random_in(0..=99) < 3;
        let micros = if late { random_in(3_000..=400_000) } else { random_in(100..=2_500) };
        Rt::sleep(Duration::from_micros(micros)).await;
        let lost = {
            let inner = self.shared.inner();
            inner.cut.contains(&(from, to)) || inner.paused.contains(&from) || inner.paused.contains(&to)
        };
        if lost || !self.shared.is_alive(self.from, self.start) {
            std::future::pending::<()>().await;
        }
    }
}

#[async_trait]
impl Transport for SimTransport {
    async fn send(
        &self,
        to: NodeId,
        _address: &str,
        request: RaftRequest,
        within: Duration,
    ) -> Result<RaftReply, TransportError> {
        let exchange = async {
            let there = index(to);
            self.transit(self.from, there).await;
            let member = self.shared.inner().members.get(&there).map(|member| Arc::clone(&member.log));
            let member = member.ok_or_else(|| TransportError::Unreachable("the member is not running".into()))?;
            let reply = member.handle(node_id(self.from), request).await;
            self.transit(there, self.from).await;
            Ok(reply)
        };
        Rt::timeout(within, exchange).await.unwrap_or(Err(TransportError::Timeout))
    }
}

fn random_in(range: std::ops::RangeInclusive<u64>) -> u64 {
    Rt::thread_rng().random_range(range)
}

fn info(node: usize) -> NodeInfo {
    NodeInfo { address: format!("node{node}") }
}

impl Group {
    /// Bootstraps a group, and returns it with the cluster's initial state. An error is a defect of the simulation.
    pub fn bootstrap(plan: &Plan, size: u64) -> Result<(Self, State), String> {
        let nodes = plan.kinds.len();
        let mut runtime = Rt::with_seed(plan.seed);
        let start_time = runtime.block_on(async { SimInstant::now() });
        let mut group = Self {
            runtime,
            start_time,
            shared: Arc::default(),
            disks: (0..nodes).map(|_| Disk::default()).collect(),
            witnesses: (0..nodes).filter(|node| is_witness(plan, *node)).collect(),
            newest: 0,
        };
        for node in 0..nodes {
            group.start(node)?;
        }
        let first = group.log(0).ok_or("the first member has not started")?;
        let to_text = |error: &dyn std::fmt::Display| error.to_string();
        group.runtime.block_on(first.bootstrap(info(0))).map_err(|error| to_text(&error))?;
        let term = first.status().term;
        bootstrap_cluster(plan, size, term, |commands| {
            let proposed = group.runtime.block_on(first.propose(proposal(&first.state(), commands)));
            proposed.map(|_| ()).map_err(|error| to_text(&error))
        })?;
        for node in 1..nodes {
            let added = group.runtime.block_on(first.add_learner(node_id(node), info(node), BOOTSTRAP_TIMEOUT));
            added.map_err(|error| to_text(&error))?;
        }
        let voters = voters(&first.state());
        group.runtime.block_on(first.set_voters(voters, BOOTSTRAP_TIMEOUT)).map_err(|error| to_text(&error))?;
        group.start_time = group.runtime.block_on(async { SimInstant::now() });
        let state = State::clone(&first.state());
        Ok((group, state))
    }

    fn log(&self, node: usize) -> Option<Arc<dyn Log>> {
        self.shared.inner().members.get(&node).map(|member| Arc::clone(&member.log))
    }

    /// Starts a daemon's member from the content of its disk.
    fn start(&mut self, node: usize) -> Result<(), String> {
        let start = {
            let mut inner = self.shared.inner();
            if inner.members.contains_key(&node) {
                // Still running since the bootstrap.
                return Ok(());
            }
            inner.starts += 1;
            inner.barriers.remove(&node);
            inner.starts
        };
        let shared = Arc::clone(&self.shared);
        let writer = Box::new(move |task: Task| {
            let shared = Arc::clone(&shared);
            drop(Rt::spawn(async move {
                Rt::sleep(Duration::from_micros(random_in(100..=4_000))).await;
                while shared.inner().stuck.contains(&node) {
                    Rt::sleep(Duration::from_millis(10)).await;
                }
                // A stopped member can't write, because the disk was opened for that start only.
                task();
            }));
        });
        let transport = SimTransport { shared: Arc::clone(&self.shared), from: node, start };
        let config = Config { is_witness: self.witnesses.contains(&node), ..Config::default() };
        let disk = self.disks[node].open();
        let shared = Arc::clone(&self.shared);
        self.runtime.block_on(async move {
            let store = Store::on_backend(disk, writer, node_id(node), None);
            let store = store.map_err(|error| format!("{error}: {:?}", std::error::Error::source(&error)))?;
            let started = Consensus::<Rt>::start(store, config, Arc::new(transport)).await;
            let log: Arc<dyn Log> = started.map_err(|error| error.to_string())?;
            let (mut views, mut statuses) = (log.watch(), log.watch_status());
            shared.update_and_notify(|inner| {
                inner.members.insert(node, Member { log, start });
                inner.changed.insert(node);
            });
            let notifier = Arc::clone(&shared);
            drop(Rt::spawn(async move {
                while views.changed().await.is_ok() {
                    notifier.update_and_notify(|inner| inner.changed.extend([node]));
                }
            }));
            drop(Rt::spawn(async move {
                while statuses.changed().await.is_ok() {
                    shared.update_and_notify(|inner| inner.changed.extend([node]));
                }
            }));
            Ok(())
        })
    }

    /// Stops a daemon's member, with a power failure if `power` is set.
    pub fn stop_member(&mut self, node: usize, power: bool) {
        let Some(member) = self.shared.inner().members.remove(&node) else { return };
        let disk = &self.disks[node];
        self.runtime.block_on(async {
            match power {
                true => {
                    let mut rng = Rt::thread_rng();
                    disk.crash(|| rng.random_bool(0.5));
                }
                false => disk.restart(),
            }
            // Shut down only to end its tasks. It can no longer reach its disk or its peers.
            drop(Rt::spawn(async move { member.log.shutdown().await }));
        });
    }

    /// Counts a lease round that `node` has confirmed as a heartbeat, if it came from its leader (V4).
    pub fn record_round(&mut self, node: usize, from: usize) {
        let Some(log) = self.log(node) else { return };
        self.runtime.block_on(async {
            if log.status().leader == Some(node_id(from)) {
                log.record_round();
            }
        });
    }

    /// Tells the leader `node` that a voter has confirmed a round.
    pub fn record_confirmation(&mut self, node: usize, voter: usize, term: u64, age: Duration) {
        let Some(log) = self.log(node) else { return };
        self.runtime.block_on(async { log.record_confirmation(node_id(voter), term, age) });
    }

    /// Submits a proposal. If its fate is unknown, no outcome is delivered.
    pub fn propose(&mut self, node: usize, proposal: Proposal, start: u64, token: Token) {
        let Some(log) = self.log(node) else { return };
        let shared = Arc::clone(&self.shared);
        let task = async move {
            let outcome = match log.propose(proposal).await {
                Ok(committed) => Ok(committed.applied),
                Err(ProposeError::Rejected(why)) => Err(why),
                Err(_) => return,
            };
            shared.update_and_notify(|inner| {
                inner.changed.insert(node);
                inner.outcomes.push((node, start, token, outcome));
            });
        };
        self.runtime.block_on(async { drop(Rt::spawn(task)) });
    }

    /// Makes the node's next [`Self::barrier`] a new one.
    pub fn forget_barrier(&self, node: usize) {
        self.shared.inner().barriers.remove(&node);
    }

    /// Returns the index that a node must apply to see everything committed before its first call, once that is known.
    pub fn barrier(&mut self, node: usize, leader: Option<usize>) -> Option<usize> {
        let mut inner = self.shared.inner();
        if let Some(known) = inner.barriers.get(&node).copied() {
            return known;
        }
        let member = leader.and_then(|leader| inner.members.get(&leader));
        let (leader, log) = (leader?, Arc::clone(&member?.log));
        if inner.cut.contains(&(node, leader)) || inner.cut.contains(&(leader, node)) || inner.paused.contains(&leader)
        {
            return None;
        }
        inner.barriers.insert(node, None);
        drop(inner);
        let shared = Arc::clone(&self.shared);
        let task = async move {
            let read = log.read_barrier(LEADER_TIMEOUT).await;
            let mut inner = shared.inner();
            match read {
                Ok(index) => inner.barriers.insert(node, Some(index as usize)),
                Err(_) => inner.barriers.remove(&node),
            };
        };
        self.runtime.block_on(async { drop(Rt::spawn(task)) });
        None
    }

    /// Transfers leadership away from a witness, which leads only until another member can.
    fn hand_over(&mut self, node: usize, log: Arc<dyn Log>) {
        let mut others = log.status().voters;
        others.remove(&node_id(node));
        let Some(start) = self.shared.inner().members.get(&node).map(|member| member.start) else { return };
        let shared = Arc::clone(&self.shared);
        let task = async move {
            // Retry, as the daemon does.
            while shared.is_alive(node, start)
                && log.status().is_leader
                && log.transfer_to_any(&others, LEADER_TIMEOUT).await.is_err()
            {
                Rt::sleep(Duration::from_millis(100)).await;
            }
        };
        self.runtime.block_on(async { drop(Rt::spawn(task)) });
    }

    /// Runs the members until `until` or until one has output. Returns the current time in microseconds.
    fn run_until(&mut self, until: u64) -> u64 {
        let due = self.start_time + Duration::from_micros(until);
        let (start_time, shared) = (self.start_time, Arc::clone(&self.shared));
        self.runtime.block_on(async move {
            // Wake on output or at the deadline, whichever comes first.
            let _ = Rt::timeout_at(due, shared.notify.notified()).await;
            (SimInstant::now() - start_time).as_micros() as u64
        })
    }
}

impl World {
    /// Starts the Raft member of a node's daemon.
    pub fn start_member(&mut self, node: usize) {
        let started = self.group.as_mut().map_or(Ok(()), |group| group.start(node));
        if let Err(error) = started {
            self.violate(format!("the consensus of node {node} does not start: {error}"));
        }
        let member = &mut self.raft.members[node];
        (member.leader, member.hint) = (None, None);
    }

    /// Runs consensus until the world's next event is due. Returns whether it produced output that the world must
    /// handle first.
    pub fn advance_consensus(&mut self, due: u64) -> bool {
        let nodes = 0..self.machines.len();
        let is_paused = |node: &usize| self.machines[*node].daemon.as_ref().is_some_and(|daemon| daemon.paused);
        let paused: BTreeSet<usize> = nodes.clone().filter(is_paused).collect();
        let slow = self.now < self.log_slow;
        let stuck = nodes.filter(|node| slow || self.machines[*node].disks == DiskCondition::Stalled).collect();
        let Some(group) = &mut self.group else { return false };
        {
            let mut inner = group.shared.inner();
            if inner.cut != self.net.cut {
                inner.cut.clone_from(&self.net.cut);
            }
            (inner.paused, inner.stuck, inner.faults) = (paused.clone(), stuck, self.faults);
        }
        self.now = group.run_until(due).max(self.now);
        let (changed, outcomes) = {
            let mut inner = group.shared.inner();
            let changed: BTreeSet<usize> = inner.changed.difference(&paused).copied().collect();
            inner.changed.retain(|node| paused.contains(node));
            (changed, inner.outcomes.extract_if(.., |(node, ..)| !paused.contains(node)).collect::<Vec<_>>())
        };
        let news = !changed.is_empty() || !outcomes.is_empty();
        for node in changed {
            self.member_changed(node);
        }
        for (node, start, token, outcome) in outcomes {
            self.deliver(node, Role::Daemon, Some(start), Input::Outcome(token, outcome));
        }
        news
    }

    /// Handles a member's newly applied entries or change of leader.
    fn member_changed(&mut self, node: usize) {
        let Some(group) = &mut self.group else { return };
        let Some(log) = group.log(node) else { return };
        let (Status { term, leader, is_leader, .. }, View { index: applied, state, .. }) = (log.status(), log.view());
        let is_newest = applied > group.newest;
        group.newest = group.newest.max(applied);
        let led = self.raft.members[node].leader.is_some();
        if is_leader && !led && group.witnesses.contains(&node) {
            group.hand_over(node, log);
        }
        if is_newest {
            let before = std::mem::replace(&mut self.raft.state, Arc::clone(&state));
            invariants::committed(self, &before);
        }
        let now = self.now;
        let member = &mut self.raft.members[node];
        (member.term, member.hint) = (term, leader.map(index));
        member.leader = is_leader.then(|| Leader::new(term, now));
        let news = std::mem::replace(&mut member.applied, applied as usize) != applied as usize;
        if news {
            member.state = Arc::clone(&state);
            self.state_changed(node);
        }
        if is_leader && !led {
            self.note(|| format!("node {node} leads in term {term}"));
        }
    }
}
