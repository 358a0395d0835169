//! Cleans up what jobs leave behind when a node is away for longer than they wait: paused guests, stray processes, and
//! instances between two runs. None of it needs an administrator.

use std::collections::BTreeMap;
use std::time::Duration;

use model::{Command, Instance, NodeId, State};
use protocol::Opcode;
use protocol::agent::Facts;
use protocol::op::InstanceMigrate;

use crate::resuming::Resuming;
use crate::watching::job;
use crate::{Failover, runs_of, should_run};

/// Interval between checks for leftovers.
const LOOK: Duration = Duration::from_secs(2);
/// Delay before a cleanup is repeated.
const AGAIN: Duration = Duration::from_secs(30);
/// Timeout for stopping a stray process; the next poll finds any that remain.
const STOP: Duration = Duration::from_secs(2);

impl Failover<'_> {
    /// Cleans up the leftovers that the state shows, until dropped.
    pub(crate) async fn keep_settled(&self) {
        let mut pauses = BTreeMap::new();
        let mut resuming = Resuming::default();
        loop {
            self.master.sleep(LOOK).await;
            let (state, now) = (self.master.state(), self.master.uptime());
            self.resume(&mut resuming).await;
            let is_due = |it: &&Instance| is_marooned(&state, it) && !resuming.awaits(&state, it.primary, now);
            for instance in state.instances.values().filter(is_due) {
                self.hear_of_orphan(instance.id, "its node died before it was started there").await;
            }
            pauses.retain(|_, until| now < *until);
            for instance in jobs::ops::unsettled(&state).iter().filter_map(|id| state.instances.get(id)) {
                let due = !pauses.contains_key(&instance.id) && self.master.is_served(instance.primary);
                if due && self.is_free(&state, instance) && self.clean_up(instance).await {
                    pauses.insert(instance.id, now + AGAIN);
                }
            }
        }
    }

    /// Queues `gnt-instance migrate --cleanup`. Returns whether that was committed.
    async fn clean_up(&self, instance: &Instance) -> bool {
        tracing::warn!(instance = instance.name, "cleaning up an interrupted migration");
        let cleanup = InstanceMigrate { instance_name: instance.name.clone(), cleanup: true, ..Default::default() };
        let Ok(job) = job(&Opcode::InstanceMigrate(cleanup)) else { return false };
        self.submit(vec![Command::SubmitJob(job)]).await.is_ok()
    }

    /// Stops the processes in a node's report whose runs have ended. An ended run never becomes valid again.
    pub(crate) async fn end_strays(&self, node: NodeId, facts: &Facts) {
        let state = self.master.state();
        let Some(life) = state.live(node) else { return };
        let rightful = runs_of(&state, life);
        for stray in facts.instances.iter().filter(|it| it.run.0 <= state.last_run && !rightful.contains(&it.run)) {
            let Some(instance) = state.instance_by_name(&stray.instance) else { continue };
            // Only states that a migration or a standby can leave behind; anything else is for the administrator.
            if matches!(stray.state.as_str(), "incoming" | "paused" | "post-migrate") && self.is_free(&state, instance)
            {
                let ended = self.master.request(node, jobs::ops::stop_call(instance, stray.run, 0, false), STOP).await;
                tracing::info!(instance = instance.name, run = %stray.run, ?ended, "tried to stop a stray process");
            }
        }
    }
}

/// Returns whether an instance was between two runs when its node died, so that no takeover covered it, and another
/// node could run it.
fn is_marooned(state: &State, instance: &Instance) -> bool {
    let dead = state.nodes.get(&instance.primary).is_some_and(|node| node.dead);
    let waits = dead && instance.owner.is_none() && should_run(instance);
    waits && state.unprotected(instance).is_none() && !ha_rules::takeover::candidates(state, instance).is_empty()
}
