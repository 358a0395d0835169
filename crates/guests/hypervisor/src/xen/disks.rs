//! The host devices behind a domain's disks.
//!
//! A block device is passed to Xen as it is. For a file, `xl` creates a loop device that ends with the domain. An NBD
//! export becomes a block device through the kernel's NBD client, tagged with the run's directory so that any daemon
//! can find and remove it.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vm_handle::devices::{drbd_minor, in_flight, loops_of};

use super::nbd;
use super::run::Run;
use super::{DOMAIN_POLL_INTERVAL, XL_TIMEOUT, xl};
use crate::error::{Error, Result};
use crate::machine::{DiskSource, DiskSpec, MachineSpec};
use crate::nbd::Export;
use crate::rundir::RunDir;

/// Makes DRBD copy the data that it sends (DRBD 8.4 User's Guide, "Setting DRBD module parameters for use with Xen").
/// Otherwise it lends the guest's pages to the network stack, and blkback can neither complete a request nor close the
/// disk while one is lent.
const DRBD_DISABLE_SENDPAGE: &str = "/sys/module/drbd/parameters/disable_sendpage";

/// The host device behind a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Backing {
    id: String,
    /// A file or block device.
    pub path: PathBuf,
    /// The NBD export behind the block device, if any.
    served: Option<Export>,
}

impl AsRef<Path> for Backing {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

/// Returns the tag of a disk's NBD device.
fn device_tag(dir: &RunDir, id: &str) -> String {
    dir.path().join(id).display().to_string()
}

/// Provides a file or block device for a disk. Also returns the connection to its NBD server, if it has one.
pub(super) async fn attach(dir: &RunDir, spec: &MachineSpec, disk: &DiskSpec) -> Result<(Backing, Option<UnixStream>)> {
    let (id, instance, sector_bytes) = (disk.id.clone(), &spec.instance, spec.xen.nbd_sector_bytes);
    match &disk.source {
        DiskSource::File { path, .. } => {
            // Fail early, because `xl`'s own error is verbose.
            fs::metadata(path).map_err(Error::io(format!("find {id} of instance {instance}, {}", path.display())))?;
            if drbd_minor(path).is_some() {
                fs::write(DRBD_DISABLE_SENDPAGE, "1").map_err(Error::io(format!("write {DRBD_DISABLE_SENDPAGE}")))?;
            }
            Ok((Backing { id, path: path.clone(), served: None }, None))
        }
        DiskSource::Rbd(_) => Err(Error::BadSpec {
            instance: instance.clone(),
            problem: format!("{id} is in Ceph, which Xen can't open"),
        }),
        DiskSource::Nbd { socket, export, reconnect_delay_s } => {
            let export = Export { socket: socket.clone(), name: export.clone() };
            let timeout = Duration::from_secs((*reconnect_delay_s).into());
            let (wanted, tag) = (export.clone(), device_tag(dir, &id));
            let what = format!("connect {id} of instance {instance} to {}", socket.display());
            let attaching = fsutil::blocking(move || nbd::attach(&wanted, &tag, sector_bytes, timeout));
            let (path, connection) = attaching.await.map_err(Error::io(what))?;
            Ok((Backing { id, path, served: Some(export) }, Some(connection)))
        }
    }
}

/// Keeps a run's disks connected to their NBD servers, forever. `connections` are the current ones, where this daemon
/// made them.
pub(super) fn keep_connected(
    dir: &RunDir,
    disks: &[Backing],
    connections: Vec<Option<UnixStream>>,
) -> impl Future<Output = ()> + Send + use<> {
    let connections = connections.into_iter().chain(std::iter::repeat_with(|| None));
    let served = disks.iter().zip(connections).filter_map(|(disk, connection)| {
        let export = disk.served.clone()?;
        Some(nbd::keep_connected(export, device_tag(dir, &disk.id), connection))
    });
    let mut tasks: tokio::task::JoinSet<()> = served.collect();
    async move { while tasks.join_next().await.is_some() {} }
}

/// Removes the NBD devices of a run.
pub(super) async fn detach(dir: &RunDir) {
    let prefix = device_tag(dir, "");
    if let Err(error) = fsutil::blocking(move || nbd::detach(&prefix)).await {
        tracing::error!(run = %dir.path().display(), %error, "cannot disconnect a run's disks");
    }
}

/// Waits until the kernel has completed and synced a suspended guest's writes.
pub(super) async fn flush_writes(run: &Run) -> Result<()> {
    for Backing { id, path, .. } in run.record.disks.clone() {
        let what = format!("wait for the writes of instance {} to {id}", run.record.instance);
        let settling = async {
            let mut devices = loops_of(&path)?;
            devices.push(path.clone());
            while in_flight(&devices)? {
                tokio::time::sleep(DOMAIN_POLL_INTERVAL).await;
            }
            fsutil::blocking(move || fs::File::open(path)?.sync_all()).await
        };
        settling.await.map_err(Error::io(what))?;
    }
    Ok(())
}

/// Makes a grown disk's new size visible to the guest. Blkback checks the device's size on each request.
pub(super) async fn resize(run: &Run, disk: &DiskSpec, bytes: u64) -> Result<()> {
    let what = format!("show instance {} the new size of {}", run.record.instance, disk.id);
    match run.record.disks.iter().find(|backing| backing.id == disk.id) {
        Some(Backing { served: Some(export), .. }) => {
            let (export, tag) = (export.clone(), device_tag(&run.dir, &disk.id));
            fsutil::blocking(move || nbd::resize(&export, &tag, bytes)).await.map_err(Error::io(what))
        }
        Some(Backing { path, .. }) => {
            for device in loops_of(path).map_err(Error::io(what))? {
                xl::output(Path::new("losetup"), &["-c", &device.to_string_lossy()], XL_TIMEOUT).await?;
            }
            Ok(())
        }
        None => {
            let problem = format!("it has no disk {}", disk.id);
            Err(Error::BadSpec { instance: run.record.instance.clone(), problem })
        }
    }
}
