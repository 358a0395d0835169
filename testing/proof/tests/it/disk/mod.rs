//! Exhaustive model check of the mirrored disk (protocol, sections 5 and 10).

mod action;
mod instance;
mod log;
mod oracle;
mod primary;
mod role;
mod set;
mod size;
mod world;

use stateright::{Model, Property};

use crate::explore::{MAX_STEPS, explore};
use action::Action;
use log::{Log, Record};
use size::{Budget, Rule, Size};
use world::World;

/// Situations that must be reachable, so that a check is not vacuous.
const FAILOVER: &str = "a later primary serves";
const HANDOVER: &str = "a migrated guest resumes at its destination";
const CANCEL: &str = "a guest whose migration was cancelled runs where it was";

struct Disk {
    size: Size,
    log: Log,
    first: Record,
}

impl Disk {
    fn new(size: Size) -> Self {
        let (log, first) = Log::new(size.replicas, size.lacks(Rule::CompareAndSet));
        Self { size, log, first }
    }
}

impl Model for Disk {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::initial(&self.size, &self.log, self.first)]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        world.actions(&self.size, actions);
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        world.after(&self.size, &self.log, action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("I1 one_writer_per_epoch", |_, world: &World| world.has_one_writer_per_epoch()),
            Property::always("I2 acked_write_survives", |_, world: &World| world.keeps_acked_writes()),
            Property::always("I3 must_ack_covers_in_sync", |_, world: &World| world.waits_for_in_sync()),
            Property::always("I4 exposed_is_stable", |_, world: &World| world.exposes_stable_content()),
            Property::always("I9 handover_once", |_, world: &World| world.hands_over_once()),
            Property::sometimes(FAILOVER, |disk: &Self, world: &World| world.serves_after(disk.first)),
            Property::sometimes(HANDOVER, |_, world: &World| world.resumed_on_destination()),
            Property::sometimes(CANCEL, |_, world: &World| world.resumed_on_source()),
        ]
    }
}

/// All writes go to one block.
const ONE_BLOCK: &[usize] = &[0; 4];
/// Writes alternate between two blocks.
const TWO_BLOCKS: &[usize] = &[0, 1, 0, 1];

fn size(replicas: usize, blocks: &'static [usize], budget: Budget) -> Size {
    Size { replicas, blocks, budget, zombies: 1, without: None }
}

/// Asserts that the state space is exhausted, no invariant is violated, and the given situations are reached.
fn holds(name: &str, size: Size, happens: &[&str]) {
    let found = explore(name, Disk::new(size), MAX_STEPS);
    assert!(found.violated.is_empty(), "{name}: {:#?}", found.violated);
    assert!(found.exhausted, "{name}: there are more states");
    for it in happens {
        assert!(found.reached.contains(it), "{name}: never {it}");
    }
}

#[test]
fn two_replicas_with_failover() {
    let budget = Budget { writes: 2, breaks: 1, restarts: 1, power: 1, takeovers: 1, ..Budget::default() };
    holds("failover", size(2, TWO_BLOCKS, budget), &[FAILOVER]);
}

#[test]
fn a_resync_with_late_proposals() {
    let budget = Budget { writes: 3, breaks: 1, restarts: 1, takeovers: 1, delays: 1, ..Budget::default() };
    holds("resync", size(2, TWO_BLOCKS, budget), &[FAILOVER]);
}

#[test]
fn a_loss_of_power_with_flushes() {
    let budget = Budget { writes: 2, flushes: 1, breaks: 1, restarts: 1, power: 1, takeovers: 1, ..Budget::default() };
    holds("power", size(2, ONE_BLOCK, budget), &[FAILOVER]);
}

#[test]
fn a_clean_stop_and_a_start_anywhere() {
    let budget = Budget { writes: 2, flushes: 1, breaks: 1, power: 1, stops: 1, ..Budget::default() };
    holds("stop", size(2, TWO_BLOCKS, budget), &[FAILOVER]);
}

#[test]
fn a_migration_that_may_be_cancelled() {
    let budget =
        Budget { writes: 2, breaks: 1, takeovers: 1, delays: 1, moves: 1, master_changes: 1, ..Budget::default() };
    holds("migration", size(2, ONE_BLOCK, budget), &[FAILOVER, HANDOVER, CANCEL]);
}

#[test]
fn a_migration_with_a_loss_of_power() {
    let budget =
        Budget { writes: 2, flushes: 1, power: 1, takeovers: 1, moves: 1, master_changes: 1, ..Budget::default() };
    holds("migration and power", size(2, ONE_BLOCK, budget), &[FAILOVER, HANDOVER, CANCEL]);
}

#[test]
fn three_replicas_with_two_failovers() {
    let budget = Budget { writes: 2, takeovers: 2, ..Budget::default() };
    holds("three, two failovers", size(3, ONE_BLOCK, budget), &[FAILOVER]);
}

#[test]
fn three_replicas_with_a_loss_of_power() {
    let budget = Budget { writes: 2, power: 1, takeovers: 1, ..Budget::default() };
    holds("three, power", size(3, ONE_BLOCK, budget), &[FAILOVER]);
}

#[test]
fn three_replicas_with_a_restart() {
    let budget = Budget { writes: 1, breaks: 1, restarts: 1, takeovers: 1, ..Budget::default() };
    holds("three, restart", size(3, ONE_BLOCK, budget), &[FAILOVER]);
}

/// Removing any one rule violates an invariant, which shows that these models are large enough to need it.
#[test]
fn every_rule_is_needed() {
    let failover = Budget { writes: 1, breaks: 1, takeovers: 1, ..Budget::default() };
    let restart = Budget { writes: 2, restarts: 1, ..failover };
    let power = Budget { power: 1, ..failover };
    let rules = [
        (Rule::OutdateBeforeAck, 2, failover),
        (Rule::CompareAndSet, 2, restart),
        (Rule::EmptyOutdate, 2, restart),
        (Rule::Reconcile, 2, restart),
        (Rule::CopiesInWindow, 3, Budget { writes: 1, restarts: 1, takeovers: 1, ..Budget::default() }),
        (Rule::MustAckBeforeInSync, 2, failover),
        (Rule::VersionGrewBeforeDrop, 2, failover),
        (Rule::DrainAtHello, 2, failover),
        (Rule::CopyLocks, 2, failover),
        (Rule::FlushBeforeInSync, 2, power),
        (Rule::FlushAtFinish, 2, Budget { flushes: 1, ..power }),
        (Rule::FlushAtPromotion, 2, power),
        (Rule::AskBeforeContinuing, 2, Budget { writes: 1, takeovers: 1, moves: 1, ..Budget::default() }),
    ];
    for (rule, replicas, budget) in rules {
        let size = Size { without: Some(rule), ..size(replicas, ONE_BLOCK, budget) };
        let found = explore(&format!("without {rule:?}"), Disk::new(size), MAX_STEPS);
        assert!(!found.violated.is_empty(), "nothing shows that {rule:?} is left out");
    }
}

/// The slower models.
mod long {
    use super::*;

    fn all_faults() -> Budget {
        Budget { writes: 2, flushes: 1, breaks: 1, restarts: 1, power: 1, takeovers: 1, ..Budget::default() }
    }

    #[test]
    fn two_replicas_with_all_faults() {
        holds("all faults", size(2, TWO_BLOCKS, all_faults()), &[FAILOVER]);
    }

    #[test]
    fn two_replicas_with_two_failovers() {
        holds("two failovers", size(2, ONE_BLOCK, Budget { takeovers: 2, delays: 1, ..all_faults() }), &[FAILOVER]);
    }

    #[test]
    fn three_replicas_with_a_broken_link() {
        let budget = Budget { writes: 2, breaks: 1, takeovers: 2, ..Budget::default() };
        holds("three, broken link", size(3, ONE_BLOCK, budget), &[FAILOVER]);
    }

    #[test]
    fn three_replicas_with_a_second_write() {
        let budget = Budget { flushes: 0, power: 0, ..all_faults() };
        holds("three, a second write", size(3, ONE_BLOCK, budget), &[FAILOVER]);
    }

    /// This model is too large to exhaust. The search is breadth first, so all short runs are covered.
    #[test]
    fn three_replicas_with_all_faults_up_to_the_step_limit() {
        let found = explore("three, all faults", Disk::new(size(3, ONE_BLOCK, all_faults())), MAX_STEPS);
        assert!(found.violated.is_empty(), "{:#?}", found.violated);
        assert!(found.reached.contains(&FAILOVER));
    }
}
