//! Formatting a server's drives, and replacing a failed member of its arrays.
//!
//! The step `choose` decides what may be erased, and records the drives as the node has listed them. The node erases
//! only a drive that is still so, which also holds when a new master repeats the call.

use std::time::Duration;

use model::pool::{Pool, PoolChange, PoolStorage};
use model::{Command, NodeId, PoolId, State, Uuid};
use protocol::Failure;
use protocol::agent::calls;
use protocol::drives::{BACKUP_LABEL, Drive, POOL_LABEL, find};
use protocol::op::replies::Formatted;
use protocol::op::{DriveFormat, DriveReplace, PoolRebuild};
use serde::{Deserialize, Serialize};

use super::{find_node, pool, preview_command, wrong_input, wrong_state};
use crate::context::{Context, Halt};

/// The directories of the pools that a format adds are in here.
const POOLS_DIRECTORY: &str = "/srv/cardume";
/// In bytes.
const MIN_SIZE: u64 = 1 << 30;
const PLAN_TIMEOUT: Duration = Duration::from_secs(90);
/// The work takes seconds, and does not grow with the drive.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Serialize, Deserialize)]
struct Plan {
    node: NodeId,
    drives: Vec<Drive>,
    file_system: Uuid,
    /// The pool as it will be, and whether it is new.
    pool: Option<(Pool, bool)>,
}

pub async fn format(ctx: &Context, op: DriveFormat) -> Result<Formatted, Halt> {
    let Plan { node, drives, file_system: uuid, pool } = ctx.step("choose", || choose(ctx, &op)).await?;
    let label = if pool.is_some() { POOL_LABEL } else { BACKUP_LABEL };
    let write = || async {
        for drive in &drives {
            ctx.log(format!("Formatting {drive}")).await?;
        }
        let call = calls::FormatDrives { drives: drives.clone(), file_system: uuid, label: label.into() };
        ctx.call(node, call).timeout(WRITE_TIMEOUT).await
    };
    ctx.step("format", write).await?;
    let Some((pool, is_new)) = pool else {
        let node = &op.node_name;
        ctx.log(format!("Add it with 'cardume backup target add --key-file FILE --node {node} NAME UUID={uuid}'"))
            .await?;
        return Ok(Formatted { uuid, jobs: Vec::new() });
    };

    pool::prepare(ctx, &pool, &[node]).await?;
    let change = if is_new { PoolChange::Add(pool.clone()) } else { PoolChange::Modify(pool.clone()) };
    ctx.commit("pool", vec![Command::Pool(change)]).await?;
    ctx.log(format!("Node '{}' has the pool '{}' on it", op.node_name, pool.name)).await?;
    if is_new {
        return Ok(Formatted { uuid, jobs: Vec::new() });
    }
    let rebuilt = pool::rebuild::run(ctx, PoolRebuild { pool_name: pool.name, node_name: op.node_name }).await?;
    Ok(Formatted { uuid, jobs: rebuilt.jobs })
}

async fn choose(ctx: &Context, op: &DriveFormat) -> Result<Plan, Halt> {
    if op.pool.is_some() == op.backup {
        return Err(wrong_input("Give either --pool or --backup").at("pool").into());
    }
    let (state, file_system) = (ctx.state(), ctx.new_uuid());
    let node = find_node(&state, &op.node_name)?;
    if state.nodes.get(&node).is_none_or(|node| !node.vm_capable) {
        return Err(wrong_input(format!("Node '{}' holds no disks and no backups", op.node_name)).into());
    }
    let mut pool = None;
    if let Some(name) = &op.pool {
        pool = Some(with_drive(ctx, &state, name, node, file_system).await?);
    }

    let listed = ctx.call(node, calls::ListDrives).await?.drives;
    let mut drives: Vec<Drive> = Vec::new();
    for (parameter, typed) in [("drive", Some(&op.drive)), ("second_drive", op.second_drive.as_ref())] {
        let Some(typed) = typed else { continue };
        let refused = |text: String| wrong_input(text).at(parameter);
        let advice = |why| refused(format!("{why}. See 'cardume drive list {}'", op.node_name));
        let drive = find(&listed, typed).map_err(advice)?;
        if drives.contains(drive) {
            return Err(refused("A pair needs two different drives".into()).into());
        }
        if drive.size < MIN_SIZE {
            return Err(refused(format!("{drive} is smaller than 1 GiB")).into());
        }
        drives.push(drive.clone());
    }
    check_erasable(&drives, &op.erase)?;
    Ok(Plan { node, drives, file_system, pool })
}

/// Returns a pool in which a node has this file system, and whether the pool is new.
async fn with_drive(
    ctx: &Context,
    state: &State,
    name: &str,
    node: NodeId,
    file_system: Uuid,
) -> Result<(Pool, bool), Halt> {
    let old = state.all_pools().into_iter().find(|pool| pool.name.eq_ignore_ascii_case(name));
    if let Some(old) = &old {
        if old.mount_point().is_none() {
            let text = format!("Pool '{}' is not a directory on a drive of its own. Choose another name", old.name);
            return Err(wrong_input(text).at("pool").into());
        }
        pool::refuse_if_usable(ctx, old, node).await?;
    }
    let is_new = old.is_none();
    let mut pool = old.unwrap_or_else(|| new_pool(state, name, PoolId(ctx.new_uuid())));
    pool.excluded.remove(&node);
    pool.drives.insert(state.node_name(node), file_system);
    let change = if is_new { PoolChange::Add(pool.clone()) } else { PoolChange::Modify(pool.clone()) };
    preview_command(ctx, state, Command::Pool(change)).map_err(|rejection| Failure::from(rejection).at("pool"))?;
    Ok((pool, is_new))
}

/// Returns a pool that no server has yet.
fn new_pool(state: &State, name: &str, id: PoolId) -> Pool {
    let mut path = format!("{POOLS_DIRECTORY}/{name}");
    // A pool that was renamed keeps its directory.
    if state.pools.values().any(|other| other.location() == Some(path.as_str())) {
        path = format!("{path}-{id}");
    }
    let excluded = state.nodes.iter().filter(|(_, node)| node.vm_capable).map(|(id, _)| *id).collect();
    let storage = PoolStorage::Directory { path, is_mount_point: true };
    Pool { id, name: name.into(), storage, excluded, drives: [].into() }
}

/// Refuses a drive that is in use, and one with data whose serial number the user has not typed.
fn check_erasable(drives: &[Drive], confirmed: &[String]) -> Result<(), Failure> {
    if let Some((drive, user)) = drives.iter().find_map(|drive| Some((drive, drive.used_by.as_ref()?))) {
        return Err(wrong_state(format!("{drive} is in use: {user}. Nothing was changed")));
    }
    // The user may have meant to name that drive.
    if let Some(other) = confirmed.iter().find(|typed| !drives.iter().any(|drive| drive.name() == typed.as_str())) {
        let text = format!("'{other}' is not the serial number of a chosen drive. Nothing was changed");
        return Err(wrong_input(text).at("erase"));
    }
    match drives.iter().find(|drive| !drive.is_empty() && !confirmed.iter().any(|typed| typed == drive.name())) {
        Some(drive) => {
            let word = if drive.serial.is_empty() { "device" } else { "serial number" };
            let text = format!(
                "{drive} holds {}. Nothing was changed. To erase all of that, give its {word} with --erase",
                drive.summary()
            );
            Err(wrong_input(text).at("erase"))
        }
        None => Ok(()),
    }
}

pub async fn replace(ctx: &Context, op: DriveReplace) -> Result<(), Halt> {
    let choose = || async {
        let node = find_node(&ctx.state(), &op.node_name)?;
        let call = calls::PlanReplacement { drive: op.drive.clone(), array: op.array.clone() };
        let plan = ctx.call(node, call).timeout(PLAN_TIMEOUT).await?;
        if !plan.is_begun {
            check_erasable(std::slice::from_ref(&plan.drive), &op.erase)?;
        }
        Ok((node, plan, ctx.new_uuid()))
    };
    let (node, plan, table) = ctx.step("choose", choose).await?;
    let write = || async {
        ctx.log(format!("Making {} a mirror of {}", plan.drive, plan.model)).await?;
        ctx.call(node, calls::ReplaceDrive { plan: plan.clone(), table }).timeout(WRITE_TIMEOUT).await
    };
    let has_loader = ctx.step("replace", write).await?;
    let (name, device) = (&op.node_name, &plan.drive.device);
    if plan.boots && !has_loader {
        let text = format!(
            "{device} has no boot loader, because node '{name}' was not installed from Cardume's image. Install one \
             with grub-install, or the server can't boot from this drive"
        );
        ctx.warn(text).await?;
    }
    ctx.log(format!("The arrays have the drive. Unplug the failed one, if you have not: an array that still uses it rebuilds only then. \
         'cardume drive list {name}' shows the progress")).await?;
    Ok(())
}
