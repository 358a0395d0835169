//! Two servers with a direct link, and a witness that is only on the switch (protocol, 8.8).
//!
//! The simulated network has one path between two nodes, which is up while either real network is. [`Uplinks`] is the
//! production decision logic; [`play`] stands in for the master's probes and jobs around it.

use std::collections::BTreeSet;

use ha_rules::Mutant;
use ha_rules::uplink::{Probes, Uplinks};
use model::{Command, HaSettings};
use serde_json::json;

use super::Plan;
use super::members::{disk_named, index, node_id};
use super::scenarios::{SECOND, isolate, plan, start, submit, try_pass, try_until};
use super::world::World;
use crate::net::Network as _;
use crate::testing::seed;

const WITNESS: usize = 2;

/// A duration in seconds, and the nodes that have no link to the switch during it.
type Phase<'a> = (u64, &'a [usize]);

/// The result of the phases.
#[derive(Debug, PartialEq)]
struct Outcome {
    migrations: u64,
    /// The node with the master IP at the end.
    master: Option<usize>,
    /// The gateway node at the end.
    gateway: Option<usize>,
    /// Whether a guest was rebooted or a server lost its lease.
    disturbed: bool,
}

/// Runs the phases. `uses_direct_link` says whether Raft and leases also use the direct link (N1).
fn play(phases: &[Phase<'_>], uses_direct_link: bool, mutant: Option<Mutant>) -> Outcome {
    let world = &mut start(Plan { settings: HaSettings::default(), ..plan(seed(), 3) });
    let (mut uplinks, mut disturbed) = (Uplinks::default().with(mutant), false);
    for unplugged in phases.iter().flat_map(|(seconds, unplugged)| (0..*seconds).map(move |_| *unplugged)) {
        let on_switch =
            |one: usize, other: usize| one != other && !unplugged.contains(&one) && !unplugged.contains(&other);
        for (from, to) in [(0, 1), (1, 0), (0, WITNESS), (WITNESS, 0), (1, WITNESS), (WITNESS, 1)] {
            if !(on_switch(from, to) || uses_direct_link && from != WITNESS && to != WITNESS) {
                world.net.cut.insert((from, to));
            } else if world.net.cut.contains(&(from, to)) {
                world.heal_cut(from, to);
            }
        }
        try_pass(world, SECOND).unwrap();
        disturbed |= !world.has_lease(0) || !world.has_lease(1);
        let reached = |from| (0..3).filter(|to| on_switch(from, *to)).map(node_id).collect::<BTreeSet<_>>();
        step(world, &mut uplinks, &(0..2).map(|server| (node_id(server), reached(server))).collect(), mutant);
    }
    let master = (0..2).find(|node| world.machines[*node].has_master_ip);
    let gateway = world.raft.state.gateway_node().map(index);
    Outcome { migrations: world.tally.migrations, master, gateway, disturbed: disturbed || world.tally.takeovers > 0 }
}

fn step(world: &mut World, uplinks: &mut Uplinks, probes: &Probes, mutant: Option<Mutant>) {
    let moves = uplinks.step(std::time::Duration::from_micros(world.now), probes, &world.raft.state);
    for (instance, _) in moves.instances {
        submit(world, disk_named(instance), json!({"OP_ID": "OP_INSTANCE_MIGRATE"}));
    }
    if let Some(to) = moves.gateway.filter(|_| mutant != Some(Mutant::GatewayStaysWithoutUplink)) {
        super::operator::submit(world, Command::MoveGateway { to });
    }
    if let Some(next) = moves.master {
        // The jobs are committed first.
        try_pass(world, SECOND / 4).unwrap();
        world.campaign(index(next), true);
    }
}

const UNDISTURBED: Outcome = Outcome { migrations: 0, master: Some(0), gateway: Some(0), disturbed: false };

#[test]
fn the_switch_goes_away_and_no_guest_is_paused() {
    let phases = [(40, &[0, 1, WITNESS][..]), (15, &[])];
    assert_eq!(play(&phases, true, None), UNDISTURBED);
    assert!(play(&phases, false, None).disturbed, "nothing shows that the direct link is not used");
}

#[test]
fn the_guest_and_the_master_role_leave_a_server_without_an_uplink() {
    assert_eq!(
        play(&[(25, &[0])], true, None),
        Outcome { migrations: 1, master: Some(1), gateway: Some(1), disturbed: false }
    );
    assert_eq!(play(&[(25, &[1])], true, None), Outcome { migrations: 1, ..UNDISTURBED });
}

#[test]
fn the_gateway_leaves_a_server_without_an_uplink_and_returns_only_if_it_has_to() {
    let phases = [(25, &[0][..]), (25, &[]), (25, &[1])];
    assert_eq!(play(&phases[..2], true, None).gateway, Some(1));
    assert_eq!(play(&phases[..2], true, Some(Mutant::GatewayStaysWithoutUplink)).gateway, Some(0));
    assert_eq!(play(&phases, true, None).gateway, Some(0));
}

#[test]
fn the_gateway_moves_once_its_node_has_no_lease_and_stays_when_that_returns() {
    let world = &mut start(plan(seed(), 3));
    let gateway = |world: &World| world.raft.state.gateway_node().map(index);
    assert_eq!(gateway(world), Some(0));
    isolate(world, 0);
    try_until(world, |world| gateway(world) == Some(1)).unwrap();
    assert!(!world.has_lease(0));
    world.heal();
    try_until(world, |world| world.health_problem().is_none()).unwrap();
    assert_eq!(gateway(world), Some(1));
}

#[test]
fn nothing_moves_while_the_ports_of_a_switch_come_back_one_by_one() {
    let phases = [(15, &[0, 1, WITNESS][..]), (6, &[0]), (15, &[])];
    assert_eq!(play(&phases, true, None), UNDISTURBED);
    assert_eq!(play(&phases, true, Some(Mutant::UplinkMovesAtOnce)).migrations, 1);
}
