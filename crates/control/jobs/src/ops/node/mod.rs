//! Adding, changing and removing nodes.

mod arrivals;
pub mod evacuate;
pub mod maintenance;
pub mod orphans;
pub mod power;
pub mod readd;
mod rewound;
pub mod storage;

use std::time::Duration;

use model::{Command, JobId, Level, NewNode, NodeChange, NodeId, State, Timestamp, Uuid, params};
use protocol::Failure;
use protocol::agent::calls;
use protocol::op::replies::{Modified, SubmittedJobs};
use protocol::op::{NodeAdd, NodeSetParams};
use serde::{Deserialize, Serialize};

use crate::CallError;
use crate::context::{Context, Halt, HaltExt};
use crate::locks::Mode;
use crate::ops::group::find_group;
use crate::ops::instance::modify::{checked, describe_changes};
use crate::ops::network::preflight::report_on_server;
use crate::ops::{find_node, wrong_input, wrong_state};

/// For how many minutes a join token is valid by default, and at most.
const DEFAULT_JOIN_MINUTES: u32 = 5;
const MAX_JOIN_MINUTES: u32 = 24 * 60;

/// The recorded plan of a node addition.
#[derive(Serialize, Deserialize)]
struct Plan {
    token: Uuid,
    secret_sha256: String,
    #[serde(rename = "word")]
    encrypted_token: String,
    node: NewNode,
    expires: Timestamp,
    master: std::net::Ipv4Addr,
}

/// Returns the token that an opcode has issued, as its job log has it.
pub fn encrypted_join_token(op: &model::Op) -> Option<String> {
    // The name of the step depends on whether the node is added again.
    let mut outputs = op.steps.values().filter_map(|step| Some(&step.done.as_ref()?.output));
    outputs.find_map(|output| Plan::deserialize(output).ok()).map(|plan| plan.encrypted_token)
}

pub async fn add(ctx: &Context, op: NodeAdd) -> Result<Option<SubmittedJobs>, Halt> {
    checked(params::NODE, &op.ndparams)?;
    if op.join_minutes.is_some_and(|minutes| !(1..=MAX_JOIN_MINUTES).contains(&minutes)) {
        return Err(wrong_input(format!("The time to join must be 1 to {MAX_JOIN_MINUTES} minutes")).into());
    }
    if op.readd && rewound::applies(ctx, &op) {
        return rewound::readd(ctx, &op).await;
    }
    if op.readd {
        return readd::readd(ctx, op).await;
    }
    let change = NodeChange { ndparams: op.ndparams.clone(), ..NodeChange::default() };
    admit(ctx, op, change).await.map(|()| None)
}

/// Returns a warning if a new server would be on another replication network than the others. It is no refusal, because
/// a third server can't be on the cable between two. To give it its primary address says that this is meant.
pub fn doubt_about_link(state: &State, op: &NodeAdd) -> Option<String> {
    if op.readd || !op.vm_capable {
        return None;
    }
    let name = &op.node_name;
    let linked = state.nodes.values().find(|node| node.vm_capable && node.has_secondary_network());
    match (op.secondary_ip, linked) {
        (None, Some(other)) => Some(format!(
            "{name} gets no replication address, although {} has {}. Its replication and migrations will use the \
             primary network, unless you give it one with --secondary-ip.",
            other.name, other.secondary_ip
        )),
        (Some(address), None) if op.primary_ip.is_some_and(|primary| primary != address) => Some(format!(
            "No other server has a replication address, so {name} will reach none of them from {address}, and will use \
             the primary network."
        )),
        _ => None,
    }
}

/// Issues a join token, waits for the machine to join, and applies `change` to the new node.
pub async fn admit(ctx: &Context, op: NodeAdd, change: NodeChange) -> Result<(), Halt> {
    let minutes = op.join_minutes.unwrap_or(DEFAULT_JOIN_MINUTES);
    let ttl = Duration::from_mins(minutes.into());
    let plan = ctx.step("check", || plan(ctx, &op, ttl)).await?;
    let add = Command::AddToken {
        id: plan.token,
        secret_sha256: plan.secret_sha256.clone(),
        node: plan.node.clone(),
        expires: plan.expires,
    };
    ctx.commit("token", vec![add]).await?;
    if op.by_code {
        ctx.log(format!("Waiting for {} to set itself up. Its console shows the progress.", op.node_name)).await?;
    } else {
        ctx.log(format!("On {}, as root, type within {} minutes:", op.node_name, minutes)).await?;
        ctx.log(format!("  cardume join --token {} {}", plan.encrypted_token, plan.master)).await?;
    }

    let Some(node) = ctx.step("joined", || wait_for_token_use(ctx, &plan, ttl)).await? else {
        return Err(Failure::failed(format!(
            "'{}' did not join within {} minutes; run 'cardume node add {0}' again",
            op.node_name, minutes
        ))
        .into());
    };
    if let Err(why) = ctx.step("member", || add_member(ctx, node)).await? {
        // The node joined and then became unreachable. Remove it, or it would count as a failed node.
        let undo = vec![Command::RemoveNode { node }, Command::DropToken { id: plan.token }];
        ctx.commit("undo", undo).await?;
        let address = plan.node.primary_ip;
        if let Err(why) = ctx.step("expel", || async { Ok(ctx.world().expel(node, address).await) }).await? {
            ctx.warn(format!("Node {} could not be removed from the Raft membership: {why}", op.node_name)).await?;
        }
        return Err(Failure::failed(format!("'{}' joined, but then could not be reached: {why}", op.node_name)).into());
    }
    ctx.propose(vec![Command::DropToken { id: plan.token }]).await?;
    if change != NodeChange::default() {
        ctx.commit("settings", vec![Command::ModifyNode { node, change }]).await?;
    }
    let state = ctx.state();
    let note = match state.nodes.get(&node) {
        Some(node) if node.is_witness() => "Node will be a witness: it votes and runs no instances",
        Some(node) if node.master_candidate => "Node will be a master candidate",
        _ => "Node will be a regular node",
    };
    ctx.log(format!(" - INFO: {note}")).await?;
    crate::latency::report(ctx, Some(node)).await?;
    report_on_server(ctx, node).await?;
    crate::ops::common::unlike::warn_of_vendor(ctx, node).await?;
    Ok(())
}

async fn plan(ctx: &Context, op: &NodeAdd, ttl: Duration) -> Result<Plan, Halt> {
    let state = ctx.state();
    let name = &op.node_name;
    if state.node_by_name(name).is_some() {
        let text = format!("Node {name} already in the cluster (as {name}) - please remove it first");
        return Err(Failure::name_in_use(text).at("node_name").into());
    }
    let primary_ip = match op.primary_ip {
        Some(address) => address,
        None => ctx.resolve(name).await?,
    };
    let group = op.group.as_deref().map(|name| find_group(&state, name)).transpose()?;
    let node = NewNode {
        name: name.clone(),
        uuid: ctx.new_uuid(),
        primary_ip,
        secondary_ip: op.secondary_ip.unwrap_or(primary_ip),
        group,
        master_capable: op.master_capable,
        vm_capable: op.vm_capable,
    };
    let master =
        state.master_term.and_then(|master_term| state.nodes.get(&master_term.node)).map(|node| node.primary_ip);
    let master = master.ok_or(Halt::Interrupted)?;
    let (encrypted_token, secret_sha256) = ctx.new_token()?;
    let expires = Timestamp(ctx.now().0 + ttl.as_micros() as u64);
    Ok(Plan { token: ctx.new_uuid(), secret_sha256, encrypted_token, node, expires, master })
}

/// Waits for the token to be used. If it expires first, revokes it and returns `None`.
async fn wait_for_token_use(ctx: &Context, plan: &Plan, ttl: Duration) -> Result<Option<NodeId>, Halt> {
    let node = |state: &State| state.nodes.iter().find(|(_, node)| node.uuid == plan.node.uuid).map(|(id, _)| *id);
    loop {
        let state = ctx.state();
        if let Some(node) = node(&state) {
            return Ok(Some(node));
        }
        let left = Duration::from_micros(plan.expires.0.saturating_sub(ctx.now().0));
        let is_misdated = plan.expires.is_future(ctx.now().plus_seconds(ttl.as_secs()));
        if left.is_zero() || is_misdated || !state.tokens.contains_key(&plan.token) {
            // The machine may have used it at the last moment; only dropping the token settles that.
            ctx.propose(vec![Command::DropToken { id: plan.token }]).await?;
            return Ok(node(&ctx.state()));
        }
        let change_or_expiry = futures::future::select(ctx.world().changed(&state), ctx.world().sleep(left));
        if let Err(Halt::Failed(failure)) = ctx.unless_killed(change_or_expiry).await {
            ctx.propose(vec![Command::DropToken { id: plan.token }]).await?;
            return node(&ctx.state()).map(Some).ok_or(Halt::Failed(failure));
        }
    }
}

/// Adds the node to the Raft membership and waits until it has caught up.
async fn add_member(ctx: &Context, node: NodeId) -> Result<Result<(), String>, Halt> {
    if let Err(why) = ctx.world().enrol(node).await {
        return Ok(Err(why));
    }
    let call = calls::CaughtUp { index: ctx.world().applied_index() };
    Ok(ctx.call(node, call).await.caught()?.map_err(|failure| failure.text))
}

/// Returns how a change locks its node. A shared lock lets it pass the jobs there.
pub(crate) fn lock_mode(state: &State, op: &NodeSetParams) -> Mode {
    let Some((_, node)) = state.node_by_name(&op.node_name) else { return Mode::Exclusive };
    let affects_jobs = op.secondary_ip.is_some() || op.vm_capable == Some(false) || !op.ndparams.is_empty();
    // A running job could bring a guest to an offline node, where no command reaches it. It can't bring one to a dead
    // node, whose marks are an emergency step. What it brings to a drained node, an evacuation takes away.
    let keeps_offline = op.offline.is_none_or(|offline| offline == node.offline);
    let may_pass = node.dead || keeps_offline && state.level >= Level::PROMPT_DRAINS;
    if may_pass && !affects_jobs { Mode::Shared } else { Mode::Exclusive }
}

/// Returns the refusal of a change that must not take effect hours later, when the bulk `jobs` in its way have ended.
pub(crate) fn refusal_to_wait(op: &NodeSetParams, jobs: &[JobId]) -> Option<Failure> {
    let (name, first) = (&op.node_name, jobs.first().filter(|_| op.offline == Some(true))?);
    let jobs = Vec::from_iter(jobs.iter().map(JobId::to_string)).join(", ");
    Some(wrong_state(format!(
        "Node '{name}' can't be marked offline while the long job(s) {jobs} use it. Nothing was changed; wait for them, \
         or end them as with 'cardume job cancel --kill {first}'"
    )))
}

pub async fn set_params(ctx: &Context, op: NodeSetParams) -> Result<Modified, Halt> {
    let (node, change) = ctx.step("check", || plan_change(ctx, &op)).await?;
    ctx.commit("modify", commands(&ctx.state(), node, change, &op)).await?;
    if op.drained == Some(true) {
        arrivals::report(ctx, node).await?;
    }
    if op.vm_capable == Some(true) || op.offline == Some(false) || op.secondary_ip.is_some() {
        report_on_server(ctx, node).await?;
        crate::ops::common::unlike::warn_of_vendor(ctx, node).await?;
    }
    let flags = [
        ("master_capable", op.master_capable),
        ("vm_capable", op.vm_capable),
        ("master_candidate", op.master_candidate),
        ("offline", op.offline),
        ("drained", op.drained),
        ("powered", op.powered),
    ];
    let flags =
        flags.into_iter().filter_map(|(name, on)| Some((name.to_owned(), model::ParamValue::Bool(on?).to_string())));
    let address = op.secondary_ip.map(|address| ("secondary_ip".to_owned(), address.to_string()));
    Ok(Modified(flags.chain(address).chain(describe_changes("ndparams", &op.ndparams)).collect()))
}

pub(super) fn change_of(op: &NodeSetParams) -> NodeChange {
    NodeChange {
        master_candidate: op.master_candidate,
        master_capable: op.master_capable,
        vm_capable: op.vm_capable,
        offline: op.offline,
        drained: op.drained,
        secondary_ip: op.secondary_ip,
        powered: op.powered,
        ndparams: op.ndparams.clone(),
        ..NodeChange::default()
    }
}

/// Returns the commands that make a change, and the promotions that `op` asks for.
pub(super) fn commands(state: &State, node: NodeId, change: NodeChange, op: &NodeSetParams) -> Vec<Command> {
    let mut commands = vec![Command::ModifyNode { node, change }];
    if op.auto_promote
        && let Ok(next) = crate::ops::after_commands(state, Timestamp(0), commands.clone())
    {
        commands.extend(promotions(&next, node));
    }
    commands
}

/// Returns the commands that fill the master candidate pool with nodes other than `except`.
fn promotions(state: &State, except: NodeId) -> Vec<Command> {
    let able = state.nodes.iter().filter(|(id, node)| {
        **id != except && node.master_capable && !node.dead && state.role(**id) == Some(model::NodeRole::Regular)
    });
    let change = NodeChange { master_candidate: Some(true), ..NodeChange::default() };
    able.take(state.free_candidate_slots())
        .map(|(id, _)| Command::ModifyNode { node: *id, change: change.clone() })
        .collect()
}

async fn plan_change(ctx: &Context, op: &NodeSetParams) -> Result<(NodeId, NodeChange), Halt> {
    let state = ctx.state();
    let node = find_node(&state, &op.node_name)?;
    let change = change_of(op);
    if change == NodeChange::default() {
        return Err(wrong_input("Please pass at least one modification").into());
    }
    let raised: Vec<bool> =
        [op.offline, op.drained, op.master_candidate].into_iter().flatten().filter(|on| *on).collect();
    if raised.len() > 1 {
        return Err(wrong_input("Can't set the node into more than one state at the same time").into());
    }
    if op.offline == Some(true) && state.master_term.is_some_and(|master_term| master_term.node == node) {
        return Err(wrong_input("The master role can be changed only via master-failover").into());
    }
    if op.offline == Some(false)
        && let Err(error) = ctx.call(node, calls::Ping).timeout(Duration::from_secs(2)).once().raw_reply().await
    {
        let why = match error {
            CallError::Deposed => return Err(Halt::Interrupted),
            CallError::Failed(failure) => failure.text,
            CallError::Unreachable(why) => why,
        };
        return Err(wrong_state(format!(
            "Node '{}' does not answer, so it can't be marked as online: {why}",
            op.node_name
        ))
        .into());
    }
    if op.offline == Some(false) && !op.powered.unwrap_or(state.nodes[&node].powered) {
        let name = &op.node_name;
        let advice = format!("'cardume node modify --node-powered=yes {name}' corrects that");
        ctx.warn(format!("Node '{name}' answers, but is recorded as powered off; {advice}")).await?;
    }
    Ok((node, change))
}

pub async fn remove(ctx: &Context, name: &str) -> Result<(), Halt> {
    let node = ctx
        .step("check", || async {
            let state = ctx.state();
            let id = find_node(&state, name)?;
            if state.master_term.is_some_and(|master_term| master_term.node == id) {
                return Err(wrong_input("Node is the master node, failover to another node is required").into());
            }
            let holds = |instance: &&model::Instance| instance.primary == id || instance.secondaries.contains(&id);
            if let Some(instance) = state.instances.values().find(holds) {
                return Err(wrong_input(format!(
                    "Instance {} is still on node {name}, please remove or move it first",
                    instance.name
                ))
                .into());
            }
            Ok(id)
        })
        .await?;
    // The node keeps its Raft log until its vote no longer counts: remove it from the state, then from the Raft
    // membership, and notify it last.
    let address =
        ctx.step("address", || async { Ok(ctx.state().nodes.get(&node).map(|node| node.primary_ip)) }).await?;
    ctx.commit("remove", vec![Command::RemoveNode { node }]).await?;
    for address in ctx.state().ceph.clients.get(&node).map(|client| client.addresses.clone()).unwrap_or_default() {
        let command = format!("ceph osd blocklist rm {address}:0/0");
        ctx.warn(format!("{address} stays blocklisted in Ceph. Once the server is off, '{command}' ends that")).await?;
    }
    let Some(address) = address else { return Ok(()) };
    match ctx.step("expel", || async { Ok(ctx.world().expel(node, address).await) }).await? {
        Err(why) => {
            return Err(
                Failure::failed(format!("Node '{name}' could not be removed from the Raft membership: {why}")).into()
            );
        }
        Ok(None) => {}
        Ok(Some(why)) => {
            ctx.warn(format!(
                "Node {name} could not be notified of its removal ({why}). Before you reuse it, stop its daemon and \
                 move the directory 'identity' out of its state directory"
            ))
            .await?;
        }
    }
    Ok(())
}
