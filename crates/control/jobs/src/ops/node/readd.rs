//! `gnt-node add --readd`: a node comes back into service, at a new address, or reinstalled.

use std::net::Ipv4Addr;
use std::time::Duration;

use model::{Command, Instance, InstanceChange, Node, NodeChange, NodeId, Provision, State};
use protocol::agent::calls;
use protocol::op::replies::SubmittedJobs;
use protocol::op::{InstanceReplica, NodeAdd};
use protocol::{Failure, Opcode};

use super::maintenance::wait_for_join;
use super::{admit, evacuate, remove};
use crate::CallError;
use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::mirrors::{commit_on_newest, nodes_of};
use crate::ops::network::preflight::report_on_server;
use crate::ops::{find_node, wrong_input, wrong_state};

/// Returns a node to service. A node that still has its state only has its offline and drained flags cleared. A
/// reinstalled node has lost its Raft votes and must not return under its old ID, so it is removed and joins again with
/// its old settings.
pub async fn readd(ctx: &Context, op: NodeAdd) -> Result<Option<SubmittedJobs>, Halt> {
    if !op.reinstalled {
        change_address(ctx, &op).await?;
    }
    let (id, old, answers) = ctx.step("old", || returning(ctx, &op)).await?;
    let ndparams =
        old.ndparams.into_iter().map(|(name, value)| (name, Some(value))).chain(op.ndparams.clone()).collect();
    let change = NodeChange {
        offline: Some(false),
        drained: Some(false),
        group: Some(old.group),
        add_tags: old.tags,
        secondary_ip: op.secondary_ip,
        ndparams,
        ..NodeChange::default()
    };
    if answers {
        ctx.commit("back", vec![Command::ModifyNode { node: id, change }]).await?;
        return report_on_server(ctx, id).await.map(|()| None);
    }
    let mirrored = drop_replicas(ctx, id).await?;
    let name = op.node_name.clone();
    let op = NodeAdd {
        primary_ip: op.primary_ip.or(Some(old.primary_ip)),
        secondary_ip: op.secondary_ip.or(Some(old.secondary_ip).filter(|own| *own != old.primary_ip)),
        master_capable: old.master_capable,
        vm_capable: old.vm_capable,
        ..op
    };
    let replaced = async {
        remove(&ctx.within("removal"), &name).await?;
        admit(ctx, op, change).await
    };
    let outcome = replaced.await;
    if mirrored.is_empty() {
        return outcome.map(|()| None);
    }
    outcome.reword(|why| {
        format!(
            "{why}. Once it has joined, 'cardume disk add-replica INSTANCE {name}' gives these instances their \
             replicas there again: {}",
            mirrored.join(", ")
        )
    })?;
    crate::ops::pool::prepare_reinstalled(ctx, &name).await?;
    let add = |instance_name| InstanceReplica { instance_name, node_name: name.clone() };
    let jobs = mirrored.into_iter().map(|instance| vec![Opcode::InstanceAddReplica(add(instance))]);
    evacuate::submit(ctx, jobs.collect()).await.map(Some)
}

async fn change_address(ctx: &Context, op: &NodeAdd) -> Result<(), Halt> {
    let (name, node) = (&op.node_name, find_node(&ctx.state(), &op.node_name)?);
    let Some(address) = ctx.step("address", || new_address(ctx, op, node)).await? else { return Ok(()) };
    let change = NodeChange { primary_ip: Some(address), secondary_ip: op.secondary_ip, ..NodeChange::default() };
    let entry = ctx.entry("moved", vec![Command::ModifyNode { node, change }]);
    entry.log(format!(" - INFO: Node {name} has the address {address} from now on")).commit().await?;
    // Nodes identify each other by ID, but remote API clients check the address in the certificate.
    let renewal = ctx.step("certificate", || async {
        wait_for_join(ctx, node).await?;
        let renewed = crate::ops::cluster::crypto::renew_node(ctx, node).await;
        Ok(renewed.caught()?.err().map(|failure| failure.text))
    });
    if let Some(why) = renewal.await? {
        let advice = "'cardume cluster renew-crypto --new-node-certificates' tries again";
        ctx.warn(format!("The certificate of node {name} still names its old address: {why}; {advice}")).await?;
    }
    Ok(())
}

/// The address that was given; else, for a node that is no longer at its old one, what its name resolves to.
async fn new_address(ctx: &Context, op: &NodeAdd, node: NodeId) -> Result<Option<Ipv4Addr>, Halt> {
    let (state, world, name) = (ctx.state(), ctx.world(), &op.node_name);
    let old = state.nodes.get(&node).ok_or_else(|| Failure::unknown("Node", name))?.primary_ip;
    check_addresses(&state, op, node)?;
    let new = match op.primary_ip {
        Some(given) => given,
        None if world.is_at(node, old).await => old,
        None => world.resolve(name).await.unwrap_or(old),
    };
    if new != old && !world.is_at(node, new).await {
        return Err(wrong_state(format!(
            "Node '{name}' does not answer at {new}, and keeps the address {old}. Configure the new address on the machine \
             first; if it has lost its state, give --reinstalled"
        ))
        .into());
    }
    Ok((new != old).then_some(new))
}

fn check_addresses(state: &State, op: &NodeAdd, node: NodeId) -> Result<(), Failure> {
    let asked = [op.primary_ip, op.secondary_ip];
    let has_one = |other: &Node| asked.contains(&Some(other.primary_ip)) || asked.contains(&Some(other.secondary_ip));
    match state.nodes.iter().find(|(other, it)| **other != node && has_one(it)) {
        Some((_, other)) => Err(wrong_input(format!("That address is already used by node '{}'", other.name))),
        None => Ok(()),
    }
}

/// The node that is to come back, and whether it answers.
async fn returning(ctx: &Context, op: &NodeAdd) -> Result<(NodeId, Node, bool), Halt> {
    let (state, name) = (ctx.state(), &op.node_name);
    let id = find_node(&state, name)?;
    let mut node = state.nodes[&id].clone();
    let moves = op.primary_ip.is_some_and(|address| address != node.primary_ip);
    let answers = match ctx.call(id, calls::Ping).timeout(Duration::from_secs(2)).retry_briefly().raw_reply().await {
        Err(CallError::Deposed) => return Err(Halt::Interrupted),
        answer => answer.is_ok(),
    };
    if !answers && !op.reinstalled {
        let text = format!(
            "Node '{name}' does not answer. If it has a new address, give --primary-ip; if it has lost its state, \
             --reinstalled lets it join again"
        );
        return Err(wrong_state(text).into());
    }
    if answers && moves {
        let text = format!("Node '{name}' is still a member; to change its address, omit --reinstalled");
        return Err(wrong_input(text).into());
    }
    // Validate before the node is removed, or its settings would be lost.
    check_addresses(&state, op, id)?;
    if let Some(group) = &op.group {
        crate::ops::group::find_group(&state, group)?;
    }
    // Keep the fence agent out of the step record: its options contain passwords.
    if node.fence.take().is_some() && !answers {
        ctx.warn(format!("Its fence agent has to be configured again with 'cardume ha fence {name}'")).await?;
    }
    Ok((id, node, answers))
}

/// Takes the replicas that a reinstalled node has lost out of the state. Returns the names of their instances.
async fn drop_replicas(ctx: &Context, node: NodeId) -> Result<Vec<String>, Halt> {
    let names = ctx.step("instances", || async {
        let state = ctx.state();
        removals(&state, node)?;
        let there = state.instances.values().filter(|instance| nodes_of(instance).contains(&node));
        Ok(there.map(|instance| instance.name.clone()).collect::<Vec<_>>())
    });
    let names = names.await?;
    if !names.is_empty() {
        commit_on_newest(ctx, "replicas", |state| removals(state, node)).await?;
    }
    Ok(names)
}

/// Returns the commands for all instances, or one error that names every instance that blocks the removal.
fn removals(state: &State, node: NodeId) -> Result<Vec<Command>, Failure> {
    let (mut commands, mut obstacles) = (Vec::new(), Vec::new());
    for instance in state.instances.values().filter(|instance| nodes_of(instance).contains(&node)) {
        match removal(instance, node) {
            Ok(more) => commands.extend(more),
            Err(why) => obstacles.push(format!("instance '{}' {why}", instance.name)),
        }
    }
    if obstacles.is_empty() {
        return Ok(commands);
    }
    let name = state.node_name(node);
    Err(wrong_state(format!(
        "Node '{name}' can't be added again yet, and nothing was changed: {}",
        obstacles.join("; ")
    )))
}

fn removal(instance: &Instance, node: NodeId) -> Result<Vec<Command>, String> {
    let name = &instance.name;
    if instance.provision != Provision::Ready {
        return Err("is being changed by a job; wait for the job to finish".into());
    }
    if instance.disks.iter().any(model::Disk::uses_kernel_drbd) {
        return Err(
            "has kernel DRBD disks, which cannot move to other nodes; export the instance, then remove it".into()
        );
    }
    let mirrors: Vec<_> = instance.disks.iter().filter_map(|disk| Some((disk.id, disk.mirror.as_ref()?))).collect();
    let is_complete = |other: &NodeId| *other != node && mirrors.iter().all(|(_, it)| it.is_member_on(*other));
    let survivor = nodes_of(instance).into_iter().find(is_complete);
    let failover = format!("'cardume instance failover --ignore-consistency {name}'");
    let mut commands = Vec::new();
    if instance.primary == node {
        match survivor {
            Some(to) if instance.owner.is_none() => {
                let change = Box::new(InstanceChange { primary: Some(to), ..InstanceChange::default() });
                commands.push(Command::ModifyInstance { instance: instance.id, change });
            }
            _ if instance.secondaries.is_empty() && !instance.disk_template.runs_on_any_node() => {
                return Err(format!(
                    "had its only disks there; remove it with 'cardume instance remove --ignore-failures {name}'"
                ));
            }
            _ => return Err(format!("has it as its primary node; {failover} moves it to another one")),
        }
    } else if survivor.is_none() {
        return Err(format!("had its only replica in sync there; {failover} continues with an older one"));
    }
    for (disk, mirror) in mirrors {
        let replica = mirror.replica_on(node).map(|(replica, _)| replica);
        commands.extend(replica.map(|replica| Command::RemoveReplica { disk, ver: mirror.ver, replica }));
    }
    Ok(commands)
}
