//! The storage pools on this node: whether they can be used, their space, and their directories.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use model::pool::{FILES_DIRECTORY, Pool, PoolStorage, REPLICAS_DIRECTORY};
use nix::sys::statvfs::{FsFlags, statvfs};
use protocol::Failure;
use protocol::agent::DiskRef;
use protocol::health::PoolSpace;
use tokio::time::Instant;

use super::{Disks, pool_drives};
use crate::member::Member;
use crate::{SharedProbes, chain, mounts};

/// Timeout for querying LVM's free space. LVM waits for its locks, and is slow while guests boot on a small machine.
/// It is below an RPC's timeout, so that a hung group does not fail the jobs that don't need it.
const LVM_TIMEOUT: Duration = Duration::from_secs(25);
const CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// The interval for volume groups, each of which takes a run of `vgs`.
const GROUP_CHECK_INTERVAL: Duration = Duration::from_secs(60);

impl Disks {
    /// Returns the directory of a pool's replicas. For a volume group it has their meta files and snapshots.
    pub(crate) fn replica_root(&self, pool: &Pool) -> PathBuf {
        match pool.own_directory() {
            Some(directory) => Path::new(&directory).join(REPLICAS_DIRECTORY),
            None if pool.id.is_implicit() => self.config.replicas(),
            None => self.config.replicas().join(format!("pool-{}", pool.id)),
        }
    }

    /// Returns a pool's space, or why it can't be used.
    pub(crate) async fn pool_space(&self, pool: &Pool) -> Result<PoolSpace, String> {
        let space = match pool.volume_group() {
            Some(group) => group_space(&storage::lvm::group_dir(group)).await?,
            None => {
                check_mounted(pool).await?;
                let directory = pool.location().map_or_else(|| self.config.replicas(), PathBuf::from);
                mounts::probe(&directory, storage::space).await?.map_err(|error| chain(&error))?
            }
        };
        Ok(PoolSpace { total_mib: space.total_mib, free_mib: space.free_mib })
    }

    /// See [`protocol::agent::Call::ReleasePool`].
    pub(crate) async fn release_pool(&self, pool: &Pool, node: &str) -> Result<(), Failure> {
        let root = self.replica_root(pool);
        let mut directories = vec![root.clone()];
        if let Some(own) = pool.own_directory().map(PathBuf::from) {
            directories.extend([own.join(FILES_DIRECTORY), own]);
        }
        let images = self.image_directories(pool);
        let remove = move |_: &Path| {
            // What is left of them makes the next removal fail.
            images.iter().for_each(|directory| drop(fs::remove_dir_all(directory)));
            directories.iter().try_for_each(|directory| match fs::remove_dir(directory) {
                Err(error) if error.kind() != ErrorKind::NotFound => Err(format!("{}: {error}", directory.display())),
                _ => Ok(()),
            })
        };
        let removed = mounts::probe(&root, remove).await.flatten();
        removed.and(pool_drives::release(pool, node).await).map_err(Failure::failed)
    }
}

/// Returns the space of the volume group with this directory.
pub(crate) async fn group_space(dir: &Path) -> Result<storage::Space, String> {
    let space = mounts::probe_within(LVM_TIMEOUT, dir, storage::lvm::group_space).await;
    space.map_err(|_| format!("LVM has not answered for {LVM_TIMEOUT:?}"))?.map_err(|error| chain(&error))
}

/// See [`protocol::agent::Call::CheckPool`].
pub(crate) async fn check(pool: &Pool, node: &str) -> Result<(), String> {
    match pool_drives::check(pool, node) {
        Some(outcome) => outcome,
        None => check_storage(pool).await,
    }
}

async fn check_storage(pool: &Pool) -> Result<(), String> {
    match pool.storage {
        PoolStorage::Directory { ref path, is_mount_point } if !pool.id.is_implicit() => {
            let has_drives = !pool.drives.is_empty();
            let check = move |path: &Path| match has_drives && pool_drives::is_dead(path) {
                true => Err("its drive has failed, or was unplugged".into()),
                false => check_directory(path, is_mount_point),
            };
            let checked = mounts::probe(path.as_ref(), check).await;
            checked.flatten().map_err(|why| format!("{path}: {why}"))
        }
        PoolStorage::VolumeGroup(ref group) => group_space(&storage::lvm::group_dir(group)).await.map(drop),
        PoolStorage::Rbd(_) => Err("it is in Ceph, and has nothing on a server".into()),
        // These are created with their first disk.
        PoolStorage::Directory { .. } | PoolStorage::StateDirectory => Ok(()),
    }
}

/// Blocks.
fn check_directory(path: &Path, is_mount_point: bool) -> Result<(), String> {
    let flags = statvfs(&path.join(".")).map_err(|error| error.desc())?.flags();
    if is_mount_point && !has_mount(path).map_err(|error| error.to_string())? {
        return Err("no file system is mounted there".into());
    }
    if flags.contains(FsFlags::ST_RDONLY) { Err("its file system is read-only".into()) } else { Ok(()) }
}

/// Device numbers would miss a bind mount, and take a subvolume of btrfs for a mount.
pub(super) fn has_mount(path: &Path) -> std::io::Result<bool> {
    let (path, table) = (path.canonicalize()?, fs::read("/proc/self/mounts")?);
    let table = String::from_utf8_lossy(&table);
    Ok(table.lines().filter_map(|line| line.split(' ').nth(1)).any(|mount_point| Path::new(mount_point) == path))
}

/// Fails if an added directory pool must not be written to.
pub(crate) async fn check_mounted(pool: &Pool) -> Result<(), String> {
    let Some(directory) = pool.own_directory() else { return Ok(()) };
    check_storage(pool).await?;
    match mounts::probe(directory.as_ref(), Path::try_exists).await? {
        Ok(true) => Ok(()),
        Ok(false) => Err(format!("{directory} is missing, so the drive is new or not mounted")),
        Err(error) => Err(format!("{directory}: {error}")),
    }
}

/// Like [`check_mounted`], for an operation.
pub(super) async fn require_mounted(pool: &Pool) -> Result<(), Failure> {
    check_mounted(pool).await.map_err(|why| Failure::failed(format!("pool '{}' can't be used: {why}", pool.name)))
}

/// Returns the added pool of a disk, once it is known to be mounted.
pub(super) async fn mounted_pool(disk: &DiskRef) -> Result<Option<&Pool>, Failure> {
    if disk.disk.pool.is_implicit() {
        return Ok(None);
    }
    let pool = disk.pools.iter().find(|pool| pool.id == disk.disk.pool);
    let pool = pool.ok_or_else(|| Failure::failed(format!("the pool of disk {} was removed", disk.index)))?;
    require_mounted(pool).await.map(|()| Some(pool))
}

/// See [`protocol::agent::Call::PreparePool`].
pub(crate) async fn prepare(pool: &Pool, node: &str) -> Result<(), String> {
    pool_drives::prepare(pool, node).await?;
    check_storage(pool).await?;
    let Some(own) = pool.own_directory() else { return Ok(()) };
    let create = |own: &Path| {
        for directory in [own.to_owned(), own.join(FILES_DIRECTORY), own.join(REPLICAS_DIRECTORY)] {
            if !directory.is_dir() {
                fs::DirBuilder::new().mode(0o755).create(&directory)?;
            }
            fsutil::sync_parent(&directory)?;
        }
        std::io::Result::Ok(())
    };
    mounts::probe(own.as_ref(), create).await?.map_err(|error| format!("{own}: {error}"))
}

/// Mounts and measures the pools, and restores lost links to them, while this node is a member.
pub(crate) async fn watch(member: &Member, disks: &Disks, probes: &SharedProbes) {
    let (mut groups_due, mut drives) = (Instant::now(), pool_drives::Reconciler::default());
    loop {
        let (state, with_groups) = (member.state(), Instant::now() >= groups_due);
        if with_groups {
            groups_due = Instant::now() + GROUP_CHECK_INTERVAL;
        }
        let mut pools = state.all_pools();
        pools.retain(|pool| state.nodes_with_pool(pool).contains(&member.id));
        probes.lock().pools.retain(|id, _| pools.iter().any(|pool| pool.id == *id));
        drives.unmount_others(&pools).await;
        let node = state.node_name(member.id);
        // Ceph has a probe of its own, so that it delays no other.
        for pool in pools.iter().filter(|pool| pool.ceph_pool().is_none()) {
            let is_new = !probes.lock().pools.contains_key(&pool.id);
            if is_new || with_groups || pool.volume_group().is_none() {
                let space = match drives.mount(pool, &node).await {
                    Ok(()) => disks.pool_space(pool).await,
                    Err(why) => Err(why),
                };
                probes.lock().pools.insert(pool.id, space);
            }
        }
        disks.restore_links(&state, member.id).await;
        guard::next_tick(CHECK_INTERVAL).await;
    }
}
