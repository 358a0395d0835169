//! Waits for the cluster to return to health, makes the repairs that an administrator would, and runs the final check.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use protocol::disks::DiskReport;
use protocol::wire::{NodeLease, Request};

use super::strike::members;
use super::vigil::{Vigil, eventually};
use super::{PATIENCE, typed};
use crate::{Api, Lab, Node};

/// How long replicas may take to resynchronise. One that has reconnected often within ten minutes is backed off.
const SYNC: Duration = Duration::from_secs(420);
/// How long a guest may take to recover from an interrupted migration before it is cleaned up manually.
const BY_ITSELF: Duration = Duration::from_secs(20);
const VOTERS: usize = 3;

/// Waits until all nodes vote and follow a master, no job is running, and each guest runs once and responds. Returns
/// the manual commands that this took, which only an interrupted migration may need.
pub(super) fn in_service(lab: &Lab, vigil: &mut Vigil<'_>, migrated: Option<&str>) -> anyhow::Result<Vec<String>> {
    for name in members(lab)? {
        lab.wait_for_daemon(&name)?;
        lab.wait_for_status(&name, "a master and all votes", PATIENCE, |status| {
            status.has_master && status.voters.len() == VOTERS
        })?;
    }
    let witness = lab.node("witness")?;
    let mut by_hand = Vec::new();
    if let Some(guest) = migrated {
        no_jobs(&witness)?;
        if eventually("it runs", BY_ITSELF, || runs_once(lab, &witness, guest)).is_err() {
            let mut lines = vec![format!("gnt-instance migrate -f --cleanup {guest}")];
            typed(lab, "witness", &lines[0])?;
            if runs_once(lab, &witness, guest).is_err() {
                lines.push(format!("gnt-instance startup {guest}"));
                typed(lab, "witness", &lines[1])?;
            }
            by_hand.extend(lines);
        }
    }
    let guests: Vec<&str> = vigil.names().collect();
    for guest in guests {
        eventually("each guest runs once", PATIENCE, || runs_once(lab, &witness, guest))?;
    }
    no_jobs(&witness)?;
    vigil.check()?;
    Ok(by_hand)
}

/// Waits until all nodes are armed and all replicas are in sync. Replicas whose device has failed are recreated, as an
/// administrator would after replacing the disk. Returns those commands.
pub(super) fn in_sync(lab: &Lab, vigil: &mut Vigil<'_>) -> anyhow::Result<Vec<String>> {
    let witness = lab.node("witness")?;
    let mut by_hand = Vec::new();
    let deadline = Instant::now() + SYNC;
    let guests: Vec<&str> = vigil.names().collect();
    for guest in guests {
        let state = || -> anyhow::Result<DiskReport> {
            let disks: Vec<DiskReport> = Api::of(&witness)?.call(&Request::Disks { names: vec![guest.to_owned()] })?;
            disks.into_iter().next().with_context(|| format!("{guest} has no disk"))
        };
        let left = || deadline.saturating_duration_since(Instant::now());
        loop {
            let mut failed = None;
            eventually("in sync", left(), || {
                let disk = state()?;
                failed = failed_on(&disk).map(str::to_owned);
                ensure!(failed.is_some() || is_in_sync(&disk), "{disk:#?}");
                Ok(())
            })?;
            let Some(node) = failed else { break };
            let mut lines = Vec::new();
            if vigil.home(guest)? == node {
                lines.push(format!("gnt-instance migrate -f {guest}"));
            }
            lines.push(format!("gnt-instance replace-disks -s {guest}"));
            vigil.never_twice()?;
            for line in &lines {
                typed(lab, "witness", line)?;
            }
            vigil.allow_what_ran_twice();
            by_hand.extend(lines);
        }
    }
    eventually("every node armed", PATIENCE, || {
        let leases: Vec<NodeLease> = Api::of(&witness)?.call(&Request::HaStatus)?;
        let is_strict = |lease: &NodeLease| lease.armed && !lease.exempt || lease.node == "witness";
        let missing = leases.iter().find(|lease| lease.dead || lease.left || !is_strict(lease));
        missing.map_or(Ok(()), |lease| bail!("{lease:?}"))
    })?;
    Ok(by_hand)
}

fn is_in_sync(disk: &DiskReport) -> bool {
    let is_good = |state: &str| state == "UpToDate";
    disk.in_sync.len() == 2
        && disk.replicas.iter().all(|replica| replica.report.as_ref().is_some_and(|report| is_good(&report.state)))
}

/// Returns the node whose replica has lost its backing device.
fn failed_on(disk: &DiskReport) -> Option<&str> {
    let has_failed = |state: &str| ["Failed", "Diskless"].contains(&state);
    let failed = disk.replicas.iter().find(|it| it.report.as_ref().is_some_and(|report| has_failed(&report.state)))?;
    Some(&failed.node)
}

fn no_jobs(on: &Node) -> anyhow::Result<()> {
    eventually("all jobs have ended", PATIENCE, || {
        let jobs = on.exec(["gnt-job", "list", "--no-headers", "--separator=|", "-o", "status,id,summary"])?;
        ensure!(jobs.status.success(), "{}", jobs.stderr);
        let has_ended = |job: &str| ["success|", "error|", "canceled|"].iter().any(|status| job.starts_with(status));
        let going_on = jobs.stdout.lines().find(|job| !has_ended(job));
        going_on.map_or(Ok(()), |job| bail!("{job}"))
    })
}

/// Checks that a guest has exactly one process, on the node that the cluster reports.
fn runs_once(lab: &Lab, on: &Node, guest: &str) -> anyhow::Result<()> {
    let said = on.exec(["gnt-instance", "list", "--no-headers", "--separator=|", "-o", "status,pnode", guest])?;
    let homes = lab.homes(guest)?;
    let wanted = homes.first().map(|home| format!("running|{home}"));
    let is_so = homes.len() == 1 && wanted.is_some_and(|wanted| said.stdout.trim() == wanted);
    ensure!(is_so, "{guest} has processes on {homes:?}; the cluster says: {}{}", said.stdout.trim(), said.stderr);
    Ok(())
}

/// Shuts the guests down and checks that their replicas are identical, their file systems are clean and
/// `gnt-cluster verify` finds nothing. Returns the total number of acknowledged writes.
pub(super) fn close(lab: &Lab, vigil: Vigil<'_>) -> anyhow::Result<usize> {
    let guests: Vec<&str> = vigil.names().collect();
    let answers = vigil.end()?;
    for guest in guests {
        typed(lab, "witness", &format!("gnt-instance shutdown {guest}"))?;
        let said = typed(lab, "witness", &format!("cardume disk verify {guest}"))?;
        ensure!(said.contains("identical"), "the replicas of {guest}: {said}");
    }
    let mut files = 0;
    for node in ["node01", "node02"] {
        for file in lab.node(node)?.replicas()? {
            let check = Command::new("e2fsck").arg("-fn").arg(&file).output().context("can't run e2fsck")?;
            let said = String::from_utf8_lossy(&check.stdout);
            ensure!(check.status.success(), "a file system on {node} has errors: {}: {said}", file.display());
            files += 1;
        }
    }
    ensure!(files == 4, "{files} replicas were found, not 4");
    let verify = lab.node("witness")?.exec(["gnt-cluster", "verify"])?;
    let is_well = verify.status.success() && crate::warnings(&verify.stdout).next().is_none();
    ensure!(is_well, "'gnt-cluster verify' says: {}{}", verify.stdout, verify.stderr);
    Ok(answers)
}
