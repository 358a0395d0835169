//! The task of one replica: opens it, feeds it the disk's record, and promotes it when the replicated state says so.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, OptionFuture};
use model::{DiskId, Epoch, Generation, NodeGeneration, ReplicaId, RunId, State, Version};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::{Holders, OPEN_TIMEOUT, Shared, cuts, fill, rewind, views};
use crate::backing::ReplicaThread;
use crate::driver::{Chain, Driver, DriverContext, DriverTask, Progress};
use crate::engine::{Event, View};

/// Delay before trying again to open a replica.
const REOPEN_DELAY: Duration = Duration::from_secs(2);
/// Number of consecutive failures after which a replica counts as unusable.
const OPEN_ATTEMPTS: u32 = 5;
/// The failure count is reset once a replica has been open for this long.
const FAILURE_RESET_DELAY: Duration = Duration::from_secs(60);
/// Delay before a slow non-member is reopened, multiplied by the number of earlier reopenings. Each of its failures
/// stalls the guest for `t_disk`.
const SLOW_REOPEN_DELAY: Duration = Duration::from_secs(300);
/// Delay before a failed read barrier is retried.
const BARRIER_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A replica assigned to this node, and its task. Dropping it aborts the task.
pub(super) struct Slot {
    pub replica: ReplicaId,
    /// `None` while the replica is not open.
    pub driver: watch::Receiver<Option<Driver>>,
    pub progress: watch::Sender<Progress>,
    /// Signals that the replica's files may exist now.
    pub files: Arc<Notify>,
    /// The last cut that began with this disk. Locked during a cut.
    pub last_cut: tokio::sync::Mutex<Option<(model::SnapshotId, Holders)>>,
    stop: watch::Sender<bool>,
    task: tokio::sync::Mutex<JoinSet<()>>,
}

impl Slot {
    /// Starts the task of a replica.
    pub fn start(shared: Arc<Shared>, disk: DiskId, replica: ReplicaId) -> Self {
        let (driver, drivers) = watch::channel(None);
        let progress = watch::Sender::new(Progress::default());
        let (stop, stopped) = watch::channel(false);
        let files = Arc::new(Notify::new());
        let seen = progress.clone();
        let replica_task = ReplicaTask { shared, disk, replica, driver, progress, files: files.clone(), stop: stopped };
        let mut task = JoinSet::new();
        task.spawn(replica_task.run());
        Self { replica, driver: drivers, progress: seen, files, last_cut: Default::default(), stop, task: task.into() }
    }

    /// Returns the replica's driver, if it is open.
    pub fn current_driver(&self) -> Option<Driver> {
        self.driver.borrow().clone()
    }

    /// Returns why the replica is not running, if that is known.
    pub fn failure(&self) -> Option<String> {
        self.progress.borrow().failed.clone()
    }

    /// Waits until the replica has this version of the disk's record. A request that overtook it would leave out a
    /// member that has just joined. That is safe, so the wait may time out.
    pub async fn catch_up(&self, version: Version) {
        let mut progress = self.progress.subscribe();
        drop(tokio::time::timeout(OPEN_TIMEOUT, progress.wait_for(|progress| progress.version >= version)).await);
    }

    /// Closes the replica and waits until its I/O has completed.
    pub async fn stop(&self) {
        self.stop.send_replace(true);
        while self.task.lock().await.join_next().await.is_some() {}
    }
}

struct ReplicaTask {
    shared: Arc<Shared>,
    disk: DiskId,
    replica: ReplicaId,
    driver: watch::Sender<Option<Driver>>,
    progress: watch::Sender<Progress>,
    files: Arc<Notify>,
    stop: watch::Receiver<bool>,
}

impl ReplicaTask {
    async fn run(self) {
        let (mut failures, mut slow) = (0, 0);
        let thread = tokio::select! {
            biased;
            () = self.stopped() => return,
            thread = self.start_thread(&mut failures) => thread,
        };
        loop {
            let mut states = self.shared.authority.watch_disk(self.disk);
            let (driver, mut running, generation) = tokio::select! {
                biased;
                () = self.stopped() => return,
                opened = self.open(&thread, &mut states, &mut failures) => opened,
            };
            let opened = tokio::time::Instant::now();
            self.progress.send_modify(|progress| (progress.failed, progress.unusable) = (None, false));
            self.driver.send_replace(Some(driver.clone()));
            let failed = tokio::select! {
                biased;
                () = self.stopped() => None,
                why = running.wait() => Some(why.unwrap_or_else(|| "it was closed".to_owned())),
                () = self.recovered(&mut slow) => None,
                () = rewind::keep_trailer(&self.shared, &driver) => None,
                never = self.follow_state(&thread, &driver, generation, states) => match never {},
                never = fill::run(&self.shared, self.disk) => match never {},
                never = cuts::run(&self.shared, self.disk, self.replica, self.driver.subscribe(), &self.progress) => match never {},
            };
            self.driver.send_replace(None);
            // When a replica is only reopened, the hypervisor stays connected and its requests are repeated.
            if failed.is_some() || *self.stop.borrow() {
                self.shared.exports.withdraw(self.disk);
            }
            driver.close();
            running.wait().await;
            self.progress.send_replace(Progress::default());
            if opened.elapsed() >= FAILURE_RESET_DELAY {
                failures = 0;
            }
            if let Some(why) = failed {
                self.record_failure(why, &mut failures);
                let _ = tokio::time::timeout(REOPEN_DELAY, self.stopped()).await;
            }
        }
    }

    /// Resolves when a replica that was only slow or full should be reopened (S7). `times` counts the slow cases.
    async fn recovered(&self, times: &mut u32) {
        // This cannot fail, because the task owns the sender.
        drop(self.progress.subscribe().wait_for(|progress| progress.recovered).await);
        if self.progress.borrow().full {
            tracing::warn!(disk = %self.disk, replica = %self.replica, "a replica has space again; reopening it");
            return;
        }
        let state = self.shared.authority.watch().borrow().clone();
        if !views::find(&state, self.disk).is_some_and(|(_, mirror)| mirror.is_member(self.replica)) {
            tokio::time::sleep(SLOW_REOPEN_DELAY * *times).await;
        }
        *times += 1;
        tracing::warn!(disk = %self.disk, replica = %self.replica, "a slow replica is responding again; reopening it");
    }

    /// Records a failure to open or run the replica.
    fn record_failure(&self, why: String, failures: &mut u32) {
        *failures = failures.saturating_add(1);
        if self.progress.borrow().failed.as_ref() != Some(&why) {
            tracing::error!(disk = %self.disk, replica = %self.replica, why, "a replica can't be used");
        }
        let unusable = *failures >= OPEN_ATTEMPTS;
        self.progress.send_modify(|progress| (progress.failed, progress.unusable) = (Some(why), unusable));
    }

    async fn stopped(&self) {
        // Dropping the slot also aborts this task.
        if self.stop.clone().wait_for(|stop| *stop).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    async fn start_thread(&self, failures: &mut u32) -> ReplicaThread {
        loop {
            match ReplicaThread::start(self.shared.config.on_thread_start).await {
                Ok(thread) => return thread,
                Err(error) => self.record_failure(format!("cannot start its thread: {error}"), failures),
            }
            tokio::time::sleep(REOPEN_DELAY).await;
        }
    }

    /// Opens the replica, once its files exist and the node has joined in this boot.
    async fn open(
        &self,
        thread: &ReplicaThread,
        states: &mut watch::Receiver<Arc<State>>,
        failures: &mut u32,
    ) -> (Driver, DriverTask, Generation) {
        let config = &self.shared.config;
        loop {
            let generation = wait_for_generation(states, config.node, &config.boot).await;
            let (disk, replica) = (self.disk, self.replica);
            let find = async {
                // Opening reports a link that can't be read.
                let Ok(root) = self.shared.dir.locate(disk, replica).await else { return (None, true) };
                (Some(root.paths(disk, replica)), root.has(disk, replica).await)
            };
            let (paths, exists) = self.reporting_hang(find, failures).await;
            if let Some(paths) = paths.as_ref().filter(|_| !exists) {
                // A job is about to create the files, or their file system is not mounted yet.
                if tokio::time::timeout(REOPEN_DELAY, self.files.notified()).await.is_err() {
                    self.record_failure(format!("{} is missing", paths.meta.display()), failures);
                }
                continue;
            }
            let mut engine = config.engine.clone();
            // Scale with the lease duration; otherwise a node that pauses within its lease would have its replicas
            // outdated repeatedly.
            engine.t_peer_ms = (engine.t_peer_ms as f64 * views::stretch(&states.borrow())) as u64;
            let context = DriverContext {
                disk: self.disk,
                node: config.node,
                generation,
                boot: config.boot.clone(),
                engine,
                authority: self.shared.authority.clone(),
                authority_runtime: tokio::runtime::Handle::current(),
                connector: self.shared.connector.clone(),
                lease: config.lease.clone(),
                pacer: self.shared.pacer.for_disk(disk),
                progress: self.progress.clone(),
                starts: self.shared.starts.clone(),
            };
            let opening = self.shared.dir.open(disk, replica, &self.shared.boot_location);
            let opened = self.reporting_hang(opening, failures).await;
            let started = async { rewind::check_and_start(&self.shared, context, thread, opened?).await };
            match started.await {
                Ok((driver, running)) => return (driver, running, generation),
                Err(error) => {
                    // A link to a volume that is only inactive does not count as missing.
                    let is_missing = |data: &std::path::PathBuf| {
                        data.symlink_metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
                    };
                    let missing = fsutil::blocking(move || paths.map(|paths| paths.data).filter(is_missing));
                    let why = match self.reporting_hang(missing, failures).await {
                        Some(data) => format!("{} is missing", data.display()),
                        None => Chain(&error).to_string(),
                    };
                    self.record_failure(why, failures);
                    // The files may be locked for a while yet, or an operator may repair them.
                    let _ = tokio::time::timeout(REOPEN_DELAY, self.files.notified()).await;
                }
            }
        }
    }

    /// Waits for I/O on the replica's files. After `t_disk`, the replica counts as unusable.
    async fn reporting_hang<T>(&self, io: impl Future<Output = T>, failures: &mut u32) -> T {
        let (mut io, limit) = (std::pin::pin!(io), Duration::from_millis(self.shared.config.engine.t_disk_ms));
        if let Ok(result) = tokio::time::timeout(limit, &mut io).await {
            return result;
        }
        *failures = OPEN_ATTEMPTS;
        self.record_failure("its device does not respond".to_owned(), failures);
        io.await
    }

    /// Feeds the replica the changes of the replicated state.
    async fn follow_state(
        &self,
        thread: &ReplicaThread,
        driver: &Driver,
        mut generation: Generation,
        mut states: watch::Receiver<Arc<State>>,
    ) -> std::convert::Infallible {
        let node = self.shared.config.node;
        let mut strict = self.shared.config.strict.clone();
        driver.event(Event::Strict(*strict.borrow_and_update()));
        let mut exempt = self.shared.config.exempt.clone();
        driver.event(Event::Exempt(*exempt.borrow_and_update()));
        let mut postponed = BTreeSet::new();
        let mut last_view: Option<View> = None;
        let mut rates = None;
        let mut peer_timeout = None;
        let mut standby: Option<RunId> = None;
        // The epoch and generation of the current or pending promotion.
        let mut promoted: Option<(Epoch, Generation)> = None;
        let mut barrier: OptionFuture<BoxFuture<'_, Arc<State>>> = None.into();
        loop {
            let state = states.borrow_and_update().clone();
            if let Some(now) = views::current_generation(&state, node, &self.shared.config.boot)
                && now != generation
            {
                generation = now;
                driver.event(Event::Generation(generation));
                if promoted.is_some() {
                    // Requests from the ended generation are never answered. A hypervisor that keeps running repeats
                    // them after it reconnects.
                    self.shared.exports.withdraw(self.disk);
                }
            }
            let now = (self.shared.config.engine.t_peer_ms as f64 * views::stretch(&state)) as u64;
            if peer_timeout.replace(now) != Some(now) {
                driver.event(Event::PeerTimeout(now));
            }
            let now = views::current_rates(&state, node);
            if rates.replace(now) != Some(now) {
                driver.event(Event::Rates(now.0, now.1));
            }
            thread.set_poll_max(views::poll_max(&state, node));
            let me = NodeGeneration { node, generation };
            if let Some((instance, mirror)) = views::find(&state, self.disk) {
                let nodes = mirror.replicas.values().map(|replica| replica.node);
                let now: BTreeSet<_> = nodes.filter(|peer| state.exemptions.postpones_sync(node, *peer)).collect();
                if now != postponed {
                    postponed = now;
                    driver.event(Event::PostponeSync(postponed.clone()));
                }
                let view = views::view(&state, self.disk);
                if view.is_some() && view != last_view {
                    view.clone().into_iter().for_each(|view| driver.event(Event::View(view)));
                    last_view = view;
                    self.progress.send_modify(|progress| progress.version = mirror.ver);
                }
                if let Some(run) = views::run_of(mirror, me) {
                    // Hypervisors that were connected before a restart are waiting for their export.
                    self.offer(driver, run);
                    if promoted != Some((mirror.epoch, generation)) {
                        promoted = Some((mirror.epoch, generation));
                        barrier = Some(self.barrier(driver, mirror.epoch).boxed()).into();
                    }
                }
                let prepared = views::prepared_for(instance, me).or_else(|| views::reserved_for(&state, instance, me));
                if let Some(run) = prepared.filter(|run| standby != Some(*run)) {
                    standby = Some(run);
                    driver.event(Event::Standby(run));
                    self.offer(driver, run);
                }
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() {
                    // The authority is gone, so the process is shutting down.
                    std::future::pending::<()>().await;
                },
                Ok(()) = strict.changed() => driver.event(Event::Strict(*strict.borrow_and_update())),
                Ok(()) = exempt.changed() => driver.event(Event::Exempt(*exempt.borrow_and_update())),
                Some(state) = &mut barrier => {
                    barrier = None.into();
                    // If the disk has moved in the meantime, the watch will deliver that.
                    if let Some((_, mirror)) = views::find(&state, self.disk)
                        && views::run_of(mirror, me).is_some()
                        && let Some(view) = views::view(&state, self.disk)
                    {
                        promoted = Some((mirror.epoch, generation));
                        driver.event(Event::Promote(view));
                    }
                }
            }
        }
    }

    fn offer(&self, driver: &Driver, run: RunId) {
        let device = self.shared.device(self.disk, self.driver.subscribe(), driver, run);
        if let Err(error) = self.shared.exports.offer(self.disk, run, device) {
            tracing::error!(error = %Chain(&error), "cannot export a disk");
        }
    }

    /// Reads a state with a barrier. Until that succeeds, the replica may serve `epoch` alone (protocol, 7.6).
    async fn barrier(&self, driver: &Driver, epoch: Epoch) -> Arc<State> {
        loop {
            if let Some(state) = self.shared.authority.barrier().await {
                return state;
            }
            driver.event(Event::Unconfirmed(epoch));
            tokio::time::sleep(BARRIER_RETRY_DELAY).await;
        }
    }
}

/// Waits until the node has joined in this boot, and returns its generation.
async fn wait_for_generation(states: &mut watch::Receiver<Arc<State>>, node: model::NodeId, boot: &str) -> Generation {
    loop {
        if let Some(generation) = views::current_generation(&states.borrow_and_update(), node, boot) {
            return generation;
        }
        if states.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
