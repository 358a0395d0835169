//! Finds the disks that could be backup targets, so that nobody has to look up a UUID in a shell.

use std::time::Duration;

use program::{Limit, Program};
use protocol::Failure;
use protocol::backups::UnmountedDisk;
use serde::Deserialize;

const LSBLK_TIMEOUT: Duration = Duration::from_secs(5);
/// How the names of drives begin. Logical volumes and loop, NBD and DRBD devices may hold the file systems of guests.
const DRIVES: [&str; 4] = ["sd", "nvme", "mmcblk", "vd"];

#[derive(Deserialize)]
struct Listing {
    blockdevices: Vec<Device>,
}

#[derive(Deserialize)]
struct Device {
    kname: String,
    fstype: Option<String>,
    uuid: Option<String>,
    label: Option<String>,
    size: Option<u64>,
    mountpoint: Option<String>,
}

/// See [`protocol::agent::Call::UnmountedDisks`].
pub(crate) async fn list() -> Result<Vec<UnmountedDisk>, Failure> {
    let failed = |why: String| Failure::failed(format!("lsblk has failed: {why}"));
    let arguments = ["--json", "--list", "--bytes", "--output=KNAME,FSTYPE,UUID,LABEL,SIZE,MOUNTPOINT"];
    // In the C locale it would escape the letters of a label that are not ASCII.
    let lsblk = Program::new("lsblk", Limit::Total(LSBLK_TIMEOUT)).args(arguments).envs([("LC_ALL", "C.UTF-8")]);
    let output = lsblk.run().await.map_err(|error| failed(error.to_string()))?;
    let listing: Listing = serde_json::from_str(&output).map_err(|error| failed(error.to_string()))?;
    Ok(candidates(&listing.blockdevices))
}

fn candidates(devices: &[Device]) -> Vec<UnmountedDisk> {
    let is_candidate = |device: &&Device| {
        DRIVES.iter().any(|prefix| device.kname.starts_with(prefix))
            && device.fstype.as_deref().is_some_and(|kind| backup::REMOVABLE_TYPES.contains(&kind))
            // Only one device of a btrfs file system shows its mount point.
            && !devices.iter().any(|other| other.uuid == device.uuid && other.mountpoint.is_some())
    };
    let disks = devices.iter().filter(is_candidate).filter_map(|device| {
        let uuid = device.uuid.as_ref()?.parse().ok()?;
        Some(UnmountedDisk { uuid, device: device.kname.clone(), label: device.label.clone(), size: device.size? })
    });
    disks.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_systems_of_the_node_and_of_guests_are_not_offered() {
        let devices = [
            ("sda1", "btrfs", 1, Some("/")),
            ("sdb1", "btrfs", 1, None),
            ("sdb2", "swap", 2, None),
            ("dm-3", "ext4", 3, None),
            ("loop0", "ext4", 4, None),
            ("sdc1", "ext4", 5, None),
        ];
        let devices = devices.map(|(name, kind, id, mountpoint)| Device {
            kname: name.into(),
            fstype: Some(kind.into()),
            uuid: Some(model::Uuid::from_u128(id).to_string()),
            label: None,
            size: Some(1 << 30),
            mountpoint: mountpoint.map(str::to_owned),
        });
        assert_eq!(Vec::from_iter(candidates(&devices).into_iter().map(|disk| disk.device)), ["sdc1"]);
    }
}
