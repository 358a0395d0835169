//! Node power failures, and the master's failure detector.

use std::collections::{BTreeMap, BTreeSet};

use ha_rules::suspicion::{Effect, Event, Suspicion};
use ha_rules::voter::Voter;
use ha_rules::{Now, guard::Guard};
use model::NodeId;
use seeded::Rng;

use crate::cluster::members::{index, node_id};
use crate::leases::world::{Ev, WITNESS, World};
use crate::leases::{Cpu, LEVELS};

/// The range of the time between failures, in microseconds.
const FAILURE_INTERVAL: (u64, u64) = (120_000_000, 480_000_000);
/// How long a node stays off, in microseconds: until long after it is declared dead.
const OUTAGE_DURATION: u64 = 20_000_000;

/// A master's failure detectors, one per threshold.
pub struct Detectors {
    levels: Vec<Suspicion>,
    /// When a standby was prepared, by threshold and node.
    ready: BTreeMap<(usize, NodeId), u64>,
    tick_at: u64,
}

impl Detectors {
    pub fn new(usual: Now, cpu: Cpu) -> Self {
        let mut levels: Vec<Suspicion> = LEVELS.iter().map(|level| Suspicion::new(usual, *level)).collect();
        // Matches the model of a busy CPU: a delay of 55 ms on average, twice a second.
        let pressure = if cpu == Cpu::Busy { 11 } else { 0 };
        for level in &mut levels {
            level.step(Now::ZERO, Event::Pressure(pressure), &mut Vec::new());
        }
        Self { levels, ready: BTreeMap::new(), tick_at: 0 }
    }
}

impl World {
    /// Returns the time until the next failure.
    pub fn next_death(rng: &mut Rng) -> u64 {
        rng.range(FAILURE_INTERVAL.0, FAILURE_INTERVAL.1)
    }

    /// Cuts the power of a random server.
    pub fn power_off(&mut self) {
        let pause = Self::next_death(&mut self.rng);
        self.after(pause, Ev::PowerOff);
        let node = self.rng.range(0, 2) as usize;
        // One at a time, because two failures would leave no majority.
        if (0..3).all(|node| self.nodes[node].off_until <= self.now) && !self.nodes[node].dead {
            let it = &mut self.nodes[node];
            (it.off_until, it.stopped, it.master_term) = (self.now + OUTAGE_DURATION, None, None);
            self.members[node].leader = None;
        }
    }

    /// Restarts all processes of a node whose power has returned.
    pub fn on_boot(&mut self, node: usize) {
        let now = self.clock(node);
        let it = &mut self.nodes[node];
        (it.guard, it.voter, it.started) = (Guard::new(self.times, now), Voter::new(now), false);
        self.register(node);
    }

    /// Feeds an event to the master's failure detectors. `None` is a timer tick.
    pub fn detector_step(&mut self, master: usize, event: Option<Event>) {
        let (now, clock) = (self.now, self.clock(master));
        let it = &mut self.nodes[master];
        let Some(master_term) = &mut it.master_term else { return };
        let (term, detectors) = (master_term.term, &mut master_term.detectors);
        let mut next = None;
        for (level, suspicion) in detectors.levels.iter_mut().enumerate() {
            let mut out = Vec::new();
            suspicion.step(clock, event.clone().unwrap_or(Event::Tick), &mut out);
            next = [next, suspicion.next()].into_iter().flatten().min();
            for effect in out {
                match effect {
                    Effect::Prepare(node) => {
                        detectors.ready.insert((level, node), now);
                    }
                    Effect::StandDown(node) => {
                        // If the node was declared dead, it was counted then.
                        let useless = detectors.ready.remove(&(level, node)).is_some();
                        self.tally.ready[level].useless += u64::from(useless);
                    }
                }
            }
        }
        if let Some(next) = next {
            let due = now + it.clock.until(next, now);
            if due < detectors.tick_at || detectors.tick_at <= now {
                detectors.tick_at = due;
                self.after(due - now, Ev::Detector(master, term));
            }
        }
    }

    /// Tells the detectors which nodes this master may declare dead.
    pub fn update_detector_nodes(&mut self, master: usize) {
        let alive = |node: &usize| *node != master && *node != WITNESS && !self.nodes[*node].dead;
        let nodes: BTreeSet<NodeId> = (0..3).filter(alive).map(node_id).collect();
        self.detector_step(master, Some(Event::Nodes(nodes)));
    }

    /// Records, for a failed node that is declared dead, which thresholds had a standby and for how long.
    pub fn count_standbys(&mut self, master: usize, dead: NodeId) {
        let Some(master_term) = &mut self.nodes[master].master_term else { return };
        for (level, tally) in self.tally.ready.iter_mut().enumerate() {
            match master_term.detectors.ready.remove(&(level, dead)) {
                Some(since) => {
                    tally.ready += 1;
                    tally.saved += self.now - since;
                }
                None => tally.late += 1,
            }
        }
        debug_assert!(self.nodes[index(dead)].off_until > self.now);
    }
}
