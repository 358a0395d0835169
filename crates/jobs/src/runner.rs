//! Runs jobs, on the master, for as long as it is in office.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use model::{JobChange, JobEnd, JobId, JobStatus, State};
use parking_lot::{Mutex, MutexGuard};
use protocol::{Failure, Opcode};
use tokio::sync::oneshot;

use crate::context::{Context, Halt};
use crate::filters::Rules;
use crate::locks::{LockRow, LockTable, Wants};
use crate::ops;
use crate::queue::{self, Decision};
use crate::reservations::Reservations;
use crate::threshold::{DRY_RUN, Threshold};
use crate::world::World;

/// How long an interrupted job waits before it is tried again.
const AGAIN: Duration = Duration::from_secs(1);

/// Runs jobs. Dropping its [`run`](Self::run) ends it: every job stops where it is, and the next master goes on from there.
pub struct Runner {
    world: Arc<dyn World>,
    locks: Mutex<Locks>,
    reservations: Arc<Reservations>,
}

#[derive(Default)]
struct Locks {
    table: LockTable,
    waiting: BTreeMap<JobId, oneshot::Sender<()>>,
}

/// Locks that a job holds or waits for; given back when it is dropped.
struct Holding {
    runner: Arc<Runner>,
    job: JobId,
}

impl Drop for Holding {
    fn drop(&mut self) {
        let mut locks = self.runner.locks();
        locks.waiting.remove(&self.job);
        for granted in locks.table.release(self.job) {
            if let Some(waiter) = locks.waiting.remove(&granted) {
                // A waiter that is gone gives its locks back by its own drop.
                let _ = waiter.send(());
            }
        }
    }
}

/// An opcode that is about to be carried out.
struct Turn {
    job: JobId,
    op: usize,
    /// The opcode, or why it is refused.
    opcode: Result<Opcode, Failure>,
    /// Set while it waits for its locks.
    granted: Option<oneshot::Receiver<()>>,
    /// An earlier master had its locks already.
    resumed: bool,
    /// Its locks.
    _holding: Holding,
}

impl Runner {
    /// A runner for one office. `world` proposes in the name of that office, and is refused when it has ended.
    pub fn new(world: Arc<dyn World>) -> Arc<Self> {
        Arc::new(Self { world, locks: Mutex::default(), reservations: Arc::default() })
    }

    /// Runs jobs until it is dropped.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        // The body of an `async fn` is compiled in each crate that polls it. Boxed, all operations are compiled once, here.
        self.run_jobs().boxed()
    }

    async fn run_jobs(self: Arc<Self>) {
        // Not tasks of a runtime: the simulator runs this, too.
        let mut tasks = FuturesUnordered::new();
        let mut running = BTreeSet::new();
        let mut rules = Rules::default();
        loop {
            let state = self.world.state();
            self.reorder(&state);
            rules.update(&state);
            for decision in queue::decide(&state, &rules, &running) {
                let (id, refusal) = match decision {
                    Decision::Start(id) => (id, None),
                    Decision::Refuse(id, why) => (id, Some(Failure::failed(why))),
                };
                // The first locks are asked for here: in the order of the decisions, not in that of the tasks.
                if let Some(turn) = self.turn(&state, id, refusal) {
                    running.insert(id);
                    let job = AssertUnwindSafe(Arc::clone(&self).job(turn)).catch_unwind();
                    tasks.push(job.map(move |ended| (id, ended.is_ok())));
                }
            }
            tokio::select! {
                biased;
                Some((id, in_order)) = tasks.next() => match in_order {
                    true => drop(running.remove(&id)),
                    false => tracing::error!(job = %id, "a job panicked; the next master will resume it"),
                },
                _ = self.world.changed(&state) => {}
            }
        }
    }

    /// Who waits for locks does so with the priority that its job has by now.
    fn reorder(&self, state: &State) {
        let mut locks = self.locks();
        for granted in locks.table.reorder(|job| state.jobs.get(&job).map(|job| job.priority)) {
            if let Some(waiter) = locks.waiting.remove(&granted) {
                // A waiter that is gone gives its locks back by its own drop.
                let _ = waiter.send(());
            }
        }
    }

    /// What is locked and waited for: the names of locks, each with who has it and who waits.
    pub fn lock_rows(&self) -> Vec<(String, LockRow)> {
        let locks = self.locks();
        locks.table.rows().into_iter().map(|(lock, row)| (lock.to_string(), row)).collect()
    }

    fn locks(&self) -> MutexGuard<'_, Locks> {
        // The table is consistent between any two statements, so a panic elsewhere does not spoil it.
        self.locks.lock()
    }

    /// The first opcode of a job that has not ended, with its locks asked for; `None` if there is none.
    fn turn(self: &Arc<Self>, state: &State, id: JobId, refusal: Option<Failure>) -> Option<Turn> {
        let job = state.jobs.get(&id)?;
        let op = job.ops.iter().position(|op| !op.status.is_final())?;
        let opcode: Result<Opcode, Failure> = match refusal {
            Some(failure) => Err(failure),
            None => serde_json::from_value(job.ops[op].input.clone())
                .map_err(|error| Failure::failed(format!("this version does not know the opcode: {error}"))),
        };
        let wants = opcode.as_ref().map_or_else(|_| Wants::new(), |opcode| ops::locks(opcode, state));
        let holding = Holding { runner: Arc::clone(self), job: id };
        let mut locks = self.locks();
        let granted = if locks.table.request(id, job.priority, wants) {
            None
        } else {
            let (sender, receiver) = oneshot::channel();
            locks.waiting.insert(id, sender);
            Some(receiver)
        };
        drop(locks);
        let resumed = job.ops[op].status == JobStatus::Running;
        Some(Turn { job: id, op, opcode, granted, resumed, _holding: holding })
    }

    async fn job(self: Arc<Self>, mut turn: Turn) {
        loop {
            while self.op(&mut turn).await.is_err() {
                if self.is_over(&turn) {
                    return;
                }
                // Out of office, then this is dropped soon; or an outcome is not known. In that case the job goes on from
                // its record as it would under a new master, with its locks kept: an entry that is committed now comes
                // after all that were proposed before.
                tracing::info!(job = %turn.job, op = turn.op, "a job was interrupted");
                self.world.sleep(AGAIN).await;
            }
            let id = turn.job;
            drop(turn);
            match self.turn(&self.world.state(), id, None) {
                Some(next) => turn = next,
                None => return,
            }
        }
    }

    /// Whether somebody else has ended the opcode or taken its job away.
    fn is_over(&self, turn: &Turn) -> bool {
        let state = self.world.state();
        let op = state.jobs.get(&turn.job).and_then(|job| job.ops.get(turn.op));
        op.is_none_or(|op| op.status.is_final())
    }

    /// Carries out one opcode and records its end.
    async fn op(&self, turn: &mut Turn) -> Result<(), Halt> {
        let op = turn.op;
        let context = Context::new(Arc::clone(&self.world), turn.job, op, Arc::clone(&self.reservations));
        let opcode = match &turn.opcode {
            Ok(opcode) => opcode.clone(),
            Err(failure) => {
                let end = JobEnd::Error(failure.to_result());
                return context.record(vec![JobChange::Ended { op, end }]).await;
            }
        };
        if !self.wait_for_locks(&context, turn).await? {
            return Ok(());
        }
        if let Err(halt) = context.record(vec![JobChange::Running { op }]).await {
            return record_refusal(&context, halt).await;
        }
        let threshold = Threshold::new(&context, &opcode, self.is_dry(turn));
        let outcome = ops::execute(&context.in_world(threshold.clone()), opcode).await;
        let end = match threshold.leave(outcome).await {
            Ok(result) => JobEnd::Success(result),
            Err(Halt::Failed(failure)) => JobEnd::Error(failure.to_result()),
            Err(Halt::Interrupted) => return Err(Halt::Interrupted),
        };
        match context.record(vec![JobChange::Ended { op, end }]).await {
            Ok(()) => Ok(()),
            Err(halt) => record_refusal(&context, halt).await,
        }
    }

    /// Whether an opcode is only to be tried.
    fn is_dry(&self, turn: &Turn) -> bool {
        let state = self.world.state();
        let op = state.jobs.get(&turn.job).and_then(|job| job.ops.get(turn.op));
        op.is_some_and(|op| op.input[DRY_RUN] == true)
    }

    /// Waits for the locks of an opcode. `false`: the job was cancelled meanwhile.
    async fn wait_for_locks(&self, context: &Context, turn: &mut Turn) -> Result<bool, Halt> {
        if turn.granted.is_some() && !turn.resumed {
            context.record(vec![JobChange::Waiting { op: turn.op }]).await?;
        }
        while let Some(granted) = &mut turn.granted {
            let state = self.world.state();
            if state.jobs.get(&turn.job).is_none_or(|job| job.status.is_final()) {
                return Ok(false);
            }
            tokio::select! {
                biased;
                _ = granted => turn.granted = None,
                _ = self.world.changed(&state) => {}
            }
        }
        Ok(true)
    }
}

/// Ends an opcode whose record exceeds a limit, with that refusal as its result.
async fn record_refusal(context: &Context, halt: Halt) -> Result<(), Halt> {
    let Halt::Failed(failure) = halt else { return Err(halt) };
    let end = JobEnd::Error(Failure::failed(format!("The opcode can't be recorded: {}", failure.text)).to_result());
    context.record(vec![JobChange::Ended { op: context.op(), end }]).await
}
