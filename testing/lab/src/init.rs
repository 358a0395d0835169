//! PID 1 of a node: a small init that restarts the daemon and shuts it down cleanly. See `launch` for how it is
//! started. Its links are connected before it receives its configuration.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sched::CloneFlags;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use crate::layout::Files;
use crate::{launch, mounts, pdu, sys};

/// The hidden subcommand.
pub(crate) const COMMAND: &str = "lab-init";
/// The namespaces that are private to a node.
pub(crate) const NAMESPACES: CloneFlags = CloneFlags::CLONE_NEWNET
    .union(CloneFlags::CLONE_NEWNS)
    .union(CloneFlags::CLONE_NEWPID)
    .union(CloneFlags::CLONE_NEWUTS);

/// How long the guard and its daemon may take to exit after SIGTERM.
pub(crate) const DAEMON_STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// How long `cardume prepare-shutdown` may take before that; it has shorter timeouts of its own.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(28 * 60);

/// The uptime after which the restart backoff is reset.
const BACKOFF_RESET_THRESHOLD: Duration = Duration::from_secs(10);
const MIN_RESTART_DELAY: Duration = Duration::from_millis(100);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(3);

/// The configuration sent to a node's init.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct InitConfig {
    /// The lab's directory.
    pub dir: PathBuf,
    /// The name of the node.
    pub name: String,
    /// The daemon's command line, if the member runs one.
    pub daemon: Option<Vec<String>>,
    /// Whether to restart the daemon when it exits. Otherwise the node stops with it.
    pub restart: bool,
}

/// Runs until the node is stopped.
pub(crate) fn run() -> io::Result<()> {
    if std::process::id() != 1 {
        // Outside a namespace, the mounts below would affect the host.
        return Err(io::Error::other("not PID 1 of a namespace"));
    }
    let config: InitConfig = launch::read_config()?;
    let files = Files(config.dir);
    let log = File::options().append(true).create(true).open(files.daemon_log(&config.name))?;
    nix::unistd::sethostname(&config.name)?;
    let accelerator = crate::accelerator::read();
    mounts::make_private(&files, &config.name)?;
    accelerator.map(crate::accelerator::write).transpose()?;

    let mut signals = SigSet::empty();
    signals.add(Signal::SIGCHLD);
    signals.add(Signal::SIGTERM);
    signals.thread_block()?;
    let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    let mut daemon = config.daemon.map(|command| Daemon::start(command, log)).transpose()?;
    pdu::listen(&config.name)?;
    launch::ready()?;

    loop {
        let timeout = daemon.as_ref().and_then(Daemon::time_to_restart).unwrap_or(Duration::MAX);
        let mut stop = false;
        if sys::readable(signals.as_fd(), timeout)? {
            while let Some(signal) = signals.read_signal()? {
                stop |= signal.ssi_signo == Signal::SIGTERM as u32;
            }
        }
        reap(daemon.as_mut());
        if !config.restart && daemon.as_ref().is_some_and(|daemon| daemon.pid.is_none()) {
            return Ok(());
        }
        if stop {
            if let Some(daemon) = daemon.as_mut() {
                daemon.prepare_shutdown(&signals)?;
                daemon.stop(&signals)?;
            }
            // The kernel kills all other processes in the namespace when its PID 1 exits.
            return Ok(());
        }
        if let Some(daemon) = daemon.as_mut() {
            daemon.restart_if_due();
        }
    }
}

/// Reaps all exited processes: the daemon and orphans.
fn reap(mut daemon: Option<&mut Daemon>) {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) => return,
            Ok(status) => {
                if let Some(daemon) = daemon.as_deref_mut()
                    && daemon.pid == status.pid()
                {
                    daemon.on_exit(status);
                }
            }
            Err(Errno::EINTR) => {}
            // ECHILD: there are no children.
            Err(_) => return,
        }
    }
}

/// The supervised daemon, running or awaiting restart.
#[derive(Debug)]
struct Daemon {
    command: Vec<String>,
    log: File,
    pid: Option<Pid>,
    started: Instant,
    /// When to restart the daemon, while it is not running.
    restart_at: Instant,
    delay: Duration,
}

impl Daemon {
    fn start(command: Vec<String>, log: File) -> io::Result<Daemon> {
        let now = Instant::now();
        let mut daemon = Daemon { command, log, pid: None, started: now, restart_at: now, delay: Duration::ZERO };
        daemon.spawn()?;
        Ok(daemon)
    }

    fn spawn(&mut self) -> io::Result<()> {
        self.pid = Some(self.run(&self.command)?);
        self.started = Instant::now();
        Ok(())
    }

    fn run(&self, line: &[String]) -> io::Result<Pid> {
        let (program, args) = line.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        command.args(args).current_dir("/").stdin(Stdio::null());
        command.stdout(self.log.try_clone()?).stderr(self.log.try_clone()?);
        sys::unblock_signals(&mut command);
        let child =
            command.spawn().map_err(|e| io::Error::new(e.kind(), format!("can't start '{}': {e}", line.join(" "))))?;
        Ok(Pid::from_raw(child.id() as i32))
    }

    /// Does what the package's `cardume-guests.service` does, where the daemon is `cardume guard`.
    fn prepare_shutdown(&mut self, signals: &SignalFd) -> io::Result<()> {
        let mut line = self.command.clone();
        let Some(word) = line.iter_mut().find(|word| *word == "guard") else { return Ok(()) };
        "prepare-shutdown".clone_into(word);
        let (pid, deadline) = (self.run(&line)?, Instant::now() + SHUTDOWN_TIMEOUT);
        // Signal 0 succeeds until the process is reaped.
        while kill(pid, None).is_ok() && Instant::now() < deadline {
            if sys::readable(signals.as_fd(), deadline.saturating_duration_since(Instant::now()))? {
                while signals.read_signal()?.is_some() {}
            }
            reap(Some(self));
        }
        Ok(())
    }

    /// Returns the time until the next restart, or `None` while the daemon is running.
    fn time_to_restart(&self) -> Option<Duration> {
        self.pid.is_none().then(|| self.restart_at.saturating_duration_since(Instant::now()))
    }

    fn on_exit(&mut self, status: WaitStatus) {
        self.pid = None;
        if self.started.elapsed() >= BACKOFF_RESET_THRESHOLD {
            self.delay = Duration::ZERO;
        }
        eprintln!("{COMMAND}: the daemon exited ({status:?}); restarting in {:?}", self.delay);
        self.schedule_restart();
    }

    fn schedule_restart(&mut self) {
        self.restart_at = Instant::now() + self.delay;
        self.delay = (self.delay * 2).clamp(MIN_RESTART_DELAY, MAX_RESTART_DELAY);
    }

    fn restart_if_due(&mut self) {
        if self.time_to_restart() == Some(Duration::ZERO)
            && let Err(error) = self.spawn()
        {
            eprintln!("{COMMAND}: {error}");
            self.schedule_restart();
        }
    }

    /// Sends SIGTERM to the daemon and waits up to `DAEMON_STOP_TIMEOUT` for it to exit.
    fn stop(&mut self, signals: &SignalFd) -> io::Result<()> {
        let Some(pid) = self.pid else { return Ok(()) };
        let deadline = Instant::now() + DAEMON_STOP_TIMEOUT;
        kill(pid, Signal::SIGTERM)?;
        while self.pid.is_some() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                eprintln!("{COMMAND}: the daemon did not exit within {DAEMON_STOP_TIMEOUT:?}");
                break;
            }
            if sys::readable(signals.as_fd(), left)? {
                while signals.read_signal()?.is_some() {}
            }
            reap(Some(self));
        }
        Ok(())
    }
}
