//! VHDX, as in Microsoft's MS-VHDX. QEMU verifies its checksums, and that the file contains every block.

use super::{Disk, Inspector, differencing, invalid_header, unsupported};
use crate::window::{Fields as _, SECTOR};
use crate::{Format, Result};

const HEADER_OFFSETS: [u64; 2] = [64 << 10, 128 << 10];
const REGION_TABLE_OFFSET: u64 = 192 << 10;
const TABLE_BYTES: u64 = 64 << 10;

const METADATA_REGION: u128 = 0x8b7ca206_4790_4b9a_b8fe_575f050f886e;
const FILE_PARAMETERS: u128 = 0xcaa16737_fa36_4d43_b3b6_33f0aa44e76b;
const VIRTUAL_DISK_SIZE: u128 = 0x2fa54224_cd1b_4876_b211_5dbed83bf4b8;
const LOGICAL_SECTOR_SIZE: u128 = 0x8141bf1d_a96f_4709_ba47_f233a8faab5f;

const HAS_PARENT: u64 = 1 << 1;

pub(super) fn inspect(image: &Inspector<'_>) -> Result<Disk> {
    let file = image.file;
    let mut headers = Vec::new();
    for at in HEADER_OFFSETS {
        headers.push(file.read(at, 80, "its header")?);
    }
    let valid = headers.iter().filter(|header| header.starts_with(b"head"));
    let current = valid.max_by_key(|header| header.le_at(8, 8)).ok_or_else(invalid_header)?;
    let has_log = guid(&current[48..]) != 0;

    let regions = file.read(REGION_TABLE_OFFSET, TABLE_BYTES, "its header")?;
    let metadata_offset = entry(&regions[16..], regions.le_at(8, 4), METADATA_REGION)?.le_at(16, 8);
    let items = file.read(metadata_offset, TABLE_BYTES, "its metadata")?;
    let item = |id, len| {
        let at = entry(&items[32..], items.le_at(10, 2), id)?.le_at(16, 4);
        file.read(metadata_offset + at, len, "its metadata")
    };
    if item(FILE_PARAMETERS, 8)?.le_at(4, 4) & HAS_PARENT != 0 {
        return Err(differencing());
    }
    match item(LOGICAL_SECTOR_SIZE, 4)?.le_at(0, 4) {
        SECTOR => {}
        other => return Err(unsupported(&format!("a VHDX with logical sectors of {other} bytes"))),
    }
    let size = item(VIRTUAL_DISK_SIZE, 8)?.le_at(0, 8);
    Ok(Disk { checkable: true, has_log, ..Disk::new(Format::Vhdx, "vhdx", file, size) })
}

/// Finds an entry of the region table or the metadata table.
fn entry(entries: &[u8], count: u64, id: u128) -> Result<&[u8]> {
    entries.chunks_exact(32).take(count as usize).find(|entry| guid(entry) == id).ok_or_else(invalid_header)
}

/// Reads a GUID, of which the first three parts are little-endian.
fn guid(bytes: &[u8]) -> u128 {
    let first_half = bytes.le_at(0, 4) << 32 | bytes.le_at(4, 2) << 16 | bytes.le_at(6, 2);
    u128::from(first_half) << 64 | u128::from(bytes.be_at(8, 8))
}
