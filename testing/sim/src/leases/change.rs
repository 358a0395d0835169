//! Changes the lease duration while a node is partitioned (protocol, L12).

use std::time::Duration;

use ha_rules::{Times, grants};
use model::{ClusterChange, State, Timestamp};

use crate::leases::world::{Command, World};

/// A part of rule L12 that is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A longer lease is granted as soon as it is proposed.
    GrantsBeforeCommit,
    /// After shortening the lease, the same master waits only for the new duration.
    WaitsNewTime,
    /// Only the master that shortened the lease waits for the old duration.
    NewMasterForgets,
    /// The second entry is proposed immediately after the first.
    EndsOldLeaseAtOnce,
}

/// The lease in the replicated state, and the faults of a scenario.
pub struct Change {
    /// Only its lease is used, and the production `apply` changes it.
    state: State,
    /// The master that committed the latest change.
    by: Option<usize>,
    mutant: Option<Mutant>,
    /// The node whose messages are dropped in both directions.
    pub cut: Option<usize>,
    /// Whether no entry is committed, as when the voters' disks hang. Lease rounds are still confirmed.
    pub stalled: bool,
    /// How often a node was declared dead while its guard still held a lease (I6).
    pub violations: u64,
}

impl Change {
    pub fn new(lease_ms: u32) -> Self {
        let mut state = State { cluster: Some(crate::records::cluster()), ..State::default() };
        state.cluster.iter_mut().for_each(|cluster| cluster.lease_ms = lease_ms);
        state.master_term = Some(model::MasterTerm { node: model::NodeId(1), term: 1 });
        Self { state, by: None, mutant: None, cut: None, stalled: false, violations: 0 }
    }

    fn apply(&mut self, command: model::Command) {
        let (incarnation, commands) = (self.state.incarnation, vec![command]);
        // A late second entry is rejected and changes nothing.
        drop(self.state.apply(&model::Proposal { incarnation, master_term: Some(1), at: Timestamp(0), commands }));
    }
}

impl World {
    /// Applies a new lease duration that the leader `by` has committed.
    pub fn set_lease(&mut self, by: usize, lease_ms: u32) {
        let change = ClusterChange { lease_ms: Some(lease_ms), ..ClusterChange::default() };
        self.change.apply(model::Command::ModifyCluster(change));
        self.change.by = Some(by);
        self.apply_lease_times(by);
        if let (Some(Mutant::EndsOldLeaseAtOnce), Some(old)) = (self.change.mutant, self.change.state.old_lease) {
            self.propose(by, Command::EndOldLease(old.change));
        }
    }

    /// Applies the second entry, which the leader `by` has committed.
    pub fn end_old_lease(&mut self, by: usize, change: u64) {
        let before = self.change.state.old_lease;
        self.change.apply(model::Command::EndOldLease { change });
        if self.change.state.old_lease != before {
            self.apply_lease_times(by);
        }
    }

    /// Passes the lease in the applied state to a master's lease server.
    pub fn apply_lease_times(&mut self, master: usize) {
        let Change { state, by, mutant, .. } = &self.change;
        let (mut times, change) = (Times::of(state), state.old_lease.map(|old| old.change));
        let forgets = if *by == Some(master) { Mutant::WaitsNewTime } else { Mutant::NewMasterForgets };
        if *mutant == Some(forgets) {
            times.old_lease = Duration::ZERO;
        }
        self.leases_step(master, grants::Event::Lease { times, change });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leases::world::WITNESS;
    use crate::leases::{Cpu, Plan};

    const SECOND: u64 = 1_000_000;
    const SHORT: u32 = 1300;
    const LONG: u32 = 10_000;

    /// Returns a cluster that has a master, and that master.
    fn running(seed: u64, lease_ms: u32, mutant: Option<Mutant>) -> (World, usize) {
        let mut world = World::new(Plan { seed, micros: 0, loss: 0, cpu: Cpu::Free, lease_ms, deaths: false });
        world.change.mutant = mutant;
        world.run_for(15 * SECOND);
        let master = (0..WITNESS).find(|node| world.nodes[*node].master_term.is_some()).unwrap();
        (world, master)
    }

    fn modify(world: &mut World, master: usize, lease_ms: u32) {
        world.propose(master, Command::SetLease(lease_ms));
        if world.change.mutant == Some(Mutant::GrantsBeforeCommit) {
            let times = Times::for_lease(Duration::from_millis(lease_ms.into()));
            world.leases_step(master, grants::Event::Lease { times, change: None });
        }
    }

    /// Partitions a node and returns the milliseconds until it is declared dead.
    fn cut_until_dead(world: &mut World, node: usize) -> u64 {
        let since = world.now;
        world.change.cut = Some(node);
        while !world.nodes[node].dead {
            assert!(world.now < since + 30 * SECOND, "it is never declared dead");
            world.run_for(10_000);
        }
        (world.now - since) / 1000
    }

    /// Shortens the lease, then partitions a node that still holds a long one: the master or the other server.
    fn shortened_then_cut(seed: u64, cuts_master: bool, mutant: Option<Mutant>) -> u64 {
        let (mut world, master) = running(seed, LONG, mutant);
        modify(&mut world, master, SHORT);
        world.run_for(SECOND / 5);
        assert_eq!(world.change.state.lease_ms(), SHORT);
        cut_until_dead(&mut world, if cuts_master { master } else { 1 - master });
        world.change.violations
    }

    /// Proposes a longer lease, and partitions the master before or after the commit.
    fn lengthened_then_cut(seed: u64, is_committed: bool, mutant: Option<Mutant>) -> u64 {
        let (mut world, master) = running(seed, SHORT, mutant);
        world.change.stalled = !is_committed;
        modify(&mut world, master, LONG);
        world.run_for(SECOND);
        world.change.cut = Some(master);
        world.run_for(SECOND / 10);
        world.change.stalled = false;
        cut_until_dead(&mut world, master);
        assert_eq!(world.change.state.lease_ms(), if is_committed { LONG } else { SHORT });
        world.change.violations
    }

    #[test]
    fn no_node_is_declared_dead_with_a_lease_of_either_length() {
        for (seed, variant) in (0..10).flat_map(|seed| [(seed, false), (seed, true)]) {
            assert_eq!(shortened_then_cut(seed, variant, None), 0, "seed {seed}, {variant}");
            assert_eq!(lengthened_then_cut(seed, variant, None), 0, "seed {seed}, {variant}");
        }
    }

    #[test]
    fn each_part_of_the_rule_is_needed() {
        assert_eq!(lengthened_then_cut(1, false, Some(Mutant::GrantsBeforeCommit)), 1);
        assert_eq!(shortened_then_cut(1, false, Some(Mutant::WaitsNewTime)), 1);
        assert_eq!(shortened_then_cut(1, true, Some(Mutant::NewMasterForgets)), 1);
        assert_eq!(shortened_then_cut(1, false, Some(Mutant::EndsOldLeaseAtOnce)), 1);
    }

    #[test]
    fn a_change_pauses_no_guest_and_takeovers_follow_it() {
        for (from, to) in [(LONG, SHORT), (SHORT, LONG)] {
            let (mut world, master) = running(1, from, None);
            modify(&mut world, master, to);
            world.run_for(12 * SECOND);
            assert_eq!((world.change.state.old_lease, world.tally.pauses, world.tally.deaths), (None, 0, 0));
            let took = cut_until_dead(&mut world, 1 - master);
            assert!((u64::from(to) * 3 / 4..u64::from(to) + 300).contains(&took), "{from} to {to}: {took} ms");
        }
    }
}
