//! Random fault injection.

use crate::cluster::node::{Role, Signal};
use crate::cluster::world::{Ev, World};

/// Injects a random fault and schedules the next one.
pub fn inject_fault(world: &mut World) {
    if !world.faults {
        return;
    }
    // Long runs have fewer faults, which may outlast the timeouts of jobs.
    let next = world.rng.range(50_000, world.plan.faults_ms * 125);
    // A session begins only in a cluster that has recovered.
    world.after(if world.plan.ft { 3 * next } else { next }, Ev::Fault);
    let node = world.rng.range(0, world.machines.len() as u64) as usize;
    inject_at(world, node);
}

/// Injects a random fault, which most often concerns this node.
pub fn inject_at(world: &mut World, node: usize) {
    let count = world.machines.len() as u64;
    let other = (node + world.rng.range(1, count) as usize) % world.machines.len();
    match world.rng.range(0, 100) {
        0..6 => kill(world, node, Role::Daemon),
        6..8 => kill(world, node, Role::Disks),
        8..10 => [Role::Daemon, Role::Disks].into_iter().for_each(|role| kill(world, node, role)),
        10..17 => kill(world, node, Role::Guard),
        17..29 => power_cycle(world, node),
        29..31 => {
            for node in 0..world.machines.len() {
                world.cut_power(node);
                let delay = world.rng.range(100_000, 2_000_000);
                world.after(delay, Ev::Boot(node));
            }
        }
        31..50 => isolate(world, node),
        50..64 => cut(world, node, other),
        64..71 => pause(world, node, &[Role::Daemon]),
        71..74 => pause(world, node, &[Role::Disks]),
        74..80 => pause(world, node, &[Role::Guard]),
        80..82 => pause(world, node, &[Role::Daemon, Role::Guard]),
        82..84 => pause(world, node, &Role::ALL),
        84..88 => isolate_leader_and_restart_others(world),
        88..92 => slow_log(world),
        _ => crash(world, node),
    }
}

pub fn power_cycle(world: &mut World, node: usize) {
    world.cut_power(node);
    let delay = world.rng.range(200_000, 5_000_000);
    world.after(delay, Ev::Boot(node));
}

fn kill(world: &mut World, node: usize, role: Role) {
    world.kill(node, role);
    let delay = world.rng.range(10_000, 600_000);
    world.after(delay, Ev::Start(node, role));
}

fn pause(world: &mut World, node: usize, roles: &[Role]) {
    let delay = match world.rng.chance(50) {
        true => world.rng.range(50_000, 900_000),
        false => world.rng.range(900_000, 6_000_000),
    };
    for role in roles {
        world.pause(node, *role);
        world.after(delay, Ev::Resume(node, *role));
    }
}

/// Starves a node of CPU time: its processes are paused most of the time.
pub fn starve(world: &mut World, node: usize) {
    let roles = Role::ALL;
    let is_paused = world.machines[node].daemon.as_ref().is_some_and(|daemon| daemon.paused);
    if !world.machines[node].starved || is_paused {
        roles.into_iter().for_each(|role| world.resume_process(node, role));
    } else {
        roles.into_iter().for_each(|role| world.pause(node, role));
    }
    if world.machines[node].starved {
        let duration = if is_paused { world.rng.range(2_000, 20_000) } else { world.rng.range(100_000, 700_000) };
        world.after(duration, Ev::Starve(node));
    }
}

/// Isolates the leader and restarts all other daemons, which lose their memory of that leader.
fn isolate_leader_and_restart_others(world: &mut World) {
    let leads = |node: &usize| world.raft.members[*node].leader.is_some();
    let Some(leader) = (0..world.machines.len()).find(leads) else { return };
    isolate(world, leader);
    for node in (0..world.machines.len()).filter(|node| *node != leader) {
        world.kill(node, Role::Daemon);
        let delay = world.rng.range(5_000, 100_000);
        world.after(delay, Ev::Start(node, Role::Daemon));
    }
}

/// Called just before a node is declared dead. Sometimes reconnects it at that moment, and may also cut the master off
/// from the acknowledgements of its entries.
pub fn on_lease_expiry(world: &mut World, master: usize, node: usize) {
    if !world.faults || !world.rng.chance(35) {
        return;
    }
    for other in (0..world.machines.len()).filter(|other| *other != node) {
        world.after(0, Ev::Heal(node, other));
        world.after(0, Ev::Heal(other, node));
    }
    world.after(1, Ev::Resume(node, Role::Guard));
    world.after(1, Ev::Resume(node, Role::Daemon));
    if world.rng.chance(70) {
        slow_log(world);
    }
    if world.rng.chance(50) {
        world.note(|| format!("master {master} is cut off just now"));
        for other in (0..world.machines.len()).filter(|other| *other != master) {
            let after = world.rng.range(3_000, 10_000);
            let duration = world.rng.range(200_000, 3_000_000);
            for (from, to) in [(other, master), (master, other)] {
                world.after(after, Ev::Cut(from, to));
                world.after(duration, Ev::Heal(from, to));
            }
        }
    }
}

/// Delays Raft log writes, while the voters keep responding.
fn slow_log(world: &mut World) {
    let longest = if world.rng.chance(85) { 1_500_000 } else { 15_000_000 };
    world.log_slow = world.now + world.rng.range(50_000, longest);
    world.note(|| format!("the Raft log is slow until {}", world.log_slow));
}

/// Kills a guest's process.
pub fn crash(world: &mut World, node: usize) {
    let runs: Vec<_> = world.machines[node].guests.keys().copied().collect();
    if let Some(run) = world.rng.pick(&runs).copied() {
        world.note(|| format!("node {node}: the hypervisor of run {run} crashes"));
        world.signal(node, [run], Signal::Kill);
    }
}

fn fault_duration(world: &mut World) -> u64 {
    match world.rng.chance(50) {
        true => world.rng.range(20_000, 1_200_000),
        false => world.rng.range(1_200_000, world.plan.faults_ms * 750),
    }
}

/// Isolates a node from all others, in one or both directions.
fn isolate(world: &mut World, node: usize) {
    let (duration, direction) = (fault_duration(world), world.rng.range(0, 5));
    world.note(|| format!("node {node} is cut off (way {direction})"));
    for other in (0..world.machines.len()).filter(|other| *other != node) {
        if direction != 3 {
            world.net.cut.insert((node, other));
            world.after(duration, Ev::Heal(node, other));
        }
        if direction != 4 {
            world.net.cut.insert((other, node));
            world.after(duration, Ev::Heal(other, node));
        }
    }
}

fn cut(world: &mut World, from: usize, to: usize) {
    let (duration, both) = (fault_duration(world), world.rng.chance(70));
    world.note(|| format!("cut from node {from} to node {to}, both ways: {both}"));
    for (from, to) in [(from, to), (to, from)].into_iter().take(1 + usize::from(both)) {
        world.net.cut.insert((from, to));
        world.after(duration, Ev::Heal(from, to));
    }
}
