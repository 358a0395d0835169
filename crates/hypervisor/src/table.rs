//! The table of runs. An instance has at most one run on this node, including one that is starting.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// A driver's record of a live run.
pub(crate) trait Entry {
    /// Returns the run's ID.
    fn run(&self) -> &str;
    /// Returns the instance's name.
    fn instance(&self) -> &str;
}

/// The runs, by ID.
#[derive(Debug)]
pub(crate) struct Table<R> {
    slots: Mutex<BTreeMap<String, Slot<R>>>,
    changed: Notify,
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

impl<R> Default for Table<R> {
    fn default() -> Self {
        Table { slots: Mutex::default(), changed: Notify::new() }
    }
}

/// The result of claiming a run for starting.
#[derive(Debug)]
pub(crate) enum Claim<R> {
    /// The caller must start the run and then insert or remove it.
    Granted,
    /// The run already exists.
    Present(Arc<R>),
    /// The instance has this other run.
    Instance { run: String },
}

impl<R: Entry> Table<R> {
    fn slots(&self) -> MutexGuard<'_, BTreeMap<String, Slot<R>>> {
        self.slots.lock()
    }

    /// Claims the right to start a run. Waits if another task is starting the same run.
    pub async fn claim(&self, instance: &str, run: &str) -> Claim<R> {
        loop {
            if let Some(run) = self.settled(run).await {
                return Claim::Present(run);
            }
            let mut slots = self.slots();
            if slots.contains_key(run) {
                continue; // Another task claimed it first.
            }
            let mut others = slots.iter().filter(|(_, slot)| slot.instance() == instance);
            if let Some((run, _)) = others.next() {
                return Claim::Instance { run: run.clone() };
            }
            slots.insert(run.to_owned(), Slot::Starting(instance.to_owned()));
            return Claim::Granted;
        }
    }

    /// Returns a run if it is up.
    pub fn get(&self, run: &str) -> Option<Arc<R>> {
        match self.slots().get(run) {
            Some(Slot::Up(run)) => Some(Arc::clone(run)),
            _ => None,
        }
    }

    /// Like [`Self::get`], but first waits for a start in progress.
    pub async fn settled(&self, run: &str) -> Option<Arc<R>> {
        loop {
            // Subscribe before checking, so that no change is missed.
            let changed = self.changed.notified();
            match self.slots().get(run) {
                None => return None,
                Some(Slot::Up(run)) => return Some(Arc::clone(run)),
                Some(Slot::Starting(_) | Slot::Aborted(_)) => {}
            }
            changed.await;
        }
    }

    /// Like [`Self::settled`], but aborts a start in progress.
    pub async fn abort_start(&self, run: &str) -> Option<Arc<R>> {
        if let Some(slot) = self.slots().get_mut(run)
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
            if matches!(self.slots().get(run), Some(Slot::Aborted(_))) {
                return;
            }
            changed.await;
        }
    }

    /// Returns the runs that are up, sorted by ID.
    pub fn all(&self) -> Vec<Arc<R>> {
        let slots = self.slots();
        let up = slots.values().filter_map(|slot| match slot {
            Slot::Up(run) => Some(Arc::clone(run)),
            Slot::Starting(_) | Slot::Aborted(_) => None,
        });
        up.collect()
    }

    /// Inserts a run that is up.
    pub fn insert(&self, run: Arc<R>) {
        self.slots().insert(run.run().to_owned(), Slot::Up(run));
        self.changed.notify_waiters();
    }

    /// Removes a run that has ended or failed to start.
    pub fn remove(&self, run: &str) {
        self.slots().remove(run);
        self.changed.notify_waiters();
    }
}
