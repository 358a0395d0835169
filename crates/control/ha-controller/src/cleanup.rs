//! Cleans up what jobs leave behind when a node is away for longer than they wait: paused guests, stray processes, lost
//! attachments, and instances between two runs. None of it needs an administrator.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_rules::Mutant;
use model::{AdminState, Command, Instance, InstanceId, NodeId, Provision, State, SystemUser};
use protocol::Opcode;
use protocol::agent::Facts;
use protocol::op::{BackupFinishRestore, InstanceMigrate, OpId, system_job};

use crate::resuming::Resuming;
use crate::{Failover, should_run};

/// Interval between checks for leftovers.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before a cleanup is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Timeout for stopping a stray process; the next poll finds any that remain.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

impl Failover<'_> {
    /// Cleans up the leftovers that the state shows, until dropped.
    pub(crate) async fn run_cleanup(&self) {
        let mut retry_at = BTreeMap::new();
        let mut finish_at = BTreeMap::new();
        let mut resuming = Resuming::default();
        loop {
            self.master.next_tick(POLL_INTERVAL).await;
            let (state, now) = (self.master.state(), self.master.uptime());
            self.resume(&mut resuming).await;
            for id in ha_rules::takeover::reunions(&state, self.memory.broken) {
                self.reunite(id).await;
            }
            let is_due = |it: &&Instance| {
                is_stranded(&state, it) && !resuming.awaits(&state, it.primary, now) && !self.is_delayed(&state, it)
            };
            for instance in state.instances.values().filter(is_due) {
                self.handle_orphan(instance.id, "its node died before it was started there").await;
            }
            let is_lost =
                |it: &&Instance| has_lost_attachment(&state, it) && !self.memory.broken.is(Mutant::KeepsLostAttachment);
            for instance in state.instances.values().filter(is_lost) {
                let disown = instance.run.map(|run| Command::Disown { instance: instance.id, run, want: None });
                if let Err(failure) = self.submit(Vec::from_iter(disown)).await {
                    tracing::debug!(instance = instance.name, %failure, "could not end a lost attachment yet");
                }
            }
            finish_at.retain(|_, until| now < *until);
            for instance in state.backups.fills.keys().filter_map(|id| state.instances.get(id)) {
                let is_due = instance.is_filled()
                    && !finish_at.contains_key(&instance.id)
                    && !is_restore_ending(&state, instance);
                if is_due && self.finish_restore(instance).await {
                    finish_at.insert(instance.id, now + RETRY_DELAY);
                }
            }
            retry_at.retain(|_, until| now < *until);
            for instance in jobs::ops::unsettled(&state).iter().filter_map(|id| state.instances.get(id)) {
                let due = !retry_at.contains_key(&instance.id)
                    && self.master.has_lease(instance.primary)
                    && !jobs::guests::is_pending(&state, OpId::InstanceMigrate, &instance.name);
                if due && self.watcher_may_act(&state, instance) && self.clean_up(instance).await {
                    retry_at.insert(instance.id, now + RETRY_DELAY);
                }
            }
        }
    }

    /// Takes the next step for disks that are in sync on different nodes, and starts the guest after the last (T11).
    async fn reunite(&self, instance: InstanceId) {
        match self.submit(vec![Command::Reunite { instance }]).await {
            Ok(_) => self.handle_orphan(instance, "no node was in sync for all its disks").await,
            Err(failure) => tracing::debug!(%instance, %failure, "could not reunite the disks of an instance yet"),
        }
    }

    /// Queues `gnt-instance migrate --cleanup`. Returns whether that was committed.
    async fn clean_up(&self, instance: &Instance) -> bool {
        tracing::warn!(instance = instance.name, "cleaning up an interrupted migration");
        let cleanup = InstanceMigrate { instance_name: instance.name.clone(), cleanup: true, ..Default::default() };
        let job = system_job(SystemUser::Watcher, &Opcode::InstanceMigrate(cleanup));
        self.submit(vec![Command::SubmitJob(job)]).await.is_ok()
    }

    /// Queues the end of a restore whose disks are filled. Returns whether that was committed.
    async fn finish_restore(&self, instance: &Instance) -> bool {
        let finish =
            BackupFinishRestore { instance_name: instance.name.clone(), allow_gaps: false, source_is_unchanged: false };
        let job = system_job(SystemUser::Watcher, &Opcode::BackupFinishRestore(finish));
        self.submit(vec![Command::SubmitJob(job)]).await.is_ok()
    }

    /// Stops the processes in a node's report whose runs have ended. An ended run never becomes valid again.
    pub(crate) async fn stop_stray_runs(&self, node: NodeId, facts: &Facts) {
        let state = self.master.state();
        let Some(generation) = state.live(node) else { return };
        let entitled = state.runs_of(generation);
        // A run above `last_run` is newer than this master's state, not ended.
        for stray in facts.instances.iter().filter(|it| it.run.0 <= state.last_run && !entitled.contains(&it.run)) {
            let Some(instance) = state.instance_by_name(&stray.instance) else { continue };
            // Only states that a migration or a standby can leave behind; anything else is for the administrator.
            if matches!(stray.state.as_str(), "incoming" | "paused" | "post-migrate")
                && self.watcher_may_act(&state, instance)
            {
                let ended =
                    self.master.request(node, jobs::ops::stop_call(instance, stray.run, 0, false), STOP_TIMEOUT).await;
                tracing::info!(instance = instance.name, run = %stray.run, ?ended, "tried to stop a stray process");
            }
        }
    }
}

/// Returns whether the disks of a stopped instance were in use when their node failed, and that is back without the run.
/// While the state has the run, no job resynchronises them (T12).
fn has_lost_attachment(state: &State, instance: &Instance) -> bool {
    instance.owner.is_some_and(|owner| state.has_ended(owner) && state.live(owner.node).is_some())
        && instance.want != AdminState::Up
        && instance.provision == Provision::Ready
        && instance.disk_template.is_mirrored()
        && instance.fill_map().is_none()
        && state.why_unprotected(instance).is_none()
        && instance.run.is_some_and(|run| jobs::guests::job_of_run(state, run).is_none_or(|job| job.status.is_final()))
}

/// Returns whether a job finishes or cancels the restore of an instance.
fn is_restore_ending(state: &State, instance: &Instance) -> bool {
    let ends = [OpId::BackupFinishRestore, OpId::BackupCancelRestore];
    let unfinished = state.jobs.values().filter(|job| !job.status.is_final());
    let mut inputs = unfinished.flat_map(|job| &job.ops).map(|op| &op.input);
    inputs.any(|input| ends.iter().any(|id| id.matches(input)) && input["instance_name"] == *instance.name)
}

/// Returns whether an instance was between two runs when its node died, so that no takeover covered it, and another
/// node could run it.
fn is_stranded(state: &State, instance: &Instance) -> bool {
    let dead = state.nodes.get(&instance.primary).is_some_and(|node| node.dead);
    let waits = dead && instance.owner.is_none() && should_run(instance);
    waits && state.why_unprotected(instance).is_none() && !placement::candidates(state, instance).is_empty()
}
