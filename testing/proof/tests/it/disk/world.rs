//! The model's state: nodes with one replica each, the Raft log, the commands in flight and the guarantees made to
//! guests.

use super::action::Action;
use super::log::{Log, LogCommand, Record};
use super::oracle::{Oracle, Violation};
use super::primary::PrimaryStep;
use super::role::Role;
use super::set::Set;
use super::size::{Budget, Rule, Size};

/// The maximum number of replicas.
pub const NODES: usize = 3;
/// The maximum number of blocks.
pub const BLOCKS: usize = 2;

/// The content of a block: the number of the write that wrote it, or zero.
pub type Value = u8;

/// A node with its replica: the device, the state that lasts until the next boot, and the daemon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Node {
    /// What a read returns.
    pub cache: [Value; BLOCKS],
    /// What survives a power failure.
    pub durable: [Value; BLOCKS],
    /// S1: the highest epoch that the replica has promised.
    pub epoch: u8,
    /// S8.
    pub consistent: bool,
    /// Whether it was closed cleanly, so that its window survives a reboot.
    pub clean: bool,

    /// Whether the window is complete, which it is not after a power failure.
    pub valid: bool,
    /// The blocks with a write that may not be on all members.
    pub window: Set,
    /// H4: whether its run was closed, drained and flushed for the migration.
    pub quiesced: bool,

    /// The primary whose link it accepts, if that link is intact. A primary has a link to its local replica.
    pub link: Option<u8>,
    /// The writes in flight: on the data connection of that link or of a broken one, or started on the device.
    pub data: [Option<Value>; BLOCKS],
    /// The copies in flight on the resync connection.
    pub copies: [Option<Value>; BLOCKS],
    /// The writes in flight from an older link. Used only without [`Rule::DrainAtHello`].
    pub late: [Option<Value>; BLOCKS],

    /// The number of boots.
    pub boot: u8,
    /// Whether it lost power and has not been reconciled since, so that it may lack unflushed writes (G2).
    pub relaxed: bool,
    /// Its state as a primary.
    pub role: Option<Role>,
    /// The write that its guest waits for in each block, or zero. They are resent to a restarted daemon.
    pub asked: [Value; BLOCKS],
    /// Whether its hypervisor has paused the guest at the end of a migration.
    pub frozen: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub log: Record,
    pub nodes: [Node; NODES],
    /// The commands that are proposed but not committed, sorted.
    pub in_flight: [Option<LogCommand>; 4],
    pub oracle: Oracle,
    pub budget: Budget,
    /// The node on which the guest's memory has arrived and is paused.
    pub copy: Option<u8>,
    /// Whether the guest has written since its memory was copied.
    pub stale: bool,
    /// Whether the migration was handed over, and whether it was cancelled.
    pub decided: [bool; 2],
    pub violation: Option<Violation>,
}

impl World {
    /// Returns the initial state: all replicas are in sync, and the first node serves.
    pub fn initial(size: &Size, log: &Log, record: Record) -> Self {
        let node = Node { valid: true, consistent: true, ..Node::default() };
        let mut world = Self {
            log: record,
            nodes: std::array::from_fn(|at| if at < size.replicas { node } else { Node::default() }),
            in_flight: [None; 4],
            oracle: Oracle::default(),
            budget: size.budget,
            copy: None,
            stale: false,
            decided: [false; 2],
            violation: None,
        };
        let greet = (1..size.replicas as u8).map(|at| Action::Hello(0, at));
        for action in std::iter::once(Action::Promote(0)).chain(greet) {
            world = world.after(size, log, action).expect("nothing hinders it");
        }
        assert!(world.serves(0), "{world:#?}");
        world
    }

    pub fn role(&self, node: usize) -> Option<&Role> {
        self.nodes[node].role.as_ref()
    }

    pub fn serves(&self, node: usize) -> bool {
        self.role(node).is_some_and(|role| role.serves())
    }

    /// Returns whether the node has joined in its current boot and is not declared dead.
    pub fn has_joined(&self, node: usize) -> bool {
        self.log.boots[node] == self.nodes[node].boot && !self.log.dead.has(node)
    }

    /// Lists the candidate actions. Those that do not apply are rejected by [`Self::after`].
    pub fn actions(&self, size: &Size, actions: &mut Vec<Action>) {
        if self.violation.is_some() {
            return;
        }
        let remaining = self.budget;
        for at in 0..size.replicas {
            let (node, n) = (&self.nodes[at], at as u8);
            for block in 0..BLOCKS as u8 {
                let b = usize::from(block);
                actions.extend(node.data[b].map(|_| Action::Done(n, block)));
                actions.extend(node.copies[b].map(|_| Action::Copied(n, block)));
                actions.extend(node.late[b].map(|_| Action::Late(n, block)));
            }
            if let Some(role) = &node.role {
                actions.extend([Action::LearnOutcome(n), Action::ReadLog(n)]);
                actions.extend((remaining.writes > 0).then_some(Action::Write(n)));
                actions.extend((remaining.flushes > 0).then_some(Action::Flush(n)));
                actions.extend((remaining.delays > 0 && role.waits_for_log()).then_some(Action::AbandonProposal(n)));
                for other in (0..size.replicas as u8).filter(|other| *other != n) {
                    actions.extend([Action::Hello(n, other), Action::Timeout(n, other)]);
                    actions.extend((remaining.breaks > 0).then_some(Action::Break(n, other)));
                }
            }
            actions.extend([Action::Promote(n), Action::Join(n)]);
            actions.extend((remaining.takeovers > 0).then_some(Action::Takeover(n)));
            actions.extend((remaining.restarts > 0).then_some(Action::Restart(n)));
            if remaining.power > 0 {
                let unflushed: Set = (0..BLOCKS).filter(|b| node.cache[*b] != node.durable[*b]).collect();
                let subsets = (0..1 << BLOCKS).map(|bits| (0..BLOCKS).filter(|b| bits >> b & 1 == 1).collect::<Set>());
                let kept = subsets.filter(|kept| kept.without(unflushed).is_empty());
                actions.extend(kept.map(|kept| Action::Power(n, kept)));
            }
            actions.extend((remaining.moves > 0).then_some(Action::Prepare(n)));
            actions.extend((self.log.primary.is_none()).then_some(Action::Start(n)));
        }
        let flying = self.in_flight.iter().flatten().count() as u8;
        actions.extend((0..flying).map(Action::Commit));
        actions.extend((remaining.stops > 0).then_some(Action::Stop));
        if self.log.moving.is_some() || self.copy.is_some() {
            actions.extend([Action::Arrive, Action::Quiesce, Action::Handover, Action::Cancel, Action::Continue]);
            actions.extend((remaining.master_changes > 0).then_some(Action::NewMaster));
        }
    }

    /// Returns the state after an action, or `None` if the action is impossible or changes nothing.
    pub fn after(&self, size: &Size, log: &Log, action: Action) -> Option<Self> {
        let mut next = *self;
        next.apply_action(size, log, action)?;
        next.canonicalize(size, log);
        (next != *self).then_some(next)
    }

    fn apply_action(&mut self, size: &Size, log: &Log, action: Action) -> Option<()> {
        match action {
            Action::Write(n) => self.write(size, n.into())?,
            Action::Flush(n) => self.flush(size, n.into())?,
            Action::Done(n, block) => {
                let (at, b) = (usize::from(n), usize::from(block));
                let node = &mut self.nodes[at];
                node.cache[b] = node.data[b].take()?;
                node.window.add(b);
                self.answer(size, at, |step| step.on_ack(at, b));
            }
            Action::Copied(n, block) => {
                let (at, b) = (usize::from(n), usize::from(block));
                let node = &mut self.nodes[at];
                node.cache[b] = node.copies[b].take()?;
                self.answer(size, at, |step| step.on_copy_done(b));
            }
            Action::Late(n, block) => {
                let node = &mut self.nodes[usize::from(n)];
                node.cache[usize::from(block)] = node.late[usize::from(block)].take()?;
            }
            Action::Hello(n, other) => self.hello(size, n.into(), other.into())?,
            Action::Break(n, other) => {
                self.budget.breaks -= 1;
                (self.nodes[usize::from(other)].link == Some(n)).then(|| self.lose_link(size, other.into()))?;
            }
            Action::Timeout(n, other) => {
                self.step_primary(size, n.into(), |step| step.give_up(other.into()));
            }
            Action::Commit(which) => {
                let command = self.in_flight[usize::from(which)].take()?;
                // A refused command is no longer in flight either.
                let _ = self.commit(log, command);
            }
            Action::LearnOutcome(n) => {
                let record = self.log;
                self.step_primary(size, n.into(), |step| step.on_outcome(record));
            }
            Action::AbandonProposal(n) => {
                self.budget.delays -= 1;
                self.step_primary(size, n.into(), |step| step.abandon_proposal());
            }
            Action::ReadLog(n) => {
                let record = self.log;
                self.step_primary(size, n.into(), |step| step.read_log(record));
            }
            Action::Promote(n) => self.promote(size, n.into())?,
            Action::Takeover(to) => self.take_over(size, log, to.into())?,
            Action::Join(n) => {
                let at = usize::from(n);
                let may = !self.has_joined(at) && self.nodes[at].role.is_none();
                may.then_some(())?;
                self.commit(log, LogCommand::Join(n, self.nodes[at].boot))?;
            }
            Action::Restart(n) => {
                self.budget.restarts -= 1;
                self.stop_daemon(size, n.into());
            }
            Action::Power(n, kept) => {
                self.budget.power -= 1;
                self.lose_power(size, n.into(), kept);
            }
            Action::Stop => self.stop(log)?,
            Action::Start(n) => {
                self.has_joined(n.into()).then_some(())?;
                self.commit(log, LogCommand::Own(n))?;
            }
            Action::Prepare(to) => {
                self.budget.moves -= 1;
                self.commit(log, LogCommand::Prepare(to))?;
            }
            Action::Arrive => self.arrive()?,
            Action::Quiesce => self.quiesce()?,
            Action::Handover => {
                let source = usize::from(self.log.primary?);
                let ready = self.nodes[source].quiesced && self.copy == self.log.moving && self.copy.is_some();
                ready.then(|| self.propose_as_master(LogCommand::Handover(self.log.term)))??;
            }
            Action::Cancel => {
                self.log.moving?;
                self.propose_as_master(LogCommand::Cancel(self.log.term))?;
            }
            Action::NewMaster => {
                self.budget.master_changes -= 1;
                self.commit(log, LogCommand::NewMaster)?;
            }
            Action::Continue => self.continue_guest(size)?,
        }
        Some(())
    }

    /// Applies an event to a primary and lets it advance as far as it can.
    pub fn step_primary(&mut self, size: &Size, at: usize, event: impl FnOnce(&mut PrimaryStep<'_>)) {
        let Some(role) = self.nodes[at].role.take() else { return };
        let mut step = PrimaryStep::new(self, size, at, role);
        event(&mut step);
        if let Some(role) = step.finish() {
            self.nodes[at].role = Some(role);
        } else {
            self.end_role(at);
            // Its guest is stopped and gets no replies.
            self.nodes[at].asked = [0; BLOCKS];
            self.nodes[at].frozen = false;
        }
    }

    /// Delivers a replica's reply to the primary whose link it accepts.
    fn answer(&mut self, size: &Size, at: usize, event: impl FnOnce(&mut PrimaryStep<'_>)) {
        if let Some(primary) = self.nodes[at].link {
            self.step_primary(size, primary.into(), event);
        }
    }

    /// Breaks the link to a replica. Writes in flight may still land, but are not acknowledged.
    fn lose_link(&mut self, size: &Size, at: usize) {
        if let Some(primary) = self.nodes[at].link.take() {
            self.step_primary(size, primary.into(), |step| step.lose_link(at));
        }
    }

    /// Ends a node's primary role and closes its links.
    pub fn end_role(&mut self, at: usize) {
        self.nodes[at].role = None;
        for node in self.nodes.iter_mut().filter(|node| node.link == Some(at as u8)) {
            node.link = None;
        }
    }

    fn write(&mut self, size: &Size, at: usize) -> Option<()> {
        let number = size.budget.writes - self.budget.writes + 1;
        let block = size.blocks[usize::from(number) - 1];
        let node = &mut self.nodes[at];
        (node.role?.serves() && node.asked[block] == 0 && !node.frozen).then_some(())?;
        self.budget.writes -= 1;
        node.asked[block] = number;
        self.oracle.begin(node.role?.epoch, block, number);
        self.stale |= self.copy.is_some();
        self.step_primary(size, at, |_| ());
        Some(())
    }

    /// W7. All members flush at once, which loses no generality: one that flushes earlier only has more durable data.
    fn flush(&mut self, size: &Size, at: usize) -> Option<()> {
        self.budget.flushes -= 1;
        let mut done = false;
        self.step_primary(size, at, |step| done = step.flush_all());
        done.then(|| self.oracle.flush(self.role(at).map_or(0, |role| role.epoch)))
    }

    /// 5.1: a new link replaces the old one, whose writes have either completed or are never read.
    fn hello(&mut self, size: &Size, from: usize, to: usize) -> Option<()> {
        let role = *self.role(from)?;
        let node = &self.nodes[to];
        let refused = node.epoch > role.epoch || node.role.is_some_and(|other| other.epoch >= role.epoch);
        // A node that was declared dead can't become in sync before it rejoins, and the attempt would repeat forever.
        let is_futile = self.log.dead.has(to) && !role.must_ack.has(to);
        (!refused && !is_futile && role.wants_link(to)).then_some(())?;
        if self.nodes[to].role.is_some() {
            self.step_primary(size, to, |step| step.depose());
        }
        self.lose_link(size, to);
        let node = &mut self.nodes[to];
        if size.lacks(Rule::DrainAtHello) {
            node.late = node.data;
        }
        node.data = [None; BLOCKS];
        node.copies = [None; BLOCKS];
        node.clean = false;
        node.link = Some(from as u8);
        let before = std::mem::replace(&mut node.epoch, role.epoch);
        self.step_primary(size, from, |step| step.on_state(to, before));
        Some(())
    }

    /// 5.6, starting from a view of the Raft log obtained with a read barrier.
    fn promote(&mut self, size: &Size, at: usize) -> Option<()> {
        let may = self.log.primary == Some(at as u8) && self.has_joined(at) && !self.log.void;
        (may && self.nodes[at].role.is_none()).then_some(())?;
        self.lose_link(size, at);
        let record = self.log;
        let node = &mut self.nodes[at];
        let restarted = std::mem::replace(&mut node.epoch, record.epoch) == record.epoch;
        if !restarted {
            // A new run, whose guest has no requests yet.
            node.asked = [0; BLOCKS];
            node.quiesced = false;
        }
        node.data = [None; BLOCKS];
        node.copies = [None; BLOCKS];
        node.clean = false;
        node.link = Some(at as u8);
        node.role = Some(Role::begin(at, &record, restarted && !size.lacks(Rule::EmptyOutdate)));
        self.step_primary(size, at, |_| ());
        Some(())
    }

    fn stop_daemon(&mut self, size: &Size, at: usize) {
        self.end_role(at);
        self.lose_link(size, at);
        let node = &mut self.nodes[at];
        // The new daemon waits for the old one's I/O to complete.
        node.data = [None; BLOCKS];
        node.copies = [None; BLOCKS];
    }

    fn lose_power(&mut self, size: &Size, at: usize, kept: Set) {
        self.stop_daemon(size, at);
        let node = &mut self.nodes[at];
        for block in 0..BLOCKS {
            if !kept.has(block) {
                node.cache[block] = node.durable[block];
            }
        }
        node.durable = node.cache;
        if !node.clean {
            node.valid = false;
            node.window = Set::EMPTY;
        }
        node.boot += 1;
        node.relaxed = true;
        node.asked = [0; BLOCKS];
        node.frozen = false;
        node.quiesced = false;
        if self.copy == Some(at as u8) {
            self.copy = None;
        }
    }

    /// Admits a run on a node and exposes the disk's content to its guest (G3, I4).
    pub fn expose(&mut self, at: usize, epoch: u8) {
        let members = self.log.members;
        if self.log.primary != Some(at as u8) || self.log.epoch != epoch {
            // The node was replaced as primary before it started serving, and will find out.
            return;
        }
        let source = if members.has(at) { Some(at) } else { members.iter().next() };
        let Some(exposed) = source.map(|source| self.nodes[source]) else { return };
        let equal = members.iter().all(|member| {
            let node = &self.nodes[member];
            node.cache == exposed.cache && node.durable == exposed.cache
        });
        if !equal || !self.oracle.expose(epoch, &exposed, &self.nodes[at].asked) {
            self.violation = Some(Violation::ExposedIsStable);
        }
        for member in members.iter() {
            self.nodes[member].relaxed = false;
        }
        // After a handover, the guest resumes from the copied memory.
        if self.decided[0] && self.copy == Some(at as u8) {
            self.copy = None;
            if self.stale {
                self.violation = Some(Violation::HandoverOnce);
            }
        }
    }

    /// Acknowledges a write to a guest.
    pub fn acknowledge(&mut self, at: usize, epoch: u8, block: usize, value: Value) {
        self.nodes[at].asked[block] = 0;
        if !self.oracle.acknowledge(epoch, block, value) {
            self.violation = Some(Violation::OneWriterPerEpoch);
        }
    }

    /// Submits a command to the Raft log. It is lost if all slots are in use.
    pub fn submit(&mut self, command: LogCommand) {
        if let Some(free) = self.in_flight.iter_mut().find(|slot| slot.is_none()) {
            *free = Some(command);
        }
    }

    pub fn commit(&mut self, log: &Log, command: LogCommand) -> Option<()> {
        let super::log::Answer::Accepted(record) = log.apply(self.log, command) else { return None };
        self.log = record;
        self.decided[0] |= matches!(command, LogCommand::Handover(_));
        self.decided[1] |= matches!(command, LogCommand::Cancel(_));
        self.record_outcome(command, true);
        Some(())
    }

    /// Records a command's outcome for its proposer to learn.
    fn record_outcome(&mut self, command: LogCommand, accepted: bool) {
        if let LogCommand::Outdate(by, _) | LogCommand::InSync(by, ..) = command
            && let Some(role) = &mut self.nodes[usize::from(by.node)].role
        {
            role.decided(command, accepted);
        }
    }

    /// Merges states that differ only in ways that can no longer matter.
    fn canonicalize(&mut self, size: &Size, log: &Log) {
        // A rejection because of version, epoch or generation is permanent.
        for slot in 0..self.in_flight.len() {
            if let Some(command) = self.in_flight[slot]
                && matches!(log.apply(self.log, command), super::log::Answer::Late)
            {
                self.in_flight[slot] = None;
                self.record_outcome(command, false);
            }
        }
        self.in_flight.sort_unstable_by_key(|command| (command.is_none(), *command));
        for at in 0..size.replicas {
            // Remove a replaced primary that has nothing left to do.
            let idle = |role: &Role| role.epoch < self.log.epoch && role.has_no_writes() && self.budget.writes == 0;
            if self.nodes[at].role.as_ref().is_some_and(idle) && self.nodes[at].asked == [0; BLOCKS] {
                self.step_primary(size, at, |step| step.depose());
            }
            // The content of a replica that will be copied in full is irrelevant.
            let joins =
                |command: &LogCommand| matches!(command, LogCommand::InSync(_, who, _) if usize::from(*who) == at);
            let node = &mut self.nodes[at];
            let counts = self.log.members.has(at)
                || self.log.primary == Some(at as u8)
                || self.in_flight.iter().flatten().any(joins);
            if !counts && node.link.is_none() && node.role.is_none() {
                *node = Node { epoch: node.epoch, boot: node.boot, late: node.late, ..Node::default() };
            }
        }
        if self.budget.power == 0 {
            for node in &mut self.nodes {
                node.durable = node.cache;
            }
        }
    }
}
