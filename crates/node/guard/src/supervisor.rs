//! Supervises the daemon or the disk process: starts, adopts and restarts it.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use vm_handle::Pidfd;

use crate::files;

/// A process that ran this long was healthy, and is restarted without delay.
const HEALTHY_UPTIME_THRESHOLD: Duration = Duration::from_secs(10);
const MIN_RESTART_DELAY: Duration = Duration::from_millis(100);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(3);
/// Timeout for a new process's first message.
const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for polling the run directory's lock while its holder can't be watched.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The supervisor of one process, whether started by this guard or an earlier one.
pub(super) struct Supervisor {
    /// What the log calls it.
    name: &'static str,
    executable: OsString,
    /// The command line, from the program's name on.
    command: Vec<OsString>,
    /// The directory whose lock the process holds.
    run_dir: PathBuf,
    process: Supervised,
    /// Delay before the next start if this process exits early.
    delay: Duration,
    /// Whether the current process has sent a message.
    has_responded: bool,
    /// Set during shutdown, when no new process is started.
    stopping: bool,
}

enum Supervised {
    /// No process; the next one is started at `start`.
    None {
        start: Instant,
    },
    /// Being spawned on another thread, since reading the executable from disk must not block the guard.
    Starting(JoinHandle<io::Result<Child>>),
    Child {
        child: Box<Child>,
        since: Instant,
    },
    Adopted {
        process: Pidfd,
        since: Instant,
    },
}

impl Supervisor {
    pub fn new(name: &'static str, executable: OsString, command: Vec<OsString>, run_dir: PathBuf) -> Self {
        let process = Supervised::None { start: Instant::now() };
        Self {
            name,
            executable,
            command,
            run_dir,
            process,
            delay: Duration::ZERO,
            has_responded: false,
            stopping: false,
        }
    }

    /// Starts a process when due, or waits for it to exit. Call it in a loop. Cancel-safe.
    pub async fn step(&mut self) {
        match &mut self.process {
            Supervised::None { .. } if self.stopping => std::future::pending().await,
            Supervised::None { start } => {
                tokio::time::sleep_until(*start).await;
                self.start();
            }
            Supervised::Starting(starting) => {
                let started = starting.await.unwrap_or_else(|bug| Err(io::Error::other(bug)));
                self.started(started);
            }
            Supervised::Child { child, since } => {
                let since = *since;
                let ended = tokio::select! {
                    ended = child.wait() => ended,
                    () = tokio::time::sleep_until(since + FIRST_HEARTBEAT_TIMEOUT), if !self.has_responded => return self.kill_unresponsive(),
                };
                match ended {
                    Ok(status) => tracing::warn!(%status, "the {} has exited", self.name),
                    Err(error) => tracing::error!(%error, "the {} can't be waited for", self.name),
                }
                self.on_exit(since);
            }
            Supervised::Adopted { process, since } => {
                let since = *since;
                let ended = tokio::select! {
                    ended = process.exited() => ended,
                    () = tokio::time::sleep_until(since + FIRST_HEARTBEAT_TIMEOUT), if !self.has_responded => return self.kill_unresponsive(),
                };
                match ended {
                    Ok(()) => tracing::warn!("the {} has exited", self.name),
                    Err(error) => tracing::error!(%error, "the {} can't be waited for", self.name),
                }
                self.on_exit(since);
            }
        }
    }

    /// Records that the process has sent a message.
    pub fn mark_responsive(&mut self) {
        self.has_responded = true;
    }

    fn kill_unresponsive(&mut self) {
        // Signal only once: a dying process can't be hurried.
        self.has_responded = true;
        tracing::error!("the {} has not responded since it was started; killing and restarting it", self.name);
        self.signal(Signal::SIGKILL);
    }

    fn start(&mut self) {
        self.has_responded = false;
        self.process = self.find_running().unwrap_or_else(|| self.spawn());
    }

    /// Returns the process that holds the run directory's lock, if any.
    fn find_running(&self) -> Option<Supervised> {
        let lock = files::lock_file(&self.run_dir);
        let again = || Supervised::None { start: Instant::now() + LOCK_POLL_INTERVAL };
        let holder = match files::lock_holder(&lock) {
            Ok(holder) => holder?,
            Err(error) => {
                tracing::error!(error = crate::chain(&error), "cannot tell whether a {} is running", self.name);
                return Some(again());
            }
        };
        // The lock is still held after opening the pidfd, so the pid was not reused.
        match holder.map(Pidfd::open) {
            Some(Ok(process)) if matches!(files::lock_holder(&lock), Ok(Some(still)) if still == holder) => {
                tracing::info!(pid = holder, "adopted a running {}", self.name);
                Some(Supervised::Adopted { process, since: Instant::now() })
            }
            _ => Some(again()),
        }
    }

    fn spawn(&self) -> Supervised {
        let mut command = Command::new(&self.executable);
        command.arg0(&self.command[0]).args(&self.command[1..]).stdin(Stdio::null()).kill_on_drop(false);
        Supervised::Starting(tokio::task::spawn_blocking(move || command.spawn()))
    }

    fn started(&mut self, started: io::Result<Child>) {
        match started {
            Ok(child) => {
                tracing::info!(pid = child.id(), "started the {}", self.name);
                self.process = Supervised::Child { child: Box::new(child), since: Instant::now() };
                if self.stopping {
                    self.signal(Signal::SIGTERM);
                }
            }
            Err(error) => {
                tracing::error!(%error, program = ?self.command[0], "the {} can't be started", self.name);
                self.on_exit(Instant::now());
            }
        }
    }

    fn on_exit(&mut self, since: Instant) {
        if since.elapsed() >= HEALTHY_UPTIME_THRESHOLD {
            self.delay = Duration::ZERO;
        }
        self.process = Supervised::None { start: Instant::now() + self.delay };
        self.delay = (self.delay * 2).clamp(MIN_RESTART_DELAY, MAX_RESTART_DELAY);
    }

    /// Kills a hung process, unless it was started less than `age` ago. [`Self::step`] then starts another.
    pub fn replace(&mut self, age: Duration) {
        let is_old = match &self.process {
            Supervised::None { .. } | Supervised::Starting(_) => false,
            Supervised::Child { since, .. } => since.elapsed() >= age,
            // It predates this guard.
            Supervised::Adopted { .. } => true,
        };
        if is_old {
            tracing::error!("the {} is not responding; killing and restarting it", self.name);
            self.signal(Signal::SIGKILL);
        }
    }

    /// Asks the process to shut down cleanly, and starts no other.
    pub fn terminate(&mut self) {
        self.stopping = true;
        self.signal(Signal::SIGTERM);
    }

    pub fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
    }

    /// Returns whether no process is running.
    pub fn is_gone(&self) -> bool {
        matches!(self.process, Supervised::None { .. })
    }

    fn signal(&mut self, signal: Signal) {
        let sent = match &self.process {
            Supervised::None { .. } | Supervised::Starting(_) => Ok(()),
            // The pid stays valid until the child is reaped.
            Supervised::Child { child, .. } => match child.id().map(i32::try_from) {
                Some(Ok(pid)) => kill(Pid::from_raw(pid), signal).map_err(io::Error::from),
                _ => Ok(()),
            },
            Supervised::Adopted { process, .. } => process.signal(signal),
        };
        if let Err(error) = sent {
            tracing::error!(%error, %signal, "cannot signal the {}", self.name);
        }
    }
}
