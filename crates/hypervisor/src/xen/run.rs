//! A live run: its domain, its console, and what is known of both.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;
use uuid::Uuid;

use super::disks::Backing;
use super::domain::Domain;
use super::domctl::{self, Info};
use crate::console::Hub;
use crate::error::{Error, Result};
use crate::rundir::RunDir;
use crate::state::{Event, EventKind, LiveState, Running, StopReason};
use crate::table::Entry;

const RECORD: &str = "spec.json";
const MOVING: &str = "moving.json";
const CONFIG: &str = "domain.cfg";

/// What is remembered of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub instance: String,
    pub run: String,
    /// The domain's name: that of the instance and the run, so that no other run's domain is ever taken for it.
    pub name: String,
    pub uuid: Uuid,
    pub memory_mib: u64,
    pub vcpus: u32,
    /// The type of domain.
    pub machine: String,
    pub serial: bool,
    /// The run ends when the guest reboots.
    pub ends_at_reboot: bool,
    pub since: SystemTime,
    /// What is behind its disks on this node.
    pub disks: Vec<Backing>,
}

impl Record {
    pub fn read(dir: &RunDir) -> Result<Option<Record>> {
        dir.read_back(RECORD)
    }

    pub fn write(&self, dir: &RunDir) -> Result<()> {
        dir.write(RECORD, self)
    }
}

/// Where a run's configuration is, which `xl` reads each time that the guest boots.
pub(super) fn config(dir: &RunDir) -> PathBuf {
    dir.path().join(CONFIG)
}

/// A run's part in a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Moving {
    /// It waits for its memory.
    Incoming,
    /// Its memory is being sent.
    Sending,
    /// Its memory was sent, all of it.
    Sent,
}

/// A live run.
#[derive(Debug)]
pub(super) struct Run {
    pub record: Record,
    pub dir: RunDir,
    pub domain: Domain,
    pub console: Option<Arc<Hub>>,
    /// Who changes the domain does it alone.
    pub turn: tokio::sync::Mutex<()>,
    /// Held alone while checkpoints are made, and shared by those who can't have that; taken before the turn.
    pub suspending: tokio::sync::RwLock<()>,
    /// How many of the latter wait for it.
    pub wanted_alone: watch::Sender<usize>,
    moving: Mutex<Option<Moving>>,
    /// Its sending is to end.
    pub cancelled: watch::Sender<bool>,
    killed: AtomicBool,
    ended: watch::Sender<Option<StopReason>>,
    events: broadcast::Sender<Event>,
    /// What goes on beside it: its console is served, its disks are kept connected.
    tasks: Mutex<JoinSet<()>>,
}

impl Entry for Run {
    fn run(&self) -> &str {
        &self.record.run
    }

    fn instance(&self) -> &str {
        &self.record.instance
    }
}

impl Run {
    /// A run as its directory has it.
    pub fn new(
        record: Record,
        dir: RunDir,
        moving: Option<Moving>,
        console: Option<Arc<Hub>>,
        events: broadcast::Sender<Event>,
    ) -> Run {
        Run {
            domain: Domain::of(dir.path()),
            record,
            dir,
            console,
            turn: tokio::sync::Mutex::default(),
            suspending: tokio::sync::RwLock::default(),
            wanted_alone: watch::Sender::new(0),
            moving: Mutex::new(moving),
            cancelled: watch::Sender::new(false),
            killed: AtomicBool::new(false),
            ended: watch::Sender::new(None),
            events,
            tasks: Mutex::default(),
        }
    }

    /// Does something beside the run, as long as this daemon looks after it.
    pub fn until_dropped(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().spawn(task);
    }

    /// Ends its checkpoints, and there are none while the result lives. A guest is asked to suspend itself in the same place as
    /// to shut down, and Xen notes changed pages for one reader only.
    pub async fn without_checkpoints(&self) -> tokio::sync::RwLockReadGuard<'_, ()> {
        struct Waiting<'a>(&'a watch::Sender<usize>);
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.send_modify(|waiting| *waiting -= 1);
            }
        }
        self.wanted_alone.send_modify(|waiting| *waiting += 1);
        let _waiting = Waiting(&self.wanted_alone);
        self.suspending.read().await
    }

    /// Whether the guest has stopped so that its memory can be read.
    pub fn is_suspended(&self) -> bool {
        self.look().ok().flatten().is_some_and(|info| info.shutdown == Some(domctl::SUSPENDED))
    }

    fn locked(&self) -> MutexGuard<'_, Option<Moving>> {
        self.moving.lock()
    }

    /// Its part in a migration.
    pub fn moving(&self) -> Option<Moving> {
        *self.locked()
    }

    /// Notes its part in a migration, also for the next daemon.
    pub fn set_moving(&self, moving: Option<Moving>) -> Result<()> {
        self.dir.write(MOVING, &moving)?;
        *self.locked() = moving;
        Ok(())
    }

    /// What was noted of it by an earlier daemon.
    pub fn read_moving(dir: &RunDir) -> Result<Option<Moving>> {
        Ok(dir.read_back::<Option<Moving>>(MOVING)?.flatten())
    }

    pub fn state(&self) -> LiveState {
        match self.moving() {
            Some(Moving::Incoming) => LiveState::Incoming,
            Some(Moving::Sending) => LiveState::Migrating,
            Some(Moving::Sent) => LiveState::PostMigrate,
            None if self.domain.is_paused() => LiveState::Paused,
            None => LiveState::Running,
        }
    }

    /// The run as others see it.
    pub fn running(&self) -> Running {
        let has = self.domain.id().ok().flatten().and_then(domctl::memory_mib);
        Running {
            instance: self.record.instance.clone(),
            run: self.record.run.clone(),
            state: self.state(),
            memory_mib: self.record.memory_mib,
            balloon_mib: has.map_or(0, |has| self.record.memory_mib.saturating_sub(has)),
            vcpus: self.record.vcpus,
            carrier: Some(crate::Carrier::Domain(self.domain.clone())),
            machine: self.record.machine.clone(),
            since: self.record.since,
        }
    }

    /// What Xen says of its domain; `None` if that is gone.
    pub fn look(&self) -> std::io::Result<Option<Info>> {
        self.domain.id()?.map_or(Ok(None), domctl::info)
    }

    /// Tells the world.
    pub fn announce(&self, kind: EventKind) {
        let Record { instance, run, .. } = &self.record;
        // Nobody listening is no error.
        let _ = self.events.send(Event { instance: instance.clone(), run: run.clone(), kind });
    }

    /// What follows is our doing, not a crash.
    pub fn condemn(&self) {
        self.killed.store(true, Ordering::Relaxed);
    }

    pub fn is_condemned(&self) -> bool {
        self.killed.load(Ordering::Relaxed)
    }

    /// Says that the run is over and nothing of it is left.
    pub fn mark_ended(&self, reason: StopReason) {
        if let Some(hub) = &self.console {
            hub.close();
        }
        self.announce(EventKind::Stopped(reason.clone()));
        self.ended.send_replace(Some(reason));
    }

    /// Returns when the run is over and nothing of it is left, and says how it ended.
    pub async fn ended(&self) -> StopReason {
        let mut ended = self.ended.subscribe();
        let reason = ended.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        // The sender is our own, so there is a reason.
        reason.unwrap_or(StopReason::Killed)
    }

    /// Whether the run is over within this time.
    pub async fn ends_within(&self, timeout: Duration) -> bool {
        tokio::time::timeout(timeout, self.ended()).await.is_ok()
    }

    /// An error for what can't be done in the state that the run is in.
    pub fn wrong_state(&self, what: &'static str) -> Error {
        let Running { instance, run, state, .. } = self.running();
        Error::WrongState { what, instance, run, state }
    }
}
