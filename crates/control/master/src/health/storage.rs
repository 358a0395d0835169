//! Measures this node's storage in the background, so that a hung disk delays no answer.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use agent::{Member, SharedProbes};
use model::backup::Location;
use model::capabilities::StorageKind;
use model::{DiskTemplate, Level};
use nix::errno::Errno;
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, FsType, TMPFS_MAGIC, statfs};
use parking_lot::Mutex;
use protocol::health::{FileSystem, FileSystemType, Inodes, Mount, MountContent, StorageFacts};
use tokio::time::{Instant, sleep, timeout};

use crate::leases::time_fsync;

/// Interval between measurements of space.
const SHORT_INTERVAL: Duration = Duration::from_secs(2);
/// A start creates several files, and so fails before the last inode is gone.
const MIN_FREE_INODES: u64 = 16;
/// Interval between measurements of fsync, and between checks of the state's files.
const LONG_INTERVAL: Duration = Duration::from_secs(30);
/// Latency from which fsync is measured again after [`FSYNC_RETRY_DELAY`].
const FSYNC_THRESHOLD: Duration = Duration::from_millis(25);
const FSYNC_RETRY_DELAY: Duration = Duration::from_secs(3);
/// Time after which a measurement of fsync that has not returned counts as its result.
const FSYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// What a file system can run out of.
struct Usage {
    space: FileSystem,
    inodes: Option<Inodes>,
}

impl Usage {
    fn is_exhausted(&self) -> bool {
        self.space.free_mib == 0 || self.inodes.as_ref().is_some_and(|inodes| inodes.free < MIN_FREE_INODES)
    }
}

/// Keeps `facts` current, until it is dropped.
pub(super) async fn measure(member: &Member, probes: &SharedProbes, facts: &Mutex<StorageFacts>) {
    tokio::join!(space(member, probes, facts), fsync(member, facts), state_files(member, probes));
}

/// A failure counts the second time, because a renewal may replace the identity while its files are read.
async fn state_files(member: &Member, probes: &SharedProbes) {
    let mut has_failed = false;
    loop {
        let state_dir = Arc::clone(&member.state_dir);
        let check = move |_: &Path| state_dir.check_files().and_then(|()| check_program());
        let outcome = agent::mounts::probe(&member.config.state_dir, check).await;
        // A file system that hangs is a problem of its own.
        if let (Ok(outcome), true) = (outcome, member.state().level >= Level::START_TRIALS) {
            let is_confirmed = std::mem::replace(&mut has_failed, outcome.is_err());
            if outcome.is_ok() || is_confirmed {
                probes.lock().state_files = Some(outcome);
            }
        }
        if has_failed { sleep(SHORT_INTERVAL).await } else { guard::next_tick(LONG_INTERVAL).await }
    }
}

/// The guard names the daemon by the path at which it would start the next one. Blocks.
fn check_program() -> Result<(), String> {
    let Some(path) = std::env::args_os().next().map(PathBuf::from).filter(|path| path.is_absolute()) else {
        return Ok(());
    };
    let outcome = nix::unistd::access(&path, nix::unistd::AccessFlags::X_OK);
    outcome.map_err(|error| format!("its program {} cannot be run: {}", path.display(), error.desc()))
}

async fn space(member: &Member, probes: &SharedProbes, facts: &Mutex<StorageFacts>) {
    loop {
        let (mut mounts, mut usages, mut unwritable) = (Vec::new(), Vec::<Usage>::new(), BTreeSet::new());
        for (content, dir) in directories(member) {
            let Some(found) =
                agent::mounts::probe(&dir, move |dir| file_system(dir, content)).await.flatten().transpose()
            else {
                continue;
            };
            let file_system = found.map(|(kind, usage)| {
                usages.extend((content != MountContent::Backups).then_some(usage));
                kind
            });
            let path = dir.display().to_string();
            unwritable.extend(file_system.is_err().then(|| path.clone()));
            mounts.push(Mount { path, content, file_system });
        }
        // Each start creates files there. It is in memory, and so neither hangs nor is expected to keep anything.
        usages.extend(file_system(&member.config.run_dir, MountContent::State).ok().flatten().map(|(_, usage)| usage));
        unwritable.extend(usages.iter().filter(|usage| usage.is_exhausted()).map(|usage| usage.space.path.clone()));
        let (spaces, inodes): (Vec<_>, Vec<_>) = usages.into_iter().map(|usage| (usage.space, usage.inodes)).unzip();
        {
            let mut facts = facts.lock();
            facts.fullest = spaces.into_iter().rev().max_by_key(FileSystem::used_percent);
            facts.inodes = inodes.into_iter().flatten().rev().max_by_key(Inodes::used_percent);
        }
        probes.lock().mounts = Some(mounts);
        probes.lock().unwritable = unwritable;
        guard::next_tick(SHORT_INTERVAL).await;
    }
}

/// Returns the directories in which data grows. Logical volumes are allocated in full, and cannot run out of space.
fn directories(member: &Member) -> Vec<(MountContent, PathBuf)> {
    use MountContent::{Backups, Disks, Logs, State};
    let (state, config) = (member.state(), &member.config);
    let mut dirs =
        vec![(State, config.state_dir.clone()), (State, member.state_dir.log_dir()), (Logs, config.log_dir.clone())];
    if let Some(cluster) = &state.cluster
        && state.nodes.get(&member.id).is_some_and(|node| node.vm_capable)
    {
        dirs.push((Disks(DiskTemplate::Drbd), config.replicas()));
        let in_files = cluster.disk_templates.iter().filter(|template| {
            template.is_stored_in(StorageKind::Files) || template.is_stored_in(StorageKind::SharedFiles)
        });
        dirs.extend(in_files.map(|template| (Disks(*template), cluster.storage_dir(*template).into())));
        let pools = state.pools.values().filter(|pool| !pool.excluded.contains(&member.id));
        dirs.extend(pools.filter_map(|pool| Some((MountContent::Pool(pool.id), pool.own_directory()?.into()))));
        for target in state.backups.targets.values() {
            match &target.repository.location {
                Location::Directory(path) => dirs.push((Backups, path.into())),
                Location::Node(own) if own.disk.is_none() && own.node == member.name() => {
                    dirs.push((Backups, own.path.as_str().into()))
                }
                Location::Node(_) | Location::S3(_) | Location::Sftp(_) | Location::Share(_) => {}
            }
        }
    }
    dirs
}

/// Returns `None` for a missing directory, which is created with its first disk. Blocks.
fn file_system(dir: &Path, content: MountContent) -> Result<Option<(FileSystemType, Usage)>, String> {
    const RAMFS_MAGIC: FsType = FsType(0x8584_58f6);
    const ZFS_SUPER_MAGIC: FsType = FsType(0x2fc1_2fc1);
    let (kind, stat) =
        match statfs(dir).and_then(|found| Ok((found.filesystem_type(), nix::sys::statvfs::statvfs(dir)?))) {
            Ok(found) => found,
            Err(Errno::ENOENT) => return Ok(None),
            Err(error) => return Err(error.desc().to_owned()),
        };
    // As ext4 becomes after an error. A backup target may serve only restores.
    if content != MountContent::Backups && stat.flags().contains(nix::sys::statvfs::FsFlags::ST_RDONLY) {
        return Err("its file system is read-only".into());
    }
    let kind = match kind {
        TMPFS_MAGIC | RAMFS_MAGIC => FileSystemType::Volatile,
        BTRFS_SUPER_MAGIC | ZFS_SUPER_MAGIC => FileSystemType::CopyOnWrite,
        _ => FileSystemType::Other,
    };
    let mib = |blocks: u64| blocks.saturating_mul(stat.fragment_size()) >> 20;
    let space = FileSystem {
        path: dir.display().to_string(),
        used_mib: mib(stat.blocks().saturating_sub(stat.blocks_free())),
        free_mib: mib(stat.blocks_available()),
    };
    let (used, free) = (stat.files().saturating_sub(stat.files_free()), stat.files_available());
    // btrfs and some network file systems have no limit, and report none.
    let inodes = (stat.files() > 0).then(|| Inodes { path: space.path.clone(), used, free });
    Ok(Some((kind, Usage { space, inodes })))
}

/// Measures seldom, to spare a witness's flash memory, unless the Raft log or the last measurement was slow.
async fn fsync(member: &Member, facts: &Mutex<StorageFacts>) {
    let mut previous = None;
    loop {
        let (begun, mut probe) = (Instant::now(), pin!(time_fsync(member)));
        let micros = loop {
            match timeout(FSYNC_TIMEOUT, &mut probe).await {
                Ok(result) => break result.ok(),
                Err(_) => facts.lock().fsync_us = Some(begun.elapsed().as_micros() as u64),
            }
        };
        // One busy moment is no slow disk: the better of two measurements counts.
        let is_slow = micros.is_some_and(|micros| Duration::from_micros(micros) >= FSYNC_THRESHOLD);
        facts.lock().fsync_us = if is_slow { micros.min(previous) } else { micros };
        previous = micros;
        let (due, known) = (Instant::now() + LONG_INTERVAL, member.log.write_time());
        loop {
            sleep(FSYNC_RETRY_DELAY).await;
            let write = member.log.write_time();
            if is_slow || Instant::now() >= due || write != known && write >= FSYNC_THRESHOLD {
                break;
            }
        }
    }
}
