//! Adding, changing and removing storage pools.

pub mod ceph;
pub mod move_disk;
pub mod rebuild;

use std::collections::BTreeMap;

use model::pool::{Pool, PoolChange, PoolStorage};
use model::{Command, NodeId, PoolId, State, Uuid};
use protocol::Failure;
use protocol::agent::calls;
use protocol::op::{CephSettings, PoolAdd, PoolRemove, PoolSetParams, PoolSettings};

use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::common::mirrors;
use crate::ops::{find_node, preview_command, wrong_input, wrong_state};

pub async fn add(ctx: &Context, op: PoolAdd) -> Result<(), Halt> {
    let check = || async {
        let storage = match (&op.directory, &op.volume_group, &op.rbd) {
            (Some(path), None, None) => {
                let path = path.strip_suffix('/').filter(|path| !path.is_empty()).unwrap_or(path);
                PoolStorage::Directory { path: path.to_owned(), is_mount_point: true }
            }
            (None, None, Some(name)) => PoolStorage::Rbd(name.clone()),
            (None, Some(group), None) => PoolStorage::VolumeGroup(group.clone()),
            _ => return Err(wrong_input("A pool needs one of --directory, --volume-group and --rbd").into()),
        };
        let (id, state) = (PoolId(ctx.new_uuid()), ctx.state());
        let drives = read_drives(&state, &op.drives)?;
        let pool = Pool { id, name: op.pool_name.clone(), storage, excluded: [].into(), drives };
        let pool = with_settings(&state, pool, &op.settings, &op.ceph)?;
        if pool.ceph_pool().is_some() {
            return Ok((pool, Vec::new()));
        }
        preview_command(ctx, &state, Command::Pool(PoolChange::Add(pool.clone()))).map_err(Failure::from)?;
        let nodes = check_nodes(ctx, &pool, state.nodes_with_pool(&pool)).await?;
        Ok((pool, nodes))
    };
    let (pool, nodes) = ctx.step("check", check).await?;
    if pool.ceph_pool().is_some() {
        return ceph::commit(ctx, &pool, PoolChange::Add(pool.clone()), &op.ceph, true).await;
    }
    let create = || async {
        prepare(ctx, &pool, &nodes).await?;
        ctx.commit("add", vec![Command::Pool(PoolChange::Add(pool.clone()))]).await
    };
    if let Err(failure) = ctx.attempt(ABORT_STEP, create).await? {
        release(ctx, &pool, &nodes).await?;
        return Err(failure.into());
    }
    Ok(())
}

pub async fn modify(ctx: &Context, op: PoolSetParams) -> Result<(), Halt> {
    let check = || async {
        let state = ctx.state();
        let old = state.find_pool(&op.pool_name).map_err(Failure::from)?;
        if op.new_name.is_none()
            && op.include.is_empty()
            && op.drives.is_none()
            && op.settings == PoolSettings::default()
            && op.ceph == CephSettings::default()
        {
            return Err(wrong_input("No changes given").into());
        }
        let mut pool = with_settings(&state, old.clone(), &op.settings, &op.ceph)?;
        pool.name = op.new_name.clone().unwrap_or(pool.name);
        for name in &op.include {
            pool.excluded.remove(&find_node(&state, name)?);
        }
        pool.drives.extend(read_drives(&state, &op.drives)?);
        preview_command(ctx, &state, Command::Pool(PoolChange::Modify(pool.clone()))).map_err(Failure::from)?;
        if pool.ceph_pool().is_some() {
            return Ok((pool, Vec::new()));
        }
        let mut nodes = state.nodes_with_pool(&pool);
        let drive = |pool: &Pool, node: &NodeId| pool.drives.get(&state.node_name(*node)).copied();
        let is_new = |node: &NodeId| old.excluded.contains(node) || drive(&old, node) != drive(&pool, node);
        for node in Vec::from_iter(nodes.iter().copied().filter(is_new)) {
            refuse_if_usable(ctx, &old, node).await?;
        }
        nodes.retain(|node| is_new(node) || op.settings.mount_point == Some(true));
        let mut included = check_nodes(ctx, &pool, nodes).await?;
        included.retain(is_new);
        Ok((pool, included))
    };
    let (pool, included) = ctx.step("check", check).await?;
    if pool.ceph_pool().is_some() {
        let must_check = !op.include.is_empty() || op.ceph != CephSettings::default();
        return ceph::commit(ctx, &pool, PoolChange::Modify(pool.clone()), &op.ceph, must_check).await;
    }
    prepare(ctx, &pool, &included).await?;
    ctx.commit("modify", vec![Command::Pool(PoolChange::Modify(pool.clone()))]).await?;
    // So that the drive is free when the job ends.
    let (state, with_drive) = (ctx.state(), op.settings.exclude.iter().filter(|name| pool.drives.contains_key(*name)));
    let excluded = Vec::from_iter(with_drive.filter_map(|name| state.node_by_name(name)).map(|(node, _)| node));
    release(ctx, &pool, &excluded).await
}

pub async fn remove(ctx: &Context, op: PoolRemove) -> Result<(), Halt> {
    let check = || async { Ok(ctx.state().find_pool(&op.pool_name).map_err(Failure::from)?) };
    let pool = ctx.step("check", check).await?;
    let before = ctx.state();
    ctx.commit("remove", vec![Command::Pool(PoolChange::Remove(pool.id))]).await?;
    if pool.ceph_pool().is_none() {
        release(ctx, &pool, &before.nodes_with_pool(&pool)).await?;
    } else if ctx.state().ceph.connection.is_none() {
        let fenced = before.ceph.clients.iter().filter(|(node, _)| !before.ceph.is_open(**node));
        for address in Vec::from_iter(fenced.flat_map(|(_, client)| &client.addresses)) {
            ctx.warn(format!("{address} may stay blocklisted; 'ceph osd blocklist rm {address}:0/0' ends that"))
                .await?;
        }
    }
    Ok(())
}

/// Prepares the pools of a reinstalled server, which is about to get its replicas back.
pub async fn prepare_reinstalled(ctx: &Context, name: &str) -> Result<(), Halt> {
    let state = ctx.state();
    for pool in state.pools.values().filter(|pool| pool.ceph_pool().is_none()) {
        let prepared = ctx.call(find_node(&state, name)?, calls::PreparePool(pool.clone())).await;
        let warning = |why| {
            format!(
                "Node '{name}' can't use pool '{0}': {why}. Once it can, run 'cardume pool rebuild {0} {name}', and then \
                 'cardume disk add-replica INSTANCE {name}' for the instances in that pool",
                pool.name
            )
        };
        ctx.or_warn(prepared, warning).await?;
    }
    Ok(())
}

fn with_settings(state: &State, mut pool: Pool, settings: &PoolSettings, ceph: &CephSettings) -> Result<Pool, Failure> {
    if pool.ceph_pool().is_none() && *ceph != CephSettings::default() {
        return Err(wrong_input("Monitors, users and keys apply only to a pool that is added with --rbd"));
    }
    for name in &settings.exclude {
        pool.excluded.insert(find_node(state, name)?);
    }
    match (&mut pool.storage, settings.mount_point) {
        (PoolStorage::Directory { is_mount_point, .. }, Some(wanted)) => *is_mount_point = wanted,
        (_, Some(_)) => {
            return Err(wrong_input("--mount-point applies only to a pool that was added with --directory"));
        }
        (_, None) => {}
    }
    Ok(pool)
}

fn read_drives(state: &State, given: &Option<BTreeMap<String, String>>) -> Result<BTreeMap<String, Uuid>, Failure> {
    let read = |(name, uuid): (&String, &String)| -> Result<(String, Uuid), Failure> {
        let mut name = name.clone();
        state.node_names().resolve(&mut name)?;
        find_node(state, &name)?;
        let uuid =
            uuid.parse().map_err(|_| wrong_input(format!("'{uuid}' is not the UUID of a file system")).at("drives"))?;
        Ok((name, uuid))
    };
    given.iter().flatten().map(read).collect()
}

/// Refuses to give a server another drive for a pool whose storage works there, since that would hide its disks.
pub(super) async fn refuse_if_usable(ctx: &Context, pool: &Pool, node: NodeId) -> Result<(), Halt> {
    let state = ctx.state();
    if pool.excluded.contains(&node) {
        return Ok(());
    }
    let facts = mirrors::facts(ctx, &state, node).await?;
    if facts.pools.get(&pool.id).is_some_and(Result::is_err) {
        return Ok(());
    }
    let (name, pool) = (state.node_name(node), &pool.name);
    Err(wrong_state(format!(
        "Pool '{pool}' has a working drive on node '{name}'. Nothing was changed. To retire that drive, move its disks \
         away, and run 'cardume pool modify --exclude {name} {pool}'"
    ))
    .into())
}

fn is_up(state: &State, node: NodeId) -> bool {
    state.nodes.get(&node).is_some_and(|node| !node.offline && !node.dead)
}

/// Checks that servers have a pool's storage. Returns those that are up, and warns of the others.
async fn check_nodes(ctx: &Context, pool: &Pool, nodes: Vec<NodeId>) -> Result<Vec<NodeId>, Halt> {
    let (state, mut checked) = (ctx.state(), Vec::new());
    for node in nodes {
        let name = state.node_name(node);
        if !is_up(&state, node) {
            let pool = &pool.name;
            ctx.warn(format!("Node '{name}' is down. When it is back, run 'cardume pool rebuild {pool} {name}'"))
                .await?;
        } else if let Err(Failure { text, .. }) = ctx.call(node, calls::CheckPool(pool.clone())).await.caught()? {
            let is_strict = pool.mount_point().is_some() && pool.drives.is_empty();
            let hint = if is_strict { ", and '--mount-point=no' for an ordinary directory" } else { "" };
            return Err(wrong_state(format!(
                "Node '{name}' can't use that storage: {text}. Nothing was changed. Use '--exclude {name}' for a server \
                 without the pool{hint}"
            ))
            .into());
        } else {
            checked.push(node);
        }
    }
    Ok(checked)
}

pub(super) async fn prepare(ctx: &Context, pool: &Pool, nodes: &[NodeId]) -> Result<(), Halt> {
    for node in nodes {
        let call = || async { ctx.call(*node, calls::PreparePool(pool.clone())).await };
        ctx.step(&format!("prepare-{node}"), call).await?;
    }
    Ok(())
}

/// Removes a pool's empty directories. Files in them are left to the administrator.
async fn release(ctx: &Context, pool: &Pool, nodes: &[NodeId]) -> Result<(), Halt> {
    let state = ctx.state();
    for node in nodes {
        let released = match is_up(&state, *node) {
            true => ctx.call(*node, calls::ReleasePool(pool.clone())).await,
            false => Err(Failure::failed("the node is down").into()),
        };
        let name = state.node_name(*node);
        ctx.or_warn(released, |why| format!("Node '{name}' keeps the pool's directory, which no disk uses: {why}"))
            .await?;
    }
    Ok(())
}
