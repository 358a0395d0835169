//! A disk workload that writes continuously and verifies what it reads back.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

/// The block size, which is also the alignment for direct I/O.
const BLOCK: usize = 4096;

/// Blocks in the file.
const BLOCKS: usize = 256;

/// The number of writes between syncs.
const SYNC: u64 = 32;

/// `O_DIRECT` on x86-64, so that reads bypass the page cache.
const DIRECT: i32 = 0o40000;

/// Runs the workload, and replies to each line on the port with the number of writes and `ok` or the error.
///
/// # Errors
/// A message that names the file or the address.
pub fn run(path: &Path, listen: &str) -> Result<(), String> {
    let mut file = WorkFile::create(path).map_err(|e| format!("{}: {e}", path.display()))?;
    let listener = TcpListener::bind(listen).map_err(|e| format!("{listen}: {e}"))?;
    println!("cardume-guest: workload running, status on {listen}");
    let status = Arc::new(Mutex::new((0, "ok".to_owned())));
    let of_worker = Arc::clone(&status);
    thread::spawn(move || {
        for number in 1.. {
            let outcome = file.step(number);
            let mut status = of_worker.lock().unwrap_or_else(PoisonError::into_inner);
            match outcome {
                Ok(()) => status.0 = number,
                // Stop, because later results would prove nothing.
                Err(error) => {
                    status.1 = error;
                    return;
                }
            }
        }
    });
    for stream in listener.incoming() {
        let Ok(mut stream) = stream else { continue };
        let Ok(input) = stream.try_clone() else { continue };
        for _ in BufReader::new(input).lines().map_while(Result::ok) {
            let (number, how) = status.lock().unwrap_or_else(PoisonError::into_inner).clone();
            if writeln!(stream, "{number} {how}").is_err() {
                break;
            }
        }
    }
    Ok(())
}

/// The workload's file, and the expected content of each block.
pub struct WorkFile {
    file: File,
    /// A buffer large enough to hold one block aligned for direct I/O.
    buffer: Vec<u8>,
    numbers: Vec<u64>,
    random: u64,
}

impl WorkFile {
    /// Creates the file, or fills it with zeroes again.
    pub fn create(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
        // Preallocate by writing, so that no later write changes metadata.
        let file = File::create(path)?;
        file.write_all_at(&[0; BLOCK * BLOCKS], 0)?;
        file.sync_all()?;
        let file = OpenOptions::new().read(true).write(true).custom_flags(DIRECT).open(path)?;
        Ok(Self { file, buffer: vec![0; 2 * BLOCK], numbers: vec![0; BLOCKS], random: 1 })
    }

    /// Verifies one block and overwrites it.
    pub fn step(&mut self, number: u64) -> Result<(), String> {
        // Any non-sequential order will do (Knuth's linear congruential generator).
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let place = (self.random >> 33) as usize % BLOCKS;
        self.verify(place)?;
        let (at, buffer) = ((place * BLOCK) as u64, aligned(&mut self.buffer));
        (0..BLOCK).for_each(|byte| buffer[byte] = content(place, number, byte));
        self.file.write_all_at(buffer, at).map_err(|e| format!("block {place} can't be written: {e}"))?;
        self.numbers[place] = number;
        if number.is_multiple_of(SYNC) { self.sync() } else { Ok(()) }
    }

    /// Makes all writes durable.
    pub fn sync(&self) -> Result<(), String> {
        self.file.sync_data().map_err(|e| format!("the file can't be synced: {e}"))
    }

    /// Verifies every block.
    pub fn verify_all(&mut self) -> Result<(), String> {
        (0..BLOCKS).try_for_each(|place| self.verify(place))
    }

    fn verify(&mut self, place: usize) -> Result<(), String> {
        let (at, buffer) = ((place * BLOCK) as u64, aligned(&mut self.buffer));
        self.file.read_exact_at(buffer, at).map_err(|e| format!("block {place} can't be read: {e}"))?;
        let before = self.numbers[place];
        if let Some(byte) = (0..BLOCK).find(|byte| buffer[*byte] != content(place, before, *byte)) {
            return Err(format!("block {place} is not as write {before} left it: byte {byte} is {}", buffer[byte]));
        }
        Ok(())
    }
}

/// Returns the block of a buffer that is aligned for direct I/O.
fn aligned(buffer: &mut [u8]) -> &mut [u8] {
    let start = buffer.as_ptr().align_offset(BLOCK);
    &mut buffer[start..start + BLOCK]
}

/// Returns the expected byte of a block: zero before its first write, otherwise dependent on the block and the write.
fn content(place: usize, number: u64, byte: usize) -> u8 {
    let word = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (place as u64).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    if number == 0 { 0 } else { word.to_le_bytes()[byte % 8] ^ (byte / 8) as u8 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_expected_and_nothing_else() {
        let dir = std::env::temp_dir().join(format!("cardume-guest-{}-work", std::process::id()));
        let path = dir.join("work");
        let mut file = WorkFile::create(&path).unwrap();
        (1..2000).for_each(|number| file.step(number).unwrap());
        OpenOptions::new().write(true).open(&path).unwrap().write_all_at(&[0xee; BLOCK * BLOCKS], 0).unwrap();
        assert!(file.step(2000).unwrap_err().contains("is not as write"));
        fs::remove_dir_all(dir).unwrap();
    }
}
