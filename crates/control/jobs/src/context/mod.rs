//! The execution context of an operation: its step records, its job log, the replicated state, and RPCs to nodes.

mod call;
mod halt;

use std::net::Ipv4Addr;
use std::sync::Arc;

use model::{Applied, Command, Job, JobChange, JobId, LogSeverity, NodeId, Op, State, Timestamp, Uuid};
use parking_lot::Mutex;
use protocol::agent::{CallError, KILL_DELAY, killed};
use protocol::reason::{Reason, TRAIL};
use protocol::{ErrorCode, Failure, Opcode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

pub use self::call::NodeCall;
pub use self::halt::Halt;
pub(crate) use self::halt::{ABORT_STEP, HaltExt};
use crate::entry::Entry;
use crate::reservations::{Locked, Reservation, Reservations};
use crate::runner::Locks;
use crate::world::{ProposeError, World};

/// Name of the step that records that an operation was killed.
const KILLED: &str = "killed";

/// The context of one attempt to execute an opcode.
#[derive(Clone)]
pub struct Context {
    world: Arc<dyn World>,
    job: JobId,
    op: usize,
    /// Prefix of each step name: see [`Self::within`].
    part: String,
    /// Whether only warnings are written to the job log.
    quiet: bool,
    earlier: Arc<Mutex<Option<EarlierLog>>>,
    reservations: Arc<Reservations>,
    locks: Arc<Mutex<Locks>>,
}

/// The job log lines written by earlier attempts.
struct EarlierLog {
    lines: Vec<String>,
    /// How many of them this attempt has passed.
    passed: usize,
}

impl Context {
    pub(crate) fn new(
        world: Arc<dyn World>,
        job: JobId,
        op: usize,
        reservations: Arc<Reservations>,
        locks: Arc<Mutex<Locks>>,
    ) -> Self {
        Self { world, job, op, part: String::new(), quiet: false, earlier: Arc::default(), reservations, locks }
    }

    pub(crate) fn locks(&self) -> &Arc<Mutex<Locks>> {
        &self.locks
    }

    /// Says that the opcode may take hours from here on, whatever its class. It then keeps no shorter job from a slot.
    pub(crate) fn mark_bulk(&self) {
        self.locks.lock().table.mark_bulk(self.job);
    }

    /// Locks the memory reservations and returns them with a matching snapshot of the state.
    pub(crate) fn reservations(&self) -> (Locked<'_>, Arc<State>) {
        self.reservations.lock(|| self.state())
    }

    /// A reservation that lasts as long as this opcode.
    pub(crate) fn reservation(&self, instance: &str, node: NodeId, memory_mib: u64) -> Reservation {
        Reservation { job: self.job, op: self.op, instance: instance.to_owned(), node, memory_mib, newcomer: None }
    }

    /// Returns a copy of this context that uses another [`World`].
    pub(crate) fn in_world(&self, world: Arc<dyn World>) -> Self {
        Self { world, ..self.clone() }
    }

    /// Returns a context for a nested operation. Its step names are prefixed with `part`, and only its warnings are
    /// logged, because the administrator did not request it directly.
    pub fn within(&self, part: &str) -> Self {
        Self { part: format!("{}{part}/", self.part), quiet: true, ..self.clone() }
    }

    /// As [`Self::within`], for a part whose progress the administrator wants to see.
    pub fn stage(&self, part: &str) -> Self {
        Self { quiet: self.quiet, ..self.within(part) }
    }

    /// Returns the name under which a step is recorded.
    pub(crate) fn full_name(&self, step: &str) -> String {
        format!("{}{step}", self.part)
    }

    /// Returns the user who submitted the job.
    pub fn user(&self) -> String {
        self.state().jobs.get(&self.job).map_or_else(String::new, |job| job.user.clone())
    }

    /// Builds the command that submits a child job with this job's user, priority and reason trail. The child runs
    /// after the jobs in `depends`.
    pub fn child_job(&self, opcodes: Vec<Opcode>, depends: &[JobId]) -> Command {
        let (mut trail, name) = self
            .with_op(|op| (Reason::trail(&op.input), op.input["OP_ID"].as_str().unwrap_or_default().to_lowercase()))
            .unwrap_or_default();
        trail.push(
            Reason(format!("gnt:opcode:{name}"), format!("job={};index={}", self.job, self.op), 0).dated(self.now()),
        );
        let ops = opcodes.into_iter().map(|opcode| {
            let mut input = json!(opcode);
            input[TRAIL] = json!(trail);
            (input, opcode.summary())
        });
        let priority = self.state().jobs.get(&self.job).map_or(0, |job| job.priority);
        let depends = depends.iter().map(|id| (*id, Vec::new())).collect();
        Command::SubmitJob(model::NewJob { ops: ops.collect(), priority, depends, user: self.user() })
    }

    /// Returns whether the opcode was submitted as a dry run.
    pub(crate) fn is_dry_run(&self) -> bool {
        self.with_op(|op| op.input[crate::DRY_RUN] == true).unwrap_or(false)
    }

    pub fn job(&self) -> JobId {
        self.job
    }

    /// The newest applied state.
    pub fn state(&self) -> Arc<State> {
        self.world.state()
    }

    /// Returns the current time.
    pub fn now(&self) -> Timestamp {
        self.world.now()
    }

    pub(crate) fn op(&self) -> usize {
        self.op
    }

    /// Generates a UUID. Call it inside a [step](Self::step), or a replay generates a different one.
    pub fn new_uuid(&self) -> Uuid {
        self.world.new_uuid()
    }

    /// Generates a one-time join token and the SHA-256 of its secret. Call it inside a step. Fails if the random number
    /// generator does.
    pub fn new_token(&self) -> Result<(String, String), Halt> {
        self.world.new_token().map_err(|why| Halt::Failed(Failure::failed(why)))
    }

    /// Returns the [`World`], for calls that need no step.
    pub fn world(&self) -> &Arc<dyn World> {
        &self.world
    }

    pub(crate) fn with_op<T>(&self, read: impl FnOnce(&Op) -> T) -> Option<T> {
        self.state().jobs.get(&self.job).and_then(|job| job.ops.get(self.op)).map(read)
    }

    /// The result of a step that is recorded as done. Fails if it is in another version's format.
    pub fn recorded<T: DeserializeOwned>(&self, step: &str) -> Result<Option<T>, Halt> {
        let name = self.full_name(step);
        let output = |op: &Op| op.steps.get(&name).and_then(|step| step.done.as_ref()).map(|done| done.output.clone());
        let Some(output) = self.with_op(output).flatten() else { return Ok(None) };
        serde_json::from_value(output).map(Some).map_err(|error| {
            Failure::failed(format!("the record of step '{step}' can't be read by this version: {error}")).into()
        })
    }

    /// Whether a step is recorded as done.
    pub fn is_done(&self, step: &str) -> bool {
        let name = self.full_name(step);
        self.with_op(|op| op.steps.get(&name).is_some_and(|step| step.done.is_some())).unwrap_or(false)
    }

    /// Returns whether an earlier attempt began a step without recording its completion.
    pub fn is_open(&self, step: &str) -> bool {
        let name = self.full_name(step);
        self.with_op(|op| op.steps.get(&name).is_some_and(|step| step.done.is_none())).unwrap_or(false)
    }

    /// Runs a step, unless it is recorded as done. `work` may run again after an interruption, so it must be
    /// idempotent.
    pub async fn step<T, F>(&self, name: &str, work: impl FnOnce() -> F) -> Result<T, Halt>
    where
        T: Serialize + DeserializeOwned,
        F: IntoFuture<Output = Result<T, Halt>>,
    {
        if let Some(output) = self.recorded(name)? {
            return Ok(output);
        }
        self.begin_step(name).await?;
        let output = work().await?;
        self.end_step(name, serde_json::to_value(&output)).await?;
        Ok(output)
    }

    /// This and [`Self::end_step`] are apart from [`Self::step`], which is compiled for each of hundreds of callers.
    async fn begin_step(&self, name: &str) -> Result<(), Halt> {
        self.record(vec![JobChange::StepBegun { op: self.op, step: self.full_name(name) }]).await
    }

    async fn end_step(&self, name: &str, output: serde_json::Result<serde_json::Value>) -> Result<(), Halt> {
        let output = output
            .map_err(|error| Failure::failed(format!("step '{name}' has a result that can't be recorded: {error}")))?;
        self.record(vec![JobChange::StepDone { op: self.op, step: self.full_name(name), output }]).await
    }

    /// Runs a step that only changes the replicated state. The change and its record share one Raft entry, so it
    /// happens exactly once. Returns the commands' results, also on replay. A rejection is [`Halt::Failed`].
    pub async fn commit(&self, name: &str, commands: Vec<Command>) -> Result<Vec<Applied>, Halt> {
        self.entry(name, commands).commit().await
    }

    /// Like [`Self::commit`], but returns a builder for adding more to the same Raft entry.
    pub fn entry(&self, name: &str, commands: Vec<Command>) -> Entry<'_> {
        Entry::new(self, name, commands)
    }

    /// Proposes commands that need no record of their own. A rejection is [`Halt::Failed`].
    pub async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Applied>, Halt> {
        match self.world.propose(commands).await {
            Ok(applied) => Ok(applied),
            Err(ProposeError::Rejected(model::Rejection::StaleTerm { .. } | model::Rejection::Incarnation { .. })) => {
                Err(Halt::Interrupted)
            }
            Err(ProposeError::Rejected(rejection)) => Err(Halt::Failed(rejection.into())),
            Err(ProposeError::Interrupted) => Err(Halt::Interrupted),
        }
    }

    pub(crate) async fn record(&self, changes: Vec<JobChange>) -> Result<(), Halt> {
        let command = Command::RecordJob { job: self.job, changes };
        match self.propose(vec![command]).await {
            Ok(_) => Ok(()),
            // The record exceeds a limit, and would do so again on replay.
            Err(Halt::Failed(failure)) if failure.code == Some(ErrorCode::WrongInput) => Err(Halt::Failed(failure)),
            // The job has been ended or removed elsewhere, so this attempt must stop without recording anything.
            Err(Halt::Failed(failure)) => {
                tracing::warn!(job = %self.job, %failure, "a job record was rejected");
                Err(Halt::Interrupted)
            }
            Err(halt) => Err(halt),
        }
    }

    /// Writes a line to the job log, unless an earlier attempt has already written it.
    pub async fn log(&self, message: impl Into<String>) -> Result<(), Halt> {
        if self.quiet { Ok(()) } else { self.append_log(None, message.into()).await }
    }

    /// Returns whether this context logs only warnings.
    pub(crate) fn is_quiet(&self) -> bool {
        self.quiet
    }

    /// Returns the change that adds a line to the job log.
    pub(crate) fn log_change(&self, severity: Option<LogSeverity>, message: String) -> JobChange {
        JobChange::Log { op: self.op, message, severity }
    }

    /// As [`Self::log`], also in a context that logs only warnings.
    pub(crate) async fn append_log(&self, severity: Option<LogSeverity>, message: String) -> Result<(), Halt> {
        if self.was_logged(&message) {
            return Ok(());
        }
        self.record(vec![self.log_change(severity, message)]).await
    }

    /// Searches the lines of earlier attempts, starting after the previous match. A replay skips completed steps and
    /// their lines, so matches need not be adjacent.
    fn was_logged(&self, message: &str) -> bool {
        let mut earlier = self.earlier.lock();
        let earlier = earlier.get_or_insert_with(|| {
            let lines = self.with_op(|op| op.log.iter().map(|line| line.message.clone()).collect());
            EarlierLog { lines: lines.unwrap_or_default(), passed: 0 }
        });
        match earlier.lines[earlier.passed..].iter().position(|line| line == message) {
            Some(place) => {
                earlier.passed += place + 1;
                true
            }
            None => false,
        }
    }

    /// Writes a warning to the job log.
    pub async fn warn(&self, message: impl std::fmt::Display) -> Result<(), Halt> {
        self.append_log(Some(LogSeverity::Warning), format!(" - WARNING: {message}")).await
    }

    /// Fails if a node aborted the RPC because the job was killed. A node may see the kill before the master does, so
    /// an operation must check the [raw reply](NodeCall::raw_reply) to an abortable RPC with this.
    pub async fn fail_if_aborted(&self, error: Option<&CallError>) -> Result<(), Halt> {
        match error {
            Some(CallError::Failed(failure)) if *failure == killed(self.job) => Err(self.record_kill().await),
            _ => Ok(()),
        }
    }

    /// Fails if the job was killed, unless the operation has already failed for that.
    pub(crate) async fn fail_if_killed(&self) -> Result<(), Halt> {
        if self.is_kill_pending(&self.state()) { Err(self.record_kill().await) } else { Ok(()) }
    }

    /// Awaits long-running work, and fails if the job is killed meanwhile. It fails only once, so that the rollback can
    /// run as after any other error. A node may still be working afterwards; if that matters, use
    /// [`NodeCall::run_to_completion`].
    pub async fn unless_killed<T>(&self, work: impl IntoFuture<Output = T>) -> Result<T, Halt> {
        self.race(work.into_future(), self.wait_for_kill()).await
    }

    /// As [`Self::unless_killed`], but the work has [`KILL_DELAY`] to finish.
    pub async fn unless_killed_after_delay<T>(&self, work: impl IntoFuture<Output = T>) -> Result<T, Halt> {
        let killed = async {
            self.wait_for_kill().await;
            self.world.sleep(KILL_DELAY).await;
        };
        self.race(work.into_future(), killed).await
    }

    async fn wait_for_kill(&self) {
        let mut state = self.state();
        while !self.is_kill_pending(&state) {
            state = self.world.changed(&state).await;
        }
    }

    async fn race<T>(&self, work: impl Future<Output = T>, killed: impl Future<Output = ()>) -> Result<T, Halt> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = killed => Err(self.record_kill().await),
        }
    }

    /// Returns whether `gnt-job cancel --kill` has aborted a wait of this operation. Later waits are not aborted.
    pub fn was_killed(&self) -> bool {
        self.with_op(|op| op.steps.contains_key(KILLED)).unwrap_or(false)
    }

    /// Returns whether a kill was requested and has not yet been acted on.
    fn is_kill_pending(&self, state: &State) -> bool {
        let is_wanted = |job: &Job| job.cancel && !job.ops[self.op].steps.contains_key(KILLED);
        state.jobs.get(&self.job).is_some_and(is_wanted)
    }

    async fn record_kill(&self) -> Halt {
        let (op, step) = (self.op, KILLED.to_owned());
        let changes = vec![
            JobChange::StepBegun { op, step: step.clone() },
            JobChange::StepDone { op, step, output: Value::Null },
        ];
        match self.propose(vec![Command::RecordJob { job: self.job, changes }]).await {
            Err(Halt::Interrupted) => Halt::Interrupted,
            // Another part of the operation may have recorded it already.
            _ => killed(self.job).into(),
        }
    }

    /// Resolves a host name. A failure has Ganeti's wording.
    pub async fn resolve(&self, name: &str) -> Result<Ipv4Addr, Halt> {
        self.world.resolve(name).await.map_err(|why| {
            let text = format!("The given name ({name}) does not resolve: {why}");
            Halt::Failed(Failure::refused(ErrorCode::ResolverError, text))
        })
    }
}
