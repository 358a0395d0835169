//! The driver of mirrored disks. The replica manager in the disk process does the work, itself or through kernel DRBD.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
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
        disks.unmount(disk.disk.id, None, true).await?;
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

    /// A mirror serves no more than its recorded size.
    async fn measure(&self) -> Result<u64, Failure> {
        Ok(self.disk.disk.size_mib)
    }

    async fn check(&self) -> Result<Health, String> {
        let mirror = mirror_of(self.disk).map_err(|failure| failure.text)?;
        let (id, replicas) = (self.disk.disk.id, Vec::from_iter(mirror.replicas.keys().copied()));
        let root = self.disks.root_of(self.disk).await?;
        let missing = mounts::probe(&root, move |dir| missing_file(dir, id, &replicas)).await?;
        Ok(missing.map_err(|error| error.to_string())?.map_or(Health::Good, |path| Health::Missing { path }))
    }

    async fn allocated(&self) -> Option<u64> {
        let (disk, root) = (&self.disk.disk, self.disks.root_of(self.disk).await.ok()?);
        let replicas = disk.mirror.as_ref()?.replicas.keys();
        let files = Vec::from_iter(replicas.map(|replica| root.join(format!("{}/{replica}.data", disk.id))));
        let data =
            mounts::probe(&root, move |_| files.iter().find_map(|file| file.symlink_metadata().ok())).await.ok()??;
        // A link leads to a logical volume, which is allocated in full.
        Some(if data.is_symlink() { disk.size_mib * MIB } else { data.blocks() * 512 })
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
        let open = async { Ok(manager.device(id, run).await.map_err(to_failure)? as _) };
        disks.mount(disk, run, open).await
    }

    async fn detach(&self, run: Option<RunId>, force: bool) -> Result<(), Failure> {
        self.disks.unmount(self.disk.disk.id, run, force).await
    }

    /// The built-in mirror reports its own stalls.
    fn monitored_path(&self) -> Option<PathBuf> {
        let kernel = self.disk.disk.mirror.as_ref()?.kernel?;
        Some(format!("/dev/drbd{}", kernel.minor).into())
    }
}
