//! `node add --readd` for a node whose Raft store went back in time: it gets a new ID, and keeps its instances
//! (protocol, B8). Nothing is rolled back: after a failure the same command continues.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use model::pool::{Pool, PoolChange};
use model::rewind::RewindChange;
use model::{AdminState, Command, DiskId, Instance, NodeChange, NodeId, PoolId, State};
use protocol::agent::calls;
use protocol::op::replies::SubmittedJobs;
use protocol::op::{InstanceReplaceDisks, NodeAdd, ReplaceMode};
use protocol::{Failure, Opcode};

use super::maintenance::wait_for_join;
use super::{evacuate, orphans};
use crate::context::{Context, Halt};
use crate::ops::disk::replicas::expand_opcode;
use crate::ops::instance::{current_run, mirrored};
use crate::ops::{find_node, wrong_input};

/// Name of the step that records the node's old ID and its address.
const PLAN: &str = "rewound";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often the node is asked whether it has taken its new ID.
const ID_POLLS: u32 = 60;
/// How often it is asked whether it has tried to open its replicas.
const REPLICA_POLLS: u32 = 20;
/// How long the takeover of its instances may take, in addition to two leases.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether the request is for such a node.
pub fn applies(ctx: &Context, op: &NodeAdd) -> bool {
    let state = ctx.state();
    let is_rewound = state.node_by_name(&op.node_name).is_some_and(|(id, _)| state.awaits_readding(id).is_some());
    ctx.is_done(PLAN) || is_rewound && !op.reinstalled
}

pub async fn readd(ctx: &Context, op: &NodeAdd) -> Result<Option<SubmittedJobs>, Halt> {
    let name = &op.node_name;
    let unfinished = |why: &str| {
        let advice = format!("Check its daemon log, then run 'cardume node add --readd {name}' again");
        Halt::from(Failure::failed(format!("Node '{name}' is not back in service: {why}. {advice}")))
    };
    let (old, address) = ctx.step(PLAN, || async { Ok(plan(ctx, op)?) }).await?;
    ctx.step("takeovers", || wait_for_takeovers(ctx, old)).await?;
    // An earlier job may have got past these commands.
    let unless_renumbered = |change| match ctx.state().nodes.contains_key(&old) {
        true => vec![Command::Rewind(change)],
        false => Vec::new(),
    };
    let entry = ctx.entry("reserve", unless_renumbered(RewindChange::Reserve(old)));
    entry.log(format!(" - INFO: Node {name} went back in time; it joins again under a new ID")).commit().await?;
    let new = ctx.state().successor(old).ok_or_else(|| Failure::unknown("Node", name))?;
    if !ctx.step("identity", || answers_as(ctx, new, address)).await? {
        return Err(unfinished("it has not taken its new ID"));
    }
    ctx.commit("renumber", unless_renumbered(RewindChange::Renumber(old))).await?;
    // Raft changes one member at a time, so the old ID goes first.
    let expelled = ctx.step("expel", || async { Ok(ctx.world().expel(old, address).await.map(drop)) }).await?;
    expelled.map_err(|why| unfinished(&why))?;
    // A job can't call the node yet: it may count as dead until it has joined.
    ctx.step("member", || async { Ok(ctx.world().enrol(new).await) }).await?.map_err(|why| unfinished(&why))?;
    let change = NodeChange {
        offline: Some(false),
        drained: Some(false),
        ndparams: op.ndparams.clone(),
        ..NodeChange::default()
    };
    ctx.commit("back", vec![Command::ModifyNode { node: new, change }]).await?;
    if !ctx.step("joined", || wait_for_join(ctx, new)).await? {
        return Err(unfinished("it has not joined"));
    }
    let repairs = ctx.step("repairs", || repairs(ctx, new)).await?;
    if repairs.is_empty() { Ok(None) } else { evacuate::submit(ctx, repairs).await.map(Some) }
}

fn plan(ctx: &Context, op: &NodeAdd) -> Result<(NodeId, Ipv4Addr), Failure> {
    let state = ctx.state();
    let id = find_node(&state, &op.node_name)?;
    let node = &state.nodes[&id];
    let addresses = [(op.primary_ip, node.primary_ip), (op.secondary_ip, node.secondary_ip)];
    if addresses.iter().any(|(given, current)| given.is_some_and(|given| given != *current)) {
        return Err(wrong_input(format!(
            "Node '{}' went back in time. Nothing was changed; add it again at its present addresses, and change them \
             afterwards",
            node.name
        )));
    }
    Ok((state.awaits_readding(id).unwrap_or(id), node.primary_ip))
}

/// Its new ID is not armed, so an instance that is still on the node would stay there, with an old or missing replica.
async fn wait_for_takeovers(ctx: &Context, node: NodeId) -> Result<(), Halt> {
    let lease_ms = ctx.state().cluster.as_ref().map_or(model::LEASE_MS, |cluster| cluster.lease_ms);
    let timeout = TAKEOVER_TIMEOUT + Duration::from_millis(2 * u64::from(lease_ms));
    for poll in 0..timeout.as_millis() / POLL_INTERVAL.as_millis() {
        let state = ctx.state();
        let is_due = |instance: &Instance| {
            instance.primary == node
                && instance.want == AdminState::Up
                && !instance.secondaries.is_empty()
                && state.why_unprotected(instance).is_none()
        };
        if !state.instances.values().any(is_due) {
            break;
        }
        if poll == 0 {
            ctx.log(" - INFO: Waiting until the node's instances have been taken over").await?;
        }
        ctx.unless_killed(ctx.world().sleep(POLL_INTERVAL)).await?;
    }
    Ok(())
}

async fn answers_as(ctx: &Context, node: NodeId, address: Ipv4Addr) -> Result<bool, Halt> {
    for _ in 0..ID_POLLS {
        if ctx.world().is_at(node, address).await {
            return Ok(true);
        }
        ctx.unless_killed(ctx.world().sleep(POLL_INTERVAL)).await?;
    }
    Ok(false)
}

/// Returns the jobs that recreate the replicas that the image lacks, and compare those of stopped instances.
async fn repairs(ctx: &Context, node: NodeId) -> Result<Vec<Vec<Opcode>>, Halt> {
    let failed = wait_for_replicas(ctx, node).await?;
    let recorded = record_undone_moves(ctx, node).await;
    ctx.or_warn(recorded, |why| format!("Cannot check that the node's replicas are in their pools: {why}")).await?;
    let state = ctx.state();
    // The watcher is about to start the others, which also compares their replicas.
    let is_steady = |instance: &Instance| instance.want != AdminState::Up || current_run(&state, instance).is_some();
    let is_rewound = |instance: &Instance| instance.rewound_nodes().any(|rewound| rewound == node);
    // A replica that the node served when it was excluded is not marked, and a missing one can't report itself.
    let is_missing =
        |instance: &Instance| instance.primary != node && instance.disks.iter().any(|disk| failed.contains(&disk.id));
    let mut jobs = Vec::new();
    for instance in state.instances.values().filter(|instance| is_rewound(instance) || is_missing(instance)) {
        let instance_name = instance.name.clone();
        if instance.lacks_current_data() {
            ctx.warn(format!("No replica is known to have the latest data of '{instance_name}'; see 'cardume status'"))
                .await?;
        } else if is_steady(instance) {
            let op = InstanceReplaceDisks { instance_name, mode: ReplaceMode::Auto, ..Default::default() };
            jobs.push(expand_opcode(&state, Opcode::InstanceReplaceDisks(op), false)?);
        }
    }
    Ok(jobs)
}

/// Finds the replicas that the image has in a pool which their disk has left since, and records each as an unfinished
/// move (M7). It deletes nothing, because the copy in the disk's pool may be the newer one.
async fn record_undone_moves(ctx: &Context, node: NodeId) -> Result<(), Halt> {
    if ctx.state().pools.is_empty() {
        return Ok(());
    }
    let stored = ctx.call(node, orphans::listing(&ctx.state())).await?;
    let state = ctx.state();
    for instance in state.instances.values() {
        for (index, disk) in instance.disks.iter().enumerate().filter(|(_, disk)| !disk.uses_kernel_drbd()) {
            let Some((replica, _)) = disk.mirror.as_ref().and_then(|mirror| mirror.replica_on(node)) else { continue };
            let found = stored.iter().filter(|it| it.replica == replica).map(|it| pool_of(&state, &it.path));
            for pool in Vec::from_iter(found.filter(|pool| *pool != disk.pool)) {
                ctx.propose(vec![Command::Pool(PoolChange::BeginMove { disk: disk.id, pool })]).await?;
                let (name, old, current) = (&instance.name, state.pool_name(pool), state.pool_name(disk.pool));
                ctx.warn(format!(
                    "The node has disk {index} of '{name}' in pool '{old}'. Once it is in sync, run \
                     'cardume disk move --pool {current} {name} {index}'"
                ))
                .await?;
            }
        }
    }
    Ok(())
}

/// Returns the pool of a replica's file or logical volume.
fn pool_of(state: &State, path: &str) -> PoolId {
    let directory = |pool: &Pool| pool.own_directory().or_else(|| Some(format!("/dev/{}", pool.volume_group()?)));
    let has_it = |pool: &&Pool| directory(pool).is_some_and(|directory| Path::new(path).starts_with(directory));
    state.pools.values().find(has_it).map_or(PoolId::DEFAULT, |pool| pool.id)
}

/// Gives the node time to check its replicas (B2). Returns the disks whose replicas it can't open.
async fn wait_for_replicas(ctx: &Context, node: NodeId) -> Result<Vec<DiskId>, Halt> {
    let state = ctx.state();
    let is_there = |instance: &&Instance| instance.mirrors().any(|mirror| mirror.replica_on(node).is_some());
    let disks: Vec<_> = state.instances.values().filter(is_there).flat_map(mirrored).collect();
    let mut failed = Vec::new();
    if disks.is_empty() {
        return Ok(failed);
    }
    for _ in 0..REPLICA_POLLS {
        let reports = ctx.call(node, calls::Replicas { disks: disks.clone() }).await?;
        failed = reports.iter().filter(|report| report.failed.is_some()).map(|report| report.disk).collect();
        if reports.iter().filter(|report| report.held.is_some() || report.failed.is_some()).count() == disks.len() {
            break;
        }
        ctx.unless_killed(ctx.world().sleep(POLL_INTERVAL)).await?;
    }
    Ok(failed)
}
