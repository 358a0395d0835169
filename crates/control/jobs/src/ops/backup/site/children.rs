//! The jobs that the job for a site submits and waits for. Each has its own locks, log and rollback, so one instance
//! neither delays nor fails another.

use model::{Applied, Command, JobId, JobStatus, LogSeverity};
use protocol::op::OpId;
use protocol::op::replies::SubmittedJobs;
use protocol::{Failure, Opcode};
use serde::Deserialize as _;

use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::wrong_state;

/// How many instances are copied at once. One restore already has many requests in flight, so more would mostly delay
/// those that are to start first.
pub const MAX_COPIES: usize = 4;
/// How many failures an error names. The job log has all.
const MAX_NAMED: usize = 5;

/// `Err` has the cause of a child's failure.
pub type Outcome = Result<(), String>;

/// A job for one instance.
pub struct Child<'a> {
    /// The name of the step that submits it.
    pub step: String,
    pub instance: &'a str,
    /// What it does and has done to the instance, such as "restoring" and "restored".
    pub words: (&'a str, &'a str),
    pub ops: Vec<Opcode>,
}

impl Child<'_> {
    /// Submits it once, waits for its end, and repeats its warnings.
    pub async fn run(self, ctx: &Context) -> Result<Outcome, Halt> {
        let Self { step, instance, words: (doing, done), ops } = self;
        let submitted = ctx.commit(&step, vec![ctx.child_job(ops, &[])]).await.caught()?;
        let follow = || async {
            let outcome = match submitted {
                Ok(applied) => {
                    let id = jobs_in(applied).pop().ok_or_else(|| Failure::failed("no job was submitted"))?;
                    ctx.log(format!("* {doing} {instance} in job {id}")).await?;
                    outcome_of(ctx, id, instance).await?
                }
                Err(refusal) => Err(refusal.text),
            };
            match &outcome {
                Ok(()) => ctx.log(format!("Instance {instance} is {done}")).await?,
                Err(why) => ctx.warn(format!("Instance {instance} is not {done}: {why}")).await?,
            }
            Ok(outcome)
        };
        ctx.step(&format!("{step}-ended"), follow).await
    }
}

fn jobs_in(applied: Vec<Applied>) -> Vec<JobId> {
    SubmittedJobs::of(applied).queued().collect()
}

async fn wait_for(ctx: &Context, id: JobId) {
    let mut state = ctx.state();
    while state.jobs.get(&id).is_some_and(|job| !job.status.is_final()) {
        state = ctx.world().changed(&state).await;
    }
}

async fn outcome_of(ctx: &Context, id: JobId, instance: &str) -> Result<Outcome, Halt> {
    wait_for(ctx, id).await;
    let state = ctx.state();
    let Some(job) = state.jobs.get(&id) else {
        return Ok(Err(format!("it is unknown how job {id} has ended, which is archived")));
    };
    let warnings = job.ops.iter().flat_map(|op| &op.log).filter(|line| line.severity == Some(LogSeverity::Warning));
    let warnings = Vec::from_iter(warnings.map(|line| format!("{} ({instance})", line.message)));
    for warning in warnings {
        ctx.append_log(Some(LogSeverity::Warning), warning).await?;
    }
    Ok(match job.ops.iter().find(|op| op.status == JobStatus::Error) {
        _ if job.status == JobStatus::Success => Ok(()),
        Some(op) => Err(format!("{} (job {id})", Failure::of_op(op).text.trim_end_matches('.'))),
        None => Err(format!("job {id} was cancelled")),
    })
}

/// Runs `work`, which runs children. If this job is killed, so are they, and it ends when they have rolled back.
pub async fn supervise<T>(ctx: &Context, work: impl Future<Output = Result<T, Halt>>) -> Result<T, Halt> {
    let watched = || async {
        if ctx.was_killed() {
            return Err(crate::killed(ctx.job()).into());
        }
        ctx.unless_killed(work).await?
    };
    let failure = match ctx.attempt(ABORT_STEP, watched).await? {
        Ok(output) => return Ok(output),
        Err(failure) => failure,
    };
    let children = submitted(ctx);
    for id in &children {
        if ctx.state().jobs.get(id).is_some_and(|job| !job.status.is_final()) {
            // It is rejected if the job has just ended.
            let _ = ctx.propose(vec![Command::KillJob { job: *id }]).await.caught()?;
        }
    }
    for id in children {
        wait_for(ctx, id).await;
    }
    Err(failure.into())
}

/// Returns the jobs that this opcode's steps have submitted.
fn submitted(ctx: &Context) -> Vec<JobId> {
    let read = |op: &model::Op| {
        let outputs = op.steps.values().filter_map(|step| step.done.as_ref()).map(|done| &done.output);
        outputs.filter_map(|output| Vec::<Applied>::deserialize(output).ok()).flat_map(jobs_in).collect()
    };
    ctx.with_op(read).unwrap_or_default()
}

/// Refuses to work beside an earlier job with this opcode and target, whose children would race with this one's.
pub fn check_alone(ctx: &Context, opcode: OpId, target: &str) -> Result<(), Failure> {
    let state = ctx.state();
    let is_rival = |op: &model::Op| {
        opcode.matches(&op.input)
            && op.status == JobStatus::Running
            && op.input["target"] == target
            && op.input[crate::DRY_RUN] != true
    };
    let mut earlier = state.jobs.values().filter(|job| job.id < ctx.job() && !job.status.is_final());
    let Some(id) = earlier.find(|job| job.ops.iter().any(&is_rival)).map(|job| job.id) else { return Ok(()) };
    Err(wrong_state(format!(
        "Job {id} is still at this work. Nothing was changed; follow it with 'cardume job watch {id}', or end it with \
         'cardume job cancel --kill {id}'"
    )))
}

/// Joins the first failures, each with the name of its instance.
pub fn describe(failures: &[(String, String)]) -> String {
    let mut parts = Vec::from_iter(failures.iter().take(MAX_NAMED).map(|(name, why)| format!("{name}: {why}")));
    if failures.len() > MAX_NAMED {
        parts.push(format!("and {} more, which the job log names", failures.len() - MAX_NAMED));
    }
    parts.join("; ")
}
