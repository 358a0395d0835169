//! `OP_CLUSTER_UPGRADE`: updates the packages of one node at a time, and reboots it if needed.
//!
//! Packages are installed while the node's guests run. Only a reboot needs maintenance. The job restarts and reboots
//! its own master, so it is normally finished by another daemon, of another version, from its step records.
//!
//! Nothing is rolled back. A new job asks each node what is left to do, and so continues where this one stopped.

mod apt;
mod readiness;
mod reboot;

use std::time::Duration;

use model::{JobStatus, NodeId, State};
use protocol::Failure;
use protocol::agent::AptAction;
use protocol::op::{ClusterUpgrade, OpId, RebootPolicy};
use protocol::upgrade::{UpdatedNode, UpgradeResult};
use serde_json::{Value, json};

use crate::context::{Context, Halt, HaltExt as _};
use crate::ops::{find_node, wrong_state};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(ctx: &Context, op: ClusterUpgrade) -> Result<Value, Halt> {
    let order = ctx.step("check", || check(ctx, &op)).await?;
    let mut nodes = Vec::new();
    for (index, node) in order.iter().enumerate() {
        let step = format!("node-{node}");
        let stage = ctx.stage(&step);
        match ctx.step(&step, || update(&stage, &op, *node)).await.caught()? {
            Ok(updated) => nodes.push(updated),
            Err(failure) => return Err(stopped(&ctx.state(), &order, index, &failure).into()),
        }
    }
    Ok(json!(UpgradeResult { nodes }))
}

/// Logs the plan, and returns the nodes in the order of their updates.
async fn check(ctx: &Context, op: &ClusterUpgrade) -> Result<Vec<NodeId>, Halt> {
    let state = ctx.state();
    let order = order(&state, &op.node_names)?;
    let refused = |why: String| wrong_state(format!("No node was updated: {why}"));
    let mut others = state.jobs.values().filter(|job| job.id != ctx.job() && job.status == JobStatus::Running);
    if let Some(job) = others.find(|job| job.ops.iter().any(|op| OpId::ClusterUpgrade.matches(&op.input))) {
        return Err(refused(format!("another update is in progress; see 'cardume job watch {}'", job.id)).into());
    }
    if let Some(why) = readiness::obstacle(ctx, None).await {
        return Err(refused(why).into());
    }
    for node in state.nodes.values().filter(|node| node.offline && op.node_names.is_empty()) {
        ctx.warn(format!("Node {} is offline, and is not updated", node.name)).await?;
    }
    ctx.log(format!("Order of the updates: {}", names(&state, &order))).await?;
    for node in &order {
        let name = state.node_name(*node);
        let packages = apt::query(ctx, *node).await.caught()?;
        let packages = packages.map_err(|failure| refused(format!("{name}: {}", failure.text)))?;
        if ctx.is_dry_run() {
            ctx.log(format!("{name}: pending since its last 'apt update': {}", apt::list(&packages.pending))).await?;
            if let Some(reason) = &packages.reboot_reason {
                ctx.log(format!("{name}: needs a reboot: {reason}")).await?;
            }
        }
        if op.reboot != RebootPolicy::Never
            && let Some(why) = reboot::obstacle(ctx, op, *node).await?
        {
            if op.reboot == RebootPolicy::Always || packages.reboot_reason.is_some() {
                return Err(refused(format!("{name} can't be rebooted. {why}")).into());
            }
            ctx.warn(format!("The update will stop at {name} if that node needs a reboot. {why}")).await?;
        }
    }
    Ok(order)
}

/// A bad package does the least harm on a node without guests, so those come first. The master comes last, so that its
/// role moves only once.
fn order(state: &State, names: &[String]) -> Result<Vec<NodeId>, Failure> {
    let mut nodes = names.iter().map(|name| find_node(state, name)).collect::<Result<Vec<_>, _>>()?;
    if let Some(node) = nodes.iter().map(|id| &state.nodes[id]).find(|node| node.offline) {
        return Err(wrong_state(format!("Node '{}' is offline; update it by hand", node.name)));
    }
    if names.is_empty() {
        nodes.extend(state.nodes.iter().filter(|(_, node)| !node.offline).map(|(id, _)| *id));
    }
    nodes.sort_by_key(|id| (is_master(state, *id), state.nodes[id].vm_capable, *id));
    nodes.dedup();
    Ok(nodes)
}

async fn update(ctx: &Context, op: &ClusterUpgrade, node: NodeId) -> Result<UpdatedNode, Halt> {
    let name = ctx.state().node_name(node);
    let boot = ctx.step("boot", || async { Ok(apt::query(ctx, node).await?.boot) }).await?;
    if !ctx.is_dry_run() {
        ctx.log(format!("{name}: downloading updates")).await?;
    }
    apt::run(&ctx.stage("download"), node, AptAction::Download, &boot).await?;
    let pending = ctx.step("pending", || async { Ok(apt::query(ctx, node).await?.pending) }).await?;
    if !pending.is_empty() {
        install(ctx, node, &pending, &boot).await?;
    }
    let mut packages = ctx.step("installed", || apt::confirm(ctx, node)).await?;
    if !packages.kept_back.is_empty() {
        let kept_back = apt::list(&packages.kept_back);
        ctx.warn(format!("{name}: apt has kept back {kept_back}; see 'apt full-upgrade' there")).await?;
    }

    let reason = match op.reboot {
        RebootPolicy::Needed => packages.reboot_reason.clone(),
        RebootPolicy::Always => Some("--reboot=always".into()),
        RebootPolicy::Never => None,
    };
    if let Some(reason) = &reason {
        ctx.log(format!("{name}: needs a reboot: {reason}")).await?;
        packages = reboot::in_maintenance(&ctx.stage("reboot"), op, node, &boot).await?;
    }
    if let Some(reason) = &packages.reboot_reason {
        ctx.warn(format!("{name} still needs a reboot: {reason}")).await?;
    }
    readiness::wait(ctx, None).await?;
    ctx.log(format!("{name}: done")).await?;
    Ok(UpdatedNode {
        node: name,
        version: packages.version,
        installed: pending.len(),
        kept_back: packages.kept_back,
        rebooted: reason.is_some(),
        reboot_reason: packages.reboot_reason,
    })
}

/// Installs the packages, and fails if that has disturbed the node's guests: it would do the same on the next node.
async fn install(ctx: &Context, node: NodeId, packages: &[String], boot: &str) -> Result<(), Halt> {
    let before = ctx.step("ready", || async {
        // The download may have taken long.
        readiness::wait(ctx, None).await?;
        let state = ctx.state();
        Ok((state.live(node), readiness::guests(&state, node)))
    });
    let (generation, guests) = before.await?;
    let name = ctx.state().node_name(node);
    ctx.log(format!("{name}: installing {}", apt::list(packages))).await?;
    apt::run(&ctx.stage("install"), node, AptAction::Install, boot).await?;
    let check = || async {
        readiness::wait(ctx, None).await?;
        if !guests.is_empty() && ctx.state().live(node) != generation {
            let text = format!("it was declared dead during the installation; see 'cardume why {name}'");
            return Err(Failure::failed(text).into());
        }
        readiness::wait_for_guests(ctx, &guests).await
    };
    ctx.step("undisturbed", check).await
}

/// Adds to the failure of `order[index]` what state the cluster is in, and how to continue.
fn stopped(state: &State, order: &[NodeId], index: usize, failure: &Failure) -> Failure {
    let name = state.node_name(order[index]);
    let mut lines = vec![format!("The update stopped at {name}: {}", failure.text)];
    for (title, nodes) in [("Updated", &order[..index]), ("Not begun", &order[index + 1..])] {
        if !nodes.is_empty() {
            lines.push(format!("{title}: {}.", names(state, nodes)));
        }
    }
    if state.nodes.get(&order[index]).is_some_and(|node| node.maintenance.is_some()) {
        lines.push(format!("{name} stays in maintenance until 'cardume node maintenance off {name}'."));
    }
    lines.push("To continue, remove the cause and repeat 'cardume cluster upgrade run'.".into());
    Failure { cause: failure.cause.clone(), ..Failure::failed(lines.join("\n")) }
}

fn names(state: &State, nodes: &[NodeId]) -> String {
    Vec::from_iter(nodes.iter().map(|node| state.node_name(*node))).join(", ")
}

fn is_master(state: &State, node: NodeId) -> bool {
    state.master_term.is_some_and(|term| term.node == node)
}

/// Repeats `attempt` until it succeeds. After `timeout`, fails with the last reason that it gave.
async fn retry<T, F>(ctx: &Context, timeout: Duration, attempt: impl Fn() -> F) -> Result<T, Halt>
where
    F: Future<Output = Result<T, String>>,
{
    // A timer of its own, because attempts take time too, and an update may set the clock.
    let mut deadline = ctx.world().sleep(timeout);
    loop {
        let why = match ctx.unless_killed(attempt()).await? {
            Ok(output) => return Ok(output),
            Err(why) => why,
        };
        tokio::select! {
            biased;
            () = &mut deadline => return Err(Failure::failed(format!("after {} s, {why}", timeout.as_secs())).into()),
            slept = ctx.unless_killed(ctx.world().sleep(POLL_INTERVAL)) => slept?,
        }
    }
}
