//! Tests of the files of cuts: what a crash may leave of them, and on a block device.

use mirror::backing::{CHUNK, CutState};
use model::SnapshotId;
use model::snapshot::Keeps;

use super::*;
use crate::manager::devices::Mounted;

pub const ID: SnapshotId = SnapshotId(Uuid::from_u128(0x51));
/// Where the bitmap and the old data of a small disk begin in the file.
const BITMAP: u64 = 64 << 10;
const DATA: u64 = MIB;

pub fn path(lab: &Lab) -> PathBuf {
    lab.paths.meta.with_extension(format!("{ID}.cut"))
}

pub async fn reopen(lab: &Lab, backing: Backing) -> Backing {
    backing.drained().await;
    drop(backing);
    Backing::open(&lab.paths, &lab.boot, WAIT_FOR_LOCK).await.unwrap().backing
}

pub async fn at_cut(backing: &Backing, range: Range) -> Vec<u8> {
    match backing.read_cut(ID, range).await.unwrap() {
        Content::Data(data) => data.to_vec(),
        Content::Zeroes => vec![0; range.len as usize],
    }
}

pub fn changes(backing: &Backing) -> Vec<Range> {
    let whole = Range::new(0, backing.size());
    backing.changed_since(ID, whole).unwrap().runs(whole)
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writes_to_a_block_device_leave_a_cut_as_it_was() {
    let mut lab = Lab::new();
    let (file, whole) = (lab.directory.path().join("device"), Range::new(0, 4 * MIB));
    let old = noise(whole.len as usize, 4);
    fs::write(&file, &old).unwrap();
    let device = Loop::new(&file, "4096").await;
    lab.paths.data = device.device.clone();
    Backing::adopt(&lab.paths, &new_superblock(whole.len)).await.unwrap();
    let backing = lab.open().await.unwrap().backing;
    backing.cut(ID, Keeps::Data).await.unwrap();
    backing.cut(ID, Keeps::Data).await.unwrap_err();
    // Neighbours share chunks, and some are not aligned to the device's sectors.
    let writes = (0..200).map(|number| backing.write(Range::new(number * 10_752, 10_240), data(10_240, number), false));
    let (written, read) = tokio::join!(futures::future::try_join_all(writes), at_cut(&backing, whole));
    written.unwrap();
    backing.write_zeroes(Range::new(3 * MIB, MIB), true, false).await.unwrap();
    assert!(read == old && bytes(&backing, whole).await != old);
    let backing = reopen(&lab, backing).await;
    assert!(at_cut(&backing, whole).await == old);
    drop(backing);
    Backing::remove(&lab.paths, false).await.unwrap();
    assert!(!path(&lab).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_journal_restores_lost_bits_but_not_those_of_torn_data() {
    let (lab, whole) = (Lab::created(MIB).await, Range::new(0, MIB));
    let (backing, old) = (lab.open().await.unwrap().backing, noise(MIB as usize, 1));
    backing.write(whole, Content::Data(old.clone().into()), true).await.unwrap();
    backing.cut(ID, Keeps::Data).await.unwrap();
    backing.write(Range::new(0, 512), data(512, 2), true).await.unwrap();
    // The power fails during the second batch: its data is torn, the disk is not overwritten, and no bit has arrived.
    let same = Bytes::copy_from_slice(&old[5 * CHUNK as usize..][..512]);
    backing.write(Range::new(5 * CHUNK, 512), Content::Data(same), true).await.unwrap();
    let file = fs::OpenOptions::new().write(true).open(path(&lab)).unwrap();
    file.write_all_at(&[0; 512], DATA + 5 * CHUNK + 4096).unwrap();
    file.write_all_at(&[0; 512], BITMAP).unwrap();

    let backing = reopen(&lab, backing).await;
    assert_eq!(changes(&backing), [Range::new(0, CHUNK)]);
    // Later batches reuse both slots.
    for chunk in 1..8 {
        backing.write(Range::new(chunk * CHUNK, 512), data(512, chunk), true).await.unwrap();
    }
    let backing = reopen(&lab, backing).await;
    assert!(at_cut(&backing, whole).await == old);

    backing.give_up_cut(ID, "a test".into()).await.unwrap();
    let backing = reopen(&lab, backing).await;
    backing.read_cut(ID, whole).await.unwrap_err();
    backing.cut(ID, Keeps::Data).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_crash_the_activity_log_stands_in_for_the_bits_that_were_not_stored() {
    let lab = Lab::created(8 * MIB).await;
    let backing = lab.open().await.unwrap().backing;
    let in_use = Superblock { clean: false, ..new_superblock(8 * MIB) };
    backing.store_superblock(&in_use).await.unwrap();
    backing.cut(ID, Keeps::TemporaryData).await.unwrap();
    for extent in [1, 5] {
        backing.store_activity(Activity { extent: MIB, active: Some([extent].into()) }).await.unwrap();
        backing.write(Range::new(extent * MIB, 512), data(512, 1), false).await.unwrap();
    }
    let backing = reopen(&lab, backing).await;
    let expected = [Range::new(MIB, CHUNK), Range::new(5 * MIB, MIB)];
    assert_eq!(changes(&backing), expected);
    assert!(backing.read_cut(ID, Range::new(MIB, 512)).await.is_err(), "temporary data is gone");

    // A clean stop is exact.
    backing.store_activity(Activity { extent: MIB, active: Some([7].into()) }).await.unwrap();
    backing.write(Range::new(7 * MIB, 512), Content::Zeroes, false).await.unwrap();
    backing.store_superblock(&new_superblock(8 * MIB)).await.unwrap();
    let backing = reopen(&lab, backing).await;
    assert_eq!(changes(&backing), [expected[0], expected[1], Range::new(7 * MIB, CHUNK)]);

    // Nothing covers the copies of a resync.
    backing.store_superblock(&Superblock { consistent: false, ..in_use }).await.unwrap();
    let backing = reopen(&lab, backing).await;
    assert!(matches!(backing.cuts()[&ID].0, CutState::Lost(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_costs_a_snapshot_only_the_chunks_that_it_changes() {
    let (lab, whole) = (Lab::created(2 * MIB).await, Range::new(0, MIB));
    let (backing, old) = (lab.open().await.unwrap().backing, noise(MIB as usize, 1));
    backing.write(whole, Content::Data(old.clone().into()), true).await.unwrap();
    backing.cut(ID, Keeps::Data).await.unwrap();
    let mut new = old.clone();
    new[4096] ^= 1;
    new[10 * CHUNK as usize - 1] ^= 1;
    backing.write_copy(Range::new(4096, MIB - 4096), Content::Data(new[4096..].to_vec().into())).await.unwrap();
    backing.write_copy(Range::new(MIB, MIB), Content::Zeroes).await.unwrap();
    backing.write_copy(Range::new(20 * CHUNK, 4096), Content::Zeroes).await.unwrap();
    new[20 * CHUNK as usize..][..4096].fill(0);
    assert_eq!(changes(&backing), [0, 9, 20].map(|chunk| Range::new(chunk * CHUNK, CHUNK)));
    assert!(at_cut(&backing, whole).await == old && bytes(&backing, whole).await == new);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_that_is_readable_again_is_not_overwritten_by_its_restore() {
    let (lab, block) = (Lab::created(MIB).await, Range::new(0, 4096));
    let (backing, old) = (lab.open().await.unwrap().backing, noise(4096, 1));
    backing.write(block, Content::Data(old.clone().into()), true).await.unwrap();
    backing.restore(block, Content::Zeroes).await.unwrap();
    assert!(bytes(&backing, block).await == old);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_copied_to_another_replica_during_a_backup_or_after_it_counts_as_changed() {
    let lab = Lab::created(MIB).await;
    let backing = lab.open().await.unwrap().backing;
    let [during, after] = [2, 7].map(|chunk| Range::new(chunk * CHUNK, CHUNK));
    backing.cut(ID, Keeps::TemporaryData).await.unwrap();
    backing.track(during);
    assert_eq!(changes(&backing), [], "no old data was kept");
    backing.drop_cut_data(ID).await.unwrap();
    backing.track(after);
    backing.store_superblock(&new_superblock(MIB)).await.unwrap();
    assert_eq!(changes(&reopen(&lab, backing).await), [during, after]);
}

/// Opens a replica that is in use, fills it, and cuts it. Returns its content too.
pub async fn filled_and_cut(lab: &Lab, keeps: Keeps) -> (Backing, Vec<u8>) {
    let backing = lab.open().await.unwrap().backing;
    let (size, old) = (backing.size(), noise(backing.size() as usize, 1));
    backing.store_superblock(&Superblock { clean: false, ..new_superblock(size) }).await.unwrap();
    backing.write(Range::new(0, size), Content::Data(old.clone().into()), true).await.unwrap();
    backing.cut(ID, keeps).await.unwrap();
    (backing, old)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_chunk_is_right_or_unreadable_and_other_cuts_keep_it() {
    let (lab, whole) = (Lab::created(20 * MIB).await, Range::new(0, 20 * MIB));
    let ((backing, old), lasting) = (filled_and_cut(&lab, Keeps::TemporaryData).await, SnapshotId(Uuid::max()));
    backing.cut(lasting, Keeps::Data).await.unwrap();
    for id in [ID, lasting] {
        backing.release_cut(id, Range::new(512, 2 * CHUNK)).await.unwrap();
    }
    assert!(at_cut(&backing, whole).await == old, "nothing is overwritten yet");
    // This is more than stays in memory.
    backing.write(whole, Content::Zeroes, false).await.unwrap();
    backing.release_cut(ID, Range::new(3 * CHUNK, CHUNK)).await.unwrap();
    for chunk in [1, 3] {
        let read = backing.read_cut(ID, Range::new(chunk * CHUNK - 512, 1024)).await;
        assert!(matches!(read, Err(BackingError::Released { .. })), "{read:?}");
    }
    for kept in [Range::new(0, CHUNK), Range::new(2 * CHUNK, CHUNK), Range::new(4 * CHUNK, 19 * MIB)] {
        assert!(at_cut(&backing, kept).await == old[kept.offset as usize..kept.end() as usize]);
    }
    assert_eq!(backing.cut_allocated(ID, whole).await.unwrap(), [whole], "a discarded chunk passes for a hole");
    assert!(backing.read_cut(lasting, whole).await.unwrap() == Content::Data(old.into()));
    backing.drop_cut_data(ID).await.unwrap();
    assert_eq!(changes(&backing), [whole]);
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_during_a_backup_are_left_to_the_next_one() {
    let (lab, whole, later) = (Lab::created(MIB).await, Range::new(0, MIB), SnapshotId(Uuid::max()));
    let (backing, _) = filled_and_cut(&lab, Keeps::Changes).await;
    let [before, during] = [2, 7].map(|chunk| Range::new(chunk * CHUNK, CHUNK));
    backing.write(before, Content::Zeroes, false).await.unwrap();
    backing.cut(later, Keeps::TemporaryData).await.unwrap();
    backing.write(during, Content::Zeroes, false).await.unwrap();
    assert_eq!(backing.changed_between(ID, later, whole).unwrap().runs(whole), [before]);
    assert_eq!(backing.changed_since(later, whole).unwrap().runs(whole), [during]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_data_is_copied_ahead_of_a_sequential_writer() {
    let (lab, whole) = (Lab::created(MIB).await, Range::new(0, MIB));
    let (backing, old) = filled_and_cut(&lab, Keeps::Data).await;
    for range in Range::new(MIB / 2, 10 * CHUNK).pieces(8192) {
        backing.write(range, data(range.len, 2), false).await.unwrap();
    }
    assert_eq!(changes(&backing), [Range::new(MIB / 2, MIB / 2)]);
    backing.write(whole, Content::Zeroes, false).await.unwrap();
    assert!(at_cut(&reopen(&lab, backing).await, whole).await == old);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_reflinks_outlives_crashes_and_a_move() {
    let (mut lab, other, whole) = (Lab::new(), Lab::new(), Range::new(0, 20 * MIB));
    let xfs = Mounted::made_by("mkfs.xfs", lab.directory.path().join("xfs"), 320);
    lab.paths = Paths::beside(xfs.0.join("disk0.raw"));
    Backing::create_reserved(&lab.paths, &new_superblock(whole.len)).await.unwrap();
    let (backing, old) = filled_and_cut(&lab, Keeps::Data).await;
    let write = async |backing: &Backing, extent: u64| {
        backing.store_activity(Activity { extent: MIB, active: Some([extent].into()) }).await.unwrap();
        backing.write(Range::new(extent * MIB, 4096), data(4096, 50 + extent), false).await.unwrap();
    };
    // One write behind the first step, and one ahead of it.
    assert!(backing.reflink_cut(ID).await.unwrap());
    write(&backing, 1).await;
    write(&backing, 18).await;
    let backing = reopen(&lab, backing).await;
    while backing.reflink_cut(ID).await.unwrap() {}

    let header_and_journal = || fs::read(path(&lab)).unwrap()[..BITMAP as usize].to_vec();
    let before = header_and_journal();
    assert_eq!(before[60], 2, "the file has every chunk");
    write(&backing, 3).await;
    write(&backing, 5).await;
    assert!(header_and_journal() == before, "old data was copied");
    let backing = reopen(&lab, backing).await;
    let expected = [(1, CHUNK), (3, CHUNK), (5, MIB), (18, CHUNK)].map(|(extent, len)| Range::new(extent * MIB, len));
    assert_eq!(changes(&backing), expected);
    assert!(at_cut(&backing, whole).await == old);

    relocation::copy(&backing, &other).await;
    write(&backing, 7).await;
    relocation::switch(&backing, || Ok(())).await.unwrap();
    write(&backing, 9).await;
    while backing.reflink_cut(ID).await.unwrap() {}
    write(&backing, 11).await;
    assert!(at_cut(&backing, whole).await == old);
}

#[tokio::test(flavor = "multi_thread")]
async fn reflinks_on_a_full_file_system_yield_to_a_guest_but_outlast_their_rollback() {
    let (mut lab, whole) = (Lab::new(), Range::new(0, 20 * MIB));
    let xfs = Mounted::made_by("mkfs.xfs", lab.directory.path().join("xfs"), 320);
    lab.paths = Paths::beside(xfs.0.join("disk0.raw"));
    Backing::create_reserved(&lab.paths, &new_superblock(whole.len)).await.unwrap();
    let (backing, old) = filled_and_cut(&lab, Keeps::Data).await;
    while backing.reflink_cut(ID).await.unwrap() {}
    let free = async || mirror::backing::space_for_cuts(xfs.0.clone()).await.unwrap();
    let before = free().await;
    for mib in 0..20 {
        backing.write(Range::new(mib * MIB, 4096), data(4096, 4), false).await.unwrap();
    }
    assert!(free().await + 40 * CHUNK > before, "small writes take much more space than copies would");

    let filler = std::io::copy(&mut std::io::repeat(0), &mut fs::File::create(xfs.0.join("filler")).unwrap());
    assert_eq!(filler.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    backing.pin_cut(Some(ID));
    assert!(matches!(backing.write(whole, data(whole.len, 3), false).await, Err(BackingError::NoSpace)));
    assert!(at_cut(&backing, whole).await == old);

    backing.pin_cut(None);
    backing.write(whole, data(whole.len, 2), true).await.unwrap();
    assert!(backing.read(whole).await.unwrap() == data(whole.len, 2));
    assert!(matches!(backing.cuts()[&ID].0, CutState::Lost(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_after_a_crash_takes_no_space_for_unchanged_chunks() {
    let (mut lab, whole) = (Lab::new(), Range::new(0, 20 * MIB));
    let xfs = Mounted::made_by("mkfs.xfs", lab.directory.path().join("xfs"), 320);
    lab.paths = Paths::beside(xfs.0.join("disk0.raw"));
    Backing::create_reserved(&lab.paths, &new_superblock(whole.len)).await.unwrap();
    let (backing, old) = filled_and_cut(&lab, Keeps::Data).await;
    while backing.reflink_cut(ID).await.unwrap() {}
    backing.store_activity(Activity { extent: MIB, active: Some((0..20).collect()) }).await.unwrap();
    for mib in 0..20 {
        backing.write(Range::new(mib * MIB + CHUNK, 4096), data(4096, 4), false).await.unwrap();
    }
    let backing = reopen(&lab, backing).await;
    assert_eq!(backing.cut_usage(ID).unwrap(), whole.len);

    let free = async || mirror::backing::space_for_cuts(xfs.0.clone()).await.unwrap();
    let before = free().await;
    backing.pin_cut(Some(ID));
    backing.write(whole, backing.read_cut(ID, whole).await.unwrap(), true).await.unwrap();
    assert!(bytes(&backing, whole).await == old);
    assert!(free().await + whole.len / 4 > before, "unchanged chunks no longer share their blocks");
}

#[tokio::test(flavor = "multi_thread")]
async fn reflinks_are_durable_once_writes_rely_on_them() {
    let (mut lab, whole) = (Lab::new(), Range::new(0, MIB));
    let xfs = Mounted::made_by("mkfs.xfs", lab.directory.path().join("xfs"), 320);
    lab.paths = Paths::beside(xfs.0.join("disk0.raw"));
    Backing::create_reserved(&lab.paths, &new_superblock(whole.len)).await.unwrap();
    let (backing, old) = filled_and_cut(&lab, Keeps::Data).await;
    while backing.reflink_cut(ID).await.unwrap() {}
    // Nothing is written first, because any sync would store the links too.
    let rebooted = xfs.after_power_failure(lab.directory.path().join("rebooted"));
    lab.paths = Paths::beside(rebooted.0.join("disk0.raw"));
    assert_eq!(fs::read(path(&lab)).unwrap()[60], 2, "the file has every chunk");
    assert!(at_cut(&reopen(&lab, backing).await, whole).await == old);
}

#[test]
fn a_read_notices_a_release_that_overtakes_it() {
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        let (lab, chunk) = (Lab::created(MIB).await, Range::new(0, CHUNK));
        let (backing, _) = filled_and_cut(&lab, Keeps::TemporaryData).await;
        backing.write(chunk, data(CHUNK, 2), false).await.unwrap();
        // The read begins, and then waits for the only thread.
        let (resume, resumed) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || resumed.recv());
        let mut read = std::pin::pin!(backing.read_cut(ID, chunk));
        assert!(futures::poll!(&mut read).is_pending());
        backing.release_cut(ID, chunk).await.unwrap();
        drop(resume);
        let result = read.await;
        assert!(matches!(result, Err(BackingError::Released { .. })), "{result:?}");
    });
}

#[tokio::test]
async fn a_hole_counts_for_a_cut_only_where_it_is_as_old() {
    let lab = Lab::created(256 * MIB).await;
    let (backing, whole) = (lab.open().await.unwrap().backing, Range::new(0, 256 * MIB));
    let discarded = Range::new(100 * MIB, MIB);
    for range in [discarded, Range::new(200 * MIB, MIB)] {
        backing.write(range, data(MIB, 1), false).await.unwrap();
    }
    backing.cut(ID, Keeps::Data).await.unwrap();
    backing.write(discarded, Content::Zeroes, false).await.unwrap();
    assert_eq!(backing.hole(whole).await.unwrap(), 200 * MIB);
    assert_eq!(backing.cut_hole(ID, whole).await.unwrap(), 100 * MIB);
    assert_eq!(backing.cut_hole(ID, Range::new(101 * MIB, 155 * MIB)).await.unwrap(), 99 * MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_ends_before_other_snapshots_are_given_up_for_its_space() {
    let mut lab = Lab::new();
    let ext4 = Mounted::new(lab.directory.path().join("ext4"), 64);
    lab.paths = Paths::beside(ext4.0.join("disk0.raw"));
    Backing::create(&lab.paths, &new_superblock(64 * MIB)).await.unwrap();
    let backing = lab.open().await.unwrap().backing;
    backing.begin_fetched_cut(ID, 64 * MIB, Keeps::Data).await.unwrap();
    for piece in Range::new(0, 64 * MIB).pieces(MIB / 4) {
        backing.correct_cut(ID, piece, data(piece.len, 1)).await.unwrap();
        assert!(!backing.is_short_of_space().await.unwrap());
        if matches!(backing.cuts()[&ID].0, CutState::Lost(_)) {
            return;
        }
    }
    panic!("the snapshot is larger than its file system");
}
