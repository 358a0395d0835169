//! The elements `disk` of a domain, and their images.

use std::path::Path;

use images::Format;

use crate::package::{Package, base_name};
use crate::text::quoted;
use crate::xml::Element;
use crate::{Content, Controller, Disk, Error, Image, Machine, Result, chain, format_by_extension, machine};

/// Adds the disks in boot order.
pub(super) fn add(machine: &mut Machine, package: &Package, devices: Element<'_>) {
    let boot_order = |disk: Element<'_>| disk.child_attribute("boot", "order")?.parse::<u32>().ok();
    let mut elements: Vec<_> = devices.children("disk").collect();
    // Without an order, libvirt takes the buses as they first appear, and the disks of each by their names.
    let buses: Vec<&str> = elements.iter().copied().map(bus).collect();
    elements.sort_by_cached_key(|&disk| {
        let bus_index = buses.iter().position(|other| *other == bus(disk));
        (boot_order(disk).unwrap_or(u32::MAX), bus_index, name(disk).len(), name(disk))
    });
    for element in elements {
        let label = quoted(name(element));
        match element.attribute("device") {
            Some("cdrom") => machine.omit(format!("CD drive {label}"), machine::NO_CD),
            Some("floppy") => machine.omit(format!("floppy drive {label}"), machine::NO_DEVICE),
            _ => {
                omit_settings(machine, element, &label);
                machine.disks.push(disk(package, devices, element, label));
            }
        }
    }
    machine.is_boot_disk_stated = true;
}

fn name(disk: Element<'_>) -> &str {
    disk.child_attribute("target", "dev").unwrap_or_default()
}

fn bus(disk: Element<'_>) -> &str {
    disk.child_attribute("target", "bus").unwrap_or(match name(disk).get(..2) {
        Some("vd") => "virtio",
        Some("sd") => "scsi",
        Some("xv") => "xen",
        _ => "ide",
    })
}

fn disk(package: &Package, devices: Element<'_>, element: Element<'_>, label: String) -> Disk {
    let limit = |name| element.child("iotune")?.child_text(name)?.parse::<u64>().ok().filter(|limit| *limit > 0);
    let mut disk = Disk {
        read_only: element.child("readonly").is_some(),
        bandwidth: limit("total_bytes_sec").and_then(|bytes| bytes.div_ceil(1 << 20).try_into().ok()),
        iops: limit("total_iops_sec").and_then(|iops| iops.try_into().ok()),
        wwn: element.child_text("wwn").map(str::to_owned),
        ..Disk::new(label, controller(devices, element), image(package, element).map(Content::Image))
    };
    if let Some(serial) = element.child_text("serial") {
        disk.set_libvirt_serial(serial);
    } else if bus(element) == "scsi" {
        disk.device_id = scsi_alias(element, &disk.controller).map(|alias| format!("drive-{alias}"));
    }
    disk
}

fn controller(devices: Element<'_>, disk: Element<'_>) -> Controller {
    let index = disk.child_attribute("address", "controller").unwrap_or("0");
    let scsi = devices.children("controller").find(|controller| {
        controller.attribute("type") == Some("scsi") && controller.attribute("index").unwrap_or("0") == index
    });
    match (bus(disk), scsi.and_then(|controller| controller.attribute("model"))) {
        ("virtio", _) => Controller::VirtioBlock,
        ("sata", _) => Controller::Sata,
        ("ide", _) => Controller::Ide,
        ("scsi", Some(model)) if model.starts_with("virtio") => Controller::VirtioScsi,
        // With QEMU, "lsilogic" is not the chip that VMware calls so.
        ("scsi", None | Some("auto" | "lsilogic")) => Controller::Lsi53c895a,
        ("scsi", Some("lsisas1068")) => Controller::LsiSas,
        ("scsi", Some("lsisas1078")) => Controller::Megasas,
        ("scsi", Some("vmpvscsi")) => Controller::Pvscsi,
        ("scsi", Some(other)) | (other, _) => Controller::Other(quoted(other)),
    }
}

/// Returns libvirt's name for a SCSI disk. The XML of a stopped domain has it only if the user chose it.
fn scsi_alias(disk: Element<'_>, model: &Controller) -> Option<String> {
    if let Some(alias) = disk.child_attribute("alias", "name") {
        return Some(alias.to_owned());
    }
    let address = disk.child("address")?;
    let [controller, bus, target, unit] =
        ["controller", "bus", "target", "unit"].map(|part| address.attribute(part).unwrap_or("0"));
    Some(match model {
        Controller::Lsi53c895a => format!("scsi{controller}-{bus}-{unit}"),
        _ => format!("scsi{controller}-{bus}-{target}-{unit}"),
    })
}

/// Returns the path or name of a file, a block device, a pool's volume or a network disk.
fn source(element: Element<'_>) -> Option<&str> {
    ["file", "dev", "volume", "name"].iter().find_map(|name| element.child_attribute("source", name))
}

fn image(package: &Package, disk: Element<'_>) -> Result<Image> {
    for (name, what) in [("encryption", "encrypted by its host"), ("slices", "only a part of its file")] {
        if disk.descendants(name).next().is_some() {
            return Err(Error::new(format!("it is {what}. Make a plain image of it with 'qemu-img convert'")));
        }
    }
    let path = source(disk).ok_or_else(|| Error::new("its source is not an image"))?;
    let format = match disk.child_attribute("driver", "type") {
        Some("vpc") => Format::Vhd,
        Some(name) => name.parse()?,
        None => format_by_extension(Path::new(path)).unwrap_or(Format::Raw),
    };
    let backing_files: Vec<&str> = disk.descendants("backingStore").filter_map(source).collect();
    // Two pools may have volumes of the same name.
    let reference = match (package, disk.child_attribute("source", "pool")) {
        (Package::Host(_), Some(pool)) => format!("{pool}/{path}"),
        _ => path.to_owned(),
    };
    let top = package
        .require_copy(&reference)
        .map_err(|error| Error { is_of_snapshot: !backing_files.is_empty(), ..error })?;
    let image = chain::follow(package, Image { format: Some(format.name()), ..top })?;
    // libvirt prefers the XML's chain to the one in the headers.
    let found = image.parents.iter().map(|parent| base_name(&parent.path));
    if backing_files.iter().copied().map(base_name).ne(found.take(backing_files.len())) {
        let text = "its backing files in the XML differ from those in its header. Dump the XML again, or merge them with \
                    'virsh blockpull'";
        return Err(Error::new(text).of_snapshot());
    }
    Ok(image)
}

fn omit_settings(machine: &mut Machine, disk: Element<'_>, label: &str) {
    for (name, what, consequence) in [
        ("shareable", "sharing", "the instance has its own copy of the disk"),
        ("transient", "transient mode", "the guest's writes are kept"),
    ] {
        if disk.child(name).is_some() {
            machine.omit(format!("{what} of {label}"), consequence);
        }
    }
    let mut limits = disk.children("iotune").flat_map(Element::elements);
    if limits.any(|limit| !["total_bytes_sec", "total_iops_sec", "group_name"].contains(&limit.name())) {
        machine.omit(format!("read, write and burst limits of {label}"), machine::NO_DISK_LIMITS);
    }
    if disk.child_attribute("blockio", "logical_block_size").is_some_and(|size| size != "512") {
        machine.warnings.push(format!(
            "Disk {label} had larger sectors than the 512 bytes that it gets, so the guest will not find its partitions"
        ));
    }
}
