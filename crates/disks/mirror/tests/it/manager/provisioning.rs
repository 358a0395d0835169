//! Tests of creating, opening, growing, replacing and removing replicas.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn files_are_made_once_or_not_at_all_and_removed_once() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let disk = lab.add_disk(&[1, 2], 16).await;
    let manager = lab.manager(1);
    let huge = lab.new_replica(DiskId(Uuid::new_v4()), ReplicaId(Uuid::new_v4()), 1 << 60);
    let error = manager.create(huge.clone()).await.unwrap_err();
    assert!(matches!(error, ReplicaManagerError::NoSpace { .. }), "{error}");
    assert!(!lab.replica_dir(1).join(huge.disk.to_string()).exists());

    let (run, _) = lab.own(&disk, 1).await;
    let again = lab.new_replica(disk.disk, disk.replica(1), 16 << 20);
    let device = manager.device(disk.disk, run).unwrap();
    device.write(0, Bytes::from(vec![7; 4096]), true).await.unwrap();
    manager.create(again).await.unwrap();
    assert!(lab.content(1, &disk)[..4096].iter().all(|byte| *byte == 7), "existing data was overwritten");

    lab.disown(&disk, 1, run).await;
    for node in [1, 2] {
        for _ in 0..2 {
            lab.manager(node).remove(disk.disk, disk.replica(node)).await.unwrap();
        }
        assert!(!lab.replica_dir(node).join(disk.disk.to_string()).exists());
    }
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_cannot_be_opened_leaves_the_others_alone() {
    let lab = Lab::new(2, prompt_outdating()).await;
    let (damaged, intact) = (lab.add_disk(&[1, 2], 16).await, lab.add_disk(&[2, 1], 16).await);
    let (run, _) = lab.own_in_sync(&damaged, 1).await;
    lab.stop(2).await;
    std::fs::write(lab.data(2, &damaged).with_extension("meta"), [0; 8192]).unwrap();
    lab.start(2).await;
    lab.device(1, &damaged, run).write(0, Bytes::from(vec![1; 512]), true).await.unwrap();
    let (run, _) = lab.own(&intact, 2).await;
    lab.device(2, &intact, run).flush().await.unwrap();
    lab.log.until("the damaged replica is outdated", |state| damaged.members(state) == 1).await;
    let status = lab.status(2, &damaged).await;
    assert_eq!(status.state, DiskState::Diskless);
    assert!(status.failed.unwrap().contains("superblock"));
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_be_opened_is_outdated_although_the_guest_is_idle() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let disk = lab.add_disk(&[1, 2], 16).await;
    lab.own_in_sync(&disk, 1).await;
    lab.stop(2).await;
    let (meta, away) = (lab.data(2, &disk).with_extension("meta"), lab.replica_dir(2).join("away"));
    std::fs::rename(&meta, &away).unwrap();
    assert_eq!(disk.members(&lab.log.state()), 2);
    let manager = lab.start(2).await;
    until_unusable(&manager, &disk).await;
    lab.log.until("it is outdated", |state| disk.members(state) == 1).await;

    std::fs::rename(&away, &meta).unwrap();
    lab.log.until("it has joined again", |state| disk.members(state) == 2).await;
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_grows_while_it_is_in_use() {
    let mut rng = seeded_rng("grow");
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let (disk, run, mut guest) = start_busy_disk(&lab, &mut rng).await;
    for node in [1, 2] {
        lab.manager(node).grow(disk.disk, 32 << 20).await.unwrap();
    }
    let ver = disk.mirror(&lab.log.state()).ver;
    lab.log.run(vec![Command::Grow { disk: disk.disk, ver, size_mib: 32 }]);
    let device = lab.device(1, &disk, run);
    assert_eq!(device.size(), 32 << 20);
    device.write(31 << 20, Bytes::from(vec![9; 1 << 20]), true).await.unwrap();
    guest.wait_for_progress(20).await;
    guest.pause().await;
    guest.verify(&device).await;
    assert_same(&lab.content(1, &disk), &lab.content(2, &disk), 0);
    assert!(lab.content(2, &disk)[31 << 20..].iter().all(|byte| *byte == 9));
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_is_replaced_by_an_empty_one_on_another_node_while_the_disk_is_in_use() {
    let mut rng = seeded_rng("replaced");
    // No replica is outdated by a timeout.
    let lab = Lab::new(3, Config { t_out_strict_ms: 600_000, ..relaxed_timeouts() }).await;
    let (mut disk, run, mut guest) = start_busy_disk(&lab, &mut rng).await;
    // The guest waits for the lost replica until that is removed, although it is in sync.
    lab.kill(2).await;
    let old = disk.replicas.pop().unwrap().1;
    let ver = disk.mirror(&lab.log.state()).ver;
    lab.log.run(vec![Command::RemoveReplica { disk: disk.disk, ver, replica: old }]);
    guest.wait_for_progress(50).await;

    let replica = ReplicaId(Uuid::new_v4());
    let new = NewReplica { born_in_sync: false, ..lab.new_replica(disk.disk, replica, 16 << 20) };
    lab.manager(3).create(new).await.unwrap();
    let ver = disk.mirror(&lab.log.state()).ver;
    lab.log.run(vec![Command::AddReplica { disk: disk.disk, ver, replica, node: NodeId(3), slot: 1 }]);
    disk.replicas.push((3, replica));
    lab.in_sync(&disk).await;
    guest.wait_for_progress(50).await;
    compare(&lab, &disk, &mut guest, &lab.device(1, &disk, run), &[1, 3]).await;

    // The lost node no longer opens the replica and can remove its files.
    lab.start(2).await;
    lab.manager(2).remove(disk.disk, old).await.unwrap();
    assert!(lab.manager(2).status().await.is_empty());
    assert!(!lab.replica_dir(2).join(disk.disk.to_string()).exists());

    // Both replicas have the same digests, which are refused while the disk is served.
    assert!(matches!(lab.manager(1).digests(disk.disk, 1 << 20).await, Err(ReplicaManagerError::Served { .. })));
    lab.disown(&disk, 1, run).await;
    let (one, three) = (lab.manager(1), lab.manager(3));
    let digests = one.digests(disk.disk, 5 << 20).await.unwrap();
    assert_eq!(digests.len(), 4, "the last chunk is shorter");
    assert_eq!(digests, three.digests(disk.disk, 5 << 20).await.unwrap());
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_waits_for_an_opening_that_still_has_the_lock() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let (manager, disk, replica) = (lab.manager(1), DiskId(Uuid::new_v4()), ReplicaId(Uuid::new_v4()));
    manager.create(lab.new_replica(disk, replica, 1 << 20)).await.unwrap();
    let directory = lab.replica_dir(1).join(disk.to_string());
    let file = std::fs::File::open(directory.join(format!("{replica}.data"))).unwrap();
    file.lock().unwrap();
    let unlock = async move {
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        drop(file);
    };
    tokio::join!(manager.remove(disk, replica), unlock).0.unwrap();
    assert!(!directory.exists());
    lab.end().await;
}
