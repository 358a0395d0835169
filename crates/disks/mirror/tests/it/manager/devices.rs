//! Tests of discards, and of replicas that are slow, panic, or cannot be opened.

use std::os::unix::fs::MetadataExt as _;

use bytes::Bytes;
use mirror::engine::Config;
use mirror::manager::Stranded;
use model::{ClusterChange, Command, MirrorMode, NodeId};
use tokio::time::timeout;

use super::lab::{HANG_TIMEOUT, Lab, prompt_outdating, relaxed_timeouts};
use super::{qemu_io, until_unusable};

#[tokio::test(flavor = "multi_thread")]
async fn a_discard_makes_holes_or_does_nothing() {
    let lab = Lab::new(2, relaxed_timeouts()).await;
    let disk = lab.add_disk(&[1, 2], 1024).await;
    let (run, export) = lab.own(&disk, 1).await;
    let allocated_mib = || [1, 2].map(|node| lab.data(node, &disk).metadata().unwrap().blocks() / 2048);
    qemu_io(&export, &["write -P 7 1M 9M", "write -P 7 900M 1M", "discard 0 512M", "read -P 0 0 16M"]).await;
    assert_eq!(allocated_mib(), [1, 1]);

    // With a volume group, the peer may be a logical volume that would have to write the zeroes.
    let change = ClusterChange { volume_group: Some("xenvg".into()), ..ClusterChange::default() };
    lab.log.run(vec![Command::ModifyCluster(change)]);
    qemu_io(&export, &["discard 0 1G", "read -P 7 900M 1M"]).await;
    assert!(!lab.device(1, &disk, run).has_holes().await);

    // Unlike a discard, a write of zeroes is always executed.
    qemu_io(&export, &["write -P 7 1M 9M", "write -z 512 1023M", "read -P 0 0 16M", "read -P 0 900M 1M"]).await;
    assert_eq!(allocated_mib(), [0, 0]);
    lab.end().await;
}

/// A frozen file system, which is thawed on drop.
pub struct Frozen<'a>(&'a std::path::Path);

fn run(program: &str, options: &[&str], path: &std::path::Path) -> bool {
    std::process::Command::new(program).args(options).arg(path).status().is_ok_and(|status| status.success())
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        run("fsfreeze", &["--unfreeze"], self.0);
    }
}

/// A mounted file system, which is unmounted on drop.
pub struct Mounted(pub std::path::PathBuf);

impl Mounted {
    /// Mounts a new ext4 of `mib` MiB on `dir`. Its image is next to that.
    pub fn new(dir: std::path::PathBuf, mib: u64) -> Self {
        Self::made_by("mkfs.ext4", dir, mib)
    }

    pub fn made_by(mkfs: &str, dir: std::path::PathBuf, mib: u64) -> Self {
        let image = dir.with_extension("img");
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::File::create(&image).unwrap().set_len(mib << 20).unwrap();
        assert!(run(mkfs, &["-q"], &image) && run("mount", &["-o", "loop", image.to_str().unwrap()], &dir));
        Self(dir)
    }

    /// Stops an XFS without writing its log, and mounts on `dir` a copy of what has reached its device.
    pub fn after_power_failure(&self, dir: std::path::PathBuf) -> Self {
        let image = dir.with_extension("img");
        std::fs::create_dir_all(&dir).unwrap();
        assert!(run("xfs_io", &["-x", "-c", "shutdown"], &self.0));
        assert!(run("cp", &["--sparse=always", self.0.with_extension("img").to_str().unwrap()], &image));
        assert!(run("mount", &["-o", "loop,nouuid", image.to_str().unwrap()], &dir));
        Self(dir)
    }

    pub fn freeze(&self) -> Frozen<'_> {
        assert!(run("fsfreeze", &["--freeze"], &self.0));
        Frozen(&self.0)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        run("umount", &["--lazy"], &self.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_completes_after_both_backing_devices_were_too_slow() {
    let lab = Lab::new(2, Config { t_disk_ms: 3_000, ..relaxed_timeouts() }).await;
    let mounts = [1, 2].map(|node| Mounted::new(lab.replica_dir(node), 128));
    let (disk, started, _) = lab.served_disk().await;
    let device = lab.device(1, &disk, started);
    let frozen = mounts.each_ref().map(Mounted::freeze);
    let write = tokio::spawn(async move { device.write(0, Bytes::from(vec![5; 4096]), true).await });
    for node in [1, 2] {
        let mut progress = lab.manager(node).watch(disk.disk).unwrap();
        timeout(HANG_TIMEOUT, progress.wait_for(|progress| progress.backing_failed)).await.unwrap().unwrap();
    }
    drop(frozen);
    timeout(HANG_TIMEOUT, write).await.expect("the guest hangs").unwrap().unwrap();
    lab.in_sync(&disk).await;
    assert_eq!([lab.content(1, &disk)[0], lab.content(2, &disk)[0]], [5, 5]);
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diskless_primary_is_suspended_only_until_its_member_returns() {
    let lab = Lab::new(2, Config { t_disk_ms: 5_000, ..prompt_outdating() }).await;
    let mount = Mounted::new(lab.replica_dir(1), 128);
    let (disk, run, _) = lab.served_disk().await;
    let write = |offset| {
        let device = lab.device(1, &disk, run);
        tokio::spawn(async move { device.write(offset, Bytes::from(vec![5; 4096]), true).await.unwrap() })
    };
    let frozen = mount.freeze();
    timeout(HANG_TIMEOUT, write(0)).await.unwrap().unwrap();
    lab.kill(2).await;
    let (held, mut progress) = (write(1 << 20), lab.manager(1).watch(disk.disk).unwrap());
    timeout(HANG_TIMEOUT, progress.wait_for(|progress| progress.suspended)).await.unwrap().unwrap();
    assert!(lab.status(1, &disk).await.suspended);

    lab.start(2).await;
    timeout(HANG_TIMEOUT, held).await.expect("the guest hangs").unwrap();
    assert!(!lab.status(1, &disk).await.suspended);
    drop(frozen);
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_task_has_ended_is_opened_again() {
    let lab = Lab::new(2, prompt_outdating()).await;
    let (disk, run, _) = lab.served_disk().await;
    let device = lab.device(1, &disk, run);
    let mut progress = lab.manager(1).watch(disk.disk).unwrap();
    lab.panic_at_proposal(1);
    lab.kill(2).await;
    let write = tokio::spawn(async move { device.write(0, Bytes::from(vec![5; 512]), true).await });
    timeout(HANG_TIMEOUT, progress.wait_for(|progress| progress.failed.is_some())).await.unwrap().unwrap();
    timeout(HANG_TIMEOUT, write).await.expect("the guest hangs").unwrap().unwrap();
    assert_eq!(lab.manager(1).stranded().await, []);
    lab.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_whose_replica_cannot_be_opened_is_stranded_only_if_a_member_can_have_it() {
    let lab = Lab::new(2, prompt_outdating()).await;
    let (mirrored, alone) = (lab.add_disk(&[1, 2], 16).await, lab.add_disk(&[1], 16).await);
    let ((run, _), (waits, _)) = (lab.own_in_sync(&mirrored, 1).await, lab.own(&alone, 1).await);
    lab.device(1, &mirrored, run).write(0, Bytes::from(vec![5; 512]), false).await.unwrap();
    // This also holds in manual mode, because the boot-scoped record shows that it never continued alone.
    lab.log.run(vec![Command::Disarm { node: NodeId(1) }]);
    assert_eq!(mirrored.mirror(&lab.log.state()).mode, MirrorMode::Manual);
    lab.kill(1).await;
    // A new file, because an I/O thread may still be recording the change of mode in the old one.
    std::fs::remove_file(lab.data(1, &mirrored).with_extension("meta")).unwrap();
    std::fs::write(lab.data(1, &mirrored).with_extension("meta"), [0; 8192]).unwrap();
    let (meta, away) = (lab.data(1, &alone).with_extension("meta"), lab.replica_dir(1).join("away"));
    std::fs::rename(&meta, &away).unwrap();
    let manager = lab.start(1).await;
    for disk in [&mirrored, &alone] {
        until_unusable(&manager, disk).await;
    }
    let stranded = manager.stranded().await;
    assert!(matches!(&stranded[..], [(it, Stranded::Unusable(why))] if *it == run && why.contains("superblock")));
    lab.disown(&mirrored, 1, run).await;
    let (run, _) = lab.own(&mirrored, 2).await;
    assert_eq!(lab.device(2, &mirrored, run).read(0, 512).await.unwrap()[0], 5);

    std::fs::rename(&away, &meta).unwrap();
    lab.serving(&alone, 1, waits).await;
    lab.end().await;
}
