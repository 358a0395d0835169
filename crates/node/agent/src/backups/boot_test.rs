//! Boots a backup without restoring it.
//!
//! ```text
//!   guest ──► overlay (qcow2, unlinked) ──► worker (NBD, read-only) ──► backup target
//! ```
//!
//! The guest, the worker and the overlays all end with the task's future, or with the daemon. The guest's memory is only
//! borrowed: the node reports it as free, and the test ends when a real VM is created here.
//!
//! An error means that the test could not be completed. Only what the guest does, or damage, counts against the backup.

use std::fs::{DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::time::Duration;

use backup::{Appliance, ErrorKind, Serve};
use hypervisor::{EventKind, LiveState, TestGuest};
use model::JobId;
use protocol::Failure;
use protocol::agent::{BackupProgress, BootTask};
use protocol::boot_test::{BootWatch, POLL_INTERVAL};
use protocol::op::replies::Evidence;
use tokio::time::Instant;

use super::{Access, Repositories, pictures};
use crate::hypervisors::boot_signs;
use crate::member::Member;
use crate::tasks::Reporter;
use crate::to_failure;

const SOCKET: &str = "nbd";
/// The file in which the worker says why a read has failed.
const FAILURE_NOTE: &str = "failure";
/// The overlays may take one part in so many of the free space, because the Raft log is on the same file system.
const SPACE_SHARE: u64 = 4;
/// Firmware that finds nothing to boot reads less than this.
const MIN_LOADED_BYTES: u64 = 1 << 20;
/// A guest that has read within this time before its timeout may only be waiting for a slow target.
const READING_WINDOW: Duration = Duration::from_secs(30);

/// A system may reboot once after a repair. One that goes on doing so is not just slow.
const MAX_RESETS: usize = 1;

/// A directory that only root can enter, and that is removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn create(path: PathBuf) -> Result<Self, Failure> {
        // A daemon that was killed leaves it.
        let _ = std::fs::remove_dir_all(&path);
        let parent =
            path.parent().map_or(Ok(()), |parent| DirBuilder::new().recursive(true).mode(0o755).create(parent));
        match parent.and_then(|()| DirBuilder::new().mode(0o700).create(&path)) {
            Ok(()) => Ok(Self(path)),
            Err(error) => Err(Failure::failed(format!("cannot create {}: {error}", path.display()))),
        }
    }

    fn free_bytes(&self) -> Result<u64, Failure> {
        let space = nix::sys::statvfs::statvfs(&self.0)
            .map_err(|error| Failure::failed(format!("cannot measure {}: {error}", self.0.display())))?;
        Ok(space.blocks_available().saturating_mul(space.fragment_size()))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // What remains is removed by the next test.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A guest that is booting, with what it reads and writes.
struct Boot {
    guest: TestGuest,
    overlays: Vec<File>,
    max_written_bytes: u64,
    /// The worker's directory.
    served: Scratch,
}

impl Repositories {
    /// See [`protocol::agent::BackupTask::Boot`].
    pub(super) async fn boot_test(
        &self,
        member: &Member,
        access: &Access,
        job: JobId,
        task: &BootTask,
        reporter: &Reporter<BackupProgress>,
    ) -> Result<BackupProgress, Failure> {
        reporter.report("waiting for another boot test", 0, None);
        let _turn = self.boot_test_turn.lock().await;
        reporter.report("opening", 0, None);
        let began = Instant::now();
        let served = Scratch::create(self.config.run_dir.join("backup/boot-test"))?;
        let appliance = Some(Appliance { owner: (0, 0), failure_note: served.0.join(FAILURE_NOTE) });
        let (backup, socket) = (task.backup.clone(), served.0.join(SOCKET));
        let serve = Serve { backup, socket, files: None, guest: None, appliance };
        let mut worker = access.runner.start(&access.target, serve).map_err(|error| access.failure(&error))?;
        match worker.wait().await {
            Ok(_) => {}
            Err(error) if error.kind == ErrorKind::Damaged => {
                let (outcome, duration_s) = (Err(unreadable(&error.message)), began.elapsed().as_secs());
                return Ok(BackupProgress::Booted { outcome, duration_s, has_picture: false });
            }
            Err(error) => return Err(access.failure(&error)),
        }

        let test = async {
            let boot = self.start_test(task, served).await?;
            let outcome = boot.watch(task.timeout_s, reporter).await?;
            let duration_s = began.elapsed().as_secs();
            let picture = if task.saves_picture { Some(boot.guest.picture().await) } else { None };
            Ok::<_, Failure>((outcome, duration_s, picture))
        };
        let (outcome, duration_s, picture) = tokio::select! {
            biased;
            () = self.guests.wait_for_start() => {
                return Err(Failure::failed(format!("it made way for a guest that started on node '{}'", member.name())));
            }
            ended = test => ended?,
        };
        worker.cancel().await;
        let has_picture = match picture {
            Some(picture) => pictures::save(member, task.spec.id, job, picture).await,
            None => false,
        };
        Ok(BackupProgress::Booted { outcome, duration_s, has_picture })
    }

    async fn start_test(&self, task: &BootTask, served: Scratch) -> Result<Boot, Failure> {
        // Removed once QEMU has opened its files, so that no crash leaves what the guest has written.
        let scratch = Scratch::create(self.config.state_dir.join("boot-test"))?;
        let max_written_bytes = scratch.free_bytes()? / SPACE_SHARE;
        let (machine, overlays) = self.machines.build_test(task, &served.0.join(SOCKET), &scratch.0).await?;
        let guest = self.hypervisors.get(&task.spec.hypervisor)?.start_test(&machine).await.map_err(to_failure)?;
        Ok(Boot { guest, overlays, max_written_bytes, served })
    }
}

impl Boot {
    async fn watch(
        &self,
        timeout_s: u32,
        reporter: &Reporter<BackupProgress>,
    ) -> Result<Result<Evidence, String>, Failure> {
        let (mut watch, began) = (BootWatch::new(timeout_s), Instant::now());
        let (mut bytes_read, mut read_at) = (0, began);
        let (mut events, mut resets) = (self.guest.events(), 0);
        loop {
            let state = self.guest.state().await;
            self.check_space()?;
            // Also if the guest runs on: it ignores the failure of a read ahead.
            if let Some(damage) = self.damage().await? {
                return Ok(Err(damage));
            }
            match state {
                None => return Err(Failure::failed("its QEMU has exited, or does not answer")),
                Some(LiveState::IoError) => {
                    return Err(Failure::failed("the backup could not be read, or the guest's writes not be stored"));
                }
                Some(_) => {}
            }
            let disks = self.guest.disk_usage().await;
            let total = disks.values().fold(0, |sum, disk| disk.read_bytes.saturating_add(sum));
            if total > bytes_read {
                (bytes_read, read_at) = (total, Instant::now());
            }
            reporter.report("booting", bytes_read, None);
            let signs = boot_signs::read(state, self.guest.console(), self.guest.guest_report(), &disks).await;
            let news = std::iter::from_fn(|| events.try_recv().ok());
            resets += news.filter(|event| matches!(event.kind, EventKind::Reset { .. })).count();
            let is_loading =
                bytes_read >= MIN_LOADED_BYTES && read_at.elapsed() < READING_WINDOW && resets <= MAX_RESETS;
            match watch.judge(signs, began.elapsed().as_secs() >= watch.timeout_s()) {
                Some(Err(_)) if is_loading && signs.is_running && !signs.has_failed => {
                    return Err(Failure::failed(format!(
                        "after {timeout_s} s the guest was still reading its disks, so it needs a longer timeout"
                    )));
                }
                Some(outcome) => return Ok(outcome),
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn check_space(&self) -> Result<(), Failure> {
        let sizes = self.overlays.iter().filter_map(|file| file.metadata().ok());
        if sizes.map(|metadata| metadata.blocks() * 512).sum::<u64>() > self.max_written_bytes {
            let mib = self.max_written_bytes >> 20;
            return Err(Failure::failed(format!("the guest wrote more than the {mib} MiB that its node can spare")));
        }
        Ok(())
    }

    /// Returns a clause if the guest has met damaged data. The worker exits if it is the target that fails.
    async fn damage(&self) -> Result<Option<String>, Failure> {
        let Ok(cause) = tokio::fs::read_to_string(self.served.0.join(FAILURE_NOTE)).await else { return Ok(None) };
        // The worker writes the note before it exits.
        tokio::time::sleep(POLL_INTERVAL).await;
        match tokio::net::UnixStream::connect(self.served.0.join(SOCKET)).await {
            Ok(_) => Ok(Some(unreadable(&cause))),
            Err(_) => Err(Failure::failed(format!("the backup target could not be read: {cause}"))),
        }
    }
}

fn unreadable(cause: &str) -> String {
    format!("a part of the backup is unreadable ({cause})")
}
