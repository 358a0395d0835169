//! Which runs there are. An instance has at most one here, also while it starts.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// What a driver knows of a live run.
pub(crate) trait Entry {
    /// The run's id.
    fn run(&self) -> &str;
    /// The instance's name.
    fn instance(&self) -> &str;
}

/// The runs by their ids.
#[derive(Debug)]
pub(crate) struct Table<R> {
    slots: Mutex<BTreeMap<String, Slot<R>>>,
    changed: Notify,
}

#[derive(Debug)]
enum Slot<R> {
    /// Being started, for this instance.
    Starting(String),
    /// The same, but it is to be destroyed: the start should give up.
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

/// What became of the wish to start a run.
#[derive(Debug)]
pub(crate) enum Claim<R> {
    /// The caller starts it, and then inserts or removes it.
    Granted,
    /// It is there.
    Present(Arc<R>),
    /// The instance has this other run.
    Instance { run: String },
}

impl<R: Entry> Table<R> {
    fn slots(&self) -> MutexGuard<'_, BTreeMap<String, Slot<R>>> {
        self.slots.lock()
    }

    /// Asks for the right to start a run. Waits if just this run is being started by somebody else.
    pub async fn claim(&self, instance: &str, run: &str) -> Claim<R> {
        loop {
            if let Some(run) = self.settled(run).await {
                return Claim::Present(run);
            }
            let mut slots = self.slots();
            if slots.contains_key(run) {
                continue; // Somebody was faster.
            }
            let mut others = slots.iter().filter(|(_, slot)| slot.instance() == instance);
            if let Some((run, _)) = others.next() {
                return Claim::Instance { run: run.clone() };
            }
            slots.insert(run.to_owned(), Slot::Starting(instance.to_owned()));
            return Claim::Granted;
        }
    }

    /// A run that is up.
    pub fn get(&self, run: &str) -> Option<Arc<R>> {
        match self.slots().get(run) {
            Some(Slot::Up(run)) => Some(Arc::clone(run)),
            _ => None,
        }
    }

    /// A run that is up, or `None`, but not before it is clear which if it is being started.
    pub async fn settled(&self, run: &str) -> Option<Arc<R>> {
        loop {
            // Made before the look: what changes after it is not missed.
            let changed = self.changed.notified();
            match self.slots().get(run) {
                None => return None,
                Some(Slot::Up(run)) => return Some(Arc::clone(run)),
                Some(Slot::Starting(_) | Slot::Aborted(_)) => {}
            }
            changed.await;
        }
    }

    /// As [`Self::settled`], but a start that is under way is told to give up.
    pub async fn abort_start(&self, run: &str) -> Option<Arc<R>> {
        if let Some(slot) = self.slots().get_mut(run)
            && let Slot::Starting(instance) = slot
        {
            *slot = Slot::Aborted(std::mem::take(instance));
        }
        self.changed.notify_waiters();
        self.settled(run).await
    }

    /// Resolves when the start of this run is to give up.
    pub async fn aborted(&self, run: &str) {
        loop {
            let changed = self.changed.notified();
            if matches!(self.slots().get(run), Some(Slot::Aborted(_))) {
                return;
            }
            changed.await;
        }
    }

    /// The runs that are up, in the order of their ids.
    pub fn all(&self) -> Vec<Arc<R>> {
        let slots = self.slots();
        let up = slots.values().filter_map(|slot| match slot {
            Slot::Up(run) => Some(Arc::clone(run)),
            Slot::Starting(_) | Slot::Aborted(_) => None,
        });
        up.collect()
    }

    /// Puts a run in that is up.
    pub fn insert(&self, run: Arc<R>) {
        self.slots().insert(run.run().to_owned(), Slot::Up(run));
        self.changed.notify_waiters();
    }

    /// Takes a run out that is over or did not start.
    pub fn remove(&self, run: &str) {
        self.slots().remove(run);
        self.changed.notify_waiters();
    }
}
