//! A live Xen run: its domain, console and state.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;
use uuid::Uuid;
use vm_handle::Domain;
use vm_handle::domctl::{self, Info};

use super::disks::Backing;
use crate::console::Hub;
use crate::error::Result;
use crate::rundir::RunDir;
use crate::state::{Event, EventKind, LiveState, Running, StopReason};
use crate::table::{Entry, Exit};

const RECORD: &str = "spec.json";
const MOVING: &str = "moving.json";
const CONFIG: &str = "domain.cfg";

/// The stored description of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub instance: String,
    pub run: String,
    /// The domain's name, made of the instance's name and the run's ID, so that it is unique.
    pub name: String,
    pub uuid: Uuid,
    pub memory_mib: u64,
    pub vcpus: u32,
    /// The domain type.
    pub machine: String,
    pub serial: bool,
    /// The run ends when the guest reboots.
    pub ends_at_reboot: bool,
    pub since: SystemTime,
    /// The host devices behind its disks.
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

/// Returns the path of a run's configuration, which `xl` reads at each boot of the guest.
pub(super) fn config(dir: &RunDir) -> PathBuf {
    dir.path().join(CONFIG)
}

/// A run's role in a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Moving {
    /// It waits for its memory.
    Incoming,
    /// Its memory is being sent.
    Sending,
    /// All of its memory was sent.
    Sent,
}

#[derive(Debug)]
pub(super) struct Run {
    pub record: Record,
    pub dir: RunDir,
    pub domain: Domain,
    pub console: Option<Arc<Hub>>,
    /// See [`Running::unmanaged`].
    pub unmanaged: Option<String>,
    /// Serializes the operations that change the domain.
    pub lock: tokio::sync::Mutex<()>,
    moving: Mutex<Option<Moving>>,
    /// Signals that its migration is cancelled.
    pub cancelled: watch::Sender<bool>,
    pub exit: Exit,
    events: broadcast::Sender<Event>,
    /// The tasks that serve its console and keep its disks connected.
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
    pub fn new(
        record: Record,
        dir: RunDir,
        moving: Option<Moving>,
        console: Option<Arc<Hub>>,
        events: broadcast::Sender<Event>,
    ) -> Run {
        Run {
            domain: Domain::of(dir.path()),
            unmanaged: super::recovery::why_unmanaged(&dir),
            record,
            dir,
            console,
            lock: tokio::sync::Mutex::default(),
            moving: Mutex::new(moving),
            cancelled: watch::Sender::new(false),
            exit: Exit::pending(),
            events,
            tasks: Mutex::default(),
        }
    }

    /// Spawns a task that runs as long as this daemon manages the run.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().spawn(task);
    }

    /// Whether the guest is suspended so that its memory can be read.
    pub fn is_suspended(&self) -> bool {
        self.domain_info().ok().flatten().is_some_and(|info| info.shutdown == Some(domctl::SUSPENDED))
    }

    pub fn moving(&self) -> Option<Moving> {
        *self.moving.lock()
    }

    /// Sets its role in a migration, and records it for the next daemon.
    pub fn set_moving(&self, moving: Option<Moving>) -> Result<()> {
        self.dir.write(MOVING, &moving)?;
        *self.moving.lock() = moving;
        Ok(())
    }

    /// Reads the role that a previous daemon recorded.
    pub fn read_moving(dir: &RunDir) -> Result<Option<Moving>> {
        Ok(dir.read_back::<Option<Moving>>(MOVING)?.flatten())
    }

    pub fn forget_moving(dir: &RunDir) -> Result<()> {
        dir.write(MOVING, &None::<Moving>)
    }

    pub fn state(&self) -> LiveState {
        match self.moving() {
            Some(Moving::Incoming) => LiveState::Incoming,
            Some(Moving::Sending) => LiveState::Migrating,
            Some(Moving::Sent) => LiveState::PostMigrate,
            None if self.unmanaged.is_some() => LiveState::Unmanaged,
            None if self.domain.is_paused() => LiveState::Paused,
            None => LiveState::Running,
        }
    }

    /// Returns the run's public description.
    pub fn running(&self) -> Running {
        let has = self.domain.id().ok().flatten().and_then(domctl::memory_mib);
        Running {
            instance: self.record.instance.clone(),
            run: self.record.run.clone(),
            state: self.state(),
            memory_mib: self.record.memory_mib,
            balloon_mib: has.map_or(0, |has| self.record.memory_mib.saturating_sub(has)),
            vcpus: self.record.vcpus,
            vm_id: Some(crate::VmId::Domain(self.domain.clone())),
            machine: self.record.machine.clone(),
            since: self.record.since,
            unmanaged: self.unmanaged.clone(),
            halt: None,
        }
    }

    /// Queries Xen for the state of its domain; `None` if that is gone.
    pub fn domain_info(&self) -> std::io::Result<Option<Info>> {
        self.domain.id()?.map_or(Ok(None), domctl::info)
    }

    pub fn emit(&self, kind: EventKind) {
        let Record { instance, run, .. } = &self.record;
        // Having no subscribers is not an error.
        let _ = self.events.send(Event { instance: instance.clone(), run: run.clone(), kind });
    }

    /// Records that the run has ended and is cleaned up.
    pub fn mark_ended(&self, reason: StopReason) {
        if let Some(hub) = &self.console {
            hub.close();
        }
        self.emit(EventKind::Stopped(reason.clone()));
        self.exit.complete(reason);
    }
}
