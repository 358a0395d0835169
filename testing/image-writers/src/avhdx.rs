//! Checkpoints of Hyper-V: differencing VHDX files, with its block size of 2 MiB.

use std::ops::Range;

use uuid::Uuid;

use crate::put;

const MIB: usize = 1 << 20;
const HEADERS: [usize; 2] = [64 << 10, 128 << 10];
const METADATA: usize = 2 * MIB;
const TABLE: usize = 3 * MIB;
const BLOCK_SECTORS: usize = 4096;
/// The number of blocks that share a sector bitmap.
const CHUNK_BLOCKS: usize = 2048;

/// Returns a checkpoint of the VHDX `parent`, whose disk has `size` bytes. Each write fills a range of sectors with one
/// byte, and lies in a block of its own.
pub fn checkpoint(parent_name: &str, parent: &[u8], size: u64, writes: &[(Range<usize>, u8)]) -> Vec<u8> {
    let sequence_number = |at: &usize| u64::from_le_bytes(std::array::from_fn(|index| parent[at + 8 + index]));
    let current = std::cmp::max_by_key(HEADERS[0], HEADERS[1], sequence_number);
    let parent_id = Uuid::from_bytes_le(std::array::from_fn(|index| parent[current + 32 + index]));
    let mut file = vec![0; 4 * MIB];
    write_headers(&mut file, parent_id.as_u128().wrapping_add(1));
    write_metadata(&mut file[METADATA..], size, &locator(parent_name, parent_id));
    let mut bitmaps = std::collections::BTreeMap::new();
    for (sectors, byte) in writes {
        let block = sectors.start / BLOCK_SECTORS;
        let (chunk, is_whole) = (block / CHUNK_BLOCKS, sectors.len() == BLOCK_SECTORS);
        if is_whole && *byte == 0 {
            file[TABLE + 8 * (block + chunk)] = 2;
            continue;
        }
        let at = allocate(&mut file, block + chunk, if is_whole { 6 } else { 7 }, 2 * MIB);
        file[at + sectors.start % BLOCK_SECTORS * 512..][..sectors.len() * 512].fill(*byte);
        let entry = chunk * (CHUNK_BLOCKS + 1) + CHUNK_BLOCKS;
        let bitmap = *bitmaps.entry(chunk).or_insert_with(|| allocate(&mut file, entry, 6, MIB));
        for sector in sectors.clone().filter(|_| !is_whole) {
            file[bitmap + sector / 8 % MIB] |= 1 << (sector % 8);
        }
    }
    file
}

/// Appends a block or a bitmap, and returns its offset.
fn allocate(file: &mut Vec<u8>, entry: usize, state: u64, len: usize) -> usize {
    let at = file.len();
    file.extend(vec![0; len]);
    put(file, TABLE + 8 * entry, &(at as u64 | state).to_le_bytes());
    at
}

fn write_headers(file: &mut [u8], content_id: u128) {
    put(file, 0, b"vhdxfile");
    for (sequence_number, at) in (1..).zip(HEADERS) {
        let header = &mut file[at..][..4096];
        header[8] = sequence_number;
        put(header, 32, &guid(content_id));
        // The version, and the length and the offset of the empty log.
        put(header, 64, &numbers(&[1 << 16, MIB, MIB]));
        seal(header, b"head");
    }
    for at in [192 << 10, 256 << 10] {
        let regions = &mut file[at..][..64 << 10];
        regions[8] = 2;
        put(regions, 16, &[guid(0x2dc27766_f623_4200_9d64_115e9bfd4a08), numbers(&[TABLE, 0, MIB, 1])].concat());
        put(regions, 48, &[guid(0x8b7ca206_4790_4b9a_b8fe_575f050f886e), numbers(&[METADATA, 0, MIB, 1])].concat());
        seal(regions, b"regi");
    }
}

fn write_metadata(region: &mut [u8], size: u64, locator: &[u8]) {
    // File parameters, size, logical and physical sector size, disk ID, parent locator.
    let items = [
        (0xcaa16737_fa36_4d43_b3b6_33f0aa44e76b, numbers(&[2 * MIB, 2])),
        (0x2fa54224_cd1b_4876_b211_5dbed83bf4b8, size.to_le_bytes().to_vec()),
        (0x8141bf1d_a96f_4709_ba47_f233a8faab5f, numbers(&[512])),
        (0xcda348c7_445d_4471_9cc9_e9885251c556, numbers(&[4096])),
        (0xbeca12ab_b2e6_4523_93ef_c309e000c746, guid(1)),
        (0xa8d35f2d_b30b_454d_abf7_d3d84834ab0c, locator.to_vec()),
    ];
    put(region, 0, b"metadata");
    region[10] = items.len() as u8;
    let mut at = 64 << 10;
    for (index, (id, content)) in (1..).zip(items) {
        put(region, 32 * index, &[guid(id), numbers(&[at, content.len(), 4])].concat());
        put(region, at, &content);
        at += content.len();
    }
}

fn locator(parent_name: &str, parent_id: Uuid) -> Vec<u8> {
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let entries = [("parent_linkage", parent_id.braced().to_string()), ("relative_path", format!(".\\{parent_name}"))];
    let mut locator = [guid(0xb04aefb7_d19e_4a81_b789_25b8e9445913), numbers(&[2 << 16]), vec![0; 24]].concat();
    for (index, (key, value)) in entries.iter().enumerate() {
        let (at, key, value) = (locator.len(), utf16(key), utf16(value));
        put(&mut locator, 20 + 12 * index, &numbers(&[at, at + key.len(), key.len() | value.len() << 16]));
        locator.extend([key, value].concat());
    }
    locator
}

fn guid(id: u128) -> Vec<u8> {
    Uuid::from_u128(id).to_bytes_le().to_vec()
}

/// Encodes numbers of 32 bits.
fn numbers(values: &[usize]) -> Vec<u8> {
    values.iter().flat_map(|value| (*value as u32).to_le_bytes()).collect()
}

fn seal(structure: &mut [u8], signature: &[u8]) {
    put(structure, 0, signature);
    let checksum = crc32c::crc32c(structure);
    put(structure, 4, &checksum.to_le_bytes());
}
