//! Disks, their controllers and their block nodes.

use std::fmt::Display;
use std::os::fd::RawFd;
use std::path::Path;

use serde_json::{Value, json};

use super::{Backing, LaunchContext, Line, boot_index, slots};
use crate::machine::{Aio, DiskBus, DiskLabels, DiskSource, DiskSpec, MachineSpec, QemuOptions, ScsiController};

/// The ID of the I/O thread, which all virtio disks share.
const IO_THREAD: &str = "io0";
/// The length of a serial number in virtio-blk and ATA.
const SHORT_SERIAL_CHARS: usize = 20;

pub(super) fn add(line: &mut Line, spec: &MachineSpec, context: &LaunchContext) {
    let options = &spec.qemu;
    if options.io_thread {
        line.option("-object", io_thread_object());
    }
    if let Some(controller) = controller(options) {
        line.option("-device", controller);
    }
    for (disk, backing) in spec.disks.iter().zip(&context.disks) {
        let set = slots::FIRST_DISK + usize::from(disk.slot);
        if let Backing::File(fd) | Backing::Device(fd) | Backing::Overlay { file: fd, .. } = backing {
            line.option("-add-fd", format!("set={set},fd={fd},opaque={}", disk.id));
        }
        let handle = if let Backing::Config(fd) = backing { fd.to_string() } else { set.to_string() };
        let nodes = match (backing, &disk.source) {
            (Backing::Overlay { server, .. }, DiskSource::Nbd { export, .. }) => overlay(disk, set, *server, export),
            _ => blockdev(disk, handle, matches!(backing, Backing::Device(_))),
        };
        line.option("-blockdev", nodes.to_string());
        line.option("-device", disk_device(disk, options) + &boot_index(&spec.boot, &disk.id));
    }
}

/// Returns the `-device` value for the controller that all disks share, unless they need none or the chipset has it.
fn controller(options: &QemuOptions) -> Option<String> {
    let address = slots::address(options.chipset, slots::DISK_CONTROLLER);
    Some(match options.disk_bus {
        DiskBus::Virtio | DiskBus::Ide => return None,
        DiskBus::Sata => format!("ich9-ahci,id=sata,{address}"),
        DiskBus::Scsi(ScsiController::Virtio) => format!("virtio-scsi-pci,id=scsi,{address}{}", io_thread(options)),
        DiskBus::Scsi(ScsiController::Lsi) => format!("lsi53c895a,id=scsi,{address}"),
        DiskBus::Scsi(ScsiController::Megasas) => format!("megasas,id=scsi,{address}"),
        DiskBus::Scsi(ScsiController::Pvscsi) => format!("pvscsi,id=scsi,{address}"),
        DiskBus::Scsi(ScsiController::Mptsas) => format!("mptsas1068,id=scsi,{address}"),
    })
}

fn io_thread_object() -> String {
    format!("iothread,id={IO_THREAD}")
}

/// Whether the QEMU that was started with these arguments has the I/O thread.
pub fn has_io_thread(arguments: &[String]) -> bool {
    arguments.contains(&io_thread_object())
}

fn io_thread(options: &QemuOptions) -> String {
    if options.io_thread { format!(",iothread={IO_THREAD}") } else { String::new() }
}

/// Returns the block node for a connection to an NBD server.
pub fn nbd(socket: &Path, export: &str, reconnect_delay_s: u32) -> Value {
    let server = json!({"type": "unix", "path": socket.to_string_lossy()});
    json!({"driver": "nbd", "server": server, "export": export, "reconnect-delay": reconnect_delay_s})
}

/// Adds the options that all block nodes of a disk share.
pub fn node(disk: &DiskSpec, direct: bool, mut node: Value) -> Value {
    node["read-only"] = disk.read_only.into();
    node["cache"] = json!({"direct": direct, "no-flush": false});
    node["discard"] = "unmap".into();
    node
}

/// Returns the block nodes of a disk. `handle` is the fdset with its file or block device, or the descriptor with its
/// Ceph configuration: librados knows no fdsets.
pub fn blockdev(disk: &DiskSpec, handle: impl Display, is_device: bool) -> Value {
    let (source, direct) = match &disk.source {
        DiskSource::File { direct, aio, .. } => {
            let driver = if is_device { "host_device" } else { "file" };
            let aio = match aio {
                Aio::Threads => "threads",
                Aio::Native => "native",
                Aio::IoUring => "io_uring",
            };
            (json!({"driver": driver, "filename": format!("/dev/fdset/{handle}"), "aio": aio}), *direct)
        }
        // Use direct I/O: a client-side cache would only add a copy.
        DiskSource::Nbd { socket, export, reconnect_delay_s } => (nbd(socket, export, *reconnect_delay_s), true),
        // A takeover would lose the writes in librbd's cache.
        DiskSource::Rbd(image) => (image.block_node(handle), true),
    };
    let mut raw = node(disk, direct, json!({"driver": "raw", "node-name": disk.id}));
    raw["file"] = node(disk, direct, source);
    raw
}

/// Returns the block nodes of a disk whose writes go to the qcow2 file in an fdset.
fn overlay(disk: &DiskSpec, set: usize, server: RawFd, export: &str) -> Value {
    // The writes are discarded in the end, so a flush would only slow the node's other users of that device.
    let cache = json!({"direct": false, "no-flush": true});
    let file = json!({"driver": "file", "filename": format!("/dev/fdset/{set}"), "cache": cache, "discard": "unmap"});
    let server = json!({"type": "fd", "str": server.to_string()});
    json!({
        "driver": "qcow2", "node-name": disk.id, "read-only": disk.read_only, "cache": cache, "discard": "unmap",
        "file": file, "backing": {"driver": "nbd", "server": server, "export": export, "read-only": true},
    })
}

/// Returns the `-device` value for a disk.
pub fn disk_device(disk: &DiskSpec, options: &QemuOptions) -> String {
    let slot = usize::from(disk.slot);
    let (device, place) = match options.disk_bus {
        DiskBus::Virtio => {
            ("virtio-blk-pci", slots::address(options.chipset, slots::FIRST_DISK + slot) + &io_thread(options))
        }
        DiskBus::Ide => ("ide-hd", on_ide(slot)),
        DiskBus::Sata => ("ide-hd", format!("bus=sata.{slot}")),
        DiskBus::Scsi(_) => ("scsi-hd", format!("bus=scsi.0,scsi-id={slot}")),
    };
    // An I/O error pauses the guest instead of reaching it, so the guest can continue once the disk is back.
    format!(
        "{device},id={0}-dev,drive={0},{place},werror=stop,rerror=stop{1}",
        disk.id,
        labels(&disk.labels, disk.slot, options.disk_bus)
    )
}

/// A locally assigned name (NAA 3).
const FIRST_SAS_ADDRESS: u64 = 0x3000_0000_0000_0001;

/// Returns the properties for those of a disk's labels that its bus can report.
fn labels(labels: &DiskLabels, slot: u8, bus: DiskBus) -> String {
    let short_serial = labels.serial.as_ref().map(|serial| serial.chars().take(SHORT_SERIAL_CHARS).collect::<String>());
    // This controller reports the WWN as the disk's SAS address, and Linux ignores a disk without one.
    let sas_address = (bus == DiskBus::Scsi(ScsiController::Mptsas)).then_some(FIRST_SAS_ADDRESS + u64::from(slot));
    let wwn = labels.wwn.or(sas_address).map(|wwn| wwn.to_string());
    let values = match bus {
        DiskBus::Virtio => [short_serial, None, None],
        DiskBus::Ide | DiskBus::Sata => [short_serial, None, wwn],
        // Older versions of QEMU shorten the serial number to a device ID themselves; newer ones refuse to.
        DiskBus::Scsi(_) => [labels.serial.clone(), labels.device_id.clone().or(short_serial), wwn],
    };
    let properties = ["serial", "device_id", "wwn"].into_iter().zip(values);
    properties.filter_map(|(name, value)| Some(format!(",{name}={}", value?))).collect()
}

/// Returns the properties for one of the four positions on the IDE controller of `pc`.
pub(super) fn on_ide(place: usize) -> String {
    format!("bus=ide.{},unit={}", place / 2, place % 2)
}
