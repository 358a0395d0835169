//! What differs in a run with QEMU, and the operations that only such a run has.
//!
//! The guests are real VMs, but they find nothing to boot. So the driver remains the only writer.

use std::ops::Range;

use anyhow::ensure;

use super::Driver;
use super::instance::qemu_io;
use crate::lifecycle::model::Outcome;
use crate::lifecycle::operation::{InstanceAction, Label, Site};

const DIRECTORY: &str = "/run/foreign";

/// Returns what is appended to an action's command.
pub(super) fn options(action: &InstanceAction, ft: bool) -> &'static str {
    use InstanceAction::*;
    match action {
        Add { .. } if ft => " -H kvm:ft=on -B memory=128",
        Add { .. } => " -B memory=128",
        // The firmware ignores the power button.
        Stop => " --timeout=0",
        Remove | Reboot | Failover | Export { shutdown: true, .. } | Restore { .. } | RestoreId { .. } => {
            " --shutdown-timeout=0"
        }
        _ => "",
    }
}

/// Returns the SMBIOS UUID and the serial numbers of the foreign machine with this number.
pub(super) fn foreign_identifiers(machine: u32) -> (String, [String; 2]) {
    (format!("{machine:08x}-0000-4000-8000-000000000000"), [0, 1].map(|disk| format!("foreign-{machine:x}-{disk}")))
}

impl Driver {
    /// Writes a machine of Proxmox VE with two equal disks, one raw and one in VMDK. Returns its descriptor.
    pub(super) fn write_foreign_machine(
        &mut self,
        site: Site,
        machine: u32,
        size_mib: usize,
        sectors: &Range<usize>,
        byte: u8,
    ) -> anyhow::Result<String> {
        let (uuid, [first, second]) = foreign_identifiers(machine);
        let config = format!(
            "'memory: 128' 'smbios1: uuid={uuid}' 'virtio0: local:0.raw,serial={first}' \
             'virtio1: local:1.vmdk,serial={second}'"
        );
        let write = qemu_io(&format!("write -P {byte}"), sectors, "0.raw");
        let line = format!(
            "mkdir -p {DIRECTORY} && cd {DIRECTORY} && qemu-img create 0.raw {size_mib}M && {write} && \
             qemu-img convert -f raw -O vmdk 0.raw 1.vmdk && printf '%s\\n' {config} >100.conf"
        );
        self.run(self.console(site), &line, Outcome::Succeeds)?;
        Ok(format!("{DIRECTORY}/100.conf"))
    }

    /// The guest finds nothing to boot. The usual comparisons then show that neither the instance nor a backup has changed.
    pub(super) fn boot_backup(&mut self, site: Site, name: &str, label: Label) -> anyhow::Result<()> {
        let line = format!("backup verify --target nas --boot --timeout 1 --id {} {name}", self.backup_id(label)?);
        let output = self.cardume(site, &line, Outcome::Fails)?;
        let said = output.stdout + &output.stderr;
        ensure!(said.contains("nothing was written"), "the backup's guest has not run: {said}");
        Ok(())
    }

    /// Compares the test's clone, and overwrites it. No guest boots, so the test lasts until it is killed.
    pub(super) fn test_boot(&mut self, site: Site, name: &str) -> anyhow::Result<()> {
        let job = self.submit(site, &format!("instance test-boot {name}"))?;
        let clone = self.wait_for_start(site, &format!("boot-test.{name}"), job)?;
        let contents = self.expected(site, name)?.contents();
        self.check_disks(site, &clone, &contents)?;
        self.overwrite(&clone, &contents)?;
        ensure!(!self.has_ended(site, job)?, "the test has ended although no guest has booted");
        self.cardume(site, &format!("job cancel --kill {job}"), Outcome::Succeeds)?;
        self.wait_for_job(site, job)
    }
}
