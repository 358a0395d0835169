//! `OP_INSTANCE_RECREATE_DISKS`: replaces lost disks with new, empty ones.

use model::{Disk, DiskId, DiskTemplate, InstanceChange, NewStorage, NodeId, State};
use protocol::Failure;
use protocol::agent::{Defect, DiskRef, VerifyRequest, calls};
use protocol::op::InstanceRecreateDisks;

use crate::context::{Context, Halt};
use crate::ops::common::mirrors::{self, holders, usable_node};
use crate::ops::common::pools::{self, check_disk_space};
use crate::ops::common::spec::disks;
use crate::ops::common::swap::{self, Plan, check_unused};
use crate::ops::instance::find;
use crate::ops::instance::modify::size_change;
use crate::ops::{dry_run, wrong_input, wrong_state};

pub async fn recreate(ctx: &Context, op: InstanceRecreateDisks) -> Result<(), Halt> {
    let plan = ctx.step("check", || check(ctx, &op)).await?;
    swap::swap(ctx, &plan).await?;
    Ok(())
}

/// Returns whether a node reports a disk as missing. An unreadable disk, or one of the wrong size, does not count as
/// lost.
async fn is_lost(ctx: &Context, node: NodeId, disk: &DiskRef) -> Result<bool, Halt> {
    let request = Box::new(VerifyRequest { disks: vec![disk.clone()], ..VerifyRequest::default() });
    let problems = ctx.call(node, calls::Verify(request)).await?;
    Ok(problems.iter().any(|problem| problem.is(&Defect::DiskMissing)))
}

/// Validates the request and returns the complete plan, so that a replay creates the same disks.
async fn check(ctx: &Context, op: &InstanceRecreateDisks) -> Result<Plan, Halt> {
    let state = ctx.state();
    let instance = find(&state, &op.instance_name)?;
    let (name, template) = (&instance.name, instance.disk_template);
    if instance.disks.is_empty() {
        return Err(wrong_input(format!("Instance '{name}' has no disks")).into());
    }
    if let Some((index, _)) = op.disks.iter().find(|(index, _)| *index >= instance.disks.len()) {
        let count = instance.disks.len();
        return Err(wrong_input(format!("There is no disk {index}, instance '{name}' has {count}")).into());
    }
    if !op.nodes.is_empty() && !op.disks.is_empty() && op.disks.len() != instance.disks.len() {
        return Err(wrong_input("To move an instance to other nodes, all of its disks must be recreated").into());
    }
    for (index, _) in op.disks.iter().filter(|(_, disk)| disk.size.is_some()) {
        super::state_disks::check_modifiable(instance, *index)?;
    }
    check_unused(ctx, instance, "recreate its disks").await?;
    let chosen: Vec<usize> = match op.disks.is_empty() {
        true => (0..instance.disks.len()).collect(),
        false => op.disks.iter().map(|(index, _)| *index).collect(),
    };
    let mut old: Vec<(DiskRef, Vec<NodeId>)> = disks(&state, instance)
        .into_iter()
        .filter(|disk| chosen.contains(&disk.index))
        .map(|disk| (disk.clone(), holders(instance, &disk.disk)))
        .collect();
    let nodes = match op.nodes[..] {
        [] => mirrors::nodes_of(instance),
        _ => other_nodes(&state, &op.nodes, template)?,
    };
    // When moving to other nodes, disks on an offline or dead node count as lost.
    let is_gone = |node: &NodeId| state.nodes.get(node).is_none_or(|it| it.offline || it.dead) && !op.nodes.is_empty();
    if template.is_shared() {
        // These outlast their node.
        for node in old.iter_mut().flat_map(|(_, holders)| holders).filter(|node| is_gone(node)) {
            *node = nodes[0];
        }
    }
    for (disk, holders) in &old {
        for node in holders.iter().filter(|node| !is_gone(node)) {
            if !is_lost(ctx, *node, disk).await? {
                let node = state.node_name(*node);
                return Err(wrong_state(format!(
                    "Disk {} of instance '{name}' is still there on node '{node}', and would be lost; nothing was \
                     changed. To overwrite it, use 'cardume instance reinstall'",
                    disk.index
                ))
                .into());
            }
        }
    }
    for (disk, _) in &old {
        crate::ops::snapshot::effects::warn_of_removal(ctx, &state, instance.id, disk).await?;
    }
    let size = |index: usize| op.disks.iter().find(|(it, _)| *it == index).and_then(|(_, disk)| disk.size);
    let new_disk = |(index, disk): (usize, &Disk)| match chosen.contains(&index) {
        false => disk.clone(),
        true => Disk {
            id: DiskId(ctx.new_uuid()),
            size_mib: size(index).unwrap_or(disk.size_mib),
            ctime: ctx.now(),
            mirror: (template.is_mirrored()).then(|| mirrors::new_mirror(ctx, &state, &nodes)),
            volume_group: disk.volume_group.clone().or_else(|| mirrors::volume_group(&state, template, disk.pool)),
            ..disk.clone()
        },
    };
    let new = NewStorage {
        template,
        disks: instance.disks.iter().enumerate().map(new_disk).collect(),
        primary: Some(nodes[0]),
        secondaries: nodes[1..].to_vec(),
    };
    let needed = pools::sizes(chosen.iter().map(|index| &new.disks[*index]));
    for node in &nodes {
        check_disk_space(&state, *node, &mirrors::facts(ctx, &state, *node).await?, template, &needed)?;
    }
    for (index, (old, new)) in instance.disks.iter().zip(&new.disks).enumerate() {
        if old.size_mib != new.size_mib {
            let change = size_change(old.size_mib, new.size_mib);
            ctx.log(format!(" - INFO: Changing the size of disk {index} of instance '{name}' {change}")).await?;
        }
    }
    let plan = Plan { id: instance.id, storage: new, change: InstanceChange::default(), fresh: chosen, old };
    dry_run::check_commands(ctx, vec![plan.command()])?;
    Ok(plan)
}

fn other_nodes(state: &State, names: &[String], template: DiskTemplate) -> Result<Vec<NodeId>, Failure> {
    let wanted = if template.is_mirrored() { 2 } else { 1 };
    if names.len() != wanted {
        return Err(wrong_input(format!(
            "Disks of template '{template}' need {wanted} node(s), and {} are given; write -n NODE{}",
            names.len(),
            if wanted == 2 { ":SECONDARY" } else { "" }
        )));
    }
    let roles = ["primary", "secondary"];
    let nodes = names.iter().zip(roles).map(|(name, role)| usable_node(state, name, role));
    let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
    if wanted == 2 && nodes[0] == nodes[1] {
        return Err(wrong_input("The secondary node cannot be the primary node."));
    }
    Ok(nodes)
}
