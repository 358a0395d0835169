//! Sessions on disks in memory that lose power at each of their writes and flushes.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt as _;
use model::fill::{CHUNK_BYTES, PAGE_BYTES, PATCHES_BYTES};
use nbd::device::{Device, IoRefusal};
use parking_lot::Mutex;

use super::map::{FillMap, Place};
use super::session::{Effect, Parts, Session};
use super::source::{Damaged, Source};
use crate::pacing::Pacer;

const CHUNK: usize = CHUNK_BYTES as usize;
/// The byte that each chunk of the source is made of.
const CHUNKS: [u8; 3] = [1, 0, 3];

/// The writes and flushes that succeed until the power fails.
type Budget = Arc<Mutex<usize>>;

struct Memory {
    cached: Mutex<Vec<u8>>,
    durable: Mutex<Vec<u8>>,
    budget: Budget,
}

impl Memory {
    fn new(len: usize, budget: &Budget) -> Arc<Self> {
        Arc::new(Self { cached: Mutex::new(vec![0; len]), durable: Mutex::new(vec![0; len]), budget: budget.clone() })
    }

    fn spend(&self) -> Result<(), IoRefusal> {
        let mut budget = self.budget.lock();
        *budget = budget.checked_sub(1).ok_or(IoRefusal::Closing)?;
        Ok(())
    }

    fn lose_cache(&self) {
        self.cached.lock().clone_from(&self.durable.lock());
    }
}

#[async_trait]
impl Device for Memory {
    fn size(&self) -> u64 {
        self.cached.lock().len() as u64
    }

    async fn read(&self, offset: u64, len: u32) -> Result<Bytes, IoRefusal> {
        Ok(Bytes::copy_from_slice(&self.cached.lock()[offset as usize..][..len as usize]))
    }

    async fn write(&self, offset: u64, data: Bytes, _: bool) -> Result<(), IoRefusal> {
        self.spend()?;
        self.cached.lock()[offset as usize..][..data.len()].copy_from_slice(&data);
        Ok(())
    }

    async fn flush(&self) -> Result<(), IoRefusal> {
        self.spend()?;
        self.durable.lock().clone_from(&self.cached.lock());
        Ok(())
    }

    async fn trim(&self, _: u64, _: u64, _: bool) -> Result<(), IoRefusal> {
        Ok(())
    }

    async fn write_zeroes(&self, offset: u64, len: u64, fua: bool, _: bool) -> Result<(), IoRefusal> {
        self.write(offset, vec![0; len as usize].into(), fua).await
    }
}

#[derive(Default)]
struct Backup {
    damaged: Option<u64>,
    absent: Option<u64>,
}

#[async_trait]
impl Source for Backup {
    async fn read(&self, offset: u64, len: u32) -> Result<Bytes, Damaged> {
        let chunk = offset / CHUNK_BYTES;
        if self.absent == Some(chunk) {
            std::future::pending::<()>().await;
        }
        if self.damaged == Some(chunk) { Err(Damaged) } else { Ok(vec![CHUNKS[chunk as usize]; len as usize].into()) }
    }

    async fn holes(&self, _: Range<u64>) -> Vec<Range<u64>> {
        // It reaches into both neighbours, which have data nevertheless.
        std::iter::once(CHUNK_BYTES - 512..2 * CHUNK_BYTES + 512).collect()
    }
}

struct Disks {
    data: Arc<Memory>,
    map: Arc<Memory>,
}

impl Disks {
    fn new(budget: usize) -> Self {
        let budget = Arc::new(Mutex::new(budget));
        let map = Memory::new((3 * PAGE_BYTES + PATCHES_BYTES) as usize, &budget);
        Self { data: Memory::new(CHUNKS.len() * CHUNK, &budget), map }
    }

    fn place(&self) -> Place {
        Place { device: self.map.clone(), offset: PAGE_BYTES }
    }

    fn parts(&self, source: Backup) -> Parts {
        let patches = Place { device: self.map.clone(), offset: 3 * PAGE_BYTES };
        Parts { data: self.data.clone(), map: self.place(), patches, source: Box::new(source), is_unzeroed: false }
    }
}

#[tokio::test]
async fn a_flushed_write_and_the_rest_of_its_chunk_survive_a_power_failure_at_any_point() {
    let mut was_interrupted = true;
    for budget in 0.. {
        if !std::mem::take(&mut was_interrupted) {
            break;
        }
        for loses_data in [false, true] {
            let (disks, mut is_flushed) = (Disks::new(budget), false);
            let run = async {
                let session = Session::begin(disks.parts(Backup::default())).await?;
                session.fill_for_guest(512..1024, &Effect::Reads).await?;
                disks.data.write(512, vec![9; 512].into(), false).await?;
                disks.data.flush().await?;
                is_flushed = true;
                session.fill_all(&Pacer::default()).await
            };
            was_interrupted |= run.await.is_err();
            let lost = if loses_data { &disks.data } else { &disks.map };
            lost.lose_cache();
            *disks.data.budget.lock() = usize::MAX;

            let session = Session::begin(disks.parts(Backup::default())).await.unwrap();
            session.fill_all(&Pacer::default()).await.unwrap();
            let found = disks.data.cached.lock().clone();
            let mut expected = CHUNKS.map(|byte| vec![byte; CHUNK]).concat();
            if is_flushed || found[512] == 9 {
                expected[512..1024].fill(9);
            }
            assert!(found == expected, "after {budget} requests");
            assert_eq!((session.progress().left_mib, session.progress().data_mib), (0, Some(2)));
        }
    }
}

#[tokio::test]
async fn an_absent_chunk_waits_and_a_damaged_one_fails_until_its_gap_is_accepted() {
    let disks = Disks::new(usize::MAX);
    let session = Session::begin(disks.parts(Backup { absent: Some(0), damaged: Some(2) })).await.unwrap();
    let mut waiting = std::pin::pin!(session.fill_for_guest(0..512, &Effect::Reads));
    assert!((&mut waiting).now_or_never().is_none());
    let last = 2 * CHUNK_BYTES..3 * CHUNK_BYTES;
    assert_eq!(session.fill_for_guest(last.clone(), &Effect::Reads).await, Err(IoRefusal::BackingFailed));
    assert_eq!((session.progress().left_mib, session.progress().damaged_mib), (3, 1));

    session.accepts_gaps.store(true, Ordering::Relaxed);
    assert_eq!(session.fill_for_guest(last, &Effect::Reads).await, Ok(()));
    assert_eq!((session.progress().left_mib, session.progress().damaged_mib), (2, 0));
}

/// Does what a run's device does for a write.
async fn write(session: &Session, disks: &Disks, bytes: Range<u64>) -> Result<(), IoRefusal> {
    let data = Bytes::from(vec![9; (bytes.end - bytes.start) as usize]);
    session.fill_for_guest(bytes.clone(), &Effect::Writes(data.clone())).await?;
    disks.data.write(bytes.start, data, false).await
}

#[tokio::test]
async fn a_write_of_a_whole_chunk_needs_no_source() {
    let disks = Disks::new(usize::MAX);
    let session = Session::begin(disks.parts(Backup { absent: Some(2), damaged: Some(0) })).await.unwrap();
    let effect = Effect::Writes(vec![9; CHUNK + 512].into());
    session.fill_for_guest(2 * CHUNK_BYTES - 512..3 * CHUNK_BYTES, &effect).await.unwrap();
    session.fill_for_guest(0..CHUNK_BYTES, &Effect::Zeroes).await.unwrap();
    assert_eq!(session.progress().left_mib, 0);
    // The request itself may never follow.
    assert!(*disks.data.durable.lock() == [0, 0, 9].map(|byte| vec![byte; CHUNK]).concat());
}

#[tokio::test]
async fn writes_heal_their_own_sectors_of_a_damaged_chunk() {
    let (disks, damaged) = (Disks::new(usize::MAX), || Backup { absent: None, damaged: Some(0) });
    write(&Session::begin(disks.parts(damaged())).await.unwrap(), &disks, 512..4096).await.unwrap();
    assert_eq!(disks.parts(damaged()).peek(512, 512).await.unwrap(), [9u8; 512].to_vec());
    assert_eq!(disks.parts(Backup::default()).peek(0, 1024).await.unwrap(), [[1u8; 512], [9; 512]].concat());

    let session = Session::begin(disks.parts(damaged())).await.unwrap();
    assert_eq!(session.fill_for_guest(1024..4096, &Effect::Reads).await, Ok(()));
    assert_eq!(session.fill_for_guest(1024..4608, &Effect::Reads).await, Err(IoRefusal::BackingFailed));
    assert_eq!(write(&session, &disks, 0..100).await, Err(IoRefusal::BackingFailed));
    write(&session, &disks, 0..512).await.unwrap();
    assert_eq!((session.progress().left_mib, session.progress().damaged_mib), (3, 1));
    write(&session, &disks, 4096..CHUNK_BYTES).await.unwrap();
    assert_eq!((session.progress().left_mib, session.progress().damaged_mib), (2, 0));
}

#[tokio::test]
async fn a_patch_survives_a_power_failure_at_any_point_and_the_repair_of_the_source() {
    let mut was_interrupted = true;
    for budget in 0.. {
        if !std::mem::take(&mut was_interrupted) {
            break;
        }
        for loses_data in [false, true] {
            let disks = Disks::new(budget);
            let run = async {
                let session = Session::begin(disks.parts(Backup { absent: None, damaged: Some(0) })).await?;
                write(&session, &disks, 512..1024).await?;
                disks.data.flush().await
            };
            let is_flushed = run.await.is_ok();
            was_interrupted |= !is_flushed;
            let lost = if loses_data { &disks.data } else { &disks.map };
            lost.lose_cache();
            *disks.data.budget.lock() = usize::MAX;

            Session::begin(disks.parts(Backup::default())).await.unwrap().fill_all(&Pacer::default()).await.unwrap();
            let (found, mut expected) = (disks.data.cached.lock()[..CHUNK].to_vec(), vec![CHUNKS[0]; CHUNK]);
            if is_flushed || found[512] == 9 {
                expected[512..1024].fill(9);
            }
            assert!(found == expected, "after {budget} requests");
        }
    }
}

#[tokio::test]
async fn nothing_is_left_of_a_volumes_former_content() {
    let disks = Disks::new(usize::MAX);
    disks.data.write(0, vec![7; 3 * CHUNK].into(), false).await.unwrap();
    disks.data.flush().await.unwrap();
    // The hole is not fetched.
    let source = Backup { absent: Some(1), damaged: Some(2) };
    let session = Session::begin(Parts { is_unzeroed: true, ..disks.parts(source) }).await.unwrap();
    session.accepts_gaps.store(true, Ordering::Relaxed);
    session.fill_all(&Pacer::default()).await.unwrap();
    assert!(*disks.data.durable.lock() == [1, 0, 0].map(|byte| vec![byte; CHUNK]).concat());
}

#[tokio::test]
async fn a_migrations_target_reads_the_mirror_where_it_is_filled_and_the_source_elsewhere() {
    let disks = Disks::new(usize::MAX);
    let session = Session::begin(disks.parts(Backup::default())).await.unwrap();
    session.fill_for_guest(CHUNK_BYTES..2 * CHUNK_BYTES, &Effect::Reads).await.unwrap();
    disks.data.write(2 * CHUNK_BYTES - 512, vec![9; 512].into(), false).await.unwrap();
    let read = disks.parts(Backup::default()).peek(2 * CHUNK_BYTES - 512, 1024).await.unwrap();
    assert_eq!(read, [[9u8; 512], [3; 512]].concat());
}

#[tokio::test]
async fn a_map_keeps_runs_across_bytes_and_pages_and_leaves_its_neighbours_alone() {
    let (disks, per_page) = (Disks::new(usize::MAX), PAGE_BYTES * 8);
    let chunks = per_page + 21;
    FillMap::load(disks.place(), chunks).await.unwrap().mark(vec![1..3, 5..per_page + 19]).await.unwrap();
    disks.map.lose_cache();
    let map = FillMap::load(disks.place(), chunks).await.unwrap();
    assert_eq!(map.missing(0..chunks, 9), [0, 3, 4, per_page + 19, per_page + 20]);
    assert_eq!(map.left(), 5);
    assert_eq!(disks.map.cached.lock()[PAGE_BYTES as usize - 1..][..3], [0, 0b1110_0110, 0xff]);
}
