//! Export and import of instances. An export is a directory on a node with the instance's configuration and its disks,
//! stored as for the `file` template.

pub mod forget;
mod gaps;
pub mod inventory;
pub mod maintenance;
mod manifest;
pub mod named_exports;
pub mod online;
pub mod repository;
pub mod restore;
mod retention;
pub mod retrieval;
pub mod run;
mod selection;
pub mod shared_exports;
pub mod verify_boot;

use model::cloud_init::{CloudInit, decode_user_data};
use model::names::Names;
use model::private_params::PrivateParams;
use model::{AdminState, Command, Disk, DiskId, DiskTemplate, Instance, InstanceChange, InstanceId, NodeId, RunId};
use protocol::agent::{DiskRef, EXPORTS, OsScript, calls};
use protocol::op::{BackupExport, BackupRemove, InstanceCreate, InstanceRemove, InstanceShutdown, InstanceStartup};
use protocol::{ErrorCode, Failure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::cluster::remote;
use crate::ops::common::host_disks::{self, HostDisks, Work};
use crate::ops::common::mirrors::usable_node;
use crate::ops::common::spec::disks;
use crate::ops::common::{scripts, volumes};
use crate::ops::instance::{check_online, find, find_id};
use crate::ops::{confirmation, find_node, instance, wrong_input, wrong_state};

/// How long copying a disk may take: a day.
const DISK_COPY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(86_400);

/// Name of the step that makes the copies an export, and removes an older one.
const FINISH: &str = "export";

/// Version of the format of [`Exported`].
const FORMAT: u32 = 1;

/// The contents of an export's `config.json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Exported {
    /// Version of this format.
    version: u32,
    /// The instance, as it was.
    pub instance: Instance,
    /// Its disks, as they are in the export.
    disks: Vec<DiskRef>,
    /// Whether the file also has the key [`PRIVATE`]. Its value is kept out of this struct, which is recorded in steps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_osparams_private: bool,
    /// Its cloud-init settings, without the user data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cloud_init: Option<CloudInit>,
    /// Whether the file also has the key [`USER_DATA`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_user_data: bool,
    /// The directory that it was read from, if that is a copy under another name than the instance's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copied_to: Option<String>,
}

/// The key in `config.json` of the instance's private OS parameters. They are in the clear, so that another cluster can
/// import them.
const PRIVATE: &str = "osparams_private";

/// The key of the user data for cloud-init, in Base64 and likewise in the clear.
const USER_DATA: &str = "user_data";

impl Exported {
    /// Reads the `config.json` of the export `name`. Its version is read first: a newer one may have any other fields.
    fn parse(name: &str, config: &str) -> Result<Self, Failure> {
        let unreadable = |error| Failure::failed(format!("the export of '{name}' can't be read: {error}"));
        let config: Value = serde_json::from_str(config).map_err(unreadable)?;
        if let Some(version) = config["version"].as_u64().filter(|version| *version > FORMAT.into()) {
            return Err(wrong_state(format!(
                "The export of '{name}' was made by a newer version of Cardume (format {version}; this version reads formats \
                 up to {FORMAT}). Nothing was changed. Upgrade this cluster, then import it"
            )));
        }
        let mut exported: Self = serde_json::from_value(config).map_err(unreadable)?;
        // The directory with the instance's name may hold a later export, or another instance's.
        exported.copied_to = (name != exported.instance.name).then(|| name.to_owned());
        exported.disks.iter_mut().for_each(|disk| name.clone_into(&mut disk.instance));
        Ok(exported)
    }

    /// Returns the name of its directory.
    fn directory(&self) -> &String {
        self.copied_to.as_ref().unwrap_or(&self.instance.name)
    }
}

/// The recorded plan of an export.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Plan {
    id: InstanceId,
    /// Whether the instance is stopped for the copy, and started again.
    runs: bool,
    /// Whether a capture is copied.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    online: bool,
    from: NodeId,
    to: NodeId,
    exported: Exported,
}

/// Describes the copy of a disk in an export.
fn copy_of(ctx: &Context, disk: &DiskRef) -> DiskRef {
    DiskRef {
        template: DiskTemplate::File,
        file_storage_dir: EXPORTS.into(),
        disk: Disk { id: DiskId(ctx.new_uuid()), mirror: None, volume_group: None, ..disk.disk.clone() },
        ..disk.clone()
    }
}

pub async fn export(ctx: &Context, op: BackupExport) -> Result<Value, Halt> {
    let plan = ctx.step("check", || check(ctx, &op)).await?;
    let failure = ctx.attempt(ABORT_STEP, || copy(ctx, &op, &plan)).await?.err();
    if failure.is_some() {
        host_disks::roll_back(ctx, plan.id, host_disks::LET_GO).await?;
    }
    if plan.runs && plan.exported.instance.want == AdminState::Up && (failure.is_some() || !op.remove_instance) {
        ctx.log(format!(" - INFO: Starting instance {}", op.instance_name)).await?;
        // Record that the instance should be up, even if its node is currently unreachable.
        let up = Box::new(InstanceChange::want(AdminState::Up));
        ctx.commit("wanted", vec![Command::ModifyInstance { instance: plan.id, change: up }]).await?;
        let start = InstanceStartup { instance_name: op.instance_name.clone(), ..InstanceStartup::default() };
        let started = instance::startup(&ctx.within("start"), start).await;
        ctx.or_warn(started, |why| format!("Could not start instance '{}' again: {why}", op.instance_name)).await?;
    }
    let failure = match failure {
        Some(failure) => Some(failure),
        // The job was killed while the guest was restarting.
        None if ctx.was_killed() => Some(crate::killed(ctx.job())),
        None => deliver(ctx, &plan).await.caught()?.err(),
    };
    if let Some(failure) = failure {
        if may_be_finished(ctx, &plan).await? {
            ctx.warn("The new export may have replaced the older one already, so its disks are kept").await?;
        } else {
            for node in [plan.from, plan.to] {
                remove_copies(ctx, node, &plan.exported.disks).await?;
            }
        }
        return Err(failure.into());
    }
    if op.remove_instance {
        ctx.log(format!(" - INFO: Removing instance {}", op.instance_name)).await?;
        let (instance_name, shutdown_timeout) = (op.instance_name, op.shutdown_timeout);
        let remove = InstanceRemove { instance_name, shutdown_timeout, ignore_failures: false };
        instance::remove(&ctx.within("remove"), remove).await?;
    }
    Ok(json!([true, plan.exported.disks.iter().map(|_| true).collect::<Vec<_>>()]))
}

async fn check(ctx: &Context, op: &BackupExport) -> Result<Plan, Halt> {
    let state = ctx.state();
    let instance = find(&state, &op.instance_name)?;
    let name = &instance.name;
    check_online(&state, instance)?;
    let to = usable_node(&state, &op.target_node, "target")?;
    let online = online::is_requested(&state, op);
    let run = instance::current_run(&state, instance).filter(|_| !online);
    let runs = match run {
        Some(run) => instance::is_running(ctx, instance, run).await?,
        None => false,
    };
    if runs && !op.shutdown {
        state.require(model::Level::SEVENTH, "Exporting a running instance").map_err(Failure::from)?;
        return Err(
            wrong_input(format!("Instance '{name}' is running, and can't be removed without a shutdown")).into()
        );
    }
    // The shutdown also releases the run of a guest that has crashed.
    let runs = runs || run.is_some() && op.shutdown && instance.want == AdminState::Up;
    if run.is_some() && !runs {
        return Err(wrong_state(format!(
            "The disks of instance '{name}' are in use on its node; run 'gnt-instance deactivate-disks {name}' first"
        ))
        .into());
    }
    let replaced = named_exports::read(ctx, name).await?;
    confirmation::announce(ctx, &named_exports::preview(&state, name, Some(instance.id), &replaced)).await?;
    let copies = disks(&state, instance).iter().map(|disk| copy_of(ctx, disk)).collect();
    let has_osparams_private = state.private_osparams.instances.contains_key(&instance.id);
    let mut cloud_init = state.cloud_init.get(&instance.id).cloned();
    let has_user_data = cloud_init.as_mut().and_then(|settings| settings.user_data.take()).is_some();
    let exported = Exported {
        version: FORMAT,
        instance: instance.clone(),
        disks: copies,
        has_osparams_private,
        cloud_init,
        has_user_data,
        copied_to: None,
    };
    let from = if online { online::reader(instance, to) } else { instance.primary };
    Ok(Plan { id: instance.id, runs, online, from, to, exported })
}

/// Copies the disks into the export directory on the instance's primary node.
async fn copy(ctx: &Context, op: &BackupExport, plan: &Plan) -> Result<(), Halt> {
    if plan.online {
        return online::copy(ctx, plan).await;
    }
    if plan.runs {
        ctx.log(format!(" - INFO: Shutting down instance {}", op.instance_name)).await?;
        let stop = InstanceShutdown::new(&op.instance_name, op.shutdown_timeout);
        instance::shutdown(&ctx.within("stop"), stop).await?;
    }
    volumes::create_on(ctx, plan.from, &plan.exported.disks).await?;
    let of_instance = disks(&ctx.state(), find_id(&ctx.state(), plan.id)?);
    let pairs = of_instance.into_iter().zip(plan.exported.disks.clone());
    copy_disks(ctx, plan.id, plan.from, pairs.collect()).await
}

/// Copies each pair of disks on the instance's node, attaching the instance's disks first if they are mirrored.
async fn copy_disks(ctx: &Context, id: InstanceId, node: NodeId, pairs: Vec<(DiskRef, DiskRef)>) -> Result<(), Halt> {
    let mirrored = find_id(&ctx.state(), id)?.disk_template == DiskTemplate::Drbd;
    let host = HostDisks::own(ctx, id, Work::Copy, mirrored).await?;
    host.attach().await?;
    for (from, to) in pairs {
        ctx.log(format!("* copying disk/{}...", from.index)).await?;
        let step = format!("copy-{}", from.index);
        let call = calls::CopyDisk { from: Box::new(from), to: Box::new(to), run: host.run().unwrap_or(RunId(0)) };
        host.step(&step, || ctx.call(node, call).timeout(DISK_COPY_TIMEOUT).run_to_completion()).await?;
    }
    host.finish().await
}

/// Sends the copies to the target node and completes the export. An older export of the same name is removed only then.
async fn deliver(ctx: &Context, plan: &Plan) -> Result<(), Halt> {
    let (name, copies) = (&plan.exported.instance.name, &plan.exported.disks);
    let state = ctx.state();
    let online = state.nodes.iter().filter(|(_, node)| node.vm_capable && !node.offline && !node.dead);
    let others = online.map(|(id, _)| *id).chain([plan.from]).filter(|id| *id != plan.to).collect();
    let mut sharing = shared_exports::probe(ctx, &format!("export-{}", plan.id), plan.to, others).await?;
    sharing.insert(plan.to, Ok(true));
    let is_there = sharing.get(&plan.from).cloned().unwrap_or(Ok(false))?;
    if !is_there {
        ctx.log(format!("* sending the export to node {}...", state.node_name(plan.to))).await?;
        send(ctx, plan.from, plan.to, copies).await?;
    }
    // An NFS client may not see yet what another one has written.
    let writer = if is_there { plan.from } else { plan.to };
    let config = config(ctx, &plan.exported)?;
    let keep = copies.iter().map(|disk| disk.disk.id).collect();
    let finish = calls::FinishExport { name: name.clone(), config, keep };
    ctx.step(FINISH, || ctx.call(writer, finish)).await?;
    // Remove the copies on the instance's node, and older exports elsewhere, which an import could mistake for this
    // one.
    for (id, shares) in sharing {
        let removed = match shares {
            Ok(true) => continue,
            Ok(false) => ctx.call(id, calls::RemoveExport { name: name.clone() }).await.map(drop),
            Err(failure) => Err(failure.into()),
        };
        let node = state.node_name(id);
        ctx.or_warn(removed, |why| format!("An older export may be left on node '{node}': {why}")).await?;
    }
    Ok(())
}

/// The text of `config.json`.
fn config(ctx: &Context, exported: &Exported) -> Result<String, Failure> {
    let state = ctx.state();
    let private = state.private_osparams.instances.get(&exported.instance.id);
    let user_data = state.cloud_init.get(&exported.instance.id).and_then(|settings| settings.user_data.as_ref());
    if private.is_none() && user_data.is_none() {
        return serde_json::to_string(exported).map_err(|error| Failure::failed(error.to_string()));
    }
    let mut config = json!(exported);
    for (name, value) in private.into_iter().flatten() {
        config[PRIVATE][name] = ctx.world().reveal(value)?.into();
    }
    if let Some(user_data) = user_data {
        config[USER_DATA] = ctx.world().reveal(user_data)?.into();
    }
    Ok(config.to_string())
}

/// Reads a key of an export's `config.json` that holds a secret.
async fn read_secret<T: serde::de::DeserializeOwned>(
    ctx: &Context,
    node: NodeId,
    exported: &Exported,
    key: &str,
) -> Result<T, Halt> {
    let name = exported.directory();
    let config = ctx.call(node, calls::ReadExport { name: name.clone() }).await?;
    let read = config.and_then(|config| serde_json::from_str::<Value>(&config).ok());
    // Without serde's message, which would quote the value.
    let value = read.and_then(|config| T::deserialize(&config[key]).ok());
    Ok(value.ok_or_else(|| Failure::failed(format!("'{key}' in the export of '{name}' can't be read")))?)
}

/// The user data in an export.
pub async fn user_data(ctx: &Context, node: NodeId, exported: &Exported) -> Result<Option<model::Secret>, Halt> {
    if !exported.has_user_data {
        return Ok(None);
    }
    let user_data: model::Secret = read_secret(ctx, node, exported, USER_DATA).await?;
    decode_user_data(&user_data.0).map_err(Failure::failed)?;
    Ok(Some(user_data))
}

/// The private OS parameters in an export.
pub async fn private_params(ctx: &Context, node: NodeId, exported: &Exported) -> Result<PrivateParams, Halt> {
    if !exported.has_osparams_private {
        return Ok(PrivateParams::new());
    }
    let params: PrivateParams = read_secret(ctx, node, exported, PRIVATE).await?;
    params.values().try_for_each(|value| crate::ops::common::private::check_plain(&value.0))?;
    Ok(params)
}

/// Returns whether the copies of a failed export may by now be the only backup: the reply to [`FINISH`] may have been
/// lost.
async fn may_be_finished(ctx: &Context, plan: &Plan) -> Result<bool, Halt> {
    if !ctx.is_open(FINISH) {
        return Ok(ctx.is_done(FINISH));
    }
    for node in [plan.from, plan.to] {
        if has_export(ctx, node, &plan.exported).await.caught()?.unwrap_or(true) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the export that a node has of an instance consists of the same disks as this one.
async fn has_export(ctx: &Context, node: NodeId, exported: &Exported) -> Result<bool, Halt> {
    let name = exported.directory();
    let config = ctx.call(node, calls::ReadExport { name: name.clone() }).await?;
    Ok(config.is_some_and(|config| Exported::parse(name, &config).is_ok_and(|it| it.disks == exported.disks)))
}

/// Copies disks of an export from one node to another.
async fn send(ctx: &Context, from: NodeId, to: NodeId, copies: &[DiskRef]) -> Result<(), Halt> {
    for disk in copies {
        ctx.step(&format!("send-{}", disk.index), || async {
            ctx.call(to, calls::CreateDisk(disk.clone())).await?;
            let paths = ctx.call(from, calls::AttachDisks { disks: vec![disk.clone()], run: None }).await?;
            let path = paths.into_iter().next().unwrap_or_default();
            match remote::transfer(ctx, from, &[to], &path).await?.into_iter().next().flatten() {
                Some(why) => Err(Failure::failed(format!("disk {} could not be sent: {why}", disk.index)).into()),
                None => Ok(()),
            }
        })
        .await?;
    }
    Ok(())
}

async fn remove_copies(ctx: &Context, node: NodeId, copies: &[DiskRef]) -> Result<(), Halt> {
    for disk in copies {
        let removed = ctx.call(node, calls::RemoveDisk(disk.clone())).await;
        let name = ctx.state().node_name(node);
        ctx.or_warn(removed, |why| format!("A copy of disk {} is left on node '{name}': {why}", disk.index)).await?;
    }
    Ok(())
}

/// Removes an instance's exports, wherever they are.
pub async fn remove(ctx: &Context, op: BackupRemove) -> Result<Value, Halt> {
    instance::create::check_name(&op.instance_name)?;
    let state = ctx.state();
    if ctx.is_dry_run() || confirmation::confirmed(ctx)?.is_some() {
        let exports = named_exports::read(ctx, &op.instance_name).await?;
        confirmation::announce(ctx, &named_exports::preview(&state, &op.instance_name, None, &exports)).await?;
    }
    let mut found = false;
    for (id, node) in state.nodes.iter().filter(|(_, node)| node.vm_capable && !node.offline && !node.dead) {
        let removed = ctx.call(*id, calls::RemoveExport { name: op.instance_name.clone() }).await;
        let warning = |why| format!("Could not remove the export on node '{}': {why}", node.name);
        found |= ctx.or_warn(removed, warning).await?.unwrap_or(false);
    }
    if !found {
        ctx.warn(format!("There is no export of instance '{}'", op.instance_name)).await?;
    }
    Ok(Value::Null)
}

/// Finds the export to import and the node that holds it. A node that was down during an export keeps the one before,
/// so a name may stand for several.
pub async fn source(ctx: &Context, op: &InstanceCreate) -> Result<(NodeId, Exported), Halt> {
    let (node, exported) = first_source(ctx, op).await?;
    let name = exported.directory();
    let is_other = |config: &str| Exported::parse(name, config).is_ok_and(|other| other != exported);
    if op.src_node.is_none()
        && let Some((rival, _)) = named_exports::read(ctx, name).await?.into_iter().find(|(_, config)| is_other(config))
    {
        let [one, other] = [node, rival].map(|id| ctx.state().node_name(id));
        return Err(wrong_state(format!(
            "The nodes '{one}' and '{other}' have different exports called '{name}'. Nothing was changed; choose one \
             with --src-node"
        ))
        .into());
    }
    Ok((node, exported))
}

async fn first_source(ctx: &Context, op: &InstanceCreate) -> Result<(NodeId, Exported), Halt> {
    let state = ctx.state();
    let name = op.src_path.clone().unwrap_or_else(|| op.instance_name.clone());
    // As in Ganeti, this may be a full path.
    let name = match name.trim_end_matches('/').rsplit_once('/') {
        None => name.clone(),
        Some((dir, name)) if dir == EXPORTS => name.to_owned(),
        Some((dir, _)) => {
            return Err(wrong_input(format!("Exports are in {EXPORTS} on each node, not in '{dir}'")).into());
        }
    };
    let nodes: Vec<NodeId> = match &op.src_node {
        Some(node) => vec![find_node(&state, node)?],
        None => {
            state.nodes.iter().filter(|(_, it)| it.vm_capable && !it.offline && !it.dead).map(|(id, _)| *id).collect()
        }
    };
    let mut exports = Vec::new();
    for node in nodes {
        match ctx.call(node, calls::ReadExport { name: name.clone() }).await {
            Ok(Some(config)) => return Ok((node, Exported::parse(&name, &config)?)),
            Ok(None) => exports.push((node, Vec::new())),
            Err(Halt::Failed(_)) if op.src_node.is_none() => {}
            Err(halt) => return Err(halt),
        }
    }
    for (node, names) in &mut exports {
        *names = ctx.call(*node, calls::Exports).await?;
    }
    let known = Names::of_hosts("Export", exports.iter().flat_map(|(_, names)| names).map(String::as_str));
    if let Some(stored) = known.lookup(&name).map_err(Failure::from)?
        && let Some((node, _)) = exports.iter().find(|(_, names)| names.iter().any(|it| it == stored))
        && let Some(config) = ctx.call(*node, calls::ReadExport { name: stored.to_owned() }).await?
    {
        return Ok((*node, Exported::parse(stored, &config)?));
    }
    Err(Failure::refused(ErrorCode::UnknownEntity, format!("No export found for instance '{name}'")).into())
}

/// Copies an export's data to the disks of a new instance.
pub async fn restore(ctx: &Context, instance: &Instance, from: NodeId, exported: &Exported) -> Result<(), Halt> {
    let to = instance.primary;
    if !shared_exports::is_shared(ctx, &format!("fetch-{}", instance.id), to, from).await? {
        ctx.log(format!("* fetching the export from node {}...", ctx.state().node_name(from))).await?;
        send(ctx, from, to, &exported.disks).await?;
    }
    let pair = |new: DiskRef| {
        let is_same =
            |old: &&DiskRef| old.disk.role == new.disk.role && (new.disk.role.is_some() || old.index == new.index);
        Some((exported.disks.iter().find(is_same)?.clone(), new))
    };
    let pairs = disks(&ctx.state(), instance).into_iter().filter_map(pair).collect();
    copy_disks(ctx, instance.id, to, pairs).await?;
    clear(ctx, instance, from, exported).await?;
    let old = exported.instance.name.clone();
    if old != instance.name && !instance.os.is_empty() && !instance.disks.is_empty() {
        scripts::run(&ctx.within("rename"), instance, OsScript::Rename { old }).await?;
    }
    Ok(())
}

/// Removes the temporary copy of an export that an import fetched.
pub async fn clear(ctx: &Context, instance: &Instance, from: NodeId, exported: &Exported) -> Result<(), Halt> {
    let to = instance.primary;
    if from == to {
        return Ok(());
    }
    let is_original = || async {
        Ok(has_export(ctx, to, exported).await?
            || shared_exports::is_shared(ctx, &format!("clear-{}", instance.id), to, from).await?)
    };
    ctx.step("fetched", || async {
        match is_original().await.caught()? {
            Ok(true) => Ok(()),
            Ok(false) => remove_copies(ctx, to, &exported.disks).await,
            Err(why) => {
                let node = ctx.state().node_name(to);
                ctx.warn(format!("A copy of the export may be left on node '{node}': {}", why.text)).await
            }
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_export_format_is_reported() {
        let refusal = Exported::parse("vm1", r#"{"version": 2, "machine": {}}"#).unwrap_err();
        assert!(refusal.text.contains("newer version of Cardume (format 2;"), "{refusal}");
        let refusal = Exported::parse("vm1", r#"{"version": 1, "machine": {}}"#).unwrap_err();
        assert!(refusal.text.contains("can't be read"), "{refusal}");
    }

    fuzzer::tests!(export_config);

    fn export_config(fuzzer: fuzzer::Fuzzer) {
        let samples = frozen::paths("export/config.json").iter().map(|path| frozen::json(path)).collect();
        fuzzer.json(&fuzzer::Corpus::new(samples), |config| Exported::parse("vm1", config).is_ok());
    }
}
