//! Fills a guest's memory with random data from the host, because an emulated CPU would need minutes.
//!
//! The guest's kernel is confined to the start of the memory, so it neither notices nor changes the data.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, ensure};

/// The memory that the guest's kernel may use.
pub(super) const KERNEL_MIB: u64 = 256;
/// The data repeats after this distance, which is beyond the window of QEMU's compression methods.
const PERIOD_MIB: usize = 61;
const MIB: usize = 1 << 20;

/// The data of one guest.
pub(super) struct RandomData {
    mib: u32,
    period: Vec<u8>,
}

impl RandomData {
    pub fn new(mib: u32) -> anyhow::Result<Self> {
        let mut period = vec![0; PERIOD_MIB * MIB];
        File::open("/dev/urandom")?.read_exact(&mut period)?;
        Ok(Self { mib, period })
    }

    pub fn mib(&self) -> u32 {
        self.mib
    }

    /// Returns each MiB of data with its position in the memory, in MiB. The firmware's tables end at a GiB boundary or
    /// at the end of the memory, so the MiB before each is left alone.
    fn blocks(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let positions = (KERNEL_MIB..).filter(|position| position % 1024 != 1023);
        positions.zip(self.period.chunks(MIB).cycle()).take(self.mib as usize)
    }

    /// Returns the size of the guest's memory.
    pub fn memory_mib(&self) -> u64 {
        self.blocks().last().map_or(KERNEL_MIB, |(position, _)| position + 2)
    }

    /// Writes the data into a QEMU process.
    pub fn write(&self, pid: i32) -> anyhow::Result<()> {
        let (memory, start) = self.open(pid)?;
        let blocks = Vec::from_iter(self.blocks());
        let write = |blocks: &[(u64, &[u8])]| {
            blocks.iter().try_for_each(|&(position, block)| memory.write_all_at(block, start + (position << 20)))
        };
        // Writing takes about 2 s of CPU time for each GiB, so two threads share it.
        let (first, second) = blocks.split_at(blocks.len() / 2);
        std::thread::scope(|scope| {
            let other = scope.spawn(|| write(first));
            write(second)?;
            Ok(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
        })
    }

    /// Fails unless a QEMU process has every byte of the data.
    pub fn verify(&self, pid: i32) -> anyhow::Result<()> {
        let (memory, start) = self.open(pid)?;
        let mut found = vec![0; MIB];
        for (position, block) in self.blocks() {
            memory.read_exact_at(&mut found, start + (position << 20))?;
            ensure!(found == block, "MiB {position} of the guest's memory differs after the migration");
        }
        Ok(())
    }

    /// Returns the address space of a QEMU process, and the address of its guest's memory.
    fn open(&self, pid: i32) -> anyhow::Result<(File, u64)> {
        let mib = self.memory_mib();
        let start = only_mapping(&fs::read_to_string(format!("/proc/{pid}/maps"))?, mib << 20)
            .with_context(|| format!("QEMU process {pid} does not have exactly one mapping of {mib} MiB"))?;
        Ok((File::options().read(true).write(true).open(format!("/proc/{pid}/mem"))?, start))
    }
}

/// Returns the address of the data mapping of this size, if there is exactly one.
fn only_mapping(maps: &str, size: u64) -> Option<u64> {
    let mut starts = maps.lines().filter_map(|line| {
        let (start, end) = line.split_once(" rw-")?.0.split_once('-')?;
        let (start, end) = (u64::from_str_radix(start, 16).ok()?, u64::from_str_radix(end, 16).ok()?);
        (end - start == size).then_some(start)
    });
    starts.next().filter(|_| starts.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_is_the_only_data_mapping_of_its_size() {
        let maps = "1000-3000 rwxp 0\n3000-5000 rw-p 0\n5000-6000 rw-p 0\n7000-8000 rw-p 0\n";
        assert_eq!([0x2000, 0x1000, 0x4000].map(|size| only_mapping(maps, size)), [Some(0x3000), None, None]);
    }

    #[test]
    fn the_data_avoids_the_kernel_and_the_firmware() {
        let data = RandomData { mib: 4096, period: vec![0; MIB] };
        let positions: Vec<u64> = data.blocks().map(|(position, _)| position).collect();
        assert_eq!(positions.len(), 4096);
        for taken in [KERNEL_MIB - 1, 2047, 3071, data.memory_mib() - 1] {
            assert!(!positions.contains(&taken), "{taken}");
        }
    }
}
