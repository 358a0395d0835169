//! Mutation tests for the simulator: removing a rule must violate the invariant that the rule protects.
//!
//! Four mutants are not tested here. Two need precisely timed late messages, and are found by the exhaustive model
//! (`proof`). The other two are masked. A guest that resumes without being asked is killed by its agent before the node
//! starts a new generation; the guard is only the last line of defence, and has its own unit tests. A lease expiry
//! without proof costs only availability.

use ha_rules::Mutant;

use super::members::node_id;
use super::node::{Input, Local, Role};
use super::scenarios::{SECOND, isolate, plan, start, takeover_from_an_isolated_node, try_pass, try_until};
use super::world::World;
use super::{Flaw, Plan, run};
use crate::testing::must_find;

fn violation<T>(invariant: &str, result: Result<T, String>) -> Option<String> {
    result.err().filter(|why| why.contains(&format!(" {invariant}: ")))
}

/// Checks that random faults find the mutant. The rarest takes about 50 seeds.
fn by_chance(invariant: &str, mutate: impl Fn(Plan) -> Plan) {
    must_find(2_000, |seed| violation(invariant, run(mutate(Plan::new(seed)))));
}

/// Checks that a script for two nodes and a witness finds the mutant, and passes without it. Delays are random, so it
/// may take a few seeds.
fn by_script(invariant: &str, mutant: Mutant, script: fn(&mut World) -> Result<(), String>) {
    must_find(100, |seed| {
        assert_eq!(script(&mut start(plan(seed, 3))), Ok(()), "without the mutant");
        violation(invariant, script(&mut start(Plan { mutant: Some(mutant), ..plan(seed, 3) })))
    });
}

fn until_declared_dead(world: &mut World, node: usize) -> Result<(), String> {
    try_until(world, |world| world.deaths.iter().any(|(_, dead)| *dead == node))
}

#[test]
fn a_guest_that_resumes_on_a_timeout() {
    by_script("I7", Mutant::ContinuedOnTimeout, takeover_from_an_isolated_node);
}

/// A guard that starts on an isolated node registers a run without ever having had a lease that could expire.
#[test]
fn a_run_that_slips_in() {
    by_script("I7", Mutant::RunSlipsIn, |world| {
        isolate(world, 1);
        world.kill(1, Role::Guard);
        world.start(1, Role::Guard);
        takeover_from_an_isolated_node(world)
    });
}

/// The old master's daemon resumes while its node's death is pending in the Raft log, and asks the witness to confirm
/// its term.
#[test]
fn a_voter_that_confirms_any_term() {
    by_script("I6", Mutant::ConfirmsAnyTerm, |world| {
        let paused = world.now;
        world.pause(0, Role::Daemon);
        // It must hear from its guard first when it resumes, or it would replace it.
        world.deliver(0, Role::Daemon, None, Input::Local(Local::Guard));
        world.net.cut.extend([(0, 1), (1, 0)]);
        try_until(world, |world| world.raft.state.master_term.is_some_and(|it| it.node == node_id(1)))?;
        world.log_slow = paused + 5 * SECOND / 2;
        try_until(world, |world| world.now >= paused + 11 * SECOND / 5)?;
        world.resume_process(0, Role::Daemon);
        until_declared_dead(world, 0)
    });
}

/// The node is reconnected while its death is pending in the Raft log.
#[test]
fn a_grant_after_the_lease_expiry() {
    by_script("I6", Mutant::GrantAfterExpiry, |world| {
        isolate(world, 1);
        world.log_slow = world.now + 3 * SECOND;
        try_pass(world, 2 * SECOND)?;
        world.net.cut.clear();
        until_declared_dead(world, 1)
    });
}

macro_rules! by_chance {
    ($($name:ident: $field:ident = $fault:expr, $invariant:ident;)*) => {
        $(#[test]
        fn $name() {
            by_chance(stringify!($invariant), |plan| Plan { $field: Some($fault), ..plan });
        })*
    };
}

by_chance! {
    a_voter_that_forgets: mutant = Mutant::VoterForgets, I6;
    a_grant_without_a_round: mutant = Mutant::GrantWithoutRound, I6;
    a_grant_before_the_master_term: mutant = Mutant::GrantBeforeTerm, I6;
    a_master_without_a_term_barrier: mutant = Mutant::NoTermBarrier, I6;
    a_node_that_is_armed_before_it_knows: flaw = Flaw::ArmedBeforeItKnows, I8;
    a_reset_that_is_sent_twice: flaw = Flaw::AnyRpcRepeated, I14;
}
