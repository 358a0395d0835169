//! Tests of snapshots, rollbacks and change tracking (protocol, section 17).

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use model::snapshot::{Purpose, SnapshotChange};
use model::{DiskTemplate, InstanceChange, Level, Mirror, NewStorage, SnapshotId};

use super::devices::Mounted;
use super::*;

const MIB: u64 = 1 << 20;

fn change(lab: &Lab, change: SnapshotChange) {
    lab.log.run(vec![Command::Snapshot(change)]);
}

/// Takes a snapshot of all disks of a served instance, as a job does.
pub(super) async fn take(lab: &Lab, disk: &TestDisk, purpose: Purpose) -> SnapshotId {
    let id = SnapshotId(Uuid::new_v4());
    change(lab, SnapshotChange::Begin { id, instance: disk.instance, name: id.to_string(), purpose, job: None });
    let instance = lab.log.state().instances[&disk.instance].clone();
    let (manager, run) = (lab.manager(instance.primary.0 as usize), instance.run.unwrap());
    let disks: Vec<_> = instance.disks.iter().map(|disk| disk.id).collect();
    let holders = manager.cut(id, disks.clone(), run).await.unwrap();
    assert_eq!(manager.cut(id, disks, run).await.unwrap(), holders, "a repeated call has another result");
    change(lab, SnapshotChange::Taken { id, holders, frozen: false, running: true, source: None });
    id
}

/// Takes the snapshot of a backup and keeps it as a baseline only. Returns its content too.
pub(super) async fn back_up(lab: &Lab, disk: &TestDisk) -> (SnapshotId, Vec<u8>) {
    let id = take(lab, disk, Purpose::Backup).await;
    let content = read(lab, lab.log.state().snapshot_holders(id).last().unwrap().0 as usize, disk.disk, id).await;
    change(lab, SnapshotChange::SetBaseline { name: "nightly".into(), snapshot: id });
    change(lab, SnapshotChange::Remove { id });
    (id, content)
}

pub(super) async fn read(lab: &Lab, node: usize, disk: DiskId, id: SnapshotId) -> Vec<u8> {
    let device = lab.manager(node).snapshot_device(disk, id).await.unwrap();
    device.read(0, device.size() as u32).await.unwrap().to_vec()
}

/// Checks that a node's changes turn `old` into snapshot `id`. Returns their size in bytes.
pub(super) async fn check_changes(
    lab: &Lab,
    node: usize,
    disk: &TestDisk,
    id: SnapshotId,
    old: &(SnapshotId, Vec<u8>),
) -> u64 {
    let new = read(lab, node, disk.disk, id).await;
    let changes = lab.manager(node).snapshot_changes(disk.disk, id, old.0, 0, new.len() as u64).await.unwrap();
    let (changes, mut built) = (changes.expect("the changes are unknown"), old.1.clone());
    built.resize(new.len(), 0xff);
    for range in changes.iter().map(|(offset, len)| *offset as usize..(offset + len) as usize) {
        built[range.clone()].copy_from_slice(&new[range]);
    }
    assert_same(&built, &new, 0);
    changes.iter().map(|(_, len)| len).sum()
}

async fn until_held(lab: &Lab, disk: &TestDisk, node: u64, ids: &[SnapshotId]) {
    let holds = |state: &State| ids.iter().all(|id| disk.mirror(state).holds(*id, NodeId(node)));
    lab.log.until("the replica holds the cuts", holds).await;
}

pub(super) async fn until(what: &str, is: impl Fn() -> bool) {
    let poll = async {
        while !is() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(HANG_TIMEOUT, poll).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

fn file(lab: &Lab, node: usize, disk: &TestDisk, id: SnapshotId) -> PathBuf {
    lab.data(node, disk).with_extension(format!("{id}.cut"))
}

/// Returns the space that a replica's snapshot log takes.
fn log_bytes(lab: &Lab, node: usize, disk: &TestDisk) -> u64 {
    let files = std::fs::read_dir(lab.data(node, disk).parent().unwrap()).unwrap().flatten();
    let segments = files.filter(|file| file.path().extension().is_some_and(|it| it == "old"));
    segments.filter_map(|file| Some(file.metadata().ok()?.blocks() * 512)).sum()
}

pub(super) async fn fill(device: &Arc<dyn Device>, offset: u64, len: u64, byte: u8) {
    device.write(offset, Bytes::from(vec![byte; len as usize]), false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_and_changes_outlive_crashes_a_takeover_and_a_resync() {
    for level in [Level::MIN, Level::SNAPSHOT_LOG] {
        outlive_crashes_a_takeover_and_a_resync(level).await;
    }
}

async fn outlive_crashes_a_takeover_and_a_resync(level: Level) {
    let mut rng = seeded_rng("outlive");
    let lab = Lab::new(2, prompt_outdating()).await;
    lab.log.edit(|state| state.level = level);
    let disk = lab.add_disk(&[1, 2], 24).await;
    let ((run, _), mut guest) = (lab.own_in_sync(&disk, 1).await, Guest::new(&mut rng));
    guest.attach(lab.device(1, &disk, run));
    guest.wait_for_progress(50).await;
    let busy = take(&lab, &disk, Purpose::User).await;
    let busy_content = read(&lab, 2, disk.disk, busy).await;
    guest.pause().await;
    let (exact, expected) = (take(&lab, &disk, Purpose::User).await, guest.expected());
    guest.resume(&mut rng);
    let baseline = back_up(&lab, &disk).await;

    for node in [1, 2] {
        guest.wait_for_progress(30).await;
        lab.kill(node).await;
        lab.start(node).await;
        lab.serving(&disk, 1, run).await;
        guest.attach(lab.device(1, &disk, run));
    }
    guest.wait_for_progress(30).await;
    lab.in_sync(&disk).await;
    lab.kill(1).await;
    let generation = lab.log.state().nodes[&NodeId(1)].generation;
    lab.log.run(vec![Command::BeginMasterTerm { node: NodeId(2), term: 2 }]);
    lab.log.run(vec![Command::NodeDead { node: NodeId(1), generation, evidence: Evidence::AssertedOff }]);
    let (run, _) = lab.own(&disk, 2).await;
    guest.attach(lab.device(2, &disk, run));
    guest.wait_for_progress(60).await;
    lab.boot(1).await;
    lab.in_sync(&disk).await;

    let latest = take(&lab, &disk, Purpose::Backup).await;
    for node in [1, 2] {
        assert_same(&read(&lab, node, disk.disk, busy).await, &busy_content, 0);
        assert_same(&read(&lab, node, disk.disk, exact).await[..expected.len()], &expected, 0);
        // The guest writes within 8 MiB, and the activity log reaches up to 8 MiB further (C4).
        assert!(check_changes(&lab, node, &disk, latest, &baseline).await <= 16 * MIB, "everything counts as changed");
    }
    compare(&lab, &disk, &mut guest, &lab.device(2, &disk, run), &[1, 2]).await;
    assert_eq!(log_bytes(&lab, 2, &disk) > 0, level >= Level::SNAPSHOT_LOG);

    [busy, exact, latest].into_iter().for_each(|id| change(&lab, SnapshotChange::Remove { id }));
    change(&lab, SnapshotChange::RemoveBaseline { name: "nightly".into(), instance: None });
    let files = |node| std::fs::read_dir(lab.data(node, &disk).parent().unwrap()).unwrap().count();
    until("only the data and meta files are left", || [1, 2].map(files) == [2, 2]).await;
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_disks_are_cut_at_one_instant() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let (disk, second) = (lab.add_disk(&[1, 2], 1).await, DiskId(Uuid::new_v4()));
    let mut replicas = Vec::new();
    for node in [1, 2] {
        let replica = ReplicaId(Uuid::new_v4());
        lab.manager(node).create(lab.new_replica(second, replica, MIB)).await.unwrap();
        replicas.push((replica, NodeId(node as u64), lab.log.state().nodes[&NodeId(node as u64)].boot.clone()));
    }
    let mut disks = lab.log.state().instances[&disk.instance].disks.clone();
    disks.push(model::testing::new_disk(second, 1, Some(Mirror::new(MirrorMode::Strict, replicas))));
    let storage = Some(NewStorage { template: DiskTemplate::Drbd, disks, primary: None, secondaries: vec![NodeId(2)] });
    let add = InstanceChange { storage, ..InstanceChange::default() };
    lab.log.run(vec![Command::ModifyInstance { instance: disk.instance, change: add.into() }]);
    let (run, _) = lab.own(&disk, 1).await;
    lab.manager(1).serving(second, run, HANG_TIMEOUT).await.unwrap();

    // Like a database with its log on another disk: each write depends on the one before.
    let devices = [disk.disk, second].map(|id| lab.manager(1).device(id, run).unwrap());
    let writer = tokio::spawn(async move {
        for count in 1..=u64::MAX {
            for device in &devices {
                device.write(0, count.to_le_bytes().repeat(512).into(), false).await.unwrap();
            }
        }
    });
    let mut seen = std::collections::BTreeSet::new();
    while seen.len() < 12 {
        let id = take(&lab, &disk, Purpose::Clone).await;
        let count = |content: Vec<u8>| u64::from_le_bytes(content[..8].try_into().unwrap());
        let (first, second) = (count(read(&lab, 1, disk.disk, id).await), count(read(&lab, 2, second, id).await));
        assert!(first == second || first == second + 1, "the disks are at {first} and {second}");
        assert!(!writer.is_finished());
        seen.insert(first);
        change(&lab, SnapshotChange::Remove { id });
    }
    writer.abort();
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_fetches_what_it_lacks_under_load_and_while_the_instance_is_stopped() {
    let mut rng = seeded_rng("fetch");
    let lab = Lab::new(2, prompt_outdating()).await;
    let (disk, run, mut guest) = start_busy_disk(&lab, &mut rng).await;
    lab.stop(2).await;
    lab.log.until("the peer is outdated", |state| disk.members(state) == 1).await;
    let id = take(&lab, &disk, Purpose::User).await;
    let (content, baseline) = (read(&lab, 1, disk.disk, id).await, back_up(&lab, &disk).await);
    assert_eq!(lab.log.state().snapshot_holders(id), [NodeId(1)].into());
    guest.wait_for_progress(100).await;
    lab.start(2).await;
    until_held(&lab, &disk, 2, &[id, baseline.0]).await;
    guest.wait_for_progress(50).await;
    assert_same(&read(&lab, 2, disk.disk, id).await, &content, 0);
    let latest = take(&lab, &disk, Purpose::Backup).await;
    assert!(check_changes(&lab, 2, &disk, latest, &baseline).await <= 8 * MIB);

    // A damaged file is reported and replaced, and a temporary snapshot does not outlive its replica's process.
    guest.pause().await;
    lab.disown(&disk, 1, run).await;
    lab.stop(1).await;
    std::fs::write(file(&lab, 1, &disk, id), "damaged").unwrap();
    lab.start(1).await;
    lab.log.until("the temporary snapshot is lost", |state| state.snapshot_holders(latest) == [NodeId(2)].into()).await;
    until("the file is replaced", || file(&lab, 1, &disk, id).metadata().is_ok_and(|it| it.len() > MIB)).await;
    until_held(&lab, &disk, 1, &[id]).await;
    assert_same(&read(&lab, 1, disk.disk, id).await, &content, 0);
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_the_primary_has_not_heard_of_yet_holds_the_snapshot() {
    let lab = Lab::new(2, prompt_outdating()).await;
    let (disk, run, _) = lab.served_disk().await;
    lab.stop(2).await;
    fill(&lab.device(1, &disk, run), 0, MIB, 1).await;
    lab.log.until("the peer is outdated", |state| disk.members(state) == 1).await;
    lab.log.set_lagging(true);
    lab.start(2).await;
    lab.in_sync(&disk).await;

    let deliver_late = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        lab.log.set_lagging(false);
    };
    let (id, ()) = tokio::join!(take(&lab, &disk, Purpose::Backup), deliver_late);
    assert_eq!(lab.log.state().snapshot_holders(id), [NodeId(1), NodeId(2)].into());
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_precedes_the_guest_survives_a_crash_and_reaches_everyone() {
    let mut rng = seeded_rng("rollback");
    let lab = Lab::new(2, prompt_outdating()).await;
    lab.log.edit(|state| state.level = Level::MAX);
    let (disk, run, mut guest) = start_busy_disk(&lab, &mut rng).await;
    let id = take(&lab, &disk, Purpose::User).await;
    let mut content = read(&lab, 1, disk.disk, id).await;
    guest.wait_for_progress(200).await;
    guest.pause().await;
    for node in [1, 2] {
        lab.manager(node).grow(disk.disk, 24 * MIB).await.unwrap();
    }
    lab.log.run(vec![Command::Grow { disk: disk.disk, ver: disk.mirror(&lab.log.state()).ver, size_mib: 24 }]);
    fill(&lab.device(1, &disk, run), 15 * MIB, 2 * MIB, 7).await;
    let (later, baseline) = (take(&lab, &disk, Purpose::User).await, back_up(&lab, &disk).await);
    lab.disown(&disk, 1, run).await;
    lab.stop(2).await;

    change(&lab, SnapshotChange::Rollback { id });
    let own = Command::Own { instance: disk.instance, node: NodeId(1) };
    let [Applied::Run(run)] = lab.log.run(vec![own])[..] else { panic!("no run") };
    let mut progress = lab.manager(1).watch(disk.disk).unwrap();
    let begun = progress.wait_for(|it| it.rollback.is_some() || disk.mirror(&lab.log.state()).rollback.is_none());
    drop(timeout(HANG_TIMEOUT, begun).await.unwrap().unwrap());
    lab.kill(1).await;
    lab.start(1).await.size(disk.disk).await.unwrap();
    content.resize(24 << 20, 0);
    assert_same(&lab.device(1, &disk, run).read(0, 24 << 20).await.unwrap(), &content, 0);
    assert_eq!(disk.mirror(&lab.log.state()).rollback, None);

    lab.start(2).await;
    lab.in_sync(&disk).await;
    let latest = take(&lab, &disk, Purpose::Backup).await;
    for node in [1, 2] {
        assert_same(&lab.content(node, &disk), &content, 0);
        assert_same(&read(&lab, node, disk.disk, later).await, &baseline.1, 0);
        check_changes(&lab, node, &disk, latest, &baseline).await;
    }
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_space_the_snapshot_is_given_up_and_the_guest_goes_on() {
    let lab = Lab::new(1, relaxed_timeouts()).await;
    lab.log.edit(|state| state.level = Level::MAX);
    let _mounted = Mounted::new(lab.replica_dir(1), 64);
    let disk = lab.add_disk(&[1], 32).await;
    let (run, _) = lab.own(&disk, 1).await;
    let device = lab.device(1, &disk, run);
    fill(&device, 0, 32 * MIB, 1).await;
    let id = take(&lab, &disk, Purpose::User).await;
    let snapshot = lab.manager(1).snapshot_device(disk.disk, id).await.unwrap();
    for mib in 0..32 {
        fill(&device, mib * MIB, MIB, 2).await;
    }
    assert_eq!(snapshot.read(31 * MIB, 512).await, Err(IoRefusal::BackingFailed));
    let state = lab.log.until("it is given up", |state| state.snapshots[&id].given_up.is_some()).await;
    assert!(state.snapshots[&id].given_up.as_ref().unwrap().contains("ran out of space"));
    until("its file is removed", || !file(&lab, 1, &disk, id).exists()).await;
    until("its old data is freed", || log_bytes(&lab, 1, &disk) == 0).await;

    // An idle snapshot yields to whatever else needs the space.
    let id = take(&lab, &disk, Purpose::User).await;
    fill(&device, 0, 4 * MIB, 3).await;
    assert!(file(&lab, 1, &disk, id).metadata().unwrap().blocks() * 512 + log_bytes(&lab, 1, &disk) >= 4 * MIB);
    let free = nix::sys::statvfs::statvfs(&lab.replica_dir(1)).map(|it| it.blocks_available() * it.fragment_size());
    std::fs::write(lab.replica_dir(1).join("other"), vec![1; (free.unwrap() - MIB) as usize]).unwrap();
    lab.log.until("it is given up", |state| state.snapshots[&id].given_up.is_some()).await;
    assert_eq!([lab.content(1, &disk)[0], lab.content(1, &disk)[31 << 20]], [3, 2]);
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_programs_read_a_snapshot_and_its_changes_from_the_secondary() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let (disk, run, _) = lab.served_disk().await;
    let device = lab.device(1, &disk, run);
    fill(&device, 0, MIB, 1).await;
    let (baseline, _) = back_up(&lab, &disk).await;
    fill(&device, 2 * MIB + 512, 512, 2).await;
    let id = take(&lab, &disk, Purpose::User).await;
    device.write_zeroes(0, MIB / 2, false, true).await.unwrap();

    let uri = uri(&lab.manager(2).snapshot_export(disk.disk, id).await.unwrap());
    let run = async |program: &str, arguments: &[&str]| {
        let output = tokio::process::Command::new(program).args(arguments).arg(&uri).kill_on_drop(true).output();
        let output = timeout(HANG_TIMEOUT, output).await.unwrap().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    };
    let extents = async |context: &str, kind: u64| {
        let map: Vec<serde_json::Value> =
            serde_json::from_str(&run("nbdinfo", &["--json", &format!("--map={context}")]).await?).unwrap();
        let found = map.iter().filter(|it| it["type"] == kind);
        Some(found.map(|it| (it["offset"].as_u64().unwrap(), it["length"].as_u64().unwrap())).collect::<Vec<_>>())
    };
    assert_eq!(extents("base:allocation", 0).await, Some(vec![(0, MIB), (2 * MIB, 16 << 10)]));
    for name in ["nightly".to_owned(), baseline.to_string()] {
        let dirty = extents(&format!("qemu:dirty-bitmap:{name}"), 1).await;
        assert_eq!(dirty, Some(vec![(0, MIB / 2), (2 * MIB, 16 << 10)]));
    }
    assert_eq!(extents("qemu:dirty-bitmap:weekly", 1).await, None);
    // This selects all contexts at once.
    let info = run("nbdinfo", &[]).await.unwrap();
    assert!(info.contains("qemu:dirty-bitmap:nightly") && info.contains("is_read_only: true"), "{info}");
    let read = run("qemu-io", &["-r", "-f", "raw", "-c", "read -P 1 0 1M", "-c", "read -P 2 2097664 512"]).await;
    assert!(read.is_some_and(|text| !text.contains("failed")));

    change(&lab, SnapshotChange::Remove { id });
    until("its file is removed", || !file(&lab, 2, &disk, id).exists()).await;
    assert_eq!(run("nbdinfo", &[]).await, None);
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_reaches_the_other_holder_and_only_a_backup_may_release() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let (disk, run, _) = lab.served_disk().await;
    let device = lab.device(1, &disk, run);
    fill(&device, 0, 2 * MIB, 1).await;
    let (id, lasting) = (take(&lab, &disk, Purpose::Backup).await, take(&lab, &disk, Purpose::User).await);
    let release = async |id: SnapshotId| {
        let export = lab.manager(2).snapshot_export(disk.disk, id).await.unwrap();
        let trim = move || {
            let stream = std::os::unix::net::UnixStream::connect(&export.socket)?;
            nbd::Connection::open(stream, nbd::wire::Negotiation::structured(&export.name, &[]))?.trim(0, MIB as u32)
        };
        tokio::task::spawn_blocking(trim).await.unwrap()
    };
    release(lasting).await.unwrap_err();
    release(id).await.unwrap();
    fill(&device, 0, 2 * MIB, 2).await;
    for node in [1, 2] {
        let snapshot = lab.manager(node).snapshot_device(disk.disk, id).await.unwrap();
        let released = async {
            while let Ok(data) = snapshot.read(0, 512).await {
                assert_eq!(data[..], [1; 512]);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(HANG_TIMEOUT, released).await.unwrap();
        assert_eq!(snapshot.read(0, 512).await, Err(IoRefusal::Range));
        assert_eq!(snapshot.read(MIB, 512).await.unwrap()[..], [1; 512]);
        assert_eq!(read(&lab, node, disk.disk, lasting).await[0], 1);
    }
    lab.end().await;
}
