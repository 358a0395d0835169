//! The scratch replica of a start trial.
//!
//! The disk process serves only the replicas that the state lists. So the daemon creates, opens and writes this one with
//! the same code, and only checks that the disk process can be reached as QEMU would reach it.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use mirror::backing::{Backing, BackingError, BootLocation, Limits, Paths};
use mirror::engine::Superblock;
use mirror::wire::{Content, Range};
use model::{DiskId, MirrorMode, ReplicaId, Uuid};
use tokio::time::timeout;

use super::{Disks, MIB};
use crate::{chain, mounts};

/// Its directories, beside the replicas and in the run directory. No listing takes this name for a disk's.
const DIRECTORY: &str = ".trial";
/// For each step. Unlike a query, a change waits for the journal of a busy file system.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
static BLOCK: [u8; 4096] = [0xff; 4096];

impl Disks {
    /// Returns the data of a new replica, whose files are already deleted. Only one call may run at a time.
    pub(crate) async fn scratch_replica(&self) -> Result<File, String> {
        let (root, state_dir, run_dir) = (self.config.replicas(), self.config.state_dir.clone(), &self.config.run_dir);
        let boot_dir = run_dir.join(DIRECTORY);
        // A missing root may be a mount point that is about to be used, so it is not created.
        let has_root = on(&root, Path::try_exists).await?;
        let dir = if has_root { root } else { state_dir }.join(DIRECTORY);
        let created = async {
            for dir in [&dir, &boot_dir] {
                // A daemon may have died during a trial.
                on(dir, |dir| remove(dir).and_then(|()| fs::create_dir(dir))).await?;
            }
            let paths = Paths::beside(dir.join("scratch"));
            let too_slow = |_| format!("{} was not written within {} s", dir.display(), WRITE_TIMEOUT.as_secs());
            timeout(WRITE_TIMEOUT, write(&paths, &boot_dir)).await.map_err(too_slow)?.map_err(|error| chain(&error))?;
            on(&paths.data, |data| File::open(data)).await
        };
        let data = created.await;
        let removed = on(&boot_dir, remove).await.and(on(&dir, remove).await);
        data.and_then(|data| removed.map(|()| data))
    }

    /// Fails unless the socket of mirrored disks accepts connections, as it does even while the disk process restarts.
    pub(crate) async fn check_socket(&self) -> Result<(), String> {
        let path = self.config.run_dir.join("mirror/disks.nbd");
        let connected = tokio::net::UnixStream::connect(&path).await;
        connected.map(drop).map_err(|error| format!("can't connect to {}: {error}", path.display()))
    }
}

async fn write(paths: &Paths, boot_dir: &Path) -> Result<(), BackingError> {
    let (disk, replica) = (DiskId(Uuid::max()), ReplicaId(Uuid::max()));
    Backing::create(paths, &Superblock::new_in_sync(disk, replica, MIB, Default::default(), MirrorMode::Strict))
        .await?;
    let boot = BootLocation { directory: boot_dir.to_owned(), boot: Uuid::max() };
    let opened = Backing::open(paths, &boot, Limits::default()).await?;
    let block = Range { offset: 0, len: BLOCK.len() as u64 };
    opened.backing.write(block, Content::Data(bytes::Bytes::from_static(&BLOCK)), true).await
}

fn remove(dir: &Path) -> io::Result<()> {
    fs::remove_dir_all(dir).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Makes a call on a file system that may hang.
async fn on<T: Send + 'static>(path: &Path, call: fn(&Path) -> io::Result<T>) -> Result<T, String> {
    let outcome = mounts::probe_within(WRITE_TIMEOUT, path, call)
        .await
        .and_then(|outcome| outcome.map_err(|error| error.to_string()));
    outcome.map_err(|why| format!("can't use {}: {why}", path.display()))
}
