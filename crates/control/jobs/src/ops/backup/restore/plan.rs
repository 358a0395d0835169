//! The checks of `OP_BACKUP_RESTORE`, which fit a backup's configuration to this cluster.

use std::collections::{BTreeMap, BTreeSet};

use model::cloud_init::{CloudInit, decode_user_data};
use model::firewall::RuleSets;
use model::{
    AdminState, Command, Disk, Instance, InstanceChange, InstanceId, NewStorage, Nic, NodeGeneration, NodeId,
    ParamValue, Params, State, params,
};
use protocol::Failure;
use protocol::agent::calls;
use protocol::backups::BackupEntry;
use protocol::op::{BackupRestore, DiskRequest, InstanceCreate};
use serde::{Deserialize, Serialize};

use super::nodes;
use crate::context::{Context, Halt};
use crate::ops::backup::manifest::{Manifest, file_name};
use crate::ops::backup::repository;
use crate::ops::cluster::paths;
use crate::ops::common::deferred;
use crate::ops::common::mirrors::nodes_of;
use crate::ops::common::policy;
use crate::ops::common::pools;
use crate::ops::common::spec::spec;
use crate::ops::instance::create::{self, new_disk};
use crate::ops::instance::nics::plan_nics;
use crate::ops::instance::saved::{Identity, Origin, SavedInstance, disk_request};
use crate::ops::instance::{check_online, find};
use crate::ops::{confirmation, preview, preview_command, wrong_input, wrong_state};

/// The recorded plan. It is complete, so that a replay creates the same disks, and has no secrets.
#[derive(Serialize, Deserialize)]
pub struct Plan {
    pub backup: BackupEntry,
    /// The instance after the restore.
    pub instance: Instance,
    /// For each of its disks, the file in the backup.
    pub files: Vec<String>,
    /// The instance that is replaced.
    pub old: Option<Instance>,
    /// The cloud-init settings, without the user data.
    pub cloud_init: Option<CloudInit>,
    /// Whether the backup has user data or private OS parameters.
    pub has_secrets: bool,
    /// The rule sets of the firewall that must apply to the instance.
    #[serde(default, skip_serializing_if = "RuleSets::is_empty")]
    pub rule_sets: RuleSets,
    /// The staging instance of a mirrored instance that is replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staging: Option<InstanceId>,
    /// The servers that were down. They keep their old disks, even if they return during the restore.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub absent: BTreeSet<NodeId>,
    /// The owner of the old run, if the operator asserts that it is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asserted_off: Option<NodeGeneration>,
    /// The index of an old disk, and of the new disk that begins as a copy of it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prefilled: Vec<(usize, usize)>,
}

/// Why a backup is restored.
#[derive(Clone, Copy, PartialEq)]
pub enum Purpose {
    /// At a user's request.
    Restore,
    /// To give a standby copy new disks.
    NewCopy,
    /// To overwrite the disks that a standby copy has. The plan lists those, with their new sizes.
    UpdatedCopy,
}

impl Plan {
    /// Returns the instance that has the new disks while they are written.
    pub fn holder(&self) -> InstanceId {
        self.staging.unwrap_or(self.instance.id)
    }

    /// Returns whether it adds the instance that was backed up, with its UUID.
    pub fn brings_back(&self) -> bool {
        self.old.is_none() && self.instance.id == self.backup.instance_id
    }

    /// Returns the change from the old configuration to the restored one, except for the disks.
    pub fn change(&self) -> InstanceChange {
        self.old.as_ref().map(|old| change(old, &self.instance)).unwrap_or_default()
    }
}

pub(super) fn change(old: &Instance, new: &Instance) -> InstanceChange {
    let replace = |old: &Params, new: &Params| -> BTreeMap<String, Option<ParamValue>> {
        let names = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
        names.map(|name| (name.clone(), new.get(name).cloned())).collect()
    };
    InstanceChange {
        os: Some(new.os.clone()),
        hvparams: replace(&old.hvparams, &new.hvparams),
        beparams: replace(&old.beparams, &new.beparams),
        osparams: replace(&old.osparams, &new.osparams),
        nics: Some(new.nics.clone()),
        add_tags: &new.tags - &old.tags,
        remove_tags: &old.tags - &new.tags,
        notes: (new.notes != old.notes).then(|| new.notes.clone()),
        ..InstanceChange::default()
    }
}

pub(super) async fn check(ctx: &Context, op: &BackupRestore) -> Result<Plan, Halt> {
    let name = op.new_name.as_ref().unwrap_or(&op.instance_name);
    create::check_name(name)?;
    if !op.replace && ctx.state().instance_by_name(name).is_some() {
        let text = format!(
            "Instance '{name}' exists. Nothing was changed; restore under another name, or replace that instance"
        );
        return Err(Failure::name_in_use(text).into());
    }
    let backup = choose(ctx, op).await?;
    let absent = nodes::absent(ctx).await?;
    let manifest = Manifest::read(ctx, &op.target, &backup.id).await?;
    let mut plan = fit(ctx, op, backup, manifest, absent, Purpose::Restore).await?;
    if op.source_is_off && !plan.brings_back() {
        return Err(wrong_input(format!(
            "--source-is-off is for an instance that this cluster lacks, under its own name. Nothing was changed; restore \
             '{name}' without it"
        ))
        .into());
    }
    if op.start_now {
        super::fill::prepare(ctx, op, &mut plan).await?;
    }
    Ok(plan)
}

/// Plans the restore of a chosen backup without the `absent` servers.
pub async fn fit(
    ctx: &Context,
    op: &BackupRestore,
    backup: BackupEntry,
    manifest: Manifest,
    absent: BTreeSet<NodeId>,
    purpose: Purpose,
) -> Result<Plan, Halt> {
    let name = op.new_name.as_ref().unwrap_or(&op.instance_name);
    let state = ctx.state();
    let mut manifest = manifest.with_pools_of(&state);
    if op.recovery {
        manifest.instance.name.clone_from(name);
    }
    if purpose != Purpose::Restore {
        // Another cluster's tags neither give nor take rights here.
        let is_granted = |tag: &String| state.accounts.grantee_of_tag(tag).is_some();
        let local = state.instance_by_name(name).into_iter().flat_map(|copy| &copy.tags);
        manifest.instance.tags.retain(|tag| !is_granted(tag));
        manifest.instance.tags.extend(local.filter(|tag| is_granted(tag)).cloned());
    }
    let saved = &manifest.instance;
    let files = files_of(saved, &backup)?;
    let old = state.instance_by_name(name).map(|_| find(&state, name).cloned()).transpose()?;
    let mut asserted_off = None;
    if let Some(old) = &old
        && let Some(node) = state.may_still_run_on(old).filter(|node| absent.contains(node))
    {
        if !op.ignore_consistency {
            return Err(nodes::may_still_run(&state, old, node).into());
        }
        asserted_off = old.owner;
    }
    let (request, identity) = request(ctx, op, name, &manifest).await?;
    if op.start && manifest.cloud_init.is_none() {
        check_addresses_unused(&state, saved, &request)?;
    }
    // The admin who added the target knows its key, and may have written this backup for an owner to restore.
    let is_untrusted = !state.backup_target(&op.target).is_ok_and(|target| target.trusted);
    if purpose != Purpose::Restore || (is_untrusted && model::caller::is_owner(&ctx.user())) {
        paths::check_received(ctx, &without_current_hvparams(&request, old.as_ref()), &saved.hypervisor).await?;
    }
    let is_same = identity == Identity::Same;
    let mut instance = match &old {
        Some(old) => replacement(ctx, op, old, &request, saved, &absent, purpose).await?,
        None => {
            let only_node = nodes::survivor(&state, &request, &absent, purpose == Purpose::NewCopy || op.recovery)?;
            if let Some((node, template)) = only_node.zip(request.disk_template) {
                nodes::check_alone(&state, template, node)?;
            }
            let mut new = create::plan::check_on(ctx, &request, only_node).await?;
            new.disks = new_disks(ctx, op, &new, saved, &new.deferred_nodes())?;
            if is_same && !state.instances.contains_key(&saved.id) && !state.is_canary(saved.id) {
                new.id = saved.id;
            }
            new
        }
    };
    if op.start && instance.want != AdminState::Offline {
        instance.want = AdminState::Up;
    }
    if let Some(old) = old.as_ref().filter(|_| purpose == Purpose::Restore) {
        crate::ops::protection::check_restored(ctx, old, &instance).await?;
    }
    // A restore can't change hypervisor parameters, so a refusal would put the backup out of reach.
    let protectable = crate::ops::common::ft::check_new(ctx, &state, &instance, op.start).await;
    ctx.or_warn(protectable, |why| format!("{why}. It is restored without that protection")).await?;
    let rule_sets = match &old {
        // Older disks are no reason for an older firewall.
        Some(old) if purpose == Purpose::Restore => state.firewall.saved_for(old),
        Some(_) | None => manifest.rule_sets,
    };
    if !rule_sets.is_empty() {
        state.require(model::firewall::since(rule_sets.values()), "The instance's firewall").map_err(Failure::from)?;
    }
    let mut cloud_init = manifest.cloud_init;
    let user_data = cloud_init.as_mut().and_then(|settings| settings.user_data.take());
    if let Some(settings) = &mut cloud_init {
        settings
            .check()
            .and(user_data.iter().try_for_each(|it| decode_user_data(&it.0).map(drop)))
            .map_err(wrong_state)?;
        settings.id = if is_same { settings.id } else { ctx.new_uuid() };
    }
    let has_secrets = user_data.is_some() || !manifest.osparams_private.is_empty();
    let is_mirrored = instance.mirrors().next().is_some();
    let had_more = old.as_ref().is_some_and(|old| old.secondaries.len() > instance.secondaries.len());
    if is_mirrored
        && (instance.secondaries.is_empty() || had_more)
        && (purpose == Purpose::Restore || !absent.is_empty())
    {
        let nodes = Vec::from_iter(nodes_of(&instance).into_iter().map(|node| state.node_name(node))).join(", ");
        ctx.warn(format!(
            "The restored disks will be only on {nodes}. When another server is up, run 'cardume disk add-replica \
             {name} NODE'"
        ))
        .await?;
    }
    let staging = (is_mirrored && old.is_some()).then(|| InstanceId(ctx.new_uuid()));
    Ok(Plan {
        backup,
        instance,
        files,
        old,
        cloud_init,
        has_secrets,
        rule_sets,
        staging,
        absent,
        asserted_off,
        prefilled: Vec::new(),
    })
}

/// Chooses the backup, and logs what restoring it destroys.
async fn choose(ctx: &Context, op: &BackupRestore) -> Result<BackupEntry, Halt> {
    let (_, all) = repository::list(ctx, &op.target).await?;
    // The backup that the user has seen stays the choice, even if a newer one has been made since.
    let confirmed = confirmation::confirmed(ctx)?.unwrap_or_default();
    let seen = Vec::from_iter(all.iter().filter(|backup| confirmed.contains(&backup.id)).cloned());
    let (state, selection) = (ctx.state(), super::selection(op));
    let backup =
        selection.choose(&state, &op.target, seen).or_else(|_| selection.choose(&state, &op.target, all.clone()))?;
    confirmation::announce(ctx, &preview::of_restore(&state, op, &backup, &all)).await?;
    for warning in preview::restore_warnings(&state, op, &backup, &all) {
        ctx.warn(warning).await?;
    }
    Ok(backup)
}

/// Refuses to start a guest beside the one that has its addresses. The NICs get others, but only cloud-init is known to
/// take them over; a guest with a static address would disturb the one that serves.
fn check_addresses_unused(state: &State, saved: &Instance, request: &InstanceCreate) -> Result<(), Failure> {
    let name = &request.instance_name;
    let shares_address = |theirs: &Nic| {
        let mut nics = saved.nics.iter().zip(&request.nics);
        nics.any(|(old, new)| theirs.mac == old.mac || theirs.ip == old.ip && old.ip.is_some() && new.ip != old.ip)
    };
    let mut others = state.instances.values().filter(|other| other.name != *name && other.want == AdminState::Up);
    let Some(other) = others.find(|other| other.nics.iter().any(shares_address)) else { return Ok(()) };
    Err(wrong_state(format!(
        "Instance '{}' has the addresses of this backup, and the restored guest may use its IP address too. Nothing was \
         changed; add --no-nics, or omit --start and start '{name}' yourself if its guest uses DHCP",
        other.name
    )))
}

/// Returns the file of each disk, after checking that the backup has them all.
pub fn files_of(saved: &Instance, backup: &BackupEntry) -> Result<Vec<String>, Failure> {
    let file = |(index, disk): (usize, &Disk)| {
        let name = file_name(index, disk);
        match backup.disks.iter().any(|it| it.name == name && Some(it.size) == disk.size_mib.checked_mul(1 << 20)) {
            true => Ok(name),
            false => {
                Err(wrong_state(format!("The {} lacks {name} of {} MiB", repository::describe(backup), disk.size_mib)))
            }
        }
    };
    saved.disks.iter().enumerate().map(file).collect()
}

/// Builds a disk like each of `saved` on the nodes of `instance`. The replicas on those that are `away` are deferred.
fn new_disks(
    ctx: &Context,
    op: &BackupRestore,
    instance: &Instance,
    saved: &Instance,
    away: &BTreeSet<NodeId>,
) -> Result<Vec<Disk>, Failure> {
    let (state, template, nodes) = (ctx.state(), instance.disk_template, nodes_of(instance));
    let vg = instance.disks.iter().find(|disk| disk.pool.is_implicit()).and_then(|disk| disk.volume_group.clone());
    let like = |(index, disk): (usize, &Disk)| {
        // It may have been moved since the backup. An earlier restore has changed its ID.
        let same = instance.disks.iter().find(|current| current.id == disk.id);
        let alike =
            instance.disks.get(index).filter(|current| (current.role, current.size_mib) == (disk.role, disk.size_mib));
        let current = same.or(alike).unwrap_or(disk);
        let pool = op.pool.clone().or_else(|| Some(pools::inherited(&state, template, &nodes, current)?.name.clone()));
        let request = DiskRequest { vg: vg.clone().filter(|_| pool.is_none()), pool, ..disk_request(disk) };
        Ok(Disk { role: disk.role, ..new_disk(ctx, &state, template, &nodes, &request)? })
    };
    let mut disks = saved.disks.iter().enumerate().map(like).collect::<Result<Vec<Disk>, Failure>>()?;
    deferred::mark(&mut disks, away);
    Ok(disks)
}

/// Returns the request that would create the saved instance in this cluster, and warns of what differs.
async fn request(
    ctx: &Context,
    op: &BackupRestore,
    name: &str,
    manifest: &Manifest,
) -> Result<(InstanceCreate, Identity), Halt> {
    let origin = Origin::Backup { beparams: &manifest.beparams, networks: &manifest.cluster.networks };
    let (state, saved) = (ctx.state(), SavedInstance { instance: &manifest.instance, origin });
    let given = InstanceCreate {
        pnode: op.pnode.clone(),
        snode: op.snode.clone(),
        disk_template: op.disk_template,
        start: op.start,
        ignore_ipolicy: op.ignore_ipolicy,
        ..InstanceCreate::blank(name)
    };
    let mut planned = saved.plan(&state, given, op.no_nics.then(Vec::new))?;
    if op.pool.is_some() {
        planned.request.disks.iter_mut().for_each(|disk| disk.pool.clone_from(&op.pool));
    }
    planned.warn(ctx).await?;
    Ok((planned.request, saved.identity(&state, name)))
}

/// Leaves out what the instance has already, which need not be an allowed path.
fn without_current_hvparams(request: &InstanceCreate, old: Option<&Instance>) -> InstanceCreate {
    let mut changed = request.clone();
    changed.hvparams.retain(|name, value| old.is_none_or(|old| old.hvparams.get(name) != Some(value)));
    changed
}

/// Returns an existing instance as it is after the restore. It keeps its identity, its disk template, and its nodes as
/// long as one of them is up.
async fn replacement(
    ctx: &Context,
    op: &BackupRestore,
    old: &Instance,
    request: &InstanceCreate,
    saved: &Instance,
    absent: &BTreeSet<NodeId>,
    purpose: Purpose,
) -> Result<Instance, Halt> {
    let (state, name) = (ctx.state(), &old.name);
    if op.disk_template.is_some() {
        return Err(wrong_input(format!("Instance '{name}' exists, and keeps its disk template")).into());
    }
    if saved.hypervisor != old.hypervisor || saved.disks.is_empty() == old.disk_template.has_disks() {
        return Err(wrong_state(format!(
            "Instance '{name}' has another hypervisor than its backup, or only one of them has disks. Nothing was \
             changed; restore it under another name"
        ))
        .into());
    }
    let (primary, secondaries) = nodes::in_place(&state, old, request, absent)?;
    if secondaries.is_empty() {
        nodes::check_alone(&state, old.disk_template, primary)?;
    }
    let placed = Instance { primary, secondaries, ..old.clone() };
    check_online(&state, &placed)?;
    let refused = |error: params::ParamError| wrong_input(error.to_string());
    let hvparams =
        params::check(params::hypervisor(&old.hypervisor).unwrap_or(&[]), &request.hvparams).map_err(refused)?;
    let grown = |(disk, saved): (&Disk, &Disk)| Disk { size_mib: saved.size_mib, ..disk.clone() };
    let disks = match purpose {
        Purpose::Restore | Purpose::NewCopy => new_disks(ctx, op, &placed, saved, absent)?,
        Purpose::UpdatedCopy => old.disks.iter().zip(&saved.disks).map(grown).collect(),
    };
    // What was noted since the backup may be the very reason for the restore.
    let notes = if purpose == Purpose::Restore && !old.notes.is_empty() {
        old.notes.clone()
    } else {
        crate::ops::instance::notes::checked(request.notes.as_deref().unwrap_or_default())?
    };
    let new = Instance {
        os: saved.os.clone(),
        beparams: params::check(params::BACKEND, &request.beparams).map_err(refused)?,
        hvparams,
        osparams: request.osparams.clone(),
        disks,
        nics: plan_nics(ctx, &state, &request.nics)?,
        tags: if purpose == Purpose::Restore { &old.tags | &request.tags } else { request.tags.clone() },
        notes,
        ..placed
    };
    create::check_memory_bounds(&state.filled_beparams(&new.beparams))?;
    let changed =
        without_current_hvparams(&InstanceCreate { hvparams: new.hvparams.clone(), ..request.clone() }, Some(old));
    paths::check_creation(ctx, &changed, &old.hypervisor).await?;
    if !op.ignore_ipolicy {
        policy::check(&state, Some(old), &new)?;
    }
    // Catches what the state machine would reject only after the guest was stopped.
    let mut stopped = State::clone(&state);
    stopped.instances.insert(old.id, Instance { owner: None, run: None, ..old.clone() });
    let (template, disks, secondaries) = (new.disk_template, new.disks.clone(), new.secondaries.clone());
    let storage = Some(NewStorage { template, disks, primary: Some(primary), secondaries });
    let change = Box::new(InstanceChange { storage, ..change(old, &new) });
    preview_command(ctx, &stopped, Command::ModifyInstance { instance: old.id, change }).map_err(Failure::from)?;
    // An update needs neither space for new disks nor the secondary nodes.
    if purpose == Purpose::UpdatedCopy {
        return Ok(new);
    }
    create::check_nodes(ctx, &state, &new, false).await?;
    let spec = Box::new(spec(&state, &new, &Params::new(), &Params::new()));
    for node in deferred::nodes_with_storage(&new) {
        ctx.call(node, calls::CheckInstance { spec: spec.clone(), install: false, force_variant: true }).await?;
    }
    deferred::warn(ctx, &new).await?;
    Ok(new)
}
