//! What leases cost a cluster in which nothing is broken: how often guests are stopped because a lease was renewed too late, and
//! how often a node that lives is declared dead.
//!
//! `ha` as it ships, without disks, on two nodes and a witness, with one guest on each node. What is modelled:
//!
//! * **Lost packets.** Every message between nodes is one packet of a TCP connection, and is lost with the given chance. Linux
//!   sends it again after 200 ms, then after 400, 800, and so on, each time with the same chance. Messages don't wait for each
//!   other: a call whose answer is late has its connection for itself.
//! * **Processors that are busy** ([`Cpu`]). Waits for the processor are 20 ms long at least, and have a long tail: a third of them
//!   are longer than 40 ms, one in ninety is longer than 400 ms, and none lasts longer than 2 s. What comes meanwhile waits.
//! * **Deaths**, if they are wanted: a node loses its power for twenty seconds, some ten times an hour. Then it is counted how much
//!   earlier than the end of the lease [`ha_rules::suspicion`] gets ready, and how often it does for a node that lives.
//! * **Raft**: heartbeats, pre-votes and votes as messages, with the timings of the daemon. A heartbeat that is not answered in
//!   75 ms costs its connection, and six more packets for the next one. The log is an oracle.

mod change;
mod deaths;
mod loss;
mod raft;
mod world;

pub use change::Mutant;
pub use ha_rules::suspicion::LEVEL;
pub use model::LEASE_MS;

/// What keeps processes from the processor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cpu {
    /// Nothing.
    Free,
    /// Others on the same machine: each daemon has to wait every half second on average. The guard has realtime priority, and
    /// waits for a fiftieth of that time.
    Busy,
    /// The nodes are virtual machines, and each stands still as a whole every five seconds on average.
    Stolen,
    /// One of the nodes is much busier than the others: its daemon has to wait eight times a second.
    OneBusy,
}

/// What one run is.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Where the random numbers begin.
    pub seed: u64,
    /// Simulated time, microseconds.
    pub micros: u64,
    /// Chance of a packet to be lost, percent.
    pub loss: u64,
    /// Whether processes are scheduled late.
    pub cpu: Cpu,
    /// How long a lease lasts, milliseconds.
    pub lease_ms: u32,
    /// Whether nodes die.
    pub deaths: bool,
}

/// What it came to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Simulated time, microseconds.
    pub micros: u64,
    /// How often a guest was stopped because its node had no lease, and went on.
    pub pauses: u64,
    /// For how long altogether, microseconds.
    pub paused: u64,
    /// The longest of them, microseconds.
    pub longest: u64,
    /// How often a node was declared dead that was not.
    pub deaths: u64,
    /// How often there was a new master.
    pub changes: u64,
    /// What getting ready early came to, for each of [`LEVELS`].
    pub ready: [Ready; LEVELS.len()],
}

/// Levels of suspicion that are compared; [`ha_rules::suspicion::LEVEL`] is one of them.
pub const LEVELS: [f64; 7] = [2.0, 3.0, 4.0, 6.0, 8.0, 12.0, 16.0];

/// What came of getting ready at one level of suspicion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ready {
    /// How often it was for nothing: the node lived.
    pub useless: u64,
    /// Deaths for which somebody was ready.
    pub ready: u64,
    /// Deaths for which nobody was.
    pub late: u64,
    /// How much earlier than the death was declared, in all, microseconds.
    pub saved: u64,
}

impl Ready {
    fn and(self, other: Self) -> Self {
        Self {
            useless: self.useless + other.useless,
            ready: self.ready + other.ready,
            late: self.late + other.late,
            saved: self.saved + other.saved,
        }
    }
}

impl Tally {
    /// Both together.
    pub fn and(self, other: Self) -> Self {
        Self {
            micros: self.micros + other.micros,
            pauses: self.pauses + other.pauses,
            paused: self.paused + other.paused,
            longest: self.longest.max(other.longest),
            deaths: self.deaths + other.deaths,
            changes: self.changes + other.changes,
            ready: std::array::from_fn(|level| self.ready[level].and(other.ready[level])),
        }
    }
}

/// Runs a plan.
pub fn run(plan: Plan) -> Tally {
    world::World::new(plan).run()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::seed;

    const HOUR: u64 = 3_600_000_000;

    fn hour(loss: u64, cpu: Cpu) -> Tally {
        run(Plan { seed: seed(), micros: HOUR, loss, cpu, lease_ms: LEASE_MS, deaths: false })
    }

    /// Everybody is ready in time where nothing disturbs, and never for nothing.
    #[test]
    fn a_death_is_expected_before_it_is_declared() {
        let plan = Plan { seed: seed(), micros: HOUR, loss: 0, cpu: Cpu::Free, lease_ms: LEASE_MS, deaths: true };
        let tally = run(plan);
        assert_eq!(tally.deaths, 0, "a node that had power was declared dead");
        let shipped = LEVELS.iter().position(|level| *level == LEVEL).unwrap();
        let ready = tally.ready[shipped];
        assert!(ready.ready >= 5 && ready.late == 0 && ready.useless == 0, "{ready:?}");
        assert!(ready.saved / ready.ready > 200_000, "{ready:?}");
        // A lower level is earlier.
        assert!(tally.ready[0].saved > ready.saved, "{:?}", tally.ready);
    }

    #[test]
    fn a_good_network_costs_nothing() {
        let tally = hour(0, Cpu::Free);
        assert_eq!(tally, Tally { micros: HOUR, ..Tally::default() });
    }

    /// The simulation sees what it is there to see.
    #[test]
    fn what_is_bad_enough_costs_guests_their_time() {
        let tally = hour(40, Cpu::Free);
        assert!(tally.pauses > 0 && tally.changes > 0, "{tally:?}");
        let tally = hour(0, Cpu::Stolen);
        // A node that stood still for longer than its lease comes back to a life that has ended: its guests don't go on.
        assert!(tally.deaths > 0, "{tally:?}");
    }

    /// Rule L10 wants a master to give up its office when it is late. It need not: the others elect another one before their
    /// leases end, and the busy node is not elected again.
    #[test]
    fn a_master_that_is_late_loses_its_office_before_it_costs_anybody_a_lease() {
        let tally = hour(0, Cpu::OneBusy);
        assert_eq!((tally.pauses, tally.deaths), (0, 0), "{tally:?}");
        // The one change may come before the counting begins.
        assert!(tally.changes <= 1, "{tally:?}");
    }

    #[test]
    fn the_same_seed_gives_the_same_run() {
        assert_eq!(hour(10, Cpu::Busy), hour(10, Cpu::Busy));
    }
}
