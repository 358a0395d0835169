//! Executes a script in a simulated cluster without random faults.

use crate::cluster::Plan;
use crate::cluster::members::{index, node_id};
use crate::cluster::node::{Disks, Role};
use crate::cluster::world::{Ev, World};
use crate::disaster::course::Course;
use crate::disaster::steps::{Claim, Deed, Names, Step, Steps, What};

/// The interval between checks for changes to report, in microseconds.
const LOOK: u64 = 5_000;
/// A guest whose disk has not responded for this many microseconds does not count as running.
const SILENT: u64 = 500_000;

/// A claim that must hold from a given time on.
struct Held {
    line: usize,
    text: String,
    claim: Claim,
    names: Names,
    since: u64,
}

/// A cluster and the progress of a script.
pub struct Stage<'a> {
    world: World,
    steps: &'a Steps,
    holds: Vec<Held>,
    /// When the previous step finished.
    over: u64,
    course: Course,
    told: u64,
    tell: &'a mut dyn FnMut(String),
}

impl<'a> Stage<'a> {
    /// Returns a player at the start of the script.
    ///
    /// # Errors
    /// The cluster can't be created.
    pub fn new(steps: &'a Steps, seed: u64, tell: &'a mut dyn FnMut(String)) -> Result<Self, String> {
        let settings = model::HaSettings::default();
        let plan = Plan { kinds: steps.kinds, disks: steps.instances, ha: true, settings, ..Plan::new(seed) };
        let mut world = World::new(plan)?;
        world.faults = false;
        let mut course = Course::default();
        course.news(&world);
        Ok(Self { world, steps, holds: Vec::new(), over: 0, course, told: 0, tell })
    }

    /// Executes all steps.
    ///
    /// # Errors
    /// The first claim that does not hold, or a violated invariant.
    pub fn run(mut self) -> Result<(), String> {
        self.block(&self.steps.steps)
    }

    fn block(&mut self, steps: &[Step]) -> Result<(), String> {
        for step in steps {
            match &step.what {
                What::Repeat(count, steps) => {
                    for round in 1..=*count {
                        self.say(&format!("--- round {round} of {count}"));
                        self.block(steps)?;
                    }
                    continue;
                }
                What::At { time, since_step, deed, names } => {
                    let due = if *since_step { self.over + time } else { *time };
                    if due < self.world.now {
                        return Err(self.blame(step.line, &step.text, "that time has already passed"));
                    }
                    while self.world.now < due {
                        self.advance()?;
                    }
                    self.say(&format!("> {}", step.text));
                    self.act(*deed, names);
                }
                What::Until { claim, names, within } => self.wait(step, *claim, names, *within)?,
                What::Holds { claim, names } => {
                    self.say(&format!("> {}", step.text));
                    let (names, since) = (names.clone(), self.world.now);
                    self.holds.push(Held { line: step.line, text: step.text.clone(), claim: *claim, names, since });
                    self.look_at_holds()?;
                }
            }
            self.over = self.world.now;
        }
        Ok(())
    }

    fn wait(&mut self, step: &Step, claim: Claim, names: &Names, within: u64) -> Result<(), String> {
        let begun = self.world.now;
        let mut look_at = 0;
        loop {
            if self.world.now >= look_at {
                look_at = self.world.now + LOOK / 5;
                if is_so(&self.world, claim, names, begun) {
                    break;
                }
            }
            if self.world.now > begun + within {
                let why = self.world.disorder().unwrap_or_else(|| "everything else is healthy".to_owned());
                return Err(self.blame(step.line, &step.text, &format!("the claim does not hold; {why}")));
            }
            self.advance()?;
        }
        self.look();
        let took = (self.world.now - begun) / 1000;
        self.say(&format!("> {}: after {}.{:03} s", step.text, took / 1000, took % 1000));
        Ok(())
    }

    /// Handles the next event and checks the invariants and standing claims.
    fn advance(&mut self) -> Result<(), String> {
        self.world.next();
        if self.world.now >= self.told + LOOK {
            self.look();
        }
        if let Some(violation) = &self.world.violation {
            return Err(format!("an invariant was violated {violation}"));
        }
        self.look_at_holds()
    }

    fn look_at_holds(&mut self) -> Result<(), String> {
        let broken = self.holds.iter().find(|held| !is_so(&self.world, held.claim, &held.names, held.since));
        let Some(Held { line, text, .. }) = broken else { return Ok(()) };
        let why = self.blame(*line, text, "the claim no longer holds");
        self.look();
        Err(why)
    }

    fn look(&mut self) {
        self.told = self.world.now;
        for news in self.course.news(&self.world) {
            self.say(&format!("  {news}"));
        }
    }

    fn say(&mut self, what: &str) {
        let millis = self.world.now / 1000;
        (self.tell)(format!("{:>4}.{:03} s {what}", millis / 1000, millis % 1000));
    }

    fn blame(&self, line: usize, text: &str, why: &str) -> String {
        let millis = self.world.now / 1000;
        format!("line {line}, \"{text}\": at {}.{:03} s {why}", millis / 1000, millis % 1000)
    }

    fn act(&mut self, deed: Deed, names: &Names) {
        let world = &mut self.world;
        if deed == Deed::Heal {
            return world.heal();
        }
        let (nodes, others) = (names.nodes.first(), names.nodes.get(1));
        for node in nodes.into_iter().flatten().copied() {
            match deed {
                Deed::Heal => {}
                Deed::Lead => world.campaign(node, true),
                Deed::PowerOff => world.cut_power(node),
                Deed::PowerOn => world.boot(node),
                Deed::Cut | Deed::Join => {
                    for other in others.into_iter().flatten().copied().filter(|other| *other != node) {
                        for (from, to) in [(node, other), (other, node)] {
                            match deed {
                                Deed::Cut => drop(world.net.cut.insert((from, to))),
                                _ => world.heal_cut(from, to),
                            }
                        }
                    }
                }
                Deed::KillDaemon => {
                    world.kill(node, Role::Daemon);
                    let back = world.rng.range(50_000, 300_000);
                    world.after(back, Ev::Start(node, Role::Daemon));
                }
                Deed::StopDisks => world.machines[node].disks = Disks::StandStill,
                Deed::FillLog => world.machines[node].disks = Disks::LogIsFull,
                Deed::FreeDisks | Deed::EmptyLog => world.machines[node].disks = Disks::Good,
                Deed::Starve | Deed::Feed => {
                    world.machines[node].starved = deed == Deed::Starve;
                    world.after(0, Ev::Starve(node));
                }
                Deed::Freeze | Deed::Thaw => {
                    world.machines[node].frozen = deed == Deed::Freeze;
                    for role in [Role::Guard, Role::Daemon] {
                        match deed {
                            Deed::Freeze => world.pause(node, role),
                            _ => world.go_on(node, role),
                        }
                    }
                }
            }
        }
    }
}

/// Returns whether a claim holds. `since` is the time from which events count.
fn is_so(world: &World, claim: Claim, names: &Names, since: u64) -> bool {
    let nodes = names.nodes.first().map(Vec::as_slice).unwrap_or_default();
    let mut died = world.deaths.iter().filter(|(at, _)| *at >= since).map(|(_, node)| node);
    let mut vms = names.instances.iter().copied();
    match claim {
        Claim::Order => {
            let daemons = world.machines.iter().all(|machine| machine.daemon.is_some());
            daemons && world.disorder().is_none()
        }
        Claim::InSync => (0..world.plan.disks).all(|disk| world.is_in_sync(disk)),
        Claim::NobodyDied => died.next().is_none(),
        Claim::OnlyDied => died.all(|node| nodes.contains(node)),
        Claim::Died => nodes.iter().all(|node| world.deaths.iter().any(|(at, dead)| *at >= since && dead == node)),
        Claim::Master => {
            let office = world.raft.state.office.map(|office| index(office.node));
            office.is_some_and(|node| nodes.contains(&node) && world.raft.members[node].leader.is_some())
        }
        Claim::RunsOn => vms.all(|vm| runs(world, vm).any(|node| nodes.contains(&node)) && is_answered(world, vm)),
        Claim::Runs => vms.all(|vm| runs(world, vm).next().is_some() && is_answered(world, vm)),
        Claim::Stays => vms.all(|vm| {
            let instance = world.raft.state.instances.get(&crate::cluster::members::instance_id(vm));
            let owner = instance.and_then(|instance| instance.owner);
            let is_there = |node: &usize| world.machines[*node].guests.values().any(|guest| guest.disk == vm);
            nodes.iter().any(|node| owner.is_some_and(|owner| owner.node == node_id(*node)) && is_there(node))
        }),
        Claim::Once => vms.all(|vm| runs(world, vm).count() < 2),
        Claim::Waits => vms.all(|vm| world.now <= world.shared[vm].answered.max(since) + names.time),
    }
}

/// Returns the node of each process in which an instance's vCPUs are running.
fn runs(world: &World, vm: usize) -> impl Iterator<Item = usize> {
    let machines = world.machines.iter().enumerate().filter(|(_, machine)| !machine.frozen);
    machines.flat_map(move |(node, machine)| {
        machine.guests.values().filter(move |guest| guest.disk == vm && guest.runs()).map(move |_| node)
    })
}

fn is_answered(world: &World, vm: usize) -> bool {
    world.now <= world.shared[vm].answered + SILENT
}
