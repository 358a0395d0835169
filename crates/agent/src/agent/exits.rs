//! Detects guests that have exited or panicked, and finds and kills guests that this node does not own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hypervisor::{EventKind, Hypervisor as _, StopReason};
use mirror::manager::Stranded;
use model::{RunId, State};
use protocol::Failure;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::{Agent, run_name, run_number, to_failure};
use crate::Member;

/// The interval of both watches. The VM of a run that has ended is gone well within it.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a crash dump is reported.
const CRASH_DUMP_TTL: Duration = Duration::from_secs(300);

impl Agent {
    /// Subscribes to guest exits, each with its cause as a sentence without a full stop. Events may be missed.
    pub fn exits(&self) -> mpsc::UnboundedReceiver<(RunId, String)> {
        let (sender, ends) = mpsc::unbounded_channel();
        for driver in self.hypervisors.values() {
            let (mut events, sender) = (driver.events(), sender.clone());
            tokio::spawn(async move {
                loop {
                    let event = tokio::select! {
                        event = events.recv() => event,
                        () = sender.closed() => return,
                    };
                    let event = match event {
                        Ok(event) => event,
                        Err(RecvError::Lagged(_)) => continue,
                        Err(RecvError::Closed) => return,
                    };
                    if let (EventKind::Stopped(reason), Some(run)) = (&event.kind, run_number(&event.run))
                        && sender.send((run, describe_stop(reason))).is_err()
                    {
                        return;
                    }
                }
            });
        }
        ends
    }

    /// Whether a run has ended because its guest powered off without having been asked to.
    pub fn has_powered_off(&self, run: RunId) -> bool {
        self.hypervisors.values().any(|driver| driver.has_powered_off(&run_name(run)))
    }

    /// Kills the guests that would wait for their disks for ever. Returns their runs and reasons, as [`Self::exits`].
    pub async fn kill_stranded(&self) -> Vec<(RunId, String)> {
        let Ok(manager) = self.replica_manager() else { return Vec::new() };
        let stranded = manager.stranded().await.unwrap_or_default();
        if !stranded.is_empty()
            && let Err(failure) = self.kill_runs(&manager.state(), |_, run| stranded.iter().any(|it| it.0 == run)).await
        {
            tracing::warn!(%failure, "cannot kill a guest whose disk is unusable");
        }
        let explain = |why| match why {
            Stranded::LostWrites => "the node with the only good replica of its disk was restarted".to_owned(),
            Stranded::Unusable(why) => format!("the replica of its disk on its node can't be opened ({why})"),
        };
        stranded.into_iter().map(|(run, why)| (run, format!("it was killed: {}", explain(why)))).collect()
    }

    /// Kills, without a guest shutdown, each run for which the predicate on instance name and run holds.
    pub async fn kill_runs(&self, state: &State, should_kill: impl Fn(&str, RunId) -> bool) -> Result<(), Failure> {
        for driver in self.hypervisors.values() {
            for running in driver.list().await {
                let Some(run) = run_number(&running.run) else { continue };
                if !should_kill(&running.instance, run) {
                    continue;
                }
                tracing::warn!(instance = running.instance, %run, "killing a guest that must not run here");
                driver.destroy(&running.run).await.map_err(to_failure)?;
                self.records().forget(run);
                self.hardware().forget(run);
                if let Some(instance) = state.instance_by_name(&running.instance) {
                    let later = driver.list().await.iter().any(|other| other.instance == running.instance);
                    if !later {
                        self.remove_taps(&instance.id.to_string()).await?;
                    }
                    let disks: Vec<_> =
                        instance.disks.iter().filter(|disk| disk.mirror.is_some()).map(|disk| disk.id).collect();
                    self.end_run(&disks, run, false).await?;
                }
            }
        }
        Ok(())
    }
}

/// Reports the guests that this node had without owning them at two checks in a row. Runs while it is a member.
pub(super) async fn watch_unexpected(member: &Member) {
    let mut before: Option<BTreeSet<(String, RunId)>> = None;
    loop {
        if let Some(generation) = member.generation() {
            let mut found = BTreeSet::new();
            for driver in member.agent.hypervisors.values() {
                found.extend(
                    driver.list().await.into_iter().filter_map(|guest| Some((guest.instance, run_number(&guest.run)?))),
                );
            }
            let state = member.state();
            let owned = ha_controller::runs_of(&state, generation);
            // A state that predates a run says nothing about it.
            found.retain(|(_, run)| state.last_run >= run.0 && !owned.contains(run));
            member.agent.probes.lock().unexpected_guests =
                before.map(|before| found.intersection(&before).map(|(name, _)| name.clone()).collect());
            before = Some(found);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Reports the guests that write a crash dump. They reboot within their run, so no exit shows their panic.
pub(super) async fn watch_crash_dumps(agent: &Agent) {
    let (mut events, mut recent) = (agent.qemu.events(), BTreeMap::new());
    loop {
        match timeout(CHECK_INTERVAL, events.recv()).await {
            Ok(Ok(event)) if event.kind == EventKind::CrashDump => {
                recent.extend(run_number(&event.run).map(|run| (run, Instant::now())))
            }
            Ok(Err(RecvError::Closed)) => return,
            _ => {}
        }
        recent.retain(|_, at| at.elapsed() < CRASH_DUMP_TTL);
        agent.probes.lock().crash_dumps = recent.keys().copied().collect();
    }
}

fn describe_stop(reason: &StopReason) -> String {
    match reason {
        StopReason::GuestShutdown => "the guest powered itself off".into(),
        StopReason::GuestReset => "the guest rebooted, and reboot_behavior is 'exit'".into(),
        StopReason::Killed => "its process was killed".into(),
        StopReason::Crashed { how } => how.clone(),
    }
}
