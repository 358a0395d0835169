//! A guest starts during its import over SSH. The host hangs, and the guest's server loses power meanwhile (Z11).

use super::import::{DIRECTORY, NAME, compare_and_remove, write_machine};
use super::{Trial, WAIT_TIMEOUT};
use crate::import_host::MAKE_PROXMOX_HOST;
use crate::layout::CLIENT_ADDRESS;
use crate::nas::signal_server;
use crate::restoring::{first_disk, wait_until_restored};
use crate::{other_node, start_import_host};

pub(super) fn interrupt(trial: &mut Trial<'_, '_>) -> anyhow::Result<()> {
    let (first, survivor, root) = (trial.node, other_node(trial.node), format!("{DIRECTORY}/old-host"));
    write_machine(trial)?;
    // SFTP shows no holes, so this takes a while.
    let copy =
        format!("truncate -s 128M {DIRECTORY}/disk.raw; mkdir {root}; cd {root}; cp --sparse=always ../disk.raw .");
    trial.shell(survivor, &format!("{copy}; {MAKE_PROXMOX_HOST}"))?;
    start_import_host(trial.lab, &root, "qm")?;
    let login = format!(r#"--ssh-key-file {root}/user_key --host-key "$(cat {root}/host_key.pub)""#);
    let options = format!("--start-now --no-inspect -t drbd -n {first}:{survivor} --system 100");
    trial.cardume(&format!("instance import {options} {login} ssh://{CLIENT_ADDRESS} {NAME}"))?;
    let write = |image: &str| format!("qemu-io -f raw -c 'write -P 7 120000k 3k' -c flush {image}");
    trial.shell(first, &format!("{}; {}", write(&first_disk(NAME)), write(&format!("{DIRECTORY}/disk.raw"))))?;

    signal_server(trial.lab, &root, "STOP")?;
    trial.cut_power()?;
    signal_server(trial.lab, &root, "CONT")?;
    wait_until_restored(&trial.lab.node(survivor)?, NAME, 1, WAIT_TIMEOUT)?;
    trial.cardume(&format!("instance shutdown --timeout=0 {NAME}"))?;
    signal_server(trial.lab, &root, "KILL")?;
    trial.shell(survivor, &format!("rm -rf --one-file-system {root}"))?;
    compare_and_remove(trial)
}
