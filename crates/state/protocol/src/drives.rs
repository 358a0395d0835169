//! The physical drives of a server, and what is on them.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::health::DegradedArray;

/// The labels of the file systems that Cardume makes. XFS allows 12 bytes.
pub const POOL_LABEL: &str = "cardume-pool";
pub const BACKUP_LABEL: &str = "cardume-bak";

/// A physical drive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Drive {
    /// Its device, which can change when the server restarts.
    pub device: String,
    /// May be empty.
    pub model: String,
    /// Its serial number, or else its world wide name; empty if it has neither.
    pub serial: String,
    /// In bytes.
    pub size: u64,
    /// How it is connected, such as `sata`, `nvme` or `usb`; may be empty.
    pub transport: String,
    /// Empty only if it has no signature and no partition, and reads as zeroes where it was sampled.
    pub contents: Vec<Content>,
    /// Why it can't be erased now.
    pub used_by: Option<String>,
    /// The devices of the md arrays that it belongs to.
    pub arrays: Vec<String>,
}

/// Something that is on a drive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Content {
    /// The drive, partition or array that has it.
    pub device: String,
    /// Its type according to blkid, such as `ext4`; `data` if it is not recognised.
    pub kind: String,
    /// The label of the file system or array; may be empty.
    pub label: String,
    /// May be empty.
    pub uuid: String,
    /// The name of its partition; may be empty.
    pub partition_name: String,
    /// In bytes.
    pub size: u64,
}

/// The drives of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServerDrives {
    pub node: String,
    /// Why it has not listed them.
    pub error: Option<String>,
    pub drives: Vec<Drive>,
    /// Its md arrays that lack a member, or have a faulty one.
    pub degraded_arrays: Vec<Repair>,
}

/// An array that is not complete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Repair {
    pub array: DegradedArray,
    /// How far its rebuild is, if one runs.
    pub rebuilt_percent: Option<u8>,
}

/// How a new drive takes the place of a failed member of arrays.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The new drive, as it was when the plan was made.
    pub drive: Drive,
    /// The working member whose partitions it gets.
    pub model: Drive,
    /// Whether an earlier attempt has made it a member of some of the arrays. It is not erased then.
    pub is_begun: bool,
    /// Whether the model has a partition for a boot loader.
    pub boots: bool,
}

impl ServerDrives {
    /// Returns whether an array has dropped the drive after an error.
    pub fn has_failed(&self, drive: &Drive) -> bool {
        self.degraded_arrays.iter().any(|repair| drive.has_any(&repair.array.faulty))
    }
}

impl Drive {
    /// Returns what a user types for it: its serial number, or its device if it has none.
    pub fn name(&self) -> &str {
        if self.serial.is_empty() { &self.device } else { &self.serial }
    }

    pub fn is_empty(&self) -> bool {
        self.contents.is_empty()
    }

    /// Returns what is on it, in words.
    pub fn summary(&self) -> String {
        if self.is_empty() {
            return "empty".into();
        }
        Vec::from_iter(self.contents.iter().map(Content::to_string)).join(", ")
    }

    /// Returns whether one of these devices is the drive, or a part of it.
    pub fn has_any(&self, devices: &[String]) -> bool {
        devices.iter().any(|device| *device == self.device || self.contents.iter().any(|it| it.device == *device))
    }
}

impl fmt::Display for Drive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let serial = if self.serial.is_empty() { String::new() } else { format!("serial number {}", self.serial) };
        let mut facts = vec![self.model.clone(), size_text(self.size), serial];
        facts.retain(|fact| !fact.is_empty());
        write!(f, "{} ({})", self.device, facts.join(", "))
    }
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { kind, label, .. }, size) = (self, size_text(self.size));
        if label.is_empty() { write!(f, "{kind} ({size})") } else { write!(f, "{kind} '{label}' ({size})") }
    }
}

/// Writes a number of bytes in the largest unit that fits.
pub fn size_text(bytes: u64) -> String {
    let (shift, unit) =
        [(40, "TiB"), (30, "GiB")].into_iter().find(|(shift, _)| bytes >> shift > 0).unwrap_or((20, "MiB"));
    format!("{:.1} {unit}", bytes as f64 / (1_u64 << shift) as f64)
}

/// Finds a drive by its serial number or its device, which may lack `/dev/`.
pub fn find<'a>(drives: &'a [Drive], typed: &str) -> Result<&'a Drive, String> {
    let is_meant = |drive: &&Drive| {
        drive.name() == typed || drive.device == typed || drive.device.strip_prefix("/dev/") == Some(typed)
    };
    match Vec::from_iter(drives.iter().filter(is_meant))[..] {
        [drive] => Ok(drive),
        [] => Err(format!("There is no drive '{typed}'")),
        // Some USB enclosures give all their drives one serial number.
        _ => Err(format!("Several drives have the serial number '{typed}'; name one by its device")),
    }
}

/// Returns the word that names a drive among these: its serial number, unless that is not its own.
pub fn unique_name<'a>(drives: &[Drive], drive: &'a Drive) -> &'a str {
    if find(drives, drive.name()).is_ok() { drive.name() } else { &drive.device }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drive_is_found_by_its_device_or_by_a_serial_number_that_only_it_has() {
        let drives = [("/dev/sda", "A"), ("/dev/sdb", "USB"), ("/dev/sdc", "USB"), ("/dev/vda", "")]
            .map(|(device, serial)| Drive { device: device.into(), serial: serial.into(), ..Drive::default() });
        let found = |typed| find(&drives, typed).map(|drive| drive.device.as_str());
        assert_eq!([found("A"), found("sdb"), found("/dev/vda")], [Ok("/dev/sda"), Ok("/dev/sdb"), Ok("/dev/vda")]);
        assert!(found("USB").unwrap_err().starts_with("Several") && found("").is_err());
        assert_eq!(
            drives.each_ref().map(|drive| unique_name(&drives, drive)),
            ["A", "/dev/sdb", "/dev/sdc", "/dev/vda"]
        );
    }

    #[test]
    fn a_drive_is_described_by_what_is_known() {
        let drive =
            Drive { device: "/dev/sda".into(), serial: "A".into(), size: 4_000_000_000_000, ..Drive::default() };
        assert_eq!(drive.to_string(), "/dev/sda (3.6 TiB, serial number A)");
    }
}
