//! Creating, modifying and removing node groups, and assigning nodes to them.

pub mod change_group;

use std::collections::BTreeSet;

use model::policy::PolicyChange;
use model::{Command, Group, GroupChange, GroupId, Instance, NodeChange, NodeId, State, Timestamp};
use protocol::Failure;
use protocol::op::replies::Modified;
use protocol::op::{GroupAdd, GroupAssignNodes, GroupRename, GroupSetParams};
use serde_json::json;

use crate::context::{Context, Halt};
use crate::ops::common::{mirrors, policy};
use crate::ops::instance::modify::describe_changes;
use crate::ops::{find_node, wrong_input, wrong_state};

pub fn find_group(state: &State, name: &str) -> Result<GroupId, Failure> {
    state.group_by_name(name).map(|(id, _)| id).ok_or_else(|| state.group_names().unknown(name).into())
}

pub fn check_group_name(name: &str) -> Result<(), Failure> {
    let usual = |char: char| char.is_alphanumeric() || "_.-".contains(char);
    if !name.is_empty() && name.len() <= 64 && name.chars().all(usual) {
        return Ok(());
    }
    Err(wrong_input(format!("Invalid name '{name}': use 1 to 64 letters, digits and the characters _ . -")))
}

pub async fn add(ctx: &Context, op: GroupAdd) -> Result<(), Halt> {
    check_group_name(&op.group_name)?;
    let id = ctx.step("choose", || async { Ok(GroupId(ctx.new_uuid())) }).await?;
    let group = Group {
        name: op.group_name,
        alloc_policy: op.alloc_policy.unwrap_or_default(),
        ndparams: Default::default(),
        diskparams: Default::default(),
        ipolicy: Default::default(),
        ctime: Timestamp(0),
        mtime: Timestamp(0),
        serial_no: 0,
        tags: Default::default(),
    };
    let change =
        GroupChange { ndparams: op.ndparams, diskparams: op.diskparams, ipolicy: op.ipolicy, ..GroupChange::default() };
    let mut commands = vec![Command::AddGroup { id, group: Box::new(group) }];
    if change != GroupChange::default() {
        commands.push(Command::ModifyGroup { group: id, change: Box::new(change) });
    }
    ctx.commit("add", commands).await?;
    Ok(())
}

pub async fn set_params(ctx: &Context, op: GroupSetParams) -> Result<Modified, Halt> {
    if op.alloc_policy.is_none()
        && op.ndparams.is_empty()
        && op.diskparams.is_empty()
        && op.ipolicy == PolicyChange::default()
    {
        return Err(wrong_input("Please pass at least one modification").into());
    }
    let mut summary = describe_changes("ndparams", &op.ndparams);
    summary.extend(op.alloc_policy.map(|policy| ("alloc_policy".to_owned(), policy.as_str().to_owned())));
    for (template, changes) in &op.diskparams {
        summary.extend(describe_changes(&format!("diskparams/{template}"), changes));
    }
    for (part, value) in json!(op.ipolicy).as_object().into_iter().flatten() {
        let value = if value.is_null() { "default".to_owned() } else { value.to_string() };
        summary.push((format!("ipolicy/{part}"), value));
    }
    let group = ctx.step("find", || async { Ok(find_group(&ctx.state(), &op.group_name)?) }).await?;
    let change = GroupChange {
        alloc_policy: op.alloc_policy,
        ndparams: op.ndparams,
        diskparams: op.diskparams,
        ipolicy: op.ipolicy,
        ..GroupChange::default()
    };
    let change = Command::ModifyGroup { group, change: Box::new(change) };
    policy::warn_of(ctx, &change).await?;
    ctx.commit("modify", vec![change]).await?;
    Ok(Modified(summary))
}

pub async fn remove(ctx: &Context, name: &str) -> Result<(), Halt> {
    let group = ctx.step("find", || async { Ok(find_group(&ctx.state(), name)?) }).await?;
    ctx.commit("remove", vec![Command::RemoveGroup { group }]).await?;
    Ok(())
}

pub async fn rename(ctx: &Context, op: GroupRename) -> Result<String, Halt> {
    check_group_name(&op.new_name)?;
    let group = ctx.step("find", || async { Ok(find_group(&ctx.state(), &op.group_name)?) }).await?;
    let change = Box::new(GroupChange { name: Some(op.new_name.clone()), ..GroupChange::default() });
    ctx.commit("rename", vec![Command::ModifyGroup { group, change }]).await?;
    Ok(op.new_name)
}

pub async fn assign_nodes(ctx: &Context, op: GroupAssignNodes) -> Result<(), Halt> {
    let (group, nodes) = ctx
        .step("check", || async {
            let state = ctx.state();
            let group = find_group(&state, &op.group_name)?;
            if op.nodes.is_empty() {
                return Err(wrong_input("No nodes were given; name at least one").into());
            }
            let nodes = op.nodes.iter().map(|name| find_node(&state, name)).collect::<Result<BTreeSet<_>, _>>()?;
            let divided = divided(&state, group, &nodes);
            if !divided.is_empty() && !op.force {
                return Err(wrong_state(format!(
                    "The nodes of these instances would be in different groups: {}; use --force to proceed anyway",
                    divided.join(", ")
                ))
                .into());
            }
            Ok((group, nodes))
        })
        .await?;
    let change = || NodeChange { group: Some(group), ..NodeChange::default() };
    ctx.commit("assign", nodes.into_iter().map(|node| Command::ModifyNode { node, change: change() }).collect())
        .await?;
    Ok(())
}

/// Returns the instances whose nodes the assignment would split across groups.
fn divided(state: &State, group: GroupId, nodes: &BTreeSet<NodeId>) -> Vec<String> {
    let after = |node: &NodeId| if nodes.contains(node) { Some(group) } else { state.group_of(*node) };
    let groups = |instance: &Instance, of: &dyn Fn(&NodeId) -> Option<GroupId>| {
        mirrors::nodes_of(instance).iter().map(of).collect::<BTreeSet<_>>().len()
    };
    let is_divided =
        |instance: &&Instance| groups(instance, &|node| state.group_of(*node)) == 1 && groups(instance, &after) > 1;
    state.instances.values().filter(is_divided).map(|instance| instance.name.clone()).collect()
}
