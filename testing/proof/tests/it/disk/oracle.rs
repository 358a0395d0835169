//! The guarantees made to guests, and the protocol's invariants (section 14).

use super::role::Role;
use super::set::Set;
use super::world::{BLOCKS, NODES, Node, Value, World};

/// An invariant that an action has violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Violation {
    OneWriterPerEpoch,
    ExposedIsStable,
    HandoverOnce,
}

/// The values that each block may hold. Writes are numbered in order of submission, with at most one in flight per
/// block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Oracle {
    /// The values that may be read: the last acknowledged one and any unanswered one (G2).
    allowed: [Set; BLOCKS],
    /// The values that may remain after a power failure (G1).
    durable: [Set; BLOCKS],
    /// The value last acknowledged or exposed to a new guest.
    latest: [Value; BLOCKS],
    /// All past values, including those that a member may have lost in a power failure before its content was exposed
    /// (G2's exception). An older primary that had this member's acknowledgement may still acknowledge them.
    past: [Set; BLOCKS],
    /// The highest epoch that is served.
    epoch: u8,
}

impl Default for Oracle {
    fn default() -> Self {
        let zero = [Set::one(0); BLOCKS];
        Self { allowed: zero, durable: zero, latest: [0; BLOCKS], past: zero, epoch: 0 }
    }
}

impl Oracle {
    /// Records the start of a write. A write to a replaced primary, submitted after a later epoch is served, is not
    /// allowed anywhere.
    pub fn begin(&mut self, epoch: u8, block: usize, value: Value) {
        if epoch >= self.epoch {
            self.allowed[block].add(value.into());
            self.durable[block].add(value.into());
        }
    }

    /// Records an acknowledgement, and returns whether it is allowed (I1).
    pub fn acknowledge(&mut self, epoch: u8, block: usize, value: Value) -> bool {
        if epoch < self.epoch {
            return self.past[block].has(value.into());
        }
        self.allowed[block] = Set::one(value.into());
        self.latest[block] = value;
        self.past[block].add(value.into());
        true
    }

    /// Records a completed flush of all acknowledged writes.
    pub fn flush(&mut self, epoch: u8) {
        if epoch >= self.epoch {
            for block in 0..BLOCKS {
                self.durable[block] = self.durable[block].without(Set::below(self.latest[block].into()));
            }
        }
    }

    /// Records the content exposed to an admitted guest that has these unanswered writes, and returns whether it is
    /// allowed.
    pub fn expose(&mut self, epoch: u8, exposed: &Node, asked: &[Value; BLOCKS]) -> bool {
        let allowed = self.allows(exposed);
        self.epoch = epoch;
        for (block, own) in asked.iter().enumerate() {
            let value = exposed.cache[block];
            if exposed.relaxed {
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
        // After a power failure the node may lack unflushed writes.
        let allowed = if node.relaxed { &self.durable } else { &self.allowed };
        (0..BLOCKS).all(|block| allowed[block].has(node.cache[block].into()))
    }

    fn allows_durably(&self, node: &Node) -> bool {
        (0..BLOCKS).all(|block| self.durable[block].has(node.durable[block].into()))
    }
}

impl World {
    /// I1: the completed writes of an epoch come from its primary. Once a higher epoch is served, no write of an
    /// earlier one completes unless it is in the content that the higher epoch was admitted with.
    pub fn has_one_writer_per_epoch(&self) -> bool {
        let serving = |at: usize| self.role(at).filter(|role| role.serves()).map(|role| role.epoch);
        let twice = (0..NODES).any(|at| serving(at).is_some() && (0..at).any(|other| serving(other) == serving(at)));
        !twice && self.violation != Some(Violation::OneWriterPerEpoch)
    }

    /// I2: every member has all acknowledged writes, and has all flushed writes durably.
    pub fn keeps_acked_writes(&self) -> bool {
        let mut members = self.log.members.iter().map(|at| &self.nodes[at]);
        members.all(|node| self.oracle.allows(node) && self.oracle.allows_durably(node))
    }

    /// I3 (W6), for the primary of the current epoch. It acknowledges nothing before it serves.
    pub fn waits_for_in_sync(&self) -> bool {
        let current = |role: &&Role| role.serves() && role.epoch == self.log.epoch;
        let mut roles = self.nodes.iter().flat_map(|node| &node.role).filter(current);
        roles.all(|role| self.log.members.without(role.must_ack).is_empty())
    }

    /// I4: the content exposed at admission equals that of all members, and was allowed.
    pub fn exposes_stable_content(&self) -> bool {
        self.violation != Some(Violation::ExposedIsStable)
    }

    /// I9: Handover and Cancel of one migration are never both accepted, and the guest resumes on only one node.
    pub fn hands_over_once(&self) -> bool {
        self.decided != [true; 2] && self.violation != Some(Violation::HandoverOnce)
    }
}
