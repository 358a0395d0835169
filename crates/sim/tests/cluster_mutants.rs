//! The simulation finds what it is there to find: each rule that is left out leads to a violation within a few seeds.
//!
//! Four mutants are not here. Two need messages that are late in just the right way, and are found by the exhaustive model (`proof`).
//! Behind the others stands something else: a guest that goes on without being asked for is one that its agent ends before the
//! node begins another life (the guard is the last defence, and has its table in `ha`), and a sentence without proof costs
//! availability alone.

use ha::Mutant;
use sim::cluster::{Flaw, Plan, run};

/// How many seeds are tried.
const SEEDS: u64 = 300;

/// `from`: a seed that is known to show it, so that a run is short. It has to be that invariant which sees it.
fn must_catch(invariant: &str, from: u64, spoil: impl Fn(Plan) -> Plan) {
    let shows = |seed| run(spoil(Plan::new(seed))).is_err_and(|why| why.contains(&format!(" {invariant}: ")));
    assert!((from..from + SEEDS).any(shows), "it was not found by {SEEDS} seeds");
}

macro_rules! mutants {
    ($($name:ident: $field:ident = $fault:expr, $invariant:ident, $from:expr;)*) => {
        $(#[test]
        fn $name() {
            must_catch(stringify!($invariant), $from, |plan| Plan { $field: Some($fault), ..plan });
        })*
    };
}

mutants! {
    a_voter_that_confirms_any_term: mutant = Mutant::ConfirmsAnyTerm, I6, 1397;
    a_voter_that_forgets: mutant = Mutant::VoterForgets, I6, 37;
    a_grant_without_a_round: mutant = Mutant::GrantWithoutRound, I6, 1;
    a_grant_before_office: mutant = Mutant::GrantBeforeOffice, I6, 45;
    a_master_that_does_not_fence: mutant = Mutant::NoFenceWait, I6, 17;
    a_grant_to_the_condemned: mutant = Mutant::GrantToCondemned, I6, 1;
    a_guest_that_goes_on_after_a_while: mutant = Mutant::ContinuedOnTimeout, I7, 71;
    a_run_that_slips_in: mutant = Mutant::RunSlipsIn, I7, 567;
    a_node_that_is_armed_before_it_knows: flaw = Flaw::ArmedBeforeItKnows, I8, 55;
    a_reset_that_is_ordered_twice: flaw = Flaw::AnyOrderRepeated, I14, 2;
}

/// Here the mutant only changes the course of the run; what it came upon was a fault of the real code.
#[test]
fn a_promotion_goes_on_when_its_source_is_declared_dead() {
    run(Plan { mutant: Some(Mutant::RunSlipsIn), ..Plan::new(385) }).unwrap();
}
