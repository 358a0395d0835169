//! Writes the disk formats that no program in Debian writes, for tests.

pub mod avhdx;
pub mod vma;

fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    bytes[at..at + value.len()].copy_from_slice(value);
}
