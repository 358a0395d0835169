//! Spawns QEMU as an unprivileged process that is independent of the daemon, or as a probe that ends with it.
#![allow(unsafe_code)] // Code that runs between fork and exec is unsafe.

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl, open};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use nix::unistd::{Gid, Pid, Uid, getpid, getppid, setgroups, setresgid, setresuid, setsid, write};

/// The credentials and CPU affinity of the process.
#[derive(Debug, Clone)]
pub(super) struct Identity {
    pub uid: u32,
    pub gid: u32,
    /// Supplementary groups: that of `/dev/kvm`, or none.
    pub groups: Vec<u32>,
    /// The CPUs that it may use; empty inherits the daemon's.
    pub cpus: Vec<usize>,
    /// The kernel kills it when the thread that has spawned it ends.
    pub ends_with_thread: bool,
}

/// Makes the kernel kill the command's process when the thread that spawns it ends.
pub(super) fn kill_with_parent(command: &mut Command) {
    let parent = getpid();
    // SAFETY: the closure only makes system calls, like that of `spawn`.
    unsafe {
        command.pre_exec(move || {
            set_pdeathsig(Signal::SIGKILL)?;
            // The parent may have died before the signal was set.
            if getppid() == parent { Ok(()) } else { Err(Errno::ECANCELED.into()) }
        });
    }
}

/// Spawns the program in a new session with its output in `log`. Only the descriptors in `inherit` stay open, under
/// their current numbers. Returns the PID of the child, which the caller must reap.
pub(super) fn spawn(
    binary: &Path,
    arguments: &[String],
    log: File,
    inherit: Vec<RawFd>,
    identity: Identity,
) -> io::Result<i32> {
    let mut command = Command::new(binary);
    command
        .args(arguments)
        .env_clear()
        .env("LC_ALL", "C") // Its messages are quoted in our errors.
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    let uid = Uid::from_raw(identity.uid);
    let gid = Gid::from_raw(identity.gid);
    let groups: Vec<Gid> = identity.groups.into_iter().map(Gid::from_raw).collect();
    let mut cpus = CpuSet::new();
    identity.cpus.iter().try_for_each(|cpu| cpus.set(*cpu))?;
    let cpus = (!identity.cpus.is_empty()).then_some(cpus);
    // SAFETY: the closure only makes system calls. It neither allocates nor takes locks, which the child of a threaded
    // process must not do.
    unsafe {
        command.pre_exec(move || {
            // The daemon's exit, or a signal to its session, must not affect the guest.
            setsid()?;
            // A failure here does not prevent the start.
            let _ = reset_oom_score();
            close_others_at_exec()?;
            for fd in &inherit {
                // SAFETY: the caller holds these descriptors open over the start.
                let fd = std::os::fd::BorrowedFd::borrow_raw(*fd);
                fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty()))?;
            }
            if let Some(cpus) = &cpus {
                sched_setaffinity(Pid::from_raw(0), cpus)?;
            }
            setgroups(&groups)?;
            setresgid(gid, gid, gid)?;
            setresuid(uid, uid, uid)?;
            Ok(())
        });
    }
    if identity.ends_with_thread {
        // After the change of user, which would clear the setting.
        kill_with_parent(&mut command);
    }
    command.spawn().map(|child| child.id() as i32)
}

/// Marks all descriptors except the standard three as close-on-exec, including any that a library left inheritable.
fn close_others_at_exec() -> nix::Result<()> {
    // SAFETY: the call takes three integers.
    let done = unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    Errno::result(done).map(drop)
}

/// Resets `oom_score_adj`. A service manager may protect the daemon from the OOM killer, and the guest, which is what
/// uses the memory, must not inherit that.
fn reset_oom_score() -> nix::Result<()> {
    let score = open(c"/proc/self/oom_score_adj", OFlag::O_WRONLY | OFlag::O_CLOEXEC, Mode::empty())?;
    write(&score, b"0").map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_does_not_inherit_our_oom_score() {
        const SCORE: &str = "/proc/self/oom_score_adj";
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let before = std::fs::read_to_string(SCORE).unwrap();
        // Raise the score, because lowering it needs a capability that root may lack.
        std::fs::write(SCORE, "100").unwrap();
        let identity = Identity { uid: 0, gid: 0, groups: Vec::new(), cpus: Vec::new(), ends_with_thread: false };
        let started = spawn(Path::new("/bin/cat"), &[SCORE.into()], File::create(&log).unwrap(), Vec::new(), identity);
        std::fs::write(SCORE, before).unwrap();
        let process = Pid::from_raw(started.unwrap());
        nix::sys::wait::waitpid(process, None).unwrap();
        assert_eq!(std::fs::read_to_string(log).unwrap(), "0\n");
    }
}
