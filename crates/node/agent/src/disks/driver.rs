//! The interface of all disk templates, and the choice of a template's driver.

use std::path::PathBuf;

use async_trait::async_trait;
use hypervisor::DiskSource;
use model::{DiskTemplate, RunId};
use protocol::Failure;
use protocol::agent::DiskRef;
use storage::Health;

use super::file::FileDisk;
use super::mirrored::MirroredDisk;
use super::plain::PlainDisk;
use super::rbd::RbdDisk;
use super::{Disks, Exporting, spec_of};

/// One disk, or this node's replica of it. Every operation is idempotent, because an interrupted job step is run again.
#[async_trait]
pub(super) trait Driver: Send + Sync {
    /// Allocates and zeroes a part of the space that the disk needs for `size_mib`. Returns the MiB that are left.
    async fn zero(&self, size_mib: u64) -> Result<u64, Failure>;

    /// Creates the disk, unless it exists.
    async fn create(&self) -> Result<(), Failure>;

    /// Removes the disk and its content, if it exists.
    async fn remove(&self) -> Result<(), Failure>;

    /// Follows the disk's instance to its new name.
    async fn rename(&self, to: &str) -> Result<(), Failure>;

    /// Grows the disk. A running guest is not notified.
    async fn grow(&self, size_mib: u64) -> Result<(), Failure>;

    /// See [`protocol::agent::Call::MeasureDisk`].
    async fn measure(&self) -> Result<u64, Failure>;

    /// Checks that the disk exists, and changes nothing. The error says why its state is unknown.
    async fn check(&self) -> Result<Health, String>;

    /// Returns the bytes that it takes, without its snapshots if those are stored apart. It must not read the disk itself.
    async fn allocated(&self) -> Option<u64>;

    /// Returns the source through which a hypervisor opens the disk.
    async fn source(&self, run: RunId, how: Exporting) -> Result<DiskSource, Failure>;

    /// Makes the disk a file or block device of this node, and returns its path.
    async fn attach(&self, run: Option<RunId>) -> Result<PathBuf, Failure>;

    /// Undoes [`attach`](Self::attach); with `force`, even if the file is open. Most disks need nothing.
    async fn detach(&self, _run: Option<RunId>, _force: bool) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns the block device whose counters show a stall of the disk, or a directory on that device.
    fn monitored_path(&self) -> Option<PathBuf>;
}

impl Disks {
    pub(super) fn driver<'a>(&'a self, disk: &'a DiskRef) -> Result<Box<dyn Driver + 'a>, Failure> {
        match disk.template {
            DiskTemplate::File | DiskTemplate::SharedFile => Ok(Box::new(FileDisk { disk, spec: spec_of(disk) })),
            DiskTemplate::Plain => Ok(Box::new(PlainDisk { config: &self.config, spec: spec_of(disk) })),
            DiskTemplate::Drbd => Ok(Box::new(MirroredDisk { disks: self, disk })),
            DiskTemplate::Rbd => Ok(Box::new(RbdDisk { disks: self, disk, image: self.ceph.image(&disk.disk)? })),
            DiskTemplate::Diskless => Err(Failure::failed(format!("instance {} is diskless", disk.instance))),
        }
    }
}
