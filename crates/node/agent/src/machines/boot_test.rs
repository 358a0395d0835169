//! Builds the machine that boots a backup.
//!
//! It is made from the parts that reach nothing outside it. So it has no NIC, USB device, VNC port or `kvm_extra`,
//! whatever its parameters say.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use hypervisor::{DiskSource, MachineSpec, QemuOptions, QemuUser};
use model::params::HvParams;
use program::{Limit, Program};
use protocol::Failure;
use protocol::agent::{BootTask, DiskRef};

use super::Machines;
use super::firmware::{add_state_disk, state_disks, without_state_disks};
use super::spec::{boot, disk_spec, qemu_options};

const RUN_NAME: &str = "boot-test";
/// Timeout for creating an overlay, or for copying a state disk of a few MiB.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(120);

impl Machines {
    /// Returns the machine and the files that take its writes, which are created in `directory`. `socket` serves the
    /// backup's disks.
    pub(crate) async fn build_test(
        &self,
        task: &BootTask,
        socket: &Path,
        directory: &Path,
    ) -> Result<(MachineSpec, Vec<File>), Failure> {
        let file_of = |disk: &DiskRef| {
            task.files.get(disk.index).ok_or_else(|| Failure::failed(format!("the backup lacks disk {}", disk.index)))
        };
        let spec = &self.with_startable_cdroms(&without_state_disks(&task.spec)).await;
        let hv = &HvParams::decode(&spec.hvparams);
        let mut machine = self.bare_machine(spec, hv, RUN_NAME.into())?;
        let options = qemu_options(hv);
        machine.qemu = QemuOptions {
            user: QemuUser::Auto,
            cpus: Vec::new(),
            fault_tolerant: false,
            vga: options.vga.clone().or_else(|| Some("std".into())),
            overlays: Some(directory.to_owned()),
            ..options
        };
        machine.boot = boot(spec, hv, machine.cdrom_ids(), Vec::new());

        // The firmware helper needs raw files.
        for (role, disk) in state_disks(&task.spec).map_err(|why| self.invalid(&why))? {
            let source = format!("nbd+unix:///{}?socket={}", file_of(disk)?, socket.display());
            let path = directory.join(format!("state{}", disk.index));
            qemu_img(&["convert", "-f", "raw", "-O", "raw", &source, &path.to_string_lossy()]).await?;
            let copy = DiskSource::File { path, direct: false, aio: Default::default() };
            add_state_disk(&mut machine.qemu.firmware_state, role, copy);
        }
        let mut overlays = Vec::new();
        for disk in &spec.disks {
            let export = file_of(disk)?.clone();
            let entry = disk_spec(disk, DiskSource::Nbd { socket: socket.to_owned(), export, reconnect_delay_s: 0 });
            let (path, size) = (directory.join(&entry.id), format!("{}M", disk.disk.size_mib));
            qemu_img(&["create", "-q", "-f", "qcow2", &path.to_string_lossy(), &size]).await?;
            let opened = File::open(&path);
            overlays.push(opened.map_err(|error| Failure::failed(format!("cannot open {}: {error}", path.display())))?);
            machine.disks.push(entry);
        }
        Ok((machine, overlays))
    }
}

async fn qemu_img(arguments: &[&str]) -> Result<(), Failure> {
    let program = Program::new("qemu-img", Limit::Total(IMAGE_TIMEOUT)).args(arguments).of_package("qemu-utils");
    program.run().await.map(drop).map_err(|error| Failure::failed(crate::chain(&error)))
}
