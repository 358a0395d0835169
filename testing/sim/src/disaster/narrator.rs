//! Describes the changes in a run in plain text.

use std::collections::BTreeMap;

use crate::cluster::disk::mirror_in;
use crate::cluster::members::{index, node_id};
use crate::cluster::world::World;

/// The state of a guest's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    Paused,
}

/// The state that was last reported.
#[derive(Default)]
pub struct Narrator {
    up: Vec<bool>,
    daemons: Vec<bool>,
    /// The number of reported deaths.
    deaths: usize,
    generations: BTreeMap<usize, u64>,
    master: Option<usize>,
    /// The guests, by instance and node.
    guests: BTreeMap<(usize, usize), Phase>,
    /// The in-sync sets, by instance.
    members: BTreeMap<usize, Vec<usize>>,
}

impl Narrator {
    /// Returns the changes since the last call.
    pub fn changes(&mut self, world: &World) -> Vec<String> {
        let mut lines = Vec::new();
        self.nodes(world, &mut lines);
        self.guests(world, &mut lines);
        self.disks(world, &mut lines);
        lines
    }

    fn nodes(&mut self, world: &World, lines: &mut Vec<String>) {
        let name = |node| super::name(world.plan.kinds, node);
        for (_, node) in &world.deaths[self.deaths..] {
            lines.push(format!("{} is declared dead", name(*node)));
        }
        self.deaths = world.deaths.len();
        let first = self.up.is_empty();
        let up: Vec<bool> = world.machines.iter().map(|machine| machine.up).collect();
        for node in (0..up.len()).filter(|node| !first && up[*node] != self.up[*node]) {
            lines.push(format!("{} {}", name(node), if up[node] { "boots" } else { "has lost power" }));
        }
        let daemons: Vec<bool> = world.machines.iter().map(|machine| machine.daemon.is_some()).collect();
        for node in (0..up.len()).filter(|node| !first && up[*node] && daemons[*node] != self.daemons[*node]) {
            let what = if daemons[node] { "has restarted" } else { "has exited" };
            lines.push(format!("the daemon of {} {what}", name(node)));
        }
        (self.up, self.daemons) = (up, daemons);
        for (id, node) in world.raft.state.nodes.iter().filter(|(_, node)| !node.dead) {
            let known = self.generations.insert(index(*id), node.generation.0);
            if known.is_some_and(|generation| generation != node.generation.0) {
                lines.push(format!("{} has rejoined", name(index(*id))));
            }
        }
        let master_term = world.raft.state.master_term.map(|master_term| index(master_term.node));
        let master = master_term.filter(|node| world.raft.members[*node].leader.is_some());
        if let Some(master) = master.filter(|_| master != self.master) {
            lines.push(format!("{} is master", name(master)));
            self.master = Some(master);
        }
    }

    fn guests(&mut self, world: &World, lines: &mut Vec<String>) {
        let mut guests = BTreeMap::new();
        for (node, machine) in world.machines.iter().enumerate() {
            for guest in machine.guests.values().filter(|guest| guest.started) {
                let phase = if guest.runs() { Phase::Running } else { Phase::Paused };
                guests.insert((guest.disk, node), phase);
            }
        }
        for disk in 0..world.plan.disks {
            for node in 0..world.machines.len() {
                let (vm, node_name) = (disk + 1, super::name(world.plan.kinds, node));
                let (old, new) = (self.guests.get(&(disk, node)), guests.get(&(disk, node)));
                lines.extend(match (old, new) {
                    (Some(Phase::Paused), Some(Phase::Running)) => Some(format!("vm{vm} is resumed on {node_name}")),
                    (None, Some(Phase::Running)) => Some(format!("vm{vm} runs on {node_name}")),
                    (Some(Phase::Running), Some(Phase::Paused)) => {
                        Some(format!("vm{vm} is paused on {node_name}, which has no lease"))
                    }
                    (Some(_), None) => Some(format!("vm{vm} has exited on {node_name}")),
                    _ => None,
                });
            }
        }
        self.guests = guests;
    }

    fn disks(&mut self, world: &World, lines: &mut Vec<String>) {
        for disk in 0..world.plan.disks {
            let Some(mirror) = mirror_in(&world.raft.state, disk) else { continue };
            let able = (0..world.machines.len()).filter(|node| mirror.is_member_on(node_id(*node)));
            let members: Vec<usize> = able.collect();
            let names: Vec<String> = members.iter().map(|node| super::name(world.plan.kinds, *node)).collect();
            let old = self.members.insert(disk, members);
            if old.is_some_and(|old| old != self.members[&disk]) {
                let only = if names.len() < mirror.replicas.len() { " only" } else { "" };
                lines.push(format!("the disk of vm{} is in sync{only} on {}", disk + 1, names.join(" and ")));
            }
        }
    }
}
