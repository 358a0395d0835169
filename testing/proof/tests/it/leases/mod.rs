//! Exhaustive model check of leases (protocol, section 8).

mod world;

use ha_rules::Mutant;
use stateright::{Model, Property};

use crate::explore::{MAX_STEPS, explore};
use world::{Action, Size, World};

/// Must be reachable, or I6 would hold vacuously.
const DECLARED_DEAD: &str = "a node is declared dead";

struct Leases(Size);

impl Model for Leases {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::initial(&self.0)]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        world.actions(&self.0, actions);
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        Some(world.after(&self.0, action)).filter(|next| next != world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("I6 dead_means_lapsed", |_, world: &World| world.dead_means_lapsed()),
            Property::sometimes(DECLARED_DEAD, |_, world: &World| world.dead),
        ]
    }
}

/// Returns a model with an election at any time, and this many ticks and lost requests to voters. The node under test
/// may vote for either master.
const fn election(ticks: u8, lost: u8) -> Size {
    Size { subject: 2, lease: 2, ticks, late: 0, restarts: 0, election: true, lost, without: None }
}

/// One master, with every message possibly one tick late.
const LATE: Size = Size { late: 1, election: false, ..election(2, 2) };

/// Asserts that the state space is exhausted, that a node is declared dead in some states, and that it has no lease in
/// any of them.
fn holds(name: &str, size: Size) {
    let found = explore(name, Leases(size), MAX_STEPS);
    assert!(found.violated.is_empty(), "{name}: {:#?}", found.violated);
    assert!(found.exhausted, "{name}: there are more states");
    assert_eq!(found.reached, [DECLARED_DEAD], "{name}");
}

#[test]
fn an_election_at_any_time() {
    holds("election", election(3, 0));
}

#[test]
fn an_election_with_a_lost_request() {
    holds("election, lost request", election(2, 1));
}

#[test]
fn an_old_master_that_is_declared_dead() {
    holds("old master", Size { subject: 0, ..election(3, 0) });
}

#[test]
fn a_voter_that_is_restarted() {
    holds("restart", Size { restarts: 1, ..election(2, 0) });
}

#[test]
fn messages_that_are_late() {
    holds("late", LATE);
}

/// Removing any one rule lets a node be declared dead while it has a lease, which shows that these models are large
/// enough to need it. [`Mutant::ExpiryUnproved`] is the exception: that rule spares nodes that a master can't hear,
/// and I6 holds without it.
#[test]
fn every_rule_is_needed() {
    let rules = [
        (Mutant::ConfirmsAnyTerm, election(3, 0)),
        (Mutant::VoterForgets, Size { restarts: 1, ..election(2, 0) }),
        (Mutant::GrantWithoutRound, election(3, 0)),
        (Mutant::JoinsRoundInFlight, LATE),
        (Mutant::GrantBeforeTerm, election(3, 0)),
        (Mutant::NoTermBarrier, election(3, 0)),
        (Mutant::GrantAfterExpiry, election(3, 0)),
        (Mutant::RenewedByAnswering, LATE),
    ];
    for (rule, size) in rules {
        let found = explore(&format!("without {rule:?}"), Leases(Size { without: Some(rule), ..size }), MAX_STEPS);
        assert!(!found.violated.is_empty(), "nothing shows that {rule:?} is left out");
    }
}

#[test]
fn safety_does_not_depend_on_the_proof_of_the_network() {
    holds("without ExpiryUnproved", Size { without: Some(Mutant::ExpiryUnproved), ..election(3, 0) });
}

/// Models with about a million states.
mod long {
    use super::*;

    #[test]
    fn an_election_with_a_lost_request_and_three_ticks() {
        holds("election, lost request, three ticks", election(3, 1));
    }

    #[test]
    fn an_election_with_two_lost_requests() {
        holds("election, two lost requests", election(2, 2));
    }

    #[test]
    fn an_election_with_late_messages() {
        holds("election, late", Size { late: 1, ..election(2, 0) });
    }
}
