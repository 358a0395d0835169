//! Continues a restore with a new worker, after the old one has died or has waited for the backup target in vain.
//!
//! A worker outlasts a short outage by itself, and keeps its position. Only a new one mounts a reconnected disk again
//! and has the target's current credentials, but it must first read what the disks already hold.

use std::time::{Duration, Instant};

use backup::{Disk, ErrorKind, Phase, Progress};
use model::RunId;
use model::backup::Repository;
use protocol::Failure;
use protocol::agent::DiskRef;

use super::{Access, Task, watch};

/// How long a restore waits for a target that has stopped working.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long one worker waits.
pub(super) const WORKER_OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a worker may die. One that lacks memory would do so for ever.
const MAX_RESTARTS: usize = 5;
/// Lets the daemon notice that the disk process has died.
const RESTART_DELAY: Duration = Duration::from_secs(1);

impl Task {
    /// Runs a restore to `disks`. Returns the last worker's result.
    pub(super) async fn restore(
        &self,
        mut request: backup::Restore,
        disks: &[(String, DiskRef)],
        run: Option<RunId>,
    ) -> Result<Result<backup::RestoreReport, backup::Error>, Failure> {
        let (mut restarts, mut most_done) = (0, 0);
        let (mut waited, mut waiting) = (Duration::ZERO, Phase::Outage.to_string());
        loop {
            request.disks.clear();
            for (name, disk) in disks {
                let destination = self.destination(name.clone(), disk, run).await?;
                request.disks.push(destination);
            }
            let repository = self.current_repository();
            let renewed = repository.as_ref().map(|current| Access::new(&self.member, current)).transpose()?;
            let mut outage_began = None::<Instant>;
            let observe = |progress: Progress| {
                if progress.done > most_done {
                    (most_done, waited, waiting) = (progress.done, Duration::ZERO, Phase::Outage.to_string());
                }
                if progress.phase == Phase::Outage {
                    outage_began.get_or_insert_with(Instant::now);
                    self.publish(&waiting, progress);
                } else {
                    waited += outage_began.take().map_or(Duration::ZERO, |began| began.elapsed());
                    self.publish(&progress.phase.to_string(), progress);
                }
            };
            let error = match watch(renewed.as_ref().unwrap_or(&self.access), request.clone(), observe).await {
                Err(error) => error,
                Ok(report) => return Ok(Ok(report)),
            };

            let is_served = request.disks.iter().any(|destination| matches!(destination.disk, Disk::Nbd { .. }));
            let has_died = error.kind == ErrorKind::Worker || error.kind == ErrorKind::Disk && is_served;
            waited += outage_began.map_or(Duration::ZERO, |began| began.elapsed());
            // If no worker has waited, the target was unusable from the start.
            let may_wait = !waited.is_zero() && waited < OUTAGE_TIMEOUT;
            if has_died && restarts < MAX_RESTARTS {
                restarts += 1;
            } else if (error.is_outage() || error.kind == ErrorKind::Login) && may_wait {
                waiting = format!("{} ({error})", Phase::Outage);
                self.publish(&waiting, Progress::default());
                // To repeat a refused login could get this node banned.
                while error.kind == ErrorKind::Login
                    && self.current_repository() == repository
                    && waited < OUTAGE_TIMEOUT
                {
                    waited += RESTART_DELAY;
                    tokio::time::sleep(RESTART_DELAY).await;
                }
            } else {
                return Ok(Err(error));
            }
            tracing::warn!(%error, "continuing the restore");
            request.onto = backup::Onto::Unknown;
            tokio::time::sleep(RESTART_DELAY).await;
        }
    }

    fn current_repository(&self) -> Option<Repository> {
        Some(self.member.state().backups.targets.get(self.target.as_ref()?)?.repository.clone())
    }
}
