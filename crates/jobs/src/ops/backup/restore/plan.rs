//! The checks of `OP_BACKUP_RESTORE`, which fit a backup's configuration to this cluster.

use std::collections::BTreeMap;

use model::cloud_init::{CloudInit, decode_user_data};
use model::network::POOL;
use model::{
    AdminState, Command, Disk, DiskTemplate, Instance, InstanceChange, NewStorage, Nic, ParamValue, Params, State,
    image, params,
};
use protocol::agent::calls;
use protocol::backups::BackupEntry;
use protocol::op::{BackupRestore, CreateMode, DiskRequest, InstanceCreate, NicRequest};
use protocol::{ErrorCode, Failure};
use serde::{Deserialize, Serialize};

use crate::context::{Context, Halt};
use crate::ops::backup::manifest::{Manifest, file_name};
use crate::ops::backup::repository::{self, Selection};
use crate::ops::cluster::paths;
use crate::ops::common::mirrors::nodes_of;
use crate::ops::common::policy;
use crate::ops::common::spec::spec;
use crate::ops::instance::create::{self, new_disk};
use crate::ops::instance::nics::plan_nics;
use crate::ops::instance::{check_online, find};
use crate::ops::{preview_command, wrong_input, wrong_state};

/// The recorded plan. It is complete, so that a replay creates the same disks, and has no secrets.
#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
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
}

impl Plan {
    /// Returns the change from the old configuration to the restored one, except for the disks.
    pub fn change(&self) -> InstanceChange {
        self.old.as_ref().map(|old| change(old, &self.instance)).unwrap_or_default()
    }
}

fn change(old: &Instance, new: &Instance) -> InstanceChange {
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
        ..InstanceChange::default()
    }
}

pub(super) async fn check(ctx: &Context, op: &BackupRestore) -> Result<Plan, Halt> {
    let name = op.new_name.as_ref().unwrap_or(&op.instance_name);
    create::check_name(name)?;
    if !op.replace && ctx.state().instance_by_name(name).is_some() {
        let text =
            format!("Instance '{name}' exists. Nothing was changed; set 'replace', or restore under another name");
        return Err(Failure::refused(ErrorCode::AlreadyExists, text).into());
    }
    let selection = Selection { instance_name: Some(&op.instance_name), at: op.at, backup_id: op.backup_id.as_deref() };
    let backup = repository::find(ctx, &op.target, &selection).await?;
    let manifest = Manifest::read(ctx, &op.target, &backup.id).await?;
    let (state, saved) = (ctx.state(), &manifest.instance);
    let files = files_of(saved, &backup)?;
    let old = state.instance_by_name(name).map(|_| find(&state, name).cloned()).transpose()?;
    let request = request(ctx, op, name, &manifest).await?;
    // A restored instance is the same machine; a copy under another name is a new one.
    let is_same = saved.name == *name || old.as_ref().is_some_and(|old| old.id == saved.id);
    let mut instance = match &old {
        Some(old) => replacement(ctx, op, old, &request, saved).await?,
        None => {
            let mut new = create::plan::check(ctx, &request).await?;
            new.disks = new_disks(ctx, &state, &new, saved);
            if is_same && !state.instances.contains_key(&saved.id) && !state.is_canary(saved.id) {
                new.id = saved.id;
            }
            new
        }
    };
    if op.start && instance.want != AdminState::Offline {
        instance.want = AdminState::Up;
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
    Ok(Plan { backup, instance, files, old, cloud_init, has_secrets })
}

/// Returns the file of each disk, after checking that the backup has them all.
fn files_of(saved: &Instance, backup: &BackupEntry) -> Result<Vec<String>, Failure> {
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

/// Builds a disk like each of `saved` on the nodes of `instance`.
fn new_disks(ctx: &Context, state: &State, instance: &Instance, saved: &Instance) -> Vec<Disk> {
    let (nodes, vg) = (nodes_of(instance), instance.disks.first().and_then(|disk| disk.volume_group.clone()));
    let like = |disk: &Disk| {
        let request = DiskRequest { vg: vg.clone(), ..disk_request(disk) };
        Disk { role: disk.role, ..new_disk(ctx, state, instance.disk_template, &nodes, &request) }
    };
    saved.disks.iter().map(like).collect()
}

fn disk_request(disk: &Disk) -> DiskRequest {
    DiskRequest { size: disk.size_mib, mode: disk.access, name: disk.name.clone(), ..DiskRequest::default() }
}

/// Returns the request that would create the saved instance in this cluster, and warns of what differs.
async fn request(ctx: &Context, op: &BackupRestore, name: &str, manifest: &Manifest) -> Result<InstanceCreate, Halt> {
    let (state, saved) = (ctx.state(), &manifest.instance);
    let mut hvparams = saved.hvparams.clone();
    for drive in image::CDROMS {
        let cd = saved.hvparams.get(drive).and_then(ParamValue::as_text).and_then(image::referenced);
        if let Some(cd) = cd.filter(|cd| state.cdrom_image(cd).is_err()) {
            ctx.warn(format!("The library has no image '{cd}', so its CD drive is left empty")).await?;
            hvparams.remove(drive);
        }
    }
    // The guest keeps its memory and vCPUs where this cluster's defaults differ.
    let here = state.filled_beparams(&saved.beparams);
    let mut beparams = saved.beparams.clone();
    beparams.extend(manifest.beparams.clone().into_iter().filter(|(name, value)| here.get(name) != Some(value)));
    let mut nics = Vec::new();
    for nic in saved.nics.iter().filter(|_| !op.no_nics) {
        nics.push(nic_request(ctx, op, name, manifest, nic).await?);
    }
    Ok(InstanceCreate {
        instance_name: name.to_owned(),
        pnode: op.pnode.clone(),
        snode: op.snode.clone(),
        group_name: None,
        disk_template: op.disk_template.or(Some(saved.disk_template)),
        disks: saved.guest_disks().map(disk_request).collect(),
        cdrom: None,
        nics,
        os_type: Some(saved.os.clone()),
        force_variant: true,
        osparams: saved.osparams.clone(),
        osparams_private: Default::default(),
        osparams_secret: Default::default(),
        cloud_init: None,
        hypervisor: Some(saved.hypervisor.clone()),
        hvparams,
        beparams,
        start: op.start,
        no_install: true,
        ip_check: false,
        name_check: false,
        // A copy must not join the schedules and takeover priorities of its original unasked.
        tags: if name == op.instance_name { saved.tags.clone() } else { Default::default() },
        mode: CreateMode::Import,
        src_node: None,
        src_path: None,
        ignore_ipolicy: op.ignore_ipolicy,
    })
}

/// Returns the request for a saved NIC. Its addresses are kept unless another instance has them.
async fn nic_request(
    ctx: &Context,
    op: &BackupRestore,
    name: &str,
    manifest: &Manifest,
    nic: &Nic,
) -> Result<NicRequest, Halt> {
    let state = ctx.state();
    let network = match nic.network {
        None => None,
        Some(id) => {
            let saved = manifest.cluster.networks.get(&id).map_or("", |network| &network.name);
            let found = state.networks.get(&id).map(|network| (id, network)).or(state.network_by_name(saved));
            Some(found.ok_or_else(|| {
                wrong_state(format!(
                    "The instance was in the network '{saved}', which this cluster lacks. Nothing was changed; add it, \
                     run 'cardume backup restore-config --target {}', or use --no-nics",
                    op.target
                ))
            })?)
        }
    };
    let others = || state.instances.values().filter(|it| it.name != name).flat_map(|it| &it.nics);
    let is_separate = |other: &Nic| other.network.zip(network).is_some_and(|(theirs, (ours, _))| theirs != ours);
    let mut ip = nic.ip.clone();
    let is_claimed = nic.ipv4().is_some_and(|ip| state.check_unclaimed(ip, network.map(|(id, _)| id)).is_err());
    if let Some(taken) =
        ip.take_if(|ip| is_claimed || others().any(|it| it.ip.as_ref() == Some(ip) && !is_separate(it)))
    {
        ip = network.and_then(|(_, network)| network.subnet).map(|_| POOL.to_owned());
        let instead = if ip.is_some() { "one from the pool" } else { "none" };
        ctx.warn(format!("The IP address {taken} is in use, so the NIC gets {instead}. The guest may still use it"))
            .await?;
    }
    let is_mac_free = others().all(|other| other.mac != nic.mac);
    if !is_mac_free {
        ctx.log(format!(" - INFO: The MAC address {} is in use, so the NIC gets a new one", nic.mac)).await?;
    }
    let param = |name: &str| nic.params.get(name).map(ToString::to_string);
    Ok(NicRequest {
        mac: is_mac_free.then(|| nic.mac.clone()),
        ip,
        mode: param("mode").filter(|_| network.is_none()),
        link: param("link").filter(|_| network.is_none()),
        vlan: param("vlan"),
        network: network.map(|(_, network)| network.name.clone()),
        name: nic.name.clone(),
    })
}

/// Returns an existing instance as it is after the restore. It keeps its identity, its nodes and its disk template.
async fn replacement(
    ctx: &Context,
    op: &BackupRestore,
    old: &Instance,
    request: &InstanceCreate,
    saved: &Instance,
) -> Result<Instance, Halt> {
    let (state, name) = (ctx.state(), &old.name);
    if op.pnode.is_some() || op.snode.is_some() || op.disk_template.is_some() {
        return Err(wrong_input(format!("Instance '{name}' exists, and keeps its nodes and its disk template")).into());
    }
    if saved.hypervisor != old.hypervisor || saved.disks.is_empty() != (old.disk_template == DiskTemplate::Diskless) {
        return Err(wrong_state(format!(
            "Instance '{name}' has another hypervisor than its backup, or only one of them has disks. Nothing was \
             changed; restore it under another name"
        ))
        .into());
    }
    check_online(&state, old)?;
    let refused = |error: params::ParamError| wrong_input(error.to_string());
    let hvparams =
        params::check(params::hypervisor(&old.hypervisor).unwrap_or(&[]), &request.hvparams).map_err(refused)?;
    let new = Instance {
        os: saved.os.clone(),
        beparams: params::check(params::BACKEND, &request.beparams).map_err(refused)?,
        hvparams,
        osparams: request.osparams.clone(),
        disks: new_disks(ctx, &state, old, saved),
        nics: plan_nics(ctx, &state, &request.nics)?,
        tags: &old.tags | &request.tags,
        ..old.clone()
    };
    create::check_memory_bounds(&state.filled_beparams(&new.beparams))?;
    let mut changed = InstanceCreate { hvparams: new.hvparams.clone(), ..request.clone() };
    changed.hvparams.retain(|name, value| old.hvparams.get(name) != Some(value));
    paths::check_creation(ctx, &changed, &old.hypervisor).await?;
    if !op.ignore_ipolicy {
        policy::check(&state, Some(old), &new)?;
    }
    // Catches what the state machine would reject only after the guest was stopped.
    let mut stopped = State::clone(&state);
    stopped.instances.insert(old.id, Instance { owner: None, run: None, ..old.clone() });
    let (template, disks, secondaries) = (new.disk_template, new.disks.clone(), new.secondaries.clone());
    let storage = Some(NewStorage { template, disks, primary: None, secondaries });
    let change = Box::new(InstanceChange { storage, ..change(old, &new) });
    preview_command(ctx, &stopped, Command::ModifyInstance { instance: old.id, change }).map_err(Failure::from)?;
    create::check_nodes(ctx, &state, &new, false).await?;
    let spec = Box::new(spec(&state, &new, &Params::new(), &Params::new()));
    for node in nodes_of(&new) {
        ctx.call(node, calls::CheckInstance { spec: spec.clone(), install: false, force_variant: true }).await?;
    }
    Ok(new)
}
