//! Backups of Proxmox VE.

use md5::{Digest as _, Md5};

use crate::put;

/// The length of the header that [`backup`] writes.
pub const HEADER_BYTES: usize = 16 << 10;
const BLOBS: usize = 12 << 10;
const UUID: [u8; 16] = [7; 16];

/// Returns a backup of these raw disks. As in that of a running machine, their clusters are mixed and out of order.
pub fn backup(configuration: &str, disks: &[(&str, &[u8])]) -> Vec<u8> {
    let mut file = header(configuration, disks);
    let mut clusters = Vec::new();
    for (id, (_, content)) in (1..).zip(disks) {
        clusters.extend((0..).zip(content.chunks(64 << 10)).map(|(number, data)| (number, id, data)));
    }
    clusters.sort_by_key(|(number, ..)| number % 7);
    file.extend(clusters.chunks(59).flat_map(extent));
    file
}

fn header(configuration: &str, disks: &[(&str, &[u8])]) -> Vec<u8> {
    let (mut header, mut blobs) = (vec![0; HEADER_BYTES], vec![0]);
    let mut add_blob = |text: &str| {
        let pointer = (blobs.len() as u32).to_be_bytes();
        blobs.extend((text.len() as u16).to_le_bytes().into_iter().chain(text.bytes()));
        pointer
    };
    put(&mut header, 0, b"VMA\0\0\0\0\x01");
    put(&mut header, 8, &UUID);
    put(&mut header, 2044, &add_blob("qemu-server.conf\0"));
    put(&mut header, 3068, &add_blob(configuration));
    for (id, (name, content)) in (1..).zip(disks) {
        put(&mut header, 4096 + 32 * id, &add_blob(&format!("{name}\0")));
        put(&mut header, 4096 + 32 * id + 8, &(content.len() as u64).to_be_bytes());
    }
    put(&mut header, 48, &[BLOBS, blobs.len(), HEADER_BYTES].map(|number| (number as u32).to_be_bytes()).concat());
    put(&mut header, BLOBS, &blobs);
    seal(&mut header, 32);
    header
}

fn extent(clusters: &[(u64, u64, &[u8])]) -> Vec<u8> {
    let (mut header, mut blocks) = (vec![0; 512], Vec::new());
    for (index, (number, id, data)) in clusters.iter().enumerate() {
        let mut entry = id << 32 | number;
        for (bit, block) in data.chunks(4096).enumerate().filter(|(_, block)| **block != [0; 4096]) {
            entry |= 1 << (48 + bit);
            blocks.extend_from_slice(block);
            blocks.resize(blocks.len().next_multiple_of(4096), 0);
        }
        put(&mut header, 40 + 8 * index, &entry.to_be_bytes());
    }
    put(&mut header, 0, b"VMAE");
    put(&mut header, 6, &((blocks.len() / 4096) as u16).to_be_bytes());
    put(&mut header, 8, &UUID);
    seal(&mut header, 24);
    [header, blocks].concat()
}

/// Corrects the checksums of the header and of the first extent, after a test has changed them.
pub fn reseal(backup: &mut [u8]) {
    seal(&mut backup[..HEADER_BYTES], 32);
    seal(&mut backup[HEADER_BYTES..][..512], 24);
}

fn seal(header: &mut [u8], at: usize) {
    put(header, at, &[0; 16]);
    let digest = Md5::digest(&*header);
    put(header, at, &digest);
}
