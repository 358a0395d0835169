//! Adding, removing and replacing the replicas of an instance's disks. An old replica is removed only when the new one
//! is in sync, so a failure never reduces redundancy. The exception is a replica recreated on the same node, which must
//! go first because a node holds one replica per disk.

mod check;
pub mod deferred;
mod primary;
mod rewound;
mod split;

use model::{Command, Instance, InstanceId, MirrorReplica, NodeId, ReplicaId, State};
use protocol::Failure;
use protocol::agent::{DiskRef, calls};
use protocol::op::{InstanceReplaceDisks, InstanceReplica};
use serde::{Deserialize, Serialize};

pub use self::primary::expand_opcode;
use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::common::host_disks::{self, HostDisks, Work};
use crate::ops::common::mirrors::{commit_on_newest, wait_for_sync};
use crate::ops::common::spec::disks;
use crate::ops::common::volumes;
use crate::ops::instance::find_id;
use crate::ops::preview_command;
use crate::ops::snapshot::effects::wait_for_transfer;

/// The recorded plan. It is complete, so that a replay creates the same replicas.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Plan {
    id: InstanceId,
    /// The node named in the request, which gets the new replicas if there are any.
    node: NodeId,
    /// ID and slot of each new replica, by disk index.
    fresh: Vec<Option<(ReplicaId, u8)>>,
    /// The replicas to remove, with their disk records.
    old: Vec<(NodeId, ReplicaId, DiskRef)>,
    /// Whether the disks are already active, for a guest or a host attachment.
    served: bool,
    /// The new replicas are on the node of the old ones.
    same_node: bool,
}

/// Adds a replica to each disk.
pub async fn add(ctx: &Context, op: InstanceReplica) -> Result<(), Halt> {
    let plan = ctx.step("check", || check::addition(ctx, &op)).await?;
    change(ctx, &plan).await
}

/// Removes one node's replicas.
pub async fn remove(ctx: &Context, op: InstanceReplica) -> Result<(), Halt> {
    let plan = ctx.step("check", || check::removal(ctx, &op)).await?;
    change(ctx, &plan).await
}

/// Replaces one node's replicas with new ones.
pub async fn replace(ctx: &Context, op: InstanceReplaceDisks) -> Result<(), Halt> {
    if op.only_deferred {
        return deferred::run(ctx, &op).await;
    }
    if split::is_requested(&ctx.state(), &op) {
        return split::resolve(ctx, &op).await;
    }
    let plan: Option<Plan> = ctx.step("check", || check::replacement(ctx, &op)).await?;
    if let Some(plan) = plan {
        return change(ctx, &plan).await;
    }
    ctx.log(format!(" - INFO: No disks need replacement for instance '{}'", op.instance_name)).await?;
    Ok(())
}

async fn change(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    if let Err(failure) = ctx.attempt(ABORT_STEP, || execute_plan(ctx, plan)).await? {
        undo(ctx, plan).await?;
        return Err(failure.into());
    }
    Ok(())
}

/// Logs numbered stages, in Ganeti's wording.
struct Stages<'a> {
    ctx: &'a Context,
    total: usize,
    passed: usize,
}

impl Stages<'_> {
    async fn next(&mut self, title: &str) -> Result<(), Halt> {
        self.passed += 1;
        self.ctx.log(format!("STEP {}/{} {title}", self.passed, self.total)).await
    }
}

/// Returns the disks as the node of the new replicas must see them; empty if there are no new replicas.
fn with_fresh(state: &State, instance: &Instance, plan: &Plan) -> Vec<DiskRef> {
    let renewed = |(mut disk, fresh): (DiskRef, &Option<(ReplicaId, u8)>)| {
        let (rid, slot) = fresh.as_ref()?;
        if let Some(mirror) = &mut disk.disk.mirror {
            mirror.replicas.retain(|_, replica| replica.node != plan.node);
            mirror.replicas.insert(*rid, MirrorReplica::added(plan.node, *slot));
        }
        Some(disk)
    };
    disks(state, instance).into_iter().zip(&plan.fresh).filter_map(renewed).collect()
}

async fn execute_plan(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    let state = ctx.state();
    let instance = find_id(&state, plan.id)?;
    let node = state.node_name(plan.node);
    let (adds, removes) = (!plan.fresh.is_empty(), !plan.old.is_empty());
    let mut stages = Stages { ctx, total: 1 + 2 * usize::from(adds) + usize::from(removes), passed: 0 };
    if adds {
        stages.next("Allocate new storage").await?;
    }
    for disk in with_fresh(&state, instance, plan) {
        ctx.log(format!(" - INFO: adding new local storage on {node} for disk/{}", disk.index)).await?;
        volumes::create_on(ctx, plan.node, &[disk]).await?;
    }
    stages.next("Changing drbd configuration").await?;
    // Serve the disks before removing anything: after a power loss, the outgoing replica may have writes that the
    // primary lacks until then.
    let host = HostDisks::own(ctx, plan.id, Work::Mirror, !plan.served).await?;
    host.attach().await?;
    if plan.same_node && !ctx.is_done("add") {
        wait_for_transfer(ctx, plan.id, plan.node).await?;
    }
    if adds {
        commit_on_newest(ctx, "add", |state| add_commands(ctx, state, plan)).await?;
    }
    if plan.same_node {
        stages.next("Removing old storage").await?;
        remove_old(ctx, plan).await?;
    }
    if adds {
        stages.next("Sync devices").await?;
        ctx.step("sync", || async { wait_for_sync(ctx, plan.id, &[plan.node]).await }).await?;
    }
    if let Some((leaving, ..)) = plan.old.first().filter(|_| !plan.same_node) {
        wait_for_transfer(ctx, plan.id, *leaving).await?;
        commit_on_newest(ctx, "drop", |state| {
            remove_commands(state, plan.id, |rid| plan.old.iter().any(|(_, old, _)| old == &rid))
        })
        .await?;
    }
    host.finish_or_warn().await?;
    if removes && !plan.same_node {
        stages.next("Removing old storage").await?;
        remove_old(ctx, plan).await?;
    }
    Ok(())
}

/// Builds the commands that add the new replicas and, in the same entry, remove old ones on the same node.
fn add_commands(ctx: &Context, state: &State, plan: &Plan) -> Result<Vec<Command>, Failure> {
    let mut commands = Vec::new();
    for (disk, fresh) in find_id(state, plan.id)?.disks.iter().zip(&plan.fresh) {
        let (Some(mirror), Some((replica, slot))) = (&disk.mirror, fresh) else { continue };
        let mut ver = mirror.ver;
        if plan.same_node
            && let Some((old, _)) = mirror.replica_on(plan.node)
        {
            let removal = Command::RemoveReplica { disk: disk.id, ver, replica: old };
            // If that node is not armed, the removal also changes the disk's mode, which is one more version.
            let after = preview_command(ctx, state, removal.clone()).ok();
            let instance = after.as_ref().and_then(|after| after.instances.get(&plan.id));
            let changed = instance.and_then(|instance| instance.disks.iter().find(|other| other.id == disk.id));
            // A rejection is left to the commit.
            ver = changed.and_then(|changed| changed.mirror.as_ref()).map_or(ver.next(), |changed| changed.ver);
            commands.push(removal);
        }
        let (replica, slot) = (*replica, *slot);
        commands.push(Command::AddReplica { disk: disk.id, ver, replica, node: plan.node, slot });
    }
    Ok(commands)
}

/// Builds the commands that remove the replicas selected by `going`.
fn remove_commands(state: &State, id: InstanceId, going: impl Fn(ReplicaId) -> bool) -> Result<Vec<Command>, Failure> {
    let mut commands = Vec::new();
    for disk in &find_id(state, id)?.disks {
        let Some(mirror) = &disk.mirror else { continue };
        let mut ver = mirror.ver;
        for replica in mirror.replicas.keys().filter(|rid| going(**rid)) {
            commands.push(Command::RemoveReplica { disk: disk.id, ver, replica: *replica });
            ver = ver.next();
        }
    }
    Ok(commands)
}

/// Deletes the storage of the removed replicas. A failure on a node only causes a warning.
async fn remove_old(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    for (node, rid, disk) in &plan.old {
        ctx.step(&format!("remove-{rid}"), || remove_storage(ctx, *node, "old", disk)).await?;
    }
    Ok(())
}

async fn remove_storage(ctx: &Context, node: NodeId, which: &str, disk: &DiskRef) -> Result<(), Halt> {
    if disk.disk.is_deferred_on(node) {
        return Ok(());
    }
    let index = disk.index;
    let state = ctx.state();
    let why = if state.nodes.get(&node).is_none_or(|node| node.offline) {
        "it is offline".to_owned()
    } else {
        match ctx.call(node, calls::RemoveDisk(disk.clone())).await.caught()? {
            Ok(_) => return Ok(()),
            Err(failure) => failure.text,
        }
    };
    ctx.warn(format!("Can't remove the {which} storage of disk/{index} on node '{}': {why}", state.node_name(node)))
        .await
}

/// Restores the old replica set. A replica recreated on the same node stays, because the old one is gone; it is
/// resynchronized when the instance next runs.
async fn undo(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    let state = ctx.state();
    let instance = find_id(&state, plan.id)?;
    let fresh = |rid: ReplicaId| plan.fresh.iter().flatten().any(|(fresh, _)| *fresh == rid);
    let mut mirrors = instance.disks.iter().filter_map(|disk| disk.mirror.as_ref());
    let is_committed = mirrors.any(|it| it.replicas.keys().any(|rid| fresh(*rid)));
    let refs = with_fresh(&state, instance, plan);
    if !plan.same_node {
        let removal =
            commit_on_newest(ctx, "undo-add", |state| remove_commands(state, plan.id, fresh)).await.caught()?;
        // The new replicas may have to stay (T10), and their storage with them, but the disks are released.
        if removal.is_err() {
            host_disks::roll_back(ctx, plan.id, "undo-own").await?;
        }
        removal?;
    }
    host_disks::roll_back(ctx, plan.id, "undo-own").await?;
    if plan.same_node && is_committed {
        return Ok(());
    }
    for disk in refs {
        remove_storage(ctx, plan.node, "new", &disk).await?;
    }
    Ok(())
}
