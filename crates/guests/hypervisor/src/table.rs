//! The bookkeeping that the QEMU and Xen drivers share: their runs, and the tasks that serve them.
//!
//! An instance has at most one run on this node, including one that is starting.

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinSet;

use crate::error::{Error, Result, with_causes};
use crate::machine::MachineSpec;
use crate::rundir::RunDir;
use crate::state::{Adopted, Gone, Running, StopReason};

/// A driver's record of a live run.
pub(crate) trait Entry: Send + Sync + 'static {
    fn run(&self) -> &str;
    fn instance(&self) -> &str;
}

/// Whether and how a run has ended.
#[derive(Debug)]
pub(crate) struct Exit {
    killed: AtomicBool,
    reason: watch::Sender<Option<StopReason>>,
}

impl Exit {
    pub fn pending() -> Exit {
        Exit { killed: AtomicBool::new(false), reason: watch::Sender::new(None) }
    }

    /// Records that the coming exit is deliberate, not a crash.
    pub fn mark_killed(&self) {
        self.killed.store(true, Ordering::Relaxed);
    }

    pub fn is_killed(&self) -> bool {
        self.killed.load(Ordering::Relaxed)
    }

    /// Records that the run has ended and is cleaned up.
    pub fn complete(&self, reason: StopReason) {
        self.reason.send_replace(Some(reason));
    }

    /// Waits until the run has ended and is cleaned up, and returns why it ended.
    pub async fn wait(&self) -> StopReason {
        let mut ended = self.reason.subscribe();
        let reason = ended.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        // We own the sender, so the wait cannot fail.
        reason.unwrap_or(StopReason::Killed)
    }

    pub async fn is_within(&self, timeout: Duration) -> bool {
        tokio::time::timeout(timeout, self.wait()).await.is_ok()
    }
}

/// What was found in a run directory of a previous daemon.
pub(crate) enum Found<R> {
    /// The VM exists. If it is stopped (SIGSTOP, a frozen cgroup), it does not answer.
    Live(Box<R>),
    Gone(Option<Gone>),
}

/// The runs, by ID.
#[derive(Debug)]
pub(crate) struct Table<R> {
    slots: Mutex<BTreeMap<String, Slot<R>>>,
    changed: Notify,
    tasks: Mutex<JoinSet<()>>,
    /// Adoption failures, reported by `verify`.
    pub unadopted: Mutex<Vec<String>>,
}

#[derive(Debug)]
enum Slot<R> {
    /// Being started for this instance.
    Starting(String),
    /// Being started, but the start should abort because the run is to be destroyed.
    Aborted(String),
    Up(Arc<R>),
}

impl<R: Entry> Slot<R> {
    fn instance(&self) -> &str {
        match self {
            Slot::Starting(instance) | Slot::Aborted(instance) => instance,
            Slot::Up(run) => run.instance(),
        }
    }
}

impl<R: Entry> Table<R> {
    pub fn empty() -> Self {
        Table { slots: Mutex::default(), changed: Notify::new(), tasks: Mutex::default(), unadopted: Mutex::default() }
    }

    /// Spawns a task that runs until [`Self::abort_tasks`] at the latest.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        // Reap finished tasks.
        while tasks.try_join_next().is_some() {}
        tasks.spawn(Box::pin(task) as Pin<Box<dyn Future<Output = ()> + Send>>);
    }

    pub fn abort_tasks(&self) {
        self.tasks.lock().abort_all();
    }

    /// Runs `work` to completion even if the returned future is dropped.
    pub async fn detached<T: Send + 'static>(
        &self,
        instance: String,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (done, outcome) = oneshot::channel();
        self.spawn(async move {
            let _ = done.send(work.await);
        });
        outcome.await.unwrap_or(Err(Error::Interrupted { instance }))
    }

    /// Inspects all directories in `run_dir` concurrently, and registers the live runs.
    pub async fn adopt<F: Future<Output = Result<Found<R>>> + Send + 'static>(
        &self,
        run_dir: &Path,
        inspect: impl Fn(RunDir) -> F,
        register: impl Fn(R) -> Running,
    ) -> Result<Adopted> {
        let mut searches = JoinSet::new();
        for dir in RunDir::all(run_dir)? {
            let found = inspect(dir.clone());
            searches.spawn(async move { (dir, found.await) });
        }
        let mut adopted = Adopted::default();
        while let Some(search) = searches.join_next().await {
            let Ok((dir, found)) = search else { continue };
            match found {
                Ok(Found::Live(run)) => adopted.running.push(register(*run)),
                Ok(Found::Gone(gone)) => adopted.gone.extend(gone),
                Err(error) => {
                    let problem = format!("cannot adopt the run in {}: {}", dir.path().display(), with_causes(&error));
                    tracing::error!("{problem}");
                    self.unadopted.lock().push(problem);
                }
            }
        }
        adopted.running.sort_by(|a, b| a.run.cmp(&b.run));
        adopted.gone.sort_by(|a, b| a.run.cmp(&b.run));
        Ok(adopted)
    }

    /// Returns the run if it exists, after waiting for another task's start of it. Otherwise the caller must start the
    /// run and then insert or remove it.
    pub async fn claim(&self, spec: &MachineSpec) -> Result<Option<Arc<R>>> {
        spec.check()?;
        loop {
            if let Some(run) = self.settled(&spec.run).await {
                return Ok(Some(run));
            }
            let mut slots = self.slots.lock();
            if slots.contains_key(&spec.run) {
                continue; // Another task claimed it first.
            }
            if let Some((run, _)) = slots.iter().find(|(_, slot)| slot.instance() == spec.instance.as_str()) {
                return Err(Error::AlreadyRunning { instance: spec.instance.clone(), run: run.clone() });
            }
            slots.insert(spec.run.clone(), Slot::Starting(spec.instance.clone()));
            return Ok(None);
        }
    }

    /// Whether a run is up, or being started.
    pub fn contains(&self, run: &str) -> bool {
        self.slots.lock().contains_key(run)
    }

    /// Returns a run if it is up.
    pub fn get(&self, run: &str) -> Result<Arc<R>> {
        match self.slots.lock().get(run) {
            Some(Slot::Up(run)) => Ok(Arc::clone(run)),
            _ => Err(Error::NoSuchRun { run: run.into() }),
        }
    }

    /// Returns a run, after waiting for a start in progress.
    pub async fn settled(&self, run: &str) -> Option<Arc<R>> {
        loop {
            // Subscribe before checking, so that no change is missed.
            let changed = self.changed.notified();
            match self.slots.lock().get(run) {
                None => return None,
                Some(Slot::Up(run)) => return Some(Arc::clone(run)),
                Some(Slot::Starting(_) | Slot::Aborted(_)) => {}
            }
            changed.await;
        }
    }

    /// Like [`Self::settled`], but aborts a start in progress.
    pub async fn abort_start(&self, run: &str) -> Option<Arc<R>> {
        if let Some(slot) = self.slots.lock().get_mut(run)
            && let Slot::Starting(instance) = slot
        {
            *slot = Slot::Aborted(std::mem::take(instance));
        }
        self.changed.notify_waiters();
        self.settled(run).await
    }

    /// Resolves when the start of this run should abort.
    pub async fn aborted(&self, run: &str) {
        loop {
            let changed = self.changed.notified();
            if matches!(self.slots.lock().get(run), Some(Slot::Aborted(_))) {
                return;
            }
            changed.await;
        }
    }

    /// Returns the runs that are up, sorted by ID.
    pub fn all(&self) -> Vec<Arc<R>> {
        let slots = self.slots.lock();
        let up = slots.values().filter_map(|slot| match slot {
            Slot::Up(run) => Some(Arc::clone(run)),
            Slot::Starting(_) | Slot::Aborted(_) => None,
        });
        up.collect()
    }

    /// Inserts a run that is up.
    pub fn insert(&self, run: Arc<R>) {
        self.slots.lock().insert(run.run().to_owned(), Slot::Up(run));
        self.changed.notify_waiters();
    }

    /// Removes a run that has ended or failed to start.
    pub fn remove(&self, run: &str) {
        self.slots.lock().remove(run);
        self.changed.notify_waiters();
    }
}
