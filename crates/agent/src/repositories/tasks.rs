//! Runs the long work on repositories that jobs ask for.
//!
//! An opcode has one task of a kind on a node. The first RPC starts it, and each one returns its state, so it continues
//! across a change of master. After a restart of this daemon, the next RPC starts it again. It is cancelled when the
//! state shows that its job was killed or its opcode has ended; its result is kept until then.

use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

use backup::manifest::{Identity, Storage};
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
/// Maximum number of gaps, or of damaged packs, in a result. It has to fit into a Raft entry.
const MAX_FINDINGS: usize = 10_000;

type Key = (TaskOwner, Discriminant<BackupTask>);
type Status = Result<BackupProgress, Failure>;

/// The tasks whose owners have not ended.
#[derive(Default)]
pub(crate) struct Tasks(Mutex<Vec<(Key, watch::Receiver<Status>)>>);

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
        let key = (owner, discriminant(&work));
        let mut tasks = self.agent.backup_tasks.0.lock();
        // A task without a sender has outlived its owner, or panicked.
        tasks.retain(|(_, status)| status.has_changed().is_ok());
        if let Some((_, status)) = tasks.iter().find(|(known, _)| *known == key) {
            return status.clone();
        }
        let (sender, status) =
            watch::channel(Ok(BackupProgress::Running { stage: "opening".into(), done: 0, total: None }));
        tasks.push((key, status.clone()));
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
                let report = self.follow(backup_of(*new)?).await.map_err(failed)?;
                let backup =
                    labels::entry(report.backup).ok_or_else(|| Failure::failed("the new backup is malformed"))?;
                let bytes_read = report.disks.iter().map(|disk| disk.bytes_read).sum();
                let differing = report.disks.iter().filter(|disk| disk.bytes_differing > 0);
                let differing = differing.map(|disk| (disk.name.clone(), disk.bytes_differing)).collect();
                let full_reads = report.disks.into_iter().filter_map(|it| Some((it.name, it.full_read?))).collect();
                Ok(BackupProgress::Stored {
                    backup,
                    bytes_read,
                    bytes_stored: report.bytes_stored,
                    full_reads,
                    differing,
                })
            }
            BackupTask::Restore { backup, disks: wanted, run, allow_gaps } => {
                let mut disks = Vec::new();
                for (name, disk) in wanted {
                    disks.push(self.destination(name, &disk, run).await?);
                }
                match self.follow(backup::Restore { backup, disks, allow_gaps }).await {
                    Ok(report) if allow_gaps => Ok(restored_with(report.gaps)),
                    Ok(_) => Ok(BackupProgress::Restored),
                    Err(mut error) if error.kind == ErrorKind::Damaged && !allow_gaps => {
                        error.message.push_str("; 'cardume backup restore --allow-gaps' restores what can be read");
                        Err(failed(error))
                    }
                    Err(error) => Err(failed(error)),
                }
            }
            BackupTask::Verify { backups, read_data, part } => {
                self.follow(backup::Verify { backups, read_data, part }).await.map(verified).map_err(failed)
            }
            BackupTask::Repair => match self.follow(backup::Repair {}).await {
                Err(error) if error.kind == ErrorKind::Busy => Ok(BackupProgress::Busy),
                outcome => outcome.map(verified).map_err(failed),
            },
            BackupTask::Prune => match self.follow(backup::Prune {}).await {
                Ok(backup::PruneReport { bytes_freed, mut replaced }) => {
                    replaced.truncate(MAX_FINDINGS);
                    Ok(BackupProgress::Pruned { bytes_freed, replaced })
                }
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

fn verified(report: backup::VerifyReport) -> BackupProgress {
    let backup::VerifyReport { backups, bytes_read, damaged, mut packs } = report;
    packs.truncate(MAX_FINDINGS);
    let damaged = damaged.into_iter().map(|damage| (damage.backup, damage.problem)).collect();
    BackupProgress::Verified { backups, bytes_read, damaged, packs }
}

fn restored_with(mut gaps: Vec<backup::Gap>) -> BackupProgress {
    let (count, bytes_lost) = (gaps.len() as u64, gaps.iter().map(|gap| gap.length).sum());
    gaps.truncate(MAX_FINDINGS);
    BackupProgress::RestoredWithGaps { gaps, count, bytes_lost }
}

fn destination(name: String, disk: &DiskRef, place: Disk) -> DiskDestination {
    // A new logical volume has whatever its extents held before, unless it is a replica.
    DiskDestination { name, disk: place, is_zeroed: disk.template != DiskTemplate::Plain }
}

fn backup_of(new: NewBackup) -> Result<backup::Backup, Failure> {
    let labels = labels::of(&new);
    // The manifest names the disks whichever version the master has.
    let storage = Storage::parse(new.manifest.0.as_bytes()).filter(|storage| storage.disks.len() == new.disks.len());
    let storage = storage.ok_or_else(|| Failure::failed("the backup's configuration does not list its disks"))?;
    let baseline = new.baseline.or(new.parent);
    let source = |((name, size_mib, source), Identity { id }): ((String, u64, CaptureSource), Identity)| {
        // Version 0.8.0 compares this with the capture alone, so it never builds on such a backup.
        let checkpoint = |capture: model::Uuid| format!("{capture}/{id}");
        let (disk, bitmap) = match source {
            CaptureSource::Nbd { socket, export, bitmap } => (Disk::Nbd { socket: socket.into(), export }, bitmap),
            CaptureSource::File { path } => (Disk::File(path.into()), None),
        };
        let changes = baseline.clone().zip(bitmap);
        let changes = changes.map(|((parent, since), bitmap)| Changes { parent, since: checkpoint(since), bitmap });
        DiskSource { name, disk, size: Some(size_mib << 20), checkpoint: Some(checkpoint(new.capture)), changes }
    };
    Ok(backup::Backup {
        subject: Subject { kind: Kind::Instance, name: new.instance, id: new.instance_id.to_string() },
        time: new.time.seconds(),
        labels,
        config: new.manifest.0,
        disks: new.disks.into_iter().zip(storage.disks).map(source).collect(),
        compare: new.compare,
        read_back: new.read_back,
    })
}
