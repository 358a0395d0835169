//! Measures this node's storage in the background, so that a hung disk delays no answer and blocks at most one thread
//! for each kind of measurement.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use agent::Member;
use model::DiskTemplate;
use parking_lot::Mutex;
use protocol::health::{FileSystem, StorageFacts};
use tokio::time::{Instant, sleep, timeout};

use crate::leases::time_fsync;

/// Interval between measurements that are cheap, or that follow a problem.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between the others.
const LONG_INTERVAL: Duration = Duration::from_secs(30);
/// Latency from which fsync is measured again after [`FSYNC_RETRY_DELAY`].
const FSYNC_THRESHOLD: Duration = Duration::from_millis(25);
const FSYNC_RETRY_DELAY: Duration = Duration::from_secs(3);
/// Time after which a measurement of fsync that has not returned counts as its result.
const FSYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps `facts` current, until it is dropped.
pub(super) async fn measure(member: &Member, facts: &Mutex<StorageFacts>) {
    tokio::join!(space(member, facts), fsync(member, facts), replicas(member, facts));
}

async fn space(member: &Member, facts: &Mutex<StorageFacts>) {
    loop {
        let dirs = directories(member);
        let fullest = move || dirs.iter().rev().filter_map(|dir| file_system(dir)).max_by_key(FileSystem::used_percent);
        let fullest = tokio::task::spawn_blocking(fullest).await.ok().flatten();
        facts.lock().fullest = fullest;
        guard::next_tick(SHORT_INTERVAL).await;
    }
}

/// Returns the directories in which data grows. Logical volumes are allocated in full, and cannot run out of space.
fn directories(member: &Member) -> Vec<PathBuf> {
    let (state, config) = (member.state(), &member.config);
    let mut dirs = vec![config.state_dir.clone(), member.state_dir.log_dir(), config.log_dir.clone()];
    if let Some(cluster) = &state.cluster
        && state.nodes.get(&member.id).is_some_and(|node| node.vm_capable)
    {
        dirs.push(config.replicas());
        let in_files =
            cluster.disk_templates.iter().filter(|it| matches!(it, DiskTemplate::File | DiskTemplate::SharedFile));
        dirs.extend(in_files.map(|template| PathBuf::from(cluster.storage_dir(*template))));
    }
    dirs
}

fn file_system(dir: &Path) -> Option<FileSystem> {
    let stat = nix::sys::statvfs::statvfs(dir).ok()?;
    let mib = |blocks: u64| blocks.saturating_mul(stat.fragment_size()) >> 20;
    Some(FileSystem {
        path: dir.display().to_string(),
        used_mib: mib(stat.blocks().saturating_sub(stat.blocks_free())),
        free_mib: mib(stat.blocks_available()),
    })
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

/// A query wakes every replica, so it is frequent only while one of this node's disks lacks a copy.
async fn replicas(member: &Member, facts: &Mutex<StorageFacts>) {
    let mut due = Instant::now();
    loop {
        guard::next_tick(SHORT_INTERVAL).await;
        let is_degraded = member.state().instances.values().flat_map(|it| it.mirrors()).any(|mirror| {
            mirror.replica_on(member.id).is_some() && mirror.replicas.values().any(|it| it.member.is_none())
        });
        if !is_degraded && Instant::now() < due {
            continue;
        }
        let Ok(reports) = member.agent.replicas(&[]).await else { continue };
        let mut facts = facts.lock();
        let resync = |peer: &protocol::disks::PeerReport| peer.resync.filter(|_| peer.connection == "SyncSource");
        facts.resyncs = reports.iter().filter_map(|it| Some((it.disk, it.peers.iter().find_map(resync)?))).collect();
        facts.failed = reports.into_iter().filter_map(|it| Some((it.disk, it.failed?))).collect();
        let is_quiet = facts.resyncs.is_empty() && facts.failed.is_empty();
        due = Instant::now() + if is_quiet { LONG_INTERVAL } else { Duration::ZERO };
    }
}
