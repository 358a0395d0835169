//! Receives the master's RPCs, and validates them against the state before the agent executes them.

use std::time::Duration;

use ha_controller::runs_of;
use model::{RunId, State};
use protocol::Failure;
use protocol::agent::{Call, ImageTask, Reply};
use rpc::Envelope;

use super::{Member, now};
use crate::agent::capture::Begin;
use crate::migration::SendRequest;

/// Timeout for the Raft log entry that assigns a run to arrive.
const RUN_ENTRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for catching up to a Raft log index. The caller gives up earlier.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

impl Member {
    /// Rejects an RPC if a newer master is known from the state, or has sent one since this daemon started.
    pub(super) fn check_term<T>(&self, request: &Envelope<T>) -> Result<(), rpc::Stale> {
        let state = self.state();
        let mut gate = self.gate.lock();
        if let Some(master_term) = state.master_term {
            // Fails harmlessly if an RPC newer than the state has already arrived.
            let _ = gate.check(&state.incarnation, master_term.term);
        }
        gate.check(&request.inc, request.term)
    }

    pub(super) async fn execute(&self, call: Call) -> Result<Reply, Failure> {
        let (dir, name) = (self.config.fault_points.as_ref(), call.name());
        crate::fault::point(dir, || format!("node.{name}.before")).await;
        let outcome = self.dispatch(call).await;
        crate::fault::point(dir, || format!("node.{name}.after")).await;
        outcome
    }

    async fn dispatch(&self, call: Call) -> Result<Reply, Failure> {
        protocol::respond! {
            match call {
                Leave => {
                    // Durable before the response, because the RPC is not repeated.
                    self.state_dir.mark_removed().map_err(|error| Failure::failed(crate::chain(&error)))?;
                    self.request_leave();
                    Ok(())
                },
                Verify(request) => {
                    let images = self.missing_images().await?;
                    Ok([self.agent.verify(&request).await?, self.certificates.problems(now()), images].concat())
                },
                InspectImage { owner, source } => self.poll_image_task(owner, ImageTask::Open(source)).await,
                RunImageTask { owner, task } => self.poll_image_task(owner, *task).await,
                Images => self.held_images().await,
                OpenRepository { repository, create } => self.init_repository(&repository, create).await,
                ListBackups { repository, damage_of } => self.list_backups(&repository, damage_of).await,
                ReadBackupManifest { repository, backup } => self.read_backup_manifest(&repository, backup).await,
                ForgetBackups { repository, expiry } => self.forget_backups(&repository, expiry).await,
                RunBackupTask { owner, repository, task } => self.poll_backup_task(owner, &repository, task).await,
                MountBackup { repository, backup } => self.mount_backup(&repository, backup).await,
                AttachBackup { repository, backup, disks, run } => self.attach_backup(&repository, backup, &disks, run).await,
                Probe { node } => self.probe(node).await,
                CheckNetwork { feature } => crate::networks::check(self, feature).await,
                CutSnapshot { snapshot, disks, run, freeze } => self.agent.cut_snapshot(snapshot, disks, run, freeze).await,
                BeginCapture { id, owner, disks, run, store_dir, freeze } => {
                    self.agent.begin_capture(Begin { id, owner, disks, run, store_dir, freeze }).await
                },
                RequestCertificate => self.certificates.request(&self.name()),
                InstallCertificate { certificate } => self.certificates.install_signed(&certificate),
                Trust { authority, only } => self.certificates.trust(&authority, only),
                InstallApiCertificate { file } => self.certificates.set_api_certificate(file.as_ref()),
                CaughtUp { index } => {
                    let mut view = self.log.watch();
                    match tokio::time::timeout(CATCH_UP_TIMEOUT, view.wait_for(|view| view.index >= index)).await {
                        Ok(Ok(_)) => Ok(()),
                        Ok(Err(_)) => Err(Failure::failed("the Raft log was closed meanwhile")),
                        Err(_) => Err(Failure::failed(format!(
                            "it did not receive the newest configuration within {} s",
                            CATCH_UP_TIMEOUT.as_secs()
                        ))),
                    }
                },
                Send { hypervisor, instance, run, migration, to, to_run, mode } => {
                    let send_request = SendRequest { hypervisor, instance, run, migration, to, to_run, mode };
                    self.send(send_request).await
                },
            }
            else call => {
                self.check_run(&call).await?;
                self.may_release(&call).await?;
                if let Call::Start { spec, .. } | Call::Receive { spec, .. } | Call::StandBy { spec, .. } = &call {
                    self.kill_stale_runs(&spec.name).await?;
                }
                self.agent.execute(call).await
            }
        }
    }

    /// Succeeds if another node's daemon gives any response within one lease duration.
    async fn probe(&self, node: model::NodeId) -> Result<(), Failure> {
        let address = self.address_of(node).ok_or_else(|| Failure::unknown("Node", node))?;
        let (ping, timeout) = (self.envelope(Call::Ping), crate::config::master_ip_lease(&self.state()));
        let answer: Result<Result<Reply, Failure>, _> =
            self.client.call_json(node.0, address, rpc::Lane::Control, super::AGENT_PATH, &ping, timeout).await;
        match answer {
            Ok(_) | Err(rpc::CallError::Refused { .. }) => Ok(()),
            Err(error) => Err(Failure::failed(crate::chain(&error))),
        }
    }

    /// Refuses to create a VM for a run that the state does not assign to this node. The run was committed before the
    /// RPC was sent, but may have ended by the time a late RPC arrives.
    async fn check_run(&self, call: &Call) -> Result<(), Failure> {
        let (Call::Start { spec, run, .. } | Call::Receive { spec, run, .. } | Call::StandBy { spec, run }) = call
        else {
            return Ok(());
        };
        let run = *run;
        let mut views = self.log.watch();
        let waiting = tokio::time::timeout(RUN_ENTRY_TIMEOUT, views.wait_for(|view| view.state.last_run >= run.0));
        let known = matches!(waiting.await, Ok(Ok(_)));
        let state = self.state();
        let given = state.instances.get(&spec.id).is_some_and(|instance| match call {
            Call::Receive { migration, .. } => {
                let here = self.generation();
                let coming = |it: model::Migration| it.id == *migration && it.run == run && here == Some(it.to);
                instance.migration.is_some_and(coming)
            }
            Call::StandBy { .. } => {
                let here = self.generation();
                instance.standby.is_some_and(|it| it.run == run && here == Some(it.to))
            }
            _ => instance.run == Some(run) && instance.owner.is_some() && instance.owner == self.generation(),
        });
        if known && given && !self.shutdown.refuses_guests() {
            return Ok(());
        }
        let (node, instance) = (self.name(), &spec.name);
        Err(Failure::failed(format!("node '{node}' is not, or no longer, assigned run {run} of instance '{instance}'")))
    }

    /// Waits until this node can tell whether a run's disks were released cleanly: it must know the run, and the state
    /// its boot. Otherwise a freshly restarted node could claim that for disks it had served alone (protocol, 7.2).
    async fn may_release(&self, call: &Call) -> Result<(), Failure> {
        let (Call::Stop { run, release: true, .. } | Call::DetachDisks { run: Some(run), .. }) = call else {
            return Ok(());
        };
        let knows = |state: &State| {
            state.last_run >= run.0 && state.nodes.get(&self.id).is_some_and(|own| own.boot == self.config.boot)
        };
        match tokio::time::timeout(RUN_ENTRY_TIMEOUT, self.log.watch().wait_for(|view| knows(&view.state))).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Failure::failed(format!("node '{}' has not caught up with the cluster yet", self.name()))),
        }
    }

    /// Kills an instance's local VMs whose runs have ended, such as the target of a migration whose source died.
    async fn kill_stale_runs(&self, instance: &str) -> Result<(), Failure> {
        let state = self.state();
        let Some(at) = self.generation() else { return Ok(()) };
        let owned = runs_of(&state, at);
        let over = |name: &str, run: RunId| name == instance && !owned.contains(&run);
        // A standby VM may still be starting, and not yet be listed by its hypervisor.
        self.agent.kill_standbys(&state, |name, run| state.last_run >= run.0 && over(name, run)).await?;
        self.agent.kill_runs(&state, over).await
    }

    /// Kills the standby VMs whose takeover did not happen, or went to another node.
    pub(crate) async fn kill_unused_standbys(&self, state: &State) {
        let Some(at) = self.generation().filter(|_| self.agent.has_standbys()) else { return };
        let owned = runs_of(state, at);
        // A state that predates the run says nothing about it.
        let over = |_: &str, run: RunId| state.last_run >= run.0 && !owned.contains(&run);
        if let Err(failure) = self.agent.kill_standbys(state, over).await {
            tracing::warn!(%failure, "cannot kill an unused standby VM");
        }
    }
}
