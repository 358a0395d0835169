//! Placement rules and start order at a takeover and a cold start (protocol, T8 and T9).

use ha_rules::Mutant;
use model::rules::{Affinity, PlacementChange, Rule};
use model::{Command, InstanceChange};
use serde_json::json;

use super::members::instance_id;
use super::scenarios::{SECOND, plan, runs_on, start, submit, try_pass, try_until};
use super::world::World;
use super::{Plan, operator};
use crate::testing::seed;

const DELAY_S: u64 = 5;
const TIMEOUT_S: u64 = 30;

/// Returns two servers with one instance each, which should stay apart. vm1 starts after vm2.
fn cluster(mutant: Option<Mutant>) -> World {
    let mut world = start(Plan { mutant, settings: Default::default(), ..plan(seed(), 3) });
    for (disk, tag) in ["web", "db"].into_iter().enumerate() {
        let change = Box::new(InstanceChange { add_tags: [tag.into(), "all".into()].into(), ..Default::default() });
        operator::submit(&mut world, Command::ModifyInstance { instance: instance_id(disk), change });
    }
    let ordered = Rule { affinity: None, after: ["db".into()].into(), delay_s: DELAY_S, timeout_s: TIMEOUT_S };
    for (tag, rule) in [("web", ordered), ("all", Rule { affinity: Some(Affinity::Apart), ..Rule::default() })] {
        operator::submit(&mut world, Command::Placement(PlacementChange::SetRule(tag.into(), rule)));
    }
    try_pass(&mut world, SECOND).unwrap();
    assert_eq!(world.raft.state.placement.rules.len(), 2);
    world
}

/// Returns after how many whole seconds an instance runs, if within a minute.
fn seconds_until_running(world: &mut World, disk: usize) -> Option<u64> {
    let (since, runs) = (world.now, |world: &World| runs_on(world, 0, disk) || runs_on(world, 1, disk));
    try_until(world, |world| runs(world) || world.now > since + 60 * SECOND).unwrap();
    runs(world).then_some((world.now - since) / SECOND)
}

/// Checks that after `fault` vm1 starts the delay after vm2, and too early if the order is ignored.
fn assert_ordered(fault: impl Fn(&mut World)) {
    for (mutant, expected) in [(None, DELAY_S..DELAY_S + 4), (Some(Mutant::StartsInAnyOrder), 0..1)] {
        let world = &mut cluster(mutant);
        fault(world);
        seconds_until_running(world, 1).unwrap();
        let gap = seconds_until_running(world, 0).unwrap();
        assert!(expected.contains(&gap), "{gap} s with {mutant:?}");
    }
}

/// Switches all nodes off, and starts all but vm2's.
fn cold_start(world: &mut World) {
    (0..3).for_each(|node| world.cut_power(node));
    [0, 2].into_iter().for_each(|node| world.boot(node));
}

#[test]
fn a_takeover_breaks_a_rule_and_does_not_wait_for_what_runs() {
    for mutant in [None, Some(Mutant::RulesNeverYield)] {
        let world = &mut cluster(mutant);
        world.cut_power(0);
        assert_eq!(seconds_until_running(world, 0).map(|it| it < DELAY_S), mutant.is_none().then_some(true));
    }
}

#[test]
fn a_takeover_keeps_the_start_order() {
    assert_ordered(|world| {
        submit(world, 1, json!({"OP_ID": "OP_INSTANCE_MIGRATE"}));
        try_until(world, |world| runs_on(world, 0, 1)).unwrap();
        try_pass(world, 5 * SECOND).unwrap();
        world.cut_power(0);
    });
}

#[test]
fn a_cold_start_keeps_the_order_although_a_node_is_late() {
    for is_planned in [false, true] {
        assert_ordered(|world| {
            if is_planned {
                submit(world, 0, json!({"OP_ID": "OP_CLUSTER_SHUTDOWN"}));
                try_until(world, |world| world.raft.state.instances.values().all(|it| it.owner.is_none())).unwrap();
            }
            cold_start(world);
            try_pass(world, 15 * SECOND).unwrap();
            world.boot(1);
        });
    }
}

#[test]
fn a_dependency_that_cannot_start_is_awaited_only_until_the_timeout() {
    for mutant in [None, Some(Mutant::WaitsForEver)] {
        let world = &mut cluster(mutant);
        cold_start(world);
        let waited = seconds_until_running(world, 0);
        assert!(!runs_on(world, 0, 1));
        assert_eq!(waited.map(|it| it >= DELAY_S + TIMEOUT_S), mutant.is_none().then_some(true), "{waited:?}");
    }
}
