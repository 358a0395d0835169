//! Prevents two script runs on the same disks from overlapping, even across a crash of the daemon.
//!
//! The lock is a `flock`, which belongs to an open file description and not to a process. The script and its children
//! inherit that description, so the lock is released only when the last of them has exited.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use nix::libc::O_CLOEXEC;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgid, getpgrp, getpid};

use crate::error::{Error, Result, io};

/// How long a killed process may take to exit. It first has to finish any I/O on a slow disk.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the lock is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Acquires the lock. Scripts that hold it are left over from a dead daemon or an abandoned run, and are killed with
/// their process groups. Returns `None` if `give_up` returns true first.
pub(crate) fn acquire(lock_file: &Path, give_up: impl Fn() -> bool) -> Result<Option<File>> {
    if let Some(dir) = lock_file.parent() {
        fs::create_dir_all(dir).map_err(io("create the directory", dir))?;
    }
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(lock_file)
        .map_err(io("open", lock_file))?;
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => return Err(io("lock", lock_file)(error)),
        }
        if give_up() {
            return Ok(None);
        }
        // The lock can be held even if no script holds it: a run whose script has exited may not have released it yet.
        kill_holders(&file, lock_file, 0, deadline)?;
        thread::sleep(POLL_INTERVAL);
    }
}

/// Kills every other process that holds the lock, and waits until they have exited. The caller keeps the lock
/// meanwhile, so this cannot kill a new run that has just acquired it. Call it on the thread that has acquired the lock.
pub(crate) fn kill_other_holders(file: &File, lock_file: &Path) -> Result<()> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    // An older process can't have inherited it. The guests and the disk process have thousands of descriptors.
    let since = start_time(Path::new("/proc/thread-self")).unwrap_or(0);
    while kill_holders(file, lock_file, since, deadline)? {
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Kills the scripts that hold the lock, and returns whether there were any. The caller must repeat it, because one may
/// have forked during the scan.
fn kill_holders(file: &File, lock_file: &Path, since: u64, deadline: Instant) -> Result<bool> {
    let holders = holders(file, since).map_err(io("look for the holders of", lock_file))?;
    for pid in &holders {
        kill_holder(*pid);
    }
    if Instant::now() >= deadline {
        let pids = holders.into_iter().map(Pid::as_raw).collect();
        return Err(Error::Busy { lock_file: lock_file.to_owned(), seconds: EXIT_TIMEOUT.as_secs(), pids });
    }
    Ok(!holders.is_empty())
}

fn kill_holder(pid: Pid) {
    tracing::warn!(pid = pid.as_raw(), "killing a leftover process of an OS script");
    // The group or the process may have exited already.
    let _ = match getpgid(Some(pid)) {
        Ok(group) if group != getpgrp() => killpg(group, Signal::SIGKILL),
        _ => kill(pid, Signal::SIGKILL),
    };
}

/// Returns the processes that have inherited a locked descriptor of `file`'s inode. This excludes the daemon and
/// children that have not called exec yet, in which the descriptor is close-on-exec. It skips those whose
/// [`start_time`] is before `since`.
fn holders(file: &File, since: u64) -> std::io::Result<Vec<Pid>> {
    let meta = file.metadata()?;
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()).map(Pid::from_raw) else {
            continue;
        };
        if pid == getpid() || start_time(&entry.path()).is_some_and(|start| start < since) {
            continue;
        }
        // Processes and descriptors can disappear during the scan.
        let Ok(descriptors) = fs::read_dir(entry.path().join("fdinfo")) else { continue };
        let holds = descriptors.flatten().any(|descriptor| {
            // Compare the inode number first: `stat` would block on a hung file system.
            fs::read_to_string(descriptor.path()).is_ok_and(|info| inherited_lock(&info, meta.ino()))
                && fs::metadata(entry.path().join("fd").join(descriptor.file_name()))
                    .is_ok_and(|other| (other.dev(), other.ino()) == (meta.dev(), meta.ino()))
        });
        if holds {
            found.push(pid);
        }
    }
    Ok(found)
}

/// Returns the start time of the process or thread with this directory in `/proc`, in clock ticks after the boot.
fn start_time(dir: &Path) -> Option<u64> {
    // It is field 22. The name in parentheses, field 2, may contain anything.
    let stat = fs::read(dir.join("stat")).ok()?;
    String::from_utf8_lossy(&stat).rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

/// Returns whether the text of `/proc/<pid>/fdinfo/<fd>` describes a descriptor that holds a `flock` on this inode and
/// is not close-on-exec.
fn inherited_lock(info: &str, inode: u64) -> bool {
    let field = |name| info.lines().filter_map(move |line: &str| line.strip_prefix(name));
    let flags = field("flags:").next().and_then(|flags| i32::from_str_radix(flags.trim(), 8).ok());
    let locked = field("lock:").any(|lock| {
        let mut words = lock.split_whitespace();
        words.any(|word| word == "FLOCK")
            && words.any(|word| word.rsplit_once(':').is_some_and(|(_, number)| number.parse() == Ok(inode)))
    });
    locked && flags.is_some_and(|flags| flags & O_CLOEXEC == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_is_older_than_the_run_is_not_searched() {
        let dir = tempfile::tempdir().unwrap();
        let lock = acquire(&dir.path().join("lock"), || false).unwrap().unwrap();
        let since = start_time(Path::new("/proc/thread-self")).unwrap();
        let mut command = std::process::Command::new("cat");
        let mut child = command.stdin(std::process::Stdio::piped()).stdout(lock.try_clone().unwrap()).spawn().unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());
        let later = start_time(Path::new(&format!("/proc/{pid}"))).unwrap() + 1;
        assert_eq!([since, later].map(|since| holders(&lock, since).unwrap()), [vec![pid], vec![]]);
        child.wait().unwrap();
    }

    #[test]
    fn only_an_inherited_flock_counts() {
        let info = |flags, lock| format!("pos:\t0\nflags:\t{flags}\nmnt_id:\t27\nino:\t77\n{lock}");
        let flock = "lock:\t1: FLOCK  ADVISORY  WRITE 8357 fe:00:77 0 EOF\n";
        assert!(inherited_lock(&info("0100001", flock), 77));
        assert!(!inherited_lock(&info("02100001", flock), 77), "closed at exec: the daemon's own");
        assert!(!inherited_lock(&info("0100001", flock), 78), "another file");
        assert!(!inherited_lock(&info("0100001", ""), 77), "open, but not locked");
        let posix = "lock:\t1: POSIX  ADVISORY  WRITE 8357 fe:00:77 0 EOF\n";
        assert!(!inherited_lock(&info("0100001", posix), 77), "a lock of another sort");
    }
}
