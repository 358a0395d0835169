//! Runs the long work on repositories that jobs ask for.
//!
//! An opcode has one task on a node. The first RPC starts it, and each one returns its state, so it continues across a
//! change of master. After a restart of this daemon, the next RPC starts it again. It is cancelled when the state shows
//! that its job was killed or its opcode has ended; its result is kept until then.

use std::sync::Arc;
use std::time::Duration;

use backup::{Changes, Disk, DiskDestination, DiskSource, ErrorKind, Kind, Operation, Runner, Subject};
use model::backup::Repository;
use model::{DiskTemplate, RunId, State};
use parking_lot::Mutex;
use protocol::Failure;
use protocol::agent::{BackupProgress, BackupTask, CaptureSource, DiskRef, NewBackup, TaskOwner, killed};
use tokio::sync::watch;

use super::{Access, labels};
use crate::agent::disks::Exporting;
use crate::library::has_ended;
use crate::{Agent, Member};

/// How long an RPC waits for its task to end before it returns the progress.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

type Status = Result<BackupProgress, Failure>;

/// The tasks whose owners have not ended.
#[derive(Default)]
pub(crate) struct Tasks(Mutex<Vec<(TaskOwner, watch::Receiver<Status>)>>);

impl Member {
    /// See [`protocol::agent::Call::RunBackupTask`].
    pub(crate) async fn poll_backup_task(&self, owner: TaskOwner, repository: &Repository, work: BackupTask) -> Status {
        let mut status = self.start_backup_task(owner, self.access(repository)?, work);
        let is_final = |status: &Status| !matches!(status, Ok(BackupProgress::Running { .. }));
        // Whichever way the wait ends, the status says the rest.
        let _ = tokio::time::timeout(POLL_TIMEOUT, status.wait_for(is_final)).await;
        status.borrow().clone()
    }

    /// Starts a task, unless that was done.
    fn start_backup_task(&self, owner: TaskOwner, access: Access, work: BackupTask) -> watch::Receiver<Status> {
        let mut tasks = self.agent.backup_tasks.0.lock();
        // A task without a sender has outlived its owner, or panicked.
        tasks.retain(|(_, status)| status.has_changed().is_ok());
        if let Some((_, status)) = tasks.iter().find(|it| it.0 == owner) {
            return status.clone();
        }
        let (sender, status) =
            watch::channel(Ok(BackupProgress::Running { stage: "opening".into(), done: 0, total: None }));
        tasks.push((owner, status.clone()));
        let (task, mut views) = (Task { agent: Arc::clone(&self.agent), access, status: sender }, self.log.watch());
        tokio::spawn(async move {
            let is_killed = |state: &State| state.jobs.get(&owner.job).is_some_and(|job| job.cancel);
            let cancelled =
                async { drop(views.wait_for(|it| is_killed(&it.state) || has_ended(&it.state, owner)).await) };
            let outcome = tokio::select! {
                biased;
                () = cancelled => Err(killed(owner.job)),
                outcome = task.execute(work) => outcome,
            };
            task.status.send_modify(|status| *status = outcome);
            let _ = views.wait_for(|view| has_ended(&view.state, owner)).await;
        });
        status
    }
}

/// A running task.
struct Task {
    agent: Arc<Agent>,
    access: Access,
    status: watch::Sender<Status>,
}

impl Task {
    async fn execute(&self, work: BackupTask) -> Status {
        let failed = |error: backup::Error| self.access.failure(&error);
        match work {
            BackupTask::Store(new) => {
                let report = self.follow(backup_of(*new)).await.map_err(failed)?;
                let backup =
                    labels::entry(report.backup).ok_or_else(|| Failure::failed("the new backup is malformed"))?;
                let bytes_read = report.disks.iter().map(|disk| disk.bytes_read).sum();
                let full_reads = report.disks.into_iter().filter_map(|it| Some((it.name, it.full_read?))).collect();
                Ok(BackupProgress::Stored { backup, bytes_read, bytes_stored: report.bytes_stored, full_reads })
            }
            BackupTask::Restore { backup, disks: wanted, run } => {
                let mut disks = Vec::new();
                for (name, disk) in wanted {
                    disks.push(self.destination(name, &disk, run).await?);
                }
                self.follow(backup::Restore { backup, disks }).await.map(|_| BackupProgress::Restored).map_err(failed)
            }
            BackupTask::Verify { backups, read_data } => {
                let report = self.follow(backup::Verify { backups, read_data }).await.map_err(failed)?;
                let damaged = report.damaged.into_iter().map(|it| (it.backup, it.problem)).collect();
                Ok(BackupProgress::Verified { backups: report.backups, bytes_read: report.bytes_read, damaged })
            }
            BackupTask::Prune => match self.follow(backup::Prune {}).await {
                Ok(report) => Ok(BackupProgress::Pruned { bytes_freed: report.bytes_freed }),
                Err(error) if error.kind == ErrorKind::Busy => Ok(BackupProgress::Busy),
                Err(error) => Err(failed(error)),
            },
        }
    }

    /// Runs an operation, and publishes its progress.
    async fn follow<O: Operation>(&self, operation: O) -> Result<O::Output, backup::Error> {
        let mut worker = Runner::current_exe().start(&self.access.target, operation)?;
        let mut progress = worker.progress();
        loop {
            tokio::select! {
                outcome = worker.wait() => return outcome,
                Ok(()) = progress.changed() => {
                    let now = progress.borrow_and_update();
                    let (stage, done, total) = (now.phase.to_string(), now.done, Some(now.total).filter(|it| *it > 0));
                    self.status.send_modify(|status| *status = Ok(BackupProgress::Running { stage, done, total }));
                }
            }
        }
    }

    async fn destination(&self, name: String, disk: &DiskRef, run: Option<RunId>) -> Result<DiskDestination, Failure> {
        let source = match run {
            Some(run) => self.agent.source(disk, run, Exporting::Serving).await?,
            None => {
                return self
                    .agent
                    .expose_as_file(disk, None)
                    .await
                    .map(|path| destination(name, disk, Disk::File(path)));
            }
        };
        let place = match source {
            hypervisor::DiskSource::File { path, .. } => Disk::File(path),
            hypervisor::DiskSource::Nbd { socket, export, .. } => Disk::Nbd { socket, export },
        };
        Ok(destination(name, disk, place))
    }
}

fn destination(name: String, disk: &DiskRef, place: Disk) -> DiskDestination {
    // A new logical volume has whatever its extents held before, unless it is a replica.
    DiskDestination { name, disk: place, is_zeroed: disk.template != DiskTemplate::Plain }
}

fn backup_of(new: NewBackup) -> backup::Backup {
    let labels = labels::of(&new);
    let source = |(name, size_mib, source): (String, u64, CaptureSource)| {
        let (disk, bitmap) = match source {
            CaptureSource::Nbd { socket, export, bitmap } => (Disk::Nbd { socket: socket.into(), export }, bitmap),
            CaptureSource::File { path } => (Disk::File(path.into()), None),
        };
        let changes = new.parent.clone().zip(bitmap);
        let changes = changes.map(|((parent, since), bitmap)| Changes { parent, since: since.to_string(), bitmap });
        DiskSource { name, disk, size: Some(size_mib << 20), checkpoint: Some(new.capture.to_string()), changes }
    };
    backup::Backup {
        subject: Subject { kind: Kind::Instance, name: new.instance, id: new.instance_id.to_string() },
        time: new.time.seconds(),
        labels,
        config: new.manifest.0,
        disks: new.disks.into_iter().map(source).collect(),
    }
}
