//! The sender, which executes the decisions of [`Primary`].

use std::time::Duration;

use ft_rules::{Action, Positions, Primary};
use model::RunId;
use model::ft::{Change, Reason, Session};

use super::{Checkpoint, DISKS, Frame, position, receiver};
use crate::cluster::ft::Input::{Receiver as ToReceiver, Sender as ToSender};
use crate::cluster::invariants;
use crate::cluster::members::disk_id;
use crate::cluster::plan::Flaw;
use crate::cluster::world::World;

/// How long a checkpoint may make no progress (F8).
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for the first copy, in microseconds.
const COPY_TIMEOUT: u64 = 3_000_000;
/// How often a paused VM checks whether its requests have completed, in microseconds.
const DRAIN_INTERVAL: u64 = 2_000;
const FRAME_BYTES: u64 = 1_500;
const CHECKPOINT_BYTES: u64 = 4_096;

#[derive(Clone, Debug)]
pub enum Input {
    Timer,
    CopyTimeout,
    Frame(Frame),
    /// The VM is paused for this checkpoint.
    Capture(u64),
    /// The memory of this checkpoint has been sent.
    Sent(Checkpoint),
    /// The receiver has the first copy.
    Ready,
    Stored(u64),
    /// The receiver has given up.
    Closed(String),
}

pub struct Sender {
    pub(super) session: Session,
    pub(super) primary: Primary<Frame>,
    /// Its last proposal, which the daemon repeats.
    pub(super) proposal: Option<Change>,
    is_ready: bool,
    wake_at: u64,
}

impl Sender {
    pub(super) fn works_for(&self, session: &Session) -> bool {
        self.session.id == session.id && !self.primary.has_ended()
    }
}

impl World {
    pub(super) fn sender(&self, node: usize) -> Option<&Sender> {
        self.machines[node].disk_process.as_ref()?.inner.sender.as_ref()
    }

    pub(super) fn sender_mut(&mut self, node: usize) -> Option<&mut Sender> {
        self.disk_process(node)?.sender.as_mut()
    }

    pub(super) fn start_sender(&mut self, node: usize, session: &Session) {
        let primary = Primary::new(session.clone(), PROGRESS_TIMEOUT);
        #[cfg(feature = "mutants")]
        let primary = primary.with(self.plan.ft_mutant);
        let Some(process) = self.disk_process(node) else { return };
        process.sender =
            Some(Sender { session: session.clone(), primary, proposal: None, is_ready: false, wake_at: 0 });
        self.machines[node].guests.entry(session.run).and_modify(|guest| guest.vm.filters = Some(session.clone()));
        self.stream(session, ToReceiver(receiver::Input::FirstCopy));
        self.ft_after(COPY_TIMEOUT, node, session.id, ToSender(Input::CopyTimeout));
    }

    /// Gives the sender the daemon's state.
    pub fn update_sender(&mut self, node: usize) {
        let state = self.raft.members[node].state.clone();
        let Some(sender) = self.sender_mut(node) else { return };
        sender.primary.follow(&state);
        self.poll_sender(node);
    }

    /// Tells the sender of a write of its guest.
    pub fn count_write(&mut self, node: usize, bytes: u64) {
        let now = Duration::from_micros(self.now);
        let Some(sender) = self.sender_mut(node) else { return };
        sender.primary.wrote(now, bytes);
        let session = sender.session.id;
        self.ft_after(0, node, session, ToSender(Input::Timer));
    }

    pub(super) fn sender_input(&mut self, node: usize, id: RunId, input: Input) {
        let now = Duration::from_micros(self.now);
        let Some(sender) = self.sender_mut(node).filter(|sender| sender.session.id == id) else { return };
        let session = sender.session.clone();
        match input {
            Input::CopyTimeout if !sender.is_ready => sender.primary.fail(Reason::BackupSilent),
            Input::Capture(number) if !sender.primary.has_ended() => self.capture(node, &session, number),
            Input::Timer | Input::CopyTimeout | Input::Capture(_) => {}
            Input::Frame(frame) => sender.primary.frame(now, frame, FRAME_BYTES),
            Input::Sent(mut checkpoint) => {
                if self.plan.has(Flaw::PositionAfterResume) {
                    checkpoint.positions = self.write_positions(node).unwrap_or(checkpoint.positions);
                }
                self.stream(&session, ToReceiver(receiver::Input::Checkpoint(checkpoint)));
            }
            Input::Ready => {
                sender.is_ready = true;
                sender.primary.ready();
            }
            Input::Stored(number) => sender.primary.stored(now, number),
            Input::Closed(why) => sender.primary.fail(Reason::Failed(why)),
        }
        self.poll_sender(node);
    }

    fn write_positions(&self, node: usize) -> Option<Positions> {
        let of = |disk: usize| self.machines[node].stores[&disk].replica.as_ref()?.write_position();
        (0..DISKS).map(|disk| Some((disk_id(disk), position(of(disk)?)))).collect()
    }

    /// Takes a checkpoint once the paused VM has drained its requests (F3).
    fn capture(&mut self, node: usize, session: &Session, number: u64) {
        let Some(guest) = self.machines[node].guests.get_mut(&session.run) else { return };
        if guest.stopped || !guest.outstanding.is_empty() {
            return self.ft_after(DRAIN_INTERVAL, node, session.id, ToSender(Input::Capture(number)));
        }
        guest.vm.is_in_checkpoint = false;
        let memory = guest.vm.memory.clone();
        let (now, positions) = (Duration::from_micros(self.now), self.write_positions(node));
        let Some(sender) = self.sender_mut(node) else { return };
        let Some(positions) = positions else {
            return sender.primary.fail(Reason::Failed("a disk has no write position".into()));
        };
        sender.primary.captured(now, CHECKPOINT_BYTES);
        let checkpoint = Checkpoint { number, positions, device_state: memory.hash };
        self.stream(session, ToReceiver(receiver::Input::Memory(memory)));
        let transfer = self.rng.range(500, 20_000);
        self.ft_after(transfer, node, session.id, ToSender(Input::Sent(checkpoint)));
    }

    pub fn poll_sender(&mut self, node: usize) {
        let Some(session) = self.sender(node).map(|sender| sender.session.clone()) else { return };
        self.apply_lease(node);
        let may_run = self.machines[node].mark.exempt || self.disk_process(node).is_some_and(|process| process.holds);
        let now = self.now;
        while let Some(sender) = self.sender_mut(node) {
            match sender.primary.poll(Duration::from_micros(now), may_run) {
                Some(Action::Checkpoint(number)) => {
                    self.machines[node].guests.entry(session.run).and_modify(|guest| guest.vm.is_in_checkpoint = true);
                    self.ft_after(DRAIN_INTERVAL, node, session.id, ToSender(Input::Capture(number)));
                }
                Some(Action::Release(frame)) => {
                    invariants::released(self, &session);
                    self.transmit(session.run, frame);
                }
                Some(Action::Protected) => sender.proposal = Some(Change::Protected(session.id)),
                Some(Action::Unprotect(reason)) => sender.proposal = Some(Change::Unprotect(session.id, reason)),
                None => {
                    let due =
                        sender.primary.deadline().map_or(0, |deadline| deadline.as_nanos().div_ceil(1_000) as u64);
                    if due > now && std::mem::replace(&mut sender.wake_at, due) != due {
                        self.ft_after(due - now, node, session.id, ToSender(Input::Timer));
                    }
                    return;
                }
            }
        }
    }
}
