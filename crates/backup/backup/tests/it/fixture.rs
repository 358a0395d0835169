//! A repository in a temporary directory, and disks to back up.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use backup::*;
use bytes::Bytes;
use nbd::device::{Device, IoRefusal};
use tempfile::TempDir;
use tokio::sync::watch;

pub const MIB: usize = 1 << 20;
pub const DISK: &str = "disk0.raw";
const KEY: &str = "6f1d0c9b2a7e4f53a8c1d9e07b3f5a24";

pub struct Fixture {
    pub dir: TempDir,
    pub target: Target,
    pub runner: Runner,
}

impl Fixture {
    /// Returns a fixture whose repository does not exist yet.
    pub fn empty() -> Self {
        let dir = TempDir::new().unwrap();
        let target = Target {
            location: Location::Directory(dir.path().join("repo")),
            access: Access::Full,
            expected_id: None,
            bandwidth_mbit: None,
            key: Secret(KEY.into()),
        };
        Self { dir, target, runner: Runner::new(env!("CARGO_BIN_EXE_backup_test_worker"), [""; 0]) }
    }

    pub async fn new() -> Self {
        let fixture = Self::empty();
        assert!(fixture.run(Init { create: true }).await.created);
        fixture
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub async fn run<O: Operation>(&self, operation: O) -> O::Output {
        self.runner.run(&self.target, operation).await.unwrap()
    }

    pub async fn fails<O: Operation>(&self, operation: O) -> Error {
        self.runner.run(&self.target, operation).await.err().unwrap()
    }

    /// Writes a file with holes where `content` has a MiB of zeroes.
    pub fn image(&self, name: &str, content: &[u8]) -> Disk {
        let file = fs::File::create(self.path(name)).unwrap();
        file.set_len(content.len() as u64).unwrap();
        let zeroes = vec![0; MIB];
        for (index, chunk) in content.chunks(MIB).enumerate().filter(|(_, chunk)| **chunk != zeroes[..chunk.len()]) {
            file.write_all_at(chunk, (index * MIB) as u64).unwrap();
        }
        Disk::File(self.path(name))
    }

    pub async fn back_up(&self, content: &[u8]) -> BackupReport {
        self.run(request(self.image("source", content))).await
    }

    pub fn restore_request(&self, backup: &str, size: usize) -> Restore {
        fs::File::create(self.path("restored")).unwrap().set_len(size as u64).unwrap();
        let disk = DiskDestination { name: DISK.into(), disk: Disk::File(self.path("restored")), is_zeroed: true };
        Restore { backup: backup.into(), disks: vec![disk], ..Restore::default() }
    }

    pub async fn assert_holds(&self, backup: &BackupReport, content: &[u8]) {
        self.run(self.restore_request(&backup.backup.id, content.len())).await;
        assert!(fs::read(self.path("restored")).unwrap() == content, "the restored disk differs");
    }

    pub async fn damaged(&self) -> Vec<String> {
        let report = self.run(Verify { backups: Vec::new(), read_data: true, part: None }).await;
        report.damaged.into_iter().map(|damage| damage.backup).collect()
    }

    /// Returns the files below a directory of the repository, the largest first.
    pub fn files(&self, directory: &str) -> Vec<PathBuf> {
        fn walk(path: &Path) -> Vec<PathBuf> {
            let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
            entries.flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] }).collect()
        }
        let mut files = walk(&self.path("repo").join(directory));
        files
            .sort_by_cached_key(|path| (std::cmp::Reverse(path.metadata().map_or(0, |meta| meta.len())), path.clone()));
        files
    }

    pub fn restic(&self, args: &[&str]) -> Vec<u8> {
        let mut command = Command::new("restic");
        match &self.target.location {
            Location::Directory(path) => command.env("RESTIC_REPOSITORY", path),
            other @ (Location::Node { .. } | Location::Sftp(_) | Location::Share(_)) => {
                panic!("only the lab has {other}")
            }
            Location::S3(bucket) => command
                .env("RESTIC_REPOSITORY", format!("s3:{}", self.target.location))
                .env("AWS_ACCESS_KEY_ID", &bucket.access_key)
                .env("AWS_SECRET_ACCESS_KEY", &bucket.secret_key.0)
                .env("AWS_DEFAULT_REGION", &bucket.region),
        };
        output(command.env("RESTIC_PASSWORD", &self.target.key.0).arg("--no-cache").args(args))
    }
}

pub fn output(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(2000)]).into_owned();
    assert!(output.status.success(), "{command:?}: {}{}", text(&output.stdout), text(&output.stderr));
    output.stdout
}

pub fn random(seed: u64, len: usize) -> Vec<u8> {
    seeded::Rng::scrambled(seed).bytes(len)
}

pub fn request(disk: Disk) -> Backup {
    Backup {
        subject: Subject { kind: Kind::Instance, name: "vm1".into(), id: "uuid-1".into() },
        time: rustic_core::jiff::Timestamp::now().as_second(),
        labels: BTreeMap::new(),
        config: r#"{"name":"vm1"}"#.into(),
        disks: vec![DiskSource { name: DISK.into(), disk, size: None, checkpoint: None, changes: None }],
        compare: None,
        read_back: false,
        release: false,
        is_accounted: false,
    }
}

pub async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(120), wait).await.is_ok(), "timed out waiting until {what}");
}

pub fn kill<T: serde::de::DeserializeOwned>(task: &Task<T>) {
    let pid = nix::unistd::Pid::from_raw(task.pid().unwrap() as i32);
    nix::sys::signal::kill(pid, nix::sys::signal::SIGKILL).unwrap();
}

/// A process that ends with the test.
pub struct Spawned(pub Child);

impl Drop for Spawned {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// An NBD export whose last byte can be read only after [`HeldDisk::release`], so that a backup stays in the middle.
pub struct HeldDisk {
    pub disk: Disk,
    outcome: watch::Sender<Option<Result<(), IoRefusal>>>,
    _server: nbd::Server,
}

struct HeldDevice {
    content: Bytes,
    outcome: watch::Receiver<Option<Result<(), IoRefusal>>>,
}

impl HeldDisk {
    pub fn new(fixture: &Fixture, content: &[u8]) -> Self {
        let (outcome, receiver) = watch::channel(None);
        let exports = nbd::ExportTable::new();
        let device = HeldDevice { content: Bytes::copy_from_slice(content), outcome: receiver };
        exports.insert("held", Arc::new(device), nbd::ExportOptions::default()).unwrap();
        let socket = nbd::SocketOptions { directory: fixture.path(""), name: "held.sock".into(), owner: None };
        let disk = Disk::Nbd { socket: fixture.path("held.sock"), export: "held".into() };
        Self { disk, outcome, _server: nbd::Server::bind(&socket, exports).unwrap() }
    }

    /// Starts a backup, and waits until it has read everything but its last chunk.
    pub async fn start(&self, fixture: &Fixture) -> Task<BackupReport> {
        let task = fixture.runner.start(&fixture.target, request(self.disk.clone())).unwrap();
        let is_held = |it: &Progress| it.phase == Phase::BackingUp && it.done + MIB as u64 == it.total;
        task.progress().wait_for(is_held).await.unwrap();
        task
    }

    pub fn release(&self, outcome: Result<(), IoRefusal>) {
        self.outcome.send_replace(Some(outcome));
    }
}

#[async_trait]
impl Device for HeldDevice {
    fn size(&self) -> u64 {
        self.content.len() as u64
    }

    fn multi_conn(&self) -> bool {
        true
    }

    async fn read(&self, offset: u64, len: u32) -> Result<Bytes, IoRefusal> {
        let end = offset as usize + len as usize;
        if end == self.content.len() {
            let outcome = self.outcome.clone().wait_for(Option::is_some).await.map(|outcome| *outcome);
            outcome.ok().flatten().unwrap_or(Err(IoRefusal::Closing))?;
        }
        Ok(self.content.slice(offset as usize..end))
    }

    async fn write(&self, _: u64, _: Bytes, _: bool) -> Result<(), IoRefusal> {
        Err(IoRefusal::NoSpace)
    }

    async fn flush(&self) -> Result<(), IoRefusal> {
        Ok(())
    }

    async fn trim(&self, _: u64, _: u64, _: bool) -> Result<(), IoRefusal> {
        Err(IoRefusal::NoSpace)
    }

    async fn write_zeroes(&self, _: u64, _: u64, _: bool, _: bool) -> Result<(), IoRefusal> {
        Err(IoRefusal::NoSpace)
    }
}
