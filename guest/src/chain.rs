//! A service that exposes a wrong resume from a checkpoint.
//!
//! Each reply names the previous one's link, and a second execution would draw other links, so a client notices a reply
//! that was taken back. Links are also written to disk, so the guest notices a disk that does not match its memory.

use std::hash::{BuildHasher, RandomState};
use std::hint::black_box;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use crate::work::WorkFile;

/// The pause between two writes of [`Load::Disk`].
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
/// The random numbers in a round of [`Load::Cpu`].
const CPU_STEPS: usize = 100_000;
/// The words that a round of [`Load::Memory`] overwrites: 24 MiB, which a guest of 128 MiB has free.
const MEMORY_WORDS: usize = 3 << 20;

/// What the background thread does.
#[derive(Clone, Copy, PartialEq)]
enum Load {
    Idle,
    Disk,
    Cpu,
    Memory,
}

struct Service {
    file: Mutex<WorkFile>,
    /// The first mismatch or I/O error.
    failure: OnceLock<String>,
    load: Mutex<Load>,
    load_changed: Condvar,
    rounds: AtomicU64,
}

/// Serves until it is killed.
///
/// # Errors
/// A message that names the file or the address.
pub fn run(path: &Path, listen: &str) -> Result<(), String> {
    let service = Arc::new(Service::new(path).map_err(|e| format!("{}: {e}", path.display()))?);
    let listener = TcpListener::bind(listen).map_err(|e| format!("{listen}: {e}"))?;
    let of_load = Arc::clone(&service);
    thread::spawn(move || of_load.run_load());
    for stream in listener.incoming().flatten() {
        let service = Arc::clone(&service);
        thread::spawn(move || service.serve(&stream));
    }
    Ok(())
}

impl Service {
    fn new(path: &Path) -> io::Result<Self> {
        Ok(Self {
            file: Mutex::new(WorkFile::create(path)?),
            failure: OnceLock::new(),
            load: Mutex::new(Load::Idle),
            load_changed: Condvar::new(),
            rounds: AtomicU64::new(0),
        })
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut link = 0;
        for request in BufReader::new(stream).lines() {
            let reply = self.answer(request?.trim(), &mut link).ok_or(io::ErrorKind::InvalidInput)?;
            stream.write_all(reply.as_bytes())?;
        }
        Ok(())
    }

    /// Executes a request and advances the connection's `link`. Returns `None` if the request is unknown.
    fn answer(&self, request: &str, link: &mut u64) -> Option<String> {
        let previous = std::mem::replace(link, draw());
        match request {
            "ping" => {}
            "write" => self.use_file(|file| file.step(*link).and_then(|()| file.sync())),
            "check" => self.use_file(WorkFile::verify_all),
            "load idle" => self.set_load(Load::Idle),
            "load disk" => self.set_load(Load::Disk),
            "load cpu" => self.set_load(Load::Cpu),
            "load memory" => self.set_load(Load::Memory),
            _ => return None,
        }
        let clock = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        let rounds = self.rounds.load(Ordering::Relaxed);
        let status = self.failure.get().map_or("ok", String::as_str);
        Some(format!("{previous} {link} {clock} {rounds} {status}\n"))
    }

    fn use_file(&self, action: impl FnOnce(&mut WorkFile) -> Result<(), String>) {
        if let Err(error) = action(&mut self.file.lock().unwrap_or_else(PoisonError::into_inner)) {
            self.failure.get_or_init(|| error);
        }
    }

    fn set_load(&self, load: Load) {
        *self.load.lock().unwrap_or_else(PoisonError::into_inner) = load;
        self.load_changed.notify_one();
    }

    fn wait_for_load(&self) -> Load {
        let load = self.load.lock().unwrap_or_else(PoisonError::into_inner);
        *self.load_changed.wait_while(load, |load| *load == Load::Idle).unwrap_or_else(PoisonError::into_inner)
    }

    fn run_load(&self) {
        let mut memory = Vec::new();
        loop {
            match self.wait_for_load() {
                Load::Idle => {}
                Load::Disk => {
                    self.use_file(|file| file.step(draw()));
                    thread::sleep(WRITE_INTERVAL);
                }
                Load::Cpu => {
                    black_box(random_words().nth(CPU_STEPS));
                }
                Load::Memory => {
                    memory.clear();
                    memory.extend(random_words().take(MEMORY_WORDS));
                    black_box(&memory);
                }
            }
            self.rounds.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Returns a number that depends on the clock's nanoseconds. A generator's state would be part of the checkpoint.
fn draw() -> u64 {
    RandomState::new().hash_one(Instant::now())
}

/// Returns words that do not compress (Marsaglia's xorshift).
fn random_words() -> impl Iterator<Item = u64> {
    let mut word = draw() | 1;
    std::iter::repeat_with(move || {
        word ^= word << 13;
        word ^= word >> 7;
        word ^= word << 17;
        word
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn replies_are_linked_and_a_disk_of_another_moment_is_reported_for_good() {
        let dir = std::env::temp_dir().join(format!("cardume-guest-{}-chain", std::process::id()));
        let path = dir.join("chain");
        let service = Service::new(&path).unwrap();
        let mut link = 0;
        let mut is_ok = |request| {
            let previous = link;
            let reply = service.answer(request, &mut link).unwrap();
            assert!(link != previous && reply.starts_with(&format!("{previous} {link} ")), "{reply}");
            reply.ends_with(" ok\n")
        };
        let earlier = fs::read(&path).unwrap();
        assert!(is_ok("write") && is_ok("check"));
        fs::write(&path, earlier).unwrap();
        assert_eq!(["ping", "check", "ping"].map(is_ok), [true, false, false]);
        assert_eq!(service.answer("load", &mut 0), None);
        fs::remove_dir_all(dir).unwrap();
    }
}
