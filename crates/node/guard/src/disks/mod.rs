//! The guard's part in the disk process (protocol, 5.8): it supervises that process, sends it the lease, and holds its
//! listening sockets, so that clients wait in their backlogs during a restart. [`DiskLink`] is the other end.

mod channel;
mod link;
mod supervisor;

use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_rules::Now;
use model::{Generation, Incarnation};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use vm_handle::Pidfd;

pub use self::link::DiskLink;
pub(crate) use self::supervisor::DiskSupervisor;
use crate::files;
use crate::wire::WireIdentity;

/// The guard's socket in [`directory`]. The guard takes any client of its other socket for a new daemon.
const SOCKET: &str = "guard.sock";
/// How long the disk process may take to exit after each signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(6);

/// A lease, and the generation that it was granted to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// `None` outside a cluster.
    pub holder: Option<(Incarnation, Generation)>,
    /// The expiry time, by [`crate::boottime`].
    pub until: Now,
}

impl Lease {
    pub(crate) fn new(identity: Option<WireIdentity>, until: Now) -> Self {
        Self { holder: identity.map(|it| (it.inc, it.generation)), until }
    }
}

/// Returns the directory with the lock of the disk process, and the sockets between it and the other two.
pub fn directory(run_dir: &Path) -> PathBuf {
    run_dir.join("disk-process")
}

/// Creates [`directory`], accessible only to this user, and returns it.
pub fn create_directory(run_dir: &Path) -> io::Result<PathBuf> {
    let dir = directory(run_dir);
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    Ok(dir)
}

/// Returns the disk process that holds the lock of [`directory`].
pub fn find(dir: &Path) -> Option<Pidfd> {
    let holder = || files::lock_holder(&files::lock_file(dir)).ok()??;
    let pid = holder()?;
    // The lock is still held after opening the pidfd, so the pid was not reused.
    Pidfd::open(pid).ok().filter(|_| holder() == Some(pid))
}

/// Asks a disk process to close its replicas and exit, and kills it if that takes too long.
pub async fn terminate(process: Pidfd) {
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        if let Err(error) = process.signal(signal) {
            tracing::error!(%error, %signal, "cannot signal the disk process");
        }
        if tokio::time::timeout(EXIT_TIMEOUT, process.exited()).await.is_ok() {
            return;
        }
    }
}
