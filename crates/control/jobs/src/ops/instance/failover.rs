//! Failover: moving an instance to another node by stopping and starting it.

use std::time::Duration;

use model::{
    AdminState, Applied, Command, Evidence, Instance, InstanceChange, InstanceId, Level, NodeId, Params, RunId, State,
};
use protocol::Failure;
use protocol::agent::calls;
use protocol::op::InstanceFailover;
use serde::{Deserialize, Serialize};

use super::{current_run, find, find_id, force, launch, stop_call, stop_margin};
use crate::CallError;
use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::common::damage::admit_move;
use crate::ops::common::target::{check_can_start, check_in_sync, owner_unreachable, secondary, target};
use crate::ops::pool::ceph::await_access;
use crate::ops::{dry_run, find_node, wrong_state};

const SOURCE_QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Name of the step that records the plan.
const PLAN: &str = "failover";

/// The recorded plan of a failover.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Plan {
    id: InstanceId,
    from: NodeId,
    to: NodeId,
    /// The run to stop.
    run: Option<RunId>,
    /// Whether to start the instance on the target.
    start: bool,
    /// Whether an operator asserts that the source node is off. Applies to instances without mirrored disks, which only
    /// the owner's lease protects.
    #[serde(default)]
    asserted_off: bool,
}

pub async fn failover(ctx: &Context, op: InstanceFailover) -> Result<(), Halt> {
    if let Some(plan) = ctx.recorded(force::PLAN)? {
        return force::execute_plan(ctx, &plan).await;
    }
    let plan: Plan = match ctx.recorded(PLAN)? {
        Some(plan) => plan,
        None => match begin(ctx, &op).await? {
            FailoverKind::Clean(plan) => plan,
            FailoverKind::Forced(plan) => return force::execute_plan(ctx, &plan).await,
        },
    };
    // The fence follows from the node's death, and has to precede the move (X3).
    let is_in_ceph = ctx.state().instances.get(&plan.id).is_some_and(|instance| instance.disk_template.is_in_ceph());
    if plan.asserted_off && is_in_ceph {
        ctx.commit("off", Vec::from_iter(assertion(&ctx.state(), plan.from))).await?;
    }
    let plan = Plan { asserted_off: plan.asserted_off && !is_in_ceph, ..plan };
    // A failed stop needs no rollback: the instance stays where it is.
    if !ctx.is_done("move") && !ctx.is_done(ABORT_STEP) {
        stop(ctx, &op, &plan).await?;
    }
    await_access(ctx, plan.id, plan.to).await;
    let state = ctx.state();
    let to = state.node_name(plan.to);
    let mut entry = ctx.entry("move", move_commands(&state, &plan));
    if plan.run.is_some() {
        entry = entry.log("* deactivating the instance's disks on source node");
    }
    if plan.start {
        entry = entry
            .log(format!("* activating the instance's disks on target node {to}"))
            .log(format!("* starting the instance on the target node {to}"));
    }
    let applied = match ctx.attempt(ABORT_STEP, || entry.commit()).await? {
        Ok(applied) => applied,
        // The target's replica has fallen behind while the guest shut down, or its node is gone.
        Err(failure) => return roll_back(ctx, &op, &plan, failure).await,
    };
    if plan.start {
        let run = run_of(&applied)?;
        launch(ctx, plan.id, plan.to, run, &Params::new(), &Params::new(), false).await?;
    }
    Ok(())
}

/// Moves a stopped instance whose primary node is dead or has outdated replicas, if another node has all of its data.
/// The caller has not begun its own work.
pub async fn move_if_stranded(ctx: &Context, name: &str) -> Result<(), Halt> {
    let part = ctx.within("stranded");
    let is_due = || is_begun(&part) || is_stranded(&ctx.state(), name);
    if !is_due() {
        return Ok(());
    }
    let _locks = ctx.lock_briefly(name).await?;
    // Another job may have moved or started it meanwhile.
    if !is_due() {
        return Ok(());
    }
    Box::pin(failover(&part, InstanceFailover::new(name, 0))).await?;
    let state = ctx.state();
    let node = state.node_name(find(&state, name)?.primary);
    ctx.log(format!(" - INFO: Moved instance {name} to {node}, because its primary node could not serve it")).await
}

fn is_stranded(state: &State, name: &str) -> bool {
    let Ok(instance) = find(state, name) else { return false };
    let is_idle =
        instance.want == AdminState::Down && current_run(state, instance).is_none() && instance.fill_map().is_none();
    let can_serve = |node: NodeId| state.live(node).is_some() && check_in_sync(state, instance, node).is_ok();
    let has_refuge = instance.disk_template.runs_on_any_node() || instance.secondaries.iter().copied().any(can_serve);
    state.level >= Level::PROJECTS && is_idle && !can_serve(instance.primary) && has_refuge
}

/// Returns the commands that give the stopped instance to the target.
fn move_commands(state: &State, plan: &Plan) -> Vec<Command> {
    let mut commands = Vec::new();
    if plan.asserted_off {
        commands.extend(assertion(state, plan.from));
    }
    commands.extend(plan.run.map(|run| Command::Disown { instance: plan.id, run, want: None }));
    if plan.start {
        commands.push(Command::Own { instance: plan.id, node: plan.to });
    } else {
        let change = InstanceChange { primary: Some(plan.to), ..InstanceChange::default() };
        commands.push(Command::ModifyInstance { instance: plan.id, change: Box::new(change) });
    }
    commands
}

/// Returns whether an earlier attempt has begun a failover.
pub fn is_begun(ctx: &Context) -> bool {
    ctx.is_done(PLAN)
}

enum FailoverKind {
    /// The source releases the instance, or it is dead and the target has all the data.
    Clean(Plan),
    /// An operator asserts that the source is off, or gives up its failed replicas; writes that only it holds are lost.
    Forced(force::Plan),
}

/// Validates the request and records the plan.
async fn begin(ctx: &Context, op: &InstanceFailover) -> Result<FailoverKind, Halt> {
    let state = ctx.state();
    let instance = find(&state, &op.instance_name)?;
    let (name, from) = (&instance.name, state.node_name(instance.primary));
    let node = state.nodes.get(&instance.primary);
    if let Some(node) = node.filter(|node| node.dead || node.offline) {
        let to = secondary(ctx, &state, instance, op.target_node.as_deref(), "failovers", op.ignore_ipolicy)?;
        if instance.disk_template.runs_on_any_node() {
            let owner_gone = instance.owner.is_none_or(|owner| {
                state.is_fenced(owner) || instance.disk_template.fences_writers() && state.has_ended(owner)
            });
            if !owner_gone && !op.ignore_consistency {
                return Err(wrong_state(format!(
                    "Instance '{name}' may still run on node '{from}', and a second copy could corrupt its data. If \
                     you are certain that '{from}' is powered off, 'cardume instance failover --ignore-consistency {name}' \
                     starts it on '{}'",
                    state.node_name(to)
                ))
                .into());
            }
            let start = super::promoted::should_boot(ctx, instance).await?;
            check_can_start(ctx, &state, instance, to, start.then(|| state.memory_mib(instance))).await?;
            let plan =
                Plan { id: instance.id, from: instance.primary, to, run: None, start, asserted_off: !owner_gone };
            return Ok(FailoverKind::Clean(record(ctx, plan, name, Vec::new()).await?));
        }
        // The source's generation has ended, and the target has every acknowledged write.
        if node.dead && is_strict(&state, instance) && check_in_sync(&state, instance, to).is_ok() {
            admit_move(ctx, instance, to, true).await?;
            let start = super::promoted::should_boot(ctx, instance).await?;
            check_can_start(ctx, &state, instance, to, start.then(|| state.memory_mib(instance))).await?;
            let plan = Plan { id: instance.id, from: instance.primary, to, run: None, start, asserted_off: false };
            return Ok(FailoverKind::Clean(record(ctx, plan, name, Vec::new()).await?));
        }
        if op.ignore_consistency {
            admit_move(ctx, instance, to, true).await?;
            return Ok(FailoverKind::Forced(force::begin(ctx, &state, instance, to).await?));
        }
        let how = if node.left {
            "was shut down"
        } else if node.dead {
            "was declared dead"
        } else {
            "is marked offline"
        };
        return Err(wrong_state(format!(
            "Node '{from}', which has instance '{name}', {how}. {}",
            force_hint(&state, instance, to)
        ))
        .into());
    }
    if let Some(plan) = Box::pin(force::begin_if_members_failed(ctx, op)).await? {
        return Ok(FailoverKind::Forced(plan));
    }
    let run = current_run(&state, instance);
    let unverified = instance.disks.iter().any(|disk| disk.mirror.as_ref().is_some_and(|it| it.unverified));
    // The watcher ends such a run, unless it is paused.
    if op.ignore_consistency
        && instance.lacks_current_data()
        && run.is_some()
        && ctx
            .call(instance.primary, calls::Ping)
            .timeout(SOURCE_QUERY_TIMEOUT)
            .retry_briefly()
            .raw_reply()
            .await
            .is_ok()
    {
        return Err(wrong_state(format!(
            "Node '{from}' is still trying to run instance '{name}'. Nothing was changed; run 'cardume instance \
             shutdown {name}', repeat this command, and start the instance"
        ))
        .into());
    }
    if op.ignore_consistency && (unverified || instance.lacks_current_data()) && run.is_none() {
        let named = op.target_node.as_deref().filter(|_| instance.lacks_current_data());
        let named = named.map(|node| find_node(&state, node)).transpose()?;
        // If the primary node is reachable, its replicas win, whatever the others hold.
        match ctx.call(instance.primary, calls::Ping).timeout(SOURCE_QUERY_TIMEOUT).retry_briefly().raw_reply().await {
            Ok(_) if named.is_some_and(|node| node != instance.primary) => {
                return Err(wrong_state(format!(
                    "Instance '{name}' can only continue with the data on its primary node '{from}' while that node \
                     answers. Nothing was changed. To use another node's data, power '{from}' off first"
                ))
                .into());
            }
            Ok(_) => return Ok(FailoverKind::Forced(force::begin(ctx, &state, instance, instance.primary).await?)),
            Err(CallError::Unreachable(_)) => {}
            Err(CallError::Failed(failure)) => return Err(failure.into()),
            Err(CallError::Deposed) => return Err(Halt::Interrupted),
        }
    }
    let to = target(ctx, &state, instance, op.target_node.as_deref(), "failovers", op.ignore_ipolicy)?;
    let in_sync = check_in_sync(&state, instance, to);
    if let (Err(failure), false) = (&in_sync, op.ignore_consistency) {
        return Err(failure.clone().into());
    }
    let start = instance.want == AdminState::Up;
    let memory = start.then(|| state.memory_mib(instance));
    let owner = ctx
        .call(instance.primary, calls::Facts::quick(&state))
        .timeout(SOURCE_QUERY_TIMEOUT)
        .retry_briefly()
        .raw_reply();
    let (owner, capacity) = futures::join!(owner, check_can_start(ctx, &state, instance, to, memory));
    let facts = match owner {
        Ok(facts) => facts,
        Err(CallError::Failed(failure)) => return Err(failure.into()),
        Err(CallError::Deposed) => return Err(Halt::Interrupted),
        Err(CallError::Unreachable(_)) if op.ignore_consistency && instance.disk_template.runs_on_any_node() => {
            capacity?;
            let start = super::promoted::should_boot(ctx, instance).await?;
            let plan = Plan { id: instance.id, from: instance.primary, to, run: None, start, asserted_off: true };
            return Ok(FailoverKind::Clean(record(ctx, plan, name, Vec::new()).await?));
        }
        Err(CallError::Unreachable(_)) if op.ignore_consistency => {
            admit_move(ctx, instance, to, true).await?;
            return Ok(FailoverKind::Forced(force::begin(ctx, &state, instance, to).await?));
        }
        Err(CallError::Unreachable(why)) => {
            let failure = owner_unreachable(&state, instance, &why);
            let text = format!("{}. {}", failure.text, force_hint(&state, instance, to));
            return Err(Failure { text, ..failure }.into());
        }
    };
    if let Err(failure) = in_sync {
        let text = format!(
            "{}; '--ignore-consistency' is for an instance whose node is off, and '{from}' answers",
            failure.text
        );
        return Err(Failure { text, ..failure }.into());
    }
    capacity?;
    admit_move(ctx, instance, to, op.ignore_damage).await?;
    let runs = run.is_some_and(|run| facts.instances.iter().any(|live| live.run == run));
    if run.is_some() && !runs && !start {
        return Err(wrong_state(format!(
            "Disks of instance '{name}' are active on node '{}'; run 'cardume instance deactivate-disks {name}' first",
            state.node_name(instance.primary)
        ))
        .into());
    }
    let start = start && (runs || super::promoted::should_boot(ctx, instance).await?);
    let plan = Plan { id: instance.id, from: instance.primary, to, run, start, asserted_off: false };
    let stopping = runs.then(|| "* shutting down instance on source node".to_owned());
    Ok(FailoverKind::Clean(record(ctx, plan, name, stopping.into_iter().collect()).await?))
}

async fn record(ctx: &Context, plan: Plan, name: &str, lines: Vec<String>) -> Result<Plan, Halt> {
    let state = ctx.state();
    let template = find_id(&state, plan.id)?.disk_template;
    let instance = find_id(&state, plan.id)?;
    // A guest that is stopped now could not be started anywhere.
    if let Some(why) = state.pending_fence(instance).filter(|_| plan.run.is_some()) {
        return Err(wrong_state(format!("Cannot fail over instance '{name}': {why}. Nothing was changed")).into());
    }
    if !(plan.asserted_off && template.is_in_ceph()) {
        dry_run::check_commands(ctx, move_commands(&state, &plan))?;
    }
    let mut entry = ctx
        .entry("failover-begins", Vec::new())
        .note(PLAN, &plan)?
        .log(format!("Failover instance {name}"))
        .log("* checking disk consistency between source and target");
    if !plan.start {
        entry = entry.log(" - INFO: Not checking memory on the secondary node as instance will not be started");
    }
    for line in lines {
        entry = entry.log(line);
    }
    entry.commit().await?;
    Ok(plan)
}

/// Returns the command that records an operator's assertion that a node is off.
pub fn assertion(state: &State, id: NodeId) -> Option<Command> {
    let (node, evidence) = (state.nodes.get(&id)?, Evidence::AssertedOff);
    match (node.dead, node.off) {
        (false, _) => Some(Command::NodeDead { node: id, generation: node.generation, evidence }),
        (true, false) => Some(Command::NodeOff { node: id, generation: node.generation, evidence }),
        (true, true) => None,
    }
}

/// Returns whether the in-sync set of each disk holds every acknowledged write.
fn is_strict(state: &State, instance: &Instance) -> bool {
    instance.disks.iter().all(|disk| disk.mirror.as_ref().is_some_and(|it| !state.may_write_alone(it)))
}

/// Explains how to force the failover and what that can lose.
fn force_hint(state: &State, instance: &Instance, to: NodeId) -> String {
    let (name, from, to) = (&instance.name, state.node_name(instance.primary), state.node_name(to));
    format!(
        "If you are certain that '{from}' is powered off, 'cardume instance failover --ignore-consistency {name}' starts \
         the instance on '{to}' from the replicas there ('cardume node failover --ignore-consistency {from}' does so for \
         all of its instances). Anything that '{from}' wrote after it lost contact with '{to}' will be lost"
    )
}

/// Stops the run on the source node.
async fn stop(ctx: &Context, op: &InstanceFailover, plan: &Plan) -> Result<(), Halt> {
    let Some(run) = plan.run else { return Ok(()) };
    let (name, timeout) = (&op.instance_name, op.shutdown_timeout);
    let state = ctx.state();
    let instance = state.instances.get(&plan.id).ok_or_else(|| Failure::unknown("Instance", name))?;
    if current_run(&state, instance) != Some(run) {
        // The node has rebooted meanwhile, so the run is gone.
        return Ok(());
    }
    let call = stop_call(instance, run, timeout, true);
    let deadline = stop_margin(instance) + Duration::from_secs(u64::from(timeout));
    match ctx.call(plan.from, call).timeout(deadline).await {
        Ok(how) => super::killed::warn_if_killed(ctx, name, how, timeout).await,
        Err(Halt::Failed(failure)) if failure != crate::killed(ctx.job()) => {
            let from = state.node_name(plan.from);
            let text = format!(
                "Could not shut down instance '{name}' on node '{from}': {}. It stays on that node, because it may \
                 still be running there",
                failure.text
            );
            Err(Failure { text, ..failure }.into())
        }
        Err(halt) => Err(halt),
    }
}

/// Restarts a stopped instance on the source node after the move was rejected.
async fn roll_back(ctx: &Context, op: &InstanceFailover, plan: &Plan, failure: Failure) -> Result<(), Halt> {
    let state = ctx.state();
    let (name, from, to) = (&op.instance_name, state.node_name(plan.from), state.node_name(plan.to));
    let text = format!("Could not fail over instance '{name}' to node '{to}': {}", failure.text);
    let mut commands = Vec::new();
    commands.extend(plan.run.map(|run| Command::Disown { instance: plan.id, run, want: None }));
    if plan.start {
        commands.push(Command::Own { instance: plan.id, node: plan.from });
    }
    let applied = match ctx.commit("back", commands).await.caught()? {
        Err(back) => {
            let text = format!("{text}; nor could it be given back to node '{from}': {}", back.text);
            return Err(Failure { text, ..failure }.into());
        }
        Ok(applied) => applied,
    };
    if !plan.start {
        return Err(Failure { text, ..failure }.into());
    }
    let run = run_of(&applied)?;
    match launch(ctx, plan.id, plan.from, run, &Params::new(), &Params::new(), false).await.caught()? {
        Ok(()) => Err(Failure { text: format!("{text}; it was started again on node '{from}'"), ..failure }.into()),
        Err(again) => Err(Failure { text: format!("{text}. {}", again.text), ..failure }.into()),
    }
}

/// Returns the run created by the last command.
pub fn run_of(applied: &[Applied]) -> Result<RunId, Halt> {
    match applied.last() {
        Some(Applied::Run(run)) => Ok(*run),
        _ => Err(Failure::failed(format!("internal error: no run was assigned to the instance: {applied:?}")).into()),
    }
}
