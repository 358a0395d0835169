//! The daemon's side of the connection to the guard.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ha_rules::guard::Protection;
use ha_rules::{Now, Times};
use hypervisor::{Carrier, Grip, Pidfd};
use model::RunId;
use nix::sys::signal::Signal;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;

use super::SOCKET;
use super::wire::{ClusterAddress, Standing, Surroundings, ToDaemon, ToGuard, VERSION, Watched, line};
use crate::clock::boottime;

/// How often the daemon gives a sign of life.
const TICK: Duration = Duration::from_millis(100);
/// The same where leases are longer than usual.
const TICKS_A_LEASE: u32 = 13;
const RAREST_TICK: Duration = Duration::from_millis(500);
/// A guard that has said nothing for that long after the lease ended has not stopped the guests either. It says something at
/// each tick.
const SILENCE: Duration = Duration::from_millis(150);
/// Pause before the guard is looked for again.
const CONNECT_AGAIN: Duration = Duration::from_millis(50);
/// How long the guard may take to answer a request.
const ANSWER: Duration = Duration::from_secs(1);

/// Why the guard does not do what it is asked for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GuardError {
    /// There is no connection.
    #[error(
        "this node's guard is not running; it is the process 'cardume guard', which a service manager keeps running"
    )]
    NotConnected,
    /// It did not answer.
    #[error("this node's guard did not answer in time")]
    Late,
    /// It refused.
    #[error("this node's guard refuses: {0}")]
    Refused(String),
}

/// The daemon's connection to the guard of its node; it connects again by itself.
///
/// While no guard gives a sign of life this stops the protected guests itself when the last known lease ends, and ends a
/// guard that hangs, so that the service manager starts another one.
pub struct GuardLink {
    socket: PathBuf,
    times: Times,
    /// Until when the guard says that the lease lasts; zero if it never said so.
    until: watch::Sender<Now>,
    connected: watch::Sender<bool>,
    standing: watch::Sender<Standing>,
    around: watch::Sender<Surroundings>,
    known: Mutex<Known>,
    numbers: AtomicU64,
}

#[derive(Default)]
struct Known {
    /// What the guard watches, or is to watch as soon as it is there.
    runs: BTreeMap<RunId, Run>,
    /// To the guard that is connected.
    out: Option<mpsc::UnboundedSender<ToGuard>>,
    /// Requests that were not answered.
    waiting: BTreeMap<u64, oneshot::Sender<Result<(), String>>>,
    /// When the guard last gave a sign of life.
    heard: Now,
    /// The version of its messages, if it has named one.
    version: Option<u32>,
}

struct Run {
    watched: Watched,
    grip: Option<Arc<Grip>>,
    /// Stopped by this daemon, for want of a guard.
    stopped: bool,
}

impl GuardLink {
    /// Looks for the guard of this run directory from now on.
    pub fn start(run_dir: &std::path::Path, times: Times) -> Arc<Self> {
        let link = Arc::new(Self {
            socket: run_dir.join(SOCKET),
            times,
            until: watch::Sender::new(Now::ZERO),
            connected: watch::Sender::new(false),
            standing: watch::Sender::new(Standing::Unknown),
            around: watch::Sender::new(Surroundings::default()),
            known: Mutex::new(Known { heard: boottime(), ..Known::default() }),
            numbers: AtomicU64::new(0),
        });
        tokio::spawn(connect(Arc::downgrade(&link)));
        tokio::spawn(look_after(Arc::downgrade(&link)));
        link
    }

    /// Whether a guard answers.
    pub fn connected(&self) -> bool {
        *self.connected.borrow()
    }

    /// Whether the guard is of an older version than this daemon, and so ignores some of what it is told.
    pub fn is_outdated(&self) -> bool {
        self.connected() && self.lock().version < Some(VERSION)
    }

    /// Until when the node's lease lasts, by [`boottime`]; past if it has none. It ends without a word: compare it with
    /// the clock.
    pub fn lease(&self) -> watch::Receiver<Now> {
        self.until.subscribe()
    }

    /// Whether the lease holds now.
    pub fn holds(&self) -> bool {
        boottime() < *self.until.borrow()
    }

    /// Waits for a lease that holds; whether there is one.
    pub async fn gets_lease(&self, within: Duration) -> bool {
        let mut until = self.until.subscribe();
        tokio::time::timeout(within, until.wait_for(|until| boottime() < *until)).await.is_ok()
    }

    /// Tells the guard as whom to ask for the lease; `None` if the node is in no cluster. Until this was called everything is
    /// as the guard knows it from the daemon before this one.
    pub fn identify(&self, identity: Option<ha_rules::guard::Identity>) {
        let standing = identity.map_or(Standing::Outside, |identity| Standing::Inside(identity.into()));
        self.standing.send_if_modified(|told| std::mem::replace(told, standing) != standing);
    }

    /// Tells the guard whom to ask.
    pub fn surround(&self, around: Surroundings) {
        self.around.send_if_modified(|told| {
            let changed = *told != around;
            *told = around;
            changed
        });
    }

    /// Has the guard watch a run, and returns when it does. `carrier` is `None` for a run that nothing carries (the fake
    /// hypervisor's). Repeatable; also to change `protection`.
    ///
    /// The run is known from now on even if there is no guard now: it is registered with the next one.
    ///
    /// # Errors
    /// See [`GuardError`]; a protected run must not go on then.
    pub async fn register(
        self: &Arc<Self>,
        run: RunId,
        carrier: Option<Carrier>,
        protection: Protection,
    ) -> Result<(), GuardError> {
        answered(self.send(Watched::new(run, carrier, protection))?).await
    }

    /// Has the guard put the cluster's address on this node, as on that of the master of `term`.
    ///
    /// # Errors
    /// See [`GuardError`]: it is not to be put on then.
    pub async fn put_address_on(&self, term: u64, address: ClusterAddress) -> Result<(), GuardError> {
        let answer = self.request(&mut self.lock(), |number| ToGuard::PutAddressOn { number, term, address })?;
        answered(answer).await
    }

    fn request(
        &self,
        known: &mut Known,
        message: impl FnOnce(u64) -> ToGuard,
    ) -> Result<oneshot::Receiver<Result<(), String>>, GuardError> {
        let out = known.out.clone().ok_or(GuardError::NotConnected)?;
        let (answered, answer) = oneshot::channel();
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        known.waiting.insert(number, answered);
        out.send(message(number)).map_err(|_| GuardError::NotConnected)?;
        Ok(answer)
    }

    /// The same without waiting, where something of it is news: for runs that go on whatever the guard says.
    pub fn know(self: &Arc<Self>, run: RunId, carrier: Option<Carrier>, protection: Protection) {
        let watched = Watched::new(run, carrier, protection);
        let is_news = self.lock().runs.get(&run).is_none_or(|known| known.watched != watched);
        if is_news {
            // With the next guard, if there is none.
            let _ = self.send(watched);
        }
    }

    /// How a run was registered last.
    pub fn protection(&self, run: RunId) -> Option<Protection> {
        self.lock().runs.get(&run).map(|known| known.watched.protection())
    }

    /// Forgets the runs that are not among these and not carried by a process, whose end is seen without being told.
    pub fn retain(&self, here: &BTreeSet<RunId>) {
        let mut known = self.lock();
        let without = |it: &Run| it.grip.as_ref().is_none_or(|grip| grip.process().is_none());
        let is_over = |(run, it): &(&RunId, &Run)| without(it) && !here.contains(run);
        let over: Vec<RunId> = known.runs.iter().filter(is_over).map(|(run, _)| *run).collect();
        for run in over {
            known.runs.remove(&run);
            if let Some(out) = &known.out {
                let _ = out.send(ToGuard::Ended(run));
            }
        }
    }

    fn send(self: &Arc<Self>, watched: Watched) -> Result<oneshot::Receiver<Result<(), String>>, GuardError> {
        let mut known = self.lock();
        let run = watched.run;
        let same = known.runs.get(&run).filter(|it| it.watched.carrier == watched.carrier);
        let (grip, stopped) = match (same, &watched.carrier) {
            (Some(same), _) => (same.grip.clone(), same.stopped),
            (None, None) => (None, false),
            (None, Some(carrier)) => match carrier.open() {
                Ok(Some(grip)) => (Some(self.follow(run, grip)), false),
                Ok(None) => return Err(GuardError::Refused(format!("{carrier} has exited"))),
                Err(error) => return Err(GuardError::Refused(format!("{carrier} can't be watched: {error}"))),
            },
        };
        known.runs.insert(run, Run { watched: watched.clone(), grip, stopped });
        self.request(&mut known, |number| ToGuard::Register { number, watched })
    }

    /// Forgets the run when its process ends; the guard sees that by itself.
    fn follow(self: &Arc<Self>, run: RunId, grip: Grip) -> Arc<Grip> {
        let grip = Arc::new(grip);
        let (watched, link) = (Arc::clone(&grip), Arc::downgrade(self));
        tokio::spawn(async move {
            if let Some(process) = watched.process()
                && process.exited().await.is_ok()
                && let Some(link) = link.upgrade()
            {
                let mut known = link.lock();
                let is_it = |it: &Run| it.grip.as_ref().is_some_and(|it| Arc::ptr_eq(it, &watched));
                if known.runs.get(&run).is_some_and(is_it) {
                    known.runs.remove(&run);
                }
            }
        });
        grip
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// A guard is there: it hears of everything.
    fn greet(&self, out: mpsc::UnboundedSender<ToGuard>) {
        let mut known = self.lock();
        known.heard = boottime();
        known.version = None;
        let _ = out.send(ToGuard::Hello(VERSION));
        // Before the runs, so that the guard asks for a lease while it takes the rest.
        let _ = out.send(ToGuard::Tick(*self.standing.borrow()));
        let _ = out.send(ToGuard::Surroundings(self.around.borrow().clone()));
        known.out = Some(out);
        self.register_again(&mut known, |_| true);
    }

    fn register_again(&self, known: &mut Known, which: impl Fn(&Run) -> bool) {
        let Some(out) = known.out.clone() else { return };
        for run in known.runs.values_mut().filter(|run| which(run)) {
            run.stopped = false;
            let number = self.numbers.fetch_add(1, Ordering::Relaxed);
            let _ = out.send(ToGuard::Register { number, watched: run.watched.clone() });
        }
    }

    fn hear(&self, message: ToDaemon) {
        let mut known = self.lock();
        known.heard = boottime();
        match message {
            ToDaemon::Hello(version) => known.version = Some(version),
            ToDaemon::Lease(until) => {
                if boottime() < until {
                    // It was only late: what was stopped in its place is its own again, and goes on with the next lease.
                    self.register_again(&mut known, |run| run.stopped);
                }
                drop(known);
                self.until.send_if_modified(|told| std::mem::replace(told, until) != until);
                self.connected.send_if_modified(|connected| !std::mem::replace(connected, true));
            }
            ToDaemon::Answered { number, outcome } => {
                if let Some(waiting) = known.waiting.remove(&number) {
                    // Who asked may have gone.
                    let _ = waiting.send(outcome);
                }
            }
        }
    }

    fn lose(&self) {
        let mut known = self.lock();
        known.out = None;
        known.waiting.clear();
        drop(known);
        self.connected.send_if_modified(|connected| std::mem::replace(connected, false));
    }

    /// In the guard's place (L9): it has not been heard of since the lease ended.
    fn stop_if_nobody_does(&self, now: Now) {
        let mut known = self.lock();
        if now < *self.until.borrow() || now < known.heard + SILENCE {
            return;
        }
        let mut stopped = Vec::new();
        for (number, run) in &mut known.runs {
            let Some(grip) = run.grip.as_ref().filter(|_| run.watched.protected && !run.stopped) else {
                continue;
            };
            match grip.stop() {
                Ok(()) => stopped.push(number.to_string()),
                Err(error) => tracing::error!(run = %number, %error, "cannot pause a guest"),
            }
            run.stopped = true;
        }
        if !stopped.is_empty() {
            tracing::warn!(
                runs = stopped.join(", "),
                "the lease has expired and the guard is not responding: guests are paused"
            );
        }
    }
}

async fn answered(answer: oneshot::Receiver<Result<(), String>>) -> Result<(), GuardError> {
    match tokio::time::timeout(ANSWER, answer).await {
        Ok(Ok(outcome)) => outcome.map_err(GuardError::Refused),
        Ok(Err(_)) => Err(GuardError::NotConnected),
        Err(_) => Err(GuardError::Late),
    }
}

/// Connects, and connects again.
async fn connect(link: Weak<GuardLink>) {
    while let Some(link) = link.upgrade() {
        if let Ok(stream) = UnixStream::connect(&link.socket).await {
            match session(&link, stream).await {
                Ok(()) => tracing::warn!("the guard has exited"),
                Err(error) => tracing::warn!(%error, "the connection to the guard was lost"),
            }
            link.lose();
        }
        drop(link);
        tokio::time::sleep(CONNECT_AGAIN).await;
    }
}

/// Talks to a guard until one of both ends. A guard that hangs is killed.
async fn session(link: &GuardLink, stream: UnixStream) -> io::Result<()> {
    // That of the process that listens there; the connection keeps it from being another's by now.
    let guard = match stream.peer_cred()?.pid() {
        Some(pid) if pid > 0 => Some(Pidfd::open(pid)?),
        _ => None,
    };
    let (reader, mut writer) = stream.into_split();
    let (out, mut messages) = mpsc::unbounded_channel();
    link.greet(out);
    let (mut standing, mut around) = (link.standing.subscribe(), link.around.subscribe());
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut lines = BufReader::new(reader).lines();
    // When this daemon last looked, and since when it has done so without a break.
    let (mut looked, mut awake) = (boottime(), boottime());
    loop {
        let message = tokio::select! {
            biased;
            // First whatever the guard has said: a daemon that is late itself must not take it for dead.
            said = lines.next_line() => {
                let Some(text) = said? else { return Ok(()) };
                match serde_json::from_str(&text) {
                    Ok(message) => link.hear(message),
                    Err(error) => tracing::error!(%error, "cannot parse a message from the guard"),
                }
                continue;
            }
            Some(message) = messages.recv() => message,
            Ok(()) = around.changed() => ToGuard::Surroundings(around.borrow_and_update().clone()),
            Ok(()) = standing.changed() => ToGuard::Tick(*standing.borrow_and_update()),
            _ = ticks.tick() => {
                let now = boottime();
                // One that stood still itself has not read yet what was said meanwhile.
                if now.saturating_sub(looked) > link.times.guard_silence / 2 {
                    awake = now;
                }
                // Where leases are long, machines are slow: a guard that has answered is left in peace for longer.
                if link.lock().heard >= looked {
                    ticks.reset_after((link.until.borrow().saturating_sub(now) / TICKS_A_LEASE).clamp(TICK, RAREST_TICK));
                }
                looked = now;
                if now.saturating_sub(link.lock().heard.max(awake)) > link.times.guard_silence {
                    tracing::error!("the guard is not responding; killing it so that it is restarted");
                    if let Some(guard) = &guard {
                        guard.signal(Signal::SIGKILL)?;
                    }
                    return Err(io::Error::from(io::ErrorKind::TimedOut));
                }
                // In a task of its own: a sign of life of a runtime that still takes on work.
                let _ = tokio::spawn(async {}).await;
                ToGuard::Tick(*link.standing.borrow())
            }
        };
        let message = line(&message);
        // A guard that hangs does not read either.
        match tokio::time::timeout(link.times.guard_silence, writer.write_all(&message)).await {
            Ok(written) => written?,
            Err(_) => return Err(io::Error::from(io::ErrorKind::TimedOut)),
        }
    }
}

/// Stops protected guests when nobody else does.
async fn look_after(link: Weak<GuardLink>) {
    while let Some(link) = link.upgrade() {
        let (mut until, now) = (link.lease(), boottime());
        link.stop_if_nobody_does(now);
        // Nothing is to be done while the lease holds. The limit is for a machine that sleeps, which timers do not count.
        let due = (link.lock().heard + SILENCE).max(*until.borrow());
        let left = due.saturating_sub(now).clamp(TICK / 4, link.times.guard_silence);
        drop(link);
        let _ = tokio::time::timeout(left, until.changed()).await;
    }
}
