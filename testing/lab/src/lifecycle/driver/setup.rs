//! Builds the two clusters, with their backup target, OS definition and adjustable clocks.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::ensure;

use crate::guests::is_program;
use crate::lifecycle::model::{INSTALLED_SECTORS, SECTOR_SIZE};
use crate::lifecycle::operation::Site;
use crate::{Config, Lab};

/// The directory that all nodes share.
pub(super) const SHARED: &str = "/srv/ganeti/shared-file-storage";
/// The added storage pool. It is on the file system that loses unsynced writes.
pub(super) const POOL: &str = "second";
pub(super) const POOL_DIRECTORY: &str = "/var/lib/cardume/second";
/// While this file exists, the OS definition's `rename` writes to the first disk, as a real one does.
pub(super) const RENAME_WRITES: &str = "/srv/ganeti/shared-file-storage/rename-writes";
/// The user who gets grants.
pub(super) const USER: &str = "ana";
/// Long enough to get the cheaper key derivation.
const BACKUP_KEY: &str = "7c1e5a90d3b2486f9e04c7a1b5d8f263";

pub(super) fn start(mut config: Config, kvm: bool, ft: bool) -> anyhow::Result<Lab> {
    ensure!(is_program("qemu-io"), "qemu-io is missing; install Debian's package qemu-utils");
    ensure!(is_program("cc"), "cc is missing; install Debian's package gcc");
    config.daemon.push(format!("--os-search-path={SHARED}/os"));
    config.private_qemu |= ft;
    let nodes = Site::ALL.iter().map(|site| site.nodes().len() as u8).sum();
    let lab = Lab::up_with_clocks(Config { nodes, witness: false, faulty_disks: true, ..config })?;
    let shared = lab.client()?.files.shared();
    write_os_definition(&shared.join("os/pattern"))?;
    fs::write(shared.join("key"), BACKUP_KEY)?;
    crate::Nas::start(&lab)?;

    let hypervisor = if kvm { "kvm" } else { "fake" };
    for site in Site::ALL {
        let (master, cluster) = (site.node(0), site.cluster());
        fs::create_dir(shared.join(cluster))?;
        // With this lease, load on the host causes no takeover.
        let options =
            format!("--lease=5000 --enabled-hypervisors={hypervisor} --shared-file-storage-dir={SHARED}/{cluster}");
        match site {
            Site::First => {
                let members = Vec::from_iter(site.nodes().iter().map(|node| (*node).to_owned()));
                lab.form_of(&members, &Vec::from_iter(options.split(' ')))?;
                // A master that fails just after another node's boot gets a grace period, by default beyond our timeout.
                lab.run_checked(master, "cardume ha set --grace 45")?;
            }
            Site::Second => {
                lab.wait_for_daemon(master)?;
                lab.run_checked(master, &format!("cardume cluster init -D drbd:sparse=yes {options} {cluster}"))?;
            }
        }
        lab.reject_automatic_updates(master)?;
        lab.run_checked(master, &format!("cardume user add --role none --no-password {USER}"))?;
        for node in site.nodes() {
            lab.run_checked(node, &format!("mkdir {POOL_DIRECTORY}"))?;
            lab.run_checked(node, &format!("sync {POOL_DIRECTORY}/.."))?;
        }
        lab.run_checked(master, &format!("cardume pool add --directory {POOL_DIRECTORY} --mount-point=no {POOL}"))?;
        lab.run_checked(master, &format!("cardume backup target add --key-file {SHARED}/key nas {SHARED}/backups"))?;
    }
    if config.ceph_osds > 0 {
        lab.add_ceph_pool()?;
    }
    Ok(lab)
}

/// Writes an OS definition that fills a part of each disk with its parameter `byte` plus the disk's index.
pub(super) fn write_os_definition(dir: &Path) -> anyhow::Result<()> {
    let (offset, length) = (INSTALLED_SECTORS.start * SECTOR_SIZE, INSTALLED_SECTORS.len() * SECTOR_SIZE);
    let create = format!(
        r#"for disk in $(seq 0 $((DISK_COUNT - 1))); do
    qemu-io -f raw -c "write -P $((OSP_BYTE + disk)) {offset} {length}" "$(printenv "DISK_${{disk}}_PATH")"
done"#
    );
    let rename = format!(r#"[ ! -e {RENAME_WRITES} ] || qemu-io -f raw -c "write -P 254 0 512" "$DISK_0_PATH""#);
    fs::create_dir_all(dir)?;
    fs::write(dir.join("ganeti_api_version"), "20\n")?;
    fs::write(dir.join("parameters.list"), "byte What the first disk is filled with\n")?;
    for (script, body) in [("create", &*create), ("import", ""), ("export", ""), ("rename", &*rename), ("verify", "")] {
        fs::write(dir.join(script), format!("#!/bin/sh -e\n{body}\n"))?;
        fs::set_permissions(dir.join(script), fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}
