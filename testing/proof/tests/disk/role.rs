//! What a primary knows, and how far it is. Names are the engine's.

use crate::log::{Ask, Record};
use crate::set::Set;
use crate::world::{BLOCKS, NODES, Value};

/// How far a primary is with a replica; its own is one like the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Stage {
    /// No link.
    #[default]
    Down,
    /// A member that has answered before the run is admitted.
    Ready,
    /// It gets copies, and every new write.
    Syncing,
    /// It is in `must_ack`; the writes to these blocks, sent before that, it still has to answer.
    Confirming(Set),
    /// It is durably consistent: `InSync` is to be proposed, or was.
    Joined,
    Member,
}

impl Stage {
    pub fn receives(self) -> bool {
        !matches!(self, Stage::Down | Stage::Ready)
    }
}

/// How far the promotion has come (5.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// After a restart the empty Outdate has to be committed.
    Drain,
    /// The other members are asked.
    Greet,
    /// Their windows are copied; who could not be made equal has to be outdated.
    Reconciled,
    Serve,
}

/// A write under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    pub value: Value,
    /// Who has not answered.
    pub waiting: Set,
    pub acked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Role {
    pub epoch: u8,
    /// What it knows of the log.
    pub ver: u8,
    pub in_sync: Set,
    pub must_ack: Set,
    /// To be outdated.
    pub outdating: Set,
    pub step: Step,
    pub restarted: bool,
    /// Whose content counts, until it serves.
    pub source: Option<u8>,
    /// The only replica whose content counts is waited for, however long.
    pub waits: bool,
    pub stage: [Stage; NODES],
    /// The life in which a replica has answered.
    pub lives: [u8; NODES],
    /// The version of the last `InSync` that was proposed for it.
    pub proposed: [u8; NODES],
    pub todo: [Set; NODES],
    pub writes: [Option<Write>; BLOCKS],
    /// Copies under way: for whom.
    pub copying: [Option<u8>; BLOCKS],
    /// The command whose outcome it waits for, and whether it was accepted once that is decided.
    pub proposal: Option<(Ask, Option<bool>)>,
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
            lives: record.lives,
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

    /// It serves, nothing is under way, and every replica that counts is there.
    pub fn is_quiet(&self) -> bool {
        let joins = |stage: &Stage| matches!(stage, Stage::Confirming(_) | Stage::Joined);
        self.serves() && self.has_no_writes() && !self.stage.iter().any(joins) && self.reaches_all()
    }

    pub fn reaches_all(&self) -> bool {
        self.must_ack.iter().all(|at| self.stage[at] != Stage::Down)
    }

    pub fn decided(&mut self, ask: Ask, accepted: bool) {
        if self.proposal == Some((ask, None)) {
            self.proposal = Some((ask, Some(accepted)));
        }
    }

    /// Whether it opens a link to a replica if it has none.
    pub fn wants_link(&self, to: usize) -> bool {
        let wanted = match self.must_ack.has(to) {
            true => self.step != Step::Drain && !self.outdating.has(to),
            false => self.serves(),
        };
        wanted && self.stage[to] == Stage::Down
    }
}
