//! Which nodes have been silent for so long that it is worth getting ready to take over from them.
//!
//! An accrual failure detector, after Hayashibara, Défago, Yared and Katayama, "The φ accrual failure detector" (SRDS 2004): it
//! knows how long the gaps between signs of life usually are, and how much they differ, so that what counts as silence
//! follows from the network and the processors as they are. Its level is in standard deviations, which needs no logarithm and
//! says the same as φ.
//!
//! Nothing depends on it but time: whoever is suspected keeps everything, and only the end of a lease is a death (L7). So
//! it may be wrong, and costs a few processes when it is.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use model::NodeId;

use crate::Now;

/// The level from which on the master gets ready; `cardume sim suspicion` shows what others would cost.
pub const LEVEL: f64 = 8.0;

/// Gaps that are remembered of each node.
const GAPS: usize = 64;
/// Gaps that have to be known before they say more than the usual interval does.
const ENOUGH: usize = 8;
/// After the first useless preparation for a node there is none for this long, after the next one twice as long, and so on.
const CALM: Duration = Duration::from_secs(10);
/// Most of such doublings: about ten minutes.
const DOUBLINGS: u32 = 6;

/// What happens around the master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Who may be declared dead. Others are not suspected.
    Nodes(BTreeSet<NodeId>),
    /// A node gave a sign of life.
    Heard(NodeId),
    /// For how much of the last seconds some process of this machine waited for a processor, percent (Linux' pressure stall
    /// information).
    Pressure(u8),
    /// Time has passed. At the latest [`Suspicion::next`].
    Tick,
}

/// What is to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Prepare what that node's death would need.
    GetReady(NodeId),
    /// It lives, or its death was declared: what was prepared and not used is of no use.
    StandDown(NodeId),
}

/// What is known of a node.
#[derive(Clone, Debug)]
struct Known {
    /// When it last gave a sign of life, or would have been heard if this machine had not been late itself.
    heard: Now,
    gaps: VecDeque<Duration>,
    suspected: bool,
    /// Useless preparations in a row.
    useless: u32,
    /// It is not suspected before.
    calm: Now,
}

/// The doubts of one master.
#[derive(Clone, Debug)]
pub struct Suspicion {
    level: f64,
    /// How often a node gives a sign of life.
    usual: Duration,
    nodes: BTreeMap<NodeId, Known>,
    pressure: u8,
    /// When it wanted to look around next.
    due: Option<Now>,
}

impl Suspicion {
    /// Of a master that has just taken office. `usual`: how often nodes give signs of life; `level`: see [`LEVEL`].
    pub fn new(usual: Duration, level: f64) -> Self {
        Self { level, usual, nodes: BTreeMap::new(), pressure: 0, due: None }
    }

    /// Nodes give signs of life at another interval from now on: the gaps that were seen say nothing any more.
    pub fn set_usual(&mut self, usual: Duration) {
        if std::mem::replace(&mut self.usual, usual) != usual {
            self.nodes.values_mut().for_each(|known| known.gaps.clear());
        }
    }

    /// Takes an event.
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

    /// When [`Event::Tick`] is due at the latest; `None`: there is nobody to be suspected.
    pub fn next(&self) -> Option<Now> {
        let open = self.nodes.values().filter(|known| !known.suspected);
        open.map(|known| (known.heard + patience(known, self.usual, self.level, self.pressure)).max(known.calm)).min()
    }

    /// This machine was late itself: what has come meanwhile waits to be heard.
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

/// How long a silence is nothing special: the mean gap and `level` standard deviations, more where this machine's own
/// processes wait.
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

        /// It is heard after each of these gaps, and nobody gets ready. Returns when it was heard last.
        fn hears(&mut self, mut at: u64, gaps: &[u64]) -> u64 {
            for gap in gaps {
                at += gap;
                assert_eq!(self.at(at, Event::Heard(NODE)), []);
            }
            at
        }

        /// After how long a silence it gets ready.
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
        // It wanted to look after 300 ms, and could only after 2000.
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
