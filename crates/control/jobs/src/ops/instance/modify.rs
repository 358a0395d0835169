//! `OP_INSTANCE_SET_PARAMS`: changes to an instance's configuration and disks. Most take effect at its next start.

use std::collections::BTreeMap;
use std::time::Duration;

use model::params::{self, ParamDef};
use model::private_params::{OsScope, REDACTED};
use model::{
    AdminState, Command, ErrorReason, Instance, InstanceChange, InstanceId, Nic, ParamValue, Params, Provision, State,
};
use protocol::agent::{Device, calls};
use protocol::op::replies::Modified;
use protocol::op::{InstanceSetParams, ListAction, NicChange};
use protocol::{ErrorCode, Failure, FailureExt};
use serde::{Deserialize, Serialize};

use super::create::{check_memory_bounds, warn_of_tiny_memory};
use super::nics::{checked_ip, checked_mac, is_no_ip, nic_network, nic_params, plan_nics};
use super::{addresses, cloud_init, current_run, devices, find, find_id, hotplug};
use crate::CallError;
use crate::context::{Context, Halt};
use crate::ops::common::spec::spec;
use crate::ops::common::swap::{self, swap};
use crate::ops::common::{ft, policy, private};
use crate::ops::disk::{disk_list, state_disks};
use crate::ops::{wrong_input, wrong_state};

/// Timeout for a node's validation of a change.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

type Changes = BTreeMap<String, Option<ParamValue>>;

pub async fn set_params(ctx: &Context, op: InstanceSetParams) -> Result<Modified, Halt> {
    if let Some(template) = op.disk_template {
        return crate::ops::disk::convert::convert(ctx, &op, template).await;
    }
    let (plan, plugged, mut summary) = ctx.step("check", || plan(ctx, &op)).await?;
    let nics = match &plan {
        Plan::Configuration { change, .. } => change.nics.as_deref(),
        Plan::Disks(plan) => plan.change.nics.as_deref(),
    };
    let cloud_init = cloud_init::plan_change(ctx, &op, nics).await?;
    if let Some(memory_mib) = op.runtime_mem {
        ctx.step("balloon", || balloon(ctx, &op.instance_name, memory_mib)).await?;
    }
    let instance = match plan {
        Plan::Configuration { instance, change } => {
            ctx.commit("modify", vec![Command::ModifyInstance { instance, change }]).await?;
            instance
        }
        Plan::Disks(plan) => swap(ctx, &plan).await.map(|()| plan.id)?,
    };
    private::commit(ctx, OsScope::Instance(instance), op.osparams_private).await?;
    if let Some(command) = cloud_init {
        ctx.commit("set-cloud-init", vec![command]).await?;
    }
    let is_enabled = ctx.state().cluster.as_ref().is_some_and(|cluster| cluster.user_shutdown);
    if !is_enabled && op.hvparams.contains_key(model::hv_key!(user_shutdown)) {
        ctx.warn("user_shutdown has no effect until 'cardume cluster modify --user-shutdown=yes'").await?;
    }
    if [model::hv_key!(ft), model::hv_key!(ft_written)].iter().any(|key| op.hvparams.contains_key(*key)) {
        log_protection(ctx, instance).await?;
    }
    if !plugged.is_empty() {
        let done = ctx.step("hotplug", || hotplug::sync_devices(ctx, instance, plugged)).await?;
        summary.push(("hotplug".into(), if done { "done" } else { "failed" }.into()));
    }
    Ok(Modified(summary))
}

/// Logs what a change of `ft` means for a running guest.
async fn log_protection(ctx: &Context, id: InstanceId) -> Result<(), Halt> {
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    if current_run(&state, instance).is_none() {
        return Ok(());
    }
    let name = &instance.name;
    if !state.has_ft(instance) {
        return ctx.log(format!(" - INFO: ft=off takes effect at once: a takeover now boots '{name}'")).await;
    }
    if state.ft.standby(id).is_none()
        && let Err(why) = state.ft_backup(instance)
    {
        return ctx.warn(format!("Instance '{name}' can't be protected yet: {why}")).await;
    }
    ctx.log(format!(" - INFO: ft=on takes effect at once; 'cardume instance info {name}' shows when it is protected"))
        .await
}

/// Rejects a configuration that one of the instance's nodes could not start, which would otherwise show only at a
/// takeover.
async fn check_on_nodes(ctx: &Context, state: &State, next: &Instance) -> Result<(), Halt> {
    let spec = Box::new(spec(state, next, &Params::new(), &Params::new()));
    for node in crate::ops::nodes_of(next) {
        if state.nodes.get(&node).is_some_and(|node| !node.offline && !node.dead) {
            let check = calls::CheckInstance { spec: spec.clone(), install: false, force_variant: true };
            match ctx.call(node, check).timeout(CHECK_TIMEOUT).once().raw_reply().await {
                Ok(_) => {}
                Err(CallError::Failed(failure)) => return Err(failure.into()),
                Err(CallError::Deposed) => return Err(Halt::Interrupted),
                Err(CallError::Unreachable(why)) => {
                    ctx.warn(format!("Node '{}' could not check the change: {why}", state.node_name(node))).await?
                }
            }
        }
    }
    Ok(())
}

/// Sets the balloon target of a running guest.
async fn balloon(ctx: &Context, name: &str, memory_mib: u64) -> Result<(), Halt> {
    let state = ctx.state();
    let instance = find(&state, name)?;
    let facts = crate::ops::common::target::facts(ctx, &state, instance.primary).await?;
    let Some(live) = facts.instances.iter().find(|live| Some(live.run) == instance.run) else {
        return Err(wrong_state(format!("Instance '{name}' is not running, so it has no memory to change")).into());
    };
    let (more, free) = (memory_mib.saturating_sub(live.memory_now_mib()), facts.memory_free_mib);
    if more > free {
        let node = state.node_name(instance.primary);
        let text =
            format!("Not enough memory on node {node} for instance {name}: needed {more} MiB, available {free} MiB");
        return Err(Failure::refused(ErrorCode::InsufficientResources, text)
            .because(ErrorReason::NotEnoughMemory)
            .into());
    }
    let change = size_change(live.memory_now_mib(), memory_mib);
    ctx.log(format!(" - INFO: Ballooning the guest of '{name}' {change}")).await?;
    let call = calls::Balloon { hypervisor: instance.hypervisor.clone(), run: live.run, memory_mib };
    ctx.call(instance.primary, call).await
}

/// Validates the runtime memory size against the new configuration.
fn check_running(state: &State, next: &Instance, op: &InstanceSetParams) -> Result<(), Failure> {
    let name = &next.name;
    let filled = state.filled_beparams(&next.beparams);
    let [least, most] =
        ["minmem", "maxmem"].map(|bound| filled.get(bound).and_then(ParamValue::as_int).map_or(0, i64::unsigned_abs));
    match op.runtime_mem {
        Some(mib) if !(least..=most).contains(&mib) => Err(wrong_input(format!(
            "Instance '{name}' must have between {least} and {most} MiB of memory; '-B minmem=…,maxmem=…' changes these bounds"
        ))),
        _ => Ok(()),
    }
}

/// The recorded plan of a modification.
#[derive(Serialize, Deserialize)]
enum Plan {
    /// Only the configuration changes.
    Configuration { instance: InstanceId, change: Box<InstanceChange> },
    /// Disks change too.
    Disks(Box<swap::Plan>),
}

impl Plan {
    fn command(&self) -> Command {
        match self {
            Self::Configuration { instance, change } => {
                Command::ModifyInstance { instance: *instance, change: change.clone() }
            }
            Self::Disks(plan) => plan.command(),
        }
    }
}

/// Returns what a modification has yet to commit of its plan, if its checks have ended.
pub fn uncommitted(ctx: &Context) -> Option<Vec<Command>> {
    let (plan, ..) = ctx.recorded::<(Plan, Vec<Device>, Vec<(String, String)>)>("check").ok()??;
    Some(if ctx.is_done("modify") || ctx.is_done("swap") { Vec::new() } else { vec![plan.command()] })
}

/// Returns the plan, the devices to hot-plug, and the summary of changes.
async fn plan(ctx: &Context, op: &InstanceSetParams) -> Result<(Plan, Vec<Device>, Vec<(String, String)>), Halt> {
    let state = ctx.state();
    let instance = find(&state, &op.instance_name)?;
    let op = &super::cdroms::with_boot_order(&state, instance, super::usb::as_hvparam(&state, instance, op)?);
    let mut summary = Vec::new();
    let hvdefs = params::hypervisor(&instance.hypervisor).unwrap_or(&[]);
    let hvparams = checked(hvdefs, &op.hvparams).at("hvparams")?;
    let beparams = checked(params::BACKEND, &op.beparams).at("beparams")?;
    let mut after = instance.beparams.clone();
    overlay(&mut after, &beparams);
    check_memory_bounds(&state.filled_beparams(&after))?;
    let mut next = Instance { beparams: after, ..instance.clone() };
    overlay(&mut next.hvparams, &hvparams);
    check_running(&state, &next, op)?;
    if hvparams.contains_key(model::hv_key!(guest_os)) {
        ctx.warn("guest_os selects a guest's devices only when the instance is created. Now it changes nothing but the default of chipset").await?;
    }
    if beparams.contains_key("maxmem") {
        warn_of_tiny_memory(ctx, &state, &next).await?;
        warn_of_huge_memory(ctx, &state, &next).await?;
    }
    summary.extend(op.runtime_mem.map(|mib| ("runtime_memory".to_owned(), mib.to_string())));
    for (prefix, changes) in [("hv", &op.hvparams), ("be", &op.beparams), ("os", &op.osparams)] {
        summary.extend(describe_changes(prefix, changes));
    }
    let mut change = InstanceChange { hvparams, beparams, osparams: op.osparams.clone(), ..InstanceChange::default() };
    next.os = op.os_name.clone().unwrap_or(next.os);
    overlay(&mut next.osparams, &op.osparams);
    private::check(&state, &OsScope::Instance(next.id), &next.osparams, &op.osparams_private)?;
    for (name, value) in &op.osparams_private {
        summary.push((format!("os_private/{name}"), if value.is_some() { REDACTED } else { "default" }.into()));
    }
    summary.extend(op.cloud_init.iter().flat_map(cloud_init::describe));
    // Removing a parameter needs no validation.
    let sets = op.osparams.values().any(Option::is_some) || op.osparams_private.values().any(Option::is_some);
    if op.os_name.is_some() || !next.os.is_empty() && sets {
        private::check_os(ctx, &next, &op.osparams_private, op.force_variant || op.os_name.is_none()).await?;
    }
    if let Some(os) = &op.os_name {
        change.os = Some(os.clone());
        summary.push(("os".into(), os.clone()));
    }
    super::notes::check_revision(instance, op.notes_revision.as_deref())?;
    if let Some(typed) = &op.notes {
        let notes = super::notes::checked(typed)?;
        summary.push(("notes".into(), if notes.is_empty() { "removed" } else { "changed" }.into()));
        change.notes = Some(notes);
    }
    if !op.nics.is_empty() {
        let mut nics = instance.nics.clone();
        for request in &op.nics {
            let before = nics.clone();
            change_nic(ctx, &state, &mut nics, request, &mut summary).at("nics")?;
            let has_none_now = |old: &&Nic| nics.iter().any(|new| new.uuid == old.uuid && new.ip.is_none());
            let dropped = before.iter().filter(has_none_now).find_map(|old| old.ip.as_deref());
            if let Some(ip) = dropped.filter(|_| request.nic.ip.is_none()) {
                ctx.warn(format!("The NIC gives up {ip}, because a private network shares no address with another"))
                    .await?;
            }
        }
        next.nics.clone_from(&nics);
        change.nics = Some(nics);
    }
    let disks = match op.disks.is_empty() && state_disks::missing(&state, &next)?.is_empty() {
        true => None,
        false => Some(disk_list::plan(ctx, &state, instance, &next.hvparams, op, &mut summary).await?),
    };
    if let Some(plan) = &disks {
        next.disks.clone_from(&plan.storage.disks);
    }
    devices::check_names(Some(instance), &next)?;
    let mode = op.hvparams.get(model::hv_key!(ft_written)).and_then(Option::as_ref);
    ft::check_mode(&state, &instance.hypervisor, mode)?;
    ft::check_change(ctx, (&state, instance), (&state, &next)).await?;
    let adds = op.nics.iter().any(|nic| nic.action != ListAction::Remove)
        || op.disks.iter().any(|disk| disk.action != ListAction::Remove);
    if adds || !op.hvparams.is_empty() || op.beparams.contains_key("vcpus") {
        check_on_nodes(ctx, &state, &next).await?;
    }
    if op.hvparams.contains_key(model::hv_key!(smbios_uuid))
        || op.hvparams.contains_key(model::hv_key!(disk_type))
        || op.disks.iter().any(|change| !change.disk.identity.is_empty())
    {
        super::identity::warn_of_conflicts(ctx, &state, &next).await?;
    }
    if !op.ignore_ipolicy {
        policy::check(&state, Some(instance), &next)?;
    }
    match op.offline {
        Some(true) if current_run(&state, instance).is_some() => {
            return Err(wrong_state(format!(
                "Instance '{}' is running, stop it before it is marked offline",
                instance.name
            ))
            .into());
        }
        Some(true) => change.want = Some(AdminState::Offline),
        Some(false) if instance.want != AdminState::Up && current_run(&state, instance).is_none() => {
            change.want = Some(AdminState::Down)
        }
        Some(false) if summary.is_empty() => {
            return Err(wrong_state(format!("Instance '{}' is not marked offline", instance.name)).into());
        }
        _ => {}
    }
    if let Some(want) = change.want {
        summary.push(("admin_state".into(), want.as_str().into()));
    }
    if let Some(node) = &op.remote_node {
        return Err(wrong_input(format!(
            "A secondary node ('{node}') can be given only with a disk template that needs one; 'cardume instance replace-disks -n \
             {node} {}' changes that of a mirrored instance",
            instance.name
        ))
        .into());
    }
    if summary.is_empty() {
        return Err(wrong_input("No changes submitted").into());
    }
    debug_assert_eq!(instance.provision, Provision::Ready);
    let mut plan = match disks {
        Some(plan) => {
            Plan::Disks(Box::new(swap::Plan { change: InstanceChange { under: plan.change.under, ..change }, ..plan }))
        }
        None => Plan::Configuration { instance: instance.id, change: Box::new(change) },
    };
    // Catch a rejection before the guest loses a disk or memory.
    crate::ops::preview_command(ctx, &state, plan.command()).map_err(|rejection| {
        match super::nics::parameter_at_fault(&state, &next, &rejection) {
            // The request lists changes, so the NIC's index does not apply.
            Some(_) => Failure::from(rejection).at("nics"),
            None => rejection.into(),
        }
    })?;
    let change = match &mut plan {
        Plan::Disks(plan) => &mut plan.change,
        Plan::Configuration { change, .. } => change,
    };
    if let Some(nics) = &mut change.nics {
        addresses::check(ctx, &state, &mut next, &instance.nics, !op.no_ip_check).await?;
        nics.clone_from(&next.nics);
    }
    log_memory_change(ctx, &state, instance, &next).await?;
    let is_hot = op.hotplug != Some(false) && current_run(&state, instance).is_some();
    if !is_hot {
        return Ok((plan, Vec::new(), summary));
    }
    let cdroms = super::cdroms::changes(ctx, &state, &next, |name| op.hvparams.contains_key(name)).await?;
    let limits = hotplug::rate_limits(|name| op.hvparams.contains_key(name));
    Ok((plan, [limits, hotplug::differences(&state, instance, &next), cdroms].concat(), summary))
}

/// Logs the old and new memory size, which shows a forgotten unit.
async fn log_memory_change(ctx: &Context, state: &State, old: &Instance, new: &Instance) -> Result<(), Halt> {
    let (name, old, new) = (&old.name, state.memory_mib(old), state.memory_mib(new));
    if old == new {
        return Ok(());
    }
    ctx.log(format!(" - INFO: Changing the memory of instance '{name}' {}", size_change(old, new))).await
}

/// Describes a change of size. A size is in GiB only if that is exact.
pub fn size_change(old_mib: u64, new_mib: u64) -> String {
    let size = |mib: u64| if mib.is_multiple_of(1024) { format!("{} GiB", mib / 1024) } else { format!("{mib} MiB") };
    format!("from {} to {}", size(old_mib), size(new_mib))
}

/// Describes parameter changes for the opcode's result.
pub fn describe_changes(prefix: &str, changes: &Changes) -> Vec<(String, String)> {
    let describe =
        |value: &Option<ParamValue>| value.as_ref().map_or_else(|| "default".to_owned(), ToString::to_string);
    changes.iter().map(|(name, value)| (format!("{prefix}/{name}"), describe(value))).collect()
}

/// Validates parameter changes. `memory` stands for both `minmem` and `maxmem`.
pub fn checked(defs: &[ParamDef], changes: &Changes) -> Result<Changes, Failure> {
    let given: Params =
        changes.iter().filter_map(|(name, value)| value.clone().map(|value| (name.clone(), value))).collect();
    let refused = |error: params::ParamError| wrong_input(error.to_string());
    let mut all: Changes =
        params::check(defs, &given).map_err(refused)?.into_iter().map(|(name, value)| (name, Some(value))).collect();
    for name in changes.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| name.as_str()) {
        let names: &[&str] = if name == "memory" { &["maxmem", "minmem"] } else { &[name] };
        for name in names {
            if !defs.iter().any(|def| def.name == *name) {
                return Err(refused(params::ParamError::unknown(defs, name)));
            }
            all.insert((*name).to_owned(), None);
        }
    }
    Ok(all)
}

pub fn overlay(params: &mut Params, changes: &Changes) {
    for (name, value) in changes {
        match value {
            Some(value) => params.insert(name.clone(), value.clone()),
            None => params.remove(name),
        };
    }
}

/// Resolves an index into a list of `count` devices; −1 means the end of the list.
pub fn resolve_index(action: ListAction, index: i32, count: usize, kind: &str) -> Result<usize, Failure> {
    let limit = if action == ListAction::Add { count + 1 } else { count };
    let index = match index {
        -1 => limit.saturating_sub(1),
        index => usize::try_from(index).map_err(|_| wrong_input(format!("Invalid {kind} index {index}")))?,
    };
    if index >= limit {
        return Err(wrong_input(format!("There is no {kind} {index}, the instance has {count}")));
    }
    Ok(index)
}

fn change_nic(
    ctx: &Context,
    state: &State,
    nics: &mut Vec<Nic>,
    request: &NicChange,
    summary: &mut Vec<(String, String)>,
) -> Result<(), Failure> {
    let index = devices::position(nics, request.action, &request.index)?;
    match request.action {
        ListAction::Add => {
            let new = plan_nics(ctx, state, std::slice::from_ref(&request.nic))?;
            for nic in new {
                summary.push((format!("nic.{index}"), format!("add:mac={}", nic.mac)));
                nics.insert(index, nic);
            }
        }
        ListAction::Remove => {
            nics.remove(index);
            summary.push((format!("nic.{index}"), "remove".into()));
        }
        ListAction::Modify => {
            let nic = &mut nics[index];
            if let Some(name) = &request.nic.network {
                let old = std::mem::replace(&mut nic.network, nic_network(state, &request.nic)?);
                // A private network shares no address with any other.
                let mut both = [old, nic.network].into_iter().filter_map(|id| state.networks.get(&id?));
                if old != nic.network && both.any(|it| it.is_private()) {
                    nic.ip = None;
                }
                if nic.network.is_some() {
                    nic.params.retain(|name, _| name == "vlan");
                }
                summary.push((format!("nic.network/{index}"), name.clone()));
            }
            if let Some(mac) = &request.nic.mac {
                nic.mac = checked_mac(mac)?;
                summary.push((format!("nic.mac/{index}"), nic.mac.clone()));
            }
            match request.nic.ip.as_deref() {
                None => {}
                Some(ip) if is_no_ip(ip) => {
                    nic.ip = None;
                    summary.push((format!("nic.ip/{index}"), "None".into()));
                }
                Some(ip) => {
                    nic.ip = Some(checked_ip(ip)?);
                    summary.push((format!("nic.ip/{index}"), ip.to_owned()));
                }
            }
            if let Some(name) = &request.nic.name {
                nic.name = devices::given_name(Some(name));
                summary.push((format!("nic.name/{index}"), name.clone()));
            }
            for (name, value) in nic_params(&request.nic)? {
                summary.push((format!("nic.{name}/{index}"), value.to_string()));
                nic.params.insert(name, value);
            }
        }
    }
    Ok(())
}

/// Warns if an instance gets more memory than its primary node could give it even without other guests.
async fn warn_of_huge_memory(ctx: &Context, state: &State, instance: &Instance) -> Result<(), Halt> {
    let limit =
        ctx.world().hosts().get(&instance.primary).and_then(|host| host.memory.limit_mib(state, instance.primary));
    let mib = state.memory_mib(instance);
    let Some(limit) = limit.filter(|limit| mib > *limit) else { return Ok(()) };
    let (name, node) = (&instance.name, state.node_name(instance.primary));
    ctx.warn(format!(
        "Instance '{name}' can't start on {node} with {mib} MiB of memory: that node has {limit} MiB for guests"
    ))
    .await
}
