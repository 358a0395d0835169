//! Grey faults, in which a part half works. The outside client is the judge of what the cluster says:
//!
//! 1. When a guest has not answered for 15 s, `status` is not OK and an alert has come.
//! 2. The problem and its alert name the part that was broken.
//! 3. When the fault is removed, the cluster heals by itself or by the command in its advice, and then stays OK.

mod faults;
pub(super) mod sites;

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use protocol::alerts::{Change, Item, Message};
use protocol::health::{HealthReport, Verdict};
use protocol::wire::Request;
use seeded::Rng;

use self::faults::{Effect, GreyFault};
use super::monitor::GuestMonitor;
use super::{FIRST_GUEST, FaultOutcome};
use crate::{Api, Lab, Nas};

/// How long a guest may be silent while the cluster is.
const SILENCE_THRESHOLD: Duration = Duration::from_secs(15);
/// Timeout for naming a fault, and for working around it.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(75);
/// How long `status` has to stay OK.
const STABLE_DURATION: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The words before the command in an advice. Of two sites, this one has the writes that the client has seen.
const CURES: [&str; 3] = ["this cluster's, run '", "and run '", "cause, then run '"];

const SERVERS: [&str; 2] = ["node01", "node02"];
/// The guests' bridge reaches the client through a veth pair and `br0`, which keeps the node's address.
const CREATE_BRIDGE: &str = "ip link add br7 up type bridge; ip link set lower up master br7";
const MOUNT_POOL: &str = "mkdir -p /run/drive /run/pool; mount --bind /run/drive /run/pool";

fn shell(lab: &Lab, node: &str, script: &str) -> anyhow::Result<()> {
    lab.node(node)?.command(["sh", "-ec", script]).checked()?;
    Ok(())
}

/// Sets up what the faults need, before the guests are created.
pub(super) fn prepare(lab: &Lab) -> anyhow::Result<()> {
    for node in SERVERS {
        shell(lab, node, &format!("ip link add upper up master br0 type veth peer name lower; {CREATE_BRIDGE}"))?;
        shell(lab, node, MOUNT_POOL)?;
        // Without segmentation offload, the switch sees packets of their real size.
        shell(lab, node, "ip link set rep gso_max_segs 1")?;
        shell(lab, node, r"printf '#!/bin/sh\n(cat; echo) >>/run/alerts\n' >/run/alert; chmod 755 /run/alert")?;
    }
    lab.run_checked("node01", "cardume cluster modify -N link=br7 -D drbd:sparse=yes")?;
    lab.run_checked("node01", "cardume pool add --directory /run/pool spare")?;
    lab.run_checked("node01", "cardume alert add --command /run/alert judge")?;
    Nas::start(lab)?;
    let location = Nas::target("backups");
    shell(lab, "node01", &format!("cardume backup target add --generate-key --key-file /run/key nas {location}"))?;
    // Without a schedule, each guest would get the problem `backup_missing`.
    lab.run_checked("node01", "cardume backup schedule set --every 4w rarely")?;
    Ok(())
}

/// An endless sequence of grey faults, determined by the seed. Each occurs once before any is repeated.
pub(super) struct GreyPlan {
    rng: Rng,
    remaining: Vec<GreyFault>,
    /// Those that need an optional part of the lab. They come first.
    optional: Vec<GreyFault>,
    has_ceph: bool,
    has_second_site: bool,
}

impl GreyPlan {
    pub fn new(seed: u64, has_ceph: bool, has_second_site: bool) -> Self {
        Self { rng: Rng::new(seed), remaining: Vec::new(), optional: Vec::new(), has_ceph, has_second_site }
    }

    pub fn round(&mut self) -> GreyRound {
        if self.remaining.is_empty() {
            self.remaining = faults::ALL.into();
            if self.has_second_site {
                self.optional.extend(sites::ALL);
            }
            if self.has_ceph {
                self.optional.push(faults::CEPH_UNPLUGGED);
            }
        }
        if let Some(fault) = self.optional.pop() {
            return GreyRound(fault);
        }
        GreyRound(self.remaining.remove(self.rng.below(self.remaining.len())))
    }
}

/// One grey fault, from a healthy cluster back to a healthy cluster.
pub(super) struct GreyRound(GreyFault);

impl GreyRound {
    pub fn describe(&self, node: &str) -> String {
        format!("{node} ({FIRST_GUEST}): {}", self.0.name)
    }

    /// Fails if the cluster does not heal. Otherwise it returns the wrong diagnosis, if any, and the run can go on.
    pub fn run(
        &self,
        lab: &Lab,
        monitor: &mut GuestMonitor<'_>,
        outcome: &mut FaultOutcome,
    ) -> anyhow::Result<Option<String>> {
        let (fault, node) = (&self.0, &monitor.current_node(FIRST_GUEST)?);
        SERVERS.iter().try_for_each(|server| shell(lab, server, ": >/run/alerts"))?;
        monitor.check_no_double_run()?;
        let injection = (fault.inject)(lab, node);
        if fault.effect == Effect::Evacuation {
            monitor.excuse_double_runs();
        }
        let diagnosis = injection.and_then(|()| await_diagnosis(lab, monitor, fault, node));
        let context =
            || diagnosis.as_ref().err().map_or("after the fault".to_owned(), |error| format!("{error:#}; then"));
        (fault.remove)(lab, node).context("can't remove the fault").with_context(context)?;
        let removed = Instant::now();
        monitor.check().with_context(context)?;
        outcome.in_service_s = Some(removed.elapsed().as_secs_f64());
        let commands = heal(lab, node).with_context(context)?;
        let healthy_s = removed.elapsed().saturating_sub(STABLE_DURATION).as_secs_f64();
        if sites::has(fault) {
            sites::clean_up(lab, node)?;
        }
        let (booted, expected) =
            (monitor.take_rebooted(), Vec::from_iter((fault.effect == Effect::Restart).then_some(FIRST_GUEST)));
        ensure!(booted == expected, "these guests have rebooted: {booted:?}");
        outcome.booted.extend(booted.iter().map(|guest| format!("{guest}: {}", fault.name)));
        match diagnosis {
            Ok(told) => {
                outcome.healthy_s = Some(healthy_s);
                outcome.outcome = format!(
                    "{} after {:.1} s, OK {healthy_s:.1} s after its removal",
                    fault.problem.0,
                    told.as_secs_f64()
                );
                outcome.outcome.extend(commands.iter().map(|command| format!(" (as advised: {command})")));
                Ok(None)
            }
            Err(error) => {
                outcome.outcome = format!("WRONG: {error:#}");
                Ok(Some(format!("{}: {error:#}", fault.name)))
            }
        }
    }
}

/// Returns the report without the problems that the lab's host causes by its own disk.
fn status(lab: &Lab) -> anyhow::Result<HealthReport> {
    let mut report: HealthReport = Api::of(&lab.node("node01")?)?.call(&Request::Health)?;
    report.problems.retain(|problem| {
        !["disk_filling", "backup_target_filling", "storage_unsafe"].contains(&problem.code.as_str())
    });
    Ok(report)
}

/// Returns what has begun or happened according to the alerts of this round.
fn alerts(lab: &Lab) -> anyhow::Result<Vec<Item>> {
    let mut items = Vec::new();
    for node in SERVERS {
        let text = lab.run_checked(node, "cat /run/alerts")?;
        items.extend(
            text.lines()
                .filter_map(|line| serde_json::from_str::<Message>(line).ok())
                .flat_map(|message| message.items),
        );
    }
    items.retain(|item| item.change != Change::Ended);
    Ok(items)
}

/// Checks the first two verdicts and the fault's effect. Returns how long the alert took.
fn await_diagnosis(lab: &Lab, monitor: &GuestMonitor<'_>, fault: &GreyFault, node: &str) -> anyhow::Result<Duration> {
    let (injected, code, words) = (Instant::now(), fault.problem.0, fault.problem.1.replace("NODE", node));
    let timeout = DIAGNOSIS_TIMEOUT + if sites::has(fault) { sites::NOTICE_DELAY } else { Duration::ZERO };
    let (mut told, mut is_shown) = (None, fault.effect == Effect::Restart);
    loop {
        sleep(POLL_INTERVAL);
        let silences = monitor.silences(injected);
        let (report, alerts) = (status(lab)?, alerts(lab)?);
        if silences.iter().any(|silence| *silence >= SILENCE_THRESHOLD) && fault.effect != Effect::Restart {
            ensure!(
                !report.problems.is_empty(),
                "a guest has been silent for 15 s, and status says: {}",
                report.summary
            );
            ensure!(!alerts.is_empty(), "a guest has been silent for 15 s, and no alert has come");
        }
        is_shown |= report.problems.iter().any(|problem| problem.code == code && problem.text.contains(&words));
        if alerts.iter().any(|item| item.code == code && item.text.contains(&words)) {
            told.get_or_insert(injected.elapsed());
        }
        let answers = |silence: &Duration| *silence < 2 * POLL_INTERVAL;
        let has_copies = report
            .instances
            .iter()
            .filter_map(|instance| instance.copies)
            .all(|copies| copies.in_sync == copies.wanted);
        let is_contained = match fault.effect {
            Effect::None => silences.iter().all(answers) && has_copies,
            Effect::OneCopy | Effect::Evacuation => answers(&silences[0]),
            Effect::Outage | Effect::Restart => true,
        };
        let lack = match told {
            _ if !is_shown => format!("status has no {code} with '{words}'"),
            None => format!("no alert has {code} with '{words}'"),
            Some(_) if !is_contained => "the guests lack service or a copy".to_owned(),
            Some(after) => return Ok(after),
        };
        let (shown, sent) = (report.problems.iter().map(|it| &it.text), alerts.iter().map(|it| &it.text));
        ensure!(
            injected.elapsed() < timeout,
            "{lack}; shown: {:?}; sent: {:?}",
            Vec::from_iter(shown),
            Vec::from_iter(sent)
        );
    }
}

/// Checks the third verdict. Returns the commands that it took. `node` has the right data.
fn heal(lab: &Lab, node: &str) -> anyhow::Result<Vec<String>> {
    let (mut begun, mut ok_since, mut commands) = (Instant::now(), None, Vec::new());
    loop {
        let report = status(lab)?;
        match (report.problems.first(), ok_since) {
            (Some(problem), Some(_)) => bail!("status was OK, and then said: {}", problem.text),
            (None, _) if report.verdict == Verdict::Unknown => {}
            (None, _) if ok_since.get_or_insert_with(Instant::now).elapsed() >= STABLE_DURATION => return Ok(commands),
            _ => {}
        }
        // Advice that begins with a condition, such as "Otherwise, run", is for a fault that has not gone.
        let advised = report.problems.iter().find_map(|problem| {
            let (_, rest) = CURES.iter().find_map(|words| problem.advice.split_once(words))?;
            rest.split('\'').next()
        });
        if let Some(command) =
            advised.map(|command| command.replace("NODE", node)).filter(|new| !commands.contains(new))
        {
            let confirmation = command.starts_with("cardume standby promote").then_some("--force");
            // `status` judges the result. A repair exits with 1 because it has found a difference.
            lab.node(node)?.exec(command.split(' ').chain(confirmation))?;
            commands.push(command);
        }
        // The cluster has said how long that takes: up to 16 minutes for a replica that was often slow.
        if report.problems.iter().any(|problem| problem.text.contains("was too slow, and is held back")) {
            begun = Instant::now();
        }
        ensure!(begun.elapsed() < super::WAIT_TIMEOUT, "the cluster does not heal: {}", report.summary);
        sleep(POLL_INTERVAL);
    }
}
