//! The receiver, which executes the decisions of [`Backup`]: it feeds the standby VM, logs old data, and rewinds.

use std::collections::{BTreeSet, VecDeque};

use ft_rules::{Backup, Doubt, OldData, RewindStep};
use mirror::engine::{Io, IoId};
use mirror::wire::Range;
use model::RunId;
use model::ft::Session;
use protocol::agent::RunState;

use super::vm::Origin;
use super::{Checkpoint, Event, INSTANCE, Memory, position, sender, session_in};
use crate::cluster::agent::{Attempt, DISK_TIMEOUT, require, wait};
use crate::cluster::ft::Input::{Receiver as ToReceiver, Sender as ToSender};
use crate::cluster::guest::{Guest, GuestIo, Request};
use crate::cluster::members::{disk_id, disk_of};
use crate::cluster::plan::Flaw;
use crate::cluster::world::{Ev, World};
use crate::device::{UNIT, content, units};

#[derive(Clone, Debug)]
pub enum Input {
    FirstCopy,
    Memory(Box<Memory>),
    Checkpoint(Checkpoint),
    /// The rewind's next request is due.
    Rewind,
}

/// A request of the rewind. A simulated write has a single stamp, so each unit gets its own.
enum Undo {
    Write { disk: usize, range: Range, stamp: u64 },
    Flush(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// No sender has connected. That of a predecessor in an earlier process never will.
    Listening,
    Storing,
    Sealed,
    /// The requests wait for the promotion, or are being executed.
    Rewinding {
        device_state: u64,
    },
    Done,
}

pub struct Receiver {
    pub(super) session: Session,
    pub(super) stage: Stage,
    /// The memory of the checkpoint in transit.
    pub(super) partial: Option<Box<Memory>>,
    /// What each write counts beyond its length. The disks are too small to fill the undo log.
    pub(super) ballast: u64,
    backup: Backup<Vec<u64>, u64>,
    rewind: VecDeque<Undo>,
}

impl Receiver {
    pub(super) fn works_for(&self, session: &Session) -> bool {
        self.session.id == session.id && self.stage == Stage::Storing && self.backup.doubt().is_none()
    }

    fn begin_rewind(&mut self, flaw: Option<Flaw>) -> Result<usize, Doubt> {
        self.stage = Stage::Done;
        let mut resume = self.backup.take()?;
        if flaw == Some(Flaw::NoRewind) {
            resume.rewind.clear();
        } else if flaw == Some(Flaw::RewindWithoutFlush) {
            let mut all = BTreeSet::new();
            resume.rewind.retain_mut(|step| {
                let RewindStep::Flush(disks) = step else { return true };
                all.append(disks);
                false
            });
            resume.rewind.push(RewindStep::Flush(all));
        }
        self.stage = Stage::Rewinding { device_state: resume.checkpoint };
        for step in resume.rewind {
            match step {
                RewindStep::Write(OldData { disk, offset, content, .. }) => {
                    for (unit, stamp) in (0..).zip(content) {
                        let range = Range::new(offset + unit * UNIT, UNIT);
                        self.rewind.push_back(Undo::Write { disk: disk_of(disk), range, stamp });
                    }
                }
                RewindStep::Flush(disks) => self.rewind.extend(disks.into_iter().map(disk_of).map(Undo::Flush)),
            }
        }
        Ok(self.rewind.len())
    }
}

impl World {
    pub(super) fn receiver(&self, node: usize) -> Option<&Receiver> {
        self.machines[node].disk_process.as_ref()?.inner.receiver.as_ref()
    }

    pub(super) fn receiver_of(&mut self, node: usize, session: RunId) -> Option<&mut Receiver> {
        self.disk_process(node)?.receiver.as_mut().filter(|receiver| receiver.session.id == session)
    }

    pub fn is_rewinding(&self, node: usize) -> bool {
        self.receiver(node).is_some_and(|receiver| matches!(receiver.stage, Stage::Rewinding { .. }))
    }

    /// Starts the undo log and the standby VM.
    pub(super) fn start_receiver(&mut self, node: usize, session: Session) {
        self.machines[node].guests.entry(session.id).or_insert_with(|| Guest::new(INSTANCE, RunState::Paused, true));
        let backup = Backup::new(session.clone());
        #[cfg(feature = "mutants")]
        let backup = backup.with(self.plan.ft_mutant);
        let Some(process) = self.disk_process(node) else { return };
        process.receiver = Some(Receiver {
            session,
            stage: Stage::Listening,
            partial: None,
            ballast: 0,
            backup,
            rewind: VecDeque::new(),
        });
    }

    /// Records an I/O of a replica before it is submitted (F5, F7).
    pub fn log_undo(&mut self, node: usize, disk: usize, id: IoId, io: &Io) {
        let machine = &mut self.machines[node];
        let Some(receiver) = machine.disk_process.as_mut().and_then(|process| process.inner.receiver.as_mut()) else {
            return;
        };
        let store = &machine.stores[&disk];
        match (io, store.replica.as_ref().and_then(|replica| replica.replicated_write(id))) {
            (Io::Write { range, fua, .. }, Some(write)) => {
                let (len, content) = (range.len + receiver.ballast, store.backing.cache[units(*range)].to_vec());
                let old = OldData { disk: disk_id(disk), offset: range.offset, len, content };
                receiver.backup.write(position(write), old, *fua && !self.plan.has(Flaw::FuaIsNoBarrier));
            }
            (Io::Copy { .. }, _) if self.plan.has(Flaw::CopyKeepsLog) => {}
            (Io::Write { .. } | Io::Copy { .. }, _) => receiver.backup.discard(Doubt::ForeignWrite),
            (Io::Sync, _) => receiver.backup.flush(),
            (Io::Read(_) | Io::Digest(_) | Io::Seek(_), _) => {}
            (Io::KeepDigest(..) | Io::KeepZeroes(..) | Io::KeptDigest(_), _) => {}
        }
    }

    pub(super) fn receiver_input(&mut self, node: usize, id: RunId, input: Input) {
        let has_standby = self.machines[node].guests.contains_key(&id);
        let ignores_seal = self.plan.has(Flaw::StoresAfterSeal);
        let Some(receiver) = self.receiver_of(node, id) else { return };
        if !has_standby {
            receiver.backup.discard(Doubt::Failed("the standby VM has exited".into()));
        }
        let session = receiver.session.clone();
        let reply = match (input, receiver.stage) {
            (Input::Rewind, _) => return self.rewind(node, id),
            (Input::FirstCopy, Stage::Listening) => {
                receiver.stage = Stage::Storing;
                sender::Input::Ready
            }
            (Input::FirstCopy, _) | (_, Stage::Listening) => sender::Input::Closed("no such connection".into()),
            (Input::Memory(memory), _) => {
                receiver.partial = Some(memory);
                if self.plan.has(Flaw::FeedsPartialCheckpoint) {
                    self.feed_standby(node, id);
                }
                return;
            }
            (Input::Checkpoint(Checkpoint { number, positions, device_state }), _) => {
                let is_faked = ignores_seal && receiver.stage != Stage::Storing;
                let stored = if is_faked { Ok(()) } else { receiver.backup.store(number, &positions, device_state) };
                match stored {
                    Ok(()) => {
                        self.feed_standby(node, id);
                        self.receiver_of(node, id).into_iter().for_each(|receiver| receiver.partial = None);
                        sender::Input::Stored(number)
                    }
                    Err(doubt) => sender::Input::Closed(doubt.to_string()),
                }
            }
        };
        self.stream(&session, ToSender(reply));
    }

    fn feed_standby(&mut self, node: usize, id: RunId) {
        let memory = self.receiver(node).and_then(|receiver| receiver.partial.clone());
        let standby = self.machines[node].guests.get_mut(&id).filter(|guest| !guest.started);
        if let Some((standby, memory)) = standby.zip(memory) {
            standby.vm.memory = memory;
        }
    }

    /// Prepares the start of a run, which resumes if its VM has got a device state by then, and otherwise boots (F9).
    pub fn recover(&mut self, node: usize, run: RunId) -> Attempt {
        if !self.plan.ft {
            return Ok(());
        }
        let state = self.raft.members[node].state.clone();
        // A repeated start would boot a VM whose frames nobody holds, in a run that may still be resumed (F12).
        let is_protected = session_in(&state).is_some_and(|session| session.run == run);
        require(!is_protected || self.machines[node].guests.contains_key(&run), "its VM has died")?;
        self.wait_for_disk_process(node)?;
        let is_promoted = self.wait_for_disks(node, INSTANCE, run).is_ok() || self.plan.has(Flaw::RewindBeforeDrain);
        let flaw =
            [Flaw::AlwaysBoots, Flaw::NoRewind, Flaw::RewindWithoutFlush].into_iter().find(|flaw| self.plan.has(*flaw));
        let Some(receiver) = self.receiver_of(node, run) else { return Ok(()) };
        if matches!(receiver.stage, Stage::Listening | Stage::Storing) {
            if flaw == Some(Flaw::AlwaysBoots) {
                receiver.backup.discard(Doubt::Ended);
            }
            // `take` reports the same doubt.
            drop(receiver.backup.seal(&state));
            receiver.stage = Stage::Sealed;
        }
        let is_done = receiver.stage == Stage::Done;
        if receiver.stage == Stage::Sealed && is_promoted {
            let requests = receiver.begin_rewind(flaw);
            self.note(|| format!("node {node}: session {run}: requests of the rewind: {requests:?}"));
            let requests = requests.unwrap_or_default() as u64;
            self.tally.rewinds += u64::from(requests > 0);
            self.continue_rewind(node, run);
            if self.faults && self.rng.chance(25) {
                let delay = self.rng.range(0, 1 + requests * 2_000);
                self.after(delay, Ev::Ft(Event::Fail(node)));
            }
        }
        wait(is_done, "its disks are not rewound", DISK_TIMEOUT)
    }

    pub fn continue_rewind(&mut self, node: usize, run: RunId) {
        self.ft_after(50, node, run, ToReceiver(Input::Rewind));
    }

    /// Issues the next request of the rewind, or loads the device state (F10).
    fn rewind(&mut self, node: usize, run: RunId) {
        let Some(receiver) = self.receiver_of(node, run) else { return };
        let Stage::Rewinding { device_state } = receiver.stage else { return };
        let (disk, io) = match receiver.rewind.pop_front() {
            Some(Undo::Flush(disk)) => (disk, GuestIo::Flush(self.disk_models[disk].oracle.now())),
            Some(Undo::Write { disk, range, stamp }) => {
                let started = self.disk_models[disk].oracle.begin(units(range), stamp);
                if self.plan.has(Flaw::RewindBeneathMirror) {
                    let store = self.machines[node].stores.entry(disk);
                    store.and_modify(|store| store.backing.write(range, &content(&[stamp]), true));
                    return self.continue_rewind(node, run);
                }
                (disk, GuestIo::Write(range, stamp, started, false))
            }
            None => {
                receiver.stage = Stage::Done;
                let origin = Origin::Checkpoint { of: receiver.session.run, device_state };
                self.machines[node].guests.entry(run).and_modify(|standby| standby.vm.origin = origin);
                return;
            }
        };
        self.send_request(disk, Request { node, run, key: None, io });
    }
}
