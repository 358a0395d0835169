//! Empties a drained node on which jobs are still at work.
//!
//! Draining waits for no job, so one that began earlier may yet bring an instance there. Planning only by the state
//! would leave that instance behind, and report success. So each instance is planned for when no such job has it.

use std::collections::BTreeSet;

use model::{Instance, JobId, JobStatus, Level, NodeId, State};
use protocol::Opcode;
use protocol::op::replies::SubmittedJobs;
use serde::{Deserialize, Serialize};

use crate::context::{Context, Halt};
use crate::locks::Lock;
use crate::ops::common::mirrors::nodes_of;
use crate::ops::{self, dry_run};

/// The record of the opcodes that were running when the first jobs were submitted. It is omitted if there were none.
const AWAITED: &str = "awaited";

/// A running opcode whose instances are on a node, or may be when it ends.
#[derive(Serialize, Deserialize)]
struct Work {
    job: JobId,
    op: usize,
    instances: BTreeSet<String>,
}

impl Work {
    fn is_running(&self, state: &State) -> bool {
        state.jobs.get(&self.job).and_then(|job| job.ops.get(self.op)).is_some_and(|op| !op.status.is_final())
    }

    fn step(&self) -> String {
        format!("after-{}", self.job)
    }
}

fn work_on(state: &State, node: NodeId) -> Vec<Work> {
    if state.level < Level::PROMPT_DRAINS || !state.nodes.get(&node).is_some_and(|node| node.drained) {
        return Vec::new();
    }
    // The migration of an instance on shared storage locks no target.
    let is_arriving = |instance: &Instance| instance.migration.is_some_and(|migration| migration.to.node == node);
    let is_there =
        |name: &String| state.instance_by_name(name).is_some_and(|it| nodes_of(it).contains(&node) || is_arriving(it));
    let of_job = |job: &model::Job| {
        let op = job.ops.iter().position(|op| op.status == JobStatus::Running)?;
        let locks = ops::locks(&Opcode::of(&job.ops[op])?, state);
        let names = locks.keys().filter_map(|lock| if let Lock::Instance(name) = lock { Some(name) } else { None });
        let names = names.filter(|name| locks.contains_key(&Lock::Node(node)) || is_there(name));
        Some(Work { job: job.id, op, instances: names.cloned().collect() }).filter(|work| !work.instances.is_empty())
    };
    state.jobs_in_progress().filter_map(of_job).collect()
}

/// Tells who has drained a node which jobs go on there.
pub(super) async fn report(ctx: &Context, node: NodeId) -> Result<(), Halt> {
    let jobs = Vec::from_iter(work_on(&ctx.state(), node).iter().map(|work| work.job.to_string()));
    if jobs.is_empty() {
        return Ok(());
    }
    let jobs = jobs.join(", ");
    ctx.warn(format!("Job(s) {jobs} began earlier, and may still bring instances or replicas to the node")).await
}

/// Which instances to plan for.
pub(super) enum Round {
    AllBut(BTreeSet<String>),
    Only(BTreeSet<String>),
}

impl Round {
    pub fn has(&self, instance: &Instance) -> bool {
        match self {
            Self::AllBut(names) => !names.contains(&instance.name),
            Self::Only(names) => names.contains(&instance.name),
        }
    }
}

/// Submits the jobs that `plan` returns for the instances of a node: at once, or when the job that has them has ended.
pub(super) async fn submit<F>(
    ctx: &Context,
    node_name: &str,
    plan: impl Fn(NodeId, Round) -> F,
) -> Result<SubmittedJobs, Halt>
where
    F: Future<Output = Result<Vec<Vec<Opcode>>, Halt>>,
{
    let node = || ops::find_node(&ctx.state(), node_name);
    let commands = |jobs: Vec<Vec<Opcode>>| Vec::from_iter(jobs.into_iter().map(|ops| ctx.child_job(ops, &[])));
    if !ctx.is_done("jobs") {
        // A dry run ends with the first jobs, so these are all.
        let awaited = if ctx.is_dry_run() { Vec::new() } else { work_on(&ctx.state(), node()?) };
        let busy = awaited.iter().flat_map(|work| work.instances.iter().cloned()).collect();
        let jobs = plan(node()?, Round::AllBut(busy)).await?;
        dry_run::check_jobs(ctx, &jobs).await?;
        let mut entry = ctx.entry("jobs", commands(jobs));
        if !awaited.is_empty() {
            let jobs = Vec::from_iter(awaited.iter().map(|work| work.job.to_string())).join(", ");
            let line = format!(" - INFO: The instances of job(s) {jobs} follow when these have ended");
            entry = entry.note(AWAITED, &awaited)?.log(line);
        }
        entry.commit().await?;
    }
    let awaited: Vec<Work> = ctx.recorded(AWAITED)?.unwrap_or_default();
    loop {
        let state = ctx.state();
        let left = Vec::from_iter(awaited.iter().filter(|work| !ctx.is_done(&work.step())));
        if let Some(ended) = left.iter().find(|work| !work.is_running(&state)) {
            let mut names = ended.instances.clone();
            names.retain(|name| left.iter().all(|other| other.job == ended.job || !other.instances.contains(name)));
            ctx.commit(&ended.step(), commands(plan(node()?, Round::Only(names)).await?)).await?;
        } else if left.is_empty() {
            break;
        } else {
            ctx.mark_bulk();
            ctx.unless_killed(ctx.world().changed(&state)).await?;
        }
    }
    let mut applied = Vec::new();
    for step in std::iter::once("jobs".to_owned()).chain(awaited.iter().map(Work::step)) {
        applied.extend(ctx.recorded::<Vec<_>>(&step)?.unwrap_or_default());
    }
    Ok(SubmittedJobs::of(applied))
}
