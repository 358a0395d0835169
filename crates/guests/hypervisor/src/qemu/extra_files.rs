//! Lends a run the files in its extra arguments that only the shared user can use, or that QEMU would create.
//!
//! Their use is unknown, so they can't be opened or copied like [the others](super::lending). The run gets a private
//! mount of their directory instead, in which its UID stands for the shared one. What it creates there belongs to the
//! shared user, so the next run can use it. The mount is attached nowhere, and ends with QEMU's descriptor.
#![allow(unsafe_code)] // Neither nix nor the standard library has these system calls.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};

use super::lending;
use super::users::SharedUser;

/// What may surround a path in an argument.
const SEPARATORS: [char; 4] = [',', '=', ':', '"'];

/// The mounts for a run's extra arguments.
pub(super) struct ExtraFiles {
    shared: SharedUser,
    mounts: Vec<OwnedFd>,
    /// The extra arguments, with the paths through those mounts.
    pub arguments: Vec<String>,
}

impl ExtraFiles {
    /// Prepares the mounts. This may wait for a file server, so it precedes the choice of the UID, which holds a lock.
    pub fn find(shared: SharedUser, extra_args: &[String]) -> io::Result<Self> {
        let mut files = Self { shared, mounts: Vec::new(), arguments: Vec::new() };
        let mut before = "";
        for argument in extra_args {
            let mut rewritten = String::new();
            for piece in argument.split_inclusive(SEPARATORS) {
                let word = piece.trim_end_matches(SEPARATORS);
                let is_for_guest = ["-append", "string=", "value="].contains(&before);
                if word.starts_with('/') && !is_for_guest && needs_shared_user(shared, Path::new(word)) {
                    rewritten.push_str(&files.mount(Path::new(word))?);
                    rewritten.push_str(&piece[word.len()..]);
                } else {
                    rewritten.push_str(piece);
                }
                if before != "-append" {
                    before = piece;
                }
            }
            before = argument.as_str();
            files.arguments.push(rewritten);
        }
        Ok(files)
    }

    /// Returns the path by which QEMU reaches a file.
    fn mount(&mut self, path: &Path) -> io::Result<String> {
        // A link could lead out of the mount.
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let (directory, name) = match path.parent().zip(path.file_name()) {
            Some((parent, name)) if !path.is_dir() => (parent, name.to_string_lossy().into_owned()),
            _ => (path.as_path(), String::new()),
        };
        let opened = lending::as_user(self.shared, || {
            File::options().read(true).custom_flags(libc::O_PATH | libc::O_DIRECTORY).open(directory)
        })?;
        // A directory that is itself named may be shared with the guest, with all that is mounted in it.
        let depth = if name.is_empty() { libc::AT_RECURSIVE } else { 0 };
        let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | (libc::AT_EMPTY_PATH | depth).cast_unsigned();
        // SAFETY: the descriptor is open, and the path is a C string.
        let mount = unsafe { libc::syscall(libc::SYS_open_tree, opened.as_raw_fd(), c"".as_ptr(), flags) };
        let mount = Errno::result(mount)? as RawFd;
        // SAFETY: the descriptor is new, and nothing else owns it.
        self.mounts.push(unsafe { OwnedFd::from_raw_fd(mount) });
        Ok(format!("/proc/self/fd/{mount}/{name}"))
    }

    /// Makes `uid` stand for the shared user in the mounts. Fails on a file system that can't map IDs, such as NFS.
    pub fn lend_to(self, uid: u32) -> io::Result<Self> {
        if self.mounts.is_empty() {
            return Ok(self);
        }
        let namespace = user_namespace(&uid_map(self.shared.uid, uid))?;
        let userns_fd = namespace.as_raw_fd() as u64;
        let change = libc::mount_attr { attr_set: libc::MOUNT_ATTR_IDMAP, attr_clr: 0, propagation: 0, userns_fd };
        let (flags, size) = (libc::AT_EMPTY_PATH | libc::AT_RECURSIVE, size_of::<libc::mount_attr>());
        for mount in self.descriptors() {
            // SAFETY: the descriptor is open, the path is a C string, and the structure has the size that is passed.
            let done =
                unsafe { libc::syscall(libc::SYS_mount_setattr, mount, c"".as_ptr(), flags, &raw const change, size) };
            Errno::result(done)?;
        }
        Ok(self)
    }

    /// Returns what QEMU must inherit.
    pub fn descriptors(&self) -> Vec<RawFd> {
        self.mounts.iter().map(|mount| mount.as_raw_fd()).collect()
    }
}

fn needs_shared_user(shared: SharedUser, path: &Path) -> bool {
    // A file that one run creates would belong to its UID, so the next run could not write it, and another guest could.
    let is_created = !path.exists() && path.parent().is_some_and(|parent| shared.passes(shared.uid, "-w", parent));
    is_created || ["-r", "-w"].iter().any(|access| shared.is_needed(access, path))
}

/// Returns the map that shows the files of `shared` as those of `uid`. The other owners stay, because nothing can be
/// written in a directory whose owner is not mapped.
fn uid_map(shared: u32, uid: u32) -> String {
    let (low, high) = (shared.min(uid), shared.max(uid));
    let others = [(0, low), (low + 1, high), (high + 1, u32::MAX)].into_iter().filter(|(first, end)| first < end);
    let lines = others.map(|(first, end)| format!("{first} {first} {}\n", end - first));
    lines.chain([format!("{shared} {uid} 1\n")]).collect()
}

/// Returns a new user namespace, which is how the kernel takes a map. Only a process of its own can create one.
fn user_namespace(uid_map: &str) -> io::Result<File> {
    let mut command = Command::new("cat");
    command.stdin(Stdio::piped()).stdout(Stdio::null());
    // SAFETY: the closure only makes a system call.
    unsafe { command.pre_exec(|| unshare(CloneFlags::CLONE_NEWUSER).map_err(io::Error::from)) };
    let mut child = command.spawn()?;
    let process = Path::new("/proc").join(child.id().to_string());
    let namespace = fs::write(process.join("uid_map"), uid_map)
        .and_then(|()| fs::write(process.join("gid_map"), format!("0 0 {}\n", u32::MAX)))
        .and_then(|()| File::open(process.join("ns/user")));
    child.kill()?;
    child.wait()?;
    namespace
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt as _, chown};

    use super::*;

    const SHARED: SharedUser = SharedUser { uid: 64_777, gid: 64_777 };

    #[test]
    fn only_a_path_that_needs_the_shared_user_is_lent() {
        let file = tempfile::NamedTempFile::new_in("/var/tmp").unwrap();
        let (path, name) = (file.path().display().to_string(), file.path().file_name().unwrap().display().to_string());
        let is_lent = || {
            let files = ExtraFiles::find(SHARED, &[format!("file,path={path},id=log")]).unwrap();
            let lent = files.descriptors().first().map(|mount| format!("/proc/self/fd/{mount}/{name}"));
            assert_eq!(files.arguments, [format!("file,path={},id=log", lent.as_ref().unwrap_or(&path))]);
            lent.is_some()
        };
        for (owner, mode, expected) in
            [(0, 0o600, false), (SHARED.uid, 0o600, true), (SHARED.uid, 0o640, true), (SHARED.uid, 0o660, false)]
        {
            chown(&file, Some(owner), Some(SHARED.gid)).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
            assert_eq!(is_lent(), expected, "{owner} {mode:o}");
        }
        drop(file);
        assert!(is_lent(), "QEMU would create the log");

        let for_guest = ["-append".into(), format!("log={path}"), format!("name=opt/log,string={path}")];
        assert_eq!(ExtraFiles::find(SHARED, &for_guest).unwrap().arguments, for_guest);
    }
}
