//! `OP_CLUSTER_UPGRADE`: updates the packages of one node at a time, and reboots it if needed.
//!
//! Only a reboot needs maintenance; otherwise the packages are installed while the node's guests run. The job restarts
//! and reboots its own master, so it is normally finished by another daemon, of another version, from its step records.
//! That the cluster is ready is never taken from a record, because the loss of a node may be why the job was resumed.
//!
//! Nothing is rolled back. A new job asks each node what is left to do, and so continues where this one stopped.

mod apt;
mod guests;
mod readiness;
mod reboot;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::health::ProblemId;
use model::{JobStatus, NodeId, State};
use protocol::Failure;
use protocol::agent::{AptAction, Packages};
use protocol::op::{ClusterUpgrade, OpId, RebootPolicy};
use protocol::preview::Preview;
use protocol::upgrade::{UpdatedNode, UpgradeResult};

use crate::context::{Context, Halt, HaltExt as _};
use crate::ops::node::maintenance;
use crate::ops::{find_node, wrong_state};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The beginnings of the names of the packages after which a node will need a reboot.
const BOOT_PACKAGES: [&str; 4] = ["linux-image-", "xen-hypervisor-", "intel-microcode", "amd64-microcode"];

pub async fn run(ctx: &Context, op: ClusterUpgrade) -> Result<UpgradeResult, Halt> {
    let order = ctx.step("check", || check(ctx, &op)).await?;
    let known =
        ctx.step("problems", || async { Ok(BTreeSet::from_iter(readiness::problems(ctx).await.into_keys())) }).await?;
    let mut nodes = Vec::new();
    for (index, node) in order.iter().enumerate() {
        let step = format!("node-{node}");
        let stage = ctx.stage(&step);
        match ctx.step(&step, || update(&stage, &op, *node, &known)).await.caught()? {
            Ok(updated) => nodes.push(updated),
            Err(failure) => return Err(stopped(&ctx.state(), &order, index, &failure).into()),
        }
    }
    Ok(UpgradeResult { nodes })
}

/// Says what the job will do, and which guests it may stop.
pub fn preview(
    state: &State,
    hosts: &BTreeMap<NodeId, placement::Host>,
    op: &ClusterUpgrade,
) -> Result<Preview, Failure> {
    let order = order(state, &op.node_names)?;
    let reboots = match op.reboot {
        RebootPolicy::Needed => "with a reboot where needed",
        RebootPolicy::Always => "with a reboot",
        RebootPolicy::Never => "without a reboot",
    };
    let mut preview = Preview::default();
    let nodes = names(state, &order);
    if op.no_install {
        preview.say(format!("No packages will be installed. The job goes through {nodes}, {reboots}."));
    } else {
        preview.say(format!("All packages of {nodes} will be updated, one node at a time, {reboots}."));
    }
    if op.reboot != RebootPolicy::Always && !op.no_install {
        preview.say("A node that is not to be rebooted is updated while its guests run.");
    }
    if op.reboot == RebootPolicy::Never {
        return Ok(preview);
    }
    preview.say("The job goes on if a reboot disconnects you; 'cardume job list' shows it.");
    if op.stop_guests {
        preview.say("A guest whose migration fails will be restarted on another node.");
        for name in order.iter().map(|node| state.node_name(*node)) {
            let fates = maintenance::preview(state, hosts, &name)?;
            preview.lines.extend(fates.lines.iter().map(|fate| format!("If {name} is rebooted, {fate}")));
            preview.objects.extend(fates.objects);
        }
    }
    Ok(preview)
}

/// Logs the plan, and returns the nodes in the order of their updates.
async fn check(ctx: &Context, op: &ClusterUpgrade) -> Result<Vec<NodeId>, Halt> {
    let state = ctx.state();
    let order = order(&state, &op.node_names)?;
    if op.no_install && op.reboot == RebootPolicy::Never {
        return Err(crate::ops::wrong_input("With neither packages nor a reboot there is nothing to do").into());
    }
    let refused = |why: String| wrong_state(format!("No node was updated: {why}"));
    let mut others = state.jobs.values().filter(|job| job.id != ctx.job() && job.status == JobStatus::Running);
    if let Some(job) = others.find(|job| job.ops.iter().any(|op| OpId::ClusterUpgrade.matches(&op.input))) {
        return Err(refused(format!("another update is in progress; see 'cardume job watch {}'", job.id)).into());
    }
    // One lost reply is no reason to refuse.
    if readiness::obstacle(ctx, None).await.is_some()
        && let Some(why) = readiness::obstacle(ctx, None).await
    {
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

/// `known` has the problems from before the job.
async fn update(
    ctx: &Context,
    op: &ClusterUpgrade,
    node: NodeId,
    known: &BTreeSet<ProblemId>,
) -> Result<UpdatedNode, Halt> {
    let name = ctx.state().node_name(node);
    let boot = ctx.step("boot", || async { Ok(apt::query(ctx, node).await?.boot) }).await?;
    if !op.no_install {
        if !ctx.is_dry_run() {
            ctx.log(format!("{name}: downloading updates")).await?;
        }
        apt::run(&ctx.stage("download"), node, AptAction::Download, &boot).await?;
    }
    let before = ctx.step("pending", || apt::query(ctx, node)).await?;
    let pending = if op.no_install { Vec::new() } else { before.pending };

    // If the guests have to leave anyway, they leave first, and so are safe from a bad package.
    let is_for_boot = |package: &String| BOOT_PACKAGES.iter().any(|prefix| package.starts_with(prefix));
    let expects_reboot = match op.reboot {
        RebootPolicy::Needed => before.reboot_reason.is_some() || pending.iter().any(is_for_boot),
        RebootPolicy::Always => true,
        RebootPolicy::Never => false,
    };
    let mut moved = if expects_reboot { Some(reboot::empty(ctx, op, node).await?) } else { None };
    let emptied = expects_reboot.then_some(node);
    let mut packages = if op.no_install {
        ctx.step("installed", || apt::query(ctx, node)).await?
    } else {
        ctx.step("installed", || install(ctx, node, emptied, &pending, &boot)).await?
    };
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
        if moved.is_none() {
            moved = Some(reboot::empty(ctx, op, node).await?);
        }
        packages = ctx.step("reboot", || reboot::reboot(ctx, node, &boot)).await?;
    }
    if let Some(guests) = moved {
        reboot::return_to_service(ctx, node, &guests).await?;
    }
    if let Some(reason) = &packages.reboot_reason {
        ctx.warn(format!("{name} still needs a reboot: {reason}")).await?;
    }
    readiness::wait(ctx, None).await?;
    readiness::wait_for_health(ctx, known).await?;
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
async fn install(
    ctx: &Context,
    node: NodeId,
    emptied: Option<NodeId>,
    pending: &[String],
    boot: &str,
) -> Result<Packages, Halt> {
    if pending.is_empty() {
        return apt::confirm(ctx, node).await;
    }
    readiness::wait(ctx, emptied).await?;
    let guests = ctx.step("guests", || guests::on(ctx, node)).await?;
    ctx.log(format!("{}: installing {}", ctx.state().node_name(node), apt::list(pending))).await?;
    apt::run(&ctx.stage("install"), node, AptAction::Install, boot).await?;
    let packages = apt::confirm(ctx, node).await?;
    readiness::wait(ctx, emptied).await?;
    guests::wait_until_running(ctx, &guests).await?;
    guests::check_same_runs(&ctx.state(), &guests)?;
    Ok(packages)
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
        let why = match attempt().await {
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
