//! Detects nodes that have been silent long enough to justify preparing a takeover.
//!
//! An accrual failure detector, after Hayashibara, Défago, Yared and Katayama, "The φ accrual failure detector" (SRDS
//! 2004). It tracks the mean and variance of the intervals between heartbeats, so that its threshold adapts to the
//! network and CPU load. The level is expressed in standard deviations, which is equivalent to φ and needs no
//! logarithm.
//!
//! Suspicion affects only takeover time, never safety: a suspected node keeps everything, and only lease expiry can
//! declare it dead (L7). A false positive costs a few standby processes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use model::NodeId;

use crate::Now;

/// The suspicion level at which the master prepares a takeover. `cardume sim suspicion` shows the cost of other levels.
pub const LEVEL: f64 = 8.0;

/// Heartbeat intervals remembered per node.
const GAPS: usize = 64;
/// Samples needed before they replace the nominal interval.
const ENOUGH: usize = 8;
/// Initial backoff after a false positive; doubled after each further one.
const CALM: Duration = Duration::from_secs(10);
/// Caps the backoff at about ten minutes.
const DOUBLINGS: u32 = 6;

/// An input to [`Suspicion`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The nodes that may be declared dead. No others are suspected.
    Nodes(BTreeSet<NodeId>),
    /// A heartbeat from a node.
    Heard(NodeId),
    /// Percentage of the last seconds in which some local process waited for a CPU (Linux pressure stall information).
    Pressure(u8),
    /// A timer tick, due no later than [`Suspicion::next`].
    Tick,
}

/// An action that [`Suspicion`] requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Prepare to take over from this node.
    GetReady(NodeId),
    /// The node is alive or was declared dead: discard unused preparations.
    StandDown(NodeId),
}

/// Heartbeat statistics of one node.
#[derive(Clone, Debug)]
struct Known {
    /// Time of the last heartbeat, advanced if this machine itself was stalled.
    heard: Now,
    gaps: VecDeque<Duration>,
    suspected: bool,
    /// Consecutive false positives.
    useless: u32,
    /// The node is not suspected before this time.
    calm: Now,
}

/// One master's failure detector.
#[derive(Clone, Debug)]
pub struct Suspicion {
    level: f64,
    /// The nominal heartbeat interval.
    usual: Duration,
    nodes: BTreeMap<NodeId, Known>,
    pressure: u8,
    /// When the next tick was due.
    due: Option<Now>,
}

impl Suspicion {
    /// Creates the detector of a new master, for the nominal heartbeat `interval`. For `level`, see [`LEVEL`].
    pub fn new(usual: Duration, level: f64) -> Self {
        Self { level, usual, nodes: BTreeMap::new(), pressure: 0, due: None }
    }

    /// Sets the nominal heartbeat interval. A change discards the samples.
    pub fn set_usual(&mut self, usual: Duration) {
        if std::mem::replace(&mut self.usual, usual) != usual {
            self.nodes.values_mut().for_each(|known| known.gaps.clear());
        }
    }

    /// Handles an event and appends the resulting effects to `out`.
    pub fn step(&mut self, now: Now, event: Event, out: &mut Vec<Effect>) {
        self.excuse(now);
        match event {
            Event::Nodes(nodes) => self.know(now, &nodes, out),
            Event::Heard(node) => self.heard(now, node, out),
            Event::Pressure(percent) => self.pressure = percent.min(100),
            Event::Tick => {}
        }
        for (node, known) in &mut self.nodes {
            let silent = now >= known.heard + patience(known, self.usual, self.level, self.pressure);
            if silent && !known.suspected && now >= known.calm {
                known.suspected = true;
                out.push(Effect::GetReady(*node));
            }
        }
        self.due = self.next();
    }

    /// Returns the deadline for the next [`Event::Tick`], or `None` if no node is left to suspect.
    pub fn next(&self) -> Option<Now> {
        let open = self.nodes.values().filter(|known| !known.suspected);
        open.map(|known| (known.heard + patience(known, self.usual, self.level, self.pressure)).max(known.calm)).min()
    }

    /// Compensates for a local stall, during which heartbeats may have queued up unprocessed.
    fn excuse(&mut self, now: Now) {
        let late = self.due.map_or(Duration::ZERO, |due| now.saturating_sub(due));
        if late > self.usual / 4 {
            let silent_since = now.saturating_sub(self.usual);
            self.nodes.values_mut().for_each(|known| known.heard = known.heard.max(silent_since));
        }
    }

    fn know(&mut self, now: Now, nodes: &BTreeSet<NodeId>, out: &mut Vec<Effect>) {
        for (node, known) in self.nodes.extract_if(.., |node, _| !nodes.contains(node)) {
            if known.suspected {
                out.push(Effect::StandDown(node));
            }
        }
        for node in nodes {
            let new = || Known { heard: now, gaps: VecDeque::new(), suspected: false, useless: 0, calm: Now::ZERO };
            self.nodes.entry(*node).or_insert_with(new);
        }
    }

    fn heard(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        let Some(known) = self.nodes.get_mut(&node) else { return };
        known.gaps.push_back(now.saturating_sub(known.heard));
        if known.gaps.len() > GAPS {
            known.gaps.pop_front();
        }
        known.heard = now;
        if std::mem::take(&mut known.suspected) {
            known.calm = now + CALM * 2_u32.pow(known.useless);
            known.useless = (known.useless + 1).min(DOUBLINGS);
            out.push(Effect::StandDown(node));
        } else if now >= known.calm + CALM * 2_u32.pow(DOUBLINGS) {
            known.useless = 0;
        }
    }
}

/// Returns the longest unsuspicious silence: the mean interval plus `level` standard deviations, increased under local
/// CPU pressure.
fn patience(known: &Known, usual: Duration, level: f64, pressure: u8) -> Duration {
    let least = usual.as_secs_f64() / 4.0;
    let (mean, deviation) = if known.gaps.len() < ENOUGH {
        (usual.as_secs_f64(), least)
    } else {
        let count = known.gaps.len() as f64;
        let mean = known.gaps.iter().map(Duration::as_secs_f64).sum::<f64>() / count;
        let square = |gap: &Duration| (gap.as_secs_f64() - mean).powi(2);
        (mean, (known.gaps.iter().map(square).sum::<f64>() / count).sqrt())
    };
    let level = level * (1.0 + f64::from(pressure) / 100.0);
    Duration::from_secs_f64(mean + level * deviation.max(least))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    struct Master(Suspicion);

    impl Master {
        fn new() -> Self {
            let mut master = Self(Suspicion::new(ms(150), 4.0));
            master.at(0, Event::Nodes(BTreeSet::from([NODE])));
            master
        }

        fn at(&mut self, at: u64, event: Event) -> Vec<Effect> {
            let mut out = Vec::new();
            self.0.step(ms(at), event, &mut out);
            out
        }

        /// Feeds heartbeats at these intervals and asserts that none causes suspicion. Returns the time of the last
        /// one.
        fn hears(&mut self, mut at: u64, gaps: &[u64]) -> u64 {
            for gap in gaps {
                at += gap;
                assert_eq!(self.at(at, Event::Heard(NODE)), []);
            }
            at
        }

        /// Returns the silence after which the node is suspected.
        fn patience(&self, since: u64) -> u64 {
            self.0.next().unwrap().as_millis() as u64 - since
        }
    }

    #[test]
    fn a_silence_that_is_unusual_is_a_reason_to_get_ready() {
        let mut master = Master::new();
        let at = master.hears(0, &[150; 100]);
        assert_eq!(master.patience(at), 300);
        assert_eq!(master.at(at + 299, Event::Tick), []);
        assert_eq!(master.at(at + 300, Event::Tick), [Effect::GetReady(NODE)]);
        assert_eq!(master.at(at + 400, Event::Tick), []);
        assert_eq!(master.0.next(), None);
        assert_eq!(master.at(at + 500, Event::Heard(NODE)), [Effect::StandDown(NODE)]);
    }

    #[test]
    fn gaps_that_differ_need_more_patience() {
        let mut master = Master::new();
        let at = master.hears(0, &[100, 200, 150, 250].repeat(20));
        // Mean 175 ms, deviation 56 ms.
        assert_eq!(master.patience(at), 398);
    }

    #[test]
    fn what_this_machine_misses_itself_is_nobodys_silence() {
        let mut master = Master::new();
        let at = master.hears(0, &[150; 20]);
        // The tick was due after 300 ms, but ran only after 2000.
        assert_eq!(master.at(at + 2000, Event::Tick), []);
        assert_eq!(master.at(at + 2010, Event::Heard(NODE)), []);
        let due = master.patience(0);
        assert!(due > at + 2010 + 250, "{due}");
        assert_eq!(master.at(due - 1, Event::Tick), []);
        assert_eq!(master.at(due + 1, Event::Tick), [Effect::GetReady(NODE)]);
    }

    #[test]
    fn waiting_processes_need_more_patience() {
        let mut master = Master::new();
        let at = master.hears(0, &[150; 20]);
        master.at(at, Event::Pressure(50));
        assert_eq!(master.patience(at), 375);
    }

    #[test]
    fn useless_preparations_become_rare() {
        let mut master = Master::new();
        let mut at = master.hears(0, &[150; 20]);
        let mut useless = 0;
        // Once a second it is silent for 600 ms, for an hour.
        for _ in 0..3600 {
            at = [100, 100, 100, 100].iter().fold(at, |at, gap| {
                master.at(at + gap, Event::Heard(NODE));
                at + gap
            });
            useless += master.at(at + 550, Event::Tick).len();
            at += 600;
            master.at(at, Event::Heard(NODE));
        }
        assert!(useless <= 12, "{useless}");
    }

    #[test]
    fn who_can_not_be_declared_dead_is_not_suspected() {
        let mut master = Master::new();
        assert_eq!(master.at(100, Event::Nodes(BTreeSet::new())), []);
        assert_eq!(master.at(100, Event::Nodes(BTreeSet::from([NODE]))), []);
        assert_eq!(master.at(400, Event::Tick), [Effect::GetReady(NODE)]);
        assert_eq!(master.at(1500, Event::Nodes(BTreeSet::new())), [Effect::StandDown(NODE)], "it was declared dead");
        assert_eq!(master.at(9000, Event::Heard(NODE)), []);
        assert_eq!(master.at(99_000, Event::Tick), []);
    }
}
