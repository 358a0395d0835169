//! Tests of disks that share the blocks of a cut, and of cuts that a short file system must not end.

use mirror::backing::{CutState, ThinTarget, space_for_cuts};
use model::snapshot::Keeps;

use super::cuts::{ID, at_cut};
use super::*;
use crate::manager::devices::Mounted;

const SIZE: u64 = 32 * MIB;
const WHOLE: Range = Range { offset: 0, len: SIZE };

fn on_xfs() -> (Lab, Mounted) {
    let mut lab = Lab::new();
    let xfs = Mounted::made_by("mkfs.xfs", lab.directory.path().join("xfs"), 320);
    lab.paths = Paths::beside(xfs.0.join("disk0.raw"));
    (lab, xfs)
}

async fn new_file(path: PathBuf) -> Result<ThinTarget, BackingError> {
    fs::File::create(&path).unwrap().set_len(SIZE).unwrap();
    ThinTarget::open(path).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thin_clone_has_the_cut_whatever_is_written_before_and_meanwhile() {
    let lasting = [[false, false], [true, false], [false, true]].map(|case| (Keeps::Data, case));
    for (keeps, [is_linked, is_logged]) in lasting.into_iter().chain([(Keeps::TemporaryData, [false, false])]) {
        let (lab, xfs) = on_xfs();
        Backing::create(&lab.paths, &new_superblock(SIZE)).await.unwrap();
        let backing = lab.open().await.unwrap().backing;
        backing.add_trailer().await.unwrap();
        // More extents than one step takes, then a long run, and a hole.
        let scattered =
            (0..600).map(|number| backing.write(Range::new(number * 8192, 4096), data(4096, number), false));
        futures::future::try_join_all(scattered).await.unwrap();
        backing.write(Range::new(8 * MIB, 20 * MIB), data(20 * MIB, 1), false).await.unwrap();
        let old = bytes(&backing, WHOLE).await;
        backing.cut(ID, keeps).await.unwrap();
        while is_logged && backing.keep_snapshot_log().await.unwrap() {}
        while is_linked && backing.reflink_cut(ID).await.unwrap() {}
        backing.write(Range::new(30 * MIB, 4096), data(4096, 2), false).await.unwrap();
        backing.write(Range::new(9 * MIB, MIB), Content::Zeroes, false).await.unwrap();

        let (path, free) = (xfs.0.join("clone"), space_for_cuts(xfs.0.clone()).await.unwrap());
        let target = new_file(path.clone()).await.unwrap();
        let link = async {
            let mut done = 0;
            while done < SIZE {
                done = backing.link_cut(ID, SIZE, &target, done).await.unwrap();
            }
        };
        let write = async {
            for mib in (0..32).rev() {
                backing.write(Range::new(mib * MIB, 4096), data(4096, 3), false).await.unwrap();
            }
        };
        tokio::join!(link, write);
        assert!(fs::read(&path).unwrap() == old, "{keeps:?}");
        assert!(space_for_cuts(xfs.0.clone()).await.unwrap() + 12 * MIB > free, "{keeps:?}: the data was copied");

        backing.remove_cut(ID).await.unwrap();
        backing.link_cut(ID, SIZE, &target, 0).await.unwrap_err();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reserved_files_and_open_replicas_share_nothing() {
    let (lab, xfs) = on_xfs();
    Backing::create_reserved(&lab.paths, &new_superblock(SIZE)).await.unwrap();
    ThinTarget::open(lab.paths.data.clone()).await.unwrap_err();
    let backing = lab.open().await.unwrap().backing;
    backing.cut(ID, Keeps::Data).await.unwrap();
    backing.link_cut(ID, SIZE, &new_file(xfs.0.join("clone")).await.unwrap(), 0).await.unwrap_err();
    assert!(matches!(ThinTarget::open(lab.paths.data.clone()).await, Err(BackingError::Locked { .. })));

    let ext4 = Mounted::new(lab.directory.path().join("ext4"), 64);
    new_file(ext4.0.join("clone")).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_wait_for_space_rather_than_end_a_protected_cut() {
    for is_linked in [false, true] {
        let ((lab, xfs), range) = (on_xfs(), Range::new(0, 8 * MIB));
        Backing::create_reserved(&lab.paths, &new_superblock(SIZE)).await.unwrap();
        let backing = lab.open().await.unwrap().backing;
        backing.write(range, data(range.len, 1), false).await.unwrap();
        backing.cut(ID, Keeps::Data).await.unwrap();
        while is_linked && backing.reflink_cut(ID).await.unwrap() {}
        backing.protect_cuts(vec![ID]);
        std::io::copy(&mut std::io::repeat(0), &mut fs::File::create(xfs.0.join("filler")).unwrap()).unwrap_err();

        assert!(matches!(backing.write_copy(range, data(range.len, 2)).await, Err(BackingError::NoSpace)));
        assert!(at_cut(&backing, range).await == noise(range.len as usize, 1));
        backing.protect_cuts(Vec::new());
        backing.write_copy(range, data(range.len, 2)).await.unwrap();
        assert!(matches!(backing.cuts()[&ID].0, CutState::Lost(_)));
    }
}
