//! Declares node generations dead, and takes over the instances of generations that have ended (protocol, T4).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_rules::takeover::{Choice, plan_without};
use jobs::ProposeError;
use model::{Applied, Command, Evidence, Happening, InstanceId, Life, NodeId, Proposal, Rejection, RunId, State};
use tokio::sync::mpsc;

use crate::starting::{Given, Starts};
use crate::{Failover, newest_of, should_run, worked_on};

/// Interval between sweeps for instances whose owner's generation has ended. A sweep also runs whenever a generation
/// begins or ends.
const SWEEP: Duration = Duration::from_secs(30);
/// The sweep interval while such an instance waits for a job, a start or a node.
const SOON: Duration = Duration::from_secs(2);
/// Maximum number of attempts to declare a generation dead.
const TRIES: usize = 5;

/// The node fields that affect ownership: generation, dead, fenced and offline.
type Lives = BTreeMap<NodeId, (Life, bool, bool, bool)>;

fn lives_in(state: &State) -> Lives {
    state.nodes.iter().map(|(id, node)| (*id, (node.life, node.dead, node.off, node.offline))).collect()
}

/// A node generation that is to be declared dead.
#[derive(Clone, Debug)]
pub struct Sentence {
    /// The node.
    pub node: NodeId,
    /// The generation.
    pub life: Life,
    /// The evidence that makes it safe.
    pub evidence: Evidence,
}

impl<'a> Failover<'a> {
    /// Acts on lease expiries, and takes over instances whose owner's generation has ended in another way, until
    /// dropped.
    pub(crate) async fn mind_lives(&self, mut sentences: mpsc::UnboundedReceiver<Sentence>, starts: Starts<'a>) {
        self.start_all(unreported(&self.master.state()), &starts);
        let mut seen = None;
        let mut again = self.master.uptime();
        loop {
            let state = self.master.state();
            let lives = lives_in(&state);
            if seen.as_ref() != Some(&lives) || self.master.uptime() >= again {
                seen = Some(lives);
                let waits = self.take_in_orphans(&starts).await;
                again = self.master.uptime() + if waits { SOON } else { SWEEP };
            }
            tokio::select! {
                biased;
                sentence = sentences.recv() => match sentence {
                    Some(sentence) => {
                        if !self.carry_out(&sentence, &starts).await {
                            self.master.pardon(sentence.node, sentence.life).await;
                        }
                    }
                    None => return,
                },
                _ = self.master.changed(&state) => {}
                () = self.memory.need_met.notified() => seen = None,
                () = self.master.sleep(again.saturating_sub(self.master.uptime())) => {}
            }
        }
    }

    /// Declares a generation dead and reassigns its instances, in one Raft entry. Returns `false` if that was not
    /// committed and never will be, while this node is still master.
    pub(crate) async fn carry_out(&self, sentence: &Sentence, starts: &Starts<'a>) -> bool {
        let Sentence { node, life, evidence } = sentence;
        let death = Command::NodeDead { node: *node, life: *life, evidence: evidence.clone() };
        for _ in 0..TRIES {
            let state = self.master.state();
            let name = state.node_name(*node);
            let lives = state.nodes.get(node).is_some_and(|it| it.life == *life && !it.dead);
            // Plan against the state as it will be after the node's death.
            let mut next = State::clone(&state);
            let (incarnation, office) = (state.incarnation, state.office.map(|office| office.term));
            let trial = Proposal { incarnation, office, at: self.master.now(), commands: vec![death.clone()] };
            let refused = next.apply(&trial).err();
            if let (true, Some(why)) = (lives, &refused) {
                tracing::warn!(node = name, %life, %why, "a node whose lease has expired can't be declared dead");
            }
            if !lives || refused.is_some() {
                break;
            }
            let choices = self.plan(&next);
            tracing::warn!(node = name, %life, ?evidence, "declared dead");
            let mut commands = vec![death.clone()];
            commands.extend(takeovers(&state, &choices));
            match self.master.propose(commands.clone()).await {
                Ok(applied) => {
                    self.go_on_with(&commands, &applied, starts).await;
                    return true;
                }
                Err(ProposeError::Rejected(why @ (Rejection::Office { .. } | Rejection::Incarnation { .. }))) => {
                    tracing::info!(%why, "lost the master role before a node could be declared dead");
                    return true;
                }
                Err(ProposeError::Rejected(why)) => tracing::info!(%why, "the takeover was rejected; planning again"),
                Err(ProposeError::Interrupted) => {
                    tracing::warn!("it is not known whether a node was declared dead");
                    let runs = self.find_out(&state, &choices).await;
                    if self.master.state().nodes.get(node).is_none_or(|it| it.dead || it.life != *life) {
                        self.start_all(runs, starts);
                        return true;
                    }
                }
            }
        }
        false
    }

    /// Plans takeovers, avoiding nodes that are silent but not about to be declared dead: an instance assigned to one
    /// would have to wait for it.
    fn plan(&self, state: &State) -> Vec<Choice> {
        // A node that owns instances in an ended generation has just rejoined; its guard will request a lease shortly.
        let owners = state.instances.values().filter_map(|instance| instance.owner);
        let joined: BTreeSet<NodeId> = owners.filter(|owner| state.is_void(*owner)).map(|owner| owner.node).collect();
        let is_silent =
            |id: &NodeId| self.master.is_awaited(*id) || state.exemptions.contains(*id) && !self.master.is_served(*id);
        let silent = state.nodes.keys().copied().filter(|id| !joined.contains(id)).filter(is_silent).collect();
        plan_without(state, &self.memory.rooms(), &silent)
    }

    /// Returns the choices that took effect, after a proposal with an unknown outcome.
    async fn find_out(&self, before: &State, choices: &[Choice]) -> Vec<Given> {
        self.await_outcomes().await;
        let now = self.master.state();
        let given = choices.iter().filter_map(|choice| {
            let (to, _) = choice.to.as_ref().ok()?;
            let instance = now.instances.get(&choice.instance)?;
            let old = before.instances.get(&choice.instance).and_then(|instance| instance.run);
            let run = instance.run.filter(|run| Some(*run) != old)?;
            let owner = instance.owner.filter(|owner| owner.node == *to && !now.is_void(*owner))?;
            Some(Given { instance: choice.instance, node: owner.node, run })
        });
        given.collect()
    }

    /// Starts the runs that a committed batch has assigned, and records the takeovers that it refused.
    async fn go_on_with(&self, commands: &[Command], applied: &[Applied], starts: &Starts<'a>) {
        let state = self.master.state();
        let mut runs = Vec::new();
        let mut refused = Vec::new();
        for (command, applied) in commands.iter().zip(applied) {
            let Command::Takeover { instance, to, reason } = command else { continue };
            let name = state.instances.get(instance).map_or_else(|| instance.to_string(), |it| it.name.clone());
            match applied {
                Applied::Run(run) => {
                    let node = state.node_name(*to);
                    tracing::info!(instance = name, node, %run, reason, "taken over");
                    runs.push(Given { instance: *instance, node: *to, run: *run });
                }
                Applied::Refused(why) => {
                    tracing::warn!(instance = name, why, "not taken over");
                    refused.push(Happening::NotTakenOver { instance: *instance, name, reason: why.clone() });
                }
                _ => {}
            }
        }
        self.start_all(runs, starts);
        refused.retain(|what| is_news(&state, what));
        self.note(refused).await;
    }

    /// Takes over the instances of ended generations that are still unassigned: the node rebooted, an administrator
    /// declared it off, or no node could take them before. Returns whether any has to wait for a job, a start or a
    /// node.
    async fn take_in_orphans(&self, starts: &Starts<'a>) -> bool {
        let state = self.master.state();
        let orphans: BTreeSet<InstanceId> = {
            let void = |it: &&model::Instance| it.owner.is_some_and(|owner| state.is_void(owner));
            state.instances.values().filter(void).filter(|it| should_run(it)).map(|it| it.id).collect()
        };
        if orphans.is_empty() {
            return false;
        }
        let busy = worked_on(&state);
        let is_any_awaited =
            state.nodes.iter().any(|(id, it)| it.vm_capable && !it.dead && self.master.is_awaited(*id));
        let mut waits = false;
        let mut choices = Vec::new();
        for choice in self.plan(&state) {
            let Some(instance) = state.instances.get(&choice.instance) else { continue };
            if !orphans.contains(&instance.id) {
                continue;
            }
            if self.memory.is_starting(instance.id) {
                // A start in the ended generation is about to be abandoned, and no event will signal that.
                waits = true;
                continue;
            }
            let home = state.live(instance.primary);
            match &choice.to {
                _ if busy.contains(&instance.name) => waits = true,
                // No other node can take it, but its own node is back: leave it to the watcher.
                Err(_) if home.is_some() => {
                    let how = format!("its node '{}' was restarted", state.node_name(instance.primary));
                    self.hear_of_orphan(instance.id, &how).await;
                }
                // It may fit on a node that has not reported yet.
                Err(_) if is_any_awaited => waits = true,
                _ => choices.push(choice),
            }
        }
        let commands = takeovers(&state, &choices);
        if commands.is_empty() {
            return waits;
        }
        match self.master.propose(commands.clone()).await {
            Ok(applied) => self.go_on_with(&commands, &applied, starts).await,
            Err(ProposeError::Rejected(why)) => tracing::info!(%why, "the takeover was rejected; planning again"),
            Err(ProposeError::Interrupted) => {
                tracing::warn!("it is not known whether instances were taken over");
                let runs = self.find_out(&state, &choices).await;
                self.start_all(runs, starts);
            }
        }
        waits
    }
}

/// Turns a plan into commands: takeovers, and a history note for each instance that stays, unless the note repeats the
/// last one.
pub(crate) fn takeovers(state: &State, choices: &[Choice]) -> Vec<Command> {
    let commands = choices.iter().filter_map(|choice| match &choice.to {
        Ok((to, reason)) => Some(Command::Takeover { instance: choice.instance, to: *to, reason: reason.clone() }),
        Err(reason) => {
            let name = state.instances.get(&choice.instance)?.name.clone();
            let what = Happening::NotTakenOver { instance: choice.instance, name, reason: reason.clone() };
            is_news(state, &what).then(|| Command::Note(Box::new(what)))
        }
    });
    commands.collect()
}

/// Returns whether an event differs from the latest one about its instance.
fn is_news(state: &State, what: &Happening) -> bool {
    match what {
        Happening::NotTakenOver { instance, .. } => newest_of(state, *instance) != Some(what),
        _ => true,
    }
}

/// Returns the runs that an earlier master assigned but did not report as started: it may have died before starting
/// them.
pub(crate) fn unreported(state: &State) -> Vec<Given> {
    let mut runs: Vec<(RunId, Given)> = Vec::new();
    for record in state.history.iter() {
        match &record.what {
            Happening::TakenOver { instance, to, run, .. } => {
                runs.push((*run, Given { instance: *instance, node: *to, run: *run }));
            }
            Happening::Started { run: known, .. }
            | Happening::NotStarted { run: known, .. }
            | Happening::Crashed { run: known, .. } => runs.retain(|(run, _)| run != known),
            _ => {}
        }
    }
    runs.into_iter().map(|(_, given)| given).collect()
}
