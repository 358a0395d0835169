//! Identifies processes by PID and start time, to detect PID reuse.

use std::fs;
use std::io;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use crate::sys::PidFd;

/// How long a killed process may take to exit. An init waits for its whole PID namespace, which I/O can delay.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// A process identity that is unique within a boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    /// The PID in the host's namespace.
    pub pid: i32,
    /// The start time, in clock ticks since boot.
    pub start: u64,
}

impl Process {
    /// Returns the process that currently has this PID.
    pub fn of(pid: i32) -> io::Result<Process> {
        let (_, start) = stat(pid)?.ok_or(io::ErrorKind::NotFound)?;
        Ok(Process { pid, start })
    }

    pub fn current() -> io::Result<Process> {
        Process::of(std::process::id() as i32)
    }

    /// Returns whether the process is still running. A zombie is not.
    pub fn is_alive(self) -> bool {
        matches!(stat(self.pid), Ok(Some((state, start))) if start == self.start && !is_dead_state(state))
    }

    /// Opens a pidfd, or returns `None` if the process has exited.
    pub fn open(self) -> io::Result<Option<PidFd>> {
        match PidFd::open(self.pid) {
            // Check after opening, in case the PID was reused.
            Ok(fd) if self.is_alive() => Ok(Some(fd)),
            Ok(_) => Ok(None),
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Signals the processes and waits until all have exited. One that survives for `timeout` is killed.
pub(crate) fn terminate(processes: &[Process], signal: Signal, timeout: Duration) -> io::Result<()> {
    let mut open = Vec::new();
    for process in processes {
        if let Some(fd) = process.open()? {
            fd.signal(signal)?;
            open.push(fd);
        }
    }
    for fd in open {
        if signal != Signal::SIGKILL && !fd.wait(timeout)? {
            fd.signal(Signal::SIGKILL)?;
        }
        if !fd.wait(KILL_TIMEOUT)? {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "a killed process did not exit"));
        }
    }
    Ok(())
}

/// Returns whether the process with this PID is stopped (SIGSTOP).
pub(crate) fn is_stopped(pid: i32) -> bool {
    matches!(stat(pid), Ok(Some(('T', _))))
}

fn is_dead_state(state: char) -> bool {
    matches!(state, 'Z' | 'X' | 'x')
}

/// Returns the state and start time of a process, or `None` if there is no such PID.
fn stat(pid: i32) -> io::Result<Option<(char, u64)>> {
    match fs::read_to_string(format!("/proc/{pid}/stat")) {
        Ok(text) => parse(&text)
            .map(Some)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("/proc/{pid}/stat can't be understood"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        // The process exited between open and read.
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Parses `pid (name) state …`. The name may contain parentheses and spaces. The start time is field 22.
fn parse(stat: &str) -> Option<(char, u64)> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace();
    let state = fields.next()?.chars().next()?;
    let start = fields.nth(18)?.parse().ok()?;
    Some((state, start))
}

/// Returns the host's boot id. PIDs and start times are meaningful only within one boot.
pub(crate) fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_confuse_the_parser() {
        let tail = "S 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 4711 20";
        assert_eq!(parse(&format!("12 (sleep) {tail}")), Some(('S', 4711)));
        assert_eq!(parse(&format!("12 (a) Z 1 (b)) {tail}")), Some(('S', 4711)));
        assert_eq!(parse("12 (sleep) S 1"), None);
        assert_eq!(parse(""), None);
    }

    #[test]
    fn a_reused_pid_is_another_process() {
        let me = Process::current().unwrap();
        assert!(me.is_alive());
        let other = Process { start: me.start + 1, ..me };
        assert!(!other.is_alive());
        assert!(other.open().unwrap().is_none());
    }

    #[test]
    fn a_zombie_is_not_alive() {
        let mut child = std::process::Command::new("sleep").arg("100").spawn().unwrap();
        let process = Process::of(child.id() as i32).unwrap();
        assert!(process.is_alive());
        terminate(&[process], Signal::SIGKILL, Duration::ZERO).unwrap();
        assert!(!process.is_alive());
        child.wait().unwrap();
    }
}
