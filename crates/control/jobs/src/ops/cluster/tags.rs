//! `OP_TAGS_*`: labels that administrators attach to objects.

use std::collections::BTreeSet;

use model::network::NetworkChange;
use model::tags;
use model::{ClusterChange, Command, GroupChange, InstanceChange, NodeChange, State};
use protocol::op::replies::FoundTag;
use protocol::op::{TagKind, Tags, TagsGet, TagsSearch};
use protocol::{ErrorCode, Failure};
use regex::Regex;

use crate::context::{Context, Halt};
use crate::ops::group::find_group;
use crate::ops::network::{find_network, firewall};
use crate::ops::{find_node, wrong_input};

type Set = BTreeSet<String>;

/// Returns the object name, which is required for all kinds except the cluster.
fn named(kind: TagKind, name: Option<&str>) -> Result<&str, Failure> {
    match (kind, name) {
        (TagKind::Cluster, _) => Ok(""),
        (_, Some(name)) => Ok(name),
        (_, None) => Err(wrong_input("The name of the object is missing")),
    }
}

fn tags_of<'a>(state: &'a State, kind: TagKind, name: Option<&str>) -> Result<&'a Set, Failure> {
    let name = named(kind, name)?;
    match kind {
        TagKind::Cluster => state.cluster.as_ref().map(|it| &it.tags).ok_or_else(Failure::not_a_cluster),
        TagKind::NodeGroup => Ok(&state.groups[&find_group(state, name)?].tags),
        TagKind::Node => Ok(&state.nodes[&find_node(state, name)?].tags),
        TagKind::Instance => {
            state.instance_by_name(name).map(|it| &it.tags).ok_or_else(|| state.instance_names().unknown(name).into())
        }
        TagKind::Network => Ok(&state.networks[&find_network(state, name)?].tags),
    }
}

/// Builds the command that adds and removes tags.
fn change(state: &State, op: &Tags, add_tags: Set, remove_tags: Set) -> Result<Command, Failure> {
    let name = named(op.kind, op.name.as_deref())?;
    Ok(match op.kind {
        TagKind::Cluster => Command::ModifyCluster(ClusterChange { add_tags, remove_tags, ..ClusterChange::default() }),
        TagKind::NodeGroup => {
            let group = find_group(state, name)?;
            let change = Box::new(GroupChange { add_tags, remove_tags, ..GroupChange::default() });
            Command::ModifyGroup { group, change }
        }
        TagKind::Node => {
            let node = find_node(state, name)?;
            Command::ModifyNode { node, change: NodeChange { add_tags, remove_tags, ..NodeChange::default() } }
        }
        TagKind::Instance => {
            let instance = state.instance_by_name(name).ok_or_else(|| Failure::unknown("Instance", name))?.id;
            let change = Box::new(InstanceChange { add_tags, remove_tags, ..InstanceChange::default() });
            Command::ModifyInstance { instance, change }
        }
        TagKind::Network => {
            let network = find_network(state, name)?;
            let change = Box::new(NetworkChange { add_tags, remove_tags, ..NetworkChange::default() });
            Command::ModifyNetwork { network, change }
        }
    })
}

pub fn get(ctx: &Context, op: &TagsGet) -> Result<Set, Halt> {
    Ok(tags_of(&ctx.state(), op.kind, op.name.as_deref())?.clone())
}

pub async fn set(ctx: &Context, op: Tags) -> Result<(), Halt> {
    for tag in &op.tags {
        tags::check(tag).map_err(wrong_input)?;
    }
    let state = ctx.state();
    tags_of(&state, op.kind, op.name.as_deref())?;
    if let Some(instance) = with_changed_firewall(&state, &op)
        && !ctx.is_done("set")
    {
        firewall::check_enforceable(ctx, &[instance]).await?;
    }
    ctx.commit("set", vec![change(&state, &op, op.tags.clone(), Set::new())?]).await?;
    finish(ctx, &op).await
}

/// Returns the opcode's instance, if one of the tags selects a rule set.
fn with_changed_firewall<'a>(state: &'a State, op: &Tags) -> Option<&'a model::Instance> {
    let selects = matches!(op.kind, TagKind::Instance) && op.tags.iter().any(|tag| state.firewall.selects_tag(tag));
    if selects { state.instance_by_name(op.name.as_deref()?) } else { None }
}

async fn finish(ctx: &Context, op: &Tags) -> Result<(), Halt> {
    let state = ctx.state();
    let mut affected = Vec::from_iter(with_changed_firewall(&state, op).map(|instance| instance.id));
    if matches!(op.kind, TagKind::Instance) {
        affected.extend(firewall::follow_tags(ctx, &op.tags).await?);
    }
    firewall::enforce(ctx, &affected).await?;
    Ok(())
}

pub async fn delete(ctx: &Context, op: Tags) -> Result<(), Halt> {
    if ctx.is_done("delete") {
        return finish(ctx, &op).await;
    }
    let state = ctx.state();
    let present = tags_of(&state, op.kind, op.name.as_deref())?;
    let missing: Vec<String> = op.tags.difference(present).map(|tag| format!("'{tag}'")).collect();
    if !missing.is_empty() {
        let text = format!("Tag(s) {} not found", missing.join(", "));
        return Err(Failure::refused(ErrorCode::UnknownEntity, text).into());
    }
    ctx.commit("delete", vec![change(&state, &op, Set::new(), op.tags.clone())?]).await?;
    finish(ctx, &op).await
}

/// Returns the path and tag of each match.
pub fn search(ctx: &Context, op: &TagsSearch) -> Result<Vec<FoundTag>, Halt> {
    let pattern = Regex::new(&op.pattern)
        .map_err(|error| wrong_input(format!("Invalid search pattern '{}': {error}", op.pattern)))?;
    let state = ctx.state();
    let cluster = state.cluster.iter().map(|it| ("/cluster".to_owned(), &it.tags));
    let instances = state.instances.values().map(|it| (format!("/instances/{}", it.name), &it.tags));
    let nodes = state.nodes.values().map(|it| (format!("/nodes/{}", it.name), &it.tags));
    let groups = state.groups.values().map(|it| (format!("/nodegroup/{}", it.name), &it.tags));
    let networks = state.networks.values().map(|it| (format!("/network/{}", it.name), &it.tags));
    let all = cluster.chain(instances).chain(nodes).chain(groups).chain(networks);
    let matching = all
        .flat_map(|(path, tags)| tags.iter().map(move |tag| (path.clone(), tag)))
        .filter(|(_, tag)| pattern.is_match(tag));
    let mut found: Vec<(String, &String)> = matching.collect();
    found.sort();
    Ok(found.into_iter().map(|(path, tag)| FoundTag(path, tag.clone())).collect())
}
