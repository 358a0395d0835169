//! A guest starts during its restore, from a source that is slow, vanishes and is damaged. Its server loses power
//! meanwhile (protocol, section 22).

use anyhow::ensure;

use super::import::{DIRECTORY, NAME, compare_and_remove, write_machine};
use super::{Trial, WAIT_TIMEOUT};
use crate::other_node;
use crate::restoring::{first_disk, wait_until_restored};
use crate::wait::eventually;

pub(super) fn interrupt(trial: &mut Trial<'_, '_>) -> anyhow::Result<()> {
    let (first, survivor, repository) = (trial.node, other_node(trial.node), format!("{DIRECTORY}/slow"));
    let import = write_machine(trial)?;
    // This does not compress, so it takes two minutes at the limit below.
    trial.shell(survivor, &format!("head -c 64M /dev/urandom >{DIRECTORY}/disk.raw"))?;
    trial.cardume(&import)?;
    trial.cardume(&format!("backup target add --generate-key --key-file {DIRECTORY}/slow.key slow {repository}"))?;
    trial.cardume(&format!("backup run --target slow {NAME}"))?;
    trial.cardume("backup target modify --bandwidth-limit 4 slow")?;
    trial.cardume(&format!("backup restore --force --start-now --target slow {NAME}"))?;
    let write = |image: &str| format!("qemu-io -f raw -c 'write -P 7 50000k 3k' -c flush {image}");
    trial.shell(first, &format!("{}; {}", write(&first_disk(NAME)), write(&format!("{DIRECTORY}/disk.raw"))))?;

    trial.shell(survivor, &format!("mv {repository} {repository}.away"))?;
    wait_for_problem(trial, "waits for backup target")?;
    trial.cut_power()?;

    // It returns without its data.
    trial.shell(
        survivor,
        &format!("cd {repository}.away; cp -a data intact; find data -type f -size +512k | xargs shred -n 1"),
    )?;
    trial.shell(survivor, &format!("mv {repository}.away {repository}"))?;
    trial.cardume("backup target modify --bandwidth-limit 0 slow")?;
    wait_for_problem(trial, "are damaged in backup")?;
    trial.shell(survivor, &format!("cp -af {repository}/intact/. {repository}/data"))?;

    wait_until_restored(&trial.lab.node(survivor)?, NAME, 1, WAIT_TIMEOUT)?;
    trial.cardume(&format!("instance shutdown --timeout=0 {NAME}"))?;
    trial.cardume("backup target remove -f slow")?;
    trial.shell(survivor, &format!("rm -rf {repository} {DIRECTORY}/slow.key"))?;
    compare_and_remove(trial)
}

fn wait_for_problem(trial: &Trial<'_, '_>, words: &str) -> anyhow::Result<()> {
    eventually(&format!("the status says '{words}'"), WAIT_TIMEOUT, || {
        let status = trial.cardume("status --json || true")?;
        ensure!(status.contains(words), "{status}");
        Ok(())
    })
}
