//! Restricts the files that a program can open; see landlock(7).
#![allow(unsafe_code)] // nix does not wrap these three system calls.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nix::errno::Errno;

const CREATE_RULESET_VERSION: u32 = 1;
const RULE_PATH_BENEATH: u32 = 1;
const EXECUTE: u64 = 1;
const WRITE_FILE: u64 = 1 << 1;
const READ_FILE: u64 = 1 << 2;
const READ_DIR: u64 = 1 << 3;

#[repr(C, packed)]
struct PathBeneath {
    allowed_access: u64,
    parent_fd: RawFd,
}

/// Rules under which only the given paths can be read, only `/dev/null` written, and nothing created or removed.
pub(super) struct Ruleset(OwnedFd);

impl Ruleset {
    /// Skips paths that do not exist. Fails if the kernel has no Landlock.
    pub fn new<'a>(readable: impl IntoIterator<Item = &'a Path>) -> io::Result<Self> {
        // SAFETY: with this flag the call reads no memory.
        let version =
            unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, 0_usize, 0_usize, CREATE_RULESET_VERSION) };
        // Every right that this kernel knows is denied by default.
        let rights = match Errno::result(version)? {
            1 => 13,
            2 => 14,
            3 | 4 => 15,
            _ => 16,
        };
        let handled: u64 = (1 << rights) - 1;
        // SAFETY: the first version of `landlock_ruleset_attr` is this one integer.
        let fd = unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, &raw const handled, size_of::<u64>(), 0) };
        // SAFETY: the descriptor is new.
        let ruleset = Self(unsafe { OwnedFd::from_raw_fd(Errno::result(fd)? as RawFd) });
        for path in readable {
            match File::options().read(true).custom_flags(libc::O_PATH).open(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                opened => ruleset.allow(&opened?, EXECUTE | READ_FILE)?,
            }
        }
        // QEMU tests on it whether locks work, and otherwise ignores those of a running machine.
        ruleset.allow(&File::open("/dev/null")?, READ_FILE | WRITE_FILE)?;
        Ok(ruleset)
    }

    fn allow(&self, file: &File, access: u64) -> io::Result<()> {
        let allowed_access = access | if file.metadata()?.is_dir() { READ_DIR } else { 0 };
        let rule = PathBeneath { allowed_access, parent_fd: file.as_raw_fd() };
        // SAFETY: `rule` has the layout of `landlock_path_beneath_attr`.
        let done = unsafe {
            libc::syscall(libc::SYS_landlock_add_rule, self.0.as_raw_fd(), RULE_PATH_BENEATH, &raw const rule, 0)
        };
        Ok(Errno::result(done).map(drop)?)
    }

    /// Restricts the calling thread. It may be called between fork and exec.
    pub fn enforce(&self) -> nix::Result<()> {
        // SAFETY: the call takes two integers.
        Errno::result(unsafe { libc::syscall(libc::SYS_landlock_restrict_self, self.0.as_raw_fd(), 0) }).map(drop)
    }
}
