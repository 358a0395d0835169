//! What operators, guests and faults do to a site, and the passing of time.

use std::sync::Arc;
use std::task::{Context, Waker};

use futures::future::BoxFuture;
use jobs::Runner;
use model::availability::{Observation, Observations, RunChange};
use model::standby::{self, Promotion};
use model::testing::INSTANCE;
use model::{AdminState, Command, InstanceChange, InstanceId, JobId, JobStatus, NewJob, Timestamp};
use parking_lot::Mutex;
use seeded::Rng;
use serde_json::{Value, json};

use super::port::Port;
use super::world::{NAME, NODE, Site, TARGET, World, cluster_id};
use super::{Mutant, Tally};

const TICK_MICROS: u64 = 100_000;
/// Far more than any job takes.
const MAX_TICKS: usize = 5000;
/// The index of a site that only writes to the target.
const STRANGER: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operation {
    Startup,
    Reboot,
    Shutdown,
    Backup,
    /// Activates the disks, and overwrites them.
    WriteOnHost,
    Add,
    Update,
    Test,
    Handover,
    Promote,
    PromotePlanned,
    Remove,
    /// Restores the instance, and starts it.
    Restore {
        source_is_off: bool,
    },
    RestoreSite {
        source_is_off: bool,
    },
    Follow,
    /// The master's job that adds what a subscription lacks.
    FollowUp,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// Runs a job that must succeed.
    Run(Operation),
    /// Runs a job that must fail.
    Refused(Operation),
    /// Submits a job once the site's previous one has ended, and lets this many ticks pass.
    Begin(Operation, usize),
    /// Waits until a job has changed the disk.
    AwaitWrite,
    KillJob,
    /// The master exchanges marks and lists with the target, and queues the job that is due.
    Survey,
    Write,
    IgnoreShutdown(bool),
    PowerFailure,
    CutOff(bool),
    /// Removes the backup that the site's copy holds.
    ExpireHeld,
    /// Proposes that the instance may start, as any job could.
    MarkOnline,
    DamageDisk,
    /// Stores backups of another instance of this site, and of this instance by a third cluster.
    StoreNamesakes,
    ExpireNamesakes,
    ForgeMark,
    /// Damages the list that was stored last.
    DamageList,
    /// The server reports that the guest runs.
    ReportGuest,
}

pub type Script = [(usize, Step)];

impl Operation {
    fn opcode(self) -> Value {
        match self {
            Self::Startup => json!({"OP_ID": "OP_INSTANCE_STARTUP", "instance_name": NAME}),
            Self::Reboot => json!({"OP_ID": "OP_INSTANCE_REBOOT", "instance_name": NAME, "reboot_type": "full"}),
            Self::Shutdown => json!({"OP_ID": "OP_INSTANCE_SHUTDOWN", "instance_name": NAME}),
            Self::Backup => json!({"OP_ID": "OP_BACKUP_RUN", "instance_name": NAME, "target": TARGET}),
            Self::WriteOnHost => json!({"OP_ID": "OP_INSTANCE_ACTIVATE_DISKS", "instance_name": NAME}),
            Self::Add => json!({"OP_ID": "OP_STANDBY_ADD", "instance_name": NAME, "target": TARGET, "replace": true}),
            Self::Update => json!({"OP_ID": "OP_STANDBY_UPDATE", "instance_name": NAME}),
            Self::Test => json!({"OP_ID": "OP_STANDBY_TEST", "instance_names": [NAME]}),
            Self::Handover => json!({"OP_ID": "OP_STANDBY_HANDOVER", "instance_name": NAME, "target": TARGET}),
            Self::Promote => json!({"OP_ID": "OP_STANDBY_PROMOTE", "instance_names": [NAME]}),
            Self::PromotePlanned => json!({"OP_ID": "OP_STANDBY_PROMOTE", "instance_names": [NAME], "planned": true}),
            Self::Remove => json!({"OP_ID": "OP_INSTANCE_REMOVE", "instance_name": NAME}),
            // Only a recovery accepts a single server.
            Self::Restore { source_is_off } => json!({"OP_ID": "OP_BACKUP_RESTORE", "instance_name": NAME,
                "target": TARGET, "recovery": true, "start": true, "source_is_off": source_is_off}),
            Self::RestoreSite { source_is_off } => {
                json!({"OP_ID": "OP_BACKUP_RESTORE_SITE", "target": TARGET, "source_is_off": source_is_off})
            }
            Self::Follow | Self::FollowUp => json!({"OP_ID": "OP_STANDBY_FOLLOW", "target": TARGET}),
        }
    }
}

impl Step {
    pub fn draw(rng: &mut Rng) -> Self {
        use Operation::*;
        match rng.below(100) {
            0..55 => {
                let all =
                    [Startup, Shutdown, Backup, Backup, Add, Add, Update, Test, Handover, Promote, PromotePlanned];
                Self::Begin(rng.one_of(all), rng.below(80))
            }
            55..67 => Self::Write,
            67..79 => Self::PowerFailure,
            79..85 => Self::CutOff(rng.chance(25)),
            85..92 => Self::Survey,
            92..96 => Self::KillJob,
            96..98 => Self::IgnoreShutdown(rng.chance(50)),
            _ => Self::ExpireHeld,
        }
    }
}

pub struct Simulation {
    pub world: Arc<Mutex<World>>,
    /// `None` after a power failure.
    runners: [Option<BoxFuture<'static, ()>>; 2],
    trace: bool,
}

impl Simulation {
    pub fn new(trace: bool) -> Self {
        Self { world: Arc::new(Mutex::new(World::new())), runners: [None, None], trace }
    }

    pub fn play(&mut self, script: &Script) -> Result<(), String> {
        for &(site, step) in script {
            if matches!(step, Step::Run(_) | Step::Refused(_) | Step::Begin(..) | Step::Survey) {
                self.finish_job(site)?;
            }
            if self.trace {
                eprintln!("site {site}: {step:?}");
            }
            self.world.lock().begin(site, step);
            match step {
                Step::Run(_) | Step::Refused(_) => {
                    self.finish_job(site)?;
                    let (status, result) = self.last_outcome(site);
                    if (status == JobStatus::Success) != matches!(step, Step::Run(_)) {
                        return Err(format!("scenario: at site {site}, {step:?} has ended with {result}"));
                    }
                }
                Step::Begin(_, ticks) => (0..ticks).try_for_each(|_| self.tick())?,
                Step::AwaitWrite => {
                    let before = self.world.lock().sites[site].blocks();
                    self.wait(site, "a write", |site| site.blocks() != before)?;
                }
                Step::PowerFailure => self.runners[site] = None,
                _ => {}
            }
        }
        self.tick()
    }

    /// Ends the faults. The masters' surveys alone must then undo what is unfinished, and report a conflict.
    pub fn recover(mut self) -> Result<Tally, String> {
        for site in [0, 1, 0, 1] {
            self.finish_job(site)?;
            // A failed update is repeated only after some minutes.
            self.world.lock().tally.micros += 600_000_000;
            self.play(&[(site, Step::CutOff(false)), (site, Step::Survey)])?;
            self.finish_job(site)?;
        }
        let mut world = self.world.lock();
        (0..2).for_each(|site| world.check_recovered(site));
        world.violation.take().map_or(Ok(world.tally), Err)
    }

    fn last_outcome(&self, site: usize) -> (JobStatus, Value) {
        let world = self.world.lock();
        let job = &world.sites[site].state.jobs[&JobId(world.sites[site].job)];
        (job.status, job.ops[0].result.clone())
    }

    fn finish_job(&mut self, site: usize) -> Result<(), String> {
        self.wait(site, "the end of its job", |site| !site.is_busy())
    }

    fn wait(&mut self, site: usize, what: &str, holds: impl Fn(&Site) -> bool) -> Result<(), String> {
        for _ in 0..MAX_TICKS {
            if holds(&self.world.lock().sites[site]) {
                return Ok(());
            }
            self.tick()?;
        }
        Err(format!("liveness: site {site} waits in vain for {what}"))
    }

    /// Lets each site's job have one effect.
    fn tick(&mut self) -> Result<(), String> {
        self.world.lock().tally.micros += TICK_MICROS;
        for site in 0..2 {
            if !self.world.lock().sites[site].is_busy() {
                continue;
            }
            let start = || Runner::new(Arc::new(Port { world: Arc::clone(&self.world), site })).run();
            // The runner never ends.
            let _ = self.runners[site].get_or_insert_with(start).as_mut().poll(&mut Context::from_waker(Waker::noop()));
            self.world.lock().finish_rollback(site);
            if self.trace && !self.world.lock().sites[site].is_busy() {
                eprintln!("site {site}: the job has ended with {}", self.last_outcome(site).1);
            }
        }
        self.world.lock().violation.take().map_or(Ok(()), Err)
    }
}

impl World {
    /// Does the part of a step that takes no time.
    fn begin(&mut self, site: usize, step: Step) {
        match step {
            Step::Run(operation) | Step::Refused(operation) | Step::Begin(operation, _) => {
                let ops = vec![(operation.opcode(), format!("{operation:?}"))];
                let job = NewJob { ops, priority: 0, depends: Vec::new(), user: "root".into() };
                self.submit(site, operation, Command::SubmitJob(job));
            }
            Step::AwaitWrite => {}
            Step::KillJob => {
                let job = JobId(self.sites[site].state.last_job);
                // It may have ended.
                let _ = self.commit(site, vec![Command::KillJob { job }]);
            }
            Step::Survey => self.survey(site),
            Step::Write => self.write_in_guest(site),
            Step::IgnoreShutdown(ignores) => self.sites[site].server.ignores_shutdown = ignores,
            Step::PowerFailure => {
                self.sites[site].kill_guest();
                self.boot(site);
            }
            Step::CutOff(is_cut_off) => self.sites[site].is_cut_off = is_cut_off,
            Step::ExpireHeld => {
                if let Some(held) = self.sites[site].held {
                    self.backups[held].is_expired = true;
                }
            }
            Step::MarkOnline => {
                let change = Box::new(InstanceChange::want(AdminState::Down));
                // The invariants judge whether it had to be rejected.
                let _ = self.commit(site, vec![Command::ModifyInstance { instance: INSTANCE, change }]);
            }
            Step::DamageDisk => {
                self.sites[site].server.is_damaged = true;
                self.write_on_host(site);
            }
            Step::StoreNamesakes => {
                for (instance, maker) in [(InstanceId(self.new_uuid()), site), (INSTANCE, STRANGER)] {
                    let mut backup = self.backups[0].clone();
                    backup.entry.id = self.new_uuid().to_string();
                    (backup.entry.instance_id, backup.entry.cluster_id) = (instance, Some(cluster_id(maker)));
                    self.backups.push(backup);
                }
            }
            Step::ExpireNamesakes => self.backups.iter_mut().rev().take(2).for_each(|backup| backup.is_expired = true),
            Step::ForgeMark => self.marks.push(Promotion {
                instance: INSTANCE,
                number: u32::MAX,
                site: standby::Site { id: cluster_id(STRANGER), name: "forger".into() },
                at: Timestamp(0),
                repository_id: TARGET.into(),
            }),
            Step::DamageList => self.lists.iter_mut().rev().take(1).for_each(|(_, is_damaged)| *is_damaged = true),
            Step::ReportGuest => {
                let own = &self.sites[site];
                if let Some((guest, by)) = own.server.guest.zip(own.state.live(NODE))
                    && !self.has(Mutant::ForgetsEarlierRun)
                {
                    let clock_us = self.tally.micros;
                    let seen = vec![Observation { run: guest.run, clock_us, what: RunChange::Running }];
                    self.must_commit(site, Command::Observe(Observations { by, clock_us, seen, failed_by: None }));
                }
            }
        }
    }

    fn submit(&mut self, site: usize, operation: Operation, command: Command) {
        let of_other = self.marks.iter().filter(|mark| mark.site.id == cluster_id(1 - site));
        self.sites[site].readable_mark = of_other.map(|mark| mark.number).max().unwrap_or(0);
        let own = &mut self.sites[site];
        let recorded = own.state.sites.elsewhere.get(&INSTANCE).map_or(0, |mark| mark.number);
        own.known_mark = if own.has_surveyed { recorded } else { own.readable_mark };
        self.sites[site].operation = Some(operation);
        self.must_commit(site, command);
        let own = &mut self.sites[site];
        (own.job, own.has_listed) = (own.state.last_job, false);
    }

    /// Records the marks. A site that is cut off gives up, and is then excused for what it did not know.
    pub fn read_marks(&mut self, site: usize) {
        self.sites[site].has_surveyed = true;
        if self.sites[site].is_cut_off {
            self.sites[site].known_mark =
                self.sites[site].state.sites.elsewhere.get(&INSTANCE).map_or(0, |mark| mark.number);
            return;
        }
        let state = Arc::clone(&self.sites[site].view);
        let limit = if self.has(Mutant::BelievesAnyNumber) { Timestamp(u64::MAX) } else { self.now(site) };
        for command in protocol::standby::news(&state, &self.marks, limit) {
            self.must_commit(site, command);
        }
    }

    /// One round of the master's loop.
    fn survey(&mut self, site: usize) {
        let (now, mut listing) = (self.now(site), Vec::new());
        let state = Arc::clone(&self.sites[site].view);
        self.read_marks(site);
        if !self.sites[site].is_cut_off {
            if !self.has(Mutant::MarksOnlyOnce) {
                self.marks.extend(query::standby::unmarked(&state, TARGET, &self.marks));
            }
            if !self.has(Mutant::ListsOnlyWithBackups) {
                self.lists.extend(state.instance_list(TARGET, now).map(|list| (list, false)));
            }
            (listing, self.sites[site].has_listed) = (self.listing(site), true);
        }
        for command in query::standby::due_additions(&self.sites[site].view, TARGET, &self.last_lists(), &listing, now)
        {
            self.submit(site, Operation::FollowUp, command);
        }
        for command in query::standby::due_updates(&self.sites[site].view, TARGET, &listing, now) {
            self.submit(site, Operation::Update, command);
        }
    }
}
