//! Getting ready for the death of a node that is silent: its guests' successors are made, and stand still.
//!
//! Nothing is decided by that. When the node's lease has run out, the takeover gives each instance the run that stands ready,
//! and it only has to be let go on. If the node is heard again, they are ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use ha_rules::suspicion::Effect;
use model::{Applied, Command, Disk, Instance, InstanceId, NodeId, Params, State};
use protocol::agent::calls;
use tokio::sync::mpsc;

use crate::starting::{AT_ONCE, Given, Starts};
use crate::{Failover, should_run, worked_on};

/// How long it may take to make a process that stands ready; much later the node is dead, or lives.
const MAKE: Duration = Duration::from_secs(10);
/// How often it is looked for what stands ready for nothing.
const SWEEP: Duration = Duration::from_secs(10);

impl<'a> Failover<'a> {
    /// Gets ready, and stands down, as the doubts about nodes come and go; until it is dropped.
    pub(crate) async fn mind_doubts(&self, mut doubts: mpsc::UnboundedReceiver<Effect>, starts: Starts<'a>) {
        let mut silent = BTreeSet::new();
        // Beside the loop: a node that is heard again stops it.
        let mut making = FuturesUnordered::new();
        loop {
            // Also what an earlier master has prepared.
            self.stand_down(&silent).await;
            tokio::select! {
                biased;
                doubt = doubts.recv() => match doubt {
                    Some(Effect::GetReady(node)) => {
                        silent.insert(node);
                        making.push(futures::future::join(self.get_ready(node), self.look_at_power(node, &starts)));
                    }
                    Some(Effect::StandDown(node)) => {
                        silent.remove(&node);
                    }
                    None => return,
                },
                Some(_) = making.next() => {}
                () = self.master.sleep(SWEEP) => {}
            }
        }
    }

    async fn get_ready(&self, node: NodeId) {
        let state = self.master.state();
        let commands = preparations(&state, node, &self.memory.rooms());
        let instances: Vec<(InstanceId, NodeId)> = commands
            .iter()
            .filter_map(|command| match command {
                Command::StandBy { instance, to } => Some((*instance, *to)),
                _ => None,
            })
            .collect();
        if instances.is_empty() {
            return;
        }
        let applied = match self.submit(commands).await {
            Ok(applied) => applied,
            Err(failure) => return tracing::debug!(%failure, "no standby VMs are created"),
        };
        let runs = instances.into_iter().zip(applied).filter_map(|((instance, node), applied)| match applied {
            Applied::Run(run) => Some(Given { instance, node, run }),
            _ => None,
        });
        let runs: Vec<Given> = runs.collect();
        tracing::info!(
            node = state.node_name(node),
            runs = runs.len(),
            "the node is silent; creating standby VMs for its instances"
        );
        let make = |given: Given| async move {
            let state = self.master.state();
            let standby =
                state.instances.get(&given.instance).filter(|it| it.standby.is_some_and(|it| it.run == given.run));
            let Some(instance) = standby else { return };
            let spec = Box::new(jobs::ops::spec(&state, instance, &Params::new(), &Params::new()));
            if let Err(error) = self.master.request(given.node, calls::StandBy { spec, run: given.run }, MAKE).await {
                tracing::debug!(instance = instance.name, ?error, "could not create a standby VM");
            }
        };
        futures::stream::iter(runs).for_each_concurrent(AT_ONCE, make).await;
    }

    /// Ends what stands ready though the owner lives and was heard. The nodes end the processes when they see that.
    async fn stand_down(&self, silent: &BTreeSet<NodeId>) {
        let state = self.master.state();
        let is_over = |instance: &&Instance| {
            instance.standby.is_some() && instance.owner.is_none_or(|owner| !silent.contains(&owner.node))
        };
        let over = state.instances.values().filter(is_over);
        let commands: Vec<Command> = over.map(|instance| Command::StandDown { instance: instance.id }).collect();
        if commands.is_empty() {
            return;
        }
        tracing::info!(runs = commands.len(), "cancelling standby VMs that are no longer needed");
        if let Err(failure) = self.submit(commands).await {
            tracing::info!(%failure, "could not cancel the standby VMs yet");
        }
    }
}

/// What is to stand ready if `node` dies. Instances on which jobs work are theirs.
pub(crate) fn preparations(state: &State, node: NodeId, rooms: &BTreeMap<NodeId, placement::Host>) -> Vec<Command> {
    let busy = worked_on(state);
    let choices = ha_rules::takeover::rehearse(state, node, rooms).into_iter().filter_map(|choice| {
        let instance = state.instances.get(&choice.instance)?;
        let (to, _) = choice.to.ok()?;
        let idle = should_run(instance)
            && instance.migration.is_none()
            // The kernel's DRBD lets only one of two nodes open a disk.
            && !instance.disks.iter().any(Disk::is_in_kernel)
            // Its successor is made of a checkpoint.
            && state.tolerance(instance).is_none()
            && !busy.contains(&instance.name);
        idle.then_some(Command::StandBy { instance: instance.id, to })
    });
    choices.collect()
}
