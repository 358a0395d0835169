//! The HA controller's part in drills (protocol, 9.3): it takes over a stopped canary, queues scheduled drills, and
//! deletes what a drill had to leave on a node.

use std::time::Duration;

use ha_rules::takeover::{Choice, plan_for};
use jobs::ops::{REMOVAL_TIMEOUT, canary_removal, nodes_of};
use model::drill::{CANARY_NAME, DrillChange};
use model::{Command, HistoryEvent, Instance, State, SystemUser};
use protocol::Opcode;
use protocol::op::system_job;

use crate::starting::StartQueue;
use crate::takeover::takeovers;
use crate::{Failover, busy_instances, latest_event, should_run};

/// Interval between checks for a due drill and for leftovers.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The longest delay before a scheduled drill that was refused or cancelled is queued again.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3600);

impl<'a> Failover<'a> {
    /// Takes over the canary that a drill has stopped, if there is one: as [`Self::declare_dead`] would, with `Depose` in
    /// place of `NodeDead` (D2). Returns whether it has to wait for a node.
    pub(crate) async fn take_over_canary(&self, starts: &StartQueue<'a>) -> bool {
        let state = self.master.state();
        let Some(&Instance { id: canary, ref secondaries, .. }) = stopped_canary(&state) else { return false };
        // A new master may not have heard from the target yet (L11).
        if secondaries.iter().any(|node| state.live(*node).is_some() && self.master.is_awaited(*node)) {
            return true;
        }
        let depose = Command::Drill(DrillChange::Depose { canary });
        let choices = match self.preview(&state, &depose) {
            Ok(next) => plan_for(
                &next,
                |it| it.id == canary,
                &self.memory.hosts(),
                &self.silent_nodes(&next),
                self.memory.broken,
            ),
            Err(why) => vec![Choice { instance: canary, to: Err(why.to_string()) }],
        };
        let depose = choices.iter().any(|choice| choice.to.is_ok()).then_some(depose);
        let commands = depose.into_iter().chain(takeovers(&state, &choices)).collect();
        self.commit_takeovers(&state, &choices, commands, starts).await;
        false
    }

    /// Queues scheduled drills and deletes leftovers, until dropped.
    pub(crate) async fn run_drills(&self) {
        // The schedule and the last result when a drill was queued, and when to queue another if neither changes.
        let mut queued = None;
        loop {
            self.master.next_tick(POLL_INTERVAL).await;
            let (state, now) = (self.master.state(), self.master.uptime());
            let (time, basis) =
                (self.master.now(), (state.drills.schedule, state.drills.results.last().map(|last| last.job)));
            if let Some((due, schedule)) = state.drills.due(time).zip(state.drills.schedule)
                && due <= time
                && queued.is_none_or(|(earlier, retry_at)| earlier != basis || retry_at <= now)
                && !busy_instances(&state).contains(CANARY_NAME)
            {
                queued = Some((basis, now + MAX_RETRY_DELAY.min(Duration::from_secs(schedule.interval_s / 4))));
                self.queue_drill().await;
            }
            for canary in &state.drills.leftovers {
                self.delete_leftover(&state, canary).await;
            }
        }
    }

    async fn queue_drill(&self) {
        let job = system_job(SystemUser::Schedule, &Opcode::ClusterDrill(Default::default()));
        if let Err(failure) = self.submit(vec![Command::SubmitJob(job)]).await {
            tracing::info!(%failure, "could not queue the scheduled drill");
        }
    }

    /// Deletes a removed canary from its nodes, once all of them are back (D3).
    async fn delete_leftover(&self, state: &State, canary: &Instance) {
        let mut nodes = nodes_of(canary);
        nodes.retain(|node| state.nodes.contains_key(node));
        if nodes.iter().any(|node| state.live(*node).is_none()) {
            return;
        }
        for node in nodes {
            for call in canary_removal(state, canary, node) {
                if let Err(error) = self.master.ask(node, call, REMOVAL_TIMEOUT).await {
                    return tracing::debug!(node = state.node_name(node), ?error, "could not delete a canary yet");
                }
            }
        }
        if let Err(failure) = self.submit(vec![Command::Drill(DrillChange::Cleaned { canary: canary.id })]).await {
            tracing::info!(%failure, "could not record the deletion of a canary");
        }
    }
}

/// Returns the canary that waits for the decision on its takeover.
fn stopped_canary(state: &State) -> Option<&Instance> {
    let (id, _) = state.drills.stopped?;
    let is_refused = matches!(latest_event(state, id), Some(HistoryEvent::NotTakenOver { .. }));
    state.instances.get(&id).filter(|canary| should_run(canary) && !is_refused)
}
