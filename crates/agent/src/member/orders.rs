//! The master's orders, and what this node makes sure of before its agent gets one.

use std::time::Duration;

use ha_controller::runs_of;
use model::{RunId, State};
use protocol::Failure;
use protocol::agent::{Call, Reply};
use rpc::Envelope;

use super::{Member, now};
use crate::migration::Shipment;

/// How long this node waits for the entry that gives it a run.
const GIVEN: Duration = Duration::from_secs(10);
/// How long this node waits for an entry of the log that it is asked about. Whoever asks gives up before.
const CATCH_UP: Duration = Duration::from_secs(60);

impl Member {
    /// Lets an order through if nobody newer has given one, and nobody newer is known to be in office: the second is what
    /// counts after a restart of the daemon.
    pub(super) fn pass<T>(&self, order: &Envelope<T>) -> Result<(), rpc::Stale> {
        let state = self.state();
        let mut gate = self.gate.lock();
        if let Some(office) = state.office {
            // Refused where an order of somebody newer than the state has come already.
            let _ = gate.check(&state.incarnation, office.term);
        }
        gate.check(&order.inc, order.term)
    }

    pub(super) async fn carry_out(&self, call: Call) -> Result<Reply, Failure> {
        let (folder, name) = (self.config.fault_points.as_ref(), call.name());
        crate::fault::point(folder, || format!("node.{name}.before")).await;
        let outcome = self.do_now(call).await;
        crate::fault::point(folder, || format!("node.{name}.after")).await;
        outcome
    }

    async fn do_now(&self, call: Call) -> Result<Reply, Failure> {
        protocol::respond! {
            match call {
                Leave => {
                    // Durable before the answer: nobody tells this node a second time.
                    self.home.renounce().map_err(|error| Failure::failed(crate::chain(&error)))?;
                    self.tell_to_leave();
                    Ok(())
                },
                Verify(request) => {
                    Ok([self.agent.verify(&request).await?, self.certificates.problems(now())].concat())
                },
                Probe { node } => self.probe(node).await,
                RequestCertificate => self.certificates.request(&self.name()),
                TakeCertificate { certificate } => self.certificates.take(&certificate),
                Trust { authority, only } => self.certificates.trust(&authority, only),
                TakeApiCertificate { file } => self.certificates.take_api(file.as_ref()),
                CaughtUp { index } => {
                    let mut view = self.log.watch();
                    match tokio::time::timeout(CATCH_UP, view.wait_for(|view| view.index >= index)).await {
                        Ok(Ok(_)) => Ok(()),
                        Ok(Err(_)) => Err(Failure::failed("the Raft log was closed meanwhile")),
                        Err(_) => Err(Failure::failed(format!(
                            "it did not receive the newest configuration within {} s",
                            CATCH_UP.as_secs()
                        ))),
                    }
                },
                Send { hypervisor, instance, run, migration, to, to_run, mode } => {
                    let shipment = Shipment { hypervisor, instance, run, migration, to, to_run, mode };
                    self.send(shipment).await
                },
            }
            else call => {
                self.check_run(&call).await?;
                self.may_release(&call).await?;
                if let Call::Start { spec, .. } | Call::Receive { spec, .. } | Call::StandBy { spec, .. } = &call {
                    self.end_others(&spec.name).await?;
                }
                self.agent.carry_out(call).await
            }
        }
    }

    /// Succeeds if another node's daemon answers within a lease, whatever it answers.
    async fn probe(&self, node: model::NodeId) -> Result<(), Failure> {
        let address = self.address_of(node).ok_or_else(|| Failure::unknown("Node", node))?;
        let (ping, timeout) = (self.letter(Call::Ping), crate::config::address_lease(&self.state()));
        let answer: Result<Result<Reply, Failure>, _> =
            self.client.call_json(node.0, address, rpc::Lane::Control, super::AGENT_PATH, &ping, timeout).await;
        match answer {
            Ok(_) | Err(rpc::CallError::Refused { .. }) => Ok(()),
            Err(error) => Err(Failure::failed(crate::chain(&error))),
        }
    }

    /// Refuses to make what the state does not give to this node. It was committed before the order was sent, but may be over
    /// by the time when an order comes that was late.
    async fn check_run(&self, call: &Call) -> Result<(), Failure> {
        let (spec, run) = match call {
            Call::Start { spec, run, .. } | Call::Receive { spec, run, .. } | Call::StandBy { spec, run } => {
                (spec, *run)
            }
            _ => return Ok(()),
        };
        let mut views = self.log.watch();
        let waiting = tokio::time::timeout(GIVEN, views.wait_for(|view| view.state.last_run >= run.0));
        let known = matches!(waiting.await, Ok(Ok(_)));
        let state = self.state();
        let given = state.instances.get(&spec.id).is_some_and(|instance| match call {
            Call::Receive { migration, .. } => {
                let here = self.life();
                let coming = |it: model::Migration| it.id == *migration && it.run == run && here == Some(it.to);
                instance.migration.is_some_and(coming)
            }
            Call::StandBy { .. } => {
                let here = self.life();
                instance.standby.is_some_and(|it| it.run == run && here == Some(it.to))
            }
            _ => instance.run == Some(run) && instance.owner.is_some() && instance.owner == self.life(),
        });
        if known && given && !self.shutdown.refuses_guests() {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "node '{}' is not, or no longer, assigned run {run} of instance '{}'",
            self.name(),
            spec.name
        )))
    }

    /// Waits until this node can tell whether a run's disks came to their orderly end: it knows the run, and the log knows its
    /// boot. Else a node that was just restarted would say so of disks that it had served alone (protocol, 7.2).
    async fn may_release(&self, call: &Call) -> Result<(), Failure> {
        let (Call::Stop { run, release: true, .. } | Call::DetachDisks { run: Some(run), .. }) = call else {
            return Ok(());
        };
        let knows = |state: &State| {
            state.last_run >= run.0 && state.nodes.get(&self.id).is_some_and(|own| own.boot == self.config.boot)
        };
        match tokio::time::timeout(GIVEN, self.log.watch().wait_for(|view| knows(&view.state))).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Failure::failed(format!("node '{}' has not caught up with the cluster yet", self.name()))),
        }
    }

    /// Ends what is still here of an instance in runs that the state does not have any more: the copy that a migration was
    /// making when its source died.
    async fn end_others(&self, instance: &str) -> Result<(), Failure> {
        let state = self.state();
        let Some(at) = self.life() else { return Ok(()) };
        let rightful = runs_of(&state, at);
        let over = |name: &str, run: RunId| name == instance && !rightful.contains(&run);
        // What stood ready may still be in the making; the hypervisors show it afterwards.
        self.agent.end_standbys(&state, |name, run| state.last_run >= run.0 && over(name, run)).await?;
        self.agent.end_runs(&state, over).await
    }

    /// Ends what stood ready here for a takeover that did not come, or went elsewhere.
    pub(crate) async fn end_standbys(&self, state: &State) {
        let Some(at) = self.life().filter(|_| self.agent.has_standbys()) else { return };
        let rightful = runs_of(state, at);
        // A state from before it was committed says nothing of it.
        let over = |_: &str, run: RunId| state.last_run >= run.0 && !rightful.contains(&run);
        if let Err(failure) = self.agent.end_standbys(state, over).await {
            tracing::warn!(%failure, "cannot kill an unused standby VM");
        }
    }
}
