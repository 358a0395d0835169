//! The guard's view from its daemon: the watched guests, the node's identity, and the possible masters.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fsutil::{Durability, atomic_write};
use hypervisor::{Carrier, Grip};
use model::RunId;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::process::Input;
use super::wire::{As, Standing, Surroundings, Watched};

/// The watched guests, with handles to their VMs.
pub(super) struct Guests {
    /// The file from which the next guard adopts them, before any daemon connects.
    path: PathBuf,
    boot: String,
    identity: Option<As>,
    around: Surroundings,
    watchdog: Option<PathBuf>,
    guests: BTreeMap<RunId, Guest>,
    inbox: mpsc::UnboundedSender<Input>,
}

/// The state that a guard saves for its successor.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct LeftBehind {
    /// The boot in which it was saved.
    boot: String,
    /// The identity under which the guard renewed.
    pub identity: Option<As>,
    /// The possible masters and the master IP.
    pub around: Surroundings,
    /// The watched runs, some of which may have exited since.
    pub runs: Vec<Watched>,
    /// The watchdog that it fed.
    #[serde(default)]
    pub watchdog: Option<PathBuf>,
}

impl LeftBehind {
    /// Reads the file. The state of an earlier boot is ignored.
    pub fn read(path: &Path, boot: &str) -> Self {
        let read = std::fs::read(path).and_then(|text| Ok(serde_json::from_slice::<Self>(&text)?));
        match read {
            Ok(left) if left.boot == boot => left,
            Ok(_) => Self::default(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::default(),
            Err(error) => {
                tracing::error!(%error, path = %path.display(), "cannot read the previous guard's state");
                Self::default()
            }
        }
    }
}

struct Guest {
    watched: Watched,
    /// `None` if the run has no VM.
    grip: Option<Arc<Grip>>,
    /// The guest may have been paused by a predecessor, so the next lease that lists it resumes it.
    may_be_stopped: bool,
}

impl Guests {
    /// Creates an empty set.
    pub fn new(path: PathBuf, boot: String, watchdog: Option<PathBuf>, inbox: mpsc::UnboundedSender<Input>) -> Self {
        let around = Surroundings::default();
        Self { path, boot, identity: None, around, watchdog, guests: BTreeMap::new(), inbox }
    }

    /// Records the node's membership, and returns the identity under which to renew.
    pub fn identify(&mut self, standing: Standing) -> Option<As> {
        let identity = match standing {
            Standing::Unknown => self.identity,
            Standing::Outside => None,
            Standing::Inside(identity) => Some(identity),
        };
        if self.identity != identity {
            self.identity = identity;
            self.save();
        }
        identity
    }

    /// Returns the possible masters, and the master IP that may have to be removed.
    pub fn around(&self) -> &Surroundings {
        &self.around
    }

    /// Updates the possible masters and the master IP.
    pub fn surround(&mut self, around: Surroundings) {
        if self.around != around {
            self.around = around;
            self.save();
        }
    }

    /// Returns whether the run is already watched in a different process or domain.
    pub fn is_another(&self, watched: &Watched) -> bool {
        self.guests.get(&watched.run).is_some_and(|guest| guest.watched.carrier != watched.carrier)
    }

    /// Starts watching a run.
    pub fn add(&mut self, watched: Watched) -> Result<(), String> {
        let known = self.guests.get(&watched.run).filter(|guest| guest.watched.carrier == watched.carrier);
        let grip = match (known, &watched.carrier) {
            (Some(guest), _) => guest.grip.clone(),
            (None, None) => None,
            (None, Some(carrier)) => match carrier.open() {
                Ok(Some(grip)) => Some(self.follow(watched.run, grip)),
                Ok(None) => return Err(format!("{carrier} has exited")),
                Err(error) => return Err(format!("{carrier} can't be watched: {error}")),
            },
        };
        let was_protected = known.is_some_and(|guest| guest.watched.protected || guest.may_be_stopped);
        let guest = Guest { may_be_stopped: watched.protected || was_protected, watched: watched.clone(), grip };
        let before = self.guests.insert(watched.run, guest);
        if before.is_none_or(|before| before.watched != watched) {
            self.save();
        }
        Ok(())
    }

    fn follow(&self, run: RunId, grip: Grip) -> Arc<Grip> {
        let grip = Arc::new(grip);
        let (watched, inbox) = (Arc::clone(&grip), self.inbox.clone());
        tokio::spawn(async move {
            // A VM whose exit can't be observed is assumed to be alive.
            if let Some(process) = watched.process()
                && process.exited().await.is_ok()
            {
                let _ = inbox.send(Input::Gone(run, watched));
            }
        });
        grip
    }

    /// Handles the exit of a process. Returns whether it was the run's current one.
    pub fn gone(&mut self, run: RunId, process: &Arc<Grip>) -> bool {
        let is_it = |guest: &Guest| guest.grip.as_ref().is_some_and(|it| Arc::ptr_eq(it, process));
        self.guests.get(&run).is_some_and(is_it) && self.remove(run)
    }

    /// Handles the daemon's report that a run without a process has ended. Returns whether it was watched.
    pub fn ended(&mut self, run: RunId) -> bool {
        let without = |guest: &Guest| guest.grip.as_ref().is_none_or(|grip| grip.process().is_none());
        self.guests.get(&run).is_some_and(without) && self.remove(run)
    }

    fn remove(&mut self, run: RunId) -> bool {
        let there = self.guests.remove(&run).is_some();
        if there {
            self.save();
        }
        there
    }

    pub fn stop(&mut self, runs: &BTreeSet<RunId>) {
        self.tell(runs, "stopped", Grip::stop);
    }

    pub fn go_on(&mut self, runs: &BTreeSet<RunId>) {
        self.tell(runs, "resumed", Grip::go_on);
    }

    pub fn kill(&mut self, runs: &BTreeSet<RunId>) {
        self.tell(runs, "killed", Grip::kill);
    }

    /// Resumes those of `runs` that an earlier guard, or the daemon in its absence, may have paused.
    pub fn go_on_if_stopped(&mut self, runs: &BTreeSet<RunId>) {
        let may_be = |run: &&RunId| self.guests.get(run).is_some_and(|guest| guest.may_be_stopped);
        let runs: BTreeSet<RunId> = runs.iter().filter(may_be).copied().collect();
        self.tell(&runs, "resumed", Grip::go_on);
    }

    fn tell(&mut self, runs: &BTreeSet<RunId>, what: &str, order: fn(&Grip) -> io::Result<()>) {
        for run in runs {
            let Some(guest) = self.guests.get_mut(run) else { continue };
            // From now on, this guard's last action determines the guest's state.
            guest.may_be_stopped = false;
            if let Some(grip) = &guest.grip
                && let Err(error) = order(grip)
            {
                tracing::error!(%run, %error, "a guest can't be {what}");
            }
        }
    }

    /// Returns the runs that must be paused when the lease expires.
    pub fn protected(&self) -> BTreeSet<RunId> {
        self.guests.values().filter(|guest| guest.watched.protected).map(|guest| guest.watched.run).collect()
    }

    /// Returns whether all protected guests are paused or gone.
    pub fn stand_still(&self) -> bool {
        let protected = self.guests.values().filter(|guest| guest.watched.protected);
        protected.filter_map(|guest| guest.watched.carrier.as_ref()).all(Carrier::is_still)
    }

    fn save(&self) {
        let runs = self.guests.values().map(|guest| guest.watched.clone()).collect();
        let (boot, around) = (self.boot.clone(), self.around.clone());
        let left = LeftBehind { boot, identity: self.identity, around, runs, watchdog: self.watchdog.clone() };
        let saved = serde_json::to_vec(&left)
            .map_err(io::Error::from)
            .and_then(|text| atomic_write(&self.path, text, 0o644, Durability::Volatile));
        if let Err(error) = saved {
            tracing::error!(%error, path = %self.path.display(), "cannot save the watched runs");
        }
    }
}
