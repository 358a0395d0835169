//! Converting the disks of a stopped instance to another template.
//!
//! The data is copied from one set of disks to the other on the primary node. At all times one set is complete and is
//! recorded in the replicated state or in this job's steps:
//! - To mirrored disks: the instance gets the new disks before the copy, because only disks in the state can be
//!   attached, and is marked as [converting](Provision::Converting). The old disks are kept until the end and restored
//!   on failure.
//! - To files or volumes: the instance keeps its old disks until the copy is complete.

use model::{
    Command, Disk, DiskId, DiskTemplate, Instance, InstanceChange, InstanceId, NewStorage, NodeId, Params, PoolId,
    Provision, State,
};
use protocol::Failure;
use protocol::agent::{CopySource, calls};
use protocol::op::InstanceSetParams;
use protocol::op::replies::Modified;
use serde::{Deserialize, Serialize};

use crate::context::{ABORT_STEP, Context, Halt};
use crate::ops::common::host_disks::{self, HostDisks, Work};
use crate::ops::common::mirrors::{self, secondary_node};
use crate::ops::common::pools::{self, check_disk_space};
use crate::ops::common::redundancy;
use crate::ops::common::spec::spec;
use crate::ops::common::swap::check_unused;
use crate::ops::common::volumes::{self, StoredDisk};
use crate::ops::common::{attachment, copy, damage, deferred, ft, policy};
use crate::ops::instance::create::check_template;
use crate::ops::instance::{check_online, find, find_id, sectors};
use crate::ops::{dry_run, wrong_input};

/// The recorded plan of a conversion.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    id: InstanceId,
    old: NewStorage,
    new: NewStorage,
}

impl Plan {
    /// Returns each disk of `storage` with the nodes that hold it.
    fn disks(&self, state: &State, storage: &NewStorage) -> Result<Vec<StoredDisk>, Failure> {
        Ok(volumes::of(state, &with_storage(find_id(state, self.id)?, storage)))
    }

    /// Builds the command that gives the instance the disks of `storage`.
    fn swap(&self, storage: &NewStorage, provision: Provision) -> Command {
        let change =
            InstanceChange { storage: Some(storage.clone()), provision: Some(provision), ..InstanceChange::default() };
        Command::ModifyInstance { instance: self.id, change: Box::new(change) }
    }

    /// Returns the command that has the effect of the whole conversion.
    pub(crate) fn outcome(&self) -> Command {
        self.swap(&self.new, Provision::Ready)
    }
}

fn with_storage(instance: &Instance, storage: &NewStorage) -> Instance {
    Instance {
        disk_template: storage.template,
        disks: storage.disks.clone(),
        secondaries: storage.secondaries.clone(),
        ..instance.clone()
    }
}

/// Handles the `disk_template` parameter of `OP_INSTANCE_SET_PARAMS`.
pub async fn convert(ctx: &Context, op: &InstanceSetParams, template: DiskTemplate) -> Result<Modified, Halt> {
    let plan = ctx.step("check", || check(ctx, op, template, None)).await?;
    execute(ctx, plan).await?;
    Ok(Modified(vec![("disk_template".into(), template.name().into())]))
}

/// Copies the disks, and removes the old ones.
pub(crate) async fn execute(ctx: &Context, plan: Plan) -> Result<(), Halt> {
    ctx.mark_bulk();
    if let Err(failure) = ctx.attempt(ABORT_STEP, || execute_plan(ctx, &plan)).await? {
        undo(ctx, &plan).await?;
        return Err(failure.into());
    }
    ctx.log("* removing old disks...").await?;
    let old = plan.disks(&ctx.state(), &plan.old)?;
    ctx.step("removed", || remove(ctx, old)).await
}

/// Validates the request and returns the complete plan, so that a replay creates the same disks.
/// With `pool`, all of them go there.
pub(crate) async fn check(
    ctx: &Context,
    op: &InstanceSetParams,
    template: DiskTemplate,
    pool: Option<PoolId>,
) -> Result<Plan, Halt> {
    let state = ctx.state();
    let instance = find(&state, &op.instance_name)?;
    let alone = InstanceSetParams {
        instance_name: op.instance_name.clone(),
        disk_template: op.disk_template,
        remote_node: op.remote_node.clone(),
        ignore_ipolicy: op.ignore_ipolicy,
        hotplug: op.hotplug,
        ..InstanceSetParams::default()
    };
    if *op != alone {
        let text = "Disk template conversion and other changes not supported at the same time";
        return Err(wrong_input(text).into());
    }
    let old = instance.disk_template;
    if old == template && pool.is_none() {
        return Err(wrong_input(format!("Instance already has disk template {template}")).into());
    }
    if !old.has_disks() || !template.has_disks() {
        return Err(wrong_input(format!("Unsupported disk template conversion from {old} to {template}")).into());
    }
    check_template(&state, template)?;
    check_online(&state, instance)?;
    check_unused(ctx, instance, if pool.is_some() { "move its disks to or from Ceph" } else { "change disk template" })
        .await?;
    crate::ops::snapshot::effects::check_conversion(&state, instance)?;
    for node in &instance.secondaries {
        redundancy::check(&state, instance, *node)?;
    }
    damage::check_copy(&state, instance, instance.primary)?;
    let instance = &volumes::measured(ctx, instance).await?;
    let secondaries = match (template.is_mirrored(), &op.remote_node) {
        (true, node) => vec![secondary_node(&state, node.as_deref(), instance.primary)?],
        (false, None) => Vec::new(),
        (false, Some(node)) => {
            let text = format!("Disk template '{template}' is not mirrored, so it takes no secondary node ('{node}')");
            return Err(wrong_input(text).into());
        }
    };
    let nodes: Vec<NodeId> = std::iter::once(instance.primary).chain(secondaries.iter().copied()).collect();
    let fallback = pool.map_or_else(|| pools::default_for(&state, template), Ok)?;
    let pool_of =
        |disk: &Disk| pool.or_else(|| Some(pools::inherited(&state, template, &nodes, disk)?.id)).unwrap_or(fallback);
    let needed = Vec::from_iter(instance.disks.iter().map(|disk| (pool_of(disk), disk.size_mib)));
    for (index, disk) in instance.disks.iter().enumerate() {
        if pool.is_none() && !disk.pool.is_implicit() && pool_of(disk) != disk.pool {
            let pool = state.pool_name(disk.pool);
            ctx.warn(format!("Pool '{pool}' can't hold that template, so disk {index} goes to its default pool"))
                .await?;
        }
    }
    let away = deferred::away(ctx, &secondaries).await?;
    let present = Vec::from_iter(nodes.iter().copied().filter(|node| !away.contains(node)));
    for node in &present {
        let facts = mirrors::facts(ctx, &state, *node).await?;
        check_disk_space(&state, *node, &facts, template, &needed)?;
    }
    let new_disk = |disk: &Disk| Disk {
        id: DiskId(ctx.new_uuid()),
        ctime: ctx.now(),
        mirror: (template.is_mirrored()).then(|| mirrors::new_mirror(ctx, &state, &nodes)),
        volume_group: mirrors::volume_group(&state, template, pool_of(disk)),
        pool: pool_of(disk),
        ..disk.clone()
    };
    let mut new =
        NewStorage { template, disks: instance.disks.iter().map(new_disk).collect(), primary: None, secondaries };
    deferred::mark(&mut new.disks, &away);
    let next = with_storage(instance, &new);
    if sectors::are_large(&state, instance) != sectors::are_large(&state, &next) {
        return Err(sectors::refusal(instance, "and elsewhere of 512, so its guest may not find its partitions").into());
    }
    ft::check_change(ctx, (&state, instance), (&state, &next)).await?;
    if !op.ignore_ipolicy {
        policy::check(&state, Some(instance), &next)?;
    }
    let spec = Box::new(spec(&state, &next, &Params::new(), &Params::new()));
    for node in &present {
        ctx.call(*node, calls::CheckInstance { spec: spec.clone(), install: false, force_variant: false }).await?;
    }
    deferred::warn(ctx, &next).await?;
    let old = NewStorage {
        template: old,
        disks: instance.disks.clone(),
        primary: None,
        secondaries: instance.secondaries.clone(),
    };
    let plan = Plan { id: instance.id, old, new };
    dry_run::check_commands(ctx, vec![plan.swap(&plan.new, Provision::Ready)])?;
    Ok(plan)
}

async fn execute_plan(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    let state = ctx.state();
    let (from, to) = (plan.disks(&state, &plan.old)?, plan.disks(&state, &plan.new)?);
    let id = plan.id;
    let mirrored = plan.new.template.is_mirrored();
    if plan.old.template != plan.new.template {
        ctx.log(format!(" - INFO: Converting disk template from '{}' to '{}'", plan.old.template, plan.new.template))
            .await?;
    }
    ctx.log("* creating new disks...").await?;
    volumes::create_all(ctx, &to).await?;
    if mirrored {
        ctx.commit("swap", vec![plan.swap(&plan.new, Provision::Converting(ctx.job()))]).await?;
    }
    let host = HostDisks::own(ctx, id, Work::Copy, mirrored || plan.old.template.fences_writers()).await?;
    host.attach().await?;
    for ((from, _), (to, _)) in from.iter().zip(&to) {
        ctx.log(format!("* copying disk/{}...", from.index)).await?;
        let step = format!("copy-{}", from.index);
        let node = find_id(&ctx.state(), id)?.primary;
        host.step(&step, || copy::to_new_disk(ctx, node, CopySource::Disk(from.clone()), to.clone(), host.run()))
            .await?;
    }
    let disown = host.detach().await?;
    // The instance already has the new disks if they are mirrored.
    let complete = match mirrored {
        true => {
            let change = InstanceChange { provision: Some(Provision::Ready), ..InstanceChange::default() };
            Command::ModifyInstance { instance: id, change: Box::new(change) }
        }
        false => plan.swap(&plan.new, Provision::Ready),
    };
    ctx.commit("done", disown.into_iter().chain([complete]).collect()).await.map(drop)
}

/// Removes disks that are no longer in use. A failure on a node only causes a warning.
async fn remove(ctx: &Context, disks: Vec<StoredDisk>) -> Result<(), Halt> {
    for (disk, nodes) in disks {
        for node in nodes {
            volumes::discard(ctx, node, &disk).await?;
        }
    }
    Ok(())
}

/// Restores the old disks and removes the new ones.
async fn undo(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    let state = ctx.state();
    let instance = find_id(&state, plan.id)?;
    let new = plan.disks(&state, &plan.new)?;
    let mut commands = Vec::new();
    if let Some(run) = host_disks::owned(ctx, plan.id)? {
        let detached = attachment::detach(ctx, plan.id, Some(run), true).await;
        let warning = |why| format!("Could not detach the disks of '{}': {why}", instance.name);
        let is_detached = ctx.or_warn(detached, warning).await?.is_some();
        // New disks hold nothing of value and can be disowned anyway. Old ones stay with the node, which may still be
        // using them.
        if is_detached || plan.new.template.is_mirrored() {
            commands.extend(attachment::disown(ctx, plan.id, run));
        }
    }
    if matches!(instance.provision, Provision::Converting(_)) {
        commands.push(plan.swap(&plan.old, Provision::Ready));
    }
    ctx.commit("undo", commands).await?;
    remove(ctx, new).await
}
