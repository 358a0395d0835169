//! The simulated node agent. It executes the master's RPCs with the same checks and timeouts as the real one.
//!
//! Where the real agent awaits something, the request stays queued here and is retried from the start.

use std::collections::BTreeMap;

use jobs::CallError;
use mirror::driver::Progress;
use mirror::engine::Event;
use model::{Instance, JobId, NodeId, NodeLife, RunId, Uuid};
use placement::{Inventory, Need};
use protocol::Failure;
use protocol::agent::{Call, Facts, LiveInstance, LiveRun, Reply, RunState, Sending, Stopped};

use crate::cluster::daemon::Message;
use crate::cluster::guest::{Guest, Transfer};
use crate::cluster::invariants::{self, Deed};
use crate::cluster::members::{disk_named, disk_of, index, instance_id, name, owner_of};
use crate::cluster::node::{Role, Signal};
use crate::cluster::plan::Flaw;
use crate::cluster::world::World;

/// How long to wait for disks, in microseconds.
const DISKS: u64 = 20_000_000;
/// How long to wait for a lease or for the Raft log, in microseconds.
const MASTER: u64 = 5_000_000;

/// An RPC from a master to a node.
#[derive(Clone, Debug)]
pub struct Order {
    /// The id that matches the response to the request.
    pub id: u64,
    /// The master's Raft term.
    pub term: u64,
    /// The job that sent the request.
    pub job: Option<JobId>,
    /// The call.
    pub call: Call,
}

/// A request in progress.
struct Task {
    order: Order,
    from: usize,
    /// The time of arrival. `committed` is the commit index at that time.
    came: u64,
    committed: usize,
    /// Whether the part that must not be repeated has been done.
    begun: bool,
}

/// The agent's volatile state.
#[derive(Default)]
pub struct Agent {
    tasks: Vec<Task>,
    /// The highest master term seen.
    term: u64,
    /// The last run of each instance that the agent was told to stop.
    over: BTreeMap<usize, RunId>,
}

impl Agent {
    /// Returns whether a request has arrived and has not been answered.
    pub fn works_on(&self, id: u64) -> bool {
        self.tasks.iter().any(|task| task.order.id == id)
    }
}

/// What blocks a request, and for how many microseconds after its arrival it is retried.
struct Hindrance(&'static str, u64);

type Attempt<T = ()> = Result<T, Hindrance>;

fn wait(until: bool, what: &'static str, patience: u64) -> Attempt {
    if until { Ok(()) } else { Err(Hindrance(what, patience)) }
}

fn demand(holds: bool, what: &'static str) -> Attempt {
    wait(holds, what, 0)
}

impl World {
    /// Accepts a request, unless it is from a master that is known to be deposed.
    pub fn agent_hears(&mut self, node: usize, from: usize, order: Order) {
        let (came, committed) = (self.now, self.committed());
        let known = self.raft.members[node].state.office.map_or(0, |office| office.term);
        let Some(daemon) = self.daemon(node) else { return };
        let agent = &mut daemon.agent;
        agent.term = agent.term.max(known).max(order.term);
        if order.term < agent.term {
            return self.send(node, from, Role::Daemon, Message::Done(order.id, Box::new(Err(CallError::Deposed))));
        }
        agent.tasks.push(Task { order, from, came, committed, begun: false });
        self.agent_works(node);
    }

    /// Retries all pending requests.
    pub fn agent_works(&mut self, node: usize) {
        let Some(mut tasks) = self.daemon(node).map(|daemon| std::mem::take(&mut daemon.agent.tasks)) else { return };
        tasks.retain_mut(|task| {
            let answer = match self.attempt(node, task) {
                Err(Hindrance(_, patience)) if self.now < task.came + patience => return true,
                Err(Hindrance(what, _)) => Err(CallError::Failed(Failure::failed(what))),
                Ok(reply) => Ok(reply),
            };
            self.note(|| format!("node {node}: {} of job {:?}: {answer:?}", task.order.call.name(), task.order.job));
            self.send(node, task.from, Role::Daemon, Message::Done(task.order.id, Box::new(answer)));
            false
        });
        if let Some(daemon) = self.daemon(node) {
            daemon.agent.tasks = tasks;
        }
    }

    fn attempt(&mut self, node: usize, task: &mut Task) -> Attempt<Reply> {
        let Task { order: Order { call, job, .. }, committed, begun, .. } = task;
        let barrier = wait(self.raft.members[node].applied >= *committed, "the Raft log can't be reached", MASTER);
        match call {
            Call::Ping | Call::CheckInstance { .. } | Call::TakeFrames { .. } => {}
            Call::RunHooks { .. } => return Ok(Reply::Hooks(Vec::new())),
            Call::Facts { survey, .. } => {
                let survey = survey.as_ref().filter(|_| !self.plan.has(Flaw::NeedsNotSurveyed));
                let inventory = survey.map(|survey| {
                    let lacks =
                        |need: &&Need| matches!(need, Need::Hypervisor(_)) && self.machines[node].lacks_hypervisor;
                    let unmet = survey.needs.iter().filter(lacks).map(|need| (need.clone(), "no hypervisor".into()));
                    Inventory { unmet: unmet.collect(), ..Inventory::default() }
                });
                return Ok(Reply::Facts(Box::new(Facts { inventory, ..self.facts(node) })));
            }
            Call::Probe { node: other } => {
                let reaches = self.are_linked(node, index(*other)) && self.is_awake(index(*other));
                demand(reaches && !self.plan.has(Flaw::ProbesFail), "it does not answer")?;
            }
            Call::Arm => {
                barrier?;
                self.arm(node)?;
            }
            Call::StandBy { spec, run } => {
                let disk = disk_named(spec.id);
                self.is_given(node, *run, self.instance(node, disk).standby.map(|it| (it.to, it.run)))?;
                self.make(node, disk, *run, RunState::Paused, begun)?;
            }
            Call::Receive { spec, run, .. } => {
                let disk = disk_named(spec.id);
                self.is_given(node, *run, self.instance(node, disk).migration.map(|it| (it.to, it.run)))?;
                self.make(node, disk, *run, RunState::Incoming, begun)?;
                self.is_guarded(node, *run)?;
            }
            Call::Start { spec, run, .. } => {
                demand(!self.machines[node].lacks_hypervisor, "no hypervisor")?;
                let disk = disk_named(spec.id);
                self.is_given(node, *run, owner_of(self.instance(node, disk)))?;
                if !matches!(self.run_state(node, *run), Some(RunState::Migrating | RunState::PostMigrate)) {
                    self.admits(node, disk, *run)?;
                    self.make(node, disk, *run, RunState::Paused, begun)?;
                    self.resume(node, *run)?;
                    invariants::job_acts(self, *job, Deed::Started(*run));
                }
            }
            Call::Reset { run, .. } => {
                demand(self.run_state(node, *run).is_some(), "there is no such run")?;
                invariants::job_acts(self, *job, Deed::Reset);
            }
            Call::Stop { id, run, release, .. } => {
                self.stop(node, disk_named(*id), *run)?;
                self.end_run(node, disk_named(*id), *run, *release, begun)?;
                return Ok(Reply::Stopped(Stopped::Clean));
            }
            Call::DetachDisks { disks, run: Some(run), .. } => {
                self.end_run(node, disk_of(disks[0].disk.id), *run, true, begun)?;
            }
            Call::LookAtRun { run, .. } => {
                return Ok(Reply::Run(self.run_state(node, *run).map(|state| LiveRun {
                    state,
                    machine: String::new(),
                    hardware: None,
                })));
            }
            Call::Send { run, migration, to, to_run, .. } => {
                self.begin_transfer(node, *run, *migration, *to, *to_run);
                return Ok(Reply::Sending(self.sending(node, *run, *migration)));
            }
            Call::LookAtSending { run, migration, .. } => {
                let sending = self.sending(node, *run, *migration);
                wait(!matches!(sending, Sending::Active { .. }), "its memory is under way", DISKS)?;
                return Ok(Reply::Sending(sending));
            }
            Call::Quiesce { migration, disks } => {
                barrier?;
                self.quiesce(node, disk_of(disks[0]), *migration, begun)?;
            }
            Call::Continue { run, disks, .. } => {
                let state = self.run_state(node, *run);
                demand(state.is_some_and(|state| state != RunState::PostMigrate), "its memory is not here")?;
                self.admits(node, disk_of(disks[0]), *run)?;
                self.resume(node, *run)?;
                invariants::job_acts(self, *job, Deed::Migrated(*run));
            }
            Call::Stay { run, migration, disks, .. } => {
                barrier?;
                self.stay(node, disk_of(disks[0]), *run, *migration)?;
            }
            other => self.violate(format!("the RPC '{}' is not simulated", other.name())),
        }
        Ok(Reply::Done)
    }

    fn run_state(&self, node: usize, run: RunId) -> Option<RunState> {
        self.machines[node].guests.get(&run).map(|guest| guest.state)
    }

    fn instance(&self, node: usize, disk: usize) -> &Instance {
        &self.raft.members[node].state.instances[&instance_id(disk)]
    }

    fn progress(&mut self, node: usize, disk: usize) -> Attempt<&mut Progress> {
        let store = self.machines[node].stores.get_mut(&disk);
        store.map(|store| &mut store.progress).ok_or(Hindrance("there is no replica here", 0))
    }

    fn facts(&mut self, node: usize) -> Facts {
        let live = |(run, guest): (&RunId, &Guest)| {
            let state = if guest.state == RunState::Running { "running" } else { "paused" };
            LiveInstance {
                checkpoint_age_ms: None,
                balloon_mib: 0,
                instance: name(guest.disk),
                run: *run,
                memory_mib: 128,
                vcpus: 1,
                state: state.into(),
            }
        };
        let instances = self.machines[node].guests.iter().map(live).collect();
        // Sometimes report no free memory, so that a dead node may return before its guests fit elsewhere.
        let memory_free_mib = if self.faults && self.rng.chance(8) { 0 } else { 1 << 16 };
        Facts { memory_free_mib, instances, ..Facts::default() }
    }

    /// Prepares the node for being declared dead (7.3).
    fn arm(&mut self, node: usize) -> Attempt {
        if self.plan.has(Flaw::ArmedBeforeItKnows) || self.plan.has(Flaw::KeepsExemption) {
            return Ok(());
        }
        demand(!self.machines[node].mark.exempt, "it is exempt")?;
        demand(self.has_lease(node), "it has no lease yet")?;
        self.become_strict(node);
        let mut replicas = self.machines[node].stores.values().filter_map(|store| store.replica.as_ref());
        wait(replicas.all(|replica| replica.status().strict), "its replicas are not strict", MASTER)?;
        let runs: Vec<RunId> = self.machines[node].guests.keys().copied().collect();
        runs.into_iter().try_for_each(|run| self.is_guarded(node, run))
    }

    /// Checks that the run is assigned to this node. `given` is the assignment in the replicated state.
    fn is_given(&self, node: usize, run: RunId, given: Option<(NodeLife, RunId)>) -> Attempt {
        wait(self.raft.members[node].state.last_run >= run.0, "the run is not known here", 2 * MASTER)?;
        demand(self.living(node).is_some_and(|own| given == Some((own, run))), "the run is not to be here")
    }

    /// Creates a guest's process, paused, after killing the instance's stale runs.
    fn make(&mut self, node: usize, disk: usize, run: RunId, state: RunState, made: &mut bool) -> Attempt {
        if *made {
            return Ok(());
        }
        let over = self.daemon(node).and_then(|daemon| daemon.agent.over.get(&disk).copied());
        demand(over < Some(run), "the run has already been stopped")?;
        let rightful = self.rightful(node);
        let gone = self.end_runs(node, |other, guest| guest.disk == disk && !rightful.contains(&other));
        wait(gone, "an older run does not end", DISKS)?;
        let standby = self.instance(node, disk).standby.is_some_and(|it| it.run == run);
        self.machines[node].guests.entry(run).or_insert_with(|| Guest::new(disk, state, standby));
        *made = true;
        Ok(())
    }

    fn admits(&mut self, node: usize, disk: usize, run: RunId) -> Attempt {
        wait(self.progress(node, disk)?.serving.is_some_and(|(_, it)| it == Some(run)), "its disk is not served", DISKS)
    }

    /// Waits until the guard has registered the run and the node has a lease, if it needs one (L8).
    fn is_guarded(&mut self, node: usize, run: RunId) -> Attempt {
        let guarded = self.register(node, run) && self.has_lease(node);
        wait(guarded || !self.protection(node).needs_lease(), "this node has no lease now", MASTER)
    }

    /// Resumes a guest, like QMP `cont`.
    fn resume(&mut self, node: usize, run: RunId) -> Attempt {
        demand(self.run_state(node, run).is_some(), "there is no such run")?;
        self.is_guarded(node, run)?;
        wait(!self.machines[node].guests[&run].stopped, "its hypervisor does not answer", DISKS)?;
        self.guest_goes_on(node, run);
        Ok(())
    }

    fn stop(&mut self, node: usize, disk: usize, run: RunId) -> Attempt {
        if let Some(daemon) = self.daemon(node) {
            let over = daemon.agent.over.entry(disk).or_default();
            *over = run.max(*over);
        }
        let there = self.run_state(node, run).is_some();
        self.signal(node, there.then_some(run), Signal::Kill);
        wait(!there, "its process does not end", DISKS)
    }

    fn end_run(&mut self, node: usize, disk: usize, run: RunId, release: bool, asked: &mut bool) -> Attempt {
        if !*asked {
            let knows = self.raft.members[node].state.last_run >= run.0 && self.own_life(node).is_some();
            wait(knows || !release, "it has not caught up", 2 * MASTER)?;
            self.disk_takes(node, disk, Event::EndRun(run));
            if !release || owner_of(self.instance(node, disk)) != self.living(node).map(|own| (own, run)) {
                return Ok(());
            }
            *asked = true;
            self.progress(node, disk)?.released = false;
            self.disk_takes(node, disk, Event::Release);
        }
        wait(self.progress(node, disk)?.released, "its disk is not released", DISKS)
    }

    fn begin_transfer(&mut self, node: usize, run: RunId, migration: Uuid, to: NodeId, to_run: RunId) {
        let (to, done) = (index(to), self.now + self.rng.range(20_000, 700_000));
        let starts = [self.daemon_start(node), self.daemon_start(to)];
        let Some(guest) = self.machines[node].guests.get_mut(&run) else { return };
        if guest.migrations.insert(migration) && guest.state == RunState::Running {
            guest.state = RunState::Migrating;
            guest.transfer = Some(Transfer { migration, to, to_run, starts, done });
        }
    }

    fn sending(&self, node: usize, run: RunId, migration: Uuid) -> Sending {
        let sent = |guest: &&Guest| guest.transfer.is_some_and(|it| it.migration == migration);
        match self.machines[node].guests.get(&run).filter(sent).map(|guest| guest.state) {
            Some(RunState::Migrating) => Sending::Active { transferred: 0, remaining: 0, total: 0 },
            Some(RunState::PostMigrate) => {
                Sending::Complete { total_ms: None, downtime_ms: None, bytes: 0, paused: false }
            }
            _ => Sending::Failed { why: "its stream has ended".into() },
        }
    }

    fn quiesce(&mut self, node: usize, disk: usize, migration: Uuid, asked: &mut bool) -> Attempt {
        let done = self.progress(node, disk)?.quiesced.is_some_and(|(id, ..)| id == migration);
        if !*asked {
            wait(done || self.progress(node, disk)?.serving.is_some(), "its disk is not served", DISKS)?;
            demand(self.instance(node, disk).migration.is_some_and(|it| it.id == migration), "it is not prepared")?;
            *asked = true;
            self.disk_takes(node, disk, Event::Quiesce(migration));
        }
        wait(done, "its disk is not quiesced", DISKS)
    }

    fn stay(&mut self, node: usize, disk: usize, run: RunId, migration: Uuid) -> Attempt {
        let (pending, owner) = (self.instance(node, disk).migration, owner_of(self.instance(node, disk)));
        let stays = pending.is_none() && owner.is_some() && owner == self.living(node).map(|own| (own, run));
        let guest = self.machines[node].guests.get_mut(&run);
        let Some(guest) = guest.filter(|_| pending.is_none_or(|it| it.id == migration)) else { return Ok(()) };
        guest.migrations.insert(migration);
        if guest.state == RunState::Migrating {
            guest.state = RunState::Running;
        }
        let rests = guest.state == RunState::PostMigrate;
        demand(stays, "the migration was not cancelled")?;
        self.disk_takes(node, disk, Event::Resume(migration));
        if rests { self.resume(node, run) } else { Ok(()) }
    }
}
