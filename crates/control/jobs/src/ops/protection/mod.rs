//! What a change costs in protection against the loss of a server.
//!
//! One rule covers all operations: [`forecast`] makes the change on a copy of the state, and [`losses`] compares the
//! two. The result is shown in the preview, written to the job log, and refused under `keep_protection` and
//! to a project's member. Protection that a failure has already ended is not lost again, so nothing here stands in the
//! way of a recovery.

mod forecast;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use configuration::Operation;
use model::backup::Location;
use model::capabilities::Reach;
use model::{AdminState, Instance, NodeId, State, SystemUser, caller};
use placement::Host;
use placement::n_plus_one::{self, Shortage};
use protocol::op::{EPO_TAG, OpId, ReplaceMode};
use protocol::{Failure, Opcode};

pub(super) use self::forecast::{commands, stand_in};
use super::common::mirrors::nodes_of;
use super::wrong_state;
use crate::context::{Context, Halt};
use crate::world::World;

/// How many instances a sentence names.
const MAX_NAMES: usize = 5;
const MEMORY_IS_KEPT: &str = "The guest would use memory that is kept for the failure of a server. Stop another \
                              instance, give this one less memory, or ask an admin";

/// The cluster as the master sees it, against which the states before and after a change are judged.
struct Site<'a> {
    state: &'a State,
    hosts: BTreeMap<NodeId, Host>,
    voters: BTreeSet<NodeId>,
    /// The nodes that have no lease. A witness or an unarmed server is never declared dead.
    silent: Vec<NodeId>,
}

impl<'a> Site<'a> {
    fn new(state: &'a State, world: &dyn World) -> Self {
        let quorum = world.quorum();
        Self { state, hosts: world.hosts(), voters: quorum.voters.into_iter().collect(), silent: quorum.unleased }
    }

    fn is_in_service(&self, state: &State, node: NodeId) -> bool {
        !self.silent.contains(&node) && state.nodes.get(&node).is_some_and(|node| !node.dead && !node.offline)
    }

    /// Returns the memory that each server would have free in `state`.
    fn free_mib(&self, state: &State) -> BTreeMap<NodeId, u64> {
        let is_server = |id: NodeId| self.is_in_service(state, id) && state.nodes[&id].vm_capable;
        let servers = self.hosts.iter().filter(|(id, _)| is_server(**id));
        servers.map(|(id, host)| (*id, host.memory.free_mib_after(self.state, state, *id))).collect()
    }

    /// Returns why the loss of some server would need an operator, as a clause.
    fn why_no_failover(&self, state: &State) -> Option<&'static str> {
        let in_service = || state.nodes.iter().filter(|(id, _)| self.is_in_service(state, **id));
        if !state.cluster.as_ref().is_some_and(|cluster| cluster.ha) {
            return Some("it is switched off");
        }
        if in_service().filter(|(_, node)| node.vm_capable).count() < 2 {
            return Some("only one server will be in service");
        }
        let voters = model::voters(state, &self.voters, state.master_term?.node);
        let present = Vec::from_iter(in_service().filter(|(id, _)| voters.contains(id)));
        if present.len() <= voters.len() / 2 + 1 {
            return Some("too few nodes will vote to survive the loss of one");
        }
        let candidates = present.iter().filter(|(_, node)| node.may_be_master()).count();
        (candidates < 2).then_some("no other voter could become the master")
    }

    /// Returns whether an instance's data would outlast the loss of any one server.
    fn has_second_copy(&self, state: &State, instance: &Instance) -> bool {
        let has_copy = |node: &NodeId| {
            self.is_in_service(state, *node) && instance.mirrors().all(|mirror| mirror.is_member_on(*node))
        };
        match instance.disk_template.capabilities().reach {
            Reach::Primary => false,
            Reach::Replicas => nodes_of(instance).into_iter().filter(has_copy).count() > 1,
            Reach::AnyNode => true,
        }
    }
}

/// Returns the protection that `before` has and `after` lacks, in sentences without a full stop.
fn losses(site: &Site<'_>, before: &State, after: &State) -> Vec<String> {
    let mut losses = Vec::new();
    // The forecast has a node in maintenance powered off. Until then it keeps its replicas, and can take guests over.
    let off = after.nodes.iter().filter(|(id, node)| node.dead && site.is_in_service(before, **id));
    let this = match Vec::from_iter(off.map(|(_, node)| node.name.as_str()))[..] {
        [] => "This".to_owned(),
        [node] => format!("Once {node} is powered off, this"),
        [..] => "Once these nodes are powered off, this".to_owned(),
    };
    if let (None, Some(why)) = (site.why_no_failover(before), site.why_no_failover(after)) {
        losses.push(format!("{this} ends automatic failover: {why}"));
    }
    let is_exposed = |new: &&Instance| {
        !site.has_second_copy(after, new)
            && before.instances.get(&new.id).is_some_and(|old| site.has_second_copy(before, old))
    };
    let mut exposed = Vec::from_iter(after.instances.values().filter(is_exposed).map(|it| it.name.as_str()));
    if !exposed.is_empty() {
        exposed.sort_unstable();
        let more = exposed.split_off(exposed.len().min(MAX_NAMES)).len();
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        losses.push(format!("{this} leaves {}{more} with only one usable copy", exposed.join(", ")));
    }
    let shortages = n_plus_one::worsened((before, &site.free_mib(before)), (after, &site.free_mib(after)));
    if let Some(Shortage { node, lost, needed_mib, free_mib }) =
        shortages.into_iter().max_by_key(|it| it.needed_mib - it.free_mib)
    {
        let (node, lost) = (after.node_name(node), after.node_name(lost));
        losses.push(format!(
            "This uses up the memory for N+1 redundancy: if {lost} fails, {node} needs {needed_mib} MiB for takeovers \
             and has {free_mib} MiB"
        ));
    }
    losses
}

/// Returns a warning if a server that answers and runs guests is to be marked offline. That is never refused, because
/// it may be about to be powered off.
fn abandoned_guests(site: &Site<'_>, opcode: &Opcode) -> Option<String> {
    let Opcode::NodeSetParams(op) = opcode else { return None };
    let (node, _) = site.state.node_by_name(&op.node_name)?;
    let guests = site.state.instances.values().filter(|it| it.primary == node && it.run.is_some()).count();
    (op.offline == Some(true) && guests > 0 && site.is_in_service(site.state, node)).then(|| {
        format!(
            "{} is up and runs {guests} guest(s), which can't be managed while it is offline. A maintenance moves \
             them away first",
            op.node_name
        )
    })
}

/// Returns what these opcodes together would cost, for their preview.
pub fn preview(state: &State, world: &dyn World, opcodes: &[Opcode]) -> Vec<String> {
    let site = Site::new(state, world);
    let before = forecast::with_starts(state, None);
    let mut after = Cow::Borrowed(&*before);
    for opcode in opcodes {
        forecast::change(&site, &mut after, opcode);
        forecast::creations(&site, &mut after, opcode);
    }
    let Cow::Owned(after) = after else { return Vec::new() };
    let mut lines = sentences(losses(&site, &before, &after), opcodes.iter().any(|opcode| is_guarded(state, opcode)));
    lines.extend(opcodes.iter().filter_map(|opcode| abandoned_guests(&site, opcode)).map(|warning| warning + "."));
    lines.extend(opcodes.iter().flat_map(|opcode| lost_targets(state, opcode)).map(|warning| warning + "."));
    lines
}

/// Like [`preview`], for the operations of a configuration file.
pub(super) fn preview_of_plan(state: &State, world: &dyn World, operations: &[Operation]) -> Vec<String> {
    let site = Site::new(state, world);
    let before = forecast::with_starts(state, None);
    let Cow::Owned(after) = forecast::plan(&site, &before, operations) else { return Vec::new() };
    sentences(losses(&site, &before, &after), keeps_protection(&after))
}

/// Returns the index of the operation at which `keep_protection` would stop a configuration file, with the refusal.
pub(super) fn refusal_of_plan(state: &State, world: &dyn World, operations: &[Operation]) -> Option<(usize, Failure)> {
    // Only a certain loss counts. A removal may free the memory, and the allocator may choose better than the forecast.
    if operations.iter().any(|operation| matches!(operation.opcode(), Some(Opcode::InstanceRemove(_)))) {
        return None;
    }
    let is_certain = |operation: &Operation| match operation.opcode() {
        Some(Opcode::InstanceCreate(op)) => op.snode.is_some(),
        _ => true,
    };
    let site = Site::new(state, world);
    let before = forecast::with_starts(state, None);
    let after = |count: usize| {
        let made = Vec::from_iter(operations[..count].iter().filter(|operation| is_certain(operation)).cloned());
        forecast::plan(&site, &before, &made).into_owned()
    };
    let cost = |count: usize| losses(&site, &before, &after(count));
    let lost = cost(operations.len());
    if lost.is_empty() {
        return None;
    }
    let index = Vec::from_iter(1..operations.len()).partition_point(|count| cost(*count).is_empty());
    keeps_protection(&after(index)).then(|| (index, refusal(&lost.join(". "))))
}

fn sentences(losses: Vec<String>, is_guarded: bool) -> Vec<String> {
    let mut lines = Vec::from_iter(losses.into_iter().map(|loss| loss + "."));
    if !lines.is_empty() && is_guarded {
        lines.push("The cluster is set to refuse such changes (keep-protection).".into());
    }
    lines
}

/// Warns of what an opcode costs, or refuses it. A creation is judged by [`check_new`], once its nodes are chosen.
pub(super) async fn check(ctx: &Context, opcode: &Opcode) -> Result<(), Halt> {
    let state = ctx.state();
    let site = Site::new(&state, ctx.world().as_ref());
    let mut after = Cow::Borrowed(&*state);
    forecast::change(&site, &mut after, opcode);
    // Most opcodes end here, before any copy of the state is made.
    let Cow::Owned(after) = after else { return Ok(()) };
    let [before, after] = [&*state, &after].map(|state| forecast::with_starts(state, Some(ctx.job())));
    let is_guarded = is_guarded(&state, opcode) && !is_epo(&state, opcode, &ctx.user());
    admit(ctx, losses(&site, &before, &after), is_guarded).await?;
    admit(ctx, abandoned_guests(&site, opcode).into_iter().chain(lost_targets(&state, opcode)).collect(), false).await
}

/// Returns a warning for each backup target on a node that is removed.
fn lost_targets(state: &State, opcode: &Opcode) -> Vec<String> {
    let Opcode::NodeRemove(op) = opcode else { return Vec::new() };
    let node = &op.node_name;
    let is_there = |location: &Location| matches!(location, Location::Node(directory) if directory.node == *node);
    let lost = state.backups.targets.iter().filter(|(_, target)| is_there(&target.repository.location));
    lost.map(|(name, _)| format!("Backup target '{name}' is on {node}, so no backup can be made or restored there"))
        .collect()
}

/// Like [`check`], for a new instance that is to run. `reports` are those of its nodes, which are newer than the
/// master's.
pub(super) async fn check_new(ctx: &Context, new: &Instance, reports: BTreeMap<NodeId, Host>) -> Result<(), Halt> {
    let state = ctx.state();
    let mut site = Site::new(&state, ctx.world().as_ref());
    site.hosts.extend(reports);
    let before = forecast::with_starts(&state, Some(ctx.job()));
    let mut after = State::clone(&before);
    after.instances.insert(new.id, forecast::running(new.clone()));
    admit(ctx, losses(&site, &before, &after), keeps_protection(&state)).await
}

/// Warns if the guest that a restore brings back in place of `old` uses up the memory for takeovers. A restore is a
/// recovery, so it is not refused.
pub(super) async fn check_restored(ctx: &Context, old: &Instance, new: &Instance) -> Result<(), Halt> {
    let state = ctx.state();
    let before = forecast::with_starts(&state, Some(ctx.job()));
    let mut after = State::clone(&before);
    // Without a run, its node counts the memory of its next start.
    after
        .instances
        .insert(old.id, Instance { want: new.want, beparams: new.beparams.clone(), run: None, ..old.clone() });
    admit(ctx, losses(&Site::new(&state, ctx.world().as_ref()), &before, &after), false).await
}

/// Like [`check`], for a clone that was moved to its node before its first start.
pub(super) async fn check_delivered(ctx: &Context, name: &str) -> Result<(), Halt> {
    let state = ctx.state();
    let Some(clone) = state.instance_by_name(name).filter(|it| it.want != AdminState::Up) else { return Ok(()) };
    let before = forecast::with_starts(&state, Some(ctx.job()));
    let mut after = State::clone(&before);
    after.instances.insert(clone.id, forecast::running(clone.clone()));
    let losses = losses(&Site::new(&state, ctx.world().as_ref()), &before, &after);
    if !losses.is_empty() && (keeps_protection(&state) || is_members_start(ctx)) {
        let text = format!("Instance '{name}' was created, but is not started. {MEMORY_IS_KEPT}");
        return Err(Failure::failed(text).into());
    }
    admit(ctx, losses, false).await
}

fn is_members_start(ctx: &Context) -> bool {
    let state = ctx.state();
    ctx.with_op(|op| crate::members::is_start(&state, &op.input)) == Some(true)
}

async fn admit(ctx: &Context, losses: Vec<String>, is_guarded: bool) -> Result<(), Halt> {
    // A member can't judge what the loss means for others, and must not learn of nodes.
    if !losses.is_empty() && is_members_start(ctx) && !must_proceed(ctx) {
        return Err(wrong_state(format!("Nothing was changed. {MEMORY_IS_KEPT}")).into());
    }
    if !losses.is_empty() && is_guarded && !must_proceed(ctx) {
        return Err(refusal(&losses.join(". ")).into());
    }
    for loss in losses {
        ctx.warn(loss).await?;
    }
    Ok(())
}

/// Fails if `cardume ha disarm`, which is no job, would end a protection that the cluster keeps.
pub fn check_disarming(state: &State) -> Result<(), Failure> {
    if keeps_protection(state) && state.cluster.as_ref().is_some_and(|cluster| cluster.ha) {
        return Err(refusal("This ends automatic failover"));
    }
    Ok(())
}

fn refusal(loss: &str) -> Failure {
    wrong_state(format!(
        "{loss}. Nothing was changed, because the cluster is set to refuse that. An owner can allow it with 'cardume \
         cluster modify --keep-protection=no'"
    ))
}

fn keeps_protection(state: &State) -> bool {
    state.cluster.as_ref().is_some_and(|cluster| cluster.settings.keep_protection())
}

/// Returns whether a loss that this opcode causes is refused.
fn is_guarded(state: &State, opcode: &Opcode) -> bool {
    match opcode {
        // A repair and a maintenance end with the protection that they began with, and two servers allow no other way.
        Opcode::InstanceReplaceDisks(op) if op.mode != ReplaceMode::NewSecondary => false,
        Opcode::NodeMaintenance(_) => false,
        // It is the takeover of a site.
        Opcode::StandbyPromote(_) => false,
        _ => keeps_protection(state),
    }
}

/// Returns whether an opcode is part of `cardume cluster epo`: an emergency power-off, or the cold start after it. Other
/// users could set the tag themselves.
fn is_epo(state: &State, opcode: &Opcode, user: &str) -> bool {
    let tags = match opcode {
        Opcode::NodeSetParams(op) => state.node_by_name(&op.node_name).map(|(_, node)| &node.tags),
        Opcode::InstanceStartup(op) => state.instance_by_name(&op.instance_name).map(|instance| &instance.tags),
        _ => None,
    };
    caller::remote_user(user).is_none() && tags.is_some_and(|tags| tags.contains(EPO_TAG))
}

/// Returns whether the job is the cluster's own answer to a fault, or brings back a guest that it has stopped or moved.
fn must_proceed(ctx: &Context) -> bool {
    let state = ctx.state();
    let Some(job) = state.jobs.get(&ctx.job()) else { return false };
    let displaces =
        |op: &model::Op| [OpId::InstanceShutdown, OpId::InstanceMigrate].iter().any(|kind| kind.matches(&op.input));
    [SystemUser::Watcher, SystemUser::Uplink, SystemUser::Repair].iter().any(|user| job.user == user.name())
        || job.ops.iter().take(ctx.op()).any(displaces)
}
