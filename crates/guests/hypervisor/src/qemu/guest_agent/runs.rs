//! Connects the guest agent's client to its run: when it is polled, and the driver's methods that use it.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::Instant;

use super::drift::Stepper;
use super::{CHARDEV, GuestAgent};
use crate::error::{Error, GuestAgentError, Result};
use crate::guest::{GuestAgentState, GuestFileSystem, GuestReport};
use crate::qemu::Inner;
use crate::qemu::run::Run;
use crate::state::LiveState;

/// Interval between polls.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between polls within [`BOOT_WINDOW`], and the least time between any two.
const FAST_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long after the agent's start the guest may still be configuring its network.
const BOOT_WINDOW: Duration = Duration::from_secs(120);

impl Run {
    pub(in crate::qemu) fn guest_report(&self) -> Option<GuestReport> {
        self.guest_agent.as_ref().map(|agent| agent.report.lock().clone())
    }

    /// Polls the guest's agent, if the run has the channel. Drop it when the run has ended.
    pub(in crate::qemu) async fn poll_guest_agent(&self) -> Infallible {
        let Some(agent) = &self.guest_agent else { std::future::pending().await };
        let (mut ports, mut resumes) = (self.status.ports(), self.status.resumes());
        let mut opened = None;
        loop {
            let earliest = Instant::now() + FAST_POLL_INTERVAL;
            if !self.is_agent_port_open().await {
                opened = None;
                *agent.report.lock() = GuestReport::default();
            } else if self.status.guest() == LiveState::Running {
                opened.get_or_insert_with(Instant::now);
                agent.poll().await;
            }
            let is_booting = opened.is_some_and(|at: Instant| at.elapsed() < BOOT_WINDOW);
            let interval = if is_booting { FAST_POLL_INTERVAL } else { POLL_INTERVAL };
            tokio::select! {
                () = tokio::time::sleep(agent.freeze_left().map_or(interval, |left| left.min(interval))) => {}
                () = agent.wake.notified() => {}
                _ = ports.changed() => {
                    opened = None;
                    // A restarted agent may block other commands.
                    *agent.stepper.lock() = Stepper::Unknown;
                }
                _ = resumes.changed() => agent.suspect_clock(),
            }
            // The guest decides how often its port changes.
            tokio::time::sleep_until(earliest).await;
        }
    }

    /// Whether a program in the guest has the channel open. Waits while QEMU is stopped by a signal.
    async fn is_agent_port_open(&self) -> bool {
        let devices = self.execute("query-chardev", Duration::MAX).await.unwrap_or_default();
        let mut devices = devices.as_array().into_iter().flatten();
        devices.any(|device| device["label"] == CHARDEV && device["frontend-open"] == true)
    }

    /// Makes a request to the agent, or fails at once if it could not answer.
    async fn with_guest_agent<'a, T, F>(
        &'a self,
        what: &'static str,
        request: impl FnOnce(&'a GuestAgent) -> F,
    ) -> Result<T>
    where
        F: Future<Output = super::Result<T>>,
    {
        let outcome = match &self.guest_agent {
            None => Err(GuestAgentError::NoChannel),
            Some(_) if self.status.guest() != LiveState::Running => return Err(self.running().wrong_state(what)),
            Some(agent) if agent.state() == GuestAgentState::NotRunning && !self.is_agent_port_open().await => {
                Err(GuestAgentError::NotRunning)
            }
            Some(agent) => request(agent).await,
        };
        outcome.map_err(|source| Error::GuestAgent { what, instance: self.record.instance.clone(), source })
    }
}

impl Inner {
    pub(in crate::qemu) fn guest_report(&self, run: &str) -> Option<GuestReport> {
        self.table.get(run).ok()?.guest_report()
    }

    pub(in crate::qemu) fn guest_file_systems(&self, run: &str) -> Option<Vec<GuestFileSystem>> {
        self.table.get(run).ok()?.guest_agent.as_ref()?.file_systems()
    }

    pub(in crate::qemu) fn correct_clock(&self, run: &str) {
        if let Ok(run) = self.table.get(run)
            && let Some(agent) = &run.guest_agent
        {
            agent.suspect_clock();
        }
    }

    pub(in crate::qemu) async fn check_freeze(&self, run: &str) -> Result<()> {
        let run = self.table.get(run)?;
        run.with_guest_agent("freeze", GuestAgent::check_freeze).await
    }

    pub(in crate::qemu) async fn freeze(&self, run: &str, duration: Duration) -> Result<()> {
        let run = self.table.get(run)?;
        run.with_guest_agent("freeze", |agent| agent.freeze(duration)).await
    }

    pub(in crate::qemu) async fn thaw(&self, run: &str) -> Result<bool> {
        let run = self.table.get(run)?;
        run.with_guest_agent("thaw", GuestAgent::thaw).await
    }
}
