//! The primary node of a foreign machine loses power during its import or its test boot.

use anyhow::ensure;

use super::{Trial, WAIT_TIMEOUT};
use crate::wait::eventually;
use crate::{Api, other_node};

pub(super) const NAME: &str = "foreign";
pub(super) const DIRECTORY: &str = "/srv/ganeti/shared-file-storage";

pub(super) fn interrupt_copy(trial: &mut Trial<'_, '_>) -> anyhow::Result<()> {
    let import = write_machine(trial)?;
    let job = trial.submit(&import)?;
    trial.wait_for_log(job, "* writing")?;
    trial.cut_power()?;
    let (has_succeeded, log) = trial.finish(job)?;
    if !has_succeeded {
        trial.outcome.outcome += "; the import failed, and was repeated";
        remove_leftover(trial, NAME, &log)?;
        trial.cardume(&import)?;
    }
    compare_and_remove(trial)
}

pub(super) fn interrupt_test_boot(trial: &mut Trial<'_, '_>) -> anyhow::Result<()> {
    trial.cardume(&write_machine(trial)?)?;
    let (job, clone) =
        (trial.submit(&format!("instance test-boot --boot-timeout 30 {NAME}"))?, format!("boot-test.{NAME}"));
    eventually("the clone runs", WAIT_TIMEOUT, || trial.monitor.current_node(&clone))?;
    trial.cut_power()?;
    let (has_succeeded, log) = trial.finish(job)?;
    ensure!(!has_succeeded, "a disk without a system has passed the test: {log}");
    remove_leftover(trial, &clone, &log)?;
    for name in [NAME, &clone] {
        ensure!(trial.lab.nodes_running(name)?.is_empty(), "{name} runs after the test: {log}");
    }
    compare_and_remove(trial)
}

/// Writes a machine of Proxmox VE that can't boot, and returns the arguments that import it.
pub(super) fn write_machine(trial: &Trial<'_, '_>) -> anyhow::Result<String> {
    let (primary, secondary) = (trial.node, other_node(trial.node));
    let config = "'memory: 64' 'virtio0: local:disk.raw'";
    let script = format!(r"cd {DIRECTORY}; seq 9999999 | head -c 64M >disk.raw; printf '%s\n' {config} >100.conf");
    trial.shell(secondary, &script)?;
    Ok(format!("instance import --no-start -t drbd -n {primary}:{secondary} {DIRECTORY}/100.conf {NAME}"))
}

/// A job may leave an instance or a replica only if it says how to remove that.
fn remove_leftover(trial: &mut Trial<'_, '_>, name: &str, log: &str) -> anyhow::Result<()> {
    if trial.cardume("instance list --no-headers -o name")?.lines().any(|listed| listed.trim() == name) {
        ensure!(log.contains("instance remove"), "the job has left {name} without a word: {log}");
        trial.cardume(&format!("instance remove -f --shutdown-timeout=0 {name}"))?;
        trial.outcome.outcome += &format!(" (as advised: cardume instance remove {name})");
    }
    let removal = format!("disk remove-orphans {}", trial.node);
    if log.contains(&removal) {
        trial.cardume(&format!("{removal} -f"))?;
        trial.outcome.outcome += &format!(" (as advised: cardume {removal})");
    }
    Ok(())
}

/// Returns the stopped instance's primary node, after a failover if the power failure has outdated the replica there.
fn primary_in_sync(trial: &Trial<'_, '_>) -> anyhow::Result<String> {
    let survivor = other_node(trial.node);
    let api = Api::of(&trial.lab.node(survivor)?)?;
    // The master does the same after two minutes, and may get there first.
    eventually("the primary node has the data", WAIT_TIMEOUT, || {
        let primary = trial.cardume(&format!("instance list --no-headers -o pnode {NAME}"))?.trim().to_owned();
        if api.disks(&[NAME])?.iter().all(|disk| disk.in_sync.contains(&primary)) {
            return Ok(primary);
        }
        trial.cardume(&format!("instance failover -f -n {survivor} {NAME}"))?;
        Ok(survivor.to_owned())
    })
}

pub(super) fn compare_and_remove(trial: &Trial<'_, '_>) -> anyhow::Result<()> {
    let primary = primary_in_sync(trial)?;
    let disk = format!("$(cardume instance activate-disks --wait-for-sync {NAME} | grep :disk/0: | cut -d: -f3)");
    trial.shell(&primary, &format!(r#"cmp {DIRECTORY}/disk.raw "{disk}""#))?;
    trial.cardume(&format!("instance remove -f {NAME}"))?;
    let guests = trial.monitor.names().count();
    for node in [trial.node, other_node(trial.node)] {
        eventually("only the guests' replicas are left", WAIT_TIMEOUT, || {
            let replicas = trial.lab.node(node)?.replicas()?;
            ensure!(replicas.len() == guests, "{node} has {replicas:?}");
            Ok(())
        })?;
    }
    Ok(())
}
