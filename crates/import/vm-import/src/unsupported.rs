//! Files that users have in hand and that can't be imported, each with the way to get one that can. The crate `images`
//! recognises those that could also be mistaken for a disk.

use std::path::Path;

use crate::text::quoted;
use crate::{Error, Result, settings};

fn refusal(what: &str, advice: &str) -> Error {
    Error::new(format!("it is {what}. {advice}"))
}

pub(crate) fn unknown() -> Error {
    Error::new(
        "it is not an OVA, an OVF descriptor, a .vmx file, a domain of libvirt, a configuration or a backup of Proxmox \
         VE, an export of Ganeti or a disk of Hyper-V",
    )
}

pub(crate) fn empty() -> Error {
    refusal("empty", "The command that wrote it has probably failed; export or copy it again")
}

pub(crate) fn refuse_binary(path: &Path, header: &[u8]) -> Result<()> {
    const IMAGES: [&[u8]; 4] = [b"QFI\xfb", b"KDMV", b"# Disk DescriptorFile", b"<<< "];
    if IMAGES.iter().any(|signature| header.starts_with(signature)) || header.get(510..) == Some(b"\x55\xaa") {
        return Err(refusal("a disk image, not the descriptor of a machine", "Use 'cardume instance add --image'"));
    }
    // These formats are not published, so only their names identify them.
    match path.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase().as_str() {
        "vbk" | "vib" | "vrb" | "vbm" => {
            Err(refusal("a backup of Veeam", "Restore the machine's files, or export its disks as VHDX, with Veeam"))
        }
        "tib" | "tibx" => Err(refusal("a backup of Acronis", "Convert it to a VHDX with Acronis")),
        _ => Ok(()),
    }
}

pub(crate) fn refuse_text(text: &str) -> Result<()> {
    for (_, line) in settings::lines(text) {
        if line.split_once('=').is_some_and(|(key, list)| key.trim() == "disk" && list.trim().starts_with('[')) {
            let advice = "Convert it with 'virsh domxml-from-native xen-xl FILE' on its host, or give its disks to \
                          'cardume instance add --image'";
            return Err(refusal("a configuration of Xen", advice));
        }
        if line.starts_with("apiVersion: kubevirt.io/") {
            let advice = "Download its disks with 'virtctl vmexport download', and use 'cardume instance add --image'";
            return Err(refusal("a manifest of KubeVirt", advice));
        }
        if line.starts_with("<plist") {
            let advice = "If the machine is for x86, give its .qcow2 file to 'cardume instance add --image'";
            return Err(refusal("a property list, as UTM writes it", advice));
        }
    }
    Ok(())
}

/// Returns the error for a document with this root element.
pub(crate) fn xml(root: &str) -> Error {
    match root {
        "VirtualBox" => refusal("a .vbox file", "Export the machine with 'VBoxManage export'"),
        "configuration" => refusal("a configuration of Hyper-V", "Import the machine's .vhdx or .vhd file"),
        "value" => refusal("a part of an XVA", "Export the machine as an OVA in Xen Orchestra"),
        "domainsnapshot" | "domstatus" => refusal("a state file of libvirt", "Import the output of 'virsh dumpxml'"),
        "ParallelsVirtualMachine" | "Parallels_disk_image" => refusal(
            "a configuration of Parallels",
            "Convert the .hds file with 'qemu-img convert -O qcow2', and use 'cardume instance add --image'",
        ),
        _ => Error::new(format!("its root element is {}, not OVF's Envelope or libvirt's domain", quoted(root))),
    }
}

/// Returns the error for a tar file without an OVF descriptor.
pub(crate) fn archive(members: &[&str]) -> Error {
    if members.contains(&"metadata.json") && members.iter().any(|name| name.ends_with(".img")) {
        return refusal("a Vagrant box for libvirt", "Extract its .img file, and use 'cardume instance add --image'");
    }
    Error::new("the archive has no .ovf file and no .vmx file. Unpack it, and import the descriptor or disk in it")
}
