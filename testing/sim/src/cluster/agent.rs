//! The simulated node agent. It executes the master's RPCs with the same checks and timeouts as the real one.
//!
//! Where the real agent awaits something, the request stays queued here and is retried from the start.

use std::collections::BTreeMap;

use jobs::CallError;
use mirror::driver::Progress;
use mirror::engine::Event;
use model::{Instance, JobId, NodeGeneration, NodeId, RunId, Uuid};
use placement::{Inventory, Need, TrialOutcome};
use protocol::Failure;
use protocol::agent::{Call, Facts, LiveInstance, LiveRun, Reply, RunState, Sending, Stopped};

use crate::cluster::daemon::Message;
use crate::cluster::guest::{Guest, Transfer};
use crate::cluster::invariants::{self, JobEffect};
use crate::cluster::members::{disk_named, disk_of, index, instance_id, name, owner_of};
use crate::cluster::node::{Role, Signal};
use crate::cluster::plan::Flaw;
use crate::cluster::world::World;

/// How long to wait for disks, in microseconds.
pub const DISK_TIMEOUT: u64 = 20_000_000;
/// How long to wait for a lease or for the Raft log, in microseconds.
const MASTER_TIMEOUT: u64 = 5_000_000;

/// An RPC from a master to a node.
#[derive(Clone, Debug)]
pub struct AgentRequest {
    /// The id that matches the response to the request.
    pub id: u64,
    /// The master's Raft term.
    pub term: u64,
    /// The job that sent the request.
    pub job: Option<JobId>,
    pub call: Call,
}

/// A request in progress.
struct Task {
    request: AgentRequest,
    from: usize,
    /// The time of arrival. `committed` is the commit index at that time.
    arrived: u64,
    committed: usize,
    /// Whether the part that must not be repeated has been done.
    started: bool,
}

/// The agent's volatile state.
#[derive(Default)]
pub struct Agent {
    tasks: Vec<Task>,
    /// The highest master term seen.
    term: u64,
    /// The last run of each instance that the agent was told to stop.
    stopped_runs: BTreeMap<usize, RunId>,
}

impl Agent {
    /// Has the pending calls to the disk process made again, since that has restarted.
    pub fn repeat_disk_calls(&mut self) {
        for task in &mut self.tasks {
            task.started &=
                !matches!(task.request.call, Call::Stop { .. } | Call::DetachDisks { .. } | Call::Quiesce { .. });
        }
    }

    /// Returns whether the agent was told to stop a run.
    pub fn has_stopped(&self, run: RunId) -> bool {
        self.stopped_runs.values().any(|stopped| *stopped == run)
    }

    /// Returns whether a request has arrived and has not been answered.
    pub fn is_executing(&self, id: u64) -> bool {
        self.tasks.iter().any(|task| task.request.id == id)
    }
}

/// What blocks a request, and for how many microseconds after its arrival it is retried.
pub struct Blocked(&'static str, u64);

pub type Attempt<T = ()> = Result<T, Blocked>;

pub fn wait(until: bool, what: &'static str, timeout: u64) -> Attempt {
    if until { Ok(()) } else { Err(Blocked(what, timeout)) }
}

pub fn require(holds: bool, what: &'static str) -> Attempt {
    wait(holds, what, 0)
}

impl World {
    /// Accepts a request, unless it is from a master that is known to be deposed.
    pub fn agent_receive(&mut self, node: usize, from: usize, request: AgentRequest) {
        let (arrived, committed) = (self.now, self.committed());
        let known = self.raft.members[node].state.master_term.map_or(0, |it| it.term);
        let Some(daemon) = self.daemon(node) else { return };
        let agent = &mut daemon.agent;
        agent.term = agent.term.max(known).max(request.term);
        if request.term < agent.term {
            let response = Message::Response(request.id, Box::new(Err(CallError::Deposed)));
            return self.send(node, from, Role::Daemon, response);
        }
        agent.tasks.push(Task { request, from, arrived, committed, started: false });
        self.poll_agent(node);
    }

    /// Retries all pending requests.
    pub fn poll_agent(&mut self, node: usize) {
        let Some(mut tasks) = self.daemon(node).map(|daemon| std::mem::take(&mut daemon.agent.tasks)) else { return };
        tasks.retain_mut(|task| {
            let response = match self.attempt(node, task) {
                Err(Blocked(_, timeout)) if self.now < task.arrived + timeout => return true,
                Err(Blocked(what, _)) => Err(CallError::Failed(Failure::failed(what))),
                Ok(reply) => Ok(reply),
            };
            self.note(|| {
                format!("node {node}: {} of job {:?}: {response:?}", task.request.call.name(), task.request.job)
            });
            self.send(node, task.from, Role::Daemon, Message::Response(task.request.id, Box::new(response)));
            false
        });
        if let Some(daemon) = self.daemon(node) {
            daemon.agent.tasks = tasks;
        }
    }

    fn attempt(&mut self, node: usize, task: &mut Task) -> Attempt<Reply> {
        let Task { request: AgentRequest { call, job, .. }, committed, started, .. } = task;
        let barrier =
            wait(self.raft.members[node].applied >= *committed, "the Raft log can't be reached", MASTER_TIMEOUT);
        match call {
            Call::Ping | Call::CheckInstance { .. } | Call::RedirectFrames { .. } => {}
            Call::RunHooks { .. } => return Ok(Reply::Hooks(Vec::new())),
            Call::Replicas { .. } => return Ok(Reply::Replicas(Vec::new())),
            Call::Facts { survey, .. } => {
                let survey = survey.as_ref().filter(|_| !self.plan.has(Flaw::NeedsNotSurveyed));
                let inventory = survey.map(|survey| {
                    let lacks =
                        |need: &&Need| matches!(need, Need::Hypervisor(_)) && self.machines[node].lacks_hypervisor;
                    let unmet = survey.needs.iter().filter(lacks).map(|need| (need.clone(), "no hypervisor".into()));
                    let has_failed = self.machines[node].fails_trial && !self.plan.has(Flaw::TrialsNotSurveyed);
                    let tried = self.raft.state.instances.values().filter(|_| has_failed);
                    let trials = tried.map(|it| (it.hypervisor.clone(), TrialOutcome::Failed("no tap".into())));
                    Inventory { unmet: unmet.collect(), trials: trials.collect(), ..Inventory::default() }
                });
                return Ok(Reply::Facts(Box::new(Facts { inventory, ..self.facts(node) })));
            }
            Call::Probe { node: other } => {
                let reaches = self.are_linked(node, index(*other)) && self.is_awake(index(*other));
                require(reaches && !self.plan.has(Flaw::ProbesFail), "it does not answer")?;
            }
            Call::CaughtUp { .. } => barrier?,
            Call::CutSnapshot { snapshot, run, .. } => {
                barrier?;
                return self.cut(node, *snapshot, *run).map(Reply::Cut);
            }
            Call::Arm => {
                barrier?;
                self.arm(node)?;
            }
            Call::StandBy { spec, run } => {
                let disk = disk_named(spec.id);
                self.require_assigned(node, *run, self.instance(node, disk).standby.map(|it| (it.to, it.run)))?;
                self.create_guest(node, disk, *run, RunState::Paused, started)?;
            }
            Call::Receive { spec, run, .. } => {
                let disk = disk_named(spec.id);
                self.require_assigned(node, *run, self.instance(node, disk).migration.map(|it| (it.to, it.run)))?;
                self.create_guest(node, disk, *run, RunState::Incoming, started)?;
                self.wait_for_guard(node, *run)?;
            }
            Call::Start { spec, run, .. } => {
                require(!self.machines[node].lacks_hypervisor, "no hypervisor")?;
                let disk = disk_named(spec.id);
                self.require_assigned(node, *run, owner_of(self.instance(node, disk)))?;
                if !matches!(self.run_state(node, *run), Some(RunState::Migrating | RunState::PostMigrate)) {
                    self.recover(node, *run)?;
                    self.wait_for_disks(node, disk, *run)?;
                    self.create_guest(node, disk, *run, RunState::Paused, started)?;
                    self.resume(node, *run)?;
                    invariants::on_job_effect(self, *job, JobEffect::Started(*run));
                }
            }
            Call::Reset { run, .. } => {
                require(self.run_state(node, *run).is_some(), "there is no such run")?;
                invariants::on_job_effect(self, *job, JobEffect::Reset);
            }
            Call::Stop { .. } if self.plan.has(Flaw::ConfirmsStopEarly) => return Ok(Reply::Stopped(Stopped::Forced)),
            Call::Stop { id, run, release, .. } => {
                self.stop(node, disk_named(*id), *run)?;
                self.end_run(node, disk_named(*id), *run, *release, started)?;
                return Ok(Reply::Stopped(Stopped::Clean));
            }
            Call::DetachDisks { disks, run: Some(run), .. } => {
                self.end_run(node, disk_of(disks[0].disk.id), *run, true, started)?;
            }
            Call::QueryRun { run, .. } => {
                let live = |state| LiveRun { state, machine: String::new(), hardware: None };
                return Ok(Reply::Run(self.run_state(node, *run).map(live)));
            }
            Call::Send { run, migration, to, to_run, .. } => {
                let has_filters = self.machines[node].guests.get(run).is_some_and(|guest| guest.vm.filters.is_some());
                wait(!has_filters, "its session does not end", DISK_TIMEOUT)?;
                self.begin_transfer(node, *run, *migration, *to, *to_run);
                return Ok(Reply::Sending(self.sending(node, *run, *migration)));
            }
            Call::QueryTransfer { run, migration, .. } => {
                let sending = self.sending(node, *run, *migration);
                wait(!matches!(sending, Sending::Active { .. }), "its memory is under way", DISK_TIMEOUT)?;
                return Ok(Reply::Sending(sending));
            }
            Call::Quiesce { migration, disks } => {
                barrier?;
                self.quiesce(node, disk_of(disks[0]), *migration, started)?;
            }
            Call::ResumeOnTarget { run, disks, .. } => {
                let state = self.run_state(node, *run);
                require(state.is_some_and(|state| state != RunState::PostMigrate), "its memory is not here")?;
                self.wait_for_disks(node, disk_of(disks[0]), *run)?;
                self.resume(node, *run)?;
                invariants::on_job_effect(self, *job, JobEffect::Migrated(*run));
            }
            Call::ResumeOnSource { run, migration, disks, .. } => {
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

    pub fn wait_for_disk_process(&mut self, node: usize) -> Attempt {
        wait(
            self.reach_disks(node) || self.machines[node].stores.is_empty(),
            "its disk process does not answer",
            DISK_TIMEOUT,
        )
    }

    pub fn progress(&mut self, node: usize, disk: usize) -> Attempt<&mut Progress> {
        self.wait_for_disk_process(node)?;
        let store = self.machines[node].stores.get_mut(&disk);
        store.map(|store| &mut store.progress).ok_or(Blocked("there is no replica here", 0))
    }

    fn facts(&mut self, node: usize) -> Facts {
        let live = |(run, guest): (&RunId, &Guest)| {
            let state = if guest.state == RunState::Running { "running" } else { "paused" };
            LiveInstance {
                qemu_outdated: None,
                checkpoint_age_ms: None,
                guest: None,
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
        require(self.has_lease(node), "it has no lease yet")?;
        if self.machines[node].mark.exempt {
            self.follow_exemption(node);
            self.update_disks(node);
        }
        require(!self.machines[node].mark.exempt, "it is exempt")?;
        self.become_strict(node);
        if !self.plan.has(Flaw::ArmsWithoutDiskProcess) {
            self.wait_for_disk_process(node)?;
        }
        let mut replicas = self.machines[node].stores.values().filter_map(|store| store.replica.as_ref());
        wait(replicas.all(|replica| replica.status().strict), "its replicas are not strict", MASTER_TIMEOUT)?;
        let runs: Vec<RunId> = self.machines[node].guests.keys().copied().collect();
        runs.into_iter().try_for_each(|run| self.wait_for_guard(node, run))
    }

    /// Checks that the run is assigned to this node. `given` is the assignment in the replicated state.
    fn require_assigned(&self, node: usize, run: RunId, given: Option<(NodeGeneration, RunId)>) -> Attempt {
        wait(self.raft.members[node].state.last_run >= run.0, "the run is not known here", 2 * MASTER_TIMEOUT)?;
        require(self.live_generation(node).is_some_and(|own| given == Some((own, run))), "the run is not to be here")
    }

    /// Creates a guest's process, paused, after killing the instance's stale runs.
    fn create_guest(&mut self, node: usize, disk: usize, run: RunId, state: RunState, made: &mut bool) -> Attempt {
        if *made {
            return Ok(());
        }
        let stopped_run = self.daemon(node).and_then(|daemon| daemon.agent.stopped_runs.get(&disk).copied());
        require(stopped_run < Some(run), "the run has already been stopped")?;
        let rightful = self.assigned_runs(node);
        let gone = self.end_runs(node, |other, guest| guest.disk == disk && !rightful.contains(&other));
        wait(gone, "an older run does not end", DISK_TIMEOUT)?;
        let standby = self.instance(node, disk).standby.is_some_and(|it| it.run == run);
        self.machines[node].guests.entry(run).or_insert_with(|| Guest::new(disk, state, standby));
        *made = true;
        Ok(())
    }

    /// Returns whether all disks of an instance have made this progress.
    fn all_disks(&mut self, node: usize, instance: usize, holds: impl Fn(&Progress) -> bool) -> Attempt<bool> {
        self.plan.disks_of(instance).try_fold(true, |all, disk| Ok(all && holds(self.progress(node, disk)?)))
    }

    fn notify_disks(&mut self, node: usize, instance: usize, event: Event) {
        self.plan.disks_of(instance).for_each(|disk| self.disk_input(node, disk, event.clone()));
    }

    pub fn wait_for_disks(&mut self, node: usize, instance: usize, run: RunId) -> Attempt {
        let serves = |progress: &Progress| progress.serving.is_some_and(|(_, served)| served == Some(run));
        wait(self.all_disks(node, instance, serves)?, "its disk is not served", DISK_TIMEOUT)
    }

    /// Waits until the guard has registered the run and the node has a lease, if it needs one (L8).
    fn wait_for_guard(&mut self, node: usize, run: RunId) -> Attempt {
        let guarded = self.register(node, run) && self.has_lease(node);
        wait(guarded || !self.protection(node).needs_lease(), "this node has no lease now", MASTER_TIMEOUT)
    }

    /// Resumes a guest, like QMP `cont`.
    fn resume(&mut self, node: usize, run: RunId) -> Attempt {
        require(self.run_state(node, run).is_some(), "there is no such run")?;
        self.wait_for_guard(node, run)?;
        wait(!self.machines[node].guests[&run].stopped, "its hypervisor does not answer", DISK_TIMEOUT)?;
        self.resume_guest(node, run);
        Ok(())
    }

    fn stop(&mut self, node: usize, disk: usize, run: RunId) -> Attempt {
        if let Some(daemon) = self.daemon(node) {
            let stopped_run = daemon.agent.stopped_runs.entry(disk).or_default();
            *stopped_run = run.max(*stopped_run);
        }
        let there = self.run_state(node, run).is_some();
        self.signal(node, there.then_some(run), Signal::Kill);
        wait(!there, "its process does not end", DISK_TIMEOUT)
    }

    fn end_run(&mut self, node: usize, disk: usize, run: RunId, release: bool, asked: &mut bool) -> Attempt {
        if !*asked {
            let knows = self.raft.members[node].state.last_run >= run.0 && self.own_generation(node).is_some();
            wait(knows || !release, "it has not caught up", 2 * MASTER_TIMEOUT)?;
            self.wait_for_disk_process(node)?;
            self.notify_disks(node, disk, Event::EndRun(run));
            if !release || owner_of(self.instance(node, disk)) != self.live_generation(node).map(|own| (own, run)) {
                return Ok(());
            }
            *asked = true;
            for disk in self.plan.disks_of(disk) {
                self.progress(node, disk)?.released = false;
            }
            self.notify_disks(node, disk, Event::Release);
        }
        wait(self.all_disks(node, disk, |progress| progress.released)?, "its disk is not released", DISK_TIMEOUT)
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
        let is_quiesced = |progress: &Progress| progress.quiesced.is_some_and(|(id, ..)| id == migration);
        let done = self.all_disks(node, disk, is_quiesced)?;
        if !*asked {
            let is_served =
                self.all_disks(node, disk, |progress| is_quiesced(progress) || progress.serving.is_some())?;
            wait(is_served, "its disk is not served", DISK_TIMEOUT)?;
            require(self.instance(node, disk).migration.is_some_and(|it| it.id == migration), "it is not prepared")?;
            *asked = true;
            self.notify_disks(node, disk, Event::Quiesce(migration));
        }
        wait(done, "its disk is not quiesced", DISK_TIMEOUT)
    }

    fn stay(&mut self, node: usize, disk: usize, run: RunId, migration: Uuid) -> Attempt {
        let (pending, owner) = (self.instance(node, disk).migration, owner_of(self.instance(node, disk)));
        let stays = pending.is_none() && owner.is_some() && owner == self.live_generation(node).map(|own| (own, run));
        let guest = self.machines[node].guests.get_mut(&run);
        let Some(guest) = guest.filter(|_| pending.is_none_or(|it| it.id == migration)) else { return Ok(()) };
        guest.migrations.insert(migration);
        if guest.state == RunState::Migrating {
            guest.state = RunState::Running;
        }
        let rests = guest.state == RunState::PostMigrate;
        require(stays, "the migration was not cancelled")?;
        self.wait_for_disk_process(node)?;
        self.notify_disks(node, disk, Event::Resume(migration));
        if rests { self.resume(node, run) } else { Ok(()) }
    }
}
