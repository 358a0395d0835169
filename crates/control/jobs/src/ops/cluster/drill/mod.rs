//! `OP_CLUSTER_DRILL`: rehearses a takeover with a canary instance (protocol, 9.3).
//!
//! The job creates the canary, lets it write, and kills it. The HA controller then takes it over, while the job only
//! watches. Whatever the outcome, the job removes the canary and records the result.

mod plan;
mod watch;

use std::time::Duration;

use model::drill::{DrillChange, DrillResult};
use model::{AdminState, Command, Instance, InstanceChange, NodeId, Params, Provision, RunId, State};
use protocol::Failure;
use protocol::agent::{Call, NodeRpc, Reply, calls};
use protocol::op::replies::PassedDrill;
use protocol::op::{ClusterDrill, ClusterScheduleDrill};

use self::plan::Plan;
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::spec::disks;
use crate::ops::common::{attachment, mirrors, volumes};
use crate::ops::instance::{current_run, launch, stop_call};

/// The number of writes after which the canary is killed. It makes 18 per second.
const MIN_WRITES: u16 = 16;
/// Timeout for stopping the canary or deleting a replica.
pub const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Name of the step that records the result. A new master that finds it continues the removal.
const RESULT: &str = "result";

pub async fn schedule(ctx: &Context, op: ClusterScheduleDrill) -> Result<(), Halt> {
    let command = Command::Drill(DrillChange::Schedule(Some(op.interval).filter(|seconds| *seconds > 0)));
    crate::ops::preview_command(ctx, &ctx.state(), command.clone()).map_err(Failure::from)?;
    ctx.commit("schedule", vec![command]).await?;
    Ok(())
}

pub async fn drill(ctx: &Context, op: ClusterDrill) -> Result<PassedDrill, Halt> {
    let plan = ctx.step("check", || plan::check(ctx, &op)).await?;
    let result = match ctx.recorded(RESULT)? {
        Some(result) => result,
        None => attempt(ctx, &plan).await?,
    };
    if !ctx.is_done("end") {
        remove(ctx, &plan.canary, &result).await?;
    }
    let DrillResult { from, to, failure, .. } = &result;
    match failure {
        None => Ok(PassedDrill(result)),
        Some(_) if ctx.was_killed() => Err(crate::killed(ctx.job()).into()),
        Some(why) => Err(Failure::failed(format!(
            "The drill from {from} to {to} failed: {why}. The canary was removed, and no other instance was affected. \
             A real takeover may fail likewise; remove the cause, then run 'cardume drill' again"
        ))
        .into()),
    }
}

/// Runs the drill and records its result. From then on the canary is not taken over.
async fn attempt(ctx: &Context, plan: &Plan) -> Result<DrillResult, Halt> {
    let mut result = DrillResult {
        job: ctx.job(),
        ended: ctx.now(),
        from: ctx.state().node_name(plan.from),
        to: ctx.state().node_name(plan.to),
        failure: None,
        phases: Vec::new(),
        writes_acknowledged: None,
        writes_found: None,
    };
    if let Err(failure) = rehearse(ctx, plan, &mut result).await.caught()? {
        result.failure = Some(failure.text.trim_end_matches('.').to_owned());
    }
    result.ended = ctx.now();
    let exists = ctx.state().instances.contains_key(&plan.canary.id);
    let mark = exists.then(|| set_state(&plan.canary, Provision::Removing(ctx.job()), AdminState::Down));
    ctx.entry("mark", Vec::from_iter(mark)).note(RESULT, &result)?.log("* removing the canary").commit().await?;
    Ok(result)
}

async fn rehearse(ctx: &Context, plan: &Plan, result: &mut DrillResult) -> Result<(), Halt> {
    if ctx.was_killed() {
        return Err(crate::killed(ctx.job()).into());
    }
    let (from, to) = (&result.from, &result.to);
    ctx.log(format!("Rehearsing a takeover from {from} to {to}")).await?;
    let run = create(ctx, plan).await?;
    ctx.log(format!("* starting the canary on {from}")).await?;
    launch(ctx, plan.canary.id, plan.from, run, &Params::new(), &Params::new(), false).await?;
    ctx.step("write", || watch::report(ctx, plan, plan.from, run, MIN_WRITES)).await?;

    ctx.log("* killing it while it writes").await?;
    let kill = || async {
        // As in a crash, its disk is neither drained nor flushed.
        ctx.call(plan.from, stop_call(&plan.canary, run, 0, false)).await?;
        Ok(watch::report(ctx, plan, plan.from, run, MIN_WRITES).await?.acknowledged)
    };
    let acknowledged = ctx.step("stop", kill).await?;
    result.writes_acknowledged = Some(acknowledged);

    ctx.log(format!("* waiting for it to answer on {to}")).await?;
    let (phases, found) = ctx.step("takeover", || watch::takeover(ctx, plan, run)).await?;
    (result.phases, result.writes_found) = (phases, Some(found));
    if found < acknowledged {
        let text = format!("the canary found only {found} of its {acknowledged} acknowledged writes on {to}");
        return Err(Failure::failed(text).into());
    }

    ctx.log(format!("* waiting for the resync of its replica on {from}")).await?;
    mirrors::wait_for_sync(&ctx.within("resync"), plan.canary.id, &[plan.from]).await
}

/// Creates the canary, ready to be started in the returned run.
async fn create(ctx: &Context, plan: &Plan) -> Result<RunId, Halt> {
    for node in [plan.from, plan.to] {
        ctx.step(&format!("disk-{node}"), || volumes::create(ctx, node, &plan.disk)).await?;
    }
    ctx.commit("add", vec![Command::AddInstance(Box::new(plan.canary.clone()))]).await?;
    let run = attachment::own(ctx, "own", plan.canary.id).await?;
    ctx.step("install", || ctx.call(plan.from, calls::InstallCanary(plan.in_run(run)))).await?;
    ctx.commit("ready", vec![set_state(&plan.canary, Provision::Ready, AdminState::Up)]).await?;
    Ok(run)
}

fn set_state(canary: &Instance, provision: Provision, want: AdminState) -> Command {
    let change = Box::new(InstanceChange { provision: Some(provision), ..InstanceChange::want(want) });
    Command::ModifyInstance { instance: canary.id, change }
}

/// One of a list of different RPCs, whose reply is not decoded.
struct Untyped(Call);

impl From<Untyped> for Call {
    fn from(untyped: Untyped) -> Self {
        untyped.0
    }
}

impl NodeRpc for Untyped {
    type Response = Reply;

    fn encode(reply: Reply) -> Reply {
        reply
    }

    fn decode(reply: Reply) -> Result<Reply, Failure> {
        Ok(reply)
    }
}

/// Removes the canary and ends the drill. What a node does not delete now is left to the HA controller (D3).
async fn remove(ctx: &Context, planned: &Instance, result: &DrillResult) -> Result<(), Halt> {
    let state = ctx.state();
    let canary = state.instances.get(&planned.id).unwrap_or(planned);
    let mut leftover = None;
    for node in mirrors::nodes_of(canary) {
        for call in canary_removal(&state, canary, node) {
            if let Err(Failure { text, .. }) =
                ctx.call(node, Untyped(call)).timeout(REMOVAL_TIMEOUT).retry_briefly().await.caught()?
            {
                let name = state.node_name(node);
                ctx.warn(format!("The canary's replica on {name} will be deleted later: {text}")).await?;
                leftover = Some(Box::new(canary.clone()));
                break;
            }
        }
    }
    let result = (!ctx.was_killed()).then(|| result.clone());
    let end = Command::Drill(DrillChange::End { result, leftover });
    mirrors::commit_on_newest(ctx, "end", |state| {
        let (instance, listed) = (planned.id, state.instances.get(&planned.id));
        let disown = listed.and_then(|it| it.run).map(|run| Command::Disown { instance, run, want: None });
        Ok(disown
            .into_iter()
            .chain(listed.map(|_| Command::RemoveInstance { instance }))
            .chain([end.clone()])
            .collect())
    })
    .await
}

/// Returns the RPCs that delete what a node has of a canary, in order.
pub fn canary_removal(state: &State, canary: &Instance, node: NodeId) -> Vec<Call> {
    let run = current_run(state, canary).filter(|_| node == canary.primary);
    let stop = run.map(|run| stop_call(canary, run, 0, true).into());
    stop.into_iter().chain(disks(state, canary).into_iter().map(Call::RemoveDisk)).collect()
}
