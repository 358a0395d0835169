//! The simulated master: its term, lease server, failure detector and master IP. It does what the real daemon does
//! around `ha_rules::grants` and `ha_rules::suspicion`, and passes their results to its [`MasterTasks`].

use std::collections::BTreeMap;

use ha_controller::Sentence;
use ha_rules::grants::{Effect, Event, Grants, Standing};
use ha_rules::message::{Answer, Confirm, Fence, Grant, Renew};
use ha_rules::suspicion::{self, LEVEL, Suspicion};
use model::{Command, NodeId, NodeLife};

use crate::cluster::daemon::{Message, Token};
use crate::cluster::duties::Duties;
use crate::cluster::members::{index, node_id, voters};
use crate::cluster::node::{Input, Local, Role};
use crate::cluster::world::{Ev, World};

/// The interval between proposals to become master, in microseconds.
const PATIENCE: u64 = 250_000;

/// The master's state for one term.
pub struct Office {
    /// The Raft term.
    pub term: u64,
    /// The lease server's state machine.
    pub grants: Grants,
    doubts: Suspicion,
    /// The guards' pending renewals, each with the start number of its guard.
    asked: BTreeMap<(NodeId, u64), u64>,
    /// The master's tasks, once its entry in the Raft log has been applied.
    pub duties: Option<Duties>,
    address_at: u64,
    take_at: u64,
    tick_at: u64,
}

impl World {
    /// Returns the node's master state, while it is the leader.
    pub fn office(&mut self, node: usize) -> Option<&mut Office> {
        self.daemon(node)?.office.as_mut()
    }

    /// Starts or ends a master term according to Raft leadership, and runs its periodic work.
    pub fn office_ticks(&mut self, node: usize) {
        let leads = self.raft.members[node].leader.as_ref().map(|leader| leader.term);
        let may = !crate::cluster::members::is_witness(&self.plan, node);
        let (now, clock, times, inc) = (self.now, self.clock(node), self.times, self.inc());
        #[cfg(feature = "mutants")]
        let mutant = self.plan.mutant;
        let Some(daemon) = self.daemon(node) else { return };
        let term = daemon.office.as_ref().map(|office| office.term);
        if term != leads.filter(|_| may) {
            let begun = leads.filter(|_| may).map(|term| {
                let grants = Grants::new(times, inc, clock);
                #[cfg(feature = "mutants")]
                let grants = grants.with(mutant);
                Office {
                    term,
                    grants,
                    doubts: Suspicion::new(times.renew, LEVEL),
                    asked: BTreeMap::new(),
                    duties: None,
                    address_at: 0,
                    take_at: 0,
                    tick_at: 0,
                }
            });
            let over = begun.is_none();
            daemon.office = begun;
            if over {
                self.machines[node].has_address = false;
                return;
            }
            let everybody = voters(&self.raft.state);
            self.leases_step(node, Event::Grace(std::time::Duration::from_secs(self.plan.settings.grace_s.into())));
            self.leases_step(node, Event::Voters(vec![everybody]));
        }
        let Some(office) = self.office(node) else { return };
        let term = office.term;
        if office.duties.is_none() {
            if now >= office.take_at {
                office.take_at = now + PATIENCE;
                let take = Command::TakeOffice { node: node_id(node), term };
                self.ask_to_commit(node, vec![take], Some(term), Token::Office);
            }
            self.office_sees(node);
            return;
        }
        self.doubt(node, suspicion::Event::Tick);
        self.mind_address(node, term);
    }

    /// Passes a newly applied state to the master.
    pub fn office_sees(&mut self, node: usize) {
        let state = &self.raft.members[node].state;
        let voters = self.raft.voters.len();
        let in_office = state.office.filter(|office| office.node == node_id(node)).map(|office| office.term);
        let standing = |(id, it): (&NodeId, &model::Node)| {
            (
                *id,
                Standing {
                    life: it.life,
                    dead: it.dead,
                    armed: it.armed && *id != node_id(node) && !state.exemptions.contains(*id),
                },
            )
        };
        let nodes: BTreeMap<NodeId, Standing> = state.nodes.iter().map(standing).collect();
        let Some(office) = self.office(node) else { return };
        if in_office == Some(office.term) {
            office.duties.get_or_insert_with(|| Duties::new(office.term, voters));
            let armed = nodes.iter().filter(|(_, it)| it.armed && !it.dead).map(|(id, _)| *id).collect();
            self.leases_step(node, Event::Nodes(nodes));
            self.doubt(node, suspicion::Event::Nodes(armed));
        }
        self.tell_duties(node, |_| {});
    }

    /// Handles a guard's lease renewal.
    pub fn office_is_asked(&mut self, node: usize, renew: Renew, start: u64) {
        if let Some(office) = self.office(node) {
            office.asked.insert((renew.node, renew.q), start);
            if office.asked.len() > 500 {
                office.asked.pop_first();
            }

            self.doubt(node, suspicion::Event::Heard(renew.node));
            self.leases_step(node, Event::Renew(renew));
        }
    }

    /// Steps the failure detector, whose suspicions cause standbys to be created for a silent node's instances.
    fn doubt(&mut self, node: usize, event: suspicion::Event) {
        let clock = self.clock(node);
        let Some(office) = self.office(node) else { return };
        let mut out = Vec::new();
        office.doubts.step(clock, event, &mut out);
        for effect in out {
            self.tell_duties(node, |duties| duties.doubts.send(effect).unwrap_or_default());
        }
    }

    /// Handles a message to the master.
    pub fn office_hears(&mut self, node: usize, from: usize, message: Message) {
        let Some(office) = self.office(node) else { return };
        let term = office.term;
        match message {
            Message::Confirmed(confirm) if confirm.term == term => {
                self.leases_step(node, Event::Confirmed { voter: node_id(from), round: confirm.round });
            }
            Message::Fenced(fence, age, cold) if fence.term == term => {
                if cold {
                    self.leases_step(node, Event::ColdVoter);
                }
                self.leases_step(node, Event::Fenced { voter: node_id(from), age });
            }
            Message::Ended(run) => self.tell_duties(node, |duties| duties.hear_of_end(node_id(from), run)),
            Message::Done(id, answer) => self.tell_duties(node, |duties| duties.answered(id, *answer)),
            _ => {}
        }
    }

    /// Handles the lease server's timer.
    pub fn leases_due(&mut self, node: usize, term: u64) {
        if self.office(node).is_some_and(|office| office.term == term) {
            self.leases_step(node, Event::Tick);
        }
    }

    /// Feeds an event to the lease server and executes its effects.
    pub fn leases_step(&mut self, node: usize, event: Event) {
        let (now, clock) = (self.now, self.clock(node));
        let Some(office) = self.office(node) else { return };
        let mut out = Vec::new();
        office.grants.step(clock, event, &mut out);
        let (term, next) = (office.term, office.grants.next());
        if let Some(next) = next {
            let due = now + self.machines[node].clock.until(next, now);
            let start = self.daemon_start(node);
            if let Some(office) = self.office(node)
                && (due < office.tick_at || office.tick_at <= now)
            {
                office.tick_at = due;
                self.after(due - now, Ev::At(node, Role::Daemon, Some(start), Input::Leases(term)));
            }
        }
        for effect in out {
            self.leases_want(node, term, effect);
        }
    }

    fn leases_want(&mut self, node: usize, term: u64, effect: Effect) {
        let inc = self.inc();
        match effect {
            Effect::Confirm { round } => {
                for voter in self.raft.voters.clone() {
                    self.send(node, voter, Role::Daemon, Message::Confirm(Confirm { inc, term, round }));
                }
            }
            Effect::Fence { voters } => {
                for voter in voters {
                    self.send(node, index(voter), Role::Daemon, Message::Fence(Fence { inc, term }));
                }
            }
            Effect::Grant { node: to, life, q } => {
                let runs = ha_controller::runs_of(&self.raft.members[node].state, NodeLife { node: to, life });
                let lease_ms = self.times.lease.as_millis() as u32;
                let grant = Grant { inc, term, life, q, lease_ms, master: node_id(node), runs };
                self.answer_guard(node, to, q, Answer::Granted(grant));
            }
            Effect::Refuse { node: to, q, now } => self.answer_guard(node, to, q, Answer::Ended { now, term }),
            Effect::Condemn { node: dead, life, evidence } => {
                self.note(|| {
                    format!(
                        "master {node}: the lease of node {} in generation {life} has expired: {evidence:?}",
                        index(dead)
                    )
                });
                crate::cluster::faults::condemned(self, node, index(dead));
                self.tell_duties(node, |duties| {
                    duties.sentences.send(Sentence { node: dead, life, evidence }).unwrap_or_default()
                });
            }
        }
    }

    fn answer_guard(&mut self, node: usize, to: NodeId, q: u64, answer: Answer) {
        if let Some(start) = self.office(node).and_then(|office| office.asked.remove(&(to, q))) {
            self.send(node, index(to), Role::Guard, Message::Answer { start, q, answer });
        }
    }

    /// Moves the master IP to the master (8.6).
    fn mind_address(&mut self, node: usize, term: u64) {
        let now = self.now;
        let own = node_id(node);
        let state = &self.raft.members[node].state;
        let holder = state.address_owner;
        let is_dead = |id: NodeId| state.nodes.get(&id).is_none_or(|it| it.dead);
        let old_is_dead = holder.is_some_and(is_dead);
        let (old_is_armed, clock) = (holder.is_some_and(|id| state.nodes[&id].armed), self.clock(node));
        let Some(office) = self.office(node).filter(|office| now >= office.address_at) else { return };
        office.address_at = now + 50_000;
        let next = match holder {
            Some(holder) if holder == own => {
                return self.tell(node, Role::Guard, Local::Address(term));
            }
            None => Some(own),
            Some(old) if old_is_dead || office.grants.without_address(old) >= term => None,
            Some(old) if old_is_armed && office.grants.has_lapsed(old, clock) => None,
            Some(_) => return,
        };
        self.ask_to_commit(node, vec![Command::SetAddressOwner(next)], Some(term), Token::Office);
    }
}
