//! Derives the sequence, targets and durations of the faults from the seed. This module does no I/O.

use std::fmt;
use std::time::Duration;

use seeded::Rng;

use crate::{Cable, Cut, DiskFault, DiskFaults};

/// The range of a fault's duration: from too short to notice to well beyond a takeover.
const LASTS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));
/// The maximum delay between two faults of a round.
const APART: Duration = Duration::from_secs(4);
/// The duration ranges of a total partition. The first such round, and every fourth after it, lasts more than a minute.
const TOTAL_CUT: [(Duration, Duration); 2] =
    [(Duration::from_secs(65), Duration::from_secs(75)), (Duration::from_secs(8), Duration::from_secs(12))];
/// The delay of the second of two consecutive losses. It falls after the exemption, which follows a voter's absence of
/// 10 s.
const SECOND_LOSS_DELAY: Duration = Duration::from_secs(16);

/// A node, by its role at the time of the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// The node that runs the first guest.
    Home,
    /// The other node that can run guests.
    Peer,
    /// The master.
    Master,
    /// The witness.
    Witness,
}

/// The processes that a fault targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The daemon.
    Daemon,
    /// The guard.
    Guard,
    /// Guard and daemon, the guard first.
    Both,
    /// The QEMU of the first guest.
    Guest,
}

/// A fault on a node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Blow {
    /// A power failure, which loses unsynced writes. With a seed, a random subset of them survives.
    Power(Option<u64>),
    /// A clean shutdown and restart.
    Reboot,
    /// A link fault.
    Cable(Cable, Cut),
    /// Processes are paused (SIGSTOP).
    Hang(Target),
    /// Processes are killed.
    Crash(Target),
    /// A disk fault.
    Disk(DiskFaults),
}

/// A scheduled fault: its node, its delay from the start of the round, and its duration. During a migration or takeover
/// it is injected at the fault point, and its duration counts from there.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Strike {
    pub place: Place,
    pub blow: Blow,
    pub after: Duration,
    pub lasts: Duration,
}

/// The node that executes a step of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The master.
    Master,
    /// The node that the guest leaves.
    Source,
    /// The node that the guest moves to.
    Destination,
}

/// The fault points of a migration, at which a daemon can be [held](crate::Lab::hold_at), each with the node that
/// reaches it.
pub const STEPS: [(&str, Side); 9] = [
    ("master.prepare.after", Side::Master),
    ("node.receive.after", Side::Destination),
    ("node.send.after", Side::Source),
    ("node.sending.complete", Side::Source),
    ("node.quiesce.after", Side::Source),
    ("node.take_frames.after", Side::Destination),
    ("master.handover.before", Side::Master),
    ("master.handover.after", Side::Master),
    ("node.continue.before", Side::Destination),
];

/// The fault points of a takeover, all on the master.
const TAKEOVER: [&str; 2] = ["master.takeover.before", "master.takeover.after"];

/// What the cluster is doing when the faults are injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scene {
    /// The guests are writing.
    Work,
    /// The guests are writing, and all nodes are partitioned from each other.
    TotalCut,
    /// The first guest is migrating and has reached this fault point.
    Migration(&'static str, Side),
    /// The first fault causes a takeover, and the others are injected when it reaches this fault point.
    Takeover(&'static str),
    /// The faults are injected this long after the start of the first guest's migration.
    TimedMigration(Duration),
}

/// The faults that are injected between two healthy states.
#[derive(Debug, Clone, PartialEq)]
pub struct Round {
    pub scene: Scene,
    pub strikes: Vec<Strike>,
}

/// The approximate duration of a migration step.
const STEP_DELAY: Duration = Duration::from_millis(50);
/// The approximate time from the expiry of a lease until its node is declared dead.
const TAKEOVER_DELAY: Duration = Duration::from_millis(150);

impl Round {
    /// Converts the round for daemons without fault points: each fault is injected at about the time its point would be
    /// reached.
    pub fn timed(mut self, lease: Duration) -> Round {
        match self.scene {
            Scene::Migration(point, _) => {
                let step = STEPS.iter().take_while(|(step, _)| *step != point).count() as u32;
                self.scene = Scene::TimedMigration(STEP_DELAY * (step + 1));
            }
            Scene::Takeover(point) => {
                let step = TAKEOVER.iter().take_while(|step| **step != point).count() as u32;
                let delay = lease + TAKEOVER_DELAY + STEP_DELAY * step;
                let lasts = self.strikes.iter().map(|strike| strike.lasts).max().unwrap_or_default();
                for (index, strike) in self.strikes.iter_mut().enumerate() {
                    strike.after = if index == 0 { Duration::ZERO } else { delay };
                    strike.lasts = delay + lasts - strike.after;
                }
                self.scene = Scene::Work;
            }
            Scene::Work | Scene::TotalCut | Scene::TimedMigration(_) => {}
        }
        self
    }
}

/// The kinds of rounds. Each occurs once before any is repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Power,
    Unplugged,
    OneCable,
    OneWay,
    Loss,
    Narrow,
    Delay,
    HangDaemon,
    HangGuard,
    HangBoth,
    HangGuest,
    CrashDaemon,
    CrashGuard,
    CrashBoth,
    CrashGuest,
    SlowDisk,
    FailingDisk,
    FullDisk,
    InMigration,
    InTakeover,
    Two,
    TotalCut,
    SlowWitness,
    Reboot,
    TwoLosses,
}

/// The kinds with a single fault.
const SINGLE: [Kind; 18] = [
    Kind::Power,
    Kind::Unplugged,
    Kind::OneCable,
    Kind::OneWay,
    Kind::Loss,
    Kind::Narrow,
    Kind::Delay,
    Kind::HangDaemon,
    Kind::HangGuard,
    Kind::HangBoth,
    Kind::HangGuest,
    Kind::CrashDaemon,
    Kind::CrashGuard,
    Kind::CrashBoth,
    Kind::CrashGuest,
    Kind::SlowDisk,
    Kind::FailingDisk,
    Kind::FullDisk,
];

/// The remaining kinds.
const COMPOSED: [Kind; 7] =
    [Kind::InMigration, Kind::InTakeover, Kind::Two, Kind::TotalCut, Kind::SlowWitness, Kind::Reboot, Kind::TwoLosses];

/// An endless sequence of rounds, determined by the seed.
#[derive(Debug)]
pub struct Plan {
    dice: Rng,
    left: Vec<Kind>,
    /// The number of started cycles through all kinds.
    cycles: u32,
}

impl Plan {
    pub fn new(seed: u64) -> Plan {
        Plan { dice: Rng::new(seed), left: Vec::new(), cycles: 0 }
    }

    /// Returns the next round.
    pub fn round(&mut self) -> Round {
        if self.left.is_empty() {
            self.left = SINGLE.to_vec();
            self.left.extend(COMPOSED);
            self.cycles += 1;
        }
        let kind = self.left.remove(self.dice.below(self.left.len()));
        let dice = &mut self.dice;
        match kind {
            Kind::InMigration => {
                let (point, side) = dice.one_of(STEPS);
                let place = dice.one_of([Place::Master, Place::Master, Place::Home, Place::Peer]);
                let blow = death(dice);
                Round { scene: Scene::Migration(point, side), strikes: vec![strike(dice, place, blow)] }
            }
            Kind::InTakeover => {
                let point = dice.one_of(TAKEOVER);
                let power = Blow::Power(torn(dice));
                let first = strike(dice, Place::Home, power);
                let blow = death(dice);
                Round { scene: Scene::Takeover(point), strikes: vec![first, strike(dice, Place::Peer, blow)] }
            }
            Kind::Two => Round { scene: Scene::Work, strikes: two(dice) },
            Kind::TotalCut => Round { scene: Scene::TotalCut, strikes: total_cut(dice, self.cycles % 4 == 1) },
            Kind::SlowWitness => Round { scene: Scene::Work, strikes: slow_witness(dice) },
            Kind::Reboot => {
                let place = dice.one_of([Place::Home, Place::Peer, Place::Master]);
                Round { scene: Scene::Work, strikes: vec![strike(dice, place, Blow::Reboot)] }
            }
            Kind::TwoLosses => Round { scene: Scene::Work, strikes: two_losses(dice, self.cycles % 2 == 1) },
            single => {
                let place = dice.one_of([Place::Home, Place::Home, Place::Peer, Place::Master, Place::Witness]);
                Round { scene: Scene::Work, strikes: vec![of_kind(dice, single, place)] }
            }
        }
    }
}

/// Picks a fault that kills a node or its daemon.
fn death(dice: &mut Rng) -> Blow {
    let power = Blow::Power(torn(dice));
    dice.one_of([power, power, Blow::Crash(Target::Daemon), Blow::Crash(Target::Both)])
}

fn torn(dice: &mut Rng) -> Option<u64> {
    let seed = dice.below(1 << 30) as u64;
    dice.one_of([Some(seed), Some(seed), None])
}

fn strike(dice: &mut Rng, place: Place, blow: Blow) -> Strike {
    // Half of them are short.
    let most = dice.one_of([LASTS.1 / 5, LASTS.1]);
    let lasts = dice.between(LASTS.0, most);
    // A killed process is restarted automatically, so the fault has no duration.
    let lasts = if matches!(blow, Blow::Crash(_)) { Duration::ZERO } else { lasts };
    // After 10 s without an uplink, guests migrate automatically, which the monitor would mistake for a double run.
    let lasts = if matches!(blow, Blow::Cable(Cable::Public, _)) { lasts.min(LASTS.1 * 3 / 4) } else { lasts };
    Strike { place, blow, after: Duration::ZERO, lasts }
}

fn of_kind(dice: &mut Rng, kind: Kind, place: Place) -> Strike {
    let one = dice.one_of([Cable::Public, Cable::Replication]);
    let any = dice.one_of([Cable::Public, Cable::Replication, Cable::Both]);
    let replicas = dice.one_of([true, false]);
    let blow = match kind {
        Kind::Unplugged => Blow::Cable(Cable::Both, Cut::Both),
        Kind::OneCable => Blow::Cable(one, Cut::Both),
        Kind::OneWay => Blow::Cable(any, dice.one_of([Cut::Out, Cut::In])),
        Kind::Loss => Blow::Cable(any, Cut::Loses(dice.one_of([5, 20, 50, 80]))),
        Kind::Narrow => Blow::Cable(any, Cut::Narrow),
        Kind::Delay => Blow::Cable(any, Cut::Long(dice.one_of([10, 50, 200, 1000]))),
        Kind::HangDaemon => Blow::Hang(Target::Daemon),
        Kind::HangGuard => Blow::Hang(Target::Guard),
        Kind::HangBoth => Blow::Hang(Target::Both),
        Kind::HangGuest => Blow::Hang(Target::Guest),
        Kind::CrashDaemon => Blow::Crash(Target::Daemon),
        Kind::CrashGuard => Blow::Crash(Target::Guard),
        Kind::CrashBoth => Blow::Crash(Target::Both),
        Kind::CrashGuest => Blow::Crash(Target::Guest),
        Kind::SlowDisk => {
            let slow = Some(DiskFault::Slow(Duration::from_millis(20 + dice.below(380) as u64)));
            Blow::Disk(operations(dice, slow, replicas))
        }
        Kind::FailingDisk => Blow::Disk(operations(dice, Some(DiskFault::Fails), replicas)),
        Kind::FullDisk => Blow::Disk(DiskFaults { full: true, only_replicas: replicas, ..DiskFaults::default() }),
        _ => Blow::Power(torn(dice)),
    };
    // A fault of the guest can only target the guest's node.
    let place =
        if matches!(blow, Blow::Hang(Target::Guest) | Blow::Crash(Target::Guest)) { Place::Home } else { place };
    strike(dice, place, blow)
}

/// Applies a fault to reads, writes, syncs, or all three.
fn operations(dice: &mut Rng, fault: Option<DiskFault>, only_replicas: bool) -> DiskFaults {
    let good = DiskFaults { only_replicas, ..DiskFaults::default() };
    dice.one_of([
        DiskFaults { read: fault, ..good },
        DiskFaults { write: fault, ..good },
        DiskFaults { sync: fault, ..good },
        DiskFaults { read: fault, write: fault, sync: fault, ..good },
    ])
}

/// Returns two faults on two nodes that overlap or follow each other closely.
fn two(dice: &mut Rng) -> Vec<Strike> {
    let kinds = [dice.one_of(SINGLE), dice.one_of(SINGLE)];
    let places = dice.one_of([
        [Place::Home, Place::Peer],
        [Place::Peer, Place::Home],
        [Place::Home, Place::Witness],
        [Place::Witness, Place::Home],
        [Place::Peer, Place::Witness],
    ]);
    let mut strikes: Vec<Strike> =
        kinds.into_iter().zip(places).map(|(kind, place)| of_kind(dice, kind, place)).collect();
    if strikes.iter().any(|it| it.blow.may_cost_a_medium()) || strikes[0].place == strikes[1].place {
        // When one replica's device fails, the other must stay in sync, or the last complete replica would be lost
        // (protocol, G1). Nor can a fault be injected into a node that is off.
        let keep = usize::from(strikes[1].blow.may_cost_a_medium());
        strikes[1 - keep].place = Place::Witness;
        if strikes[keep].place == Place::Witness {
            strikes[keep].place = Place::Home;
        }
        if strikes[1 - keep].blow.is_of_guest() {
            strikes[1 - keep].blow = Blow::Power(None);
        }
    }
    strikes[1].after = dice.between(Duration::ZERO, APART);
    strikes
}

/// Simulates the loss of the switches. After a long outage, the ports return within two seconds of each other.
fn total_cut(dice: &mut Rng, long: bool) -> Vec<Strike> {
    let (least, most) = TOTAL_CUT[usize::from(!long)];
    let (lasts, spread) = (dice.between(least, most), Duration::from_secs(if long { 2 } else { 0 }));
    let cut = |place| Strike {
        place,
        blow: Blow::Cable(Cable::Both, Cut::Both),
        after: Duration::ZERO,
        lasts: lasts + spread.mul_f64(dice.fraction()),
    };
    [Place::Home, Place::Peer, Place::Witness].map(cut).into()
}

/// Slows the witness' fsync by up to a second and kills the master, so that the election needs the slow vote.
fn slow_witness(dice: &mut Rng) -> Vec<Strike> {
    let delay = dice.between(Duration::from_millis(200), Duration::from_secs(1));
    let sync = Some(DiskFault::Slow(Duration::from_millis(delay.as_millis() as u64)));
    let (blow, second) = (Blow::Disk(DiskFaults { sync, ..DiskFaults::default() }), Duration::from_secs(1));
    vec![
        Strike { place: Place::Witness, blow, after: Duration::ZERO, lasts: LASTS.1 },
        Strike { place: Place::Master, blow: Blow::Power(torn(dice)), after: second, lasts: LASTS.1 - second },
    ]
}

/// Loses the witness and a server, one well after the other. The remaining server has no quorum for a while.
fn two_losses(dice: &mut Rng, witness_first: bool) -> Vec<Strike> {
    let power = Blow::Power(torn(dice));
    let server = (dice.one_of([Place::Home, Place::Peer]), dice.one_of([power, Blow::Reboot]));
    let witness = (Place::Witness, dice.one_of([Blow::Power(None), Blow::Cable(Cable::Both, Cut::Both)]));
    let (first, second) = if witness_first { (witness, server) } else { (server, witness) };
    // Longer than a lease.
    let lasts = dice.between(LASTS.1 / 2, LASTS.1 * 3 / 4);
    vec![
        Strike { place: first.0, blow: first.1, after: Duration::ZERO, lasts: SECOND_LOSS_DELAY + lasts },
        Strike { place: second.0, blow: second.1, after: SECOND_LOSS_DELAY, lasts },
    ]
}

impl Blow {
    /// Returns whether the fault may cause a replica to be detached.
    pub fn may_cost_a_medium(self) -> bool {
        let Blow::Disk(faults) = self else { return false };
        faults.full || [faults.read, faults.write, faults.sync].contains(&Some(DiskFault::Fails))
    }

    /// Returns whether the fault leaves no process to pause the guests when the node's lease expires.
    pub fn leaves_guests_alone(self) -> bool {
        matches!(self, Blow::Hang(Target::Both))
    }

    fn is_of_guest(self) -> bool {
        matches!(self, Blow::Hang(Target::Guest) | Blow::Crash(Target::Guest))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Target::Daemon => "daemon",
            Target::Guard => "guard",
            Target::Both => "guard and daemon",
            Target::Guest => "guest",
        })
    }
}

impl fmt::Display for Blow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Blow::Power(None) => f.write_str("power failure"),
            Blow::Power(Some(_)) => f.write_str("power failure with torn writes"),
            Blow::Reboot => f.write_str("clean shutdown"),
            Blow::Cable(cable, cut) => {
                let cable = match cable {
                    Cable::Public => "public link",
                    Cable::Replication => "replication link",
                    Cable::Both => "both links",
                };
                write!(f, "{cable}: {cut}")
            }
            Blow::Hang(target) => write!(f, "{target} paused"),
            Blow::Crash(target) => write!(f, "{target} killed"),
            Blow::Disk(faults) => write!(f, "disk: {faults}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(seed: u64, count: usize) -> Vec<Round> {
        let mut plan = Plan::new(seed);
        (0..count).map(|_| plan.round()).collect()
    }

    #[test]
    fn a_seed_is_one_order_of_faults() {
        assert_eq!(rounds(7, 100), rounds(7, 100));
        assert_ne!(rounds(7, 20), rounds(8, 20));
        // A shorter run is a prefix of a longer one.
        assert_eq!(rounds(7, 100)[..30], rounds(7, 30));
    }

    #[test]
    fn every_kind_comes_before_any_comes_again() {
        for seed in 0..50 {
            let all = rounds(seed, SINGLE.len() + COMPOSED.len());
            let count = |wanted: &dyn Fn(&Round) -> bool| all.iter().filter(|round| wanted(round)).count();
            assert_eq!(count(&|round| matches!(round.scene, Scene::Migration(..))), 1);
            assert_eq!(count(&|round| matches!(round.scene, Scene::Takeover(_))), 1);
            assert_eq!(count(&|round| round.strikes.len() == 2), 4);
            assert_eq!(count(&|round| round.scene == Scene::TotalCut), 1);
            assert_eq!(count(&|round| matches!(round.strikes[..], [Strike { blow: Blow::Reboot, .. }])), 1);
            let is_disk = |round: &Round| matches!(round.strikes[..], [Strike { blow: Blow::Disk(_), .. }]);
            assert_eq!(count(&is_disk), 3);
        }
    }

    #[test]
    fn a_hundred_faults_have_a_long_total_cut_and_both_orders_of_two_losses() {
        for seed in 0..50 {
            let all = rounds(seed, 100);
            let is_long = |round: &&Round| round.strikes.iter().all(|it| it.lasts > Duration::from_secs(60));
            let long: Vec<_> = all.iter().filter(is_long).collect();
            assert!(matches!(long[..], [Round { scene: Scene::TotalCut, strikes }] if strikes.len() == 3), "{long:?}");
            let witness_first = all.iter().filter_map(|round| match round.strikes[..] {
                [first, second] if second.after == SECOND_LOSS_DELAY => {
                    assert_eq!(first.lasts, second.after + second.lasts, "both are away at the same time");
                    assert_ne!(first.place == Place::Witness, second.place == Place::Witness);
                    Some(first.place == Place::Witness)
                }
                _ => None,
            });
            assert_eq!(witness_first.collect::<Vec<_>>(), [true, false, true, false]);
            let end = |round: &Round| round.strikes.iter().map(|it| it.after + it.lasts).max().unwrap();
            let faulty: Duration = all.iter().map(end).sum();
            assert!(faulty < Duration::from_secs(10 * 60), "{faulty:?}");
        }
    }

    #[test]
    fn no_round_may_cost_data() {
        for round in (0..200).flat_map(|seed| rounds(seed, 60)) {
            let [one, other] = &round.strikes[..] else { continue };
            assert_ne!(one.place, other.place, "{round:?}");
            for (medium, other) in [(one, other), (other, one)] {
                if medium.blow.may_cost_a_medium() && medium.place != Place::Witness {
                    assert_eq!(other.place, Place::Witness, "{round:?}");
                }
            }
        }
    }

    #[test]
    fn a_guest_is_struck_where_it_is() {
        for round in (0..200).flat_map(|seed| rounds(seed, 60)) {
            assert!(round.strikes.iter().all(|it| !it.blow.is_of_guest() || it.place == Place::Home), "{round:?}");
        }
    }

    #[test]
    fn without_fault_points_the_same_faults_come_by_time() {
        let (mut plan, lease) = (Plan::new(7), Duration::from_secs(3));
        for round in (0..200).map(|_| plan.round()) {
            let timed = round.clone().timed(lease);
            let faults = |round: &Round| round.strikes.iter().map(|it| (it.place, it.blow)).collect::<Vec<_>>();
            assert_eq!(faults(&timed), faults(&round));
            match (round.scene, timed.scene, &timed.strikes[..]) {
                (Scene::Migration(..), Scene::TimedMigration(_), _) => {}
                (Scene::Takeover(_), Scene::Work, [first, second]) => {
                    assert!(first.after.is_zero() && second.after > lease, "{timed:?}");
                    assert_eq!(first.lasts, second.after + second.lasts, "they end together");
                }
                _ => assert!(matches!(round.scene, Scene::Work | Scene::TotalCut) && timed == round, "{timed:?}"),
            }
        }
    }
}
