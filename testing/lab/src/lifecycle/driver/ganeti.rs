//! Imports from Ganeti. Like those from other hypervisors, they fill the disks from images.

use std::ops::Range;

use super::Driver;
use super::instance::{NO_CHECKS, placement_options, qemu_io};
use crate::lifecycle::model::Outcome;
use crate::lifecycle::operation::{Placement, Site};

const DIRECTORY: &str = "/srv/ganeti/export/from-ganeti";

impl Driver {
    /// Writes an export with two equal disks, one raw and one in qcow2.
    pub(super) fn write_ganeti_export(
        &mut self,
        node: &str,
        name: &str,
        size_mib: usize,
        sectors: &Range<usize>,
        byte: u8,
    ) -> anyhow::Result<()> {
        let config = format!(
            "'[export]' version=0 os=pattern '[instance]' name={name} hypervisor=fake nic_count=0 disk_count=2 \
             disk0_dump=raw disk0_size={size_mib} disk1_dump=qcow2 disk1_size={size_mib}"
        );
        let write = qemu_io(&format!("write -P {byte}"), sectors, "raw");
        let line = format!(
            "mkdir -p {DIRECTORY} && cd {DIRECTORY} && truncate -s {size_mib}M raw && {write} && \
             qemu-img convert -c -f raw -O qcow2 raw qcow2 && printf '%s\\n' {config} >config.ini"
        );
        self.run(node, &line, Outcome::Succeeds).map(drop)
    }

    /// Imports that export, and removes it.
    pub(super) fn import_ganeti_export(
        &mut self,
        site: Site,
        node: &str,
        name: &str,
        placement: Placement,
        outcome: Outcome,
    ) -> anyhow::Result<()> {
        let options = format!("--no-start --src-dir {DIRECTORY} {} {NO_CHECKS}", placement_options(site, placement));
        self.cardume(site, &format!("backup import {options} {name}"), outcome)?;
        self.run(node, &format!("rm -r {DIRECTORY}"), Outcome::Succeeds).map(drop)
    }
}
