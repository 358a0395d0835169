//! Tests of the old data that snapshots share (C20): what it costs, and what a crash may leave of it.

use mirror::backing::{CHUNK, CutState, ReplicaThread};
use model::SnapshotId;
use model::snapshot::Keeps;
use seeded::Rng;

use super::cuts::{ID, at_cut, changes, filled_and_cut, path, reopen};
use super::*;
use crate::manager::devices::Mounted;

const PAGE: u64 = 4096;

fn id(number: u64) -> SnapshotId {
    SnapshotId(Uuid::from_u128(0x100 + u128::from(number)))
}

async fn keep(backing: &Backing) {
    while backing.keep_snapshot_log().await.unwrap() {}
}

/// Opens a replica that is in use, fills it, and gives it a snapshot that uses the snapshot log.
async fn logged(lab: &Lab) -> (Backing, Vec<u8>) {
    let (backing, old) = filled_and_cut(lab, Keeps::Data).await;
    keep(&backing).await;
    (backing, old)
}

fn files(lab: &Lab, extension: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(lab.paths.meta.parent().unwrap()).unwrap().map(|entry| entry.unwrap().path());
    all.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

fn space(lab: &Lab, extension: &str) -> u64 {
    files(lab, extension).iter().map(|path| allocated(path)).sum()
}

async fn content(backing: &Backing, id: SnapshotId) -> Vec<u8> {
    match backing.read_cut(id, Range::new(0, backing.size())).await.unwrap() {
        Content::Data(data) => data.to_vec(),
        Content::Zeroes => vec![0; backing.size() as usize],
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_data_is_saved_once_for_all_snapshots_and_freed_with_the_last_that_needs_it() {
    let (lab, half) = (Lab::created(32 * MIB).await, 16 * MIB);
    let thread = ReplicaThread::start(|| {}).await.unwrap();
    let (backing, old) = logged(&lab).await;
    let backing = backing.on(&thread);
    backing.write(Range::new(0, half), data(half, 2), false).await.unwrap();
    let newer = bytes(&backing, Range::new(0, 2 * half)).await;
    for number in 0..8 {
        backing.cut(id(number), Keeps::Data).await.unwrap();
    }
    keep(&backing).await;
    backing.write(Range::new(0, 2 * half), data(2 * half, 3), false).await.unwrap();
    // The rest is headers, and the space that is allocated ahead.
    let has = |bytes: u64| (bytes..bytes + 5 * MIB).contains(&space(&lab, "old"));
    assert!(has(3 * half) && space(&lab, "cut") < MIB);

    for number in 0..7 {
        backing.remove_cut(id(number)).await.unwrap();
    }
    keep(&backing).await;
    assert!(has(3 * half) && content(&backing, id(7)).await == newer);
    backing.give_up_cut(id(7), "a test".into()).await.unwrap();
    assert!(backing.is_freeing_space().await.unwrap());
    // The next process takes the sweep up.
    let backing = reopen(&lab, backing).await;
    keep(&backing).await;
    assert!(has(2 * half) && content(&backing, ID).await == old);
    assert!(!backing.is_freeing_space().await.unwrap());

    backing.remove_cut(ID).await.unwrap();
    keep(&backing).await;
    assert!(files(&lab, "old").is_empty() && !backing.has_snapshot_log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_torn_batch_is_ignored_and_those_before_it_are_replayed() {
    // The second batch begins after a header and a chunk.
    for torn in [PAGE + CHUNK, 2 * PAGE + CHUNK + 512] {
        let (lab, whole) = (Lab::created(MIB).await, Range::new(0, MIB));
        let (backing, old) = logged(&lab).await;
        backing.write(Range::new(0, 512), data(512, 2), true).await.unwrap();
        // The power fails during this write's append, so the disk is not overwritten.
        let same = Bytes::copy_from_slice(&old[5 * CHUNK as usize..][..512]);
        backing.write(Range::new(5 * CHUNK, 512), Content::Data(same), true).await.unwrap();
        let segment = fs::OpenOptions::new().write(true).open(&files(&lab, "old")[0]).unwrap();
        segment.write_all_at(&[0; 512], torn).unwrap();

        let backing = reopen(&lab, backing).await;
        assert_eq!(changes(&backing), [Range::new(0, CHUNK)]);
        backing.write(whole, data(MIB, 3), false).await.unwrap();
        assert!(at_cut(&reopen(&lab, backing).await, whole).await == old);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_whose_log_is_missing_or_damaged_is_lost_and_not_wrong() {
    for is_missing in [true, false] {
        let lab = Lab::created(MIB).await;
        let (backing, _) = logged(&lab).await;
        for chunk in [0, 9] {
            backing.write(Range::new(chunk * CHUNK, 512), data(512, 2), true).await.unwrap();
        }
        let segment = &files(&lab, "old")[0];
        if is_missing {
            fs::remove_file(segment).unwrap();
        } else {
            fs::OpenOptions::new().write(true).open(segment).unwrap().write_all_at(&[1], 100).unwrap();
        }
        let backing = reopen(&lab, backing).await;
        assert!(matches!(backing.cuts()[&ID].0, CutState::Lost(_)));
        backing.write(Range::new(CHUNK, 512), data(512, 2), true).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_of_several_steps_misses_no_write_that_overtakes_it() {
    // Each of these chunks has its own page of the index.
    let (lab, spots) = (Lab::created(8 << 30).await, Vec::from_iter((0..600).map(|n| Range::new(n * 8 * MIB, PAGE))));
    let backing = lab.open().await.unwrap().backing;
    let write = async |spots: &[Range], seed| {
        let writes = spots.iter().map(|spot| backing.write(*spot, data(PAGE, seed + spot.offset), false));
        futures::future::try_join_all(writes).await.unwrap();
    };
    write(&spots, 1).await;
    for id in [ID, id(0)] {
        backing.cut(id, Keeps::Data).await.unwrap();
    }
    keep(&backing).await;
    write(&spots[10..], 2).await;
    backing.remove_cut(id(0)).await.unwrap();
    assert!(backing.keep_snapshot_log().await.unwrap());
    write(&spots[..10], 2).await;
    keep(&backing).await;
    let backing = reopen(&lab, backing).await;
    for spot in spots {
        assert!(at_cut(&backing, spot).await == noise(PAGE as usize, 1 + spot.offset));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_file_system_costs_no_snapshot_that_nothing_is_written_to() {
    let (mut lab, whole) = (Lab::new(), Range::new(0, 16 * MIB));
    let ext4 = Mounted::new(lab.directory.path().join("ext4"), 96);
    lab.paths = Paths::beside(ext4.0.join("disk0.raw"));
    Backing::create_reserved(&lab.paths, &new_superblock(whole.len)).await.unwrap();
    let (backing, old) = logged(&lab).await;
    backing.write(whole, data(whole.len, 2), true).await.unwrap();
    backing.cut(id(0), Keeps::Data).await.unwrap();
    keep(&backing).await;
    let mut filler = fs::File::create(ext4.0.join("filler")).unwrap();
    backing.give_up_cut(id(0), "a test".into()).await.unwrap();
    // The end of the snapshot makes a checkpoint due, whose pages are not allocated yet.
    for _ in 0..2 {
        let filled = std::io::copy(&mut std::io::repeat(0), &mut filler);
        assert_eq!(filled.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
        filler.sync_all().unwrap();
    }
    keep(&backing).await;
    assert!(at_cut(&backing, whole).await == old && !backing.is_freeing_space().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_becomes_a_baseline_keeps_its_changes_and_frees_its_data() {
    let (lab, chunk) = (Lab::created(MIB).await, Range::new(3 * CHUNK, CHUNK));
    let (backing, _) = logged(&lab).await;
    backing.write(chunk, data(CHUNK, 2), true).await.unwrap();
    backing.drop_cut_data(ID).await.unwrap();
    keep(&backing).await;
    assert!(files(&lab, "old").is_empty());
    backing.store_superblock(&new_superblock(MIB)).await.unwrap();
    let backing = reopen(&lab, backing).await;
    assert_eq!((changes(&backing), &backing.cuts()[&ID]), (vec![chunk], &(CutState::Complete, Keeps::Changes)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_is_fetched_again_takes_nothing_from_its_predecessor() {
    let (lab, chunk) = (Lab::created(MIB).await, Range::new(0, CHUNK));
    let (backing, old) = logged(&lab).await;
    backing.cut(id(0), Keeps::Data).await.unwrap();
    keep(&backing).await;
    backing.write(chunk, data(CHUNK, 2), true).await.unwrap();
    backing.begin_fetched_cut(ID, MIB, Keeps::Data).await.unwrap();
    backing.correct_cut(ID, chunk, data(CHUNK, 3)).await.unwrap();
    backing.complete_cut(ID).await.unwrap();
    // It joins, and the process ends before the other snapshot has a later checkpoint.
    let before = fs::read(lab.paths.meta.with_extension(format!("{}.cut", id(0)))).unwrap();
    backing.keep_snapshot_log().await.unwrap();
    fs::write(lab.paths.meta.with_extension(format!("{}.cut", id(0))), before).unwrap();
    let backing = reopen(&lab, backing).await;
    assert!(at_cut(&backing, chunk).await == noise(CHUNK as usize, 3));
    assert!(content(&backing, id(0)).await == old);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_and_a_checkpoint_are_durable_once_anything_relies_on_them() {
    for has_checkpoint in [false, true] {
        let (mut lab, whole) = (Lab::new(), Range::new(0, MIB));
        let xfs = Mounted::made_by("mkfs.xfs", lab.directory.path().join("xfs"), 320);
        lab.paths = Paths::beside(xfs.0.join("disk0.raw"));
        Backing::create_reserved(&lab.paths, &new_superblock(MIB)).await.unwrap();
        let (backing, old) = logged(&lab).await;
        backing.cut(id(0), Keeps::Data).await.unwrap();
        keep(&backing).await;
        // Nothing is flushed, because any sync would store the file system's own log too.
        backing.write(Range::new(0, MIB / 2), data(MIB / 2, 2), false).await.unwrap();
        if has_checkpoint {
            backing.remove_cut(id(0)).await.unwrap();
            keep(&backing).await;
        }
        let rebooted = xfs.after_power_failure(lab.directory.path().join("rebooted"));
        lab.paths = Paths::beside(rebooted.0.join("disk0.raw"));
        let backing = reopen(&lab, backing).await;
        assert!(bytes(&backing, whole).await != old && at_cut(&backing, whole).await == old);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_reflinks_keeps_reading_its_first_changes_from_the_log() {
    let (mut lab, whole) = (Lab::new(), Range::new(0, 20 * MIB));
    let xfs = Mounted::made_by("mkfs.xfs", lab.directory.path().join("xfs"), 320);
    lab.paths = Paths::beside(xfs.0.join("disk0.raw"));
    Backing::create_reserved(&lab.paths, &new_superblock(whole.len)).await.unwrap();
    let (backing, old) = logged(&lab).await;
    assert!(backing.reflink_cut(ID).await.unwrap());
    for mib in [1, 18] {
        backing.write(Range::new(mib * MIB, PAGE), data(PAGE, mib), false).await.unwrap();
    }
    while backing.reflink_cut(ID).await.unwrap() {}
    backing.write(whole, data(whole.len, 2), false).await.unwrap();
    let backing = reopen(&lab, backing).await;
    keep(&backing).await;
    let backing = reopen(&lab, backing).await;
    assert_eq!(fs::read(path(&lab)).unwrap()[60], 2, "the file has every chunk");
    assert!(at_cut(&backing, whole).await == old);
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_keep_their_content_through_any_sequence_of_writes_removals_restarts_and_moves() {
    // The last chunk is short.
    const SIZE: u64 = 2 * MIB + 3 * PAGE;
    for seed in 0..4 {
        let (mut lab, mut rng) = (Lab::created(SIZE).await, Rng::scrambled(seed));
        let (mut backing, mut expected) = (lab.open().await.unwrap().backing, BTreeMap::new());
        for step in 0..120 {
            match rng.below(20) {
                0..3 => {
                    backing.cut(id(step), Keeps::Data).await.unwrap();
                    expected.insert(id(step), bytes(&backing, Range::new(0, SIZE)).await);
                }
                3..5 if !expected.is_empty() => {
                    let removed = *expected.keys().nth(rng.below(expected.len())).unwrap();
                    expected.remove(&removed);
                    backing.remove_cut(removed).await.unwrap();
                }
                5 => backing = reopen(&lab, backing).await,
                6 if step > 100 => {
                    let other = Lab::new();
                    relocation::copy(&backing, &other).await;
                    relocation::switch(&backing, || Ok(())).await.unwrap();
                    Backing::remove(&lab.paths, false).await.unwrap();
                    assert!(files(&lab, "old").is_empty());
                    lab = other;
                }
                _ => {
                    // Each write has a part of the disk, and neighbours share a chunk.
                    let writes = Range::new(0, SIZE).pieces(65 * PAGE).map(|part| {
                        let skipped = rng.below(part.len as usize / 512) as u64 * 512;
                        let len = (part.len - skipped).min(512 << rng.below(8));
                        let content = if rng.below(4) == 0 { Content::Zeroes } else { data(len, step) };
                        backing.write(Range::new(part.offset + skipped, len), content, false)
                    });
                    let writes = futures::future::try_join_all(writes);
                    let upkeep = async {
                        for _ in 0..rng.below(6) {
                            backing.keep_snapshot_log().await.unwrap();
                        }
                    };
                    tokio::join!(writes, upkeep).0.unwrap();
                }
            }
            for (id, old) in expected.iter().filter(|_| step % 4 == 3) {
                assert!(content(&backing, *id).await == *old, "seed {seed}, step {step}: {id} has changed");
            }
        }
    }
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn old_data_fills_several_segments_with_or_without_checkpoints() {
        const PIECE: u64 = 16 * MIB;
        let lab = Lab::created(1200 * MIB).await;
        let (mut backing, whole) = (lab.open().await.unwrap().backing, Range::new(0, 1200 * MIB));
        let numbered = |piece: Range, byte: u8| {
            let mut data = vec![byte; PIECE as usize];
            for (offset, chunk) in (piece.offset..).step_by(CHUNK as usize).zip(data.chunks_mut(CHUNK as usize)) {
                chunk[..8].copy_from_slice(&offset.to_le_bytes());
            }
            data
        };
        for piece in whole.pieces(PIECE) {
            backing.write(piece, Content::Data(numbered(piece, 1).into()), false).await.unwrap();
        }
        for (round, has_checkpoints) in [(1, false), (2, true)] {
            backing.cut(ID, Keeps::Data).await.unwrap();
            keep(&backing).await;
            for piece in whole.pieces(PIECE) {
                backing.write(piece, Content::Data(numbered(piece, round + 1).into()), false).await.unwrap();
                if has_checkpoints {
                    keep(&backing).await;
                }
            }
            assert_eq!((files(&lab, "old").len(), space(&lab, "cut") < MIB), (2, has_checkpoints));
            backing = reopen(&lab, backing).await;
            for piece in whole.pieces(PIECE) {
                assert!(at_cut(&backing, piece).await == numbered(piece, round));
            }
            backing.remove_cut(ID).await.unwrap();
            keep(&backing).await;
        }
    }
}
