//! Mounts that are in no directory tree, and last as long as a file descriptor.
//!
//! The kernel unmounts one when its last user ends, even by SIGKILL. Nothing can be written below an empty mount point,
//! and no other process can come across a mount that hangs.

use std::fs::File;
use std::io;

use nix::mount::MsFlags;
use nix::sched::{CloneFlags, unshare};

/// Any directory will do, and this one exists.
pub(super) const MOUNT_POINT: &str = "/tmp";
/// Keeps what is on the file system from leading to this node's files and devices. `nix` has no name for `nosymfollow`.
pub(super) const RESTRICTIONS: MsFlags =
    MsFlags::MS_NODEV.union(MsFlags::MS_NOEXEC).union(MsFlags::MS_NOATIME).union(MsFlags::from_bits_retain(256));
pub(super) const NONE: Option<&str> = None;

/// Has `attach` mount something on [`MOUNT_POINT`], and returns the root directory of that.
pub(super) fn mount(attach: impl FnOnce() -> io::Result<()> + Send) -> io::Result<File> {
    let in_new_namespace = || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        nix::mount::mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
        attach().and_then(|()| File::open(MOUNT_POINT))
    };
    // The namespace ends with the thread, which detaches the mount.
    let joined = std::thread::scope(|scope| scope.spawn(in_new_namespace).join());
    joined.unwrap_or_else(|_| Err(io::Error::other("a thread has panicked")))
}
