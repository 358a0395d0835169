//! A primary's state and progress, named as in the engine.

use super::log::{LogCommand, Record};
use super::set::Set;
use super::world::{BLOCKS, NODES, Value};

/// A primary's progress with one replica. Its local replica is treated like any other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Stage {
    /// No link.
    #[default]
    Down,
    /// A member that has replied before the run is admitted.
    Ready,
    /// Receives resync copies and all new writes.
    Syncing,
    /// In `must_ack`, but has yet to acknowledge the earlier writes to these blocks.
    Confirming(Set),
    /// Durably consistent, with its `InSync` due or proposed.
    Joined,
    Member,
}

impl Stage {
    pub fn receives(self) -> bool {
        !matches!(self, Stage::Down | Stage::Ready)
    }
}

/// The progress of a promotion (5.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// After a restart, the empty Outdate must be committed first.
    Drain,
    /// The other members are queried.
    Greet,
    /// Their windows have been copied. Members that could not be reconciled must be outdated.
    Reconciled,
    Serve,
}

/// A write in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    pub value: Value,
    /// The replicas that have not acknowledged it.
    pub waiting: Set,
    pub acked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Role {
    pub epoch: u8,
    /// The latest version that the primary has seen in the Raft log.
    pub ver: u8,
    pub in_sync: Set,
    pub must_ack: Set,
    /// The replicas to be outdated.
    pub outdating: Set,
    pub step: Step,
    pub restarted: bool,
    /// The replica whose content is authoritative until the primary serves.
    pub source: Option<u8>,
    /// Whether the primary waits indefinitely for the only authoritative replica.
    pub waits: bool,
    pub stage: [Stage; NODES],
    /// The generation in which each replica replied.
    pub generations: [u8; NODES],
    /// The version of the last `InSync` proposed for each replica.
    pub proposed: [u8; NODES],
    pub todo: [Set; NODES],
    pub writes: [Option<Write>; BLOCKS],
    /// The target of the copy in flight, for each block.
    pub copying: [Option<u8>; BLOCKS],
    /// The pending command and, once it is decided, whether it was accepted.
    pub proposal: Option<(LogCommand, Option<bool>)>,
}

impl Role {
    pub fn begin(own: usize, record: &Record, restarted: bool) -> Self {
        let mut stage = [Stage::Down; NODES];
        if record.members.has(own) {
            stage[own] = Stage::Ready;
        }
        Self {
            epoch: record.epoch,
            ver: record.ver,
            in_sync: record.members,
            must_ack: record.members,
            outdating: Set::EMPTY,
            step: Step::Drain,
            restarted,
            source: None,
            waits: false,
            stage,
            generations: record.generations,
            proposed: [0; NODES],
            todo: [Set::EMPTY; NODES],
            writes: [None; BLOCKS],
            copying: [None; BLOCKS],
            proposal: None,
        }
    }

    pub fn serves(&self) -> bool {
        self.step == Step::Serve
    }

    pub fn waits_for_log(&self) -> bool {
        matches!(self.proposal, Some((_, None)))
    }

    pub fn has_no_writes(&self) -> bool {
        self.writes.iter().all(Option::is_none)
    }

    /// Whether the primary serves, has nothing in flight, and is connected to all replicas that must acknowledge.
    pub fn is_quiet(&self) -> bool {
        let joins = |stage: &Stage| matches!(stage, Stage::Confirming(_) | Stage::Joined);
        self.serves() && self.has_no_writes() && !self.stage.iter().any(joins) && self.reaches_all()
    }

    pub fn reaches_all(&self) -> bool {
        self.must_ack.iter().all(|at| self.stage[at] != Stage::Down)
    }

    pub fn decided(&mut self, command: LogCommand, accepted: bool) {
        if self.proposal == Some((command, None)) {
            self.proposal = Some((command, Some(accepted)));
        }
    }

    /// Returns whether the primary would open a link to this replica.
    pub fn wants_link(&self, to: usize) -> bool {
        let wanted = match self.must_ack.has(to) {
            true => self.step != Step::Drain && !self.outdating.has(to),
            false => self.serves(),
        };
        wanted && self.stage[to] == Stage::Down
    }
}
