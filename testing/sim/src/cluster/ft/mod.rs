//! Fault tolerance (protocol, section 13). `ft_rules`, the replicated state, the HA controller and the mirror engine
//! decide. This module stands in for the hypervisor ([`vm`]), the threads of the disk process ([`sender`], [`receiver`],
//! [`cut`]), and the daemon's reconciliation ([`reconcile`]).

mod cut;
mod receiver;
mod reconcile;
#[cfg(test)]
mod scenarios;
mod sender;
mod vm;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ft_rules::{Position, Positions};
use mirror::engine::WritePosition;
use model::ft::{Phase, Session};
use model::{Mirror, RunId, State};

pub use self::cut::Cut;
pub use self::receiver::Receiver;
pub use self::sender::Sender;
pub use self::vm::{DISKS, Disks, Frame, History, Memory, Vm, first_older};
use crate::cluster::faults;
use crate::cluster::members::{index, instance_id};
use crate::cluster::node::{self, Role};
use crate::cluster::plan::Flaw;
use crate::cluster::world::{Ev, World};

/// The instance with fault tolerance.
const INSTANCE: usize = 0;
/// In microseconds.
const RETRANSMISSION_DELAY: u64 = 20_000;
/// A healthy guest's frames are held for less than this many microseconds.
const HELD_THRESHOLD: u64 = 1_000_000;

pub enum Event {
    /// The oldest message from one node to another arrives.
    Arrive(usize, usize),
    /// A fault hits a node at a critical moment.
    Fail(usize),
}

/// An input to a disk process.
#[derive(Clone, Debug)]
pub enum Input {
    Sender(sender::Input),
    Receiver(receiver::Input),
}

/// The end of a checkpoint, which follows its memory.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    number: u64,
    positions: Positions,
    /// The hash of the memory that it belongs to.
    device_state: u64,
}

/// The connections of sessions. They preserve order, and a peer never learns that the other's process has died.
#[derive(Default)]
pub struct Streams {
    in_transit: BTreeMap<(usize, usize), VecDeque<(RunId, Input)>>,
    /// The nodes whose messages do not arrive for now, although their other connections work.
    stalled: BTreeSet<usize>,
    /// Whether every `Unprotect` is lost on its way to the leader.
    loses_unprotect: bool,
}

impl Streams {
    pub fn heal(&mut self) {
        self.stalled.clear();
        self.loses_unprotect = false;
    }
}

pub fn session_in(state: &State) -> Option<&Session> {
    state.ft.sessions.get(&instance_id(INSTANCE))
}

fn position(write: WritePosition) -> Position {
    Position { epoch: write.session.epoch, start: write.session.start, seq: write.seq }
}

impl World {
    pub fn on_ft_event(&mut self, event: Event) {
        match event {
            Event::Arrive(from, to) if self.is_cut(from, to) || self.streams.stalled.contains(&from) => {
                self.after(RETRANSMISSION_DELAY, Ev::Ft(event));
            }
            Event::Arrive(from, to) => {
                if let Some((session, input)) = self.streams.in_transit.entry((from, to)).or_default().pop_front() {
                    self.deliver(to, Role::Disks, None, node::Input::Ft(session, input.into()));
                }
            }
            Event::Fail(node) => {
                self.streams.stalled.remove(&node);
                match self.rng.range(0, 4) {
                    _ if !self.faults => {}
                    0 => faults::crash(self, node),
                    1 => faults::inject_at(self, node),
                    _ => faults::power_cycle(self, node),
                }
            }
        }
    }

    pub fn ft_input(&mut self, node: usize, session: RunId, input: Input) {
        if !matches!(input, Input::Sender(sender::Input::Timer | sender::Input::Capture(_))) {
            self.note(|| format!("node {node}: session {session}: {input:?}"));
        }
        match input {
            Input::Sender(input) => self.sender_input(node, session, input),
            Input::Receiver(input) => self.receiver_input(node, session, input),
        }
    }

    /// Sends a message to the other end of a session.
    fn stream(&mut self, session: &Session, input: Input) {
        let (primary, backup) = (index(session.primary.node), index(session.backup.node));
        let (from, to) = if matches!(input, Input::Receiver(_)) { (primary, backup) } else { (backup, primary) };
        self.streams.in_transit.entry((from, to)).or_default().push_back((session.id, input));
        let delay = self.delay();
        self.after(delay, Ev::Ft(Event::Arrive(from, to)));
    }

    /// Schedules an input for the disk process that runs on a node now.
    fn ft_after(&mut self, micros: u64, node: usize, session: RunId, input: Input) {
        let start = Some(self.disks_start(node));
        self.after(micros, Ev::At(node, Role::Disks, start, node::Input::Ft(session, input.into())));
    }

    /// Lets the guest get ahead of its checkpoint, and then fails its node. Other faults rarely leave much to rewind.
    pub fn threaten_primary(&mut self) {
        let Some(primary) = session_in(&self.raft.state).map(|session| index(session.primary.node)) else { return };
        self.note(|| format!("node {primary}: its checkpoints stall"));
        self.streams.stalled.insert(primary);
        let delay = self.rng.range(0, 1_200_000);
        self.after(delay, Ev::Ft(Event::Fail(primary)));
    }

    /// Falsifies the result of an entry, because `apply` has no mutants.
    pub fn inject_apply_flaws(&mut self, before: &State) {
        if self.plan.has(Flaw::DropsLastCompleteNode) {
            drop_dead_members(Arc::make_mut(&mut self.raft.state), |_| true);
        }
        if self.plan.has(Flaw::DropsIdleMembers) {
            drop_dead_members(Arc::make_mut(&mut self.raft.state), |mirror| mirror.primary.is_none());
        }
        let Some(session) = session_in(before) else { return };
        let is_exempt = self.raft.state.exemptions.contains(session.primary.node);
        let is_resuming = session.phase_in(&self.raft.state) == Some(Phase::Resuming);
        if is_exempt && self.plan.has(Flaw::ExemptKeepsSession) {
            Arc::make_mut(&mut self.raft.state).ft.sessions.insert(session.instance, session.clone());
        }
        if is_resuming && session.phase == Phase::Stopped && self.plan.has(Flaw::DeposeEndsSession) {
            Arc::make_mut(&mut self.raft.state).ft.sessions.remove(&session.instance);
        }
    }

    /// Frames leave in order, so none is held for long if a recent one has left.
    fn frames_flow(&self) -> bool {
        self.history.last_frames.values().any(|frame| self.now < frame.sent + HELD_THRESHOLD)
    }

    /// Describes why the guest is not protected and reachable.
    pub fn ft_problem(&self) -> Option<String> {
        let state = &self.raft.state;
        let Some(session) = session_in(state) else {
            return Some(format!(
                "there is no session: {:?}",
                state.ft_backup(&state.instances[&instance_id(INSTANCE)])
            ));
        };
        let sends = self.sender(index(session.primary.node)).is_some_and(|sender| sender.works_for(session));
        let stores = self.receiver(index(session.backup.node)).is_some_and(|receiver| receiver.works_for(session));
        if session.phase != Phase::Protected || !sends || !stores {
            return Some(format!("the guest is not protected (sender: {sends}, receiver: {stores}): {session:?}"));
        }
        (!self.frames_flow()).then(|| "the guest's frames stay held".into())
    }
}

/// Takes a dead node out of each in-sync set that has another member.
fn drop_dead_members(state: &mut State, is_chosen: fn(&Mirror) -> bool) {
    let disks = state.instances.values_mut().flat_map(|instance| &mut instance.disks);
    for mirror in
        disks.filter_map(|disk| disk.mirror.as_mut()).filter(|mirror| is_chosen(mirror) && mirror.in_sync().len() > 1)
    {
        let mut members = mirror.replicas.values_mut().filter(|replica| replica.member.is_some());
        if let Some(replica) = members.find(|replica| state.nodes[&replica.node].dead) {
            (replica.member, replica.left) = (None, mirror.ver);
            mirror.ver = mirror.ver.next();
        }
    }
}
