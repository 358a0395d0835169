//! CD-ROM drives, on the chipset's own controller.

use serde_json::json;

use super::disks::on_ide;
use super::{Line, boot_index};
use crate::machine::{Chipset, DiskBus, MachineSpec};

/// The position of the first drive, unless a disk occupies it.
const FIRST_CDROM: usize = 2;

pub(super) fn add(line: &mut Line, spec: &MachineSpec) {
    let taken = if spec.qemu.disk_bus == DiskBus::Ide { spec.disks.len() } else { 0 };
    for ((id, image), place) in spec.cdrom_ids().iter().zip(&spec.cdroms).zip(FIRST_CDROM.max(taken)..) {
        let mut drive = String::new();
        if let Some(image) = image {
            let path = image.to_string_lossy();
            let file = json!({"driver": "file", "node-name": id, "filename": path, "read-only": true});
            line.option("-blockdev", file.to_string());
            drive = format!(",drive={id}");
        }
        let place = match spec.qemu.chipset {
            Chipset::Pc => on_ide(place),
            // Its built-in controller is SATA, with one device on each port.
            Chipset::Q35 => format!("bus=ide.{place}"),
        };
        line.option("-device", format!("ide-cd,id={id}-dev{drive},{place}{}", boot_index(&spec.boot, id)));
    }
}
