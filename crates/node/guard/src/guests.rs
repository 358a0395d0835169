//! What the daemon has told the guard: the watched guests, the node's identity, and the possible masters.
//!
//! Every change is saved at once, so that a successor can enforce the lease without a daemon (L9). The file needs no
//! sync, because no guest outlives the boot.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fsutil::{Durability, atomic_write};
use model::RunId;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use vm_handle::{VmHandle, VmId};

use super::process::Input;
use super::wire::{NodeMembership, Peers, Watched, WireIdentity};

/// The watched guests, with handles to their VMs.
pub(super) struct Guests {
    /// The file from which the next guard adopts them, before any daemon connects.
    path: PathBuf,
    boot: String,
    identity: Option<WireIdentity>,
    peers: Peers,
    watchdog: Option<PathBuf>,
    guests: BTreeMap<RunId, Guest>,
    inbox: mpsc::UnboundedSender<Input>,
}

/// The state that a guard saves for its successor.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SavedState {
    /// The boot in which it was saved.
    boot: String,
    /// The identity under which the guard renewed.
    pub identity: Option<WireIdentity>,
    /// The possible masters and the master IP.
    #[serde(rename = "around")]
    pub peers: Peers,
    /// The watched runs, some of which may have exited since.
    pub runs: Vec<Watched>,
    /// The watchdog that it fed.
    #[serde(default)]
    pub watchdog: Option<PathBuf>,
}

impl SavedState {
    /// Reads the file. The state of an earlier boot is ignored.
    pub fn read(path: &Path, boot: &str) -> Self {
        let read = std::fs::read(path).and_then(|text| Ok(serde_json::from_slice::<Self>(&text)?));
        match read {
            Ok(previous) if previous.boot == boot => previous,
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
    handle: Option<Arc<VmHandle>>,
    /// The guest may have been paused by a predecessor, so the next lease that lists it resumes it.
    may_be_paused: bool,
}

impl Guests {
    pub fn new(path: PathBuf, boot: String, watchdog: Option<PathBuf>, inbox: mpsc::UnboundedSender<Input>) -> Self {
        Self { path, boot, identity: None, peers: Peers::default(), watchdog, guests: BTreeMap::new(), inbox }
    }

    /// Takes over all that a predecessor has saved, and returns the runs that have not exited. A failure saves nothing,
    /// so that the next guard still finds every run.
    pub fn adopt(&mut self, previous: SavedState) -> io::Result<Vec<Watched>> {
        for watched in previous.runs {
            let handle = match watched.vm_id.as_ref().map(VmId::open).transpose()? {
                Some(Some(handle)) => Some(self.watch_exit(watched.run, handle)),
                Some(None) => continue,
                None => None,
            };
            self.guests.insert(watched.run, Guest { may_be_paused: watched.protected, watched, handle });
        }
        (self.identity, self.peers) = (previous.identity, previous.peers);
        self.save();
        Ok(self.guests.values().map(|guest| guest.watched.clone()).collect())
    }

    /// Records the node's membership, and returns the identity under which to renew.
    pub fn identify(&mut self, membership: NodeMembership) -> Option<WireIdentity> {
        let identity = match membership {
            NodeMembership::Unknown => self.identity,
            NodeMembership::Outside => None,
            NodeMembership::Inside(identity) => Some(identity),
        };
        if self.identity != identity {
            self.identity = identity;
            self.save();
        }
        identity
    }

    pub fn identity(&self) -> Option<WireIdentity> {
        self.identity
    }

    /// Returns the possible masters, and the master IP that may have to be removed.
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    pub fn set_peers(&mut self, peers: Peers) {
        if self.peers != peers {
            self.peers = peers;
            self.save();
        }
    }

    /// Returns whether the run is already watched in a different process or domain.
    pub fn has_other_vm(&self, watched: &Watched) -> bool {
        self.guests.get(&watched.run).is_some_and(|guest| guest.watched.vm_id != watched.vm_id)
    }

    /// Starts watching a run.
    pub fn add(&mut self, watched: Watched) -> Result<(), String> {
        let known = self.guests.get(&watched.run).filter(|guest| guest.watched.vm_id == watched.vm_id);
        let handle = match (known, &watched.vm_id) {
            (Some(guest), _) => guest.handle.clone(),
            (None, None) => None,
            (None, Some(vm_id)) => match vm_id.open() {
                Ok(Some(handle)) => Some(self.watch_exit(watched.run, handle)),
                Ok(None) => return Err(format!("{vm_id} has exited")),
                Err(error) => return Err(format!("{vm_id} can't be watched: {error}")),
            },
        };
        let was_protected = known.is_some_and(|guest| guest.watched.protected || guest.may_be_paused);
        let guest = Guest { may_be_paused: watched.protected || was_protected, watched: watched.clone(), handle };
        let before = self.guests.insert(watched.run, guest);
        if before.is_none_or(|before| before.watched != watched) {
            self.save();
        }
        Ok(())
    }

    fn watch_exit(&self, run: RunId, handle: VmHandle) -> Arc<VmHandle> {
        let handle = Arc::new(handle);
        let (watched, inbox) = (Arc::clone(&handle), self.inbox.clone());
        tokio::spawn(async move {
            // A VM whose exit can't be observed is assumed to be alive.
            if let Some(process) = watched.process()
                && process.exited().await.is_ok()
            {
                let _ = inbox.send(Input::Exited(run, watched));
            }
        });
        handle
    }

    /// Handles the exit of a process. Returns whether it was the run's current one.
    pub fn on_exit(&mut self, run: RunId, process: &Arc<VmHandle>) -> bool {
        let is_current = |guest: &Guest| guest.handle.as_ref().is_some_and(|handle| Arc::ptr_eq(handle, process));
        self.guests.get(&run).is_some_and(is_current) && self.remove(run)
    }

    /// Handles the daemon's report that a run without a process has ended. Returns whether it was watched.
    pub fn on_ended(&mut self, run: RunId) -> bool {
        let has_no_process = |guest: &Guest| guest.handle.as_ref().is_none_or(|handle| handle.process().is_none());
        self.guests.get(&run).is_some_and(has_no_process) && self.remove(run)
    }

    fn remove(&mut self, run: RunId) -> bool {
        let was_watched = self.guests.remove(&run).is_some();
        if was_watched {
            self.save();
        }
        was_watched
    }

    pub fn pause(&mut self, runs: &BTreeSet<RunId>) {
        self.apply_to(runs, "paused", VmHandle::stop);
    }

    pub fn resume(&mut self, runs: &BTreeSet<RunId>) {
        self.apply_to(runs, "resumed", VmHandle::resume);
    }

    pub fn kill(&mut self, runs: &BTreeSet<RunId>) {
        self.apply_to(runs, "killed", VmHandle::kill);
    }

    /// Resumes those of `runs` that an earlier guard, or the daemon in its absence, may have paused.
    pub fn resume_if_paused(&mut self, runs: &BTreeSet<RunId>) {
        let may_be = |run: &&RunId| self.guests.get(run).is_some_and(|guest| guest.may_be_paused);
        let runs: BTreeSet<RunId> = runs.iter().filter(may_be).copied().collect();
        self.apply_to(&runs, "resumed", VmHandle::resume);
    }

    fn apply_to(&mut self, runs: &BTreeSet<RunId>, what: &str, action: fn(&VmHandle) -> io::Result<()>) {
        for run in runs {
            let Some(guest) = self.guests.get_mut(run) else { continue };
            // From now on, this guard's last action determines the guest's state.
            guest.may_be_paused = false;
            if let Some(handle) = &guest.handle
                && let Err(error) = action(handle)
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
    pub fn are_all_paused(&self) -> bool {
        let protected = self.guests.values().filter(|guest| guest.watched.protected);
        protected.filter_map(|guest| guest.watched.vm_id.as_ref()).all(VmId::is_stopped_or_gone)
    }

    fn save(&self) {
        let runs = self.guests.values().map(|guest| guest.watched.clone()).collect();
        let (boot, peers) = (self.boot.clone(), self.peers.clone());
        let state = SavedState { boot, identity: self.identity, peers, runs, watchdog: self.watchdog.clone() };
        let saved = serde_json::to_vec(&state)
            .map_err(io::Error::from)
            .and_then(|text| atomic_write(&self.path, text, 0o644, Durability::Volatile));
        if let Err(error) = saved {
            tracing::error!(%error, path = %self.path.display(), "cannot save the watched runs");
        }
    }
}

#[cfg(test)]
mod tests {
    use vm_handle::ProcessId;

    use super::*;

    #[tokio::test]
    async fn a_guest_that_cannot_be_opened_is_not_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("runs.json");
        let (thread_id, has_id) = std::sync::mpsc::channel();
        let (_end, ended) = std::sync::mpsc::channel::<()>();
        std::thread::spawn(move || {
            thread_id.send(nix::unistd::gettid().as_raw()).unwrap();
            ended.recv().ok()
        });
        // The kernel opens no thread, as it opens no process when it lacks memory.
        let refused = ProcessId::of(has_id.recv().unwrap()).unwrap();
        let exited = ProcessId { start_time: 0, ..refused.clone() };
        let running = ProcessId::of(std::process::id() as i32).unwrap();

        let adopt = |second: ProcessId| {
            let run = |run: u64, process| serde_json::json!({ "run": run, "process": process, "protected": true });
            let runs = [run(7, &running), run(8, &second)];
            let saved = serde_json::json!({ "boot": "b", "around": { "nodes": {} }, "runs": runs });
            std::fs::write(&path, saved.to_string()).unwrap();
            let mut guests = Guests::new(path.clone(), "b".into(), None, mpsc::unbounded_channel().0);
            (guests.adopt(SavedState::read(&path, "b")).is_ok(), SavedState::read(&path, "b").runs.len())
        };
        assert_eq!(adopt(refused), (false, 2));
        assert_eq!(adopt(exited), (true, 1));
    }
}
