//! Disk operations on this node: creating, attaching, growing and comparing.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use disk_fuse::Mount;
use disks::DiskClient;
use hypervisor::DiskSource;
use mirror::manager::NewReplica;
use model::{DiskId, DiskTemplate, Mirror, ReplicaId, RunId};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use protocol::Failure;
use protocol::agent::{DIGEST_CHUNK, DiskRef};

use super::endpoint::Endpoint;
use super::volumes::volume_of;
use super::{Disks, storage_of};
use crate::config::lease_duration;
use crate::{blocking, to_failure};

/// Timeout for a disk to start serving its committed run, allowing for an election and unresponsive members.
const SERVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for draining and releasing a disk.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for the last user of a disk's file to close it.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(5);
/// Seconds that QEMU waits for an absent disk process before the guest sees an I/O error: effectively for ever.
const NBD_RECONNECT_DELAY_S: u32 = 86_400;

pub(crate) const MIB: u64 = 1 << 20;

/// The mirrored disks that are exposed as files, each for one run.
pub(super) type Attached = BTreeMap<DiskId, (RunId, Mount)>;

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
    pub(crate) async fn create(&self, disk: &DiskRef) -> Result<(), Failure> {
        let Some(mirror) = mirror_of(disk)? else {
            let (spec, template) = storage_of(disk)?;
            return template.create(&spec).await.map_err(to_failure);
        };
        let manager = self.replica_manager()?;
        let (replica, born_in_sync) = own_replica(&manager, disk, mirror)?;
        if manager.has(disk.disk.id, replica).await.map_err(to_failure)? {
            return Ok(());
        }
        let device = self.finish_volume(disk, disk.disk.size_mib).await?;
        if let Some(device) = device.as_deref().filter(|_| mirror.kernel.is_some()) {
            return manager.create_in_kernel(disk.disk.id, replica, device.to_owned()).await.map_err(to_failure);
        }
        let new = NewReplica {
            disk: disk.disk.id,
            replica,
            size: disk.disk.size_mib * MIB,
            incarnation: manager.state().incarnation,
            mode: mirror.mode,
            born_in_sync,
            sparse: disk.sparse,
            device,
        };
        manager.create(new).await.map_err(to_failure)
    }

    pub(crate) async fn remove(&self, disk: &DiskRef) -> Result<(), Failure> {
        self.writers.stop_on_disk(disk.disk.id).await;
        let Some(mirror) = mirror_of(disk)? else {
            return self.remove_unmirrored(disk).await;
        };
        self.remove_file_export(disk.disk.id).await;
        let manager = self.replica_manager()?;
        let (replica, _) = own_replica(&manager, disk, mirror)?;
        // The volume is in the group where it was created, or the default one if an earlier attempt removed the link.
        let device = manager.device_of(disk.disk.id, replica).await.map_err(to_failure)?;
        let dir = device.as_deref().and_then(Path::parent).unwrap_or(Path::new(&disk.file_storage_dir)).to_owned();
        manager.remove(disk.disk.id, replica).await.map_err(to_failure)?;
        if dir.as_os_str().is_empty() {
            return Ok(());
        }
        self.zeroing(&dir, replica).end().await?;
        storage::lvm::remove_replica(&dir, &volume_of(replica)).await.map_err(to_failure)
    }

    pub(crate) async fn rename(&self, disk: &DiskRef, to: &str) -> Result<(), Failure> {
        let (spec, template) = storage_of(disk)?;
        template.rename(&spec, to).await.map_err(to_failure)
    }

    pub(crate) async fn grow(&self, disk: &DiskRef, size_mib: u64) -> Result<(), Failure> {
        if mirror_of(disk)?.is_some() {
            self.finish_volume(disk, size_mib).await?;
            return self.replica_manager()?.grow(disk.disk.id, size_mib * MIB).await.map_err(to_failure);
        }
        let (spec, template) = storage_of(disk)?;
        template.grow(&spec, size_mib).await.map_err(to_failure)
    }

    /// Returns the source through which a hypervisor opens the disk.
    pub(crate) async fn source(&self, disk: &DiskRef, run: RunId, how: Exporting) -> Result<DiskSource, Failure> {
        self.capture_records.note_use(disk.disk.id);
        if !disk.template.is_mirrored() {
            let attachment = self.activate_unmirrored(disk).await?;
            let aio = hypervisor::Aio::default();
            return Ok(DiskSource::File { path: attachment.path, direct: attachment.direct, aio });
        }
        let manager = self.replica_manager()?;
        if in_kernel(disk) {
            let standby = how == Exporting::Standby;
            let path = manager.kernel_device(disk.disk.id, run, standby, serve_timeout(&manager)).await;
            return Ok(DiskSource::File { path: path.map_err(to_failure)?, direct: true, aio: Default::default() });
        }
        let export = match how {
            Exporting::Serving => manager.serving(disk.disk.id, run, serve_timeout(&manager)).await,
            Exporting::Standby => manager.standby(disk.disk.id, run).await,
        };
        let export = export.map_err(to_failure)?;
        Ok(DiskSource::Nbd { socket: export.socket, export: export.name, reconnect_delay_s: NBD_RECONNECT_DELAY_S })
    }

    pub(crate) async fn attach(&self, disks: &[DiskRef], run: Option<RunId>) -> Result<Vec<String>, Failure> {
        let paths = disks.iter().map(|disk| self.expose_as_file(disk, run));
        let paths = futures::future::try_join_all(paths).await?;
        Ok(paths.into_iter().map(|path| path.display().to_string()).collect())
    }

    /// Exposes a disk as a file, and returns its path.
    pub(crate) async fn expose_as_file(&self, disk: &DiskRef, run: Option<RunId>) -> Result<PathBuf, Failure> {
        self.capture_records.note_use(disk.disk.id);
        if !disk.template.is_mirrored() {
            return Ok(self.activate_unmirrored(disk).await?.path);
        }
        let (id, run) = (disk.disk.id, run.ok_or_else(|| no_run(disk))?);
        let manager = self.replica_manager()?;
        if in_kernel(disk) {
            return manager.kernel_device(id, run, false, serve_timeout(&manager)).await.map_err(to_failure);
        }
        manager.serving(id, run, serve_timeout(&manager)).await.map_err(to_failure)?;
        let mut attached = self.attached.lock().await;
        if let Some((_, mount)) = attached.get(&id).filter(|(mounted_run, _)| *mounted_run == run) {
            return Ok(mount.path());
        }
        // Drop the mount of an earlier run.
        attached.remove(&id);
        let dir = self.mount_point(id);
        let name = format!("disk{}", disk.index);
        match tokio::fs::create_dir_all(&dir).await {
            // A mount point left by a dead daemon exists although it can't be inspected.
            Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
                return Err(Failure::failed(format!("cannot create {}: {error}", dir.display())));
            }
            _ => {}
        }
        let device = manager.device(id, run).await.map_err(to_failure)?;
        let mount = disks::POOL.run(Mount::new(dir, name, device)).await;
        let mount = mount.map_err(to_failure)?;
        let path = mount.path();
        attached.insert(id, (run, mount));
        Ok(path)
    }

    /// Returns the file or device with a disk's data.
    pub(crate) async fn path_in_place(&self, disk: &DiskRef, run: Option<RunId>) -> Result<PathBuf, Failure> {
        let Some(mirror) = mirror_of(disk)?.filter(|_| run.is_none()) else {
            return self.expose_as_file(disk, run).await;
        };
        // Only a primary can open a DRBD device. The data is at the beginning of the backing device.
        let manager = self.replica_manager()?;
        let (replica, _) = own_replica(&manager, disk, mirror)?;
        let path = manager.device_of(disk.disk.id, replica).await.map_err(to_failure)?;
        let path = path.ok_or_else(|| Failure::failed(format!("disk {} has no backing device", disk.index)))?;
        let device = path.clone();
        // DRBD's writes bypass the page cache.
        let forget = move || Ok(posix_fadvise(File::open(device)?, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?);
        blocking(forget).await.map_err(|error| Failure::failed(format!("{}: {error}", path.display())))?;
        Ok(path)
    }

    pub(crate) async fn detach(&self, disks: &[DiskRef], run: Option<RunId>, force: bool) -> Result<(), Failure> {
        for disk in disks {
            if !disk.template.is_mirrored() {
                let (spec, template) = storage_of(disk)?;
                template.deactivate(&spec).await.map_err(to_failure)?;
                continue;
            }
            let mut attached = self.attached.lock().await;
            // A late RPC must not take the disk from a later run.
            if attached.get(&disk.disk.id).is_some_and(|(mounted_run, _)| run.is_some_and(|run| run < *mounted_run)) {
                continue;
            }
            if !force && let Some((_, mount)) = attached.get_mut(&disk.disk.id) {
                mount.unmount(UNMOUNT_TIMEOUT).await.map_err(to_failure)?;
            }
            drop(attached);
            self.remove_file_export(disk.disk.id).await;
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

    /// Removes the file that exposes a disk, even if it is open.
    async fn remove_file_export(&self, disk: DiskId) {
        self.attached.lock().await.remove(&disk);
        let dir = self.mount_point(disk);
        // Clear any mount that an earlier daemon left.
        if let Err(error) = disk_fuse::clear(&dir).await {
            tracing::warn!(error = crate::chain(&error), "cannot remove the FUSE mount of a disk");
        }
        // A leftover directory is empty and harmless.
        let _ = tokio::fs::remove_dir(&dir).await;
    }

    fn mount_point(&self, disk: DiskId) -> PathBuf {
        self.config.run_dir.join("disks").join(disk.to_string())
    }

    pub(crate) async fn copy_endpoint(&self, disk: &DiskRef, run: Option<RunId>) -> Result<Endpoint, Failure> {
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

/// The record of a mirrored disk; `None` for others.
pub(super) fn mirror_of(disk: &DiskRef) -> Result<Option<&Mirror>, Failure> {
    match (disk.template, &disk.disk.mirror) {
        (DiskTemplate::Drbd, Some(mirror)) => Ok(Some(mirror)),
        (DiskTemplate::Drbd, None) => Err(Failure::failed(format!(
            "disk {} of instance {} is to be mirrored, but has no replicas",
            disk.index, disk.instance
        ))),
        _ => Ok(None),
    }
}

/// This node's replica, and whether it is in sync by the record.
pub(super) fn own_replica(manager: &DiskClient, disk: &DiskRef, mirror: &Mirror) -> Result<(ReplicaId, bool), Failure> {
    let found = mirror.replica_on(manager.node()).map(|(rid, replica)| (rid, replica.member.is_some()));
    found.ok_or_else(|| {
        Failure::failed(format!("disk {} of instance {} has no replica on this node", disk.index, disk.instance))
    })
}

fn no_run(disk: &DiskRef) -> Failure {
    Failure::failed(format!(
        "disk {} of instance {} is mirrored, and can be used only by a committed run",
        disk.index, disk.instance
    ))
}
