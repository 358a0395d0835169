//! The source's and the target's side of a live migration (protocol, section 10).

use std::time::Duration;

use futures::future::try_join_all;
use hypervisor::LiveState;
use model::{DiskId, RunId, State, Uuid};
use protocol::Failure;
use protocol::agent::{LiveRun, RunState, Sending};
use tokio::time::Instant;

use super::Migrations;
use super::sending::infer_progress;
use crate::hypervisors::run_name;
use crate::to_failure;

/// Timeout for all of a guest's disks to quiesce, or to serve its new run. The caller waits longer, so that it receives
/// the reason.
const DISK_HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval for polling a run whose transfer an earlier daemon started.
const SEND_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The status, in the replicated state, of a run that a migration was to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MigrationStanding {
    /// It is its instance's current run, and no migration is pending.
    Stays,
    /// The migration is still undecided.
    Undecided,
    /// A different migration is pending.
    MovesOtherwise,
    /// It is no longer any instance's run.
    Ended,
}

impl MigrationStanding {
    fn of(state: &State, run: RunId, migration: Uuid) -> Self {
        let Some(instance) = state.instances.values().find(|instance| instance.run == Some(run)) else {
            return Self::Ended;
        };
        match instance.migration {
            None => Self::Stays,
            Some(pending) if pending.id == migration => Self::Undecided,
            Some(_) => Self::MovesOtherwise,
        }
    }
}

impl Migrations {
    /// Fails if the run must not resume, for lack of a lease or of a guard that watches it.
    async fn check_may_resume(&self, hypervisor: &str, run: RunId) -> Result<(), Failure> {
        // If the VM has exited, the attempt to resume it will report that.
        let Some(running) = self.hypervisors.find_run(hypervisor, run).await? else { return Ok(()) };
        self.lease.register_with_guard(run, running.vm_id).await
    }

    /// Returns a run's standing according to everything committed so far.
    async fn standing(&self, run: RunId, migration: Uuid) -> Result<MigrationStanding, Failure> {
        let state = self.disks.replica_manager()?.barrier_state().await;
        let state = state.ok_or_else(|| {
            Failure::failed(format!("cannot tell whether run {run} should resume: the Raft log can't be reached"))
        })?;
        Ok(MigrationStanding::of(&state, run, migration))
    }

    pub(crate) async fn query_run(&self, hypervisor: &str, run: RunId) -> Result<Option<LiveRun>, Failure> {
        Ok(self.hypervisors.find_run(hypervisor, run).await?.map(|running| LiveRun {
            state: run_state(running.state),
            machine: running.machine,
            hardware: self.machines.hardware().get(run),
        }))
    }

    /// Returns the progress of a transfer, once it has ended or after `wait_ms`.
    pub(crate) async fn query_sending(
        &self,
        hypervisor: &str,
        run: RunId,
        migration: Uuid,
        wait_ms: u64,
    ) -> Result<Sending, Failure> {
        let within = Duration::from_millis(wait_ms);
        if let Some(entry) = self.sends.find(run, migration) {
            return Ok(entry.ended(within).await);
        }
        // An earlier daemon started the transfer. Its exit closed the stream, which QEMU notices soon.
        let deadline = Instant::now() + within;
        loop {
            let state = self.hypervisors.live_state(hypervisor, run).await?;
            let sending = infer_progress(state, self.guests.migration_records().read(run, migration));
            if !matches!(sending, Sending::Active { .. }) || Instant::now() >= deadline {
                return Ok(sending);
            }
            tokio::time::sleep(SEND_POLL_INTERVAL).await;
        }
    }

    pub(crate) async fn quiesce(&self, migration: Uuid, disks: &[DiskId]) -> Result<(), Failure> {
        if disks.is_empty() {
            return Ok(());
        }
        let manager = self.disks.replica_manager()?;
        let all = disks.iter().map(|disk| manager.quiesce(*disk, migration, DISK_HANDOVER_TIMEOUT));
        try_join_all(all).await.map(drop).map_err(to_failure)
    }

    /// Resumes the guest on the target, once its disks belong to this node.
    pub(crate) async fn resume_on_target(
        &self,
        hypervisor: &str,
        run: RunId,
        disks: &[DiskId],
        paused: bool,
    ) -> Result<(), Failure> {
        let begun = Instant::now();
        match self.hypervisors.live_state(hypervisor, run).await? {
            // A late RPC: the guest has since been sent on, and another migration decides its fate.
            Some(LiveState::PostMigrate) => {
                return Err(Failure::failed(format!(
                    "run {run} was sent to another node, and must not be resumed here"
                )));
            }
            // This node was restarted. With no client attached, waiting for the disks would never succeed.
            None => return Err(Failure::failed(format!("run {run} has ended: its guest's memory is lost"))),
            Some(_) => {}
        }
        if !disks.is_empty() {
            let manager = self.disks.replica_manager()?;
            let all = disks.iter().map(|disk| manager.admits(*disk, run, DISK_HANDOVER_TIMEOUT));
            try_join_all(all).await.map_err(to_failure)?;
        }
        tracing::debug!(%run, elapsed = ?begun.elapsed(), "the disks serve the guest");
        let (driver, name) = (self.hypervisors.get(hypervisor)?, run_name(run));
        self.check_may_resume(hypervisor, run).await?;
        if !paused {
            driver.resume(&name).await.map_err(to_failure)?;
        }
        tracing::debug!(%run, elapsed = ?begun.elapsed(), "the guest has resumed");
        if let Err(error) = driver.announce(&name).await {
            // Not fatal: switches also learn from the guest's own traffic.
            tracing::warn!(%run, error = crate::chain(&error), "cannot announce the guest's new location");
        }
        Ok(())
    }

    /// Resumes the guest on the source, and prevents the transfer from starting if it has not yet.
    pub(crate) async fn resume_on_source(
        &self,
        hypervisor: &str,
        run: RunId,
        migration: Uuid,
        disks: &[DiskId],
    ) -> Result<(), Failure> {
        let (driver, name) = (self.hypervisors.get(hypervisor)?, run_name(run));
        // A late RPC must not affect a newer migration. The local state may be stale too, so confirm with a barrier.
        if MigrationStanding::of(&self.disks.replica_manager()?.state(), run, migration)
            == MigrationStanding::MovesOtherwise
            && self.standing(run, migration).await? == MigrationStanding::MovesOtherwise
        {
            return Ok(());
        }
        match self.sends.cancel(driver.as_ref(), run, migration).await {
            Ok(()) | Err(hypervisor::Error::NoSuchRun { .. }) => {}
            Err(error) => return Err(to_failure(error)),
        }
        if !disks.is_empty() {
            let manager = self.disks.replica_manager()?;
            let all = disks.iter().map(|disk| manager.resume(*disk, migration));
            let resumed = try_join_all(all).await;
            // Without the guest, another RPC decides what happens to the disks.
            if self.hypervisors.live_state(hypervisor, run).await?.is_some() {
                resumed.map_err(to_failure)?;
            }
        }
        let should_resume = match self.hypervisors.live_state(hypervisor, run).await? {
            None => return Ok(()),
            Some(LiveState::PostMigrate) => {
                self.guests.migration_records().read(run, migration).is_none_or(|record| !record.paused)
            }
            Some(LiveState::Paused) => {
                self.guests.migration_records().read(run, migration).is_some_and(|record| !record.paused)
            }
            Some(_) => false,
        };
        if should_resume && self.standing(run, migration).await? == MigrationStanding::Stays {
            self.check_may_resume(hypervisor, run).await?;
            match driver.resume(&name).await {
                Ok(()) | Err(hypervisor::Error::NoSuchRun { .. }) => {}
                Err(error) => return Err(to_failure(error)),
            }
        }
        // Its traffic may already have been redirected to the target.
        if let Err(error) = driver.announce(&name).await {
            tracing::warn!(%run, error = crate::chain(&error), "cannot announce the guest's location");
        }
        Ok(())
    }
}

fn run_state(state: LiveState) -> RunState {
    match state {
        // A migration wakes the one, and fails for the other, which may be running.
        LiveState::Running | LiveState::Asleep | LiveState::Unmanaged => RunState::Running,
        LiveState::Paused | LiveState::IoError => RunState::Paused,
        LiveState::Migrating => RunState::Migrating,
        LiveState::PostMigrate => RunState::PostMigrate,
        LiveState::Incoming => RunState::Incoming,
        LiveState::Shutdown | LiveState::Crashed => RunState::Ending,
    }
}

#[cfg(test)]
mod tests {
    use model::{Generation, Migration, NodeGeneration, NodeId, RunId, Uuid};

    use super::MigrationStanding;
    use query::testing;

    #[test]
    fn a_guest_resumes_on_its_source_only_without_a_pending_migration() {
        let mut state = testing::cluster();
        let id = state.instance_by_name("vm5").unwrap().id;
        let (run, first, second) = (RunId(70), Uuid::from_u128(1), Uuid::from_u128(2));
        assert_eq!(MigrationStanding::of(&state, run, first), MigrationStanding::Ended);
        state.instances.get_mut(&id).unwrap().run = Some(run);
        assert_eq!(MigrationStanding::of(&state, run, first), MigrationStanding::Stays);
        let to = NodeGeneration { node: NodeId(2), generation: Generation(1) };
        state.instances.get_mut(&id).unwrap().migration = Some(Migration { id: second, to, run: RunId(71) });
        assert_eq!(MigrationStanding::of(&state, run, first), MigrationStanding::MovesOtherwise);
        assert_eq!(MigrationStanding::of(&state, run, second), MigrationStanding::Undecided);
    }
}
