//! Tests of self-repair with real files and connections (R5).

use std::os::unix::fs::FileExt;
use std::time::Duration;

use mirror::engine::VerifyStatus;
use model::snapshot::Purpose;
use model::{Level, NodeId};

use super::relocation::{advance, pool};
use super::snapshots::{fill, read, take};
use super::*;

const EXTENT: u64 = 128 << 10;

async fn self_repair(lab: &Lab, disk: &TestDisk, primary: usize) -> VerifyStatus {
    lab.manager(primary).self_repair(disk.disk, vec![NodeId(1), NodeId(2)]).await.unwrap();
    let finished = async {
        loop {
            match lab.status(primary, disk).await.verify {
                Some(verify) if verify.finished => return verify,
                _ => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), finished).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn digests_outlast_a_restart_of_both_nodes_but_not_a_write_or_a_move() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    lab.log.edit(|state| state.level = Level::MAX);
    let disk = lab.add_disk(&[1, 2], 1).await;
    let overwrite = |node, extent: u64, byte| {
        let file = std::fs::File::options().write(true).open(lab.data(node, &disk)).unwrap();
        file.write_all_at(&[byte; 512], extent * EXTENT).unwrap();
        file.sync_all().unwrap();
    };
    let (run, _) = lab.own(&disk, 1).await;
    fill(&lab.device(1, &disk, run), 0, 1 << 20, 7).await;
    assert_eq!(self_repair(&lab, &disk, 1).await.differing_bytes, 0);
    fill(&lab.device(1, &disk, run), 3 * EXTENT, 512, 8).await;
    let right = lab.content(1, &disk);
    lab.disown(&disk, 1, run).await;
    for node in [1, 2, 1] {
        lab.stop(node).await;
        lab.start(node).await;
    }
    lab.own(&disk, 2).await;
    lab.in_sync(&disk).await;

    overwrite(1, 1, 0xba);
    overwrite(2, 2, 0xba);
    // The last write is lost here.
    overwrite(2, 3, 7);
    let (old, snapshot) = (lab.content(1, &disk), take(&lab, &disk, Purpose::User).await);
    let mut found = self_repair(&lab, &disk, 2).await;
    found.self_repaired.sort();
    assert_eq!(found.self_repaired, [(NodeId(1), EXTENT), (NodeId(2), EXTENT)]);
    assert_eq!(found.differing, [(3 * EXTENT, 4096)]);
    assert_same(&lab.content(1, &disk), &right, 0);
    assert_same(&read(&lab, 1, disk.disk, snapshot).await, &old, 0);

    advance(&lab, 1, &disk, &pool(&lab, 1), true).await.unwrap();
    lab.manager(1).remove_copy(disk.disk, disk.replica(1), lab.replica_dir(1)).await.unwrap();
    assert!(!lab.data(1, &disk).with_extension("digests").exists());
    overwrite(2, 4, 0xba);
    assert_eq!(self_repair(&lab, &disk, 2).await.differing_bytes, 2 * 4096);
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_keeps_its_data_before_a_resync_although_a_crash_has_interrupted_an_earlier_cut() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    lab.log.edit(|state| state.level = Level::MAX);
    let disk = lab.add_disk(&[1, 2], 1).await;
    let (run, _) = lab.own(&disk, 1).await;
    fill(&lab.device(1, &disk, run), 0, 1 << 20, 7).await;
    let intact = lab.content(2, &disk);
    std::fs::File::options().write(true).open(lab.data(1, &disk)).unwrap().write_all_at(b"damage", 2048).unwrap();
    lab.log.run(vec![Command::Compared { disk: disk.disk, differing: 4096 }]);
    lab.stop(2).await;
    // This makes the damaged block dirty.
    fill(&lab.device(1, &disk, run), 0, 512, 8).await;

    let id = lab.log.state().damage.findings[&disk.disk].reserved_cut(disk.replica(2));
    std::fs::write(lab.data(2, &disk).with_extension(format!("{id}.cut")), []).unwrap();
    lab.start(2).await;
    lab.in_sync(&disk).await;
    assert_same(&lab.content(2, &disk), &lab.content(1, &disk), 0);
    lab.log.until("both hold the snapshot", |state| state.snapshot_holders(id).len() == 2).await;
    for node in [1, 2] {
        assert_same(&read(&lab, node, disk.disk, id).await, &intact, 0);
    }
    lab.end().await;
}
