//! `OP_CLUSTER_VERIFY` shows the problems of `cardume status` under its own codes ([`view`]), and runs the checks that
//! are too expensive for each `status`. The master runs those from time to time, without a job ([`inspect`]), and so
//! adds their findings to `status`. Neither holds node or instance locks.

mod config;
mod cross_node;
mod fit;
mod group;
mod instances;
mod report;
mod unchecked;
mod view;

use std::collections::BTreeSet;
use std::time::Duration;

use model::{Applied, JobId, NodeId};
use protocol::Opcode;
use protocol::agent::{FailedHook, Problem};
use protocol::health::Code;
use protocol::op::replies::{SubmittedJob, SubmittedJobs};
use protocol::op::{Verify, VerifyCluster, VerifyGroup};

use self::report::{Report, gather};
use self::view::Section;
use crate::context::{Context, Halt};
use crate::{World, hooks};

/// Timeout for a node's hooks in an inspection, whose other findings wait for them.
const HOOKS_TIMEOUT: Duration = Duration::from_secs(120);

/// Submits one job for the configuration and one for each group.
pub async fn submit(
    ctx: &Context,
    VerifyCluster { group_name, options: op }: VerifyCluster,
) -> Result<SubmittedJobs, Halt> {
    if let Some(name) = &group_name {
        crate::ops::group::find_group(&ctx.state(), name)?;
    }
    let job = |opcode, depends: &[JobId]| ctx.child_job(vec![opcode], depends);
    let mut ids = queued(ctx.commit("config", vec![job(Opcode::ClusterVerifyConfig(op.clone()), &[])]).await?);
    let state = ctx.state();
    let groups = state.groups.values().filter(|it| group_name.as_ref().is_none_or(|name| *name == it.name));
    let groups = groups.map(|group| {
        let options = op.clone();
        let opcode = Opcode::ClusterVerifyGroup(VerifyGroup { group_name: group.name.clone(), options });
        job(opcode, &ids)
    });
    let groups = groups.collect();
    ids.extend(queued(ctx.commit("groups", groups).await?));
    Ok(SubmittedJobs { jobs: ids.into_iter().map(|id| SubmittedJob(Ok(id))).collect() })
}

fn queued(applied: Vec<Applied>) -> Vec<JobId> {
    let job = |applied| if let Applied::Job(id) = applied { Some(id) } else { None };
    applied.into_iter().filter_map(job).collect()
}

/// Verifies the cluster configuration, and shows the problems that belong to no group's verification.
pub async fn config(ctx: &Context, op: Verify) -> Result<bool, Halt> {
    let mut report = Report::of_job(ctx, op);
    report.stage("Verifying cluster config").await?;
    // Not part of an inspection, because it appends to the Raft log. The master compares the states by itself.
    for problem in ctx.world().check_members().await {
        report.problem(&problem).await?;
    }
    for node in ctx.world().probe_nodes().await {
        let text = "its probes have not finished, so a target may hang; see 'cardume status' in a minute".to_owned();
        report.warning(Code::ProbeFailing.as_str(), "node", &ctx.state().node_name(node), text).await?;
    }
    report.survey().await;
    report.show(Section::Cluster).await?;
    config::check(&mut report).await?;
    report.show_uncovered(Section::Cluster).await?;
    Ok(report.finish())
}

/// Verifies the nodes of a group and what runs on them, and runs their hooks.
pub async fn group(ctx: &Context, op: VerifyGroup) -> Result<bool, Halt> {
    let state = ctx.state();
    let group = state.groups.iter().find(|(_, group)| group.name == op.group_name).map(|(id, _)| *id);
    let group = group.ok_or_else(|| protocol::Failure::unknown("Group", &op.group_name))?;
    let mut report = Report::of_job(ctx, op.options.clone());
    report.stage(format!("Verifying group '{}'", op.group_name)).await?;
    report.survey().await;
    let online = group::check(&mut report, group).await?;
    report.stage("Hooks Results").await?;
    let failed = hooks::verify(ctx, &online, &Opcode::ClusterVerifyGroup(op)).await?;
    for id in online {
        let name = state.node_name(id);
        ctx.world().record_verify_hooks(id, failed.iter().any(|(node, _)| *node == name));
    }
    for (node, FailedHook { script, output }) in failed {
        report.error("ENODEHOOKS", "node", &node, format!("Script {script} failed, output:")).await?;
        for line in output.lines() {
            ctx.log(format!("      {line}")).await?;
        }
    }
    Ok(report.finish())
}

/// Returns what a verification of the whole cluster would find, and changes nothing. A site's hooks may do more than
/// check, so they are run only on the nodes with `failing_hooks`.
pub async fn inspect(world: &dyn World, failing_hooks: &BTreeSet<NodeId>) -> Result<Vec<Problem>, Halt> {
    let mut report = Report::without_job(world);
    config::check(&mut report).await?;
    let state = world.state();
    for (id, group) in &state.groups {
        let online = group::check(&mut report, *id).await?;
        let opcode =
            Opcode::ClusterVerifyGroup(VerifyGroup { group_name: group.name.clone(), options: Verify::default() });
        let due = Vec::from_iter(online.iter().copied().filter(|node| failing_hooks.contains(node)));
        let run = |node| report.ask(node, hooks::verify_call(&state, &online, &opcode, node), HOOKS_TIMEOUT);
        let outcomes = gather(&due, run).await;
        for (node, outcome) in outcomes {
            let texts = match outcome {
                Ok(failed) => {
                    let text = |FailedHook { script, output }| format!("Script {script} failed, output: {output}");
                    failed.into_iter().map(text).collect()
                }
                Err(error) => vec![format!("its verify hooks could not be run: {}", group::error_text(&error)?)],
            };
            world.record_verify_hooks(node, !texts.is_empty());
            for text in texts {
                report.error("ENODEHOOKS", "node", &state.node_name(node), text).await?;
            }
        }
    }
    Ok(report.findings)
}
