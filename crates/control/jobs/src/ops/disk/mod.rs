//! Growing, activating and deactivating an instance's disks.

pub mod compare;
pub mod convert;
pub mod disk_list;
pub mod recreate;
pub mod replicas;
pub mod state_disks;

use std::time::Duration;

use model::capabilities::StorageKind;
use model::{Command, Instance, InstanceId, JobStatus, NodeId, RunId, State};
use protocol::agent::calls;
use protocol::op::replies::ActiveDisk;
use protocol::op::{InstanceActivateDisks, InstanceDeactivateDisks, InstanceGrowDisk};
use protocol::{Failure, FailureExt};
use serde::{Deserialize, Serialize};

use crate::context::{Context, Halt, HaltExt};
use crate::ops::common::attachment::{self, check_not_running};
use crate::ops::common::mirrors::{self, commit_on_newest, holders, wait_for_sync};
use crate::ops::common::policy;
use crate::ops::common::pools::check_disk_space;
use crate::ops::common::spec::disks;
use crate::ops::instance::modify::size_change;
use crate::ops::instance::{check_online, current_run, find, find_id, is_running};
use crate::ops::{dry_run, wrong_input, wrong_state};

/// Timeout for notifying a guest of a disk's new size.
const RESIZE_NOTIFY_TIMEOUT: Duration = Duration::from_secs(150);

/// Fails if any of `nodes` is marked offline.
pub fn check_nodes_online(state: &State, nodes: &[NodeId], instance: &Instance, doing: &str) -> Result<(), Failure> {
    match nodes.iter().filter_map(|node| state.nodes.get(node)).find(|node| node.offline) {
        Some(node) => {
            Err(wrong_state(format!("Cannot {doing} instance '{}': node '{}' is offline", instance.name, node.name)))
        }
        None => Ok(()),
    }
}

/// Grows a disk on every node, then records the new size in the replicated state.
pub async fn grow(ctx: &Context, op: InstanceGrowDisk) -> Result<(), Halt> {
    let (id, size_mib) = ctx.step("check", || check_growth(ctx, &op)).await?;
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    let refs = disks(&state, instance);
    let disk = refs.get(op.disk).ok_or_else(|| no_disk(instance, op.disk))?;
    crate::ops::common::volumes::grow(ctx, &holders(instance, &disk.disk), disk, size_mib).await?;
    commit_on_newest(ctx, "grow", |state| {
        let instance = find_id(state, id)?;
        let disk = instance.disks.get(op.disk).ok_or_else(|| no_disk(instance, op.disk))?;
        let ver = disk.mirror.as_ref().map(|mirror| mirror.ver).unwrap_or_default();
        Ok(vec![Command::Grow { disk: disk.id, ver, size_mib }])
    })
    .await?;
    let name = &op.instance_name;
    match ctx.step("show", || notify_resize(ctx, id, op.disk)).await? {
        ResizeVisibility::NotRunning => {}
        ResizeVisibility::Guest => {
            ctx.log(format!(" - INFO: The guest of '{name}' sees the new size of disk {}", op.disk)).await?
        }
        ResizeVisibility::Later(why) => {
            ctx.warn(format!(
                "The guest of '{name}' sees the new size of disk {} only after 'cardume instance reboot {name}': {why}",
                op.disk
            ))
            .await?;
        }
    }
    Ok(())
}

/// Whether the guest has seen a disk's new size.
#[derive(Serialize, Deserialize)]
enum ResizeVisibility {
    /// The instance does not run.
    #[serde(rename = "Nobody")]
    NotRunning,
    /// The guest sees it now.
    Guest,
    /// The guest sees it only after a restart, for this reason.
    Later(String),
}

async fn notify_resize(ctx: &Context, id: InstanceId, index: usize) -> Result<ResizeVisibility, Halt> {
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    let Some(run) = current_run(&state, instance) else { return Ok(ResizeVisibility::NotRunning) };
    if !is_running(ctx, instance, run).await? {
        return Ok(ResizeVisibility::NotRunning);
    }
    let disk = disks(&state, instance).into_iter().nth(index).ok_or_else(|| no_disk(instance, index))?;
    let call = calls::NotifyResize { hypervisor: instance.hypervisor.clone(), run, disk };
    match ctx.call(instance.primary, call).timeout(RESIZE_NOTIFY_TIMEOUT).await.caught()? {
        Ok(_) => Ok(ResizeVisibility::Guest),
        Err(failure) => Ok(ResizeVisibility::Later(failure.text)),
    }
}

fn no_disk(instance: &Instance, index: usize) -> Failure {
    wrong_input(format!("There is no disk {index}, instance '{}' has {}", instance.name, instance.disks.len()))
}

/// A logical volume is zeroed only after it has grown, and until then it has the data of removed instances.
fn check_growth_is_hidden(state: &State, instance: &Instance) -> Result<(), Failure> {
    let is_seen = model::capabilities::hypervisor(&instance.hypervisor).follows_device_size
        && instance.disk_template.is_stored_in(StorageKind::Volumes)
        && !instance.disk_template.is_mirrored();
    if !is_seen || current_run(state, instance).is_none() {
        return Ok(());
    }
    let name = &instance.name;
    Err(wrong_state(format!(
        "The guest of '{name}' could read the new space before it is zeroed, and so the data of removed instances. \
         Nothing was changed; stop it first with 'cardume instance shutdown {name}'"
    )))
}

/// Validates the request. Returns the instance and the new size in MiB.
async fn check_growth(ctx: &Context, op: &InstanceGrowDisk) -> Result<(InstanceId, u64), Halt> {
    let state = ctx.state();
    let instance = find(&state, &op.instance_name)?;
    let disk = instance.disks.get(op.disk).ok_or_else(|| no_disk(instance, op.disk))?;
    state_disks::check_modifiable(instance, op.disk)?;
    if op.uuid.as_ref().is_some_and(|uuid| !uuid.eq_ignore_ascii_case(&disk.id.to_string())) {
        return Err(wrong_state(format!(
            "Disk {} of instance '{}' is not the expected one: its UUID is {}. Nothing was changed; look at the \
             instance's disks again",
            op.disk, instance.name, disk.id
        ))
        .into());
    }
    let old = disk.size_mib;
    let new = match op.absolute {
        true => op.amount,
        false => old
            .checked_add(op.amount)
            .ok_or_else(|| wrong_input(format!("A disk can't be {} MiB larger", op.amount)))?,
    };
    if new < old {
        let text = format!("Requested size ({new} MiB) is smaller than current disk size ({old} MiB)");
        return Err(wrong_state(text).at("amount").into());
    }
    if new == old {
        return Err(wrong_input(format!("Disk {} has {old} MiB already", op.disk)).at("amount").into());
    }
    check_growth_is_hidden(&state, instance)?;
    let nodes = holders(instance, disk);
    check_nodes_online(&state, &nodes, instance, "grow a disk of")?;
    if instance.disks[op.disk].pools().count() > 1 {
        return Err(wrong_state("The disk's move to another pool is unfinished; see 'cardume status'").into());
    }
    // Only the node knows how much a failed growth has already added to a `plain` volume.
    let is_checked_by_node = instance.disk_template.is_stored_in(StorageKind::Volumes);
    for node in nodes {
        let facts = mirrors::facts(ctx, &state, node).await?;
        if ctx.is_dry_run() || !is_checked_by_node {
            check_disk_space(
                &state,
                node,
                &facts,
                instance.disk_template,
                &[(instance.disks[op.disk].pool, new - old)],
            )?;
        }
    }
    let mut next = instance.clone();
    next.disks[op.disk].size_mib = new;
    if !op.ignore_ipolicy {
        policy::check(&state, Some(instance), &next).at("amount")?;
    }
    let ver = disk.mirror.as_ref().map(|mirror| mirror.ver).unwrap_or_default();
    dry_run::check_commands(ctx, vec![Command::Grow { disk: disk.id, ver, size_mib: new }])?;
    super::project::check_quota(ctx, &state, instance, Command::Grow { disk: disk.id, ver, size_mib: new })?;
    ctx.log(format!("Growing disk {} of instance '{}' {}", op.disk, instance.name, size_change(old, new))).await?;
    Ok((instance.id, new))
}

/// Attaches the disks of a stopped instance on its primary node.
pub async fn activate(ctx: &Context, op: InstanceActivateDisks) -> Result<Vec<ActiveDisk>, Halt> {
    let (id, old) = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, &op.instance_name)?;
            check_online(&state, instance)?;
            if op.resync_only && instance.mirrors().any(model::Mirror::is_in_doubt) {
                return Err(wrong_state("It is not certain which replica is right; see 'cardume status'").into());
            }
            let old = check_not_running(ctx, instance, "activate disks").await?;
            // Don't grant ownership to an unreachable node.
            mirrors::facts(ctx, &state, instance.primary).await?;
            Ok((instance.id, old))
        })
        .await?;
    let state = ctx.state();
    let instance = find_id(&state, id)?;
    let mirrored = instance.disk_template.is_mirrored();
    let run = match (instance.disk_template.fences_writers(), old) {
        (false, _) => None,
        (true, Some(run)) => Some(run),
        (true, None) => Some(attachment::own(ctx, "own", id).await?),
    };
    let attached: Result<Vec<String>, Failure> =
        ctx.step("attach", || async { attachment::attach(ctx, id, run).await.caught() }).await?;
    let paths = match attached {
        Ok(paths) => paths,
        Err(failure) => {
            // Keep an attachment that existed before this job.
            if old.is_none() {
                detach_and_disown(ctx, id, run, true).await?;
            }
            return Err(failure.into());
        }
    };
    // Nobody may write to the disks of a standby copy, so they do not stay active.
    if op.resync_only || state.sites.is_copy(id) {
        let failure = ctx.step("resync", || resync_while_unneeded(ctx, instance)).await?;
        if old.is_none() {
            detach_and_disown(ctx, id, run, true).await?;
        }
        return failure.map_or(Ok(Vec::new()), |failure| Err(failure.into()));
    }
    if op.wait_for_sync && mirrored {
        wait_for_sync(ctx, id, &mirrors::nodes_of(instance)).await?;
    }
    let node = state.node_name(instance.primary);
    let names =
        paths.into_iter().enumerate().map(|(index, path)| ActiveDisk(node.clone(), format!("disk/{index}"), path));
    Ok(names.collect())
}

/// Waits for the resync, but not while a job waits that may need the instance. The bitmaps keep the progress.
async fn resync_while_unneeded(ctx: &Context, instance: &Instance) -> Result<Option<Failure>, Halt> {
    // A backup waits for the instance's lock while it counts as running.
    let may_wait = |job: &model::Job| {
        job.status != JobStatus::Running || job.ops.iter().any(|op| op.input["instance_name"] == *instance.name)
    };
    let is_needed =
        |state: &State| state.jobs.values().any(|job| job.id != ctx.job() && !job.status.is_final() && may_wait(job));
    let synced = mirrors::wait_for_sync_unless(ctx, instance.id, &mirrors::nodes_of(instance), is_needed).await;
    Ok(synced.caught()?.err())
}

/// Detaches the disks from the host and disowns them.
async fn detach_and_disown(ctx: &Context, id: InstanceId, run: Option<RunId>, force: bool) -> Result<(), Halt> {
    if ctx.is_done("disown") {
        return Ok(());
    }
    attachment::detach(ctx, id, run, force).await?;
    let disown = run.and_then(|run| attachment::disown(ctx, id, run));
    ctx.commit("disown", disown.into_iter().collect()).await.map(drop)
}

/// Reverses [`activate`].
pub async fn deactivate(ctx: &Context, op: InstanceDeactivateDisks) -> Result<(), Halt> {
    let (id, run) = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, &op.instance_name)?;
            check_online(&state, instance)?;
            Ok((instance.id, check_not_running(ctx, instance, "shutdown disks").await?))
        })
        .await?;
    if run.is_some() || !find_id(&ctx.state(), id)?.disk_template.fences_writers() {
        detach_and_disown(ctx, id, run, op.force).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use model::DiskTemplate::{Drbd, File, Plain};
    use model::testing::{INSTANCE, mirrored};

    use super::*;

    #[test]
    fn a_plain_disk_does_not_grow_under_a_running_xen_guest() {
        let state = mirrored("cc", 2);
        for (hypervisor, disk_template, is_running, may_grow) in [
            ("xen-pvm", Plain, true, false),
            ("xen-hvm", Plain, true, false),
            ("xen-pvm", Plain, false, true),
            ("xen-pvm", Drbd, true, true),
            ("xen-pvm", File, true, true),
            ("kvm", Plain, true, true),
        ] {
            let old = state.instances[&INSTANCE].clone();
            let (owner, run) = (state.live(old.primary), is_running.then_some(RunId(1)));
            let instance = Instance { hypervisor: hypervisor.into(), disk_template, owner, run, ..old };
            assert_eq!(check_growth_is_hidden(&state, &instance).is_ok(), may_grow, "{hypervisor} {disk_template}");
        }
    }
}
