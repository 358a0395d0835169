//! The guard's event loop: feeds events to [`ha_rules::guard::Guard`] and executes its effects.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ha_rules::guard::{Effect, Event, Guard, Protection};
use ha_rules::message::{Answer, Renew};
use ha_rules::{Now, Times};
use model::RunId;
use rpc::Client;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::Instant;
use vm_handle::VmHandle;

use super::disks::{DiskSupervisor, Lease};
use super::guests::{Guests, SavedState};
use super::renewals::{IdentityKey, Renewals};
use super::supervisor::Supervisor;
use super::timer::Alarm;
use super::watchdog::Watchdog;
use super::wire::{MasterIp, NodeMembership, ToDaemon, ToGuard, Watched};
use super::{LOCK_FILE, Listener, RUNS_FILE, SOCKET, lease_enforcer, server};
use crate::clock::boottime;
use crate::files;

/// Timeout for the daemon's clean shutdown.
const DAEMON_STOP_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for the previous guard to exit.
const PREDECESSOR_EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum distance of the alarm; anything due sooner is handled by that tick.
const MIN_ALARM_DELAY: Duration = Duration::from_micros(500);
/// Maximum distance of the alarm.
const MAX_ALARM_DELAY: Duration = Duration::from_secs(1);

/// The guard's configuration.
#[derive(Clone, Debug)]
pub struct GuardConfig {
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
    /// Program and arguments of the daemon.
    pub daemon: Vec<OsString>,
    /// The command line of the disk process, which runs this process's executable.
    pub disks: Vec<OsString>,
    /// Program and arguments of the lease enforcer, without the expiry time and pid.
    pub lease_enforcer: Vec<OsString>,
    pub times: Times,
    /// The device of a watchdog to feed.
    pub watchdog: Option<PathBuf>,
}

/// Why the guard does not start.
#[derive(Debug, thiserror::Error)]
pub enum GuardStartError {
    /// Another guard is running.
    #[error("another guard already watches {}; stop it first", .0.display())]
    InUse(PathBuf),
    /// The run directory can't be used.
    #[error("the guard's files in {} can't be used", .path.display())]
    Files {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot watch the guests that the previous guard has left; they stay recorded for the next start")]
    Guests(#[source] io::Error),
    /// A timer or signal handler can't be set up.
    #[error("cannot set up the guard's timer or signal handlers")]
    System(#[from] io::Error),
}

/// An input to the guard's event loop.
pub(super) enum Input {
    /// A daemon connected; carries the connection number.
    Connected(u64, mpsc::UnboundedSender<ToDaemon>),
    /// A message from a daemon.
    Message(u64, ToGuard),
    /// The connection was closed.
    Disconnected(u64),
    /// An answer to a renewal request.
    Answer(u64, Answer),
    /// The node's identity was loaded.
    Identity(IdentityKey, Result<Client, String>),
    /// A guest's process has exited.
    Exited(RunId, Arc<VmHandle>),
}

/// Runs this node's guard until a signal stops it. Call it on a single-threaded runtime after
/// [`crate::priority::guard`]. On exit, the daemon is shut down cleanly. Protected guests keep running under the lease
/// enforcer until their lease expires or the next guard adopts them. The disk process waits for that guard too.
pub async fn run(config: GuardConfig) -> Result<(), GuardStartError> {
    let files = |source| GuardStartError::Files { path: config.run_dir.clone(), source };
    std::fs::create_dir_all(&config.run_dir).map_err(files)?;
    let _lock = lock(&config).await?;
    // Before the daemon's socket, or a running disk process of 0.9.0 would take this guard for one without disks.
    let disks = DiskSupervisor::new(config.disks.clone(), &config.run_dir).map_err(files)?;
    let listener = Listener::bind(&config.run_dir.join(SOCKET)).map_err(files)?;
    let alarm = Alarm::new()?;
    let signals = [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?];
    let (sender, inbox) = mpsc::unbounded_channel();
    prefault(config.times);
    let runs = config.run_dir.join(RUNS_FILE);
    let boot = crate::clock::boot_id()?;
    let previous = SavedState::read(&runs, &boot);
    let mut process = Process {
        machine: Guard::new(config.times, boottime()),
        guests: Guests::new(runs, boot, config.watchdog.clone(), sender.clone()),
        watchdog: config.watchdog.clone().map(Watchdog::new),
        renewals: Renewals::new(files::identity_dir(&config.state_dir), sender.clone()),
        daemon: Supervisor::new("daemon", config.daemon[0].clone(), config.daemon.clone(), config.run_dir.clone()),
        disks,
        connection: None,
        is_greeted: false,
        until: Now::ZERO,
        address_is_gone: true,
        stop_deadline: None,
        out: Vec::new(),
        config,
    };
    // A guard that can't pause a guest must not feed the watchdog, so it does not start.
    for watched in process.guests.adopt(previous).map_err(GuardStartError::Guests)? {
        process.step(Event::Register { run: watched.run, protection: watched.protection() }).await;
    }
    // After the guests, so that the first request follows their pause and its grant resumes them. This also starts the
    // heartbeat timeout, since the daemon may be hung.
    let membership = process.guests.identity().map_or(NodeMembership::Outside, NodeMembership::Inside);
    process.on_message(ToGuard::Tick(membership)).await;
    tokio::spawn(server::accept(listener, sender));
    process.run_loop(inbox, &alarm, signals).await?;
    process.finish();
    Ok(())
}

/// Takes the guard's lock, waiting briefly for a predecessor that is exiting.
async fn lock(config: &GuardConfig) -> Result<File, GuardStartError> {
    let give_up = Instant::now() + PREDECESSOR_EXIT_TIMEOUT;
    loop {
        match files::try_lock(&config.run_dir.join(LOCK_FILE)) {
            Ok(Some(lock)) => return Ok(lock),
            Ok(None) if Instant::now() >= give_up => return Err(GuardStartError::InUse(config.run_dir.clone())),
            Ok(None) => tokio::time::sleep(Duration::from_millis(20)).await,
            Err(source) => return Err(GuardStartError::Files { path: config.run_dir.clone(), source }),
        }
    }
}

/// Runs the lease expiry code once on dummy data, so that its pages are resident when the node is under pressure.
fn prefault(times: Times) {
    let (now, mut out) = (boottime(), Vec::new());
    let mut machine = Guard::new(times, now);
    machine.step(now, Event::Register { run: RunId(1), protection: Protection::PauseThenKill }, &mut out);
    machine.step(now + times.park, Event::Tick, &mut out);
    let own = i32::try_from(std::process::id()).ok().and_then(|pid| vm_handle::ProcessId::of(pid).ok());
    if let Some(Ok(Some(process))) = own.map(|own| own.open()) {
        // This process is already running, so the signal has no effect.
        let _ = process.signal(nix::sys::signal::Signal::SIGCONT);
    }
}

struct Process {
    config: GuardConfig,
    machine: Guard,
    watchdog: Option<Watchdog>,
    guests: Guests,
    renewals: Renewals,
    daemon: Supervisor,
    disks: DiskSupervisor,
    /// The daemon's newest connection. Older ones are ignored.
    connection: Option<(u64, mpsc::UnboundedSender<ToDaemon>)>,
    /// Whether a message has arrived on it. Nothing is sent before, so that the version is the first that a daemon reads.
    is_greeted: bool,
    /// The lease expiry time last sent to the daemon.
    until: Now,
    /// Whether the last removal of the master IP succeeded. Until it does, renewals do not report the IP as gone.
    address_is_gone: bool,
    /// Set during shutdown: when the daemon will be killed.
    stop_deadline: Option<Instant>,
    out: Vec<Effect>,
}

impl Process {
    async fn run_loop(
        &mut self,
        mut inbox: mpsc::UnboundedReceiver<Input>,
        alarm: &Alarm,
        [mut terminate, mut interrupt]: [Signal; 2],
    ) -> io::Result<()> {
        while self.stop_deadline.is_none() || !self.daemon.is_gone() {
            let now = boottime();
            self.feed_watchdog(now);
            let due = self.machine.next().clamp(now + MIN_ALARM_DELAY, now + MAX_ALARM_DELAY);
            let timeout = self.stop_deadline;
            tokio::select! {
                biased;
                rang = alarm.at(due) => {
                    rang?;
                    self.step(Event::Tick).await;
                }
                // The channel never closes, since the accept task holds a sender.
                Some(input) = inbox.recv() => self.on_input(input).await,
                () = self.daemon.step() => {}
                event = self.disks.next_event() => self.step(event).await,
                _ = terminate.recv() => self.begin_shutdown(),
                _ = interrupt.recv() => self.begin_shutdown(),
                () = sleep_until_some(timeout) => {
                    tracing::warn!("the daemon did not exit in time; killing it");
                    self.daemon.kill();
                    self.stop_deadline = Some(Instant::now() + DAEMON_STOP_TIMEOUT);
                }
            }
        }
        Ok(())
    }

    /// Feeds the watchdog while the lease is valid or no protected guest runs: a merely isolated node is not reset.
    fn feed_watchdog(&mut self, now: Now) {
        if let Some(watchdog) = &mut self.watchdog
            && (self.machine.holds(now) || self.guests.are_all_paused())
        {
            watchdog.feed(now);
        }
    }

    async fn on_input(&mut self, input: Input) {
        let current = |number| self.connection.as_ref().is_some_and(|(current, _)| *current == number);
        match input {
            Input::Connected(number, out) => {
                if self.connection.as_ref().is_none_or(|(current, _)| *current < number) {
                    tracing::info!(number, "the daemon is connected");
                    self.connection = Some((number, out));
                    self.is_greeted = false;
                    self.step(Event::DaemonBegins).await;
                }
            }
            Input::Disconnected(number) if current(number) => self.connection = None,
            Input::Message(number, message) if current(number) => {
                self.daemon.mark_responsive();
                self.is_greeted = true;
                self.on_message(message).await;
            }
            Input::Disconnected(_) | Input::Message(..) => {}
            Input::Answer(q, answer) => {
                let granted = match &answer {
                    Answer::Granted(grant) => grant.runs.clone(),
                    _ => BTreeSet::new(),
                };
                self.step(Event::Answer { q, answer }).await;
                // A grant that was rejected leaves the lease unchanged, and possibly expired.
                if self.machine.holds(boottime()) {
                    self.guests.resume_if_paused(&granted);
                }
            }
            Input::Identity(whose, loaded) => {
                self.renewals.on_loaded(whose, loaded, self.guests.peers(), self.machine.lease());
            }
            Input::Exited(run, process) => {
                if self.guests.on_exit(run, &process) {
                    self.step(Event::Ended(run)).await;
                }
            }
        }
    }

    async fn on_message(&mut self, message: ToGuard) {
        match message {
            ToGuard::Hello(_) => self.send_to_daemon(ToDaemon::Hello(super::wire::VERSION)),
            ToGuard::Tick(membership) => {
                let identity = self.guests.identify(membership).map(ha_rules::guard::Identity::from);
                if let Some(identity) = identity {
                    self.renewals.prepare((identity.inc, identity.node));
                }
                let is_loading = membership == NodeMembership::Unknown;
                self.step(if is_loading { Event::DaemonLoading } else { Event::Daemon(identity) }).await;
                self.send_to_daemon(ToDaemon::Lease(self.machine.until()));
            }
            ToGuard::Peers(peers) => {
                if peers.certificates != self.guests.peers().certificates {
                    self.renewals.reload();
                }
                self.guests.set_peers(peers);
            }
            ToGuard::Register { number, watched } => {
                let outcome = self.watch(watched).await;
                self.send_to_daemon(ToDaemon::Answered { number, outcome });
            }
            ToGuard::AddMasterIp { number, term, address } => {
                let outcome = self.add_master_ip(term, &address).await;
                self.send_to_daemon(ToDaemon::Answered { number, outcome });
            }
            ToGuard::NeedsDisks(needed) => {
                self.disks.set_needed(needed);
                self.step(Event::NeedsDisks(needed)).await;
            }
            ToGuard::RecordedLease(ms) => self.step(Event::RecordedLease(Duration::from_millis(ms.into()))).await,
            ToGuard::Ended(run) => {
                if self.guests.on_ended(run) {
                    self.step(Event::Ended(run)).await;
                }
            }
        }
    }

    /// Starts watching a run. If it must not execute, it is paused on return.
    async fn watch(&mut self, watched: Watched) -> Result<(), String> {
        let (run, protection) = (watched.run, watched.protection());
        if self.guests.has_other_vm(&watched) {
            // The exit of the run's previous VM has not been seen yet.
            self.step(Event::Ended(run)).await;
        }
        // The handle first, since the registration may pause the run. That also saves it for the next guard.
        self.guests.add(watched)?;
        self.step(Event::Register { run, protection }).await;
        Ok(())
    }

    fn send_to_daemon(&self, message: ToDaemon) {
        if let Some((_, out)) = &self.connection
            && self.is_greeted
        {
            // If the connection has closed, the daemon reconnects.
            let _ = out.send(message);
        }
    }

    async fn step(&mut self, event: Event) {
        self.machine.step(boottime(), event, &mut self.out);
        for effect in std::mem::take(&mut self.out) {
            match effect {
                Effect::Renew { q, identity, without_address, master } => {
                    // The next master adds the master IP on this report, so it must be true (8.6).
                    if !self.address_is_gone {
                        self.drop_address().await;
                    }
                    let without_address = if self.address_is_gone { without_address } else { 0 };
                    let ha_rules::guard::Identity { inc, node, generation } = identity;
                    // Protected guests without a lease have been paused, so the watchdog may start.
                    if let Some(watchdog) = &mut self.watchdog
                        && !watchdog.start(boottime).await
                    {
                        continue;
                    }
                    let watchdog_s = self.watchdog.as_ref().and_then(Watchdog::seconds);
                    let renew = Renew { inc, node, generation, q, without_address, watchdog_s };
                    self.renewals.send_renewal(&renew, master, self.guests.peers(), self.machine.lease());
                }
                Effect::Lease(until) => {
                    self.log_lease_change(until);
                    self.disks.set_lease(Lease::new(self.guests.identity(), until));
                    self.send_to_daemon(ToDaemon::Lease(until));
                }
                Effect::Pause(runs) => {
                    self.guests.pause(&runs);
                    tracing::warn!(runs = %format_runs(&runs), "there is no lease: guests are paused");
                }
                Effect::Resume(runs) => {
                    self.guests.resume(&runs);
                    tracing::info!(runs = %format_runs(&runs), "there is a lease again: guests are resumed");
                }
                Effect::Kill(runs) => {
                    self.guests.kill(&runs);
                    tracing::warn!(runs = %format_runs(&runs), "killed guests that this node no longer owns");
                }
                Effect::DropAddress => self.drop_address().await,
                Effect::ReplaceDaemon if self.stop_deadline.is_none() => {
                    self.daemon.replace(Times::for_lease(self.machine.lease()).daemon_hung)
                }
                Effect::ReplaceDaemon => {}
                Effect::ReplaceDisks => self.disks.replace(Times::for_lease(self.machine.lease()).daemon_hung),
            }
        }
    }

    /// Logs when the lease is acquired or lost.
    fn log_lease_change(&mut self, until: Now) {
        let (now, before) = (boottime(), std::mem::replace(&mut self.until, until));
        match (before > now, until > now) {
            (false, true) => tracing::info!("this node has a lease"),
            (_, false) => tracing::warn!("this node has no lease any more"),
            (true, true) => {}
        }
    }

    async fn add_master_ip(&self, term: u64, ip: &MasterIp) -> Result<(), String> {
        if !self.machine.may_have_address(term, boottime()) {
            return Err("it has no lease now, or knows a later master".into());
        }
        let net = network::Netlink::open().map_err(|error| crate::chain(&error))?;
        let added = network::address::add(&net, &ip.netdev, ip.address, ip.netmask).await;
        added.map_err(|error| crate::chain(&error))
    }

    /// Removes the master IP from this node.
    async fn drop_address(&mut self) {
        self.address_is_gone = match &self.guests.peers().address {
            // No daemon has reported the address, so none has added it under this guard.
            None => true,
            Some(ip) => match remove_master_ip(ip).await {
                Ok(()) => true,
                Err(error) => {
                    let error = crate::chain(&error);
                    tracing::error!(error, address = %ip.address, "cannot remove the master IP");
                    false
                }
            },
        };
    }

    fn begin_shutdown(&mut self) {
        if self.stop_deadline.is_none() {
            tracing::info!("shutting down, together with the daemon");
            self.stop_deadline = Some(Instant::now() + DAEMON_STOP_TIMEOUT);
            self.daemon.terminate();
        }
    }

    /// Hands the protected guests to the lease enforcer before exiting. The daemon has gone too, so if that process can't
    /// be started, nobody would pause them later (L9).
    fn finish(mut self) {
        let protected = self.guests.protected();
        let watchdog = self.watchdog.take();
        if protected.is_empty() {
            watchdog.into_iter().for_each(Watchdog::stop);
            return;
        }
        // Only one process can have it open, and it keeps running when closed.
        drop(watchdog);
        match lease_enforcer::start(&self.config.lease_enforcer, self.machine.until()) {
            Ok(pid) => {
                tracing::info!(pid, "protected guests keep running until their lease expires or the next guard starts")
            }
            Err(error) => {
                tracing::error!(%error, "cannot start the lease enforcer: protected guests are paused");
                self.guests.pause(&protected);
            }
        }
    }
}

async fn remove_master_ip(ip: &MasterIp) -> Result<(), network::Error> {
    let net = network::Netlink::open()?;
    match network::address::remove(&net, &ip.netdev, ip.address, ip.netmask).await {
        // Without the interface there is no address on it.
        Err(network::Error::NoSuchInterface(_)) => Ok(()),
        outcome => outcome,
    }
}

async fn sleep_until_some(when: Option<Instant>) {
    match when {
        Some(when) => tokio::time::sleep_until(when).await,
        None => std::future::pending().await,
    }
}

/// Formats run ids for the log.
fn format_runs(runs: &BTreeSet<RunId>) -> String {
    runs.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
