//! Process identities and handles that are safe against PID reuse.
#![allow(unsafe_code)] // Registering a descriptor with tokio is unsafe.

use std::fmt;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::str::FromStr;

use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use rustix::process::{Pid, PidfdFlags, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The identity of a process. A PID alone is not enough, because it may be reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    /// Its PID, in the daemon's PID namespace.
    pub pid: i32,
    /// When it was started, in clock ticks since the machine's boot.
    pub start_time: u64,
    /// The kernel's boot ID.
    pub boot_id: String,
}

impl ProcessId {
    /// Identifies the process that has this PID now. Fails with `NotFound` if there is none or it is a zombie.
    pub fn of(pid: i32) -> io::Result<ProcessId> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let (state, start_time) =
            parse_stat(&stat).ok_or_else(|| io::Error::other(format!("can't read /proc/{pid}/stat: {stat:?}")))?;
        if state == 'Z' || state == 'X' {
            return Err(io::ErrorKind::NotFound.into());
        }
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        Ok(ProcessId { pid, start_time, boot_id: boot_id.trim_end().to_owned() })
    }

    /// Opens a pidfd for exactly this process, or returns `None` if it is gone. Must be called within a tokio runtime.
    pub fn open(&self) -> io::Result<Option<Pidfd>> {
        // Open first and compare second, so that the pidfd is known to refer to the process that was compared.
        let pidfd = match Pidfd::open(self.pid) {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => return Ok(None),
            // Another error may only mean that a thread has the number now.
            opened => opened,
        };
        match ProcessId::of(self.pid) {
            Ok(now) if now == *self => pidfd.map(Some),
            Ok(_) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether a signal has stopped the process. False if it is gone.
    pub fn is_stopped(&self) -> bool {
        self.state() == Some('T')
    }

    /// Whether the process is stopped or gone, and so executes nothing until it is resumed.
    pub fn is_stopped_or_gone(&self) -> bool {
        self.state().is_none_or(|state| matches!(state, 'T' | 't' | 'Z' | 'X'))
    }

    /// Returns the state letter from `/proc`, or `None` if the process is gone.
    fn state(&self) -> Option<char> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid)).ok()?;
        parse_stat(&stat).filter(|(_, start_time)| *start_time == self.start_time).map(|(state, _)| state)
    }
}

/// Formats as `pid start_time boot_id`. The PID comes first, for shell scripts.
impl fmt::Display for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.pid, self.start_time, self.boot_id)
    }
}

impl FromStr for ProcessId {
    type Err = io::Error;

    fn from_str(text: &str) -> io::Result<ProcessId> {
        let bad = || io::Error::new(io::ErrorKind::InvalidData, format!("{text:?} names no process"));
        let mut words = text.split_ascii_whitespace();
        let (Some(pid), Some(start_time), Some(boot_id), None) =
            (words.next(), words.next(), words.next(), words.next())
        else {
            return Err(bad());
        };
        Ok(ProcessId {
            pid: pid.parse().map_err(|_| bad())?,
            start_time: start_time.parse().map_err(|_| bad())?,
            boot_id: boot_id.to_owned(),
        })
    }
}

/// Parses the state and the start time (field 22) from `/proc/PID/stat`. The second field is the program's name in
/// parentheses, and may itself contain spaces and parentheses.
fn parse_stat(stat: &str) -> Option<(char, u64)> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace();
    let state = fields.next()?.chars().next()?;
    let start_time = fields.nth(18)?.parse().ok()?;
    Some((state, start_time))
}

/// A pidfd, which keeps referring to its process after that has exited.
#[derive(Debug)]
pub struct Pidfd(AsyncFd<OwnedFd>);

impl Pidfd {
    /// Opens a pidfd for the process that has this PID now. That is race-free only for an unreaped child; otherwise use
    /// [`ProcessId::open`]. Must be called within a tokio runtime. Fails with `ESRCH` if there is no such process, or
    /// another system error.
    pub fn open(pid: i32) -> io::Result<Pidfd> {
        let pid = Pid::from_raw(pid.max(0)).ok_or(Errno::EINVAL)?;
        let fd = pidfd_open(pid, PidfdFlags::NONBLOCK)?;
        // SAFETY: an `OwnedFd` returns the same descriptor for its whole lifetime and keeps it open.
        let fd = unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }?;
        Ok(Pidfd(fd))
    }

    /// Sends a signal. Succeeds if the process has already exited.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let signal = rustix::process::Signal::from_named_raw(signal as i32).ok_or(io::ErrorKind::InvalidInput)?;
        match pidfd_send_signal(self.0.get_ref(), signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Waits until the process has exited.
    pub async fn exited(&self) -> io::Result<()> {
        self.0.readable().await.map(drop)
    }

    /// Reaps the exited process and returns its status, if it is our child.
    pub fn reap(&self) -> Option<WaitStatus> {
        waitid(Id::PIDFd(self.0.get_ref().as_fd()), WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG).ok()
    }
}

impl AsFd for Pidfd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.get_ref().as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn stat_is_read_also_when_the_name_is_hostile() {
        let rest = "S 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 777 20";
        assert_eq!(parse_stat(&format!("42 (qemu) {rest}")), Some(('S', 777)));
        assert_eq!(parse_stat(&format!("42 (a) R 9 (b) {rest}")), Some(('S', 777)));
        assert_eq!(parse_stat("42 (qemu) S 1 2"), None);
    }

    #[test]
    fn it_is_written_and_read_back() {
        let me = ProcessId::of(std::process::id() as i32).unwrap();
        assert_eq!(me.to_string().parse::<ProcessId>().unwrap(), me);
        assert!("12".parse::<ProcessId>().is_err());
        assert!("12 x y".parse::<ProcessId>().is_err());
    }

    #[tokio::test]
    async fn another_process_with_the_same_number_is_not_the_same() {
        let me = ProcessId::of(std::process::id() as i32).unwrap();
        assert!(me.open().unwrap().is_some());
        let earlier = ProcessId { start_time: me.start_time - 1, ..me.clone() };
        assert!(earlier.open().unwrap().is_none());
        let other_boot = ProcessId { boot_id: "another".into(), ..me };
        assert!(other_boot.open().unwrap().is_none());
    }

    #[tokio::test]
    async fn the_end_of_a_child_is_noticed_and_reaped_once() {
        #[allow(clippy::zombie_processes)] // Reaped below, by its pidfd.
        let child = Command::new("sleep").arg("1000").spawn().unwrap();
        let id = ProcessId::of(child.id() as i32).unwrap();
        let pidfd = id.open().unwrap().unwrap();
        pidfd.signal(Signal::SIGKILL).unwrap();
        pidfd.exited().await.unwrap();
        assert!(id.open().unwrap().is_none(), "a zombie is gone");
        assert!(matches!(pidfd.reap(), Some(WaitStatus::Signaled(_, Signal::SIGKILL, _))));
        assert!(pidfd.reap().is_none());
        pidfd.signal(Signal::SIGKILL).unwrap();
    }

    fuzzer::tests!(process_files);

    fn process_files(fuzzer: fuzzer::Fuzzer) {
        let stat = "17 (qemu (1) x) S 1 17 17 0 -1 4194560 9 0 0 0 3 1 0 0 20 0 4 0 5512 1000 20";
        fuzzer.text(&[stat], |text| parse_stat(text).is_some());
        let pid = frozen::text(&frozen::path(1, "node/run/kvm/run-2/pid"));
        fuzzer.text(&[pid], |text| text.parse::<ProcessId>().is_ok());
    }
}
