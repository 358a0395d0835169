//! Imports over SSH, whose guests start before their disks are filled.

use std::ops::Range;

use super::instance::{placement_options, qemu_io};
use super::kvm::foreign_identifiers;
use super::setup::SHARED;
use super::{Driver, SETTLE_TIMEOUT};
use crate::import_host::{MAKE_PROXMOX_HOST, start_import_host_at};
use crate::layout::CLIENT_ADDRESS;
use crate::lifecycle::model::Outcome;
use crate::lifecycle::operation::{Placement, Site, Template};
use crate::nas::signal_server;

/// The backup target has the usual one.
const PORT: u16 = 2222;

fn root() -> String {
    format!("{SHARED}/old-host")
}

impl Driver {
    /// Starts a host of Proxmox VE that has a machine with one raw disk.
    pub(super) fn start_old_host(
        &mut self,
        site: Site,
        machine: u32,
        size_mib: usize,
        sectors: &Range<usize>,
        byte: u8,
    ) -> anyhow::Result<()> {
        let (root, write) = (root(), qemu_io(&format!("write -P {byte}"), sectors, "disk.raw"));
        let line = format!("set -e; mkdir {root}; cd {root}; truncate -s {size_mib}M disk.raw; {write}");
        let (uuid, [serial, _]) = foreign_identifiers(machine);
        let edit = format!("sed -i -e '1i smbios1: uuid={uuid}' -e 's/disk.raw/&,serial={serial}/' etc/pve/*/100.conf");
        self.run(self.console(site), &format!("{line}; {MAKE_PROXMOX_HOST}; {edit}"), Outcome::Succeeds)?;
        Ok(start_import_host_at(&self.lab, &root, "qm", PORT)?)
    }

    /// Imports that machine, and removes the host.
    pub(super) fn import_from_old_host(&mut self, site: Site, name: &str, node: usize) -> anyhow::Result<()> {
        let (root, placement) = (root(), placement_options(site, Placement { template: Template::Drbd, node }));
        let login = format!(r#"--ssh-key-file {root}/user_key --host-key "$(cat {root}/host_key.pub)""#);
        let options = format!("--start-now --no-inspect {placement} {login} --system 100");
        let import = format!("instance import {options} ssh://{CLIENT_ADDRESS}:{PORT} {name}");
        self.cardume(site, &import, Outcome::Succeeds)?;
        crate::wait_until_restored(&self.lab.node(self.console(site))?, name, 1, SETTLE_TIMEOUT)?;
        signal_server(&self.lab, &root, "KILL")?;
        self.run(self.console(site), &format!("rm -rf --one-file-system {root}"), Outcome::Succeeds).map(drop)
    }
}
