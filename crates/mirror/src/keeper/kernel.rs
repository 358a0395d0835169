//! The interface to disks that the kernel replicates. The crate `drbd` implements it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use model::{DiskId, Mirror, ReplicaId, RunId};

use super::{KeeperConfig, KeeperError, ReplicaStatus};
use crate::driver::Authority;

/// Starts a [`KernelDriver`]. It is called once the run directory exists.
pub type StartKernelDriver = fn(&KeeperConfig, Arc<dyn Authority>) -> Result<Arc<dyn KernelDriver>, KeeperError>;

/// The kernel-replicated disks of one node.
#[async_trait]
pub trait KernelDriver: Send + Sync {
    /// The disk, if it is one of the kernel's and has a replica here.
    fn disk(&self, disk: DiskId) -> Option<Arc<dyn KernelDisk>>;

    /// The disk, as soon as the log has given it to this node.
    async fn wait_for(&self, disk: DiskId, within: Duration) -> Result<Arc<dyn KernelDisk>, KeeperError>;

    /// Whether there is such a replica, known to the log or not.
    fn has(&self, disk: DiskId, replica: ReplicaId) -> bool;

    /// Notes a new replica on a block device; it is made when the log has the disk.
    fn create(&self, disk: DiskId, replica: ReplicaId, device: &std::path::Path) -> Result<(), KeeperError>;

    /// Ends a replica and forgets it. Nothing happens to its block device. What is gone is no error.
    async fn remove(&self, disk: DiskId, replica: ReplicaId) -> Result<(), KeeperError>;

    /// Lets this node's replica take the other one's history.
    fn give_up(&self, disk: DiskId) -> Result<(), KeeperError>;

    /// All of them.
    fn all(&self) -> Vec<Arc<dyn KernelDisk>>;

    /// Nobody decides any more.
    async fn shutdown(&self);
}

/// This node's replica of a kernel-replicated disk.
#[async_trait]
pub trait KernelDisk: Send + Sync {
    /// Returns the disk's ID.
    fn id(&self) -> DiskId;

    /// The device, as soon as the run may use it.
    ///
    /// # Errors
    /// [`KeeperError::Late`].
    async fn usable(&self, part: Part, within: Duration) -> Result<PathBuf, KeeperError>;

    /// Gives the device back after the end of all runs up to this one, before the disk is disowned.
    ///
    /// # Errors
    /// [`KeeperError::Late`]: somebody has it open yet.
    async fn release(&self, run: Option<RunId>, within: Duration) -> Result<(), KeeperError>;

    /// Waits until the log knows of all that was answered here without the other node (protocol, 7.2).
    async fn accounted_for(&self, what: &'static str, within: Duration) -> Result<(), KeeperError>;

    /// SHA-256 of each `chunk` bytes of this node's replica, hexadecimal. Nobody uses the disk.
    ///
    /// # Errors
    /// [`KeeperError::Folder`] with what the device says.
    async fn digests(&self, chunk: u64) -> Result<Vec<String>, KeeperError>;

    /// How it is, in the words of `/proc/drbd`.
    fn status(&self, mirror: &Mirror) -> ReplicaStatus;
}

/// Whether a run is to be served, or waits for its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The run is the primary.
    Serving(RunId),
    /// The run is the target of a migration.
    Coming(RunId),
}
