//! What a node has found on the disks of a machine that is to be imported.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The loader that UEFI runs without a boot entry.
pub const FALLBACK_LOADER: &str = r"\EFI\BOOT\BOOTX64.EFI";
/// The maximum length of a loader's path.
pub const MAX_LOADER_PATH: usize = 200;

/// What is on a machine's disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Inspection {
    /// The partition table of each image.
    pub disks: Vec<Layout>,
    /// What their file systems contain, if those were read.
    pub files: Option<GuestFiles>,
    /// Why the file systems could not be read.
    pub error: Option<String>,
    /// Whether the node has what virt-v2v needs for this guest.
    pub can_convert: bool,
}

/// What the first sectors of a disk say.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Layout {
    /// The kind of partition table, if there is one.
    pub table: Option<PartitionTable>,
    /// The partitions, without the logical ones of an MBR.
    pub partitions: Vec<Partition>,
    /// Whether it has boot code that a BIOS can start a system with.
    pub has_bios_loader: bool,
    /// Whether it is partitioned like the system disk of Windows.
    pub is_like_windows: bool,
}

/// A kind of partition table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PartitionTable {
    /// A master boot record.
    Mbr,
    /// A GUID partition table.
    Gpt,
    /// One for sectors of 4096 bytes, which a guest does not find on a disk with 512-byte sectors.
    Gpt4k,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Partition {
    /// Its size in bytes.
    pub size: u64,
    /// Whether it is an EFI system partition.
    pub is_esp: bool,
}

/// What the file systems of a guest say.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GuestFiles {
    /// The operating system, if exactly one was recognised.
    pub system: Option<System>,
    /// The preferred EFI loader of each disk that has one.
    pub efi_loaders: Vec<EfiLoader>,
}

/// An installed operating system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct System {
    /// Its name and version.
    pub name: String,
    pub is_windows: bool,
    /// Whether cloud-init is installed and not disabled.
    pub has_cloud_init: bool,
    /// The devices in its fstab whose names depend on the hardware, such as `/dev/sda1`.
    pub named_devices: Vec<String>,
    /// Its newest Linux kernel, if the drivers of that could be listed.
    pub kernel: Option<Kernel>,
}

/// A Linux kernel, with those of its drivers that are for devices of QEMU.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Kernel {
    pub version: String,
    /// The modules that are built in or in the initramfs.
    pub boot_drivers: BTreeSet<String>,
    /// Those, and the modules on the root file system.
    pub drivers: BTreeSet<String>,
}

/// A boot loader for UEFI.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EfiLoader {
    /// The index of its image.
    pub disk: usize,
    /// Its path on its partition.
    pub path: String,
}

impl Layout {
    /// Returns whether the disk has an EFI system partition.
    pub fn has_esp(&self) -> bool {
        self.partitions.iter().any(|partition| partition.is_esp)
    }

    /// Returns whether only UEFI can boot the disk.
    pub fn needs_uefi(&self) -> bool {
        self.has_esp() && !self.has_bios_loader
    }
}

impl Inspection {
    /// Returns the operating system, if it is known.
    pub fn system(&self) -> Option<&System> {
        self.files.as_ref()?.system.as_ref()
    }

    /// Returns the path of an image's EFI loader, if one was found.
    pub fn efi_loader(&self, disk: usize) -> Option<&str> {
        self.files.as_ref()?.efi_loaders.iter().find(|loader| loader.disk == disk).map(|loader| &*loader.path)
    }

    /// Like [`Self::efi_loader`], if the firmware finds that loader only through a boot entry.
    pub fn boot_entry(&self, disk: usize) -> Option<&str> {
        self.efi_loader(disk).filter(|path| *path != FALLBACK_LOADER)
    }
}

/// Returns whether a boot entry can name this path.
pub fn is_loader_path(path: &str) -> bool {
    path.starts_with('\\') && path.len() <= MAX_LOADER_PATH && path.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}
