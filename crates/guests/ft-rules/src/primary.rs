//! The primary's side of a session: when to take a checkpoint, when output may leave, and when to give up.

use std::collections::VecDeque;
use std::time::Duration;

use model::State;
use model::ft::{Reason, Session, Standing};

use crate::HELD_BYTES;
use crate::mutant::{ActiveMutant, Mutant};
use crate::schedule::Schedule;

/// The session ends after this many checkpoints in a row whose transfer took longer than the timeout.
const MAX_SLOW_CHECKPOINTS: u32 = 3;
/// It also ends if one pause or one transfer takes this many timeouts.
const MAX_TIMEOUTS_PER_CHECKPOINT: u32 = 5;
/// What a held frame counts beyond its length, so that empty frames are bounded too.
const FRAME_OVERHEAD_BYTES: u64 = 64;

/// What the caller of [`Primary::poll`] must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<F> {
    /// Pause the guest and take the checkpoint with this number, then call [`Primary::captured`].
    Checkpoint(u64),
    /// Send this frame to the network.
    Release(F),
    /// Propose [`Protected`](model::ft::Change::Protected), until the outcome is known.
    Protected,
    /// Propose [`Unprotect`](model::ft::Change::Unprotect), until the outcome is known.
    Unprotect(Reason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The first copy of the memory is in progress.
    Copying,
    Running,
    Pausing {
        since: Duration,
    },
    Sending {
        since: Duration,
        progress: Duration,
    },
    /// No further checkpoint is taken.
    Ended,
}

/// What makes a checkpoint due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    Schedule,
    /// The hypervisor pauses the guest by itself, and has done so for this many checkpoints.
    Hypervisor(u64),
}

#[derive(Clone, Debug)]
struct Held<F> {
    /// The checkpoint that must be stored first.
    checkpoint: u64,
    bytes: u64,
    frame: F,
}

/// The primary of a session, with its held frames of type `F`. Call [`Self::poll`] after every other method.
#[derive(Clone, Debug)]
pub struct Primary<F> {
    session: Session,
    timeout: Duration,
    standing: Standing,
    step: Step,
    schedule: Schedule,
    pace: Pace,
    /// The numbers of the last checkpoints that were begun, captured and stored. The first is 1.
    begun: u64,
    captured: u64,
    stored: u64,
    /// The highest checkpoint that [`Self::request_checkpoint`] has promised.
    requested: u64,
    slow_checkpoints: u32,
    held: VecDeque<Held<F>>,
    held_bytes: u64,
    proposals: VecDeque<Action<F>>,
    broken: ActiveMutant,
}

impl<F> Primary<F> {
    /// Begins a session. `timeout` is how long a checkpoint may make no progress (F8).
    pub fn new(session: Session, timeout: Duration) -> Self {
        Self {
            session,
            timeout,
            standing: Standing::Open,
            step: Step::Copying,
            schedule: Schedule::default(),
            pace: Pace::Schedule,
            begun: 0,
            captured: 0,
            stored: 0,
            requested: 0,
            slow_checkpoints: 0,
            held: VecDeque::new(),
            held_bytes: 0,
            proposals: VecDeque::new(),
            broken: ActiveMutant::default(),
        }
    }

    /// Injects a mutant.
    #[cfg(feature = "mutants")]
    pub fn with(self, mutant: Option<Mutant>) -> Self {
        Self { broken: ActiveMutant(mutant), ..self }
    }

    /// Records that the backup node has the first copy, and has started its undo log (F5).
    pub fn ready(&mut self) {
        if self.step == Step::Copying {
            self.step = Step::Running;
        }
    }

    /// Records that the hypervisor has paused the guest by itself. From now on, only that makes a checkpoint due.
    pub fn paused_unasked(&mut self) {
        self.pace = Pace::Hypervisor(self.begun + 1);
    }

    /// Takes a frame that the guest has sent (F4).
    pub fn frame(&mut self, now: Duration, frame: F, len: u64) {
        let bytes = len + FRAME_OVERHEAD_BYTES;
        if self.held_bytes + bytes > HELD_BYTES {
            return;
        }
        // Before the first pause there is no state that a takeover could go back to.
        let passes = self.begun == 0 || self.stored == 0 && self.broken.is(Mutant::HoldsFromFirstAck);
        let checkpoint = if passes { 0 } else { self.captured + 1 };
        self.held.push_back(Held { checkpoint, bytes, frame });
        self.held_bytes += bytes;
        self.schedule.awaited(now);
    }

    /// Records that the guest has written to a disk.
    pub fn wrote(&mut self, now: Duration, bytes: u64) {
        self.schedule.wrote(now, bytes);
    }

    /// Asks for a checkpoint that begins after this call, and returns its number for [`Self::is_final`] (F11).
    pub fn request_checkpoint(&mut self, now: Duration) -> u64 {
        self.schedule.awaited(now);
        self.requested = if self.begun == 0 { 0 } else { self.begun + 1 };
        self.requested
    }

    /// Whether no takeover can revoke what the guest did before a checkpoint.
    pub fn is_final(&self, checkpoint: u64) -> bool {
        checkpoint <= self.stored
            || self.standing == Standing::Alone
            || checkpoint <= self.captured && self.broken.is(Mutant::ReleasesBeforeStored)
            || self.has_ended() && self.broken.is(Mutant::ReleasesOnTimeout)
    }

    /// Records that a checkpoint of `bytes` is complete. The guest must still be paused.
    pub fn captured(&mut self, now: Duration, bytes: u64) {
        let Step::Pausing { since } = self.step else { return };
        self.captured = self.begun;
        // The pause may have waited for a disk or a lease, which says nothing about the link.
        self.step = Step::Sending { since: now, progress: now };
        self.schedule.restart(since, now, bytes);
        if self.requested > self.captured {
            self.schedule.awaited(now);
        }
    }

    /// Records that the backup node has taken a part of the checkpoint.
    pub fn progress(&mut self, now: Duration) {
        if let Step::Sending { progress, .. } = &mut self.step {
            *progress = now;
        }
    }

    /// Handles the backup node's `Stored`.
    pub fn stored(&mut self, now: Duration, checkpoint: u64) {
        let Step::Sending { since, .. } = self.step else { return };
        if checkpoint != self.captured {
            return self.fail(Reason::Failed("the backup node confirmed the wrong checkpoint".into()));
        }
        (self.stored, self.step) = (checkpoint, Step::Running);
        if checkpoint == 1 {
            self.proposals.push_back(Action::Protected);
        }
        self.slow_checkpoints = if now > since + self.timeout { self.slow_checkpoints + 1 } else { 0 };
        if self.slow_checkpoints >= MAX_SLOW_CHECKPOINTS {
            self.fail(Reason::TooSlow);
        }
    }

    /// Gives the session up. Frames stay held until the state shows its end (F8).
    pub fn fail(&mut self, reason: Reason) {
        if std::mem::replace(&mut self.step, Step::Ended) != Step::Ended {
            self.proposals.push_back(Action::Unprotect(reason));
        }
    }

    /// Follows the replicated state.
    pub fn follow(&mut self, state: &State) {
        self.standing = self.session.standing(state);
        if self.standing == Standing::Lost && self.broken.is(Mutant::ReleasesAfterTakeover) {
            self.standing = Standing::Alone;
        }
        if self.standing != Standing::Open {
            self.step = Step::Ended;
            self.proposals.clear();
        }
    }

    /// Returns the standing in the last state that was followed.
    pub fn standing(&self) -> Standing {
        self.standing
    }

    /// Whether no further checkpoint will be taken.
    pub fn has_ended(&self) -> bool {
        self.step == Step::Ended
    }

    /// Returns the number of held frames.
    pub fn held_frames(&self) -> usize {
        self.held.len()
    }

    /// Returns the next action. `may_run` says whether the node has a valid lease now, or needs none.
    pub fn poll(&mut self, now: Duration, may_run: bool) -> Option<Action<F>> {
        // A frame that leaves after a takeover would turn the switches back to this node.
        let may_send = (may_run || self.broken.is(Mutant::ReleasesWithoutLease)) && self.standing != Standing::Lost;
        if may_send && self.held.front().is_some_and(|held| self.is_final(held.checkpoint)) {
            let held = self.held.pop_front()?;
            self.held_bytes -= held.bytes;
            return Some(Action::Release(held.frame));
        }
        if self.deadline().is_some_and(|deadline| now >= deadline) {
            match self.step {
                Step::Running
                    if self.broken.is(Mutant::TimerRunsWhileIdle)
                        && self.stored > 0
                        && now > self.schedule.resumed() + self.timeout =>
                {
                    self.fail(Reason::BackupSilent)
                }
                Step::Running if may_run => {
                    self.begun += 1;
                    self.step = Step::Pausing { since: now };
                    return Some(Action::Checkpoint(self.begun));
                }
                Step::Pausing { .. } => self.fail(Reason::Failed("the hypervisor took no checkpoint in time".into())),
                Step::Sending { progress, .. } if now >= progress + self.timeout => self.fail(Reason::BackupSilent),
                Step::Sending { .. } => self.fail(Reason::TooSlow),
                Step::Copying | Step::Running | Step::Ended => {}
            }
        }
        self.proposals.pop_front()
    }

    /// Returns when to poll again. Without a lease it may be in the past: poll when the lease is renewed.
    pub fn deadline(&self) -> Option<Duration> {
        let longest = self.timeout * MAX_TIMEOUTS_PER_CHECKPOINT;
        match self.step {
            Step::Copying | Step::Ended => None,
            Step::Running => match self.pace {
                Pace::Schedule => Some(self.schedule.due()),
                Pace::Hypervisor(paused) => (paused > self.begun).then_some(Duration::ZERO),
            },
            Step::Pausing { since } => Some(since + longest),
            Step::Sending { since, progress } => Some((progress + self.timeout).min(since + longest)),
        }
    }
}

#[cfg(test)]
mod tests;
