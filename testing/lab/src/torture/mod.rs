//! `cardume lab torture`: injects a series of random faults into a temporary lab while guests write. After each fault
//! the cluster must return to health, with no acknowledged write missing and no guest rebooted without cause.
//!
//! ```text
//!   plan (seed) ─► inject: start, hold, clear a fault ─► health: in service, in sync ─► next round
//!                       monitor: guests respond, write, and never run twice
//! ```

mod audit;
mod busy;
mod command;
mod grey;
mod health;
mod inject;
mod jobs;
mod monitor;
mod plan;
mod verdict;

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use model::HistoryEvent;
use protocol::wire::{Request, Why};
use serde::Serialize;

pub use command::TortureArgs;
pub(crate) use command::run as command;
pub use plan::{STEPS, Side};

use crate::demo::save_logs;
use crate::{Api, Config, Guests, Lab, Running, other_node};
use inject::{Roles, run_schedule};
use monitor::GuestMonitor;
use plan::{FaultKind, Injection, Phase, Plan, Round};

/// The timeout for each expected event.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
/// If the wait for replicas or leases takes longer than this, the guests are checked again.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// The guest that faults target and that is migrated.
const FIRST_GUEST: &str = "vm1";
/// Longer than the default, so that load on a small host that runs all nodes is not mistaken for a node failure.
const LEASE_DURATION: Duration = Duration::from_secs(3);

/// The configuration of a torture run.
#[derive(Debug, Clone)]
pub struct Torture {
    /// The lab's configuration. The nodes and their disks are overridden.
    pub config: Config,
    /// The number of faults.
    pub faults: u32,
    /// Whether they are grey faults, in which a part half works.
    pub grey: bool,
    /// Whether the grey faults include those of a standby site.
    pub standby: bool,
    /// Whether the faults hit imports, backups, test boots and updates instead.
    pub jobs: bool,
    /// Whether the faults hit a site with three servers, large disks and a full job queue instead.
    pub busy: bool,
    /// Whether the first guest has `ft=on`.
    pub ft: bool,
    /// The seed that determines the faults.
    pub seed: u64,
    /// The number of initial faults to skip.
    pub skip: u32,
    /// Where logs are saved after a failure.
    pub logs: PathBuf,
    /// Whether to leave the lab running after a failure.
    pub keep: bool,
}

#[derive(Debug, Clone, Serialize)]
pub struct FaultOutcome {
    /// The fault's position in the sequence, from 1.
    pub number: u32,
    /// The time of injection, in seconds since the guests first ran.
    pub at_s: f64,
    /// A description of the fault, its node and its duration.
    pub what: String,
    /// A description of the outcome.
    pub outcome: String,
    /// Seconds from the end of the fault until all guests responded with no write lost. `None` if they never did.
    pub in_service_s: Option<f64>,
    /// Seconds from the end of the fault until all replicas were in sync and all nodes armed, if they ever were.
    #[serde(rename = "whole_s")]
    pub healthy_s: Option<f64>,
    /// The guests that rebooted, each with the reason.
    pub booted: Vec<String>,
}

/// The results of a torture run.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub seed: u64,
    /// All faults, in order.
    pub faults: Vec<FaultOutcome>,
    /// The number of writes that the guests acknowledged, all of which were verified.
    pub answers: usize,
    /// The duration of the run, in seconds.
    pub lasted_s: f64,
    /// The failure, if any: the last fault was not survived, or the final check failed.
    pub failure: Option<String>,
}

impl Report {
    /// Announces a fault, runs its round, and records and prints the outcome.
    fn inject(
        &mut self,
        number: u32,
        of: u32,
        start: Instant,
        what: String,
        print: &mut dyn FnMut(&str),
        round: impl FnOnce(&mut FaultOutcome) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let at_s = start.elapsed().as_secs_f64();
        print(&format!("{number:>3}/{of} {at_s:>6.1} s  {what}"));
        let outcome = "not survived".to_owned();
        let mut fault =
            FaultOutcome { number, at_s, what, outcome, in_service_s: None, healthy_s: None, booted: vec![] };
        let result = round(&mut fault);
        print(&format!(" -> {}\n", fault.outcome));
        self.faults.push(fault);
        result
    }
}

impl Torture {
    /// Starts the lab, injects the faults and tears the lab down. `print` receives progress text, including its
    /// newlines. An error means that the lab failed; a fault that was not survived is in the report.
    pub fn run(&self, print: &mut dyn FnMut(&str)) -> anyhow::Result<Report> {
        let guests = Guests::find().map_err(anyhow::Error::msg)?;
        let mut config = Config {
            nodes: 2 + u8::from(self.standby || self.busy),
            witness: !self.busy,
            faulty_disks: !self.busy,
            large_disk: self.busy,
            ..self.config.clone()
        };
        config.private_qemu |= self.ft;
        config.daemon.extend(guests.daemon_options());
        if self.jobs {
            // Not on the faulty disk, where a power failure would take the nodes' QEMU.
            config.use_own_apt("/run/packages");
        }
        let lab = if self.grey { Lab::up_with_clocks(config)? } else { Lab::up(config.with_fault_points())? };
        let start = Instant::now();
        let mut report = Report { seed: self.seed, faults: vec![], answers: 0, lasted_s: 0.0, failure: None };
        let run = if self.busy { busy::run } else { Torture::run_rounds };
        let outcome = run(self, &lab, &guests, &mut report, print);
        report.lasted_s = start.elapsed().as_secs_f64();
        if let Err(error) = outcome {
            report.failure = Some(format!("{error:#}"));
            save_diagnostics(&lab, &self.logs)
                .with_context(|| format!("can't save logs in {}", self.logs.display()))?;
            if self.keep {
                lab.keep()?;
                return Ok(report);
            }
        }
        lab.down()?;
        Ok(report)
    }

    fn run_rounds(
        &self,
        lab: &Lab,
        guests: &Guests,
        report: &mut Report,
        print: &mut dyn FnMut(&str),
    ) -> anyhow::Result<()> {
        let lease = format!("--lease={}", LEASE_DURATION.as_millis());
        let members = ["node01", "node02", "witness"].map(String::from);
        lab.form_of(
            &members,
            &["--enabled-hypervisors=kvm", "--master-netdev=br0", &lease, "-H", &guests.parameters()],
        )?;
        // Commands run on the witness, since either server may be down.
        lab.run_checked("node01", "gnt-cluster modify --witness-commands=yes")?;
        let has_ceph = self.config.ceph_osds > 0;
        if has_ceph {
            lab.add_ceph_pool()?;
        }
        let has_fault_points = !self.grey && lab.has_fault_points("node01")?;
        if self.grey {
            grey::prepare(lab)?;
            if self.standby {
                grey::sites::prepare(lab, guests)?;
            }
        } else if !has_fault_points && !self.jobs {
            print(
                "This build has no fault points: faults during a migration or takeover are injected after a delay \
                 instead of at a named step.\n",
            );
        }
        let mut monitor = GuestMonitor::create_guests(lab, self.ft)?;
        health::wait_until_in_sync(lab, &mut monitor)?;
        // It must stand in the way of no recovery. The other modes add instances, which it may refuse.
        if !self.grey && !self.jobs {
            lab.run_checked("node01", "cardume cluster modify --keep-protection=yes")?;
        }
        let (mut plan, mut grey_plan, mut wrong) =
            (Plan::new(self.seed), grey::GreyPlan::new(self.seed, has_ceph, self.standby), Vec::new());
        let mut changes = audit::Changes::default();
        let start = Instant::now();
        for number in 1..=self.faults {
            let round = if has_fault_points { plan.round() } else { plan.round().timed(LEASE_DURATION) };
            let grey_round = self.grey.then(|| grey_plan.round());
            if number <= self.skip {
                continue;
            }
            let roles = Roles { primary: monitor.current_node(FIRST_GUEST)?, master: master(lab)? };
            let job_fault = self.jobs.then(|| jobs::fault(self.seed, number));
            let what = match (&grey_round, job_fault) {
                (Some(grey), _) => grey.describe(&roles.primary),
                (None, Some(job_fault)) => job_fault.describe(&roles),
                (None, None) => describe(&round, &roles),
            };
            changes.make(lab)?;
            let outcome =
                report.inject(number, self.faults, start, what, print, |fault| match (grey_round, job_fault) {
                    (Some(grey), _) => grey.run(lab, &mut monitor, fault).map(|diagnosis| wrong.extend(diagnosis)),
                    (None, Some(job_fault)) => job_fault.run(lab, &mut monitor, &roles, fault),
                    (None, None) => run_round(lab, &mut monitor, &round, &roles, fault),
                });
            report.answers = monitor.answers();
            if outcome.is_err() {
                for (guest, output) in monitor.diagnostics() {
                    fs::create_dir_all(&self.logs)?;
                    fs::write(self.logs.join(format!("guest-{guest}.txt")), output)?;
                }
            }
            outcome?;
        }
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        report.answers = health::final_check(lab, monitor).context("in the final check")?;
        changes.check(lab)?;
        Ok(())
    }
}

/// Runs one round, from a healthy cluster back to a healthy cluster.
fn run_round(
    lab: &Lab,
    monitor: &mut GuestMonitor<'_>,
    round: &Round,
    roles: &Roles,
    it: &mut FaultOutcome,
) -> anyhow::Result<()> {
    let start = SystemTime::now();
    let primaries =
        monitor.names().map(|guest| Ok((guest, monitor.current_node(guest)?))).collect::<anyhow::Result<Vec<_>>>()?;
    let job = inject_round(lab, round, roles)?;
    let ended = Instant::now();
    // The migration may fail, but it must finish.
    let migrated = job.map(|job| job.finish(2 * WAIT_TIMEOUT)).transpose()?;
    let may_overlap = |it: &Injection| it.fault.disables_lease_enforcement() || it.fault == FaultKind::Reboot;
    if migrated.is_some() || round.injections.iter().any(may_overlap) {
        monitor.excuse_double_runs();
    }
    let mut manual_steps = health::wait_until_in_service(lab, monitor, migrated.as_ref().map(|_| FIRST_GUEST))?;
    it.in_service_s = Some(ended.elapsed().as_secs_f64());
    let checked = Instant::now();
    let repairs = health::wait_until_in_sync(lab, monitor)?;
    // Most faults leave nothing to wait for, and the guests have only just been checked.
    if !repairs.is_empty() || checked.elapsed() > RECHECK_DELAY {
        monitor.check()?;
    }
    manual_steps.extend(repairs);
    let booted = monitor.take_rebooted();
    if monitor.protected.is_some() && booted.contains(&FIRST_GUEST) && verdict::must_resume(round) {
        bail!("{FIRST_GUEST} was protected, but has rebooted");
    }
    for (guest, primary) in primaries.iter().filter(|(guest, _)| booted.contains(guest)) {
        let Some(why) = verdict::reason_for_reboot(guest, primary, round, roles, &history(lab, guest, start)?) else {
            bail!(
                "{guest} rebooted, although it was not killed and its node neither failed nor was taken over after a \
                 partition"
            );
        };
        it.booted.push(format!("{guest}: {why}"));
    }
    it.healthy_s = Some(ended.elapsed().as_secs_f64());

    let primary = monitor.current_node(FIRST_GUEST)?;
    let still = if primary == roles.primary { "still" } else { "now" };
    let [in_service, healthy] = [it.in_service_s, it.healthy_s].map(Option::unwrap_or_default);
    it.outcome =
        format!("{FIRST_GUEST} {still} on {primary}, in service after {in_service:.1} s, healthy after {healthy:.1} s");
    if !it.booted.is_empty() {
        it.outcome += &format!(" (booted {})", it.booted.join("; "));
    }
    if !manual_steps.is_empty() {
        it.outcome += &format!(" (by hand: {})", manual_steps.join("; "));
    }
    Ok(())
}

/// Returns the events that the cluster has recorded for a guest since the given time.
fn history(lab: &Lab, guest: &str, since: SystemTime) -> anyhow::Result<Vec<HistoryEvent>> {
    let why: Why = Api::of(&lab.node("witness")?)?.call(&Request::Why { name: guest.to_owned() })?;
    let recent = why.events.into_iter().filter(|event| UNIX_EPOCH + Duration::from_micros(event.at.0) >= since);
    Ok(recent.map(|event| event.record.what).collect())
}

/// Injects and clears the faults of a round. Returns the migration command, if the round started one.
fn inject_round(lab: &Lab, round: &Round, roles: &Roles) -> anyhow::Result<Option<Running>> {
    let begin = |injections: &[Injection]| {
        injections
            .iter()
            .try_for_each(|it| inject::inject_fault(lab, roles.node(it.role), it.fault))
            .context("can't inject a fault")
    };
    let migrate = || lab.node("witness")?.command(["gnt-instance", "migrate", "-f", FIRST_GUEST]).spawn();
    let mut job = None;
    match (round.phase, &round.injections[..]) {
        (Phase::Migration(point, side), injections) => {
            let holder = match side {
                Side::Master => &roles.master,
                Side::Source => &roles.primary,
                Side::Destination => other_node(&roles.primary),
            };
            let hold = lab.hold_at(holder, point)?;
            let mut migrating = migrate()?;
            if !hold.reached(WAIT_TIMEOUT, Some(&mut migrating)) {
                let ended = migrating.finish(WAIT_TIMEOUT)?;
                bail!("the migration did not reach {point}: {}{}", ended.stdout, ended.stderr);
            }
            begin(injections)?;
            job = Some(migrating);
        }
        (Phase::TimedMigration(delay), injections) => {
            job = Some(migrate()?);
            thread::sleep(delay);
            begin(injections)?;
        }
        (Phase::Takeover(point), [first, others @ ..]) => {
            let hold = lab.hold_at(other_node(&roles.primary), point)?;
            begin(std::slice::from_ref(first))?;
            ensure!(hold.reached(WAIT_TIMEOUT, None), "no node was declared dead");
            begin(others)?;
        }
        (_, injections) => {
            run_schedule(lab, roles, injections)?;
            return Ok(None);
        }
    }
    // The holds are released. This sleep is the fault's duration, not a wait for an event.
    thread::sleep(round.injections.iter().map(|it| it.duration).max().unwrap_or_default());
    for it in &round.injections {
        inject::clear_fault(lab, roles.node(it.role), it.fault)?;
    }
    Ok(job)
}

fn describe(round: &Round, roles: &Roles) -> String {
    let injections: Vec<String> = round.injections.iter().map(|injection| roles.describe(injection)).collect();
    match round.phase {
        Phase::Work | Phase::TotalCut => injections.join("; "),
        Phase::Migration(point, _) => format!("{FIRST_GUEST} migrates; at {point} {}", injections.join("; ")),
        Phase::TimedMigration(delay) => {
            format!("{FIRST_GUEST} migrates; after {} ms {}", delay.as_millis(), injections.join("; "))
        }
        Phase::Takeover(point) => injections.join(&format!("; at {point} ")),
    }
}

fn master(lab: &Lab) -> anyhow::Result<String> {
    Ok(lab.run_checked("witness", "gnt-cluster getmaster")?.trim().to_owned())
}

/// Saves the daemon logs and the cluster's status reports after a failure.
fn save_diagnostics(lab: &Lab, dir: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(dir)?;
    save_logs(lab, dir, "");
    let on = lab.node("witness").or_else(|_| busy::any_server(lab))?;
    for (name, line) in [
        ("why-vm1", "cardume why vm1"),
        ("why-vm2", "cardume why vm2"),
        ("why-node01", "cardume why node01"),
        ("why-node02", "cardume why node02"),
        ("disks", "cardume disk status"),
        ("leases", "cardume ha status"),
        ("jobs", "gnt-job list"),
        ("instances", "gnt-instance list"),
        ("verify", "gnt-cluster verify"),
    ] {
        // If the cluster can't respond, save the error instead.
        let output = on.command(line.split(' ')).timeout(Duration::from_secs(30)).output();
        let text = output.map_or_else(|error| error.to_string(), |output| output.stdout + &output.stderr);
        fs::write(dir.join(format!("{name}.txt")), text)?;
    }
    Ok(())
}
