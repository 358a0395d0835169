//! Live migration between two QEMUs.
//!
//! QEMU receives the stream as a descriptor over QMP (`getfd`), so its user needs no access to any path and no socket
//! is left behind. QEMU reports each step as an event. It is also polled, for statistics and in case an event was lost
//! with a connection.

use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::convergence::{Action, Convergence, Sample, THROTTLE_STEPS};
use super::run::Run;
use super::status::is_in_progress;
use super::{COMMAND_TIMEOUT, QUIT_TIMEOUT};
use crate::error::{Error, QmpError, Result};
use crate::migration::{MigrateOptions, Migrated, MigrationPhase, MigrationProgress};
use crate::state::{LiveState, StopReason};

/// How often QEMU is polled for progress.
pub(super) const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a cancelled migration may take to stop.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long QEMU may take to reach a stable state after a migration.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The name of the stream's descriptor in QEMU.
pub(super) const STREAM: &str = "migration";

/// The migration capabilities that both sides enable, where supported: events for each step; a return path, so that the
/// source completes only when the destination has everything; and disks that stay inactive until the guest is resumed
/// (the default since QEMU 10.0).
const CAPABILITIES: [&str; 3] = ["events", "return-path", "late-block-activate"];

/// QEMU's answer to `query-migrate`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(super) struct Info {
    pub status: String,
    pub error_desc: Option<String>,
    total_time: u64,
    downtime: u64,
    setup_time: u64,
    cpu_throttle_percentage: u64,
    ram: Ram,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct Ram {
    transferred: u64,
    remaining: u64,
    total: u64,
    dirty_pages_rate: u64,
    dirty_sync_count: u64,
    page_size: u64,
}

impl Info {
    fn phase(&self) -> MigrationPhase {
        match self.status.as_str() {
            "" | "none" | "setup" | "wait-unplug" => MigrationPhase::Setup,
            "pre-switchover" | "device" => MigrationPhase::Switchover,
            _ => MigrationPhase::Transfer,
        }
    }

    fn progress(&self) -> MigrationProgress {
        MigrationProgress {
            transferred: self.ram.transferred,
            remaining: self.ram.remaining,
            total: self.ram.total,
            dirty_rate: self.ram.dirty_pages_rate.saturating_mul(self.ram.page_size),
            switching: false,
        }
    }

    pub fn sample(&self) -> Sample {
        Sample {
            elapsed: Duration::from_millis(self.total_time),
            syncs: self.ram.dirty_sync_count,
            transferred: self.ram.transferred,
            remaining: self.ram.remaining,
            throttle: self.cpu_throttle_percentage,
        }
    }

    fn migrated(&self, guest: LiveState) -> Migrated {
        Migrated {
            total_ms: self.total_time,
            downtime_ms: self.downtime,
            setup_ms: self.setup_time,
            bytes: self.ram.transferred,
            guest,
        }
    }
}

/// Builds the errors of a migration, with its run and phase.
pub(super) struct MigrationErrors<'a> {
    pub run: &'a Run,
    pub phase: MigrationPhase,
}

impl MigrationErrors<'_> {
    pub fn failed(&self, reason: impl Into<String>) -> Error {
        let record = &self.run.record;
        let (instance, run) = (record.instance.clone(), record.run.clone());
        Error::Migration { instance, run, phase: self.phase, reason: reason.into() }
    }

    fn cancelled(&self) -> Error {
        let record = &self.run.record;
        Error::Cancelled { instance: record.instance.clone(), run: record.run.clone(), phase: self.phase }
    }

    /// Converts a QMP error. A broken connection usually means that QEMU exited, which is more informative.
    async fn refused(&self, error: QmpError) -> Error {
        if matches!(error, QmpError::Lost { .. })
            && let Ok(reason) = tokio::time::timeout(QUIT_TIMEOUT, self.run.exit.wait()).await
        {
            return self.ended(&reason);
        }
        self.failed(error.to_string())
    }

    /// Reports that QEMU exited, with the end of its log.
    fn ended(&self, reason: &StopReason) -> Error {
        let how = match reason {
            StopReason::Crashed { how } => how.as_str(),
            StopReason::GuestShutdown => "the guest powered itself off",
            StopReason::GuestReset => "the guest rebooted, which ends the run",
            StopReason::Killed => "the run was ended",
        };
        let log = self.run.log.last_lines();
        self.failed(if log.is_empty() { how.to_owned() } else { format!("{how}; its last output:\n{log}") })
    }
}

impl Run {
    pub async fn command(&self, command: &str, arguments: Value) -> Result<Value, QmpError> {
        self.qmp().execute(command, arguments, COMMAND_TIMEOUT).await
    }

    pub async fn set_capabilities(&self, states: &[(&str, bool)]) -> Result<(), QmpError> {
        let states = Vec::from_iter(states.iter().map(|(name, state)| json!({"capability": name, "state": state})));
        self.command("migrate-set-capabilities", json!({"capabilities": states})).await.map(drop)
    }

    /// Configures QEMU for a migration and passes it the stream.
    pub async fn prepare(&self, parameters: Value, stream: OwnedFd) -> Result<(), QmpError> {
        let known = self.command("query-migrate-capabilities", Value::Null).await?;
        let known: Vec<&str> =
            known.as_array().into_iter().flatten().filter_map(|known| known["capability"].as_str()).collect();
        let supported = CAPABILITIES.into_iter().filter(|name| known.contains(name));
        self.set_capabilities(&Vec::from_iter(supported.map(|name| (name, true)))).await?;
        self.command("migrate-set-parameters", parameters).await?;
        self.qmp().pass_fd(STREAM, stream, COMMAND_TIMEOUT).await
    }

    pub async fn query_migrate(&self) -> Result<Info, QmpError> {
        let answer = self.command("query-migrate", Value::Null).await?;
        serde_json::from_value(answer).map_err(|error| QmpError::Lost {
            instance: self.record.instance.clone(),
            command: "query-migrate".into(),
            reason: format!("its reply is malformed ({error})"),
        })
    }

    /// Runs the source side of a migration.
    pub async fn migrate_out(
        &self,
        stream: OwnedFd,
        options: &MigrateOptions,
        progress: &watch::Sender<MigrationProgress>,
    ) -> Result<Migrated> {
        let mut switches = self.status.switches();
        // Watch for the switchover separately, because QEMU answers no query until it is over.
        let report_switchover = async {
            while switches.changed().await.is_ok() {
                progress.send_modify(|progress| progress.switching = true);
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            never = report_switchover => never,
            sent = self.send(stream, options, progress) => sent,
        }
    }

    async fn send(
        &self,
        stream: OwnedFd,
        options: &MigrateOptions,
        progress: &watch::Sender<MigrationProgress>,
    ) -> Result<Migrated> {
        match self.status.state() {
            LiveState::Running | LiveState::Paused | LiveState::IoError if !self.status.is_in_session() => {}
            // Versions of QEMU differ in what becomes of a guest that sleeps through its migration.
            LiveState::Asleep if !self.status.is_in_session() => self.wake().await?,
            _ => return Err(self.running().wrong_state("migrate")),
        }
        self.cancelled.store(false, Ordering::Relaxed);
        let deadline = Instant::now() + options.timeout;
        let mut errors = MigrationErrors { run: self, phase: MigrationPhase::Setup };
        let mut updates = self.status.migrations();
        // A bandwidth of 0 means unlimited.
        let parameters = json!({
            "max-bandwidth": options.max_bandwidth.unwrap_or(0),
            "downtime-limit": options.downtime_limit.as_millis() as u64,
            "cpu-throttle-initial": THROTTLE_STEPS.0,
            "cpu-throttle-increment": THROTTLE_STEPS.1,
        });
        let begin = async {
            self.set_capabilities(&[("auto-converge", options.throttle)]).await?;
            self.prepare(parameters, stream).await?;
            self.command("migrate", json!({"uri": format!("fd:{STREAM}")})).await
        };
        if let Err(error) = begin.await {
            return Err(errors.refused(error).await);
        }
        // When and why the migration was aborted.
        let mut given_up: Option<(Instant, String)> = None;
        let mut convergence = Convergence::new(options);
        loop {
            let mut action = Action::Continue;
            // A failed query is retried; the deadline is checked below.
            if let Ok(info) = self.query_migrate().await {
                match info.status.as_str() {
                    "completed" => {
                        self.settle(&errors).await?;
                        return Ok(info.migrated(self.status.guest()));
                    }
                    "failed" | "cancelled" => {
                        self.settle(&errors).await?;
                        // QEMU reports a migration as failed if it is cancelled while its stream is stuck.
                        return Err(if let Some((_, why)) = given_up {
                            errors.failed(why)
                        } else if info.status == "cancelled" || self.cancelled.load(Ordering::Relaxed) {
                            errors.cancelled()
                        } else {
                            errors.failed(info.error_desc.as_deref().unwrap_or("QEMU gave no reason"))
                        });
                    }
                    // This status says nothing about the phase reached.
                    "cancelling" => {}
                    _ => {
                        errors.phase = info.phase();
                        action = convergence.observe(info.sample());
                        progress.send_modify(|progress| {
                            *progress = MigrationProgress { switching: progress.switching, ..info.progress() };
                        });
                    }
                }
            }
            let now = Instant::now();
            if now >= deadline {
                action = Action::GiveUp(format!("it was not done within {:?} and was cancelled", options.timeout));
            }
            match (&given_up, action) {
                (None, Action::SetDowntime(limit)) => {
                    let limit = json!({"downtime-limit": limit.as_millis() as u64});
                    // If this fails, the migration only takes longer.
                    let _ = self.command("migrate-set-parameters", limit).await;
                }
                (None, Action::GiveUp(why)) => {
                    // The outcome shows in the next query.
                    let _ = self.command("migrate_cancel", Value::Null).await;
                    given_up = Some((Instant::now(), why));
                    continue;
                }
                (Some((at, why)), _) if now >= *at + CANCEL_TIMEOUT => {
                    return Err(errors.failed(format!("{why}; QEMU ignores the cancellation")));
                }
                _ => {}
            }
            let poll_at = now + PROGRESS_POLL_INTERVAL;
            let wake = if given_up.is_some() { poll_at } else { deadline.min(poll_at) };
            tokio::select! {
                _ = updates.changed() => {}
                () = tokio::time::sleep_until(wake) => {}
                reason = self.exit.wait() => return Err(errors.ended(&reason)),
            }
        }
    }

    /// Waits until QEMU has reached a stable state after a migration.
    async fn settle(&self, errors: &MigrationErrors<'_>) -> Result<()> {
        tokio::select! {
            settled = tokio::time::timeout(SETTLE_TIMEOUT, self.refresh(COMMAND_TIMEOUT)) => match settled {
                Ok(answer) => answer.map_err(|error| errors.failed(error.to_string())),
                Err(_) => Err(errors.failed("QEMU does not reach a stable state after the migration")),
            },
            reason = self.exit.wait() => Err(errors.ended(&reason)),
        }
    }

    /// Cancels an outgoing migration and waits for it to stop.
    pub async fn migrate_cancel(&self) -> Result<()> {
        if self.status.is_in_session() {
            return Ok(());
        }
        let mut updates = self.status.migrations();
        let errors = MigrationErrors { run: self, phase: MigrationPhase::Transfer };
        let deadline = Instant::now() + CANCEL_TIMEOUT;
        let cancelling = async {
            if self.status.state() == LiveState::Migrating {
                self.cancelled.store(true, Ordering::Relaxed);
                self.command("migrate_cancel", Value::Null).await?;
            }
            while is_in_progress(&self.query_migrate().await?.status) {
                let _ = tokio::time::timeout(PROGRESS_POLL_INTERVAL, updates.changed()).await;
            }
            self.refresh(COMMAND_TIMEOUT).await
        };
        match timeout_at(deadline, cancelling).await {
            Ok(done) => Ok(done?),
            Err(_) => Err(errors.failed(format!("it was cancelled and does not end within {CANCEL_TIMEOUT:?}"))),
        }
    }

    /// Runs the destination side of a migration.
    pub async fn accept(&self, stream: OwnedFd, timeout: Duration) -> Result<()> {
        self.begin_receiving(stream, true).await?;
        self.wait_until_loaded(timeout).await
    }

    /// Has QEMU read its memory from `stream`. With `return_path` it also answers there.
    pub async fn begin_receiving(&self, stream: OwnedFd, return_path: bool) -> Result<()> {
        if self.status.state() != LiveState::Incoming {
            return Err(self.running().wrong_state("receive the memory of"));
        }
        let begin = async {
            self.prepare(announcements("announce-"), stream).await?;
            if !return_path {
                self.set_capabilities(&[("return-path", false)]).await?;
            }
            self.command("migrate-incoming", json!({"uri": format!("fd:{STREAM}")})).await
        };
        match begin.await {
            Ok(_) => Ok(()),
            Err(error) => Err(MigrationErrors { run: self, phase: MigrationPhase::Receive }.refused(error).await),
        }
    }

    /// Waits until QEMU has read its whole stream.
    pub async fn wait_until_loaded(&self, timeout: Duration) -> Result<()> {
        let errors = MigrationErrors { run: self, phase: MigrationPhase::Receive };
        let mut updates = self.status.migrations();
        let receive = async {
            // A VM that was adopted while it was stopped by a signal has not told its state yet.
            while !self.status.is_known() {
                tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
            }
            while self.status.state() == LiveState::Incoming {
                if tokio::time::timeout(PROGRESS_POLL_INTERVAL, updates.changed()).await.is_err() {
                    // A failed query is retried.
                    let _ = self.refresh(COMMAND_TIMEOUT).await;
                }
            }
        };
        tokio::select! {
            received = tokio::time::timeout(timeout, receive) => {
                received.map_err(|_| errors.failed(format!("the memory was not here within {timeout:?}")))
            }
            reason = self.exit.wait() => Err(errors.ended(&reason)),
        }
    }

    /// Announces the guest's MAC addresses on the network.
    pub async fn announce_self(&self) -> Result<()> {
        self.command("announce-self", announcements("")).await?;
        Ok(())
    }
}

/// Returns the announcement schedule, with `prefix` on each parameter name: five frames, the first at once and the
/// others after 10, 30, 50 and 70 ms each.
fn announcements(prefix: &str) -> Value {
    let times = [("initial", 10), ("step", 20), ("max", 100), ("rounds", 5)];
    times.into_iter().map(|(name, value): (_, u32)| (format!("{prefix}{name}"), value)).collect()
}
