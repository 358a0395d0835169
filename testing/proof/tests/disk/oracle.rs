//! What was promised to guests, and the protocol's invariants (section 14).

use crate::role::Role;
use crate::set::Set;
use crate::world::{BLOCKS, NODES, Node, Value, World};

/// An invariant that an event has broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Broken {
    OneWriterPerEpoch,
    ExposedIsStable,
    HandoverOnce,
}

/// What each block may hold. Writes are numbered in the order in which they are asked for, and a block has one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Oracle {
    /// What may be read: what was acknowledged last, or is not answered (G2).
    allowed: [Set; BLOCKS],
    /// What may be there after a loss of power (G1).
    durable: [Set; BLOCKS],
    /// What was acknowledged, or shown to a new guest, last.
    latest: [Value; BLOCKS],
    /// All that ever was; also what a member may have lost with its power before it was shown (G2's exception): an older primary
    /// that had that member's answer may still acknowledge it.
    past: [Set; BLOCKS],
    /// The highest epoch that serves.
    epoch: u8,
}

impl Default for Oracle {
    fn default() -> Self {
        let zero = [Set::one(0); BLOCKS];
        Self { allowed: zero, durable: zero, latest: [0; BLOCKS], past: zero, epoch: 0 }
    }
}

impl Oracle {
    /// A write is asked for. What a replaced primary's guest asks for after a later epoch serves is nowhere allowed.
    pub fn begin(&mut self, epoch: u8, block: usize, value: Value) {
        if epoch >= self.epoch {
            self.allowed[block].add(value.into());
            self.durable[block].add(value.into());
        }
    }

    /// It is acknowledged; whether it may be (I1).
    pub fn acknowledge(&mut self, epoch: u8, block: usize, value: Value) -> bool {
        if epoch < self.epoch {
            return self.past[block].has(value.into());
        }
        self.allowed[block] = Set::one(value.into());
        self.latest[block] = value;
        self.past[block].add(value.into());
        true
    }

    /// A flush of everything that is acknowledged is confirmed.
    pub fn flush(&mut self, epoch: u8) {
        if epoch >= self.epoch {
            for block in 0..BLOCKS {
                self.durable[block] = self.durable[block].without(Set::below(self.latest[block].into()));
            }
        }
    }

    /// A guest is admitted and shown this, with these writes of its own unanswered; whether that is allowed.
    pub fn expose(&mut self, epoch: u8, shown: &Node, asked: &[Value; BLOCKS]) -> bool {
        let allowed = self.allows(shown);
        self.epoch = epoch;
        for (block, own) in asked.iter().enumerate() {
            let value = shown.cache[block];
            if shown.relaxed {
                self.past[block] = self.past[block].or(self.allowed[block]);
            }
            let mut may = Set::one(value.into());
            if *own != 0 {
                may.add((*own).into());
            }
            self.allowed[block] = may;
            self.durable[block] = may;
            self.latest[block] = value;
            self.past[block].add(value.into());
        }
        allowed
    }

    fn allows(&self, node: &Node) -> bool {
        // After a loss of power it may lack what was not flushed.
        let allowed = if node.relaxed { &self.durable } else { &self.allowed };
        (0..BLOCKS).all(|block| allowed[block].has(node.cache[block].into()))
    }

    fn allows_durably(&self, node: &Node) -> bool {
        (0..BLOCKS).all(|block| self.durable[block].has(node.durable[block].into()))
    }
}

impl World {
    /// I1: completed writes of an epoch come from its primary; after a higher one serves, none completes that is not in what it
    /// was admitted with.
    pub fn has_one_writer_per_epoch(&self) -> bool {
        let serving = |at: usize| self.role(at).filter(|role| role.serves()).map(|role| role.epoch);
        let twice = (0..NODES).any(|at| serving(at).is_some() && (0..at).any(|other| serving(other) == serving(at)));
        !twice && self.broken != Some(Broken::OneWriterPerEpoch)
    }

    /// I2: the content of every member contains all acknowledged writes, its durable content all flushed ones.
    pub fn keeps_acked_writes(&self) -> bool {
        let mut members = self.log.members.iter().map(|at| &self.nodes[at]);
        members.all(|node| self.oracle.allows(node) && self.oracle.allows_durably(node))
    }

    /// I3 (W6), for the primary of the current epoch. Before it serves it acknowledges nothing.
    pub fn waits_for_in_sync(&self) -> bool {
        let current = |role: &&Role| role.serves() && role.epoch == self.log.epoch;
        let mut roles = self.nodes.iter().flat_map(|node| &node.role).filter(current);
        roles.all(|role| self.log.members.without(role.must_ack).is_empty())
    }

    /// I4: content shown at admission equals content of all members, and was allowed.
    pub fn shows_what_is_stable(&self) -> bool {
        self.broken != Some(Broken::ExposedIsStable)
    }

    /// I9: Handover and Cancel of one migration are never both accepted, and the guest goes on in one place.
    pub fn hands_over_once(&self) -> bool {
        self.decided != [true; 2] && self.broken != Some(Broken::HandoverOnce)
    }
}
