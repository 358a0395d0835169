//! The client of a run's QEMU guest agent (`qemu-ga`).
//!
//! One task for each run polls the agent while the guest runs and has the channel open, and caches the answers, so no
//! listing waits for a guest. A guest that does not answer holds up only requests to its own agent, for a bounded time.
//!
//! The poll also thaws file systems that it finds frozen, unless the run's directory has a deadline that has not
//! passed. The deadline is written only after a freeze has succeeded. So a freeze that timed out, that its daemon did
//! not live to record, or that came here with a migration ends at the next poll.

mod channel;
mod drift;
mod file_systems;
#[cfg(test)]
mod fuzz;
mod replies;
mod runs;
#[cfg(test)]
mod tests;
mod vss;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{MutexGuard, Notify};

use self::channel::{Channel, within};
use self::drift::Stepper;
use self::replies::{FreezeStatus, Interface, OsInfo};
use super::rundir::RunDir;
use crate::error::GuestAgentError;
use crate::guest::{GuestAgentState, GuestReport};

/// The name of the virtio-serial port at which the agent looks for its channel.
pub const GUEST_AGENT_PORT: &str = "org.qemu.guest_agent.0";
/// The channel's socket in the run's directory.
pub(super) const SOCKET: &str = "qga.sock";
/// The ID of the channel's character device in QEMU.
pub(super) const CHARDEV: &str = "qga";
/// The file with the run's last [`Freeze`].
const FREEZE_FILE: &str = "freeze.json";

/// Timeout for a command that completes immediately.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a whole freeze or thaw. A freeze flushes the guest's caches and runs its hooks.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a shutdown waits for the agent to answer at all.
const SHUTDOWN_SYNC_TIMEOUT: Duration = Duration::from_secs(1);
/// A clock that is off by less is left alone: setting it is not more precise.
const CLOCK_THRESHOLD: Duration = Duration::from_secs(1);

type Result<T> = std::result::Result<T, GuestAgentError>;

/// The last freeze that the node was asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Freeze {
    /// It lasts until this time since the node's boot.
    Until(Duration),
    /// It lasted until it was ended on request.
    Completed,
    /// It failed or ended early.
    Aborted,
}

#[derive(Debug)]
pub(super) struct GuestAgent {
    dir: RunDir,
    channel: tokio::sync::Mutex<Channel>,
    report: Mutex<GuestReport>,
    /// The guest was paused since its clock was last checked.
    is_clock_suspect: AtomicBool,
    stepper: Mutex<Stepper>,
    /// When the guest's clock last needed a step during a session.
    stepped_at: Mutex<Option<Instant>>,
    /// When the guest last reported its addresses.
    addresses_read_at: Mutex<Option<Instant>>,
    mounts: Mutex<file_systems::Reading>,
    /// Ends the wait for the next poll.
    wake: Notify,
}

impl GuestAgent {
    /// Returns the client for a run, if it has the channel.
    pub fn of(dir: &RunDir) -> Option<GuestAgent> {
        let socket = dir.socket(SOCKET);
        socket.exists().then(|| GuestAgent {
            dir: dir.clone(),
            channel: Channel::new(socket).into(),
            report: Mutex::default(),
            is_clock_suspect: AtomicBool::new(false),
            stepper: Mutex::default(),
            stepped_at: Mutex::default(),
            addresses_read_at: Mutex::default(),
            mounts: Mutex::default(),
            wake: Notify::new(),
        })
    }

    /// Has the guest's clock checked as soon as its agent answers.
    pub fn suspect_clock(&self) {
        self.is_clock_suspect.store(true, Ordering::Relaxed);
        self.wake.notify_one();
    }

    fn state(&self) -> GuestAgentState {
        self.report.lock().agent
    }

    fn set_state(&self, state: GuestAgentState) {
        self.report.lock().agent = state;
    }

    /// Waits for the channel, and synchronizes it.
    async fn exchange(&self) -> Result<MutexGuard<'_, Channel>> {
        let mut channel = self.channel.lock().await;
        channel.sync(REPLY_TIMEOUT).await?;
        Ok(channel)
    }

    /// Refreshes the report, and does what is due. A guest that does not answer keeps its last addresses.
    async fn poll(&self) {
        if let Err(error) = self.try_poll().await {
            tracing::debug!(dir = %self.dir.path().display(), "cannot poll the guest agent: {error}");
            self.set_state(GuestAgentState::Unresponsive);
        }
    }

    async fn try_poll(&self) -> Result<()> {
        let mut channel = self.exchange().await?;
        let is_frozen = is_frozen(&mut channel).await?;
        if is_frozen && self.freeze_left().is_some() {
            // A frozen agent refuses all other queries.
            self.set_state(GuestAgentState::Frozen);
            return Ok(());
        }
        if matches!(self.last_freeze(), Some(Freeze::Until(_))) {
            tracing::warn!(dir = %self.dir.path().display(), "a freeze has ended without a request to thaw");
            self.record_freeze(Freeze::Aborted)?;
        }
        if is_frozen {
            thaw(&mut channel).await?;
        }
        if !self.is_stepping(&mut channel).await? && self.is_clock_suspect.swap(false, Ordering::Relaxed) {
            let checked = unless_refused(correct_clock(&mut channel).await);
            checked.inspect_err(|_| self.is_clock_suspect.store(true, Ordering::Relaxed))?;
        }
        if self.postpones_addresses() {
            self.set_state(GuestAgentState::Running);
            return Ok(());
        }
        let interfaces = channel.call("guest-network-get-interfaces", json!({}), REPLY_TIMEOUT).await;
        let interfaces: Vec<Interface> = unless_refused(interfaces)?.unwrap_or_default();
        let os: Option<OsInfo> = unless_refused(channel.call("guest-get-osinfo", json!({}), REPLY_TIMEOUT).await)?;
        *self.addresses_read_at.lock() = Some(Instant::now());
        *self.report.lock() = GuestReport {
            agent: GuestAgentState::Running,
            addresses: replies::addresses(&interfaces),
            os_name: os.and_then(|os| os.name()),
        };
        self.read_file_systems(&mut channel).await;
        Ok(())
    }

    /// Freezes the guest's file systems for `duration`, or sets a new deadline if they are frozen.
    async fn freeze(&self, duration: Duration) -> Result<()> {
        let work = async {
            let mut channel = self.exchange().await?;
            if !(is_frozen(&mut channel).await? && self.freeze_left().is_some()) {
                self.record_freeze(Freeze::Aborted)?;
                // A freeze that has failed or expired may be incomplete.
                unless_refused(thaw(&mut channel).await)?;
                channel.call::<u64>("guest-fsfreeze-freeze", json!({}), FREEZE_TIMEOUT).await?;
            }
            self.record_freeze(Freeze::Until(uptime().saturating_add(duration)))?;
            self.set_state(GuestAgentState::Frozen);
            Ok(())
        };
        let outcome = within(FREEZE_TIMEOUT, work).await;
        self.wake.notify_one();
        outcome
    }

    /// Thaws the guest's file systems. Returns whether the last freeze has lasted until it was ended on request.
    async fn thaw(&self) -> Result<bool> {
        let work = async {
            let mut channel = self.exchange().await?;
            let last = self.last_freeze();
            if !is_frozen(&mut channel).await? {
                return Ok(last == Some(Freeze::Completed));
            }
            // From here on, the poll finishes the thaw if it fails.
            self.record_freeze(Freeze::Aborted)?;
            thaw(&mut channel).await?;
            self.set_state(GuestAgentState::Running);
            let has_lasted = matches!(last, Some(Freeze::Until(_)));
            if has_lasted {
                self.record_freeze(Freeze::Completed)?;
            }
            Ok(has_lasted)
        };
        let outcome = within(FREEZE_TIMEOUT, work).await;
        self.wake.notify_one();
        outcome
    }

    /// Asks the guest to power off. Fails within [`SHUTDOWN_SYNC_TIMEOUT`] if the agent does not answer.
    pub async fn shut_down(&self) -> Result<()> {
        // A frozen guest can't shut down, by ACPI either.
        if self.freeze_left().is_some() {
            self.record_freeze(Freeze::Aborted)?;
            self.wake.notify_one();
        }
        if !matches!(self.state(), GuestAgentState::Running | GuestAgentState::Frozen) {
            return Err(GuestAgentError::NotRunning);
        }
        let mut channel = within(SHUTDOWN_SYNC_TIMEOUT, self.exchange()).await?;
        if is_frozen(&mut channel).await? {
            thaw(&mut channel).await?;
        }
        match channel.call::<IgnoredAny>("guest-shutdown", json!({"mode": "powerdown"}), REPLY_TIMEOUT).await {
            // It replies only if it fails.
            Ok(_) | Err(GuestAgentError::TimedOut(_) | GuestAgentError::Closed) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn last_freeze(&self) -> Option<Freeze> {
        self.dir.read_back(FREEZE_FILE).ok().flatten()
    }

    /// Returns the time to the deadline of a freeze, unless it has passed.
    fn freeze_left(&self) -> Option<Duration> {
        let Some(Freeze::Until(deadline)) = self.last_freeze() else { return None };
        deadline.checked_sub(uptime())
    }

    fn record_freeze(&self, freeze: Freeze) -> Result<()> {
        let written = self.dir.write(FREEZE_FILE, &freeze);
        written.map_err(|error| GuestAgentError::Record(crate::error::with_causes(&error)))
    }
}

async fn is_frozen(channel: &mut Channel) -> Result<bool> {
    let status = unless_refused(channel.call("guest-fsfreeze-status", json!({}), REPLY_TIMEOUT).await)?;
    Ok(status == Some(FreezeStatus::Frozen))
}

async fn thaw(channel: &mut Channel) -> Result<()> {
    channel.call::<u64>("guest-fsfreeze-thaw", json!({}), FREEZE_TIMEOUT).await.map(drop)
}

/// Sets the guest's clock to the node's, if they differ by more than [`CLOCK_THRESHOLD`].
async fn correct_clock(channel: &mut Channel) -> Result<()> {
    let earliest = wall_clock().saturating_sub(CLOCK_THRESHOLD);
    let guest = get_time(channel).await?;
    if !(earliest..wall_clock() + CLOCK_THRESHOLD).contains(&guest) {
        set_time(channel, wall_clock()).await?;
    }
    Ok(())
}

async fn get_time(channel: &mut Channel) -> Result<Duration> {
    let nanoseconds: i64 = channel.call("guest-get-time", json!({}), REPLY_TIMEOUT).await?;
    Ok(Duration::from_nanos(nanoseconds.try_into().unwrap_or(0)))
}

async fn set_time(channel: &mut Channel, time: Duration) -> Result<()> {
    let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    tracing::debug!("setting the guest's clock with guest-set-time");
    channel.call::<IgnoredAny>("guest-set-time", json!({"time": nanoseconds}), REPLY_TIMEOUT).await.map(drop)
}

fn wall_clock() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Maps a refusal to `None`: an agent may lack a command, or be configured to block it.
fn unless_refused<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(GuestAgentError::Refused(_)) => Ok(None),
        other => other.map(Some),
    }
}

/// Returns the time since the node's boot, which all of its daemons share.
fn uptime() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map(Duration::from).unwrap_or_default()
}
