//! On loop devices, which are all that the tests' scope has.

use std::fs::File;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, symlink};

use tempfile::TempDir;
use uuid::Uuid;

use super::erase::unchanged;
use super::*;

const SIZE: u64 = 64 << 20;
const TABLE: Uuid = Uuid::from_u128(0x0b5d_2c1e_7a43_4f0e_9c55_3e1f_6a8d_2b70);

struct Bay {
    device: String,
    scope: Scope,
    _dir: TempDir,
}

impl Bay {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (image, links) = (dir.path().join("image"), dir.path().join("links"));
        File::create(&image).unwrap().set_len(SIZE).unwrap();
        let device = read(&["losetup", "--find", "--show", "--partscan", image.to_str().unwrap()]).unwrap();
        std::fs::create_dir(&links).unwrap();
        symlink(device.trim(), links.join("SERIAL1")).unwrap();
        Self { device: device.trim().into(), scope: Scope::Linked(links), _dir: dir }
    }

    fn drive(&self) -> Drive {
        let [drive]: [Drive; 1] = list(&self.scope).unwrap().try_into().unwrap();
        drive
    }

    fn partition(&self) -> String {
        partition(&self.device, &format!("label: gpt\nlabel-id: {TABLE}\nstart=1MiB, name=old\n")).unwrap().remove(0)
    }
}

impl Drop for Bay {
    fn drop(&mut self) {
        let _ = write(&["losetup", "--detach", &self.device]);
    }
}

#[test]
fn a_drive_is_empty_only_without_signatures_and_without_other_data() {
    let bay = Bay::new();
    let empty = bay.drive();
    assert_eq!((empty.name(), empty.size, empty.summary().as_str(), &empty.used_by), ("SERIAL1", SIZE, "empty", &None));

    File::options().write(true).open(&bay.device).unwrap().write_all_at(b"x", SIZE - 1).unwrap();
    assert_eq!(bay.drive().summary(), "data (64.0 MiB)");

    write(&["mkfs.ext4", "-q", "-L", "Fotos é", &bay.partition()]).unwrap();
    let used = bay.drive();
    assert!(used.summary().starts_with("ext4 'Fotos é' ("), "{used:?}");

    erase(&used).unwrap();
    bay.partition();
    assert!(bay.drive().summary().starts_with("data ("), "the old file system is back");
}

#[test]
fn a_drive_that_has_changed_is_refused_unless_it_has_the_attempts_own_table() {
    let bay = Bay::new();
    let seen = bay.drive();
    bay.partition();
    unchanged(&bay.scope, &seen, TABLE).unwrap();
    let refusal = format(&bay.scope, std::slice::from_ref(&seen), Uuid::from_u128(1), "new").unwrap_err();
    assert!(refusal.to_string().contains("has changed"), "{refusal}");
    let other = Drive { serial: "SERIAL2".into(), ..seen };
    assert!(unchanged(&bay.scope, &other, TABLE).unwrap_err().to_string().contains("is gone"));
}

#[test]
fn a_drive_is_not_erased_while_its_partition_is_claimed_or_open() {
    let bay = Bay::new();
    let (partition, seen) = (bay.partition(), bay.drive());
    for (flags, expected) in [(0, "open in process"), (nix::libc::O_EXCL, "claimed")] {
        let _file = File::options().read(true).custom_flags(flags).open(&partition).unwrap();
        let refusal = erase(&seen).unwrap_err().to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
    assert_eq!(bay.drive(), seen);
}
