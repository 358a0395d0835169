//! The state of a run, derived from QEMU's events and query replies.
//!
//! During a migration the guest's own state is tracked separately from the migration's: QEMU stops the guest for
//! switchover, which does not count as a pause, and restarts it if the migration fails.
//!
//! To QEMU, a session of fault tolerance is a migration that stops the guest for each checkpoint. Neither shows here.

#[cfg(test)]
mod tests;

use nix::sys::wait::WaitStatus;
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};

use super::qmp::QmpEvent;
use super::run_state::RunState;
use crate::state::{Event, EventKind, LiveState, StopReason};

/// QEMU's state after a KVM error, from which a guest cannot be resumed.
const INTERNAL_ERROR: &str = "internal-error";
/// QEMU's state after a panic, if it is not to exit at a shutdown.
const PANICKED: &str = "guest-panicked";
/// QEMU's state after the guest's watchdog has expired.
pub(super) const WATCHDOG: &str = "watchdog";
/// The reason of a `SHUTDOWN` event when the guest has powered off.
pub(super) const GUEST_SHUTDOWN: &str = "guest-shutdown";
/// How much of an unknown state's name is shown. QEMU is not trusted.
const MAX_STATE_CHARS: usize = 40;

/// The state of a run as QEMU has reported it.
#[derive(Debug)]
pub(super) struct Status {
    instance: String,
    run: String,
    events: broadcast::Sender<Event>,
    live: Mutex<Live>,
    /// Counts migration events, shutdowns, and stops without a stated reason.
    migrations: watch::Sender<u64>,
    /// Counts the stops for switchover.
    switches: watch::Sender<u64>,
    /// Signals that the guest has opened or closed a virtio-serial port.
    ports: watch::Sender<()>,
    /// Signals that the vCPUs have been started.
    resumes: watch::Sender<()>,
    /// Whether the run is the primary of a session. Changes only while `live` is locked.
    in_session: watch::Sender<bool>,
}

#[derive(Debug)]
struct Live {
    /// The guest's state, ignoring migration.
    guest: LiveState,
    migration: MigrationRole,
    /// The reason in QEMU's `SHUTDOWN` event.
    shutdown: Option<String>,
    /// The guest's memory after ballooning in MiB, if QEMU has reported it.
    memory_mib: Option<u64>,
    /// Counts events.
    changes: u64,
    /// Whether QEMU has answered a query.
    is_known: bool,
    /// See [`Running::unmanaged`](crate::Running::unmanaged).
    unmanaged: Option<String>,
}

/// A run's role in a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MigrationRole {
    None,
    Sending,
    Sent,
    Receiving,
}

/// Whether the reply to a state query is final.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QueryOutcome {
    Settled,
    /// QEMU is in a transient state whose end it will not announce, or an event has overtaken the reply.
    Retry,
}

impl Live {
    fn state(&self) -> LiveState {
        match self.migration {
            MigrationRole::None if self.unmanaged.is_some() && !self.is_known => LiveState::Unmanaged,
            MigrationRole::None => self.guest,
            MigrationRole::Sending => LiveState::Migrating,
            MigrationRole::Sent => LiveState::PostMigrate,
            MigrationRole::Receiving => LiveState::Incoming,
        }
    }

    /// Applies a new migration status.
    fn migration(&mut self, status: &str) -> Option<EventKind> {
        let (role, emitted) = match (self.migration, status) {
            (MigrationRole::Receiving, "completed") => (MigrationRole::None, Some(EventKind::MigratedIn)),
            // A failed incoming migration makes QEMU exit.
            (MigrationRole::Receiving, _) => (MigrationRole::Receiving, None),
            (MigrationRole::Sending, "completed") => (MigrationRole::Sent, Some(EventKind::MigratedOut)),
            (_, status) if is_in_progress(status) => (MigrationRole::Sending, None),
            (MigrationRole::Sending, _) => (MigrationRole::None, None),
            (role, _) => (role, None),
        };
        self.migration = role;
        emitted
    }
}

impl Status {
    /// Creates the status of a new run, which is paused.
    pub fn new(instance: &str, run: &str, events: broadcast::Sender<Event>) -> Status {
        let live = Live {
            guest: LiveState::Paused,
            migration: MigrationRole::None,
            shutdown: None,
            memory_mib: None,
            changes: 0,
            is_known: false,
            unmanaged: None,
        };
        Status {
            instance: instance.into(),
            run: run.into(),
            events,
            live: Mutex::new(live),
            migrations: watch::Sender::new(0),
            switches: watch::Sender::new(0),
            ports: watch::Sender::new(()),
            resumes: watch::Sender::new(()),
            in_session: watch::Sender::new(false),
        }
    }

    pub fn state(&self) -> LiveState {
        self.live.lock().state()
    }

    /// Whether [`Self::state`] comes from QEMU.
    pub fn is_known(&self) -> bool {
        self.live.lock().is_known
    }

    pub fn unmanaged(&self) -> Option<String> {
        self.live.lock().unmanaged.clone()
    }

    /// Records why QEMU is out of reach, until it answers a query.
    pub fn lose_control(&self, why: String) {
        self.live.lock().unmanaged = Some(why);
    }

    /// Returns the guest's state, or the one that it had before switchover.
    pub fn guest(&self) -> LiveState {
        self.live.lock().guest
    }

    /// Returns the reason for QEMU's shutdown, if it has reported one.
    pub fn shutdown(&self) -> Option<String> {
        self.live.lock().shutdown.clone()
    }

    /// Returns the guest's memory after ballooning in MiB, if QEMU has reported it.
    pub fn memory_mib(&self) -> Option<u64> {
        self.live.lock().memory_mib
    }

    /// Applies a balloon event or query reply.
    pub fn apply_balloon(&self, data: &serde_json::Value) {
        self.live.lock().memory_mib = data["actual"].as_u64().map(|bytes| bytes >> 20);
    }

    /// Whether the guest has stopped permanently although QEMU is still running.
    pub fn has_crashed(&self) -> bool {
        matches!(self.live.lock().shutdown.as_deref(), Some(INTERNAL_ERROR | PANICKED | WATCHDOG))
    }

    /// Returns a watch that changes on each migration event and shutdown, and on each stop without a stated reason.
    pub fn migrations(&self) -> watch::Receiver<u64> {
        self.migrations.subscribe()
    }

    /// Returns a watch that changes whenever QEMU stops the guest for switchover.
    pub fn switches(&self) -> watch::Receiver<u64> {
        self.switches.subscribe()
    }

    /// Returns a watch that changes whenever the guest opens or closes a virtio-serial port.
    pub fn ports(&self) -> watch::Receiver<()> {
        self.ports.subscribe()
    }

    /// Returns a watch that changes whenever the vCPUs are started: at boot, after a pause, and after a migration.
    pub fn resumes(&self) -> watch::Receiver<()> {
        self.resumes.subscribe()
    }

    /// Whether the guest has powered off.
    pub fn has_powered_off(&self) -> bool {
        self.live.lock().shutdown.as_deref() == Some(GUEST_SHUTDOWN)
    }

    /// Whether the guest has powered off, rebooted to exit, panicked, or let its watchdog expire.
    pub fn was_ended_by_guest(&self) -> bool {
        self.shutdown().is_some_and(|reason| reason.starts_with("guest-") || reason == WATCHDOG)
    }

    pub fn is_in_session(&self) -> bool {
        *self.in_session.borrow()
    }

    /// Returns a watch of [`Self::is_in_session`].
    pub fn sessions(&self) -> watch::Receiver<bool> {
        self.in_session.subscribe()
    }

    /// Records the beginning, the adoption or the end of a session. Only a running guest has one.
    pub fn set_in_session(&self, in_session: bool) {
        let mut live = self.live.lock();
        // A query from before this change must not be interpreted after it.
        live.changes += 1;
        if live.guest == LiveState::Paused {
            live.guest = LiveState::Running;
        }
        self.in_session.send_replace(in_session);
    }

    /// Subscribes to the channel that gets this run's events.
    pub fn subscribe(&self) -> broadcast::Receiver<Event> {
        self.events.subscribe()
    }

    /// Returns the event count, for detecting events during a query.
    pub fn changes(&self) -> u64 {
        self.live.lock().changes
    }

    pub fn emit(&self, kind: EventKind) {
        // Having no subscribers is not an error.
        let _ = self.events.send(Event { instance: self.instance.clone(), run: self.run.clone(), kind });
    }

    /// Applies the replies to `query-status` and `query-migrate`, which were sent when the event count was `changes`.
    pub fn apply_query(&self, changes: u64, status: &str, migration: &str) -> QueryOutcome {
        let mut live = self.live.lock();
        if live.changes != changes {
            return QueryOutcome::Retry;
        }
        live.is_known = true;
        let in_session = self.is_in_session();
        let Some(run_state) = RunState::parse(status) else {
            let name = String::from_iter(status.chars().take(MAX_STATE_CHARS));
            live.unmanaged = Some(format!("its QEMU is in the unknown state {name:?}"));
            live.guest = LiveState::Unmanaged;
            live.migration =
                if is_in_progress(migration) && !in_session { live.migration } else { MigrationRole::None };
            return QueryOutcome::Settled;
        };
        live.unmanaged = None;
        if in_session && matches!(run_state.guest(), LiveState::Running | LiveState::Paused) {
            // Checkpoints hide every other state, but a guest that is seen running has left these two.
            if run_state == RunState::Running && matches!(live.guest, LiveState::Asleep | LiveState::Unmanaged) {
                live.guest = LiveState::Running;
            }
            return QueryOutcome::Settled;
        }
        let in_progress = is_in_progress(migration) && !in_session;
        live.migration = match run_state {
            RunState::Inmigrate => MigrationRole::Receiving,
            RunState::Postmigrate => MigrationRole::Sent,
            RunState::FinishMigrate if !in_progress => return QueryOutcome::Retry,
            RunState::FinishMigrate
            | RunState::Running
            | RunState::Colo
            | RunState::Prelaunch
            | RunState::Paused
            | RunState::Debug
            | RunState::SaveVm
            | RunState::RestoreVm
            | RunState::Suspended
            | RunState::IoError
            | RunState::Shutdown
            | RunState::InternalError
            | RunState::GuestPanicked
            | RunState::Watchdog => {
                if in_progress {
                    MigrationRole::Sending
                } else {
                    MigrationRole::None
                }
            }
        };
        if !matches!(run_state, RunState::Postmigrate | RunState::FinishMigrate) {
            live.guest = run_state.guest();
        }
        if run_state.guest() == LiveState::Crashed {
            live.shutdown = Some(status.into());
        } else if run_state == RunState::Shutdown {
            // The event went to an earlier daemon, or to none.
            live.shutdown.get_or_insert_with(|| GUEST_SHUTDOWN.into());
        }
        QueryOutcome::Settled
    }

    /// Makes up for the event, if a query has corrected the state that was `believed` at the event count `changes`.
    pub fn announce_difference(&self, changes: u64, believed: LiveState) {
        let found = self.state();
        if self.changes() != changes || found == believed {
            return;
        }
        tracing::info!(instance = self.instance, %believed, %found, "QEMU's state has changed without an event");
        self.migrations.send_modify(|count| *count += 1);
        match (believed, found) {
            (_, LiveState::Running) => self.emit(EventKind::Resumed),
            (LiveState::Running, LiveState::Paused | LiveState::Asleep) => self.emit(EventKind::Paused),
            // The other changes begin or end no outage.
            _ => {}
        }
    }

    /// Notes an end of the guest that QEMU's state no longer shows.
    pub fn apply_missed_end(&self, guest: LiveState, reason: &str) {
        let mut live = self.live.lock();
        if live.shutdown.is_none() {
            live.changes += 1;
            live.guest = guest;
            live.shutdown = Some(reason.into());
        }
    }

    /// Notes that QEMU ran the guest when the event count was `changes`. QEMU limits the rate of `BLOCK_IO_ERROR`, so
    /// that event can arrive after the `RESUME` that ended the error, and then no other follows.
    pub fn clear_late_io_error(&self, changes: u64) {
        let mut live = self.live.lock();
        if live.changes == changes && live.guest == LiveState::IoError {
            live.guest = LiveState::Running;
            self.emit(EventKind::Resumed);
        }
    }

    /// Applies an event from QEMU.
    pub fn apply_event(&self, event: &QmpEvent) {
        if event.name == "BALLOON_CHANGE" {
            return self.apply_balloon(&event.data);
        }
        if event.name == "VSERPORT_CHANGE" {
            return self.ports.send_replace(());
        }
        let text = |field: &str| event.data[field].as_str().unwrap_or_default().to_owned();
        let emitted = {
            let mut live = self.live.lock();
            let in_session = self.is_in_session();
            let is_of_checkpoint = matches!(event.name.as_str(), "STOP" | "RESUME" | "MIGRATION_PASS");
            // The `RESUME` after a disk error ends an outage.
            if in_session && is_of_checkpoint && live.guest != LiveState::IoError {
                return;
            }
            live.changes += 1;
            match event.name.as_str() {
                "RESUME" => {
                    self.resumes.send_replace(());
                    let guest = std::mem::replace(&mut live.guest, LiveState::Running);
                    let was_inactive = matches!(live.migration, MigrationRole::Sent | MigrationRole::Receiving);
                    if was_inactive {
                        live.migration = MigrationRole::None;
                    }
                    // After a failed switchover there is no `Resumed`, because no pause was reported.
                    (was_inactive || guest != LiveState::Running).then_some(EventKind::Resumed)
                }
                // `STOP` also follows an I/O error, a panic or a shutdown, and marks a switchover. Only a running
                // guest's stop is a pause.
                "STOP" if live.state() == LiveState::Running => {
                    live.guest = LiveState::Paused;
                    Some(EventKind::Paused)
                }
                "STOP" if live.state() == LiveState::Migrating => {
                    self.switches.send_modify(|count| *count += 1);
                    None
                }
                "SUSPEND" => {
                    live.guest = LiveState::Asleep;
                    Some(EventKind::Paused)
                }
                // A query may already have found the guest running.
                "WAKEUP" if matches!(live.guest, LiveState::Asleep | LiveState::Running) => {
                    self.resumes.send_replace(());
                    live.guest = LiveState::Running;
                    Some(EventKind::Resumed)
                }
                "BLOCK_IO_ERROR" if event.data["action"] == "stop" => {
                    // Every request in flight fails separately; report only the first.
                    let before = std::mem::replace(&mut live.guest, LiveState::IoError);
                    let disk = text("node-name");
                    let reason = text("reason");
                    (before != LiveState::IoError).then_some(EventKind::IoError { disk, reason })
                }
                "SHUTDOWN" => {
                    live.guest = LiveState::Shutdown;
                    live.migration = MigrationRole::None;
                    // A second one is the result of our `quit`.
                    live.shutdown.get_or_insert_with(|| text("reason"));
                    None
                }
                "GUEST_PANICKED" | "WATCHDOG" if event.name != "WATCHDOG" || event.data["action"] == "pause" => {
                    live.guest = LiveState::Crashed;
                    if in_session {
                        // The next checkpoint restarts the guest, so a query may not find the reason any more.
                        live.shutdown = Some(if event.name == "WATCHDOG" { WATCHDOG } else { PANICKED }.into());
                    }
                    None
                }
                "GUEST_CRASHLOADED" => Some(EventKind::CrashDump),
                "RESET" => Some(EventKind::Reset { by_guest: event.data["guest"] == true }),
                "MIGRATION" if !in_session => live.migration(&text("status")),
                _ => None,
            }
        };
        let has_stopped = emitted == Some(EventKind::Paused) || self.guest() == LiveState::Crashed;
        if matches!(event.name.as_str(), "MIGRATION" | "SHUTDOWN") || has_stopped {
            self.migrations.send_modify(|count| *count += 1);
        }
        if let Some(kind) = emitted {
            self.emit(kind);
        }
    }
}

/// Whether a QEMU `MigrationStatus` means that a migration is in progress.
pub(super) fn is_in_progress(status: &str) -> bool {
    !matches!(status, "" | "none" | "completed" | "failed" | "cancelled")
}

/// Determines why a run ended from QEMU's shutdown reason, whether we killed it, and its exit status if it was our
/// child.
pub(super) fn stop_reason(shutdown: Option<&str>, killed: bool, exit: Option<WaitStatus>) -> StopReason {
    let crashed = |how: String| StopReason::Crashed { how };
    match shutdown {
        Some(GUEST_SHUTDOWN) => StopReason::GuestShutdown,
        Some("guest-reset") => StopReason::GuestReset,
        Some("guest-panic" | PANICKED) => crashed("the guest panicked".into()),
        Some(WATCHDOG) => crashed("the guest's watchdog expired".into()),
        Some(INTERNAL_ERROR) => crashed("KVM stopped the guest with an internal error, see QEMU's log".into()),
        Some("host-error") => crashed("QEMU stopped after a host error, see its log".into()),
        Some(_) => StopReason::Killed,
        None if killed => StopReason::Killed,
        None if matches!(exit, Some(WaitStatus::Exited(..))) => crashed(describe(exit) + ", see its log"),
        None => crashed(describe(exit)),
    }
}

/// Describes how a process exited.
pub(super) fn describe(exit: Option<WaitStatus>) -> String {
    match exit {
        Some(WaitStatus::Exited(_, code)) => format!("QEMU exited with status {code}"),
        Some(WaitStatus::Signaled(_, signal, _)) => format!("QEMU died of {signal}"),
        _ => "QEMU's process vanished".into(),
    }
}
