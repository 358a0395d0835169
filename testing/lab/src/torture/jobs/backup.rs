//! The node that reads a backup's snapshot loses power, after the disk has been overwritten (C14).

use super::Trial;
use super::import::{DIRECTORY, NAME, compare_and_remove, write_machine};
use crate::other_node;

pub(super) fn interrupt(trial: &mut Trial<'_, '_>) -> anyhow::Result<()> {
    let survivor = other_node(trial.node);
    trial.cardume(&write_machine(trial)?)?;
    // The secondary is read.
    trial.cardume(&format!("instance failover -f -n {survivor} {NAME}"))?;
    let options = format!("--bandwidth-limit 4 --generate-key --key-file {DIRECTORY}/slow.key");
    trial.cardume(&format!("backup target add {options} slow {DIRECTORY}/slow"))?;
    let disk =
        trial.cardume(&format!("instance activate-disks --wait-for-sync {NAME} | grep :disk/0: | cut -d: -f3"))?;
    let back_up = format!("backup run --target slow {NAME}");
    let job = trial.submit(&back_up)?;
    trial.wait_for_log(job, "* storing")?;
    // With the same bytes, so that the result is known even if the backup begins again.
    trial.shell(survivor, &format!("dd if={DIRECTORY}/disk.raw of={} bs=1M conv=notrunc,fsync", disk.trim()))?;
    trial.cut_power()?;
    let (has_succeeded, _) = trial.finish(job)?;
    if !has_succeeded {
        trial.outcome.outcome += "; the backup failed, and was repeated";
        trial.cardume(&back_up)?;
    }
    trial.cardume(&format!("instance deactivate-disks {NAME}"))?;
    trial.cardume(&format!("backup restore --force --target slow {NAME}"))?;
    trial.cardume("backup target remove -f slow")?;
    trial.shell(survivor, &format!("rm -r {DIRECTORY}/slow {DIRECTORY}/slow.key"))?;
    compare_and_remove(trial)
}
