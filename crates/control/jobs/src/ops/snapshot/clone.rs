//! `OP_INSTANCE_CLONE`: creates an instance with a copy of another's disks, or of one of its snapshots. Like any
//! creation, it either completes or is rolled back.

use model::cloud_init::CloudInit;
use model::private_params::OsScope;
use model::snapshot::Purpose;
use model::{AdminState, Command, Instance, InstanceChange, InstanceId, Level, NodeId, Params, Provision, State};
use protocol::agent::{DiskRef, OsScript};
use protocol::op::{InstanceClone, InstanceCreate, InstanceStartup};
use protocol::{Failure, FailureExt};
use serde::{Deserialize, Serialize};

use super::capture::{self, Capture, Request};
use super::{copy, find_intact, find_reader, spread, take};
use crate::context::{ABORT_STEP, Context, Halt};
use crate::locks::{Lock, LockSet, Mode};
use crate::ops::common::host_disks::{HostDisks, Work};
use crate::ops::common::spec::disks;
use crate::ops::common::{damage, mirrors, private, scripts, thin, volumes};
use crate::ops::instance::saved::{Origin, SavedInstance};
use crate::ops::instance::{create, failover, find, find_id, start, startup};
use crate::ops::project::{find_project, joining};
use crate::ops::{find_node, protection, wrong_input};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Source {
    /// The instance to copy, with a snapshot's configuration if there is one.
    instance: Instance,
    snapshot: Option<Capture>,
    request: InstanceCreate,
    /// The nodes on which the clone can be made, if they are to be chosen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    holders: Vec<NodeId>,
    /// See [`Assignment::template`](model::project::Assignment::template).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    template: Option<InstanceId>,
}

pub fn locks(op: &InstanceClone, state: &State) -> LockSet {
    let named = [&op.pnode, &op.snode].into_iter().flatten().filter_map(|name| find_node(state, name).ok());
    let own = state.instance_by_name(&op.source_name).into_iter().flat_map(mirrors::nodes_of);
    let mut locks: LockSet = named.chain(own).map(|node| (Lock::Node(node), Mode::Shared)).collect();
    locks.insert(Lock::Instance(op.instance_name.clone()), Mode::Exclusive);
    if op.snapshot_name.is_none() {
        locks.extend(capture::locks(&op.source_name));
    }
    locks
}

pub async fn clone(ctx: &Context, op: InstanceClone) -> Result<Vec<String>, Halt> {
    run(ctx, op, |_| (), true).await
}

/// As [`clone`], with a change to the request that creates the copy. No reset of a project replaces that.
pub async fn clone_with(
    ctx: &Context,
    op: InstanceClone,
    change: impl FnOnce(&mut InstanceCreate),
) -> Result<Vec<String>, Halt> {
    run(ctx, op, change, false).await
}

async fn run(
    ctx: &Context,
    op: InstanceClone,
    change: impl FnOnce(&mut InstanceCreate),
    can_be_reset: bool,
) -> Result<Vec<String>, Halt> {
    // Any node that holds a snapshot can read it, but only the primary node can take one.
    if op.snapshot_name.is_none() && !ctx.is_done("source") {
        failover::move_if_stranded(ctx, &op.source_name).await?;
    }
    let mut source = ctx.step("source", || plan_source(ctx, &op)).await?;
    source.template = source.template.filter(|_| can_be_reset);
    change(&mut source.request);
    let mut destination = None;
    if !source.holders.is_empty()
        && let Some(chosen) =
            ctx.step("place", || spread::choose(ctx, &source.instance, &source.request, &source.holders)).await?
    {
        (source.request.pnode, source.request.snode) = (Some(chosen.primary), chosen.secondary);
        destination = chosen.destination;
    }
    // The node on which it is made needs no memory for a guest that starts elsewhere.
    let starts_here = op.start && destination.is_none();
    source.request.start &= starts_here;
    let check = || async {
        let instance = create::plan::check_saved(ctx, &source.request).await?;
        joining::check(ctx, &ctx.state(), &InstanceCreate { start: op.start, ..source.request.clone() }, &instance)?;
        Ok(instance)
    };
    let instance = ctx.step(create::PLAN, check).await?;
    let capture = match source.snapshot.clone() {
        Some(snapshot) => snapshot,
        None => {
            let request = Request { instance: source.instance.id, tracker: None, freeze: op.freeze };
            capture::begin_for(ctx, request, Purpose::Clone).await?
        }
    };
    let built = ctx.attempt(ABORT_STEP, || build(ctx, &source, &capture, &instance)).await?;
    if source.snapshot.is_none() {
        capture::end(ctx, &capture, built.is_ok(), Vec::new()).await?;
    }
    if let Err(failure) = built {
        return create::undo(ctx, &source.request, &instance, failure).await;
    }
    if !instance.os.is_empty() && !instance.disks.is_empty() {
        let script = OsScript::Rename { old: source.instance.name.clone() };
        let renamed = scripts::run_with_cleanup(&ctx.stage("rename"), instance.id, script).await;
        ctx.or_warn(renamed, |why| format!("The OS rename script failed, so the guest may have its old name: {why}"))
            .await?;
    }
    let want = if starts_here { AdminState::Up } else { AdminState::Down };
    let change = Box::new(InstanceChange { provision: Some(Provision::Ready), ..InstanceChange::want(want) });
    ctx.commit("ready", vec![Command::ModifyInstance { instance: instance.id, change }]).await?;
    if let Some(node) = &destination {
        spread::deliver(ctx, &instance.name, instance.disk_template, node).await?;
    }
    if op.start {
        ctx.log("* starting instance...").await?;
    }
    if starts_here {
        start(ctx, instance.id, &Params::new(), &Params::new(), false).await?;
    } else if op.start {
        protection::check_delivered(ctx, &instance.name).await?;
        let request = InstanceStartup { instance_name: instance.name.clone(), ..InstanceStartup::default() };
        Box::pin(startup(&ctx.within("start"), request)).await?;
    }
    let state = ctx.state();
    Ok(mirrors::nodes_of(state.instances.get(&instance.id).unwrap_or(&instance))
        .into_iter()
        .map(|id| state.node_name(id))
        .collect())
}

/// Turns the request into that of a creation.
async fn plan_source(ctx: &Context, op: &InstanceClone) -> Result<Source, Halt> {
    let state = ctx.state();
    let recorded = find(&state, &op.source_name)?;
    // A snapshot has its own sizes, and can be read while the primary node is down.
    let original =
        &if op.snapshot_name.is_some() { recorded.clone() } else { volumes::measured(ctx, recorded).await? };
    let snapshot = op.snapshot_name.as_deref().map(|name| find_intact(&state, original, name)).transpose()?;
    let snapshot = snapshot.map(|snapshot| Capture::of_snapshot(original, snapshot, None));
    let old = snapshot.as_ref().map_or(original, |snapshot| &snapshot.instance);
    // The clone's primary node reads its own replica.
    let readers = snapshot.as_ref().map(|snapshot| snapshot.readers(&state)).unwrap_or_default();
    let best = state.best_source(original, old.primary);
    let default = readers.first().copied().filter(|_| !readers.contains(&best)).unwrap_or(best);
    let pnode = op.pnode.clone().unwrap_or_else(|| state.node_name(default));
    let primary = find_node(&state, &pnode)?;
    if let Some(snapshot) = &snapshot {
        find_reader(&state, snapshot, &pnode)?;
    }
    let is_reader = |node: NodeId| match &snapshot {
        Some(_) => readers.contains(&node),
        None if take::has_snapshots(old) => old.mirrors().all(|mirror| mirror.is_member_on(node)),
        None => node == old.primary || old.disks.is_empty(),
    };
    if !is_reader(primary) {
        return Err(wrong_input(format!(
            "Node '{pnode}' does not hold the current disks of instance '{}'. Nothing was changed; make the clone on a \
             node that does, and then move it",
            old.name
        ))
        .into());
    }
    // A snapshot that only a damaged replica has, such as the one from before a repair, is there to be inspected.
    let is_intact = |node: &NodeId| original.disks.iter().all(|disk| !state.is_damaged_on(disk, *node));
    if snapshot.is_none() || readers.iter().any(is_intact) {
        damage::check_copy(&state, original, primary)?;
    }
    let usable = state.nodes.iter().filter(|(_, node)| placement::takes_instances(node)).map(|(id, _)| *id);
    let is_open = op.spread && op.pnode.is_none() && op.snode.is_none();
    let holders = Vec::from_iter(usable.filter(|node| is_open && is_reader(*node) && is_intact(node)));
    let project = op.project.as_deref().map(|name| find_project(&state, name)).transpose().at("project")?;
    let nics = op.nics.clone().or_else(|| project.map(|project| joining::nics_of_clone(&state, project, old)));
    // Its NICs get new addresses, but only cloud-init is known to take them over.
    let may_share_address = nics.is_none() && !old.nics.is_empty() && !state.cloud_init.contains_key(&old.id);
    if op.start && may_share_address && original.want == AdminState::Up {
        return Err(crate::ops::wrong_state(format!(
            "The clone's guest may use the IP address of '{}', which runs. Nothing was changed; add --no-nics or \
             --net, or omit --start and start '{}' yourself if its guest uses DHCP",
            original.name, op.instance_name
        ))
        .into());
    }
    let template = op.disk_template.unwrap_or(old.disk_template);
    let other = mirrors::nodes_of(old).into_iter().find(|node| *node != primary && template.is_mirrored());
    let given = InstanceCreate {
        pnode: Some(pnode),
        snode: op.snode.clone().or_else(|| other.map(|node| state.node_name(node))),
        disk_template: Some(template),
        start: op.start,
        ip_check: state.level >= Level::NETWORK_PROBES && !op.no_ip_check,
        ignore_ipolicy: op.ignore_ipolicy,
        project: op.project.clone(),
        member: op.member.clone(),
        ..InstanceCreate::blank(&op.instance_name)
    };
    // A tag can bring rights, a place in a service, or an exception in the firewall.
    let untagged = project.map(|_| Instance { tags: Default::default(), ..old.clone() });
    let saved = SavedInstance { instance: untagged.as_ref().unwrap_or(old), origin: Origin::Live };
    let mut planned = saved.plan(&state, given, nics)?;
    planned.warn(ctx).await?;
    if let Some(project) = project {
        joining::confine_disks(&state, project, &mut planned.request);
        joining::complete(&state, &mut planned.request)?;
    }
    planned.request.tags.extend(op.tags.iter().cloned());
    let template = (project.is_some() && original.is_template() && snapshot.is_none()).then_some(original.id);
    Ok(Source { instance: old.clone(), snapshot, request: planned.request, holders, template })
}

/// Creates the instance and fills its disks.
async fn build(ctx: &Context, source: &Source, capture: &Capture, instance: &Instance) -> Result<(), Halt> {
    let (old, id) = (&capture.instance, instance.id);
    let layout = |it: &Instance| it.disks.iter().map(|disk| (disk.id, disk.size_mib)).collect::<Vec<_>>();
    if layout(old) != layout(&source.instance) {
        return Err(Failure::failed(format!("The disks of instance '{}' were changed meanwhile", old.name)).into());
    }
    ctx.log("* creating instance disks...").await?;
    let created = volumes::of(&ctx.state(), instance);
    volumes::create_all(ctx, &created).await?;
    let source_of = |new: &DiskRef| match new.disk.role {
        None => old.guest_disks().nth(new.index),
        role => old.disks.iter().find(|disk| disk.role == role),
    };
    let mut shared = Vec::new();
    for new in &created {
        if let Some(from) = source_of(&new.0) {
            copy::share(ctx, capture, from, new).await?;
            shared.extend(thin::is_shared(ctx, new.0.index)?.then_some(new.0.index));
        }
    }
    let state = ctx.state();
    let mut private = state.private_osparams.instances.get(&old.id).cloned().unwrap_or_default();
    private.retain(|name, _| !instance.osparams.contains_key(name));
    let cloud_init = state.cloud_init.get(&old.id).map(|settings| {
        let settings = Some(Box::new(CloudInit { id: id.0, ..settings.clone() }));
        Command::SetCloudInit { instance: id, settings }
    });
    let settings = private::command(OsScope::Instance(id), private::setting(&private)).into_iter().chain(cloud_init);
    // A snapshot may be older than the original's tags.
    let rule_sets = state.firewall.saved_for(state.instances.get(&old.id).unwrap_or(old));
    let settings = settings.chain(crate::ops::network::firewall::inherit(id, rule_sets));
    let settings = settings.chain(joining::commands(&state, &source.request, id, source.template));
    ctx.commit("add", std::iter::once(Command::AddInstance(Box::new(instance.clone()))).chain(settings).collect())
        .await?;

    if !shared.is_empty() && shared.len() == created.len() {
        return Ok(());
    }
    let host = HostDisks::own(ctx, id, Work::Copy, instance.disk_template.fences_writers()).await?;
    let pair = |new: DiskRef| Some((source_of(&new).filter(|_| !shared.contains(&new.index))?, new));
    let state = ctx.state();
    let pairs: Vec<_> = disks(&state, find_id(&state, id)?).into_iter().filter_map(pair).collect();
    let needs = if source.snapshot.is_some() { copy::Needs::Any } else { copy::Needs::Intact };
    copy::copy(ctx, capture, instance.primary, &pairs, host.run(), needs).await?;
    host.finish().await
}
