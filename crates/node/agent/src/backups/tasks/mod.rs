//! The long work on repositories that jobs ask for. An opcode has one [task](crate::tasks) of a kind on a node.

mod restore;

use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

use backup::manifest::{Identity, Storage};
use backup::{Changes, Disk, DiskDestination, DiskSource, ErrorKind, Kind, Operation, Subject};
use model::backup::Repository;
use model::{Level, RunId};
use protocol::Failure;
use protocol::agent::{BackupProgress, BackupTask, CaptureSource, DiskRef, NewBackup, TaskOwner};

use super::{Access, Repositories, labels};
use crate::disks::{Disks, Exporting};
use crate::member::Member;
use crate::tasks::{Reporter, Status};

/// Maximum number of gaps, or of damaged packs, in a result. It has to fit into a Raft entry.
const MAX_FINDINGS: usize = 10_000;

impl Repositories {
    /// See [`protocol::agent::Call::RunBackupTask`].
    pub(crate) async fn poll_task(
        self: &Arc<Self>,
        member: &Arc<Member>,
        owner: TaskOwner,
        repository: &Repository,
        work: BackupTask,
    ) -> Result<BackupProgress, Failure> {
        let (disks, access) = (Arc::clone(&self.disks), Access::new(member, repository)?);
        let (level, worker_member) = (member.state().level, Arc::clone(member));
        let target = target_name(&member.state(), repository);
        let repositories = Arc::clone(self);
        let task = self.tasks.start(member.log.watch(), owner, key_of(&work), move |reporter| async move {
            Task { repositories, owner, member: worker_member, disks, access, target, level, reporter }
                .execute(work)
                .await
        });
        match task.poll().await {
            Status::Running { stage, done, total } => Ok(BackupProgress::Running { stage, done, total }),
            Status::Ended(outcome) => outcome,
        }
    }
}

/// Tells the tasks of one opcode apart: their kind, and the capture or the backup that they read.
pub(super) type TaskKey = (Discriminant<BackupTask>, String);

fn key_of(work: &BackupTask) -> TaskKey {
    let subject = match work {
        BackupTask::Store(new) => new.capture.to_string(),
        // A restore fails when its run ends, and the job then continues it in another.
        BackupTask::Restore { backup, run, .. } => format!("{backup} {run:?}"),
        BackupTask::Examine(examination) => format!("{} {}", examination.disk, examination.at.0),
        BackupTask::Clear(backup) => backup.clone(),
        BackupTask::Boot(task) => task.backup.clone(),
        BackupTask::Verify { .. } | BackupTask::Prune | BackupTask::Repair => String::new(),
    };
    (discriminant(work), subject)
}

fn target_name(state: &model::State, repository: &Repository) -> Option<String> {
    state.backups.targets.iter().find(|(_, target)| target.repository == *repository).map(|(name, _)| name.clone())
}

/// A running task.
struct Task {
    repositories: Arc<Repositories>,
    owner: TaskOwner,
    disks: Arc<Disks>,
    member: Arc<Member>,
    access: Access,
    /// The name of the backup target, unless this node's state lacks it.
    target: Option<String>,
    level: Level,
    reporter: Reporter<BackupProgress>,
}

impl Task {
    async fn execute(&self, work: BackupTask) -> Result<BackupProgress, Failure> {
        let failed = |error: backup::Error| self.access.failure(&error);
        match work {
            BackupTask::Store(new) => {
                let report = match self.follow(backup_of(*new, self.level)?).await {
                    Err(error) if error.kind == ErrorKind::Released => return Ok(BackupProgress::Released),
                    outcome => outcome.map_err(failed)?,
                };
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
            BackupTask::Restore { backup, disks, run, allow_gaps, onto } => {
                let are_new = onto.is_new();
                let request = backup::Restore {
                    backup,
                    disks: Vec::new(),
                    allow_gaps,
                    onto,
                    max_outage: restore::WORKER_OUTAGE_TIMEOUT,
                };
                match self.restore(request, &disks, run).await? {
                    Ok(report) if allow_gaps => Ok(restored_with(report.gaps)),
                    Ok(_) if are_new => Ok(BackupProgress::Restored),
                    Ok(report) => Ok(BackupProgress::Updated { bytes_fetched: report.bytes_fetched }),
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
            BackupTask::Examine(examination) => {
                let marked = self.follow(backup::Examine { examination: *examination }).await.map_err(failed)?;
                Ok(BackupProgress::Examined { marked })
            }
            BackupTask::Clear(backup) => {
                self.follow(backup::Clear { backup }).await.map_err(failed)?;
                Ok(BackupProgress::Examined { marked: Vec::new() })
            }
            BackupTask::Boot(task) => {
                Box::pin(self.repositories.boot_test(&self.member, &self.access, self.owner.job, &task, &self.reporter))
                    .await
            }
            BackupTask::Repair => match self.follow(backup::Repair {}).await {
                Err(error) if error.kind == ErrorKind::Busy => Ok(BackupProgress::Busy),
                outcome => outcome.map(verified).map_err(failed),
            },
            BackupTask::Prune => match self.follow(backup::Prune {}).await {
                Ok(backup::PruneReport { bytes_freed, mut replaced, keeps_versions }) => {
                    replaced.truncate(MAX_FINDINGS);
                    let keeps_versions = keeps_versions && self.level >= Level::VERSIONED_BUCKETS;
                    Ok(BackupProgress::Pruned { bytes_freed, replaced, keeps_versions })
                }
                Err(error) if error.kind == ErrorKind::Busy => Ok(BackupProgress::Busy),
                Err(error) => Err(failed(error)),
            },
        }
    }

    /// Runs an operation, and publishes its progress.
    async fn follow<O: Operation>(&self, operation: O) -> Result<O::Output, backup::Error> {
        watch(&self.access, operation, |progress| self.publish(&progress.phase.to_string(), progress)).await
    }

    fn publish(&self, stage: &str, progress: backup::Progress) {
        self.reporter.report(stage, progress.done, Some(progress.total).filter(|total| *total > 0));
    }

    async fn destination(&self, name: String, disk: &DiskRef, run: Option<RunId>) -> Result<DiskDestination, Failure> {
        let source = match run {
            Some(run) => self.disks.source(disk, run, Exporting::Serving).await?,
            None => {
                return self
                    .disks
                    .expose_as_file(disk, None)
                    .await
                    .map(|path| destination(name, disk, Disk::File(path)));
            }
        };
        let place = match source {
            hypervisor::DiskSource::File { path, .. } => Disk::File(path),
            hypervisor::DiskSource::Rbd(_) => Disk::File(self.disks.expose_as_file(disk, run).await?),
            hypervisor::DiskSource::Nbd { socket, export, .. } => Disk::Nbd { socket, export },
        };
        Ok(destination(name, disk, place))
    }
}

/// Runs an operation, and passes its progress to `observe`.
async fn watch<O: Operation>(
    access: &Access,
    operation: O,
    mut observe: impl FnMut(backup::Progress),
) -> Result<O::Output, backup::Error> {
    let mut worker = access.runner.start(&access.target, operation)?;
    let mut progress = worker.progress();
    loop {
        tokio::select! {
            outcome = worker.wait() => return outcome,
            Ok(()) = progress.changed() => observe(*progress.borrow_and_update()),
        }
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
    DiskDestination { name, disk: place, is_zeroed: disk.template.capabilities().zeroed }
}

fn backup_of(new: NewBackup, level: Level) -> Result<backup::Backup, Failure> {
    let labels = labels::of(&new);
    let storage = Storage::parse(new.manifest.0.as_bytes()).filter(|storage| storage.disks.len() == new.disks.len());
    let storage = storage.ok_or_else(|| Failure::failed("the backup's configuration does not list its disks"))?;
    let baseline = new.baseline;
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
        release: new.release,
        is_accounted: level >= Level::BACKUP_ACCOUNTING,
    })
}
