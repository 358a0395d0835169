//! Faults during long jobs. Such a job may fail. But it must end, cost the guests no more than the fault does, leave
//! nothing behind that it does not name, and succeed when it is repeated.

mod backup;
mod config;
mod import;
mod import_host;
mod start_now;
mod update;

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::inject::Roles;
use super::monitor::GuestMonitor;
use super::plan::{FaultKind, Injection, NodeRole, Phase, Round};
use super::{FaultOutcome, LEASE_DURATION, WAIT_TIMEOUT, health, run_round};
use crate::wait::eventually;
use crate::{Lab, other_node};

pub(super) struct JobFault {
    name: &'static str,
    /// Otherwise it hits the other server.
    hits_master: bool,
    scenario: fn(&mut Trial<'_, '_>) -> anyhow::Result<()>,
}

static ALL: [JobFault; 11] = [
    JobFault { name: "power failure during an import", hits_master: false, scenario: import::interrupt_copy },
    JobFault { name: "power failure during a test boot", hits_master: true, scenario: import::interrupt_test_boot },
    JobFault { name: "its update fails", hits_master: false, scenario: update::fail },
    JobFault { name: "power failure during an import", hits_master: true, scenario: import::interrupt_copy },
    JobFault { name: "its update hangs", hits_master: false, scenario: update::hang },
    JobFault { name: "power failure during a test boot", hits_master: false, scenario: import::interrupt_test_boot },
    JobFault { name: "power failure during its update", hits_master: true, scenario: update::interrupt },
    JobFault { name: "power failure during a backup", hits_master: false, scenario: backup::interrupt },
    JobFault {
        name: "power failure while a guest runs from a bad backup",
        hits_master: false,
        scenario: start_now::interrupt,
    },
    JobFault {
        name: "power failure while a guest runs from a hung host",
        hits_master: false,
        scenario: import_host::interrupt,
    },
    JobFault {
        name: "power failure while a configuration file is applied",
        hits_master: true,
        scenario: config::interrupt,
    },
];

/// Returns the fault of a round. They come in turn, and the seed chooses the first.
pub(super) fn fault(seed: u64, number: u32) -> &'static JobFault {
    &ALL[(seed.wrapping_add(number.into()) % ALL.len() as u64) as usize]
}

impl JobFault {
    fn node<'a>(&self, roles: &'a Roles) -> &'a str {
        if self.hits_master { &roles.master } else { other_node(&roles.master) }
    }

    pub fn describe(&self, roles: &Roles) -> String {
        format!("{}{}: {}", self.node(roles), if self.hits_master { " (master)" } else { "" }, self.name)
    }

    /// Runs one round, from a healthy cluster back to a healthy cluster.
    pub fn run(
        &self,
        lab: &Lab,
        monitor: &mut GuestMonitor<'_>,
        roles: &Roles,
        outcome: &mut FaultOutcome,
    ) -> anyhow::Result<()> {
        // `outcome` says "not survived" until the last check has passed.
        let draft = FaultOutcome { outcome: "the guests were not disturbed".into(), ..outcome.clone() };
        let mut trial = Trial { lab, monitor, roles, node: self.node(roles), outcome: draft };
        (self.scenario)(&mut trial)?;
        let (mut draft, ended) = (trial.outcome, Instant::now());
        monitor.check()?;
        draft.in_service_s.get_or_insert(ended.elapsed().as_secs_f64());
        let (repairs, booted) = (health::wait_until_in_sync(lab, monitor)?, monitor.take_rebooted());
        ensure!(repairs.is_empty(), "the guests have needed {repairs:?}");
        ensure!(booted.is_empty(), "these guests have rebooted: {booted:?}");
        draft.healthy_s.get_or_insert(ended.elapsed().as_secs_f64());
        *outcome = draft;
        Ok(())
    }
}

/// A round in progress.
struct Trial<'a, 'lab> {
    lab: &'a Lab,
    monitor: &'a mut GuestMonitor<'lab>,
    roles: &'a Roles,
    /// The server that the fault hits.
    node: &'a str,
    outcome: FaultOutcome,
}

impl Trial<'_, '_> {
    fn shell(&self, node: &str, script: &str) -> anyhow::Result<String> {
        let output = self.lab.node(node)?.command(["sh", "-ec", script]).timeout(WAIT_TIMEOUT).output()?;
        ensure!(output.status.success(), "'{script}' has failed on {node}: {}{}", output.stdout, output.stderr);
        Ok(output.stdout)
    }

    /// Runs a command on the server that stays up.
    fn cardume(&self, arguments: &str) -> anyhow::Result<String> {
        self.shell(other_node(self.node), &format!("cardume {arguments}"))
    }

    fn submit(&self, arguments: &str) -> anyhow::Result<u64> {
        let output = self.cardume(&format!("{arguments} --submit --print-jobid"))?;
        output.lines().find_map(|line| line.parse().ok()).with_context(|| format!("no job in '{output}'"))
    }

    fn wait_for_log(&self, job: u64, words: &str) -> anyhow::Result<()> {
        eventually(&format!("job {job} logs '{words}'"), WAIT_TIMEOUT, || {
            let log = self.cardume(&format!("job info {job}"))?;
            ensure!(log.contains(words), "{log}");
            Ok(())
        })
    }

    /// Waits for the end of a job. Returns whether it has succeeded, and its log with its error.
    fn finish(&self, job: u64) -> anyhow::Result<(bool, String)> {
        let node = self.lab.node(other_node(self.node))?;
        let output = node.command(["cardume", "job", "watch", &job.to_string()]).timeout(WAIT_TIMEOUT).output()?;
        Ok((output.status.success(), output.stdout + &output.stderr))
    }

    /// Cuts the node's power for long enough that it is taken over, and judges the guests as in any other round.
    fn cut_power(&mut self) -> anyhow::Result<()> {
        let role = if self.node == self.roles.primary { NodeRole::Primary } else { NodeRole::Peer };
        let power =
            Injection { role, fault: FaultKind::Power(None), after: Duration::ZERO, duration: 3 * LEASE_DURATION };
        let round = Round { phase: Phase::Work, injections: vec![power] };
        run_round(self.lab, self.monitor, &round, self.roles, &mut self.outcome)
    }
}
