//! Raw system interfaces: pidfds, the TSC, and the code that runs between fork and exec.
//!
//! Code between fork and exec must be async-signal-safe: plain system calls, no allocation, no locks.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use rustix::process::{Pid, PidfdFlags, pidfd_open, pidfd_send_signal};

/// Reads the CPU's time stamp counter, if it has one.
pub(crate) fn tsc() -> Option<u64> {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 CPU has the instruction, and it accesses no memory.
    return Some(unsafe { std::arch::x86_64::_rdtsc() });
    #[cfg(not(target_arch = "x86_64"))]
    None
}

/// A pidfd, which is immune to PID reuse.
#[derive(Debug)]
pub(crate) struct PidFd(OwnedFd);

impl PidFd {
    pub fn open(pid: i32) -> io::Result<PidFd> {
        let pid = Pid::from_raw(pid.max(0)).ok_or(Errno::EINVAL)?;
        Ok(PidFd(pidfd_open(pid, PidfdFlags::empty())?))
    }

    /// Sends a signal. It is not an error if the process has already exited.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let signal = rustix::process::Signal::from_named_raw(signal as i32).ok_or(io::ErrorKind::InvalidInput)?;
        match pidfd_send_signal(&self.0, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits for the process to exit. Returns false on timeout.
    pub fn wait(&self, timeout: Duration) -> io::Result<bool> {
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        let mut fds = [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)];
        loop {
            match poll(&mut fds, timeout) {
                Err(Errno::EINTR) => {}
                result => return Ok(result? > 0),
            }
        }
    }
}

/// Open descriptors of a node's namespaces.
#[derive(Debug)]
pub(crate) struct Namespaces {
    pub net: OwnedFd,
    pub uts: OwnedFd,
    pub pid: OwnedFd,
    pub mnt: OwnedFd,
}

/// The source of a command's controlling terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Terminal {
    /// The caller's terminal, if it has one.
    Inherited,
    /// The pseudo-terminal on the command's standard input.
    OnStdin,
}

/// Makes `command` run inside the namespaces. Only a child can enter a PID namespace, so the caller's child is an
/// intermediate process that waits for the command and exits with its code, or with 128 + its signal number.
pub(crate) fn enter(command: &mut Command, namespaces: Namespaces, terminal: Terminal) {
    let hook = move || {
        for (fd, kind) in [
            (&namespaces.net, libc::CLONE_NEWNET),
            (&namespaces.uts, libc::CLONE_NEWUTS),
            (&namespaces.pid, libc::CLONE_NEWPID),
            // Last, because paths resolve inside the node from here on.
            (&namespaces.mnt, libc::CLONE_NEWNS),
        ] {
            // SAFETY: a system call on an open descriptor. After fork this process has one thread.
            Errno::result(unsafe { libc::setns(fd.as_raw_fd(), kind) })?;
        }
        // SAFETY: the process has one thread, and the child does only what is safe after a fork.
        match Errno::result(unsafe { libc::fork() })? {
            0 => inside(terminal),
            child => wait_for(child),
        }
    };
    // SAFETY: the hook makes system calls only; see `inside` and `wait_for`.
    unsafe { command.pre_exec(hook) };
}

/// Runs in the child that is about to exec the command.
fn inside(terminal: Terminal) -> io::Result<()> {
    // SAFETY: system calls with integer arguments. The command must die with the intermediate process, and must not
    // inherit the signals that the lab's CLI ignores.
    unsafe {
        Errno::result(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL))?;
        libc::signal(libc::SIGINT, libc::SIG_DFL);
        libc::signal(libc::SIGQUIT, libc::SIG_DFL);
        if terminal == Terminal::OnStdin {
            Errno::result(libc::setsid())?;
            Errno::result(libc::ioctl(0, libc::TIOCSCTTY, 0))?;
        }
    }
    Ok(())
}

/// Runs in the intermediate process: closes all descriptors, so that the pipes reach EOF when the command closes them,
/// and exits with the command's code.
fn wait_for(child: libc::pid_t) -> ! {
    // SAFETY: system calls with integers and a pointer to a local; `_exit` runs nothing of ours.
    unsafe {
        libc::signal(libc::SIGINT, libc::SIG_IGN);
        libc::signal(libc::SIGQUIT, libc::SIG_IGN);
        libc::syscall(libc::SYS_close_range, 0, u32::MAX, 0);
        let mut status = 0;
        while libc::waitpid(child, &raw mut status, 0) < 0 {
            if *libc::__errno_location() != libc::EINTR {
                libc::_exit(255);
            }
        }
        if libc::WIFSIGNALED(status) {
            libc::_exit(128 + libc::WTERMSIG(status));
        }
        libc::_exit(libc::WEXITSTATUS(status))
    }
}

/// Makes `command` start with an empty signal mask instead of inheriting ours.
pub(crate) fn unblock_signals(command: &mut Command) {
    let hook = || Ok(SigSet::empty().thread_set_mask()?);
    // SAFETY: the hook makes one system call.
    unsafe { command.pre_exec(hook) };
}

/// Marks all descriptors above standard error close-on-exec, so that the lab does not inherit the caller's locks.
pub(crate) fn close_fds_on_exec() -> io::Result<()> {
    // SAFETY: a system call with integer arguments. It only sets flags and closes no descriptor.
    Errno::result(unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) })?;
    Ok(())
}

/// Ignores SIGINT and SIGQUIT, leaving them to the foreground command as a shell does.
pub(crate) fn ignore_terminal_signals() {
    // SAFETY: ignoring a signal installs no handler.
    unsafe {
        libc::signal(libc::SIGINT, libc::SIG_IGN);
        libc::signal(libc::SIGQUIT, libc::SIG_IGN);
    }
}

/// Waits until the descriptor is readable. Returns false on timeout or interruption.
pub(crate) fn readable(fd: BorrowedFd<'_>, timeout: Duration) -> io::Result<bool> {
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
    match poll(&mut [PollFd::new(fd, PollFlags::POLLIN)], timeout) {
        Err(Errno::EINTR) => Ok(false),
        result => Ok(result? > 0),
    }
}
