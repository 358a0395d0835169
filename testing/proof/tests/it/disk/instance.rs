//! What the master and the agents do with the instance: takeover, stop and live migration.

use super::log::{Log, LogCommand, Record};
use super::role::Role;
use super::set::Set;
use super::size::{Rule, Size};
use super::world::{BLOCKS, Node, World};

impl World {
    /// L7 and T4. The old owner may keep running without knowing of the takeover.
    pub fn take_over(&mut self, size: &Size, log: &Log, to: usize) -> Option<()> {
        self.budget.takeovers -= 1;
        self.has_joined(to).then_some(())?;
        let owner = self.log.primary?;
        if self.log.void {
            return self.commit(log, LogCommand::Takeover(to as u8));
        }
        (usize::from(owner) != to).then_some(())?;
        self.commit(log, LogCommand::Dead(owner, to as u8))?;
        let zombies = self.nodes.iter().flat_map(|node| &node.role).filter(|role| role.epoch < self.log.epoch).count();
        if zombies > size.zombies {
            self.step_primary(size, owner.into(), |step| step.depose());
        }
        Some(())
    }

    /// 5.7.
    pub fn stop(&mut self, log: &Log) -> Option<()> {
        self.budget.stops -= 1;
        let at = usize::from(self.log.primary?);
        let role = *self.role(at)?;
        (role.epoch == self.log.epoch && role.is_quiet() && self.nodes[at].asked == [0; BLOCKS]).then_some(())?;
        for member in role.must_ack.iter() {
            let node = &mut self.nodes[member];
            node.durable = node.cache;
            node.window = Set::EMPTY;
            node.clean = node.valid;
        }
        self.end_role(at);
        self.commit(log, LogCommand::Disown)
    }

    /// H3: the hypervisor has drained the guest's requests and paused it.
    pub fn arrive(&mut self) -> Option<()> {
        let source = usize::from(self.log.primary?);
        let node = &mut self.nodes[source];
        let runs = node.role.is_some_and(|role| role.serves() && role.epoch == self.log.epoch) && !node.frozen;
        (runs && self.copy.is_none() && node.asked == [0; BLOCKS]).then_some(())?;
        node.frozen = true;
        self.copy = Some(self.log.moving?);
        self.stale = false;
        Some(())
    }

    /// H4.
    pub fn quiesce(&mut self) -> Option<()> {
        let source = usize::from(self.log.primary?);
        let role = *self.role(source)?;
        (self.nodes[source].frozen && role.is_quiet() && self.log.moving.is_some()).then_some(())?;
        for member in role.must_ack.iter() {
            self.nodes[member].durable = self.nodes[member].cache;
        }
        self.nodes[source].quiesced = true;
        Some(())
    }

    /// Proposes a command for the current master's job, which has one in flight at a time and reads the state if the
    /// outcome is unknown.
    pub fn propose_as_master(&mut self, command: LogCommand) -> Option<()> {
        let term = self.log.term;
        let waits =
            |command: &LogCommand| matches!(command, LogCommand::Handover(of) | LogCommand::Cancel(of) if *of == term);
        (!self.in_flight.iter().flatten().any(waits)).then(|| self.submit(command))
    }

    /// Resumes the source's guest, once its node has seen that the migration is over and that it is still the owner.
    pub fn continue_guest(&mut self, size: &Size) -> Option<()> {
        let at = (0..size.replicas).find(|at| self.nodes[*at].frozen)?;
        let role = *self.role(at)?;
        let seen = self.log.moving.is_none() && self.log.epoch == role.epoch;
        (role.serves() && (seen || size.lacks(Rule::AskBeforeContinuing))).then_some(())?;
        self.nodes[at].frozen = false;
        self.nodes[at].quiesced = false;
        if seen {
            self.copy = None;
        }
        self.step_primary(size, at, |_| ());
        Some(())
    }

    /// Returns whether a primary of a later epoch serves.
    pub fn serves_after(&self, first: Record) -> bool {
        self.nodes.iter().flat_map(|node| &node.role).any(|role| role.serves() && role.epoch > first.epoch)
    }

    /// Returns whether the guest was handed over and has resumed on the destination.
    pub fn resumed_on_destination(&self) -> bool {
        let current = |role: &Role| role.serves() && role.epoch == self.log.epoch;
        self.decided[0] && self.copy.is_none() && self.nodes.iter().flat_map(|node| &node.role).any(current)
    }

    /// Returns whether the migration was cancelled and the guest runs on the source.
    pub fn resumed_on_source(&self) -> bool {
        let runs = |node: &Node| !node.frozen && node.role.is_some_and(|role| role.serves());
        self.decided[1] && self.copy.is_none() && self.nodes.iter().any(runs)
    }
}
