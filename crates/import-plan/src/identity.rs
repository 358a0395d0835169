//! Keeps what a guest and its licences know the machine and its disks by.

use model::Level;
use model::identity::DiskIdentity;
use protocol::op::DiskRequest;
use vm_import::Machine;

use crate::Choices;

const OLD_LEVEL: &str = "keeping it needs feature level 9";

pub(crate) fn keep(choices: &mut Choices<'_>, machine: &Machine, requests: &mut [DiskRequest]) {
    let is_supported = choices.options.level >= Level::GUEST_IDENTITY;
    match machine.smbios_uuid {
        Some(uuid) if is_supported => choices.set_text("smbios_uuid", &uuid.to_string()),
        Some(_) => choices.omit_with_action("SMBIOS UUID", format!("licences may be bound to it; {OLD_LEVEL}")),
        None => {}
    }
    if machine.uefi_variables.is_some() && choices.options.level < Level::GUEST_INSPECTION {
        choices.omit("store of UEFI variables", OLD_LEVEL);
    }
    // An identity in the options replaces the machine's.
    for (disk, request) in machine.disks.iter().zip(requests).filter(|(_, request)| request.identity.is_empty()) {
        let identity = DiskIdentity { serial: disk.serial.clone(), device_id: disk.device_id.clone(), wwn: None };
        let accepted = if is_supported || identity.is_empty() { identity.check() } else { Err(OLD_LEVEL.into()) };
        match accepted {
            Ok(()) => request.identity = identity,
            Err(why) => choices.omit_with_action(
                format!("serial number of {}", disk.label),
                format!("the disk's name in /dev/disk/by-id changes ({why})"),
            ),
        }
    }
}
