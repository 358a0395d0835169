//! The partitions of a system disk. Both disks of a RAID1 get the same ones.

use crate::answers::Role;

/// The name of the root partition, until `cardume-boot-loader` gives it the next one.
const UNFINISHED_ROOT: &str = "cardume-unfinished";
pub const FINISHED_ROOT: &str = "cardume-root";

/// Indexes among the partitions.
pub const ROOT: usize = 2;
pub const POOL: usize = 3;

const BIOS_BOOT_TYPE: &str = "21686148-6449-6E6F-744E-656564454649";
const EFI_MIB: u64 = 512;
/// The table, and the partition for BIOS.
const HEAD_MIB: u64 = 2;

/// In bytes: a little less than what is sold as 8 GB and 16 GB.
pub fn least_size(role: Role) -> u64 {
    if role == Role::Witness { 7 << 30 } else { 14 << 30 }
}

/// Returns the script for `sfdisk`, for disks of these sizes in bytes.
pub fn script(sizes: &[u64], role: Role) -> String {
    let smallest = sizes.iter().min().map_or(0, |bytes| bytes >> 20);
    // A replacement of the same nominal size may be a little smaller.
    let margin = (smallest / 100).min(1 << 10);
    let free = smallest - margin - HEAD_MIB - EFI_MIB;
    // The root also holds the image library, exports and the temporary files of imports.
    let root = if role == Role::Witness { free } else { (free / 4).clamp(8 << 10, 128 << 10) };
    let kind = if sizes.len() > 1 { "raid" } else { "linux" };
    let mut partitions = vec![(1, BIOS_BOOT_TYPE, "cardume-bios"), (EFI_MIB, "uefi", "cardume-efi")];
    partitions.push((root, kind, UNFINISHED_ROOT));
    if role != Role::Witness {
        partitions.push((free - root, kind, "cardume-pool"));
    }
    let (mut script, mut start) = ("label: gpt\n".to_owned(), 1);
    for (size, kind, name) in partitions {
        script += &format!("start={start}MiB, size={size}MiB, type={kind}, name={name}\n");
        start += size;
    }
    script
}
