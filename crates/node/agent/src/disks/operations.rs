//! Disk operations on this node: creating, attaching, growing and comparing.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use disks::DiskClient;
use hypervisor::DiskSource;
use model::{DiskId, Mirror, ReplicaId, RunId};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use protocol::Failure;
use protocol::agent::{DIGEST_CHUNK, DiskRef};

use super::Disks;
use super::endpoint::Endpoint;
use crate::config::lease_duration;
use crate::{blocking, to_failure};

/// Timeout for a disk to start serving its committed run, allowing for an election and unresponsive members.
const SERVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for draining and releasing a disk.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) const MIB: u64 = 1 << 20;

/// The role in which a guest attaches to its mirrored disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exporting {
    /// As primary: the run was committed for this node.
    Serving,
    /// As a migration target, whose writes are held (protocol, H2).
    Standby,
}

/// Returns [`SERVE_TIMEOUT`], extended where long leases indicate slow machines.
pub(crate) fn serve_timeout(manager: &DiskClient) -> Duration {
    SERVE_TIMEOUT.max(4 * lease_duration(&manager.state()))
}

impl Disks {
    /// See [`protocol::agent::Call::ZeroVolume`].
    pub(crate) async fn zero_volume(&self, disk: &DiskRef, size_mib: u64) -> Result<u64, Failure> {
        self.driver(disk)?.zero(size_mib).await
    }

    /// See [`protocol::agent::Call::MeasureDisk`].
    pub(crate) async fn measure(&self, disk: &DiskRef) -> Result<u64, Failure> {
        self.driver(disk)?.measure().await
    }

    pub(crate) async fn create(&self, disk: &DiskRef) -> Result<(), Failure> {
        self.driver(disk)?.create().await
    }

    pub(crate) async fn remove(&self, disk: &DiskRef) -> Result<(), Failure> {
        self.writers.stop_on_disk(disk.disk.id).await;
        self.driver(disk)?.remove().await
    }

    pub(crate) async fn rename(&self, disk: &DiskRef, to: &str) -> Result<(), Failure> {
        self.driver(disk)?.rename(to).await
    }

    pub(crate) async fn grow(&self, disk: &DiskRef, size_mib: u64) -> Result<(), Failure> {
        self.driver(disk)?.grow(size_mib).await
    }

    /// Prepares the disks of a VM that is about to boot. The result is held until its process exists.
    pub(crate) async fn acquire(
        &self,
        disks: &[DiskRef],
        run: RunId,
    ) -> Result<Option<crate::ceph::Permit<'_>>, Failure> {
        let images = Vec::from_iter(disks.iter().filter(|disk| disk.template.is_in_ceph()).map(|disk| &disk.disk));
        if images.is_empty() { Ok(None) } else { self.ceph.acquire(&images, Some(run)).await.map(Some) }
    }

    /// Returns the source through which a hypervisor opens the disk.
    pub(crate) async fn source(&self, disk: &DiskRef, run: RunId, how: Exporting) -> Result<DiskSource, Failure> {
        self.capture_records.note_use(disk.disk.id);
        self.driver(disk)?.source(run, how).await
    }

    pub(crate) async fn attach(&self, disks: &[DiskRef], run: Option<RunId>) -> Result<Vec<String>, Failure> {
        let paths = disks.iter().map(|disk| self.expose_as_file(disk, run));
        let paths = futures::future::try_join_all(paths).await?;
        Ok(paths.into_iter().map(|path| path.display().to_string()).collect())
    }

    /// Exposes a disk as a file, and returns its path.
    pub(crate) async fn expose_as_file(&self, disk: &DiskRef, run: Option<RunId>) -> Result<PathBuf, Failure> {
        self.capture_records.note_use(disk.disk.id);
        self.driver(disk)?.attach(run).await
    }

    /// Returns the file or device with a disk's data.
    pub(crate) async fn path_in_place(&self, disk: &DiskRef, run: Option<RunId>) -> Result<PathBuf, Failure> {
        let Some(mirror) = disk.disk.mirror.as_ref().filter(|_| run.is_none()) else {
            return self.expose_as_file(disk, run).await;
        };
        // Only a primary can open a DRBD device. The data is at the beginning of the backing device.
        let manager = self.replica_manager()?;
        let (replica, _) = own_replica(&manager, disk, mirror)?;
        let path = manager.device_of(disk.disk.id, replica).await.map_err(to_failure)?;
        let path = path.ok_or_else(|| Failure::failed(format!("disk {} has no backing device", disk.index)))?;
        let device = path.clone();
        // DRBD's writes bypass the page cache.
        let forget = move || {
            std::io::Result::Ok(posix_fadvise(File::open(device)?, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
        };
        blocking(forget).await.map_err(|error| Failure::failed(format!("{}: {error}", path.display())))?;
        Ok(path)
    }

    pub(crate) async fn detach(&self, disks: &[DiskRef], run: Option<RunId>, force: bool) -> Result<(), Failure> {
        for disk in disks {
            self.driver(disk)?.detach(run, force).await?;
        }
        let mirrored = disks.iter().filter(|disk| disk.template.is_mirrored());
        let mirrored: Vec<DiskId> = mirrored.map(|disk| disk.disk.id).collect();
        match (mirrored.is_empty(), run) {
            (true, _) => Ok(()),
            (false, Some(run)) => {
                // Together: a copy keeps the disks open, and its writes may be held until the run ends.
                let ((), ended) = tokio::join!(self.writers.stop_in_run(run), self.end_run(&mirrored, run, true));
                ended
            }
            (false, None) => disks.first().map_or(Ok(()), |disk| Err(no_run(disk))),
        }
    }

    /// Permanently disconnects a run from its mirrored disks. With `release`, also drains and releases them.
    pub(crate) async fn end_run(&self, disks: &[DiskId], run: RunId, release: bool) -> Result<(), Failure> {
        if disks.is_empty() {
            return Ok(());
        }
        let manager = self.replica_manager()?;
        let ends = disks.iter().map(|disk| manager.end_run(*disk, run, release.then_some(RELEASE_TIMEOUT)));
        futures::future::try_join_all(ends).await.map(drop).map_err(to_failure)
    }

    pub(crate) async fn copy_endpoint(&self, disk: &DiskRef, run: Option<RunId>) -> Result<Endpoint, Failure> {
        if disk.template.is_in_ceph() {
            return self.ceph.open(&disk.disk, run).await.map(Endpoint::Image);
        }
        if !disk.template.is_mirrored() || in_kernel(disk) {
            return self.expose_as_file(disk, run).await.map(Endpoint::File);
        }
        let run = run.ok_or_else(|| no_run(disk))?;
        let manager = self.replica_manager()?;
        manager.serving(disk.disk.id, run, serve_timeout(&manager)).await.map_err(to_failure)?;
        Ok(Endpoint::Device(manager.device(disk.disk.id, run).await.map_err(to_failure)?))
    }

    /// See [`protocol::agent::Call::DiscardDiverged`].
    pub(crate) async fn discard_diverged(&self, disks: Vec<DiskId>) -> Result<(), Failure> {
        let replica_manager = self.replica_manager()?;
        let all = disks.into_iter().map(|disk| replica_manager.discard_diverged_in_kernel(disk));
        futures::future::try_join_all(all).await.map(drop).map_err(to_failure)
    }

    pub(crate) async fn digest(&self, disk: &DiskRef) -> Result<Vec<String>, Failure> {
        self.replica_manager()?.digests(disk.disk.id, DIGEST_CHUNK).await.map_err(to_failure)
    }
}

/// Whether the kernel's DRBD replicates a disk.
pub(crate) fn in_kernel(disk: &DiskRef) -> bool {
    disk.disk.mirror.as_ref().is_some_and(|mirror| mirror.kernel.is_some())
}

/// The record of a mirrored disk.
pub(super) fn mirror_of(disk: &DiskRef) -> Result<&Mirror, Failure> {
    disk.disk.mirror.as_ref().ok_or_else(|| {
        Failure::failed(format!(
            "disk {} of instance {} is to be mirrored, but has no replicas",
            disk.index, disk.instance
        ))
    })
}

/// This node's replica, and whether it is in sync by the record.
pub(super) fn own_replica(manager: &DiskClient, disk: &DiskRef, mirror: &Mirror) -> Result<(ReplicaId, bool), Failure> {
    let found = mirror.replica_on(manager.node()).map(|(rid, replica)| (rid, replica.member.is_some()));
    found.ok_or_else(|| {
        Failure::failed(format!("disk {} of instance {} has no replica on this node", disk.index, disk.instance))
    })
}

pub(super) fn no_run(disk: &DiskRef) -> Failure {
    Failure::failed(format!(
        "disk {} of instance {} is mirrored, and can be used only by a committed run",
        disk.index, disk.instance
    ))
}
