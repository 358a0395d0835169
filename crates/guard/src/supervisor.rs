//! Supervises the daemon: starts, adopts and restarts it.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use hypervisor::Pidfd;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::files;

/// A daemon that ran this long was healthy, and is restarted without delay.
const HEALTHY_UPTIME_THRESHOLD: Duration = Duration::from_secs(10);
const MIN_RESTART_DELAY: Duration = Duration::from_millis(100);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(3);
/// Timeout for a new daemon's first message.
const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for polling the run directory's lock while its holder can't be watched.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The supervisor of this node's daemon, whether started by this guard or an earlier one.
pub(super) struct Supervisor {
    /// Program and arguments.
    command: Vec<OsString>,
    run_dir: PathBuf,
    daemon: Daemon,
    /// Delay before the next start if this daemon exits early.
    delay: Duration,
    /// Whether the current daemon has sent a message.
    has_responded: bool,
    /// Set during shutdown, when no new daemon is started.
    stopping: bool,
}

enum Daemon {
    /// No daemon; the next one is started at `start`.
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
    pub fn new(command: Vec<OsString>, run_dir: PathBuf) -> Self {
        let daemon = Daemon::None { start: Instant::now() };
        Self { command, run_dir, daemon, delay: Duration::ZERO, has_responded: false, stopping: false }
    }

    /// Starts a daemon when due, or waits for it to exit. Call it in a loop. Cancel-safe.
    pub async fn step(&mut self) {
        match &mut self.daemon {
            Daemon::None { .. } if self.stopping => std::future::pending().await,
            Daemon::None { start } => {
                tokio::time::sleep_until(*start).await;
                self.start();
            }
            Daemon::Starting(starting) => {
                let started = starting.await.unwrap_or_else(|bug| Err(io::Error::other(bug)));
                self.started(started);
            }
            Daemon::Child { child, since } => {
                let since = *since;
                let ended = tokio::select! {
                    ended = child.wait() => ended,
                    () = tokio::time::sleep_until(since + FIRST_HEARTBEAT_TIMEOUT), if !self.has_responded => return self.kill_unresponsive(),
                };
                match ended {
                    Ok(status) => tracing::warn!(%status, "the daemon has exited"),
                    Err(error) => tracing::error!(%error, "the daemon can't be waited for"),
                }
                self.on_exit(since);
            }
            Daemon::Adopted { process, since } => {
                let since = *since;
                let ended = tokio::select! {
                    ended = process.exited() => ended,
                    () = tokio::time::sleep_until(since + FIRST_HEARTBEAT_TIMEOUT), if !self.has_responded => return self.kill_unresponsive(),
                };
                match ended {
                    Ok(()) => tracing::warn!("the daemon has exited"),
                    Err(error) => tracing::error!(%error, "the daemon can't be waited for"),
                }
                self.on_exit(since);
            }
        }
    }

    /// Records that the daemon has sent a message.
    pub fn mark_responsive(&mut self) {
        self.has_responded = true;
    }

    fn kill_unresponsive(&mut self) {
        // Signal only once: a dying process can't be hurried.
        self.has_responded = true;
        tracing::error!("the daemon has not responded since it was started; killing and restarting it");
        self.signal(Signal::SIGKILL);
    }

    fn start(&mut self) {
        self.has_responded = false;
        self.daemon = self.find_running().unwrap_or_else(|| self.spawn());
    }

    /// Returns the daemon that holds the run directory's lock, if any.
    fn find_running(&self) -> Option<Daemon> {
        let lock = files::lock_file(&self.run_dir);
        let again = || Daemon::None { start: Instant::now() + LOCK_POLL_INTERVAL };
        let holder = match files::lock_holder(&lock) {
            Ok(holder) => holder?,
            Err(error) => {
                tracing::error!(error = crate::chain(&error), "cannot tell whether a daemon is running");
                return Some(again());
            }
        };
        // The lock is still held after opening the pidfd, so the pid was not reused.
        match holder.map(Pidfd::open) {
            Some(Ok(process)) if matches!(files::lock_holder(&lock), Ok(Some(still)) if still == holder) => {
                tracing::info!(pid = holder, "adopted a running daemon");
                Some(Daemon::Adopted { process, since: Instant::now() })
            }
            _ => Some(again()),
        }
    }

    fn spawn(&self) -> Daemon {
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).stdin(Stdio::null()).kill_on_drop(false);
        Daemon::Starting(tokio::task::spawn_blocking(move || command.spawn()))
    }

    fn started(&mut self, started: io::Result<Child>) {
        match started {
            Ok(child) => {
                tracing::info!(pid = child.id(), "started the daemon");
                self.daemon = Daemon::Child { child: Box::new(child), since: Instant::now() };
                if self.stopping {
                    self.signal(Signal::SIGTERM);
                }
            }
            Err(error) => {
                tracing::error!(%error, program = ?self.command[0], "the daemon can't be started");
                self.on_exit(Instant::now());
            }
        }
    }

    fn on_exit(&mut self, since: Instant) {
        if since.elapsed() >= HEALTHY_UPTIME_THRESHOLD {
            self.delay = Duration::ZERO;
        }
        self.daemon = Daemon::None { start: Instant::now() + self.delay };
        self.delay = (self.delay * 2).clamp(MIN_RESTART_DELAY, MAX_RESTART_DELAY);
    }

    /// Kills a hung daemon, unless it was started less than `age` ago. [`Self::step`] then starts another.
    pub fn replace(&mut self, age: Duration) {
        let is_old = match &self.daemon {
            Daemon::None { .. } | Daemon::Starting(_) => false,
            Daemon::Child { since, .. } => since.elapsed() >= age,
            // It predates this guard.
            Daemon::Adopted { .. } => true,
        };
        if is_old {
            tracing::error!("the daemon is not responding; killing and restarting it");
            self.signal(Signal::SIGKILL);
        }
    }

    /// Asks the daemon to shut down cleanly, and starts no other.
    pub fn terminate(&mut self) {
        self.stopping = true;
        self.signal(Signal::SIGTERM);
    }

    pub fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
    }

    /// Returns whether no daemon is running.
    pub fn is_gone(&self) -> bool {
        matches!(self.daemon, Daemon::None { .. })
    }

    fn signal(&mut self, signal: Signal) {
        let sent = match &self.daemon {
            Daemon::None { .. } | Daemon::Starting(_) => Ok(()),
            // The pid stays valid until the child is reaped.
            Daemon::Child { child, .. } => match child.id().map(i32::try_from) {
                Some(Ok(pid)) => kill(Pid::from_raw(pid), signal).map_err(io::Error::from),
                _ => Ok(()),
            },
            Daemon::Adopted { process, .. } => process.signal(signal),
        };
        if let Err(error) = sent {
            tracing::error!(%error, %signal, "cannot signal the daemon");
        }
    }
}
