//! A simulated guest that does continuous I/O and checks what it reads. Each worker uses its own part of the disk
//! sequentially, so the expected content of every sector is always known.

use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use nbd::device::{Device, IoRefusal};
use seeded::Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::lab::HANG_TIMEOUT;

const SECTOR: usize = 512;
/// Number of workers.
const WORKERS: u64 = 4;
/// Sectors per worker.
const PART: u64 = 4096;

/// Returns a generator seeded from `MIRROR_SEED` or the clock, and prints the seed.
pub fn seeded_rng(test: &str) -> Rng {
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64;
    let seed = std::env::var("MIRROR_SEED").map_or(clock, |seed| seed.parse().unwrap());
    println!("{test}: MIRROR_SEED={seed}");
    Rng::new(seed)
}

pub struct Guest {
    device: watch::Sender<Option<Arc<dyn Device>>>,
    running: watch::Sender<bool>,
    done: watch::Sender<u64>,
    workers: JoinSet<()>,
    /// The expected content of each worker's part.
    parts: Vec<Arc<Mutex<Vec<u8>>>>,
}

impl Guest {
    /// Creates a running guest with no disk attached. It expects the disk to be all zeroes.
    pub fn new(rng: &mut Rng) -> Self {
        let (device, running, done) = (watch::Sender::new(None), watch::Sender::new(true), watch::Sender::new(0));
        let parts: Vec<_> = (0..WORKERS).map(|_| Arc::new(Mutex::new(vec![0; PART as usize * SECTOR]))).collect();
        let mut guest = Self { device, running, done, workers: JoinSet::new(), parts };
        guest.spawn_workers(rng);
        guest
    }

    fn spawn_workers(&mut self, rng: &mut Rng) {
        self.running.send_replace(true);
        for (number, part) in self.parts.iter().enumerate() {
            let worker = Worker {
                number: number as u64,
                rng: Rng::new(rng.next_u64()),
                part: part.clone(),
                device: self.device.subscribe(),
                done: self.done.clone(),
            };
            self.workers.spawn(worker.work(self.running.subscribe()));
        }
    }

    /// Attaches a disk. Unanswered requests are repeated on it.
    pub fn attach(&self, device: Arc<dyn Device>) {
        self.device.send_replace(Some(device));
    }

    pub fn detach(&self) {
        self.device.send_replace(None);
    }

    /// Waits until this many more operations have completed.
    pub async fn wait_for_progress(&self, operations: u64) {
        let target = *self.done.borrow() + operations;
        let mut done = self.done.subscribe();
        let reached = tokio::time::timeout(HANG_TIMEOUT, done.wait_for(|done| *done >= target)).await;
        reached.unwrap_or_else(|_| panic!("the guest makes no progress")).unwrap();
    }

    /// Pauses the guest and waits for its pending requests.
    pub async fn pause(&mut self) {
        self.running.send_replace(false);
        let ended = async {
            while let Some(ended) = self.workers.join_next().await {
                ended.unwrap();
            }
        };
        tokio::time::timeout(HANG_TIMEOUT, ended).await.expect("the guest's requests are not answered");
    }

    /// Resumes the guest.
    pub fn resume(&mut self, rng: &mut Rng) {
        self.spawn_workers(rng);
    }

    pub fn answered(&self) -> u64 {
        *self.done.borrow()
    }

    /// Returns the expected content of the start of the disk. The guest must be paused.
    pub fn expected(&self) -> Vec<u8> {
        assert!(self.workers.is_empty());
        self.parts.iter().map(|part| part.lock().unwrap().clone()).collect::<Vec<_>>().concat()
    }

    /// Reads everything and checks it. The guest must be paused.
    pub async fn verify(&self, device: &Arc<dyn Device>) {
        let expected = self.expected();
        for (number, piece) in expected.chunks(1 << 20).enumerate() {
            let read = device.read((number << 20) as u64, piece.len() as u32).await.unwrap();
            assert_same(&read, piece, (number << 20) as u64);
        }
    }
}

/// Asserts equality, reporting only the first difference.
pub fn assert_same(found: &[u8], expected: &[u8], at: u64) {
    assert_eq!(found.len(), expected.len());
    // Whole slices first: without optimisation, a loop over the bytes is far slower.
    if found != expected
        && let Some(first) = found.iter().zip(expected).position(|(found, expected)| found != expected)
    {
        let (here, sector) = (at + first as u64, first / SECTOR * SECTOR);
        let stamp = |bytes: &[u8]| u64::from_le_bytes(bytes[sector..sector + 8].try_into().unwrap());
        panic!("byte {here}: version {} instead of {}", stamp(found), stamp(expected));
    }
}

enum Op {
    Read(u64, u32),
    Write(u64, Bytes, bool),
    Zero(u64, u64),
    Flush,
}

impl Op {
    async fn run(&self, device: &Arc<dyn Device>) -> Result<Bytes, IoRefusal> {
        match self {
            Op::Read(offset, len) => return device.read(*offset, *len).await,
            Op::Write(offset, data, fua) => device.write(*offset, data.clone(), *fua).await?,
            Op::Zero(offset, len) => device.write_zeroes(*offset, *len, false, true).await?,
            Op::Flush => device.flush().await?,
        }
        Ok(Bytes::new())
    }
}

struct Worker {
    number: u64,
    rng: Rng,
    part: Arc<Mutex<Vec<u8>>>,
    device: watch::Receiver<Option<Arc<dyn Device>>>,
    done: watch::Sender<u64>,
}

impl Worker {
    async fn work(mut self, running: watch::Receiver<bool>) {
        while *running.borrow() {
            let first = self.rng.range(0, PART - 64);
            let count = 1 + self.rng.range(0, 64);
            let (from, len) = (first as usize * SECTOR, count as usize * SECTOR);
            let offset = (self.number * PART + first) * SECTOR as u64;
            match self.rng.range(0, 20) {
                0 => {
                    self.submit(Op::Flush).await;
                }
                1 => {
                    self.submit(Op::Zero(offset, len as u64)).await;
                    self.part.lock().unwrap()[from..from + len].fill(0);
                }
                2..5 => {
                    let read = self.submit(Op::Read(offset, len as u32)).await;
                    assert_same(&read, &self.part.lock().unwrap()[from..from + len], offset);
                }
                kind => {
                    let stamp = self.rng.next_u64() | 1;
                    let sector = |number| [stamp, offset + number, !stamp, 7].map(u64::to_le_bytes).concat().repeat(16);
                    let data = Bytes::from((0..count).map(sector).collect::<Vec<_>>().concat());
                    self.submit(Op::Write(offset, data.clone(), kind == 5)).await;
                    self.part.lock().unwrap()[from..from + len].copy_from_slice(&data);
                }
            }
            self.done.send_modify(|done| *done += 1);
        }
    }

    /// Submits a request and repeats it on each newly attached disk, like a reconnecting hypervisor.
    async fn submit(&mut self, op: Op) -> Bytes {
        loop {
            let device = self.device.borrow_and_update().clone();
            let answer = async {
                match device {
                    Some(device) => op.run(&device).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                answer = answer => return answer.expect("a guest never sees an error because a replica went away"),
                changed = self.device.changed() => changed.expect("the guest is gone"),
            }
        }
    }
}
