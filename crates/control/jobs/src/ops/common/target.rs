//! Choosing and validating the target node of a migration or failover.

use std::collections::BTreeSet;
use std::time::Duration;

use model::{Instance, NodeId, ParamValue, Params, State, hv_key};
use placement::{Demand, Loss, MigrationTargets, Need, Purpose, Target};
use protocol::agent::{Facts, LiveRun, NodeRpc, calls};
use protocol::op::OpId;
use protocol::{ErrorCode, Failure};

use super::fit::{self, Role};
use super::spec::spec;
use super::{absent_members, policy, unlike};
use crate::CallError;
use crate::context::{Context, Halt, HaltExt};
use crate::ops::instance::check_online;
use crate::ops::{find_node, wrong_input, wrong_state};

/// Timeout for a node's check that it could run an instance.
const NODE_CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// Chooses the target without querying a node: `wanted` if given, else the most suitable one. `moves` names
/// the operation in the plural, for error messages.
pub fn target(
    ctx: &Context,
    state: &State,
    instance: &Instance,
    wanted: Option<&str>,
    moves: &str,
    ignore_ipolicy: bool,
) -> Result<NodeId, Failure> {
    let to = secondary(ctx, state, instance, wanted, moves, ignore_ipolicy)?;
    check_online(state, instance)?;
    Ok(to)
}

/// Like [`target`], but does not require the primary node to be online.
pub fn secondary(
    ctx: &Context,
    state: &State,
    instance: &Instance,
    wanted: Option<&str>,
    moves: &str,
    ignore_ipolicy: bool,
) -> Result<NodeId, Failure> {
    let name = &instance.name;
    let anywhere = instance.disk_template.runs_on_any_node();
    if !anywhere && instance.disks.iter().any(|disk| disk.mirror.is_none()) {
        let template = instance.disk_template;
        return Err(wrong_state(format!("Instance's disk layout '{template}' does not allow {moves}")));
    }
    if let Some(migration) = instance.migration {
        return Err(wrong_state(format!(
            "Instance '{name}' is migrating to node '{}' already, in a job that did not finish; run 'cardume instance \
             migrate --cleanup {name}' first",
            state.node_name(migration.to.node)
        )));
    }
    // A move has copied the disks with the guest stopped, so a drain that came meanwhile must not undo it.
    let is_move = ctx.with_op(|op| OpId::InstanceMove.matches(&op.input)).unwrap_or(false);
    let check = if is_move { check_available } else { check_usable };
    let usable = |to: NodeId| {
        let allowed = if ignore_ipolicy { Ok(()) } else { policy::check_target(state, instance, to) };
        check(state, instance, to).and(allowed)
    };
    let unfit = if wanted.is_none() { unfit_nodes(ctx, state, instance) } else { BTreeSet::new() };
    let hosts = ctx.world().hosts();
    let needs_restart = |to| unlike::expected_obstacle(state, &hosts, instance, to).is_some();
    let flaws = |to| {
        let data = (check_in_sync(state, instance, to).is_err(), state.flaw_on(instance, to).is_some());
        (usable(to).is_err(), data, unfit.contains(&to), needs_restart(to))
    };
    let to = match wanted {
        Some(wanted) => named(state, instance, wanted)?,
        None if anywhere => {
            let others = state.nodes.iter().filter(|(id, node)| **id != instance.primary && node.vm_capable);
            let best = MigrationTargets::new(state).assign(instance, others.map(|(id, _)| *id), flaws);
            best.ok_or_else(|| wrong_state(format!("There is no other node that could run instance '{name}'")))?
        }
        None => MigrationTargets::new(state).assign(instance, instance.secondaries.iter().copied(), flaws).ok_or_else(
            || {
                wrong_state(format!(
                    "Instance '{name}' has no secondary node; 'cardume disk add-replica {name} NODE' gives it one"
                ))
            },
        )?,
    };
    usable(to)?;
    Ok(to)
}

/// Returns the nodes that could not start an instance, according to their last reports, or have no uplink.
fn unfit_nodes(ctx: &Context, state: &State, instance: &Instance) -> BTreeSet<NodeId> {
    let demand = Demand { in_sync: false, ..Demand::new(state, instance, Purpose::Start) };
    let mut hosts = ctx.world().hosts();
    hosts.retain(|node, _| instance.disk_template.runs_on_any_node() || instance.secondaries.contains(node));
    hosts.retain(|node, host| {
        host.memory.reserved = ctx.reservations().0.on(*node);
        placement::check(state, &demand, &Target::new(state, *node, Some(host), Some(&instance.name))).is_err()
    });
    hosts.into_keys().chain(ctx.world().without_uplink()).collect()
}

/// Resolves an explicit target. It must be a secondary node, unless the instance can run anywhere.
fn named(state: &State, instance: &Instance, wanted: &str) -> Result<NodeId, Failure> {
    let name = &instance.name;
    let to = find_node(state, wanted)?;
    if to == instance.primary {
        return Err(wrong_input(format!("Node '{wanted}' is the primary node of instance '{name}' already")));
    }
    let vm_capable = state.nodes.get(&to).is_some_and(|node| node.vm_capable);
    if instance.disk_template.runs_on_any_node() && !vm_capable {
        return Err(wrong_input(format!("Node '{wanted}' may not run instances: it is not vm_capable")));
    }
    if !instance.disk_template.runs_on_any_node() && !instance.secondaries.contains(&to) {
        let secondaries: Vec<String> = instance.secondaries.iter().map(|node| state.node_name(*node)).collect();
        return Err(wrong_input(format!(
            "Node '{wanted}' is not a secondary node of instance '{name}' (it has: {}); 'cardume disk add-replica {name} {wanted}' \
             makes it one",
            if secondaries.is_empty() { "none".to_owned() } else { secondaries.join(", ") }
        )));
    }
    Ok(to)
}

/// Fails if a node cannot take an instance, regardless of its replicas.
pub fn check_usable(state: &State, instance: &Instance, to: NodeId) -> Result<(), Failure> {
    check_available(state, instance, to)?;
    if state.nodes[&to].drained {
        let (node, name) = (state.node_name(to), &instance.name);
        return Err(wrong_state(format!("Can't use drained node '{node}' as the target of instance '{name}'")));
    }
    Ok(())
}

/// Like [`check_usable`], but accepts a drained node.
fn check_available(state: &State, instance: &Instance, to: NodeId) -> Result<(), Failure> {
    let name = &instance.name;
    let to_name = state.node_name(to);
    let node = state.nodes.get(&to).ok_or_else(|| Failure::unknown("Node", &to_name))?;
    if node.offline {
        return Err(wrong_state(format!("Can't use offline node '{to_name}' as the target of instance '{name}'")));
    }
    if let Some(why) = node.why_unavailable() {
        return Err(wrong_state(format!("Can't use node '{to_name}' as the target of instance '{name}': it {why}")));
    }
    if node.dead {
        return Err(wrong_state(format!(
            "Can't use node '{to_name}' as the target of instance '{name}': it was declared dead, and has not come back since"
        )));
    }
    if let Some(why) = state.why_no_ceph_access(instance, to) {
        return Err(wrong_state(format!("Can't use node '{to_name}' as the target of instance '{name}': {why}")));
    }
    Ok(())
}

/// Refuses a target whose replicas don't hold every acknowledged write.
pub fn check_in_sync(state: &State, instance: &Instance, to: NodeId) -> Result<(), Failure> {
    placement::check_replicas(state, instance, to).map_err(|(index, why)| fit::stale(state, instance, to, index, why))
}

/// Fails if the instance could not boot on the target, whether or not that is in sync. `memory_mib` is `None` if it will
/// not be started now.
pub async fn check_can_start(
    ctx: &Context,
    state: &State,
    instance: &Instance,
    to: NodeId,
    memory_mib: Option<u64>,
) -> Result<(), Halt> {
    let is_lost = state.nodes.get(&instance.primary).is_none_or(|node| node.dead || node.offline);
    let purpose = if is_lost { Purpose::Takeover } else { Purpose::Start };
    let demand =
        Demand { memory_mib: memory_mib.unwrap_or(0), in_sync: false, ..Demand::new(state, instance, purpose) };
    absent_members::check_dispensable(ctx, instance.id, to).await?;
    let facts = fit::survey(ctx, state, to, &demand.needs).await?;
    let losses = fit::admit(ctx, &demand, to, &facts, Role::Target)?;
    fit::warn_of(ctx, instance, to, &losses).await?;
    // The node's check would fail because of the missing CD-ROM image.
    if losses.iter().any(|loss| matches!(loss, Loss::Cdrom(_))) {
        return Ok(());
    }
    let spec = Box::new(spec(state, instance, &Params::new(), &Params::new()));
    let check = calls::CheckInstance { spec, install: false, force_variant: false };
    match ctx.call(to, check).timeout(NODE_CHECK_TIMEOUT).retry_briefly().await.caught()? {
        Ok(_) => Ok(()),
        Err(failure) => {
            let (name, node) = (&instance.name, ctx.state().node_name(to));
            let text = format!("Instance '{name}' can't run on target node '{node}': {}", failure.text);
            Err(Failure::refused(ErrorCode::EnvironmentError, text).into())
        }
    }
}

/// Returns what a migration destination needs for a run, given its current virtual hardware.
pub fn needs_of_run(state: &State, instance: &Instance, live: &LiveRun) -> Vec<Need> {
    let mut spec = spec(state, instance, &Params::new(), &Params::new()).with(live.hardware.clone());
    spec.hvparams.insert(hv_key!(machine_version).into(), ParamValue::Text(live.machine.clone()));
    let of_state = placement::needs_of(state, instance)
        .into_iter()
        .filter(|need| matches!(need, Need::Directory(_) | Need::Firewall | Need::VncPort { .. }));
    spec.needs().into_iter().chain(of_state).collect()
}

/// Validates the destination of a migration.
pub async fn check_destination(ctx: &Context, state: &State, demand: &Demand<'_>, to: NodeId) -> Result<(), Halt> {
    let facts = fit::survey(ctx, state, to, &demand.needs).await?;
    let losses = fit::admit(ctx, demand, to, &facts, Role::Target)?;
    fit::warn_of(ctx, demand.instance, to, &losses).await
}

/// Queries a node's resources and running instances.
pub async fn facts(ctx: &Context, state: &State, node: NodeId) -> Result<Facts, Halt> {
    Ok(*ctx.call(node, calls::Facts::new(state)).timeout(NODE_CHECK_TIMEOUT).retry_briefly().await?)
}

/// Sends an RPC to the instance's primary node. If the node is unreachable, the instance stays there.
pub async fn ask_owner<R: NodeRpc>(
    ctx: &Context,
    state: &State,
    instance: &Instance,
    call: R,
) -> Result<R::Response, Halt> {
    let node = instance.primary;
    ctx.call(node, call).timeout(NODE_CHECK_TIMEOUT).retry_briefly().raw_reply().await.map_err(|error| match error {
        CallError::Failed(failure) => Halt::Failed(failure),
        CallError::Deposed => Halt::Interrupted,
        CallError::Unreachable(why) => owner_unreachable(state, instance, &why).into(),
    })
}

/// Returns the error for moving an instance off an unreachable node.
pub fn owner_unreachable(state: &State, instance: &Instance, why: &str) -> Failure {
    let (name, node) = (&instance.name, state.node_name(instance.primary));
    Failure::refused(
        ErrorCode::EnvironmentError,
        format!(
            "Node '{node}', which has instance '{name}', does not answer ({why}). The instance may still be running \
             there, so it stays on that node; nothing was changed"
        ),
    )
}
