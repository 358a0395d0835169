//! Snapshots of RBD images (X7).
//!
//! Ceph takes each image's snapshot at an instant of its own, so a guest with several disks is paused meanwhile.

use std::time::Duration;

use hypervisor::LiveState;
use model::params::GuestFreeze;
use model::{RunId, SnapshotId};
use protocol::Failure;
use protocol::agent::Freezing;

use super::Captures;
use crate::hypervisors::run_name;
use crate::to_failure;

/// Timeout for the snapshots, and so for the pause. After 30 s, `rbd` would take the lock from a QEMU that is stopped.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(15);
const RESUME_RETRY_INTERVAL: Duration = Duration::from_secs(2);

impl Captures {
    /// The caller holds the run's lock.
    pub(super) async fn snapshot_images(
        &self,
        id: SnapshotId,
        run: RunId,
        freeze: GuestFreeze,
    ) -> Result<Freezing, Failure> {
        let ceph = self.disks.ceph();
        let (state, own) = ceph.confirm_access().await?;
        self.rbd_snapshots.lock().retain(|other, _| ceph.state().snapshots.contains_key(other));
        if let Some(freezing) = self.rbd_snapshots.lock().get(&id) {
            return Ok(freezing.clone());
        }
        let instance = state.snapshots.get(&id).and_then(|snapshot| state.instances.get(&snapshot.instance));
        let instance = instance.filter(|instance| (instance.owner, instance.run) == (Some(own), Some(run)));
        let instance = instance.ok_or_else(|| Failure::failed("the instance has stopped or moved meanwhile"))?;
        let images = instance.disks.iter().map(|disk| ceph.image(disk)).collect::<Result<Vec<_>, _>>()?;
        // No guest is frozen or paused for a Ceph that is away.
        futures::future::try_join_all(Vec::from_iter(images.iter().map(|image| image.size()))).await?;
        let live = self.hypervisors.live_state(&instance.hypervisor, run).await?;
        let is_activated = instance.disks.iter().any(|disk| ceph.opened(disk.id, Some(run)).is_some());
        if live.is_none() && !is_activated {
            // A killed QEMU still holds the locks.
            drop(ceph.acquire(&Vec::from_iter(&instance.disks), Some(run)).await?);
        }
        // All of them to their end, because a command that is killed may keep its image's lock for 30 s.
        let commands = Vec::from_iter(images.iter().map(|image| image.create_snapshot(id, SNAPSHOT_TIMEOUT)));
        let create = async { futures::future::join_all(commands).await.into_iter().collect::<Result<(), Failure>>() };
        let at_one_instant = async {
            match live {
                _ if images.len() == 1 => create.await,
                None if is_activated => {
                    Err(Failure::failed("its disks are in use; run 'cardume instance deactivate-disks' first"))
                }
                None | Some(LiveState::Paused) => create.await,
                // A timer may wake a sleeping guest at any moment.
                Some(LiveState::Running | LiveState::Asleep) => self.while_paused(run, create).await,
                Some(_) => Err(Failure::failed("the guest is migrating, waits for a disk, or can't be examined")),
            }
        };
        let (_, freezing) = self.while_frozen(run, freeze, at_one_instant).await?;
        self.rbd_snapshots.lock().insert(id, freezing.clone());
        Ok(freezing)
    }

    async fn while_paused<T>(&self, run: RunId, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let driver = self.hypervisors.driver_of(run).await?;
        // Recorded first, so that the guest is resumed even if this daemon exits, or QEMU answers too late.
        self.pauses.write(run, run).map_err(to_failure)?;
        let outcome = match driver.pause(&run_name(run)).await {
            Ok(()) => work.await,
            Err(error) => Err(to_failure(error)),
        };
        self.end_pause(run).await;
        outcome
    }

    async fn end_pause(&self, run: RunId) {
        let Ok(driver) = self.hypervisors.driver_of(run).await else { return self.pauses.forget(run) };
        // Only its migration may resume a guest that is being sent away.
        let state = self.disks.ceph().state();
        if state.instances.values().any(|instance| instance.run == Some(run) && instance.migration.is_none()) {
            match driver.resume(&run_name(run)).await {
                Ok(()) => self.pauses.forget(run),
                Err(error) => {
                    tracing::warn!(%run, error = crate::chain(&error), "cannot resume a guest after its snapshot yet")
                }
            }
        }
    }
}

/// Resumes the guests that a snapshot has left paused. Runs while this node is a member.
pub(crate) async fn end_pauses(captures: &Captures) {
    loop {
        for run in captures.pauses.all::<RunId>() {
            let _turn = captures.run_locks.acquire(run).await;
            if captures.pauses.get::<RunId>(run).is_some() {
                captures.end_pause(run).await;
            }
        }
        guard::next_tick(RESUME_RETRY_INTERVAL).await;
    }
}
