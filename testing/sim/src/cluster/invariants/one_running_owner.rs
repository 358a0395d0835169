//! I7: an instance on a node that can be declared dead by its lease has at most one running guest. A guest counts while
//! its node has a lease, or while a process there is able to enforce it: a guard that knows the run, or a daemon that
//! has missed its guard for long enough. A guest that runs beyond that has no disk (I1).

use crate::cluster::world::World;

/// The maximum delay of a signal, and the time that a new process needs to catch up, in microseconds.
const ENFORCEMENT_MARGIN: u64 = 150_000;

pub fn check(world: &World) -> Option<String> {
    // Fast path: this runs after every step, and usually no instance has two running guests.
    let (mut once, mut twice) = (0_u64, 0);
    for machine in &world.machines {
        for guest in machine.guests.values() {
            let bit = u64::from(guest.runs()) << guest.disk;
            twice |= once & bit;
            once |= bit;
        }
    }
    for disk in (0..world.plan.disks).filter(|disk| twice >> disk & 1 == 1) {
        let mut counted = (0..world.machines.len()).flat_map(|node| {
            let machine = &world.machines[node];
            let guests =
                machine.guests.iter().filter(move |(_, guest)| guest.disk == disk && guest.runs() && !machine.frozen);
            guests.filter(move |(run, _)| counts(world, node, **run)).map(move |(run, _)| (node, *run))
        });
        if let (Some((one, first)), Some((other, second))) = (counted.next(), counted.next()) {
            return Some(format!(
                "I7: vm{} runs twice: run {first} on node {one}, run {second} on node {other}",
                disk + 1
            ));
        }
    }
    None
}

fn counts(world: &World, node: usize, run: model::RunId) -> bool {
    let machine = &world.machines[node];
    let clock = machine.clock.read_at(world.now);
    let guard = machine.guard.as_ref().map(|process| &process.inner);
    let leased = guard.is_some_and(|it| it.guard.holds(clock));
    let (guarded, since) = machine.guarded;
    let knows = machine.guard_record.runs.contains_key(&run);
    let stops = guarded && knows && world.now > since + ENFORCEMENT_MARGIN;
    let silence = world.times.guard_silence.as_micros() as u64 + 2 * ENFORCEMENT_MARGIN;
    let (served, from) = machine.served;
    let watched = !guarded && world.now > since + silence && served && world.now > from + silence;
    leased || stops || watched
}
