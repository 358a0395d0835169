//! `OP_INSTANCE_CREATE`. It either creates a complete instance, or rolls back and reports why.

pub mod plan;

use model::private_params::OsScope;
use model::{AdminState, Command, Instance, InstanceChange, NodeId, Params, Provision, State};
use protocol::Failure;
use protocol::agent::OsScript;
use protocol::format::{Units, size};
use protocol::op::{CreateMode, InstanceCreate};

pub use self::plan::{
    MAX_DISKS, check_address, check_memory_bounds, check_name, check_nodes, check_template, new_disk,
    warn_of_tiny_memory,
};
use super::saved::{Origin, SavedInstance};
use super::{cloud_init, doubts, find_id, start, unused};
use crate::context::{ABORT_STEP, Context, Halt};
use crate::ops::common::volumes::{self, StoredDisk};
use crate::ops::common::{attachment, mirrors, private, scripts};
use crate::ops::export::{self, Exported, import};
use crate::ops::image::{self, fill, os_image};
use crate::ops::project::joining;

/// Name of the step that records the planned instance.
pub const PLAN: &str = "check";

pub async fn create(ctx: &Context, op: InstanceCreate) -> Result<Vec<String>, Halt> {
    let source = match op.mode {
        CreateMode::Create => None,
        CreateMode::Import => Some(ctx.step("source", || import::source(ctx, &op)).await?),
    };
    let mut op = match &source {
        Some((_, exported)) => {
            let saved = SavedInstance { instance: &exported.instance, origin: Origin::Export };
            let nics = (!op.nics.is_empty()).then(|| op.nics.clone());
            let mut planned = saved.plan(&ctx.state(), op, nics)?;
            if let Some(ganeti) = &exported.ganeti {
                ganeti.add_to(&mut planned);
            }
            if !ctx.is_done(PLAN) {
                planned.warn(ctx).await?;
            }
            planned.request
        }
        None if op.no_install && op.start => {
            ctx.log(" - INFO: No-installation mode selected, disabling startup").await?;
            InstanceCreate { start: false, ..op }
        }
        None => op,
    };
    if let Some(image) = os_image::resolve(ctx, PLAN, |state| os_image::of_creation(state, &op)).await? {
        op.disks[0].image = Some(image);
    }
    unused::warn_of_creation(ctx, &op).await?;
    for doubt in doubts::of_creation(&op) {
        ctx.warn(doubt).await?;
    }
    let check = || async {
        let mut complete = image::disks::complete(ctx, &op).await?;
        joining::complete(&ctx.state(), &mut complete)?;
        let instance = match op.mode {
            CreateMode::Create => plan::check(ctx, &complete).await?,
            CreateMode::Import => plan::check_saved(ctx, &complete).await?,
        };
        if op.start_now {
            fill::check(&ctx.state(), &op, &instance)?;
        }
        image::guest::check(ctx, &op, &instance).await.map(|()| instance)
    };
    let instance = ctx.step(PLAN, check).await?;
    cloud_init::plan_creation(ctx, &op, &instance, source.as_ref().map(|(_, exported)| exported)).await?;
    if let Err(failure) = ctx.attempt(ABORT_STEP, || build(ctx, &op, &instance, source.as_ref())).await? {
        if let Some((node, _)) = &source {
            import::end_fetch(ctx, &instance, *node).await?;
        }
        let planned = fill::planned(ctx)?.or(image::guest::planned(ctx)?);
        return undo(ctx, &op, &planned.unwrap_or(instance), failure).await;
    }
    if op.start {
        ctx.log("* starting instance...").await?;
        start(ctx, instance.id, &Params::new(), &Params::new(), false).await?;
    }
    if op.start_now {
        ctx.log("The guest depends on the original disks until they are copied; see 'cardume status'").await?;
    }
    let state = ctx.state();
    Ok(mirrors::nodes_of(&instance).into_iter().map(|id| state.node_name(id)).collect())
}

/// Returns the planned instance, once it is recorded.
pub fn planned(ctx: &Context) -> Result<Option<Instance>, Halt> {
    ctx.recorded(PLAN)
}

/// Returns the disks to create or roll back, each with the volume that it adopts, if any.
fn new_disks(state: &State, op: &InstanceCreate, instance: &Instance) -> Vec<StoredDisk> {
    let mut disks = volumes::of_new(state, instance);
    for (disk, _) in &mut disks {
        disk.adopt = op.disks.get(disk.index).and_then(|requested| requested.adopt.clone());
    }
    disks
}

/// Returns whether any disk adopts an existing volume, in which case no OS is installed.
fn adopts(op: &InstanceCreate) -> bool {
    op.disks.iter().any(|disk| disk.adopt.is_some())
}

/// Returns whether the OS scripts are to fill the disks.
pub(super) fn installs(op: &InstanceCreate) -> bool {
    !op.no_install && !adopts(op) && !image::disks::needs_no_os(op)
}

/// Creates the disks, installs the OS and marks the instance ready.
async fn build(
    ctx: &Context,
    op: &InstanceCreate,
    instance: &Instance,
    source: Option<&(NodeId, Exported)>,
) -> Result<(), Halt> {
    let instance = image::disks::download(ctx, op, instance).await?;
    let (instance, preparation) = image::guest::plan(ctx, op, instance).await?;
    let instance = &if op.start_now { fill::plan(ctx, instance).await? } else { instance };
    let fill = if op.start_now && !ctx.is_done("add") { Some(fill::begin(ctx, op, instance).await?) } else { None };
    for (index, disk) in instance.disks.iter().enumerate() {
        let content = disk.role.map(|role| format!(", for {}", role.content())).unwrap_or_default();
        ctx.log(format!("* disk {index}, size {}{content}", size(disk.size_mib as f64, Units::Human))).await?;
    }
    ctx.log("* creating instance disks...").await?;
    let created = new_disks(&ctx.state(), op, instance);
    volumes::create_all(ctx, &created).await?;
    image::disks::share(ctx, &created, &op.images()).await?;
    ctx.log(format!("adding instance {} to cluster config", instance.name)).await?;
    let mut private = match source {
        Some((node, exported)) if !ctx.is_done("add") => export::config::private_params(ctx, *node, exported).await?,
        _ => Default::default(),
    };
    private.retain(|name, _| !instance.osparams.contains_key(name));
    private.extend(op.osparams_private.clone());
    let private = private::command(OsScope::Instance(instance.id), private::setting(&private));
    let cloud_init =
        if ctx.is_done("add") { None } else { cloud_init::creation_command(ctx, op, instance.id, source).await? };
    let firewall = source
        .and_then(|(_, exported)| crate::ops::network::firewall::inherit(instance.id, exported.rule_sets.clone()));
    let add = Command::AddInstance(Box::new(instance.clone()));
    let project = joining::commands(&ctx.state(), op, instance.id, None);
    ctx.commit(
        "add",
        std::iter::once(add).chain(fill).chain(private).chain(cloud_init).chain(firewall).chain(project).collect(),
    )
    .await?;
    // Reread the instance to get the addresses assigned from network pools.
    let made = find_id(&ctx.state(), instance.id)?.clone();
    let instance = &made;
    ctx.log("adding disks to cluster config").await?;
    let images = if op.start_now { Vec::new() } else { op.images() };
    image::disks::write(ctx, instance, &images, Some(&preparation)).await?;
    if installs(op) && instance.disk_template.has_disks() {
        scripts::run(ctx, instance, OsScript::Create).await?;
    }
    if let Some((node, exported)) = source {
        import::fill(ctx, instance, *node, exported).await?;
    }
    let change = InstanceChange {
        provision: Some(Provision::Ready),
        want: Some(if op.start { AdminState::Up } else { AdminState::Down }),
        ..InstanceChange::default()
    };
    ctx.commit("ready", vec![Command::ModifyInstance { instance: instance.id, change: Box::new(change) }]).await?;
    Ok(())
}

/// Rolls the creation back and returns `failure`.
pub async fn undo(
    ctx: &Context,
    op: &InstanceCreate,
    instance: &Instance,
    failure: Failure,
) -> Result<Vec<String>, Halt> {
    let run = ctx.state().instances.get(&instance.id).and_then(|instance| instance.run);
    let name = &instance.name;
    if run.is_some() {
        let detached = attachment::detach(ctx, instance.id, run, true).await;
        ctx.or_warn(detached, |why| format!("Could not detach the disks of '{name}': {why}")).await?;
    }
    for (disk, nodes) in new_disks(&ctx.state(), op, instance) {
        for node in nodes {
            volumes::discard(ctx, node, &disk).await?;
        }
    }
    if ctx.state().instances.contains_key(&instance.id) {
        // The disks hold nothing of value, so disown them even if they are still open.
        let mut commands: Vec<Command> =
            run.and_then(|run| attachment::disown(ctx, instance.id, run)).into_iter().collect();
        commands.push(Command::RemoveInstance { instance: instance.id });
        ctx.commit("undo", commands).await?;
    }
    Err(failure.into())
}
