//! A package fails or hangs during `cardume cluster upgrade run`, or its node loses power. apt and dpkg are real.

use anyhow::ensure;

use super::{Trial, WAIT_TIMEOUT};
use crate::wait::eventually;

const RUN: &str = "cluster upgrade run --force --reboot=never";
const OFFER: &str = include_str!("offer.sh");
const HANG: &str = "while [ -e /run/postinst ]; do sleep 1; done";

pub(super) fn fail(trial: &mut Trial<'_, '_>) -> anyhow::Result<()> {
    let job = begin(trial, "echo out of order; exit 1")?;
    expect_failure(trial, job, "out of order")?;
    expect_version(trial, &trial.roles.master, 1)?;
    repeat(trial)
}

pub(super) fn hang(trial: &mut Trial<'_, '_>) -> anyhow::Result<()> {
    let job = begin(trial, HANG)?;
    trial.monitor.check()?;
    trial.cardume(&format!("job cancel --kill {job}"))?;
    expect_failure(trial, job, "apt continues on")?;
    expect_failure(trial, trial.submit(RUN)?, "the apt of an earlier job still runs")?;
    expect_version(trial, &trial.roles.master, 1)?;
    repeat(trial)
}

pub(super) fn interrupt(trial: &mut Trial<'_, '_>) -> anyhow::Result<()> {
    let job = begin(trial, HANG)?;
    trial.cut_power()?;
    expect_failure(trial, job, "rebooted unexpectedly")?;
    // The node has kept its packages in memory.
    trial.shell(trial.node, OFFER)?;
    repeat(trial)
}

/// Starts an update of all nodes, and returns its job when the package runs `script` on the faulty one.
fn begin(trial: &Trial<'_, '_>, script: &str) -> anyhow::Result<u64> {
    for node in trial.lab.members()? {
        trial.shell(&node, OFFER)?;
    }
    trial.shell(trial.node, &format!("echo 'touch /run/postinst.begun; {script}' >/run/postinst"))?;
    let job = trial.submit(RUN)?;
    trial.wait_for_log(job, &format!("{}: installing", trial.node))?;
    eventually("the package's script runs", WAIT_TIMEOUT, || trial.shell(trial.node, "rm /run/postinst.begun"))?;
    Ok(job)
}

fn expect_failure(trial: &Trial<'_, '_>, job: u64, words: &str) -> anyhow::Result<()> {
    let (has_succeeded, log) = trial.finish(job)?;
    ensure!(!has_succeeded && log.contains(words), "job {job} should have failed with '{words}': {log}");
    Ok(())
}

fn expect_version(trial: &Trial<'_, '_>, node: &str, version: u32) -> anyhow::Result<()> {
    let found = trial.shell(node, "dpkg-query --root=/run/root -W -f '${Version} ${db:Status-Status}' base")?;
    ensure!(found == format!("{version} installed"), "{node} should have version {version}, and has {found}");
    Ok(())
}

/// Removes the fault, and updates the nodes that are left.
fn repeat(trial: &Trial<'_, '_>) -> anyhow::Result<()> {
    trial.shell(trial.node, "rm -f /run/postinst")?;
    eventually("an update can begin", WAIT_TIMEOUT, || trial.cardume(&format!("{RUN} --dry-run")))?;
    trial.cardume(RUN)?;
    trial.lab.members()?.iter().try_for_each(|node| expect_version(trial, node, 2))
}
