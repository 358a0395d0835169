//! The driver of mirrored disks. The replica manager in the disk process does the work, itself or through kernel DRBD.

use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use disk_fuse::Mount;
use hypervisor::DiskSource;
use mirror::manager::{NewReplica, missing_file};
use model::RunId;
use protocol::Failure;
use protocol::agent::DiskRef;
use storage::Health;

use super::driver::Driver;
use super::operations::{mirror_of, no_run, own_replica};
use super::pools::mounted_pool;
use super::volumes::volume_of;
use super::{Disks, Exporting, MIB, in_kernel, serve_timeout};
use crate::{mounts, to_failure};

/// How long to wait for the last user of a disk's file to close it.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(5);
/// Seconds that QEMU waits for an absent disk process before the guest sees an I/O error: effectively for ever.
const NBD_RECONNECT_DELAY_S: u32 = 86_400;

pub(super) struct MirroredDisk<'a> {
    pub disks: &'a Disks,
    pub disk: &'a DiskRef,
}

#[async_trait]
impl Driver for MirroredDisk<'_> {
    async fn zero(&self, size_mib: u64) -> Result<u64, Failure> {
        match self.disks.extend_volume(self.disk, size_mib).await? {
            Some((zeroing, new)) => Ok(zeroing.advance(new).await?.div_ceil(MIB)),
            None => Ok(0),
        }
    }

    async fn create(&self) -> Result<(), Failure> {
        let Self { disks, disk } = *self;
        let mirror = mirror_of(disk)?;
        let manager = disks.replica_manager()?;
        let (replica, born_in_sync) = own_replica(&manager, disk, mirror)?;
        if manager.has(disk.disk.id, replica).await.map_err(to_failure)? {
            return Ok(());
        }
        let pool = mounted_pool(disk).await?;
        let device = disks.finish_volume(disk, disk.disk.size_mib).await?;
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
        let created = match pool {
            Some(pool) => manager.create_in(new, disks.replica_root(pool)).await,
            None => manager.create(new).await,
        };
        created.map_err(to_failure)
    }

    async fn remove(&self) -> Result<(), Failure> {
        let Self { disks, disk } = *self;
        let mirror = mirror_of(disk)?;
        self.remove_file_export().await;
        let manager = disks.replica_manager()?;
        let (replica, _) = own_replica(&manager, disk, mirror)?;
        // The volume is in the group where it was created, or the default one if an earlier attempt removed the link.
        let device = manager.device_of(disk.disk.id, replica).await.map_err(to_failure)?;
        let dir = device.as_deref().and_then(Path::parent).unwrap_or(Path::new(&disk.file_storage_dir)).to_owned();
        manager.remove(disk.disk.id, replica).await.map_err(to_failure)?;
        if !dir.as_os_str().is_empty() {
            disks.zeroing(&dir, replica).end().await?;
        }
        for pool in disk.pools.iter().filter(|_| !in_kernel(disk)) {
            disks.remove_copy(disk.disk.id, replica, pool).await?;
        }
        if dir.as_os_str().is_empty() {
            return Ok(());
        }
        storage::lvm::remove_replica(&dir, &volume_of(replica)).await.map_err(to_failure)
    }

    /// A replica's path has only IDs.
    async fn rename(&self, _to: &str) -> Result<(), Failure> {
        Ok(())
    }

    async fn grow(&self, size_mib: u64) -> Result<(), Failure> {
        let Self { disks, disk } = *self;
        disks.finish_volume(disk, size_mib).await?;
        disks.replica_manager()?.grow(disk.disk.id, size_mib * MIB).await.map_err(to_failure)
    }

    async fn check(&self) -> Result<Health, String> {
        let mirror = mirror_of(self.disk).map_err(|failure| failure.text)?;
        let (id, replicas) = (self.disk.disk.id, Vec::from_iter(mirror.replicas.keys().copied()));
        let root = self.disks.root_of(self.disk).await?;
        let missing = mounts::probe(&root, move |dir| missing_file(dir, id, &replicas)).await?;
        Ok(missing.map_err(|error| error.to_string())?.map_or(Health::Good, |path| Health::Missing { path }))
    }

    async fn source(&self, run: RunId, how: Exporting) -> Result<DiskSource, Failure> {
        let Self { disks, disk } = *self;
        let manager = disks.replica_manager()?;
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

    async fn attach(&self, run: Option<RunId>) -> Result<PathBuf, Failure> {
        let Self { disks, disk } = *self;
        let (id, run) = (disk.disk.id, run.ok_or_else(|| no_run(disk))?);
        let manager = disks.replica_manager()?;
        if in_kernel(disk) {
            return manager.kernel_device(id, run, false, serve_timeout(&manager)).await.map_err(to_failure);
        }
        manager.serving(id, run, serve_timeout(&manager)).await.map_err(to_failure)?;
        let mut attached = disks.attached.lock().await;
        if let Some((_, mount)) = attached.get(&id).filter(|(mounted_run, _)| *mounted_run == run) {
            return Ok(mount.path());
        }
        // Drop the mount of an earlier run.
        attached.remove(&id);
        let dir = self.mount_point();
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

    async fn detach(&self, run: Option<RunId>, force: bool) -> Result<(), Failure> {
        let Self { disks, disk } = *self;
        let mut attached = disks.attached.lock().await;
        // A late RPC must not take the disk from a later run.
        if attached.get(&disk.disk.id).is_some_and(|(mounted_run, _)| run.is_some_and(|run| run < *mounted_run)) {
            return Ok(());
        }
        if !force && let Some((_, mount)) = attached.get_mut(&disk.disk.id) {
            mount.unmount(UNMOUNT_TIMEOUT).await.map_err(to_failure)?;
        }
        drop(attached);
        self.remove_file_export().await;
        Ok(())
    }

    /// The built-in mirror reports its own stalls.
    fn monitored_path(&self) -> Option<PathBuf> {
        let kernel = self.disk.disk.mirror.as_ref()?.kernel?;
        Some(format!("/dev/drbd{}", kernel.minor).into())
    }
}

impl MirroredDisk<'_> {
    /// Removes the file that exposes a disk, even if it is open.
    async fn remove_file_export(&self) {
        self.disks.attached.lock().await.remove(&self.disk.disk.id);
        let dir = self.mount_point();
        // Clear any mount that an earlier daemon left.
        if let Err(error) = disk_fuse::clear(&dir).await {
            tracing::warn!(error = crate::chain(&error), "cannot remove the FUSE mount of a disk");
        }
        // A leftover directory is empty and harmless.
        let _ = tokio::fs::remove_dir(&dir).await;
    }

    fn mount_point(&self) -> PathBuf {
        self.disks.config.run_dir.join("disks").join(self.disk.disk.id.to_string())
    }
}
