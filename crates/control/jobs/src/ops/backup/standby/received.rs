//! Fits the configuration in another cluster's backup to a standby copy. Whoever has the target's key can have written
//! it, so it gets the checks of a creation through the remote API.

use std::collections::{BTreeMap, BTreeSet};

use model::network::POOL;
use model::rules::{MAX_WAIT_S, Rule};
use model::standby::{Connection, Content, CopySettings};
use model::{Disk, Instance, Nic, NodeId, ParamValue, State, params};
use protocol::Failure;
use protocol::backups::BackupEntry;
use protocol::op::BackupRestore;
use protocol::standby::has_lost_undo;
use serde::{Deserialize, Serialize};

use super::{networks, pairing};
use crate::context::{Context, Halt};
use crate::ops::backup::manifest::Manifest;
use crate::ops::backup::repository;
use crate::ops::backup::restore::nodes;
use crate::ops::backup::restore::plan::{self, Plan, Purpose};
use crate::ops::snapshot::has_snapshots;
use crate::ops::{wrong_input, wrong_state};

/// Maximum number of entries in a map of networks.
const MAX_MAPPINGS: usize = 32;
/// Maximum length of the name of another cluster's network.
const MAX_NAME_LENGTH: usize = 255;
/// Maximum size of what a copy's record keeps of a backup, in bytes of JSON.
const MAX_CONTENT_SIZE: usize = 16 << 10;

pub type NetworkMap = BTreeMap<String, String>;

/// The recorded plan for bringing a backup into a copy.
#[derive(Serialize, Deserialize)]
pub struct Received {
    pub op: BackupRestore,
    pub plan: Plan,
    pub content: Box<Content>,
    /// Whether the copy's disks are overwritten, instead of replaced.
    pub keeps_disks: bool,
}

pub async fn check(
    ctx: &Context,
    mut op: BackupRestore,
    backup: &BackupEntry,
    settings: &CopySettings,
) -> Result<Received, Halt> {
    let mut manifest = Manifest::read(ctx, &op.target, &backup.id).await?;
    let (map, mut content) = (&settings.networks, Box::new(content_of(backup, &manifest)));
    if settings.with_networks {
        content.services = networks::services_of(&manifest);
        networks::add_networks(ctx, &manifest, map).await?;
    }
    let state = ctx.state();
    let (saved, old) = (&mut manifest.instance, state.instances.get(&backup.instance_id));
    if saved.id != backup.instance_id
        || state.is_canary(saved.id)
        || model::limits::json_size(&content) > MAX_CONTENT_SIZE
    {
        return Err(
            wrong_state(format!("The configuration in the {} is not valid", repository::describe(backup))).into()
        );
    }
    saved.name.clone_from(&op.instance_name);
    let held = state.sites.copies.get(&saved.id).and_then(|copy| copy.content.as_ref());
    for nic in &mut saved.nics {
        let there = &content.connections[&nic.mac];
        if nic.network.is_none() {
            // The default bridge of this cluster may lead to quite another network.
            let here = state.filled_nicparams(&nic.params);
            let effective = params::fill(params::NIC, &[&manifest.cluster.nicparams, &nic.params]);
            nic.params.extend(effective.into_iter().filter(|(name, value)| here.get(name) != Some(value)));
        }
        // A NIC stays as it is here until the source changes it. So an instance that returns needs no reverse map.
        let is_unchanged = held.and_then(|held| held.connections.get(&nic.mac)).is_none_or(|before| before == there);
        if let Some(here) =
            old.and_then(|old| old.nics.iter().find(|here| here.mac == nic.mac)).filter(|_| is_unchanged)
        {
            nic.clone_from(here);
        }
        if let Some(to) = map.get(&there.to) {
            connect(ctx, nic, to).await?;
        } else if nic.network.is_some_and(|id| !state.networks.contains_key(&id))
            && state.network_by_name(&there.to).is_none()
        {
            let (name, network) = (&op.instance_name, there.to.escape_debug());
            return Err(wrong_state(format!(
                "Instance '{name}' is in the network '{network}', which this cluster lacks. Nothing was changed; add \
                 that network, or run 'cardume standby add {name}' with --with-networks or --map {network}=NETWORK"
            ))
            .into());
        }
    }
    replace_usb_devices(ctx, &state, old, saved).await?;
    if old.is_none() && !saved.disks.is_empty() {
        let mut enabled = state.cluster.iter().flat_map(|cluster| cluster.disk_templates.iter().copied());
        op.disk_template = op.disk_template.or_else(|| enabled.find(|template| template.capabilities().snapshots));
    }
    let pairs =
        old.zip(held).map(|(old, held)| pairing::pair(&old.disks, &held.disks, &saved.disks)).unwrap_or_default();
    // Overwriting fetches all of a disk that has changed its position, which is still better than a refusal.
    let prefers_new = pairs.iter().any(|(old, new)| old != new) && check_no_snapshots(&state, saved).is_ok();
    let keeps_disks = !prefers_new && old.is_some_and(|old| can_be_overwritten(&state, old, saved));
    let (absent, purpose) = if keeps_disks {
        (BTreeSet::new(), Purpose::UpdatedCopy)
    } else {
        check_no_snapshots(&state, saved)?;
        (nodes::absent(ctx).await?, Purpose::NewCopy)
    };
    let mut plan = plan::fit(ctx, &op, backup.clone(), manifest, absent, purpose).await?;
    for nic in &mut plan.instance.nics {
        let same = old.and_then(|old| old.nics.iter().find(|here| here.mac == nic.mac));
        nic.uuid = same.map_or(nic.uuid, |here| here.uuid);
    }
    if !keeps_disks && old.is_some_and(|old| is_readable_on(&state, old, plan.instance.primary)) {
        plan.prefilled = pairs;
    }
    Ok(Received { op, plan, content, keeps_disks })
}

/// A device at the other site must not stop the updates. Unless root has allowed it here, the copy keeps the devices that
/// it has, which after a handover are those of this site.
async fn replace_usb_devices(
    ctx: &Context,
    state: &State,
    old: Option<&Instance>,
    saved: &mut Instance,
) -> Result<(), Halt> {
    let (name, allowed) = (model::hv_key!(usb_devices), &state.allowed_paths);
    let own = old.and_then(|old| old.hvparams.get(name));
    let wanted = params::HvParams::decode(&saved.hvparams).usb_devices;
    let unlisted = wanted.iter().find(|device| !allowed.is_unrestricted() && !allowed.contains_usb(**device));
    if let Some(device) = unlisted.filter(|_| own != saved.hvparams.get(name)) {
        ctx.warn(format!(
            "The copy lacks its source's USB devices. After 'cardume allowed-path add USB={device}', it gets them with \
             the next newer backup; after a promotion, set usb_devices yourself"
        ))
        .await?;
    }
    if unlisted.is_some() || !saved.hvparams.contains_key(name) {
        saved.hvparams.remove(name);
        saved.hvparams.extend(own.map(|devices| (name.to_owned(), devices.clone())));
    }
    Ok(())
}

fn is_readable_on(state: &State, old: &Instance, node: NodeId) -> bool {
    old.primary == node
        && !has_lost_undo(state, old.id)
        && old.mirrors().all(|mirror| mirror.is_member_on(node) && !mirror.is_in_doubt())
}

fn can_be_overwritten(state: &State, old: &Instance, saved: &Instance) -> bool {
    let fits = |(here, there): (&Disk, &Disk)| {
        here.access == there.access && here.identity == there.identity && pairing::fits(here, there)
    };
    has_snapshots(old)
        && !has_lost_undo(state, old.id)
        && old.disks.len() == saved.disks.len()
        && old.disks.iter().zip(&saved.disks).all(fits)
}

/// New disks would delete the snapshots from the time when the instance ran here, and no update asks anybody.
fn check_no_snapshots(state: &State, instance: &Instance) -> Result<(), Failure> {
    let undo = state.sites.copies.get(&instance.id).and_then(|copy| copy.undo);
    if state.snapshots_of(instance.id).iter().all(|snapshot| snapshot.given_up.is_some() || Some(snapshot.id) == undo) {
        return Ok(());
    }
    Err(wrong_state(format!(
        "The standby copy '{0}' needs new disks, and would lose its snapshots. Nothing was changed; remove those that \
         'cardume snapshot list {0}' shows",
        instance.name
    )))
}

fn content_of(backup: &BackupEntry, Manifest { instance, cluster, .. }: &Manifest) -> Content {
    let connection = |nic: &Nic| {
        let filled = params::fill(params::NIC, &[&cluster.nicparams, &nic.params]);
        let network = nic.network.and_then(|id| cluster.networks.get(&id)).map(|network| network.name.clone());
        let to = network.or_else(|| filled.get("link").map(ToString::to_string)).unwrap_or_default();
        (nic.mac.clone(), Connection { to, vlan: filled.get("vlan").map(ToString::to_string), ip: nic.ip.clone() })
    };
    let rules =
        cluster.placement.rules.iter().filter(|(tag, rule)| instance.tags.contains(*tag) && !rule.after.is_empty());
    let bounded = |rule: &Rule| Rule { delay_s: rule.delay_s.min(MAX_WAIT_S), ..rule.clone() };
    Content {
        backup: backup.id.clone(),
        time: backup.time,
        made_by: backup.cluster_id.unwrap_or_default(),
        note: backup.site,
        start_order: rules.map(|(tag, rule)| (tag.clone(), bounded(rule))).collect(),
        connections: instance.nics.iter().map(connection).collect(),
        disks: instance.disks.iter().map(|disk| disk.id).collect(),
        services: BTreeMap::new(),
    }
}

pub fn check_map(state: &State, map: &NetworkMap) -> Result<(), Failure> {
    if map.len() > MAX_MAPPINGS || map.keys().any(|there| !(1..=MAX_NAME_LENGTH).contains(&there.len())) {
        let text = format!("A map has at most {MAX_MAPPINGS} networks, with names of 1 to {MAX_NAME_LENGTH} bytes");
        return Err(wrong_input(text));
    }
    let is_interface =
        |name: &str| (1..=15).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/');
    match map.values().find(|here| state.network_by_name(here).is_none() && !is_interface(here)) {
        Some(here) => Err(wrong_input(format!(
            "'{}' is no network of this cluster, and no name of a bridge",
            here.escape_debug()
        ))),
        None => Ok(()),
    }
}

/// Returns a copy's NICs with `map` applied to the networks that they have at the source.
pub async fn mapped_nics(
    ctx: &Context,
    instance: &Instance,
    content: &Content,
    map: &NetworkMap,
) -> Result<Vec<Nic>, Halt> {
    let mut nics = instance.nics.clone();
    for nic in &mut nics {
        if let Some(to) = content.connections.get(&nic.mac).and_then(|there| map.get(&there.to)) {
            connect(ctx, nic, to).await?;
        }
    }
    Ok(nics)
}

/// Connects a NIC to this cluster's network of a name, or else to the bridge of that name.
async fn connect(ctx: &Context, nic: &mut Nic, to: &str) -> Result<(), Halt> {
    let state = ctx.state();
    let Some((id, network)) = state.network_by_name(to) else {
        nic.network = None;
        nic.params.extend(
            [("mode", "bridged"), ("link", to)].map(|(name, value)| (name.into(), ParamValue::Text(value.into()))),
        );
        return Ok(());
    };
    nic.network = Some(id);
    nic.params.clear();
    if let Some(why) = nic.ip.as_deref().and_then(|ip| network.unusable_reason(ip)) {
        nic.ip = network.subnet.map(|_| POOL.to_owned());
        ctx.warn(format!("{why}, so the NIC does not keep it. A guest without DHCP may still use it")).await?;
    }
    Ok(())
}
