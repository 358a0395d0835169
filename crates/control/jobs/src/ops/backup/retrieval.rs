//! `OP_BACKUP_MOUNT`, `OP_BACKUP_ATTACH` and their reversals, for getting single files back. Only the node knows what it
//! serves, so these change nothing in the replicated state.

use std::time::Duration;

use model::{NodeId, RunId, State, capabilities};
use protocol::Failure;
use protocol::agent::calls;
use protocol::backups::{BackupEntry, short_id};
use protocol::op::replies::{AttachedBackup, MountedBackup, UnmountedBackup};
use protocol::op::{BackupAttach, BackupDetach, BackupMount, BackupUnmount};

use super::repository::{self, Selection};
use crate::context::{Context, Halt, HaltExt};
use crate::ops::instance::{check_online, current_run, find};
use crate::ops::{find_node, wrong_input, wrong_state};

/// Timeout for a node to open a backup, and for a guest to release the disks of another.
const OPEN_TIMEOUT: Duration = Duration::from_secs(600);

fn node_name(state: &State, node: NodeId) -> String {
    state.nodes.get(&node).map(|node| node.name.clone()).unwrap_or_default()
}

pub async fn mount(ctx: &Context, op: BackupMount) -> Result<MountedBackup, Halt> {
    let selection = Selection {
        instance_name: Some(&op.instance_name),
        at: op.at,
        backup_id: op.backup_id.as_deref(),
        cluster: None,
    };
    let (node, backup) = ctx
        .step("check", || async {
            let servers = ctx.state().backup_nodes();
            let node = match &op.node_name {
                None => *servers.first().ok_or_else(|| wrong_state("No server is up"))?,
                Some(name) => Some(find_node(&ctx.state(), name)?)
                    .filter(|node| servers.contains(node))
                    .ok_or_else(|| wrong_state(format!("Node '{name}' is a witness or is down; choose a server")))?,
            };
            Ok((node, find_with_disks(ctx, &op.target, &selection).await?))
        })
        .await?;
    let call = calls::MountBackup { repository: repository::of(ctx, &op.target)?, backup: backup.id.clone() };
    let paths = ctx.step("mount", || ctx.call(node, call).timeout(OPEN_TIMEOUT)).await?;
    let (node, id) = (node_name(&ctx.state(), node), short_id(&backup.id));
    let what = repository::describe(&backup);
    ctx.log(format!("The {what} is readable on {node} until 'cardume backup unmount {id}':")).await?;
    for path in &paths {
        ctx.log(format!("  {path}")).await?;
    }
    Ok(MountedBackup { backup, node, paths })
}

pub async fn unmount(ctx: &Context, op: BackupUnmount) -> Result<Vec<UnmountedBackup>, Halt> {
    op.backup_id.as_deref().map_or(Ok(()), protocol::backups::check_id)?;
    let call = calls::UnmountBackups { prefix: op.backup_id.unwrap_or_default() };
    let mut unmounted = Vec::new();
    for node in ctx.step("check", || async { Ok(ctx.state().backup_nodes()) }).await? {
        let name = node_name(&ctx.state(), node);
        for id in ctx.step(&format!("unmount-{node}"), || ctx.call(node, call.clone())).await? {
            ctx.log(format!("Backup {} is unmounted from {name}", short_id(&id))).await?;
            unmounted.push(UnmountedBackup { node: name.clone(), backup: id });
        }
    }
    if unmounted.is_empty() {
        ctx.log(if call.prefix.is_empty() { "No backup is mounted" } else { "That backup is not mounted" }).await?;
    }
    Ok(unmounted)
}

/// Returns the name of the instance that gets the disks.
pub fn recipient(state: &State, op: &BackupAttach) -> String {
    let own = || state.find_instance(&op.instance_name).map_or(&op.instance_name, |instance| &instance.name).clone();
    op.to_instance.clone().unwrap_or_else(own)
}

pub async fn attach(ctx: &Context, op: BackupAttach) -> Result<AttachedBackup, Halt> {
    let selection = Selection {
        instance_name: Some(&op.instance_name),
        at: op.at,
        backup_id: op.backup_id.as_deref(),
        cluster: None,
    };
    let name = &recipient(&ctx.state(), &op);
    let ((node, run), backup) = ctx
        .step("check", || async {
            let state = ctx.state();
            let instance = find(&state, name)?;
            if !capabilities::hypervisor(&instance.hypervisor).hotplug {
                let text = format!("Instance '{name}' does not use the hypervisor kvm; use 'cardume backup mount'");
                return Err(wrong_input(text).into());
            }
            let stopped =
                || wrong_state(format!("Instance '{name}' is not running; start it, or use 'cardume backup mount'"));
            let guest = running(&state, name)?.ok_or_else(stopped)?;
            let backup = find_with_disks(ctx, &op.target, &selection).await?;
            if op.to_instance.is_none() && op.backup_id.is_none() && backup.instance_id != instance.id {
                return Err(wrong_input(format!(
                    "The {} is not of '{name}'. Nothing was attached; name the instance that may read it with --to",
                    repository::describe(&backup)
                ))
                .into());
            }
            Ok((guest, backup))
        })
        .await?;
    let disks = backup.guest_disks();
    let serials: Vec<_> = (0..disks.len()).map(|index| format!("backup{index}")).collect();
    let repository = repository::of(ctx, &op.target)?;
    let call = calls::AttachBackup { repository, backup: backup.id.clone(), disks, run };
    let attached = ctx.step("attach", || ctx.call(node, call).timeout(OPEN_TIMEOUT)).await;
    attached.reword(|why| format!("Cannot attach the backup to '{name}': {why}. The guest keeps running"))?;
    ctx.log(format!(
        "The {} is attached to {name} read-only, with the serial number(s) {}. Run 'cardume backup detach {name}' before \
         the guest reboots or migrates",
        repository::describe(&backup),
        serials.join(", ")
    ))
    .await?;
    Ok(AttachedBackup { backup, serials })
}

pub async fn detach(ctx: &Context, BackupDetach { instance_name: name }: BackupDetach) -> Result<(), Halt> {
    let detached = match ctx.step("check", || async { Ok(running(&ctx.state(), &name)?) }).await? {
        Some((node, run)) => {
            ctx.step("detach", || ctx.call(node, calls::DetachBackup { run }).timeout(OPEN_TIMEOUT)).await
        }
        None => Ok(false),
    };
    let advice = "Unmount its file systems in the guest, and try again";
    let was_attached = detached.reword(|why| format!("Cannot detach the backup from '{name}': {why}. {advice}"))?;
    let what = if was_attached { "The backup is detached from" } else { "No backup is attached to" };
    ctx.log(format!("{what} {name}")).await
}

/// Returns the node and the run of an instance that has one.
fn running(state: &State, name: &str) -> Result<Option<(NodeId, RunId)>, Failure> {
    let instance = find(state, name)?;
    check_online(state, instance)?;
    Ok(instance.owner.map(|owner| owner.node).zip(current_run(state, instance)))
}

async fn find_with_disks(ctx: &Context, target: &str, selection: &Selection<'_>) -> Result<BackupEntry, Halt> {
    let backup = repository::find(ctx, target, selection).await?;
    if backup.guest_disks().is_empty() {
        return Err(wrong_state(format!("The {} has no disks", repository::describe(&backup))).into());
    }
    Ok(backup)
}
