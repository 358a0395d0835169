//! `gnt-job cancel --kill` on a node: long work for a job is aborted as soon as the replicated state says that the job is to end.
//! The master sends no call for that, so none can be lost or overtaken.

use std::sync::Arc;

use model::JobId;
use protocol::Failure;
use protocol::agent::{Call, FenceAction, HookPhase, Reply};

use super::Member;

/// Whether a call may take long and can be dropped at any point. None of these is used to undo what a killed job had begun.
fn is_abortable(call: &Call) -> bool {
    matches!(
        call,
        Call::CopyDisk { .. }
            | Call::DigestDisk(_)
            | Call::InstallSystem { .. }
            | Call::RunHooks { phase: HookPhase::Pre, .. }
            | Call::RunCommand { .. }
            | Call::RunRestricted { .. }
            | Call::OutOfBand { .. }
            | Call::Fence { .. }
            | Call::Hotplug { .. }
            | Call::Delay { .. }
            | Call::Stop { timeout: 1.., .. }
    )
}

/// A program that is killed between off and on would leave the machine off.
fn is_power_cycle(call: &Call) -> bool {
    match call {
        Call::Fence { action, .. } => *action == FenceAction::PowerCycle,
        Call::OutOfBand { command, .. } => command == "power-cycle",
        _ => false,
    }
}

impl Member {
    /// Carries out a call, unless its job is killed first.
    pub async fn carry_out_for(&self, job: Option<u64>, call: Call) -> Result<Reply, Failure> {
        let Some(job) = job.map(JobId).filter(|_| is_abortable(&call)) else {
            return self.carry_out(call).await;
        };
        let mut work = Box::pin(async {
            if !is_power_cycle(&call) {
                return self.carry_out(call.clone()).await;
            }
            // Only the wait for it is aborted.
            let (agent, call) = (Arc::clone(&self.agent), call.clone());
            let cycle = tokio::spawn(async move { agent.carry_out(call).await });
            cycle.await.unwrap_or_else(|error| Err(Failure::failed(error.to_string())))
        });
        let killed = async {
            self.killed(job).await;
            // The change is committed, and a guest that cooperates should get it.
            if matches!(call, Call::Hotplug { .. }) {
                tokio::time::sleep(protocol::agent::KILL_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            () = killed => {}
            outcome = &mut work => return outcome,
        }
        // Only the wait for the guest is aborted. Once that is gone, its disks have to be released.
        if let Call::Stop { run, .. } = &call
            && !self.agent.runs().await.contains(run)
        {
            return work.await;
        }
        drop(work);
        tracing::info!(%job, call = call.name(), "aborted: its job was killed");
        if let Call::InstallSystem { spec, .. } = &call
            && let Err(error) = os_install::wait_until_idle(&self.agent.script_lock(spec.id)).await
        {
            tracing::warn!(instance = spec.name, error = crate::chain(&error), "a killed OS script has not exited");
        }
        // The slot that it was at stays noted as unsure, as after a timeout. An interface before that one needs its route.
        if let Call::Hotplug { spec, run, .. } = &call
            && let Err(failure) = self.agent.route(spec, *run).await
        {
            tracing::warn!(instance = spec.name, %failure, "its routes could not be set");
        }
        Err(protocol::agent::killed(job))
    }

    async fn killed(&self, job: JobId) {
        let mut views = self.log.watch();
        let is_closed = views.wait_for(|view| view.state.jobs.get(&job).is_some_and(|job| job.cancel)).await.is_err();
        if is_closed {
            std::future::pending::<()>().await;
        }
    }
}
