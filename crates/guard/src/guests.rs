//! What the guard knows from its daemon: the guests that it watches, as whom it asks for the lease, and whom.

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

/// They, with a hold on what carries them.
pub(super) struct Guests {
    /// Where they are written down: the next guard takes them over before any daemon tells it.
    path: PathBuf,
    boot: String,
    identity: Option<As>,
    around: Surroundings,
    watchdog: Option<PathBuf>,
    guests: BTreeMap<RunId, Guest>,
    inbox: mpsc::UnboundedSender<Input>,
}

/// What a guard leaves for the next one.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct LeftBehind {
    /// In which boot.
    boot: String,
    /// As whom it asked.
    pub identity: Option<As>,
    /// Whom it asked.
    pub around: Surroundings,
    /// What it watched. Some of them may have ended since.
    pub runs: Vec<Watched>,
    /// The watchdog that it fed.
    #[serde(default)]
    pub watchdog: Option<PathBuf>,
}

impl LeftBehind {
    /// Of this boot; of an earlier one everything is gone.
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
    /// `None`: nothing carries it.
    grip: Option<Arc<Grip>>,
    /// It may have been stopped by somebody before: it is told to go on with the next lease that lists it.
    may_be_stopped: bool,
}

impl Guests {
    /// None yet.
    pub fn new(path: PathBuf, boot: String, watchdog: Option<PathBuf>, inbox: mpsc::UnboundedSender<Input>) -> Self {
        let around = Surroundings::default();
        Self { path, boot, identity: None, around, watchdog, guests: BTreeMap::new(), inbox }
    }

    /// Notes where the node stands, and answers as whom the lease is to be asked for.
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

    /// Whom to ask, and what may have to be taken off the node.
    pub fn around(&self) -> &Surroundings {
        &self.around
    }

    /// Notes that.
    pub fn surround(&mut self, around: Surroundings) {
        if self.around != around {
            self.around = around;
            self.save();
        }
    }

    /// Whether the run is watched in another process or domain.
    pub fn is_another(&self, watched: &Watched) -> bool {
        self.guests.get(&watched.run).is_some_and(|guest| guest.watched.carrier != watched.carrier)
    }

    /// Watches a run from now on.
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
            // One that can't be watched is taken for alive.
            if let Some(process) = watched.process()
                && process.exited().await.is_ok()
            {
                let _ = inbox.send(Input::Gone(run, watched));
            }
        });
        grip
    }

    /// A process has ended; whether it was that of the run until now.
    pub fn gone(&mut self, run: RunId, process: &Arc<Grip>) -> bool {
        let is_it = |guest: &Guest| guest.grip.as_ref().is_some_and(|it| Arc::ptr_eq(it, process));
        self.guests.get(&run).is_some_and(is_it) && self.remove(run)
    }

    /// A run that is not carried by a process is over, by the daemon's word; whether it was there.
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

    /// Lets those of these runs go on that somebody else may have stopped: an earlier guard, or the daemon while there was
    /// none.
    pub fn go_on_if_stopped(&mut self, runs: &BTreeSet<RunId>) {
        let may_be = |run: &&RunId| self.guests.get(run).is_some_and(|guest| guest.may_be_stopped);
        let runs: BTreeSet<RunId> = runs.iter().filter(may_be).copied().collect();
        self.tell(&runs, "resumed", Grip::go_on);
    }

    fn tell(&mut self, runs: &BTreeSet<RunId>, what: &str, order: fn(&Grip) -> io::Result<()>) {
        for run in runs {
            let Some(guest) = self.guests.get_mut(run) else { continue };
            // From here on it is as the last order says.
            guest.may_be_stopped = false;
            if let Some(grip) = &guest.grip
                && let Err(error) = order(grip)
            {
                tracing::error!(%run, %error, "a guest can't be {what}");
            }
        }
    }

    /// Those that are to be stopped when the lease runs out.
    pub fn protected(&self) -> BTreeSet<RunId> {
        self.guests.values().filter(|guest| guest.watched.protected).map(|guest| guest.watched.run).collect()
    }

    /// Whether nothing runs that must not run without a lease.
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
