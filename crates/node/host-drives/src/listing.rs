//! Lists the drives, and finds out whether each is in use and what is on it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use serde::Deserialize;

use crate::{Content, Drive, Error, Scope, read_json};

const COLUMNS: &str = "--output=NAME,KNAME,TYPE,SIZE,RO,MODEL,SERIAL,WWN,TRAN,FSTYPE,LABEL,UUID,PARTLABEL,MOUNTPOINT";
/// How the names of physical drives begin. lsblk also calls zram, NBD, DRBD and RBD devices disks.
const PHYSICAL: [&str; 5] = ["/dev/sd", "/dev/nvme", "/dev/mmcblk", "/dev/vd", "/dev/xvd"];
/// The [kind](Content::kind) of what has no signature.
const UNRECOGNISED: &str = "data";
/// The most characters of a model, a serial number or a label.
const MAX_TEXT: usize = 100;
/// A drive without a signature is read in this many places, evenly from its first byte to its last.
const SAMPLES: u64 = 64;
const SAMPLE_SIZE: u64 = 1 << 20;
/// Long enough for a drive to spin up.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Deserialize)]
struct Tree {
    blockdevices: Vec<Device>,
}

/// A block device as lsblk has it from udev, with its partitions and with what is built on it.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Device {
    pub kname: String,
    #[serde(rename = "type")]
    kind: String,
    size: u64,
    ro: bool,
    model: Option<String>,
    serial: Option<String>,
    wwn: Option<String>,
    tran: Option<String>,
    fstype: Option<String>,
    label: Option<String>,
    uuid: Option<String>,
    partlabel: Option<String>,
    mountpoint: Option<String>,
    pub children: Vec<Device>,
}

#[derive(Deserialize)]
struct Signatures {
    signatures: Vec<Signature>,
}

#[derive(Deserialize)]
pub(crate) struct Signature {
    #[serde(rename = "type")]
    kind: String,
    label: Option<String>,
    uuid: Option<String>,
}

/// Returns the drives. Those that are not in use are read, which spins them up.
pub fn list(scope: &Scope) -> Result<Vec<Drive>, Error> {
    let devices = match scope {
        Scope::Machine => Vec::from_iter(trees(&[])?.into_iter().filter(Device::is_physical)),
        Scope::Linked(directory) => linked(directory)?,
    };
    // Together, since each may take seconds. The thread of a drive that hangs is left behind.
    let begin = |device: Device| {
        let (drive, (sender, probed)) = (device.as_drive(), mpsc::channel());
        if drive.used_by.is_none() {
            thread::spawn(move || drop(sender.send(probe(&device))));
        }
        (drive, probed)
    };
    let (begun, deadline) = (Vec::from_iter(devices.into_iter().map(begin)), Instant::now() + PROBE_TIMEOUT);
    let finish = |(drive, probed): (Drive, Receiver<Result<Vec<Content>, Error>>)| {
        if drive.used_by.is_some() {
            return drive;
        }
        match probed.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(Ok(contents)) => Drive { contents, ..drive },
            Ok(Err(error)) => Drive { used_by: Some(format!("not readable: {error}")), ..drive },
            Err(_) => Drive { used_by: Some("not answering".into()), ..drive },
        }
    };
    Ok(begun.into_iter().map(finish).collect())
}

fn trees(devices: &[&str]) -> Result<Vec<Device>, Error> {
    Ok(read_json::<Tree>(&[&["lsblk", "--json", "--bytes", "--paths", COLUMNS][..], devices].concat())?.blockdevices)
}

pub(crate) fn tree(device: &str) -> Result<Device, Error> {
    trees(&[device])?.pop().ok_or_else(|| Error::Refused(format!("{device} is gone")))
}

fn linked(directory: &Path) -> Result<Vec<Device>, Error> {
    let failed = |error| Error::Read(directory.display().to_string(), error);
    let links = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        links => links.map_err(failed)?,
    };
    let mut devices = Vec::new();
    for link in links {
        let link = link.map_err(failed)?;
        let device = tree(&link.path().canonicalize().map_err(failed)?.to_string_lossy())?;
        devices.push(Device { serial: link.file_name().into_string().ok(), ..device });
    }
    devices.sort_by(|left, right| left.serial.cmp(&right.serial));
    Ok(devices)
}

/// Reads what is on a drive. udev's records could be stale, and have only one signature for each device.
fn probe(drive: &Device) -> Result<Vec<Content>, Error> {
    let mut contents = Vec::new();
    for device in drive.all() {
        let found = signatures(&device.kname)?;
        // The partitions stand for their table.
        let is_partitioned = device.children.iter().any(Device::is_partition);
        let is_table = |signature: &&Signature| ["gpt", "PMBR", "dos"].contains(&signature.kind.as_str());
        let shown =
            found.iter().filter(|signature| signature.kind != "PMBR" && !(is_partitioned && is_table(signature)));
        contents.extend(shown.map(|it| device.content(&it.kind, &it.label, &it.uuid)));
        if found.is_empty() && device.kname != drive.kname {
            contents.push(device.content(UNRECOGNISED, &None, &None));
        }
    }
    contents.dedup();
    // Some encrypted volumes have no signature, and neither has a file system whose beginning was overwritten.
    if contents.is_empty() && !is_blank(drive).map_err(|error| Error::Read(drive.kname.clone(), error))? {
        contents.push(drive.content(UNRECOGNISED, &None, &None));
    }
    Ok(contents)
}

pub(crate) fn signatures(device: &str) -> Result<Vec<Signature>, Error> {
    Ok(read_json::<Signatures>(&["wipefs", "--json", "--output=TYPE,LABEL,UUID", device])?.signatures)
}

fn is_blank(drive: &Device) -> io::Result<bool> {
    let (file, length) = (File::open(&drive.kname)?, SAMPLE_SIZE.min(drive.size));
    let (zeroes, mut sample) = (vec![0; length as usize], vec![0; length as usize]);
    for index in 0..SAMPLES {
        file.read_exact_at(&mut sample, (drive.size - length) * index / (SAMPLES - 1))?;
        if sample != zeroes {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A drive's firmware and its last owner choose these texts.
fn text(found: &Option<String>) -> String {
    base::text::escaped(found.as_deref().unwrap_or_default().trim(), &[]).chars().take(MAX_TEXT).collect()
}

impl Device {
    /// A card reader without a card has no size, and the boot areas of an eMMC are no drives.
    fn is_physical(&self) -> bool {
        self.kind == "disk"
            && self.size > 0
            && PHYSICAL.iter().any(|prefix| self.kname.starts_with(prefix))
            && !self.kname.contains("boot")
    }

    pub fn is_partition(&self) -> bool {
        self.kind == "part"
    }

    /// lsblk names the level of an array as its type.
    pub fn is_array(&self) -> bool {
        self.kname.starts_with("/dev/md") && !self.is_partition()
    }

    /// Returns this device and all that are on it, each before those on it.
    pub fn all(&self) -> Vec<&Self> {
        std::iter::once(self).chain(self.children.iter().flat_map(Self::all)).collect()
    }

    /// An array that nothing uses does not count: udev assembles those on any drive that is connected.
    pub fn user(&self) -> Option<String> {
        self.all().into_iter().enumerate().find_map(|(index, device)| {
            let name = device.kname.trim_start_matches("/dev/");
            // These also show a mount in another namespace, such as that of a backup disk.
            let is_active = ["ext4", "xfs"].iter().any(|kind| Path::new("/sys/fs").join(kind).join(name).exists());
            match device.mountpoint.as_deref() {
                Some("[SWAP]") => Some("swap".to_owned()),
                Some(_) => Some(format!("mounted at {}", text(&device.mountpoint))),
                None if is_active => Some("mounted".into()),
                None if index == 0 => device.ro.then(|| "read-only".into()),
                None if device.is_partition() || device.is_array() => None,
                None => Some(format!("held by {} ({})", device.kname, device.kind)),
            }
        })
    }

    fn content(&self, kind: &str, label: &Option<String>, uuid: &Option<String>) -> Content {
        let (device, partition_name) = (self.kname.clone(), text(&self.partlabel));
        Content { device, kind: kind.into(), label: text(label), uuid: text(uuid), partition_name, size: self.size }
    }

    fn as_drive(&self) -> Drive {
        let all = self.all();
        let has_content = |device: &&&Self| device.kname != self.kname || device.fstype.is_some() || all.len() == 1;
        // A logical volume or an open LUKS container belongs to whoever holds the drive.
        let own = all.iter().filter(|it| it.kname == self.kname || it.is_partition() || it.is_array());
        let content = |it: &&Self| it.content(it.fstype.as_deref().unwrap_or(UNRECOGNISED), &it.label, &it.uuid);
        Drive {
            device: self.kname.clone(),
            model: text(&self.model),
            serial: [text(&self.serial), text(&self.wwn)].into_iter().find(|it| !it.is_empty()).unwrap_or_default(),
            size: self.size,
            transport: text(&self.tran),
            contents: own.filter(has_content).map(content).collect(),
            used_by: self.user(),
            arrays: all.iter().filter(|device| device.is_array()).map(|device| device.kname.clone()).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn with_partition(on_it: Value) -> Drive {
        let partition =
            json!({"kname": "/dev/sdzz1", "type": "part", "fstype": "linux_raid_member", "children": [on_it]});
        let drive =
            json!({"kname": "/dev/sdzz", "type": "disk", "serial": " ", "wwn": "0x5\u{1b}", "children": [partition]});
        from_value::<Device>(drive).unwrap().as_drive()
    }

    #[test]
    fn a_drive_is_in_use_through_whatever_is_built_on_it_except_an_idle_array() {
        let array = |mountpoint, children| json!({"kname": "/dev/md999", "type": "raid1", "mountpoint": mountpoint, "children": children});
        let volume = json!([{"kname": "/dev/dm-999", "type": "lvm"}]);
        for (on_it, expected) in [
            (array(Value::Null, json!([])), None),
            (array(json!("/"), json!([])), Some("mounted at /")),
            (array(json!("[SWAP]"), json!([])), Some("swap")),
            (array(Value::Null, volume), Some("held by /dev/dm-999 (lvm)")),
        ] {
            let drive = with_partition(on_it);
            assert_eq!(drive.used_by.as_deref(), expected);
            assert_eq!(drive.arrays, ["/dev/md999"]);
            assert!(drive.has_any(&["/dev/sdzz1".into()]) && drive.contents.len() == 2, "{drive:?}");
            assert!(drive.serial.starts_with("0x5") && !drive.serial.contains('\u{1b}'));
        }
    }

    #[test]
    fn the_devices_of_guests_are_no_drives() {
        let is_drive = |name: &&str| {
            Device { kname: format!("/dev/{name}"), kind: "disk".into(), size: 1, ..Device::default() }.is_physical()
        };
        let names = ["sda", "nbd0", "drbd0", "rbd0", "zram0", "zd0", "nvme0n1", "mmcblk0", "mmcblk0boot0"];
        assert_eq!(Vec::from_iter(names.into_iter().filter(is_drive)), ["sda", "nvme0n1", "mmcblk0"]);
    }
}
