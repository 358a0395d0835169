//! Job runner: executes jobs on the master for one master term.
//!
//! The runner owns the lock table and the memory reservations. Neither is replicated; a new master rebuilds both as it
//! resumes jobs. All other job state is in the replicated state.
//!
//! Its loop wakes when the state changes or a job ends, asks the scheduler which jobs to start, and polls them all in
//! one task. A job runs its opcodes in order: acquire the locks, execute behind the preflight gate, record the result.
//!
//! Invariants:
//! - Locks are requested in scheduling order, so resumed jobs regain theirs first.
//! - A restart waits behind no waiting job, and aborts a holder that gives way.
//! - An interrupted opcode keeps its locks and is replayed from its step records.
//! - Dropping the runner rolls nothing back; the next master resumes every job.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use model::{Job, JobChange, JobEnd, JobId, JobStatus, State};
use parking_lot::Mutex;
use protocol::op::JobClass;
use protocol::{Failure, Opcode};
use tokio::sync::oneshot;

use crate::context::{Context, Halt, HaltExt};
use crate::filters::JobFilters;
use crate::locks::{LockRow, LockSet, LockTable};
use crate::preflight::PreflightGate;
use crate::queue::{self, Decision};
use crate::reservations::Reservations;
use crate::world::World;
use crate::{guests, ops};

/// How long an interrupted job waits before it is replayed.
const REPLAY_DELAY: Duration = Duration::from_secs(1);

/// The job runner. Dropping the future of [`run`](Self::run) stops every job where it is; the next master resumes it
/// from there.
pub struct Runner {
    world: Arc<dyn World>,
    locks: Arc<Mutex<Locks>>,
    reservations: Arc<Reservations>,
}

#[derive(Default)]
pub(crate) struct Locks {
    pub table: LockTable,
    waiting: BTreeMap<JobId, oneshot::Sender<()>>,
}

impl Locks {
    /// Wakes the jobs that were granted their locks.
    pub fn wake(&mut self, granted: Vec<JobId>) {
        for waiter in granted.iter().filter_map(|job| self.waiting.remove(job)) {
            // If the waiter is gone, its own guard releases the locks.
            let _ = waiter.send(());
        }
    }
}

/// Guard for the locks that a job holds or waits for; releases them on drop.
struct LockGuard {
    runner: Arc<Runner>,
    job: JobId,
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        let mut locks = self.runner.locks.lock();
        locks.waiting.remove(&self.job);
        let granted = locks.table.release(self.job);
        locks.wake(granted);
    }
}

/// An opcode that is scheduled for execution.
struct ScheduledOp {
    job: JobId,
    op: usize,
    /// The opcode, or why it is refused.
    opcode: Result<Opcode, Failure>,
    /// Set while it waits for its locks.
    granted: Option<oneshot::Receiver<()>>,
    /// Whether an earlier master had already started it.
    resumed: bool,
    _locks: LockGuard,
}

impl Runner {
    /// Creates a runner for one master term. `world` proposes on behalf of that term, and is rejected once the term has
    /// ended.
    pub fn new(world: Arc<dyn World>) -> Arc<Self> {
        Arc::new(Self { world, locks: Arc::default(), reservations: Arc::default() })
    }

    /// Runs jobs until it is dropped.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        // The body of an `async fn` is compiled in each crate that polls it. Boxed, all operations are compiled once, here.
        self.run_jobs().boxed()
    }

    async fn run_jobs(self: Arc<Self>) {
        // Futures rather than runtime tasks, because the simulator runs this code too.
        let mut tasks = FuturesUnordered::new();
        let mut running = BTreeSet::new();
        let mut filters = JobFilters::default();
        loop {
            let state = self.world.state();
            self.reorder(&state);
            filters.update(&state);
            let slow = self.locks.lock().table.slow_jobs();
            for decision in queue::decide(&state, &filters, &running, &slow) {
                let (id, refusal) = match decision {
                    Decision::Start(id) => (id, None),
                    Decision::Refuse(id, why) => (id, Some(Failure::failed(why))),
                };
                // Request the first locks here, so that they follow the order of the decisions and not the order of
                // polling.
                if let Some(scheduled) = self.schedule_op(&state, id, refusal) {
                    running.insert(id);
                    let job = AssertUnwindSafe(Arc::clone(&self).run_job(scheduled)).catch_unwind();
                    tasks.push(job.map(move |ended| (id, ended.is_ok())));
                }
            }
            tokio::select! {
                biased;
                Some((id, no_panic)) = tasks.next() => match no_panic {
                    true => drop(running.remove(&id)),
                    false => tracing::error!(job = %id, "a job panicked; the next master will resume it"),
                },
                _ = self.world.changed(&state) => {}
            }
        }
    }

    /// Applies priority changes to the jobs that are waiting for locks.
    fn reorder(&self, state: &State) {
        let mut locks = self.locks.lock();
        let granted = locks.table.reorder(|job| state.jobs.get(&job).map(lock_priority));
        locks.wake(granted);
    }

    /// Returns the name of each lock in use, with its holders and waiters.
    pub fn lock_rows(&self) -> Vec<(String, LockRow)> {
        let locks = self.locks.lock();
        locks.table.rows().into_iter().map(|(lock, row)| (lock.to_string(), row)).collect()
    }

    /// Returns the job that a restart of each instance would have to wait for, by the instance's name.
    pub fn guest_holders(&self) -> BTreeMap<String, JobId> {
        self.locks.lock().table.guest_holders()
    }

    /// Requests the locks for a job's first unfinished opcode and returns it, or `None` if there is none.
    fn schedule_op(self: &Arc<Self>, state: &State, id: JobId, refusal: Option<Failure>) -> Option<ScheduledOp> {
        let job = state.jobs.get(&id)?;
        let op = job.ops.iter().position(|op| !op.status.is_final())?;
        let opcode: Result<Opcode, Failure> = match refusal {
            Some(failure) => Err(failure),
            None => serde_json::from_value(job.ops[op].input.clone())
                .map_err(|error| Failure::failed(format!("this version does not know the opcode: {error}"))),
        };
        let wants =
            opcode.as_ref().map_or_else(|_| LockSet::new(), |opcode| guests::locks(job, opcode, &job.ops[op], state));
        let guard = LockGuard { runner: Arc::clone(self), job: id };
        let mut locks = self.locks.lock();
        if queue::class(job) == JobClass::Bulk {
            locks.table.mark_bulk(id);
        }
        let granted = if locks.table.request(id, lock_priority(job), wants) {
            None
        } else {
            let (sender, receiver) = oneshot::channel();
            locks.waiting.insert(id, sender);
            Some(receiver)
        };
        drop(locks);
        let resumed = job.ops[op].status == JobStatus::Running;
        Some(ScheduledOp { job: id, op, opcode, granted, resumed, _locks: guard })
    }

    async fn run_job(self: Arc<Self>, mut scheduled: ScheduledOp) {
        loop {
            while self.run_op(&mut scheduled).await.is_err() {
                if self.has_ended(&scheduled) {
                    return;
                }
                // Either the master term has ended and this future is about to be dropped, or a proposal's outcome is
                // unknown. In that case replay the job from its records, as a new master would, but keep its locks: any
                // entry committed now is ordered after all earlier proposals.
                tracing::info!(job = %scheduled.job, op = scheduled.op, "a job was interrupted");
                self.world.sleep(REPLAY_DELAY).await;
            }
            let id = scheduled.job;
            drop(scheduled);
            match self.schedule_op(&self.world.state(), id, None) {
                Some(next) => scheduled = next,
                None => return,
            }
        }
    }

    /// Returns whether the opcode has been ended, or its job removed, elsewhere.
    fn has_ended(&self, scheduled: &ScheduledOp) -> bool {
        let state = self.world.state();
        let op = state.jobs.get(&scheduled.job).and_then(|job| job.ops.get(scheduled.op));
        op.is_none_or(|op| op.status.is_final())
    }

    /// Executes one opcode and records its result.
    async fn run_op(&self, scheduled: &mut ScheduledOp) -> Result<(), Halt> {
        let op = scheduled.op;
        let (reservations, locks) = (Arc::clone(&self.reservations), Arc::clone(&self.locks));
        let context = Context::new(Arc::clone(&self.world), scheduled.job, op, reservations, locks);
        let opcode = match &scheduled.opcode {
            Ok(opcode) => opcode.clone(),
            Err(failure) => {
                let end = JobEnd::Error(failure.to_result());
                return context.record(vec![JobChange::Ended { op, end }]).await;
            }
        };
        if !self.wait_for_locks(&context, scheduled).await? {
            return Ok(());
        }
        if let Err(halt) = context.record(vec![JobChange::Running { op }]).await {
            return record_refusal(&context, halt).await;
        }
        let timeline = crate::timeline::Recorder::new(&context, &opcode);
        let gate = PreflightGate::new(&context, &opcode, context.is_dry_run());
        let outcome = match ops::confirmation::check(&context, &opcode).await {
            Ok(()) => ops::execute(&context.in_world(gate.clone()), opcode).await,
            Err(halt) => Err(halt),
        };
        let (mut changes, end) = match gate.finish(outcome).await {
            Ok(result) => {
                (timeline.finish(&context, None), vec![JobChange::Ended { op, end: JobEnd::Success(result) }])
            }
            Err(Halt::Failed(failure)) => {
                (timeline.finish(&context, Some(&failure)), failure_records(&context, failure))
            }
            Err(Halt::Interrupted) => return Err(Halt::Interrupted),
        };
        changes.extend(end);
        match context.record(changes).await {
            Ok(()) => Ok(()),
            Err(halt) => record_refusal(&context, halt).await,
        }
    }

    /// Waits for the locks of an opcode. `false`: the job was cancelled meanwhile, or is refused instead.
    async fn wait_for_locks(&self, context: &Context, scheduled: &mut ScheduledOp) -> Result<bool, Halt> {
        if scheduled.granted.is_some() && !scheduled.resumed {
            context.record(vec![JobChange::Waiting { op: scheduled.op }]).await?;
        }
        while let Some(granted) = &mut scheduled.granted {
            let state = self.world.state();
            if state.jobs.get(&scheduled.job).is_none_or(|job| job.status.is_final()) {
                return Ok(false);
            }
            if let Ok(Opcode::NodeSetParams(change)) = &scheduled.opcode
                && !scheduled.resumed
            {
                let bulk = self.locks.lock().table.bulk_in_the_way(scheduled.job);
                if let Some(failure) = ops::node::refusal_to_wait(change, &bulk) {
                    return context.record(failure_records(context, failure)).await.map(|()| false);
                }
            }
            let waiter = state.jobs.get(&scheduled.job).zip(scheduled.opcode.as_ref().ok());
            let abort =
                waiter.and_then(|(job, opcode)| guests::make_way(&state, &self.locks.lock().table, job, opcode));
            if let Some(commands) = abort {
                // A rejection means that the holder has ended.
                context.propose(commands).await.caught()?.ok();
            }
            tokio::select! {
                biased;
                _ = granted => scheduled.granted = None,
                _ = self.world.changed(&state) => {}
            }
        }
        Ok(true)
    }
}

/// Returns a job's priority in the lock table. That of a restart is above any that a user can give.
fn lock_priority(job: &Job) -> i8 {
    if guests::is_restart(job) { i8::MIN } else { job.priority }
}

/// Returns the changes that end an opcode with `failure`.
fn failure_records(context: &Context, failure: Failure) -> Vec<JobChange> {
    let op = context.op();
    let ended = JobChange::Ended { op, end: JobEnd::Error(failure.to_result()) };
    let mut cause = failure.cause;
    // Operations share checks: a clone runs those of a creation, but lacks most of its parameters.
    cause.parameter = cause.parameter.filter(|path| {
        let name = path.split('/').next().unwrap_or_default();
        context.with_op(|op| op.input.get(name).is_some()) == Some(true)
    });
    if cause.is_unknown() {
        return vec![ended];
    }
    vec![JobChange::Cause { op, cause }, ended]
}

/// Ends an opcode whose record exceeds a limit, with that refusal as its result.
async fn record_refusal(context: &Context, halt: Halt) -> Result<(), Halt> {
    let Halt::Failed(failure) = halt else { return Err(halt) };
    let end = JobEnd::Error(Failure::failed(format!("The opcode can't be recorded: {}", failure.text)).to_result());
    context.record(vec![JobChange::Ended { op: context.op(), end }]).await
}
