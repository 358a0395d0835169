//! Raw disks and ISO images. They have no header, but their content often records their size.

use super::Disk;
use crate::window::{Fields as _, SECTOR, Window};
use crate::{Error, Format, Result};

/// The offset of the first volume descriptor of ISO 9660 and UDF.
const VOLUME_DESCRIPTOR_OFFSET: u64 = 32 << 10;

pub(super) fn inspect(file: &Window) -> Result<Disk> {
    let volume = file.read_padded(VOLUME_DESCRIPTOR_OFFSET, SECTOR)?;
    if matches!(&volume[1..6], b"CD001" | b"BEA01") {
        let is_primary_descriptor = volume[0] == 1;
        if is_primary_descriptor {
            file.require(0, volume.le_at(80, 4) * volume.le_at(128, 2), "its ISO 9660 file system")?;
        }
        return Ok(Disk::raw(Format::Iso, file));
    }
    if !file.len.is_multiple_of(SECTOR) {
        return Err(Error::Invalid(format!(
            "it has no known format, and its {} bytes are not the whole sectors of a raw disk. Check that it is a disk \
             image, and complete",
            file.len
        )));
    }
    let gpt = file.read_padded(SECTOR, SECTOR)?;
    if gpt.starts_with(b"EFI PART") {
        file.require(gpt.le_at(32, 8).saturating_mul(SECTOR), SECTOR, "the disk that its GPT describes")?;
    }
    Ok(Disk::raw(Format::Raw, file))
}
