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
    // Every sector differs, so a backup that mixes the two instants equals neither image.
    trial.shell(survivor, &format!("tr 0-9 a-j <{DIRECTORY}/disk.raw >{DIRECTORY}/later.raw"))?;
    let overwrite = |image: &str| format!("dd if={image} of={} bs=1M conv=notrunc,fsync", disk.trim());
    let back_up = format!("backup run --target slow {NAME}");
    let job = trial.submit(&back_up)?;
    trial.wait_for_log(job, "* storing")?;
    trial.shell(survivor, &overwrite(&format!("{DIRECTORY}/later.raw")))?;
    trial.cut_power()?;
    let (has_succeeded, log) = trial.finish(job)?;
    if !has_succeeded {
        trial.outcome.outcome += "; the backup failed, and was repeated";
        trial.cardume(&back_up)?;
    }
    // Only a second snapshot has the later image.
    if !has_succeeded || log.contains("the backup begins again") {
        trial.shell(survivor, &format!("mv {DIRECTORY}/later.raw {DIRECTORY}/disk.raw"))?;
    }
    // A restore that writes nothing must not pass.
    trial.shell(survivor, &format!("{} count=1", overwrite("/dev/zero")))?;
    trial.cardume(&format!("instance deactivate-disks {NAME}"))?;
    trial.cardume(&format!("backup restore --force --target slow {NAME}"))?;
    trial.cardume("backup target remove -f slow")?;
    trial.shell(survivor, &format!("rm -rf {DIRECTORY}/slow {DIRECTORY}/slow.key {DIRECTORY}/later.raw"))?;
    compare_and_remove(trial)
}
