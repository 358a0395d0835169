//! The daemon's side of the connection to the guard.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ha_rules::guard::Protection;
use ha_rules::{Now, Times};
use model::RunId;
use nix::sys::signal::Signal;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot, watch};
use vm_handle::{Pidfd, VmHandle, VmId};

use super::SOCKET;
use super::disks::{DiskLink, Lease};
use super::wire::{MasterIp, NodeMembership, Peers, ToDaemon, ToGuard, VERSION, Watched, line};
use crate::clock::boottime;

/// Interval between the daemon's heartbeats while the guard is silent.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// After a message from the guard, the next heartbeat waits for this fraction of the remaining lease.
const HEARTBEATS_PER_LEASE: u32 = 5;
/// The limit of that wait. If the last heartbeat is already this old, the next is sent at once.
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);
/// The guard answers every heartbeat. If it is silent this long after the lease expired, it has paused no guest.
const ENFORCEMENT_DELAY: Duration = Duration::from_millis(150);
/// A timer that fires this late shows that the daemon has stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(10);
/// Time for a daemon that has stalled to read the guard's messages before it pauses guests: a third of [`Times::slack`].
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(50);
/// Delay before reconnecting to the guard.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// Timeout for the guard's answer to a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// A guard that has been away this long is not merely restarting.
const ABSENCE_THRESHOLD: Duration = Duration::from_secs(5);

/// Why a request to the guard failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GuardError {
    /// There is no connection.
    #[error(
        "this node's guard is not running; it is the process 'cardume guard', which a service manager keeps running"
    )]
    NotConnected,
    /// The guard did not answer in time.
    #[error("this node's guard did not answer in time")]
    Timeout,
    /// The guard refused the request.
    #[error("this node's guard refuses: {0}")]
    Refused(String),
}

/// The daemon's connection to its node's guard. It reconnects automatically.
///
/// While no guard responds, the link itself pauses the protected guests when the last known lease expires. It kills a
/// hung guard, so that the service manager starts another.
pub struct GuardLink {
    socket: PathBuf,
    times: Times,
    /// The lease's expiry time as last reported by the guard; zero before the first report.
    until: watch::Sender<Now>,
    regained: watch::Sender<()>,
    connected: watch::Sender<bool>,
    membership: watch::Sender<NodeMembership>,
    /// `None` until the daemon has loaded the cluster's state.
    peers: watch::Sender<Option<Peers>>,
    state: Mutex<LinkState>,
    numbers: AtomicU64,
}

#[derive(Default)]
struct LinkState {
    /// The runs that the guard watches, or must watch once it connects.
    runs: BTreeMap<RunId, Run>,
    /// The channel to the connected guard.
    out: Option<mpsc::UnboundedSender<ToGuard>>,
    /// Outstanding requests.
    waiting: BTreeMap<u64, oneshot::Sender<Result<(), String>>>,
    /// Time of the guard's last message.
    last_heard: Now,
    /// Whether the node needs a disk process, once this daemon knows.
    needs_disks: Option<bool>,
}

impl LinkState {
    fn send_needs_disks(&self) {
        if let (Some(out), Some(needed)) = (&self.out, self.needs_disks) {
            let _ = out.send(ToGuard::NeedsDisks(needed));
        }
    }
}

struct Run {
    watched: Watched,
    handle: Option<Arc<VmHandle>>,
    /// Paused by this daemon because no guard responded.
    paused: bool,
}

impl GuardLink {
    /// Starts connecting to the guard of `run_dir`.
    pub fn start(run_dir: &std::path::Path, times: Times) -> Arc<Self> {
        let link = Arc::new(Self {
            socket: run_dir.join(SOCKET),
            times,
            until: watch::Sender::new(Now::ZERO),
            regained: watch::Sender::new(()),
            connected: watch::Sender::new(false),
            membership: watch::Sender::new(NodeMembership::Unknown),
            peers: watch::Sender::new(None),
            state: Mutex::new(LinkState { last_heard: boottime(), ..LinkState::default() }),
            numbers: AtomicU64::new(0),
        });
        tokio::spawn(connect(Arc::downgrade(&link)));
        tokio::spawn(run_fallback_enforcer(Arc::downgrade(&link)));
        link
    }

    /// Returns whether a guard is connected and has responded.
    pub fn connected(&self) -> bool {
        *self.connected.borrow()
    }

    /// Returns whether a guard can be expected to start a disk process.
    pub fn can_start_disks(&self) -> bool {
        self.connected() || self.socket.exists() && boottime() < self.state.lock().last_heard + ABSENCE_THRESHOLD
    }

    /// Tells this and every later guard whether to keep a disk process running.
    pub fn set_needs_disks(&self, needed: bool) {
        let mut state = self.state.lock();
        if state.needs_disks.replace(needed) != Some(needed) {
            state.send_needs_disks();
        }
    }

    /// Tells a running guard the lease duration that was just recorded. A later guard reads the record.
    pub fn report_recorded_lease(&self, lease_ms: u32) {
        if let Some(out) = &self.state.lock().out {
            let _ = out.send(ToGuard::RecordedLease(lease_ms));
            // Only a heartbeat moves the deadline for the next one.
            let _ = out.send(ToGuard::Tick(*self.membership.borrow()));
        }
    }

    /// Keeps passing the lease on to disks that this daemon serves itself.
    pub async fn forward_lease(&self, to: &DiskLink) {
        let mut until = self.lease();
        until.mark_changed();
        while until.changed().await.is_ok() {
            let identity = match *self.membership.borrow() {
                NodeMembership::Inside(identity) => Some(identity),
                NodeMembership::Unknown | NodeMembership::Outside => None,
            };
            to.lease.send_replace(Lease::new(identity, *until.borrow()));
        }
    }

    /// Subscribes to the lease's expiry time, by [`boottime`]. The expiry itself causes no notification.
    pub fn lease(&self) -> watch::Receiver<Now> {
        self.until.subscribe()
    }

    /// Subscribes to the renewals of a lease that had expired.
    pub fn regained(&self) -> watch::Receiver<()> {
        self.regained.subscribe()
    }

    /// Returns whether the lease is valid now.
    pub fn holds(&self) -> bool {
        boottime() < *self.until.borrow()
    }

    /// Like [`Self::holds`], for a periodic check that was due at `due`. After a stall of this daemon, timers can fire
    /// before the guard's waiting messages are read, so a late check allows up to `catch_up` for that.
    pub async fn check_lease(&self, due: Now, catch_up: Duration) -> bool {
        if self.holds() {
            return true;
        }
        let has_stalled = boottime() > due + STALL_THRESHOLD;
        has_stalled && self.connected() && self.wait_for_lease(catch_up).await
    }

    /// Waits for a valid lease. Returns false on timeout.
    pub async fn wait_for_lease(&self, within: Duration) -> bool {
        let mut until = self.until.subscribe();
        tokio::time::timeout(within, until.wait_for(|until| boottime() < *until)).await.is_ok()
    }

    /// Sets the identity under which the guard renews; `None` outside a cluster. Until the first call, the guard keeps
    /// the identity from the previous daemon.
    pub fn identify(&self, identity: Option<ha_rules::guard::Identity>) {
        let membership = identity.map_or(NodeMembership::Outside, |identity| NodeMembership::Inside(identity.into()));
        self.membership.send_if_modified(|current| std::mem::replace(current, membership) != membership);
    }

    /// Sends the guard the addresses of the possible masters. Until the first call, the guard keeps those from the
    /// previous daemon, which it needs to renew the lease and to remove the master IP.
    pub fn set_peers(&self, peers: Peers) {
        self.peers.send_if_modified(|current| current.replace(peers.clone()) != Some(peers));
    }

    /// Registers a run with the guard, and returns once it is watched. The VM identity is `None` for a run of the fake
    /// hypervisor. May be repeated, also to change `protection`.
    ///
    /// The run is remembered even without a guard, for the next one. On an error, a protected run must not be resumed.
    pub async fn register(
        self: &Arc<Self>,
        run: RunId,
        vm_id: Option<VmId>,
        protection: Protection,
    ) -> Result<(), GuardError> {
        await_answer(self.send(Watched::new(run, vm_id, protection))?).await
    }

    /// Asks the guard to add the master IP for the master of `term`. On an error, the address must not be added.
    pub async fn add_master_ip(&self, term: u64, address: MasterIp) -> Result<(), GuardError> {
        let answer = self.request(&mut self.state.lock(), |number| ToGuard::AddMasterIp { number, term, address })?;
        await_answer(answer).await
    }

    fn request(
        &self,
        state: &mut LinkState,
        message: impl FnOnce(u64) -> ToGuard,
    ) -> Result<oneshot::Receiver<Result<(), String>>, GuardError> {
        let out = state.out.clone().ok_or(GuardError::NotConnected)?;
        let (answered, answer) = oneshot::channel();
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        state.waiting.insert(number, answered);
        out.send(message(number)).map_err(|_| GuardError::NotConnected)?;
        Ok(answer)
    }

    /// Registers a run that continues whatever the guard answers, if anything about it has changed. Does not wait.
    pub fn register_async(self: &Arc<Self>, run: RunId, vm_id: Option<VmId>, protection: Protection) {
        let watched = Watched::new(run, vm_id, protection);
        let has_changed = self.state.lock().runs.get(&run).is_none_or(|it| it.watched != watched);
        if has_changed {
            // Without a guard, the run is registered with the next one.
            let _ = self.send(watched);
        }
    }

    /// Returns the protection with which a run was last registered.
    pub fn protection(&self, run: RunId) -> Option<Protection> {
        self.state.lock().runs.get(&run).map(|it| it.watched.protection())
    }

    /// Forgets the runs that are not in `here` and have no process. The exit of a process is detected directly.
    pub fn retain(&self, here: &BTreeSet<RunId>) {
        let mut state = self.state.lock();
        let has_no_process = |run: &Run| run.handle.as_ref().is_none_or(|handle| handle.process().is_none());
        let is_over = |(id, run): &(&RunId, &Run)| has_no_process(run) && !here.contains(id);
        let over: Vec<RunId> = state.runs.iter().filter(is_over).map(|(id, _)| *id).collect();
        for run in over {
            state.runs.remove(&run);
            if let Some(out) = &state.out {
                let _ = out.send(ToGuard::Ended(run));
            }
        }
    }

    fn send(self: &Arc<Self>, watched: Watched) -> Result<oneshot::Receiver<Result<(), String>>, GuardError> {
        let mut state = self.state.lock();
        let run = watched.run;
        let same = state.runs.get(&run).filter(|it| it.watched.vm_id == watched.vm_id);
        let (handle, paused) = match (same, &watched.vm_id) {
            (Some(same), _) => (same.handle.clone(), same.paused),
            (None, None) => (None, false),
            (None, Some(vm_id)) => match vm_id.open() {
                Ok(Some(handle)) => (Some(self.watch_exit(run, handle)), false),
                Ok(None) => return Err(GuardError::Refused(format!("{vm_id} has exited"))),
                Err(error) => return Err(GuardError::Refused(format!("{vm_id} can't be watched: {error}"))),
            },
        };
        state.runs.insert(run, Run { watched: watched.clone(), handle, paused });
        self.request(&mut state, |number| ToGuard::Register { number, watched })
    }

    /// Forgets the run when its process exits. The guard detects that independently.
    fn watch_exit(self: &Arc<Self>, run: RunId, handle: VmHandle) -> Arc<VmHandle> {
        let handle = Arc::new(handle);
        let (watched, link) = (Arc::clone(&handle), Arc::downgrade(self));
        tokio::spawn(async move {
            if let Some(process) = watched.process()
                && process.exited().await.is_ok()
                && let Some(link) = link.upgrade()
            {
                let mut state = link.state.lock();
                // The run may have another process by now, as after a failed resume (F10).
                let is_current = |known: &Run| known.handle.as_ref().is_some_and(|own| Arc::ptr_eq(own, &watched));
                if state.runs.get(&run).is_some_and(is_current) {
                    state.runs.remove(&run);
                }
            }
        });
        handle
    }

    /// Sends the full state to a newly connected guard.
    fn on_connected(&self, out: mpsc::UnboundedSender<ToGuard>) {
        let mut state = self.state.lock();
        state.last_heard = boottime();
        let _ = out.send(ToGuard::Hello(VERSION));
        // Before the runs, so that the guard can request a lease while it processes them.
        let _ = out.send(ToGuard::Tick(*self.membership.borrow()));
        if let Some(peers) = self.peers.borrow().clone() {
            let _ = out.send(ToGuard::Peers(peers));
        }
        state.out = Some(out);
        self.register_again(&mut state, |_| true);
        state.send_needs_disks();
    }

    /// Hands runs to the guard, which from then on decides whether they are paused. The daemon never resumes one itself.
    fn register_again(&self, state: &mut LinkState, which: impl Fn(&Run) -> bool) {
        let Some(out) = state.out.clone() else { return };
        for run in state.runs.values_mut().filter(|run| which(run)) {
            run.paused = false;
            let number = self.numbers.fetch_add(1, Ordering::Relaxed);
            let _ = out.send(ToGuard::Register { number, watched: run.watched.clone() });
        }
    }

    fn on_message(&self, message: ToDaemon) {
        let mut state = self.state.lock();
        state.last_heard = boottime();
        match message {
            ToDaemon::Hello(_) => {}
            ToDaemon::Lease(until) => {
                if boottime() < until {
                    // The guard was only late. Hand back the guests paused in its place; the next lease resumes them.
                    self.register_again(&mut state, |run| run.paused);
                }
                drop(state);
                let before = *self.until.borrow();
                self.until.send_if_modified(|current| std::mem::replace(current, until) != until);
                if !before.is_zero() && (before..until).contains(&boottime()) {
                    self.regained.send_replace(());
                }
                self.connected.send_if_modified(|connected| !std::mem::replace(connected, true));
            }
            ToDaemon::Answered { number, outcome } => {
                if let Some(waiting) = state.waiting.remove(&number) {
                    // The caller may have given up.
                    let _ = waiting.send(outcome);
                }
            }
        }
    }

    fn on_disconnected(&self) {
        let mut state = self.state.lock();
        state.out = None;
        state.waiting.clear();
        drop(state);
        self.connected.send_if_modified(|connected| std::mem::replace(connected, false));
    }

    /// Pauses the protected guests in the guard's place if the lease has expired and the guard is silent (L9).
    async fn enforce_without_guard(&self, due: Now) {
        // Decided first, because an old message that is read during the check does not show that the guard still works.
        let is_silent = boottime() >= self.state.lock().last_heard + ENFORCEMENT_DELAY;
        if !is_silent || self.check_lease(due, CATCH_UP_TIMEOUT).await {
            return;
        }
        let mut state = self.state.lock();
        let mut paused = Vec::new();
        for (number, run) in &mut state.runs {
            let Some(handle) = run.handle.as_ref().filter(|_| run.watched.protected && !run.paused) else {
                continue;
            };
            match handle.stop() {
                Ok(()) => paused.push(number.to_string()),
                Err(error) => tracing::error!(run = %number, %error, "cannot pause a guest"),
            }
            run.paused = true;
        }
        if !paused.is_empty() {
            let runs = paused.join(", ");
            tracing::warn!(runs, "the lease has expired and the guard is not responding: guests are paused");
        }
    }
}

async fn await_answer(answer: oneshot::Receiver<Result<(), String>>) -> Result<(), GuardError> {
    match tokio::time::timeout(REQUEST_TIMEOUT, answer).await {
        Ok(Ok(outcome)) => outcome.map_err(GuardError::Refused),
        Ok(Err(_)) => Err(GuardError::NotConnected),
        Err(_) => Err(GuardError::Timeout),
    }
}

/// Maintains the connection to the guard.
async fn connect(link: Weak<GuardLink>) {
    while let Some(link) = link.upgrade() {
        if let Ok(stream) = UnixStream::connect(&link.socket).await {
            match session(&link, stream).await {
                Ok(()) => tracing::warn!("the guard has exited"),
                Err(error) => tracing::warn!(%error, "the connection to the guard was lost"),
            }
            link.on_disconnected();
        }
        drop(link);
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

/// Runs one connection to a guard until either side closes it. Kills a hung guard.
async fn session(link: &GuardLink, stream: UnixStream) -> io::Result<()> {
    // The listening process. The open connection ensures that its pid has not been reused.
    let guard = match stream.peer_cred()?.pid() {
        Some(pid) if pid > 0 => Some(Pidfd::open(pid)?),
        _ => None,
    };
    let (reader, mut writer) = stream.into_split();
    let (out, mut messages) = mpsc::unbounded_channel();
    // Subscribe before the full state is sent, so that no change in between is lost.
    let (mut membership, mut peers) = (link.membership.subscribe(), link.peers.subscribe());
    link.on_connected(out);
    let mut next_tick = boottime();
    let mut lines = BufReader::new(reader).lines();
    // Time of this daemon's last tick, and since when it has ticked without a stall.
    let (mut last_tick, mut awake) = (boottime(), boottime());
    loop {
        let message = tokio::select! {
            biased;
            // Read the guard's messages first, so that a delayed daemon does not take it for dead.
            received = lines.next_line() => {
                let Some(text) = received? else { return Ok(()) };
                match serde_json::from_str(&text) {
                    Ok(message) => link.on_message(message),
                    Err(error) => tracing::error!(%error, "cannot parse a message from the guard"),
                }
                // The reports of renewals keep coming, so an idle daemon needs no timer of its own.
                let now = boottime();
                let wait = link.until.borrow().saturating_sub(now) / HEARTBEATS_PER_LEASE;
                next_tick = match now >= last_tick + MAX_HEARTBEAT_INTERVAL {
                    true => now,
                    false => now + wait.clamp(HEARTBEAT_INTERVAL, MAX_HEARTBEAT_INTERVAL),
                };
                continue;
            }
            Some(message) = messages.recv() => message,
            Ok(()) = peers.changed() => match peers.borrow_and_update().clone() {
                Some(peers) => ToGuard::Peers(peers),
                None => continue,
            },
            Ok(()) = membership.changed() => ToGuard::Tick(*membership.borrow_and_update()),
            () = sleep_until(next_tick) => {
                let now = boottime();
                let last_heard = link.state.lock().last_heard;
                // After a stall or a long interval, the guard has had no chance to answer yet.
                if now.saturating_sub(last_heard.max(last_tick)) > link.times.guard_silence / 2 {
                    awake = now;
                }
                (last_tick, next_tick) = (now, now + HEARTBEAT_INTERVAL);
                let lease_left = link.connected().then(|| link.until.borrow().saturating_sub(last_heard));
                if now.saturating_sub(last_heard.max(awake)) > link.times.guard_timeout(lease_left) {
                    tracing::error!("the guard is not responding; killing it so that it is restarted");
                    if let Some(guard) = &guard {
                        guard.signal(Signal::SIGKILL)?;
                    }
                    return Err(io::Error::from(io::ErrorKind::TimedOut));
                }
                // Running a task proves that the runtime still schedules work.
                let _ = tokio::spawn(async {}).await;
                ToGuard::Tick(*link.membership.borrow())
            }
        };
        let message = line(&message);
        // A hung guard does not read either.
        match tokio::time::timeout(link.times.guard_silence, writer.write_all(&message)).await {
            Ok(written) => written?,
            Err(_) => return Err(io::Error::from(io::ErrorKind::TimedOut)),
        }
    }
}

async fn sleep_until(due: Now) {
    if let Some(left) = due.checked_sub(boottime()) {
        tokio::time::sleep(left).await;
    }
}

/// Pauses protected guests whenever the guard fails to.
async fn run_fallback_enforcer(link: Weak<GuardLink>) {
    let mut due = boottime();
    while let Some(link) = link.upgrade() {
        let (mut until, now) = (link.lease(), boottime());
        link.enforce_without_guard(due).await;
        // Nothing to do while the lease is valid. The upper bound covers a suspend, which timers do not count.
        let next = (link.state.lock().last_heard + ENFORCEMENT_DELAY).max(*until.borrow());
        due = next.clamp(now + HEARTBEAT_INTERVAL / 4, now + link.times.guard_silence);
        drop(link);
        let _ = tokio::time::timeout(due.saturating_sub(boottime()), until.changed()).await;
    }
}
