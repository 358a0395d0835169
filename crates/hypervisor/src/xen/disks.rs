//! What is behind a domain's disks on this node.
//!
//! A block device is given to Xen as it is. For a file `xl` makes a loop device, which ends with the domain. What a server
//! serves becomes a block device by the kernel's NBD client, marked with the run's directory, so that it is found and removed
//! whoever made it.

use std::fs;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::nbd::{self, Export};
use super::run::Run;
use super::{ANSWER, LOOK, xl};
use crate::error::{Error, Result};
use crate::machine::{DiskSource, DiskSpec};
use crate::rundir::RunDir;

/// Makes DRBD copy what it sends (its User's Guide 8.4, "Setting DRBD module parameters for use with Xen"). Else it lends the
/// guest's own pages to the network; Xen's side of a disk does not end a request, nor close the disk, while one is lent.
const DRBD_COPIES: &str = "/sys/module/drbd/parameters/disable_sendpage";

/// What is behind a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Backing {
    /// The disk's id.
    id: String,
    /// A file or block device.
    pub path: PathBuf,
    /// Who serves the block device.
    served: Option<Export>,
}

/// How a disk's device is marked.
fn mark(dir: &RunDir, id: &str) -> String {
    dir.path().join(id).display().to_string()
}

/// Does what blocks where that does no harm.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// Makes a file or block device of a disk, and returns the connection to its server if it has one.
pub(super) async fn attach(dir: &RunDir, instance: &str, disk: &DiskSpec) -> Result<(Backing, Option<UnixStream>)> {
    let id = disk.id.clone();
    match &disk.source {
        DiskSource::File { path, .. } => {
            // `xl` would say so, too, but at length.
            fs::metadata(path).map_err(Error::io(format!("find {id} of instance {instance}, {}", path.display())))?;
            if drbd_minor(path).is_some() {
                fs::write(DRBD_COPIES, "1").map_err(Error::io(format!("write {DRBD_COPIES}")))?;
            }
            Ok((Backing { id, path: path.clone(), served: None }, None))
        }
        DiskSource::Nbd { socket, export, reconnect_delay_s } => {
            let export = Export { socket: socket.clone(), name: export.clone() };
            let patience = Duration::from_secs((*reconnect_delay_s).into());
            let (wanted, mark) = (export.clone(), mark(dir, &id));
            let what = format!("connect {id} of instance {instance} to {}", socket.display());
            let attaching = blocking(move || nbd::attach(&wanted, &mark, patience));
            let (path, connection) = attaching.await.map_err(Error::io(what))?;
            Ok((Backing { id, path, served: Some(export) }, Some(connection)))
        }
    }
}

/// Keeps a run's disks connected to their servers, for ever; `connections` are what they have now, as far as this daemon made
/// them.
pub(super) fn keep(
    dir: &RunDir,
    disks: &[Backing],
    connections: Vec<Option<UnixStream>>,
) -> impl Future<Output = ()> + Send + use<> {
    let connections = connections.into_iter().chain(std::iter::repeat_with(|| None));
    let served = disks.iter().zip(connections).filter_map(|(disk, connection)| {
        let export = disk.served.clone()?;
        Some(nbd::keep(export, mark(dir, &disk.id), connection))
    });
    let mut keeping: tokio::task::JoinSet<()> = served.collect();
    async move { while keeping.join_next().await.is_some() {} }
}

/// Removes the devices that were made for a run.
pub(super) async fn detach(dir: &RunDir) {
    let marks = mark(dir, "");
    if let Err(error) = blocking(move || nbd::detach(&marks)).await {
        tracing::error!(run = %dir.path().display(), %error, "cannot disconnect a run's disks");
    }
}

/// Waits until what a suspended guest has written is on its disks. The kernel may still be at it.
pub(super) async fn settle(run: &Run) -> Result<()> {
    for Backing { id, path, .. } in run.record.disks.clone() {
        let what = format!("wait for the writes of instance {} to {id}", run.record.instance);
        let settling = async {
            let mut devices = loops_of(&path)?;
            devices.push(path.clone());
            while in_flight(&devices)? {
                tokio::time::sleep(LOOK).await;
            }
            blocking(move || fs::File::open(path)?.sync_all()).await
        };
        settling.await.map_err(Error::io(what))?;
    }
    Ok(())
}

/// Whether the kernel is at requests to some of these disks. What can't be found out is none.
pub(super) fn are_busy(disks: &[Backing]) -> bool {
    let busy = |disk: &Backing| {
        let mut devices = loops_of(&disk.path)?;
        devices.push(disk.path.clone());
        in_flight(&devices)
    };
    disks.iter().any(|disk| is_suspended(&disk.path) || busy(disk).unwrap_or(false))
}

fn drbd_minor(device: &Path) -> Option<&str> {
    device.to_str()?.strip_prefix("/dev/drbd")
}

/// Whether it is a device of DRBD that stands still. Requests wait before it then, where no counter sees them.
fn is_suspended(device: &Path) -> bool {
    let Some(minor) = drbd_minor(device) else { return false };
    let all = fs::read_to_string("/proc/drbd").unwrap_or_default();
    let line = all.lines().find(|line| line.trim_start().starts_with(&format!("{minor}: ")));
    line.and_then(|line| line.split_whitespace().next_back()).is_some_and(|flags| flags.starts_with('s'))
}

/// Blocks until the disks were idle at two looks in a row, because one request may follow the other; `false` if that takes too long.
pub(super) fn rest(disks: &[Backing], patience: Duration) -> bool {
    let (begun, mut was_busy) = (Instant::now(), false);
    loop {
        let is_busy = are_busy(disks);
        if !(is_busy || was_busy) || begun.elapsed() > patience {
            return !is_busy;
        }
        was_busy = is_busy;
        std::thread::sleep(LOOK);
    }
}

/// Whether there are requests that one of these block devices has not done. Others than block devices have none.
fn in_flight(devices: &[PathBuf]) -> io::Result<bool> {
    for device in devices {
        let device = device.canonicalize()?;
        let Some(name) = device.file_name() else { continue };
        let counts = fs::read_to_string(Path::new("/sys/class/block").join(name).join("inflight"));
        if counts.is_ok_and(|counts| counts.split_ascii_whitespace().any(|count| count != "0")) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Shows a guest that a disk has grown. Its driver looks at the device's size with each request.
pub(super) async fn resize(run: &Run, disk: &DiskSpec, bytes: u64) -> Result<()> {
    let what = format!("show instance {} the new size of {}", run.record.instance, disk.id);
    match run.record.disks.iter().find(|backing| backing.id == disk.id) {
        Some(Backing { served: Some(export), .. }) => {
            let (export, mark) = (export.clone(), mark(&run.dir, &disk.id));
            blocking(move || nbd::resize(&export, &mark, bytes)).await.map_err(Error::io(what))
        }
        Some(Backing { path, .. }) => {
            for device in loops_of(path).map_err(Error::io(what))? {
                xl::ask(Path::new("losetup"), &["-c", &device.to_string_lossy()], ANSWER).await?;
            }
            Ok(())
        }
        None => {
            let problem = format!("it has no disk {}", disk.id);
            Err(Error::BadSpec { instance: run.record.instance.clone(), problem })
        }
    }
}

/// The loop devices of a file; a block device has none.
fn loops_of(file: &Path) -> io::Result<Vec<PathBuf>> {
    let file = file.canonicalize()?;
    let mut found = Vec::new();
    for entry in fs::read_dir("/sys/block")? {
        let entry = entry?;
        let backing = fs::read_to_string(entry.path().join("loop/backing_file")).unwrap_or_default();
        if Path::new(backing.trim_end_matches('\n')) == file {
            found.push(Path::new("/dev").join(entry.file_name()));
        }
    }
    Ok(found)
}
