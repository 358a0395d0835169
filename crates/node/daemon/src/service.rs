//! Dispatches the calls and streams that arrive on the node port.

use std::sync::Arc;
use std::time::Duration;

use agent::greeting::{self, Greeting};
use agent::{AGENT_PATH, KeySet, migration, report, to_fault};
use async_trait::async_trait;
use bytes::Bytes;
use guard::{LEASE_PATH, boottime};
use ha_controller::RunEnded;
use ha_rules::message::{Confirm, TermBarrier};
use master::leases::{CONFIRM_PATH, FSYNC_PATH, TERM_BARRIER_PATH, time_fsync};
use master::upgrade::{compare, finish};
use master::uplinks::{self, UPLINK_PATH};
use master::{ControlPlane, KEYS_PATH, archive};
use model::NodeId;
use protocol::agent::Call;
use rpc::{Envelope, Fault, FaultKind, PeerIdentity, Upgrade};

use crate::audit::{self, Auditor};
use crate::authority::{self, PROPOSE_PATH, READ_PATH};
use crate::console::{CONSOLE_PATH, SCREEN_PATH, open_here};
use crate::daemon::rewind;
use crate::generations::{ENDED_PATH, GENERATION_PATH, commit_generation};
use crate::requests::{Forwarded, HANDOVER_PATH, REQUEST_PATH};
use crate::transport::RAFT_PATH;

/// This node's RPC service.
pub(crate) struct PeerService(pub Arc<ControlPlane>, pub Arc<Auditor>);

/// Refuses the calls of a master of the previous release that runs below the lowest level, where this node would answer
/// them in another way than it expects (U8). A node that joins may still be replaying such levels, and is not yet listed.
fn check_level(member: &agent::Member) -> Result<(), Fault> {
    let state = member.state();
    if state.level >= model::Level::MIN || !state.nodes.contains_key(&member.id) {
        return Ok(());
    }
    let text = format!(
        "its version does not run at feature level {}; stop Cardume on the other nodes, and upgrade them too",
        state.level
    );
    Err(Fault::new(FaultKind::Unavailable, text))
}

#[async_trait]
impl rpc::Service for PeerService {
    async fn call(&self, peer: PeerIdentity, path: &str, body: Bytes) -> Result<Bytes, Fault> {
        let (control, member, agent, from) = (&self.0, &self.0.member, &self.0.agent, NodeId(peer.node));
        match path {
            // To its peers a rewound node is down: it confirms no lease, and executes nothing (B6).
            _ if member.log.is_rewound() && ![RAFT_PATH, greeting::PATH, rpc::PING_PATH].contains(&path) => {
                Err(Fault::new(FaultKind::Unavailable, rewind::explain(member)))
            }
            rewind::PATH => rpc::server::to_json(&rewind::answer(control, from, member.open_envelope(&body)?).await?),
            RAFT_PATH if !member.may_bootstrap(from) => {
                Err(Fault::new(FaultKind::Unavailable, "this node takes its first log entries from a master candidate"))
            }
            RAFT_PATH => {
                let request = rpc::server::from_json(&body)?;
                rpc::server::to_json(&member.log.handle(from, request).await)
            }
            AGENT_PATH => {
                let request: Envelope<Call> = rpc::server::from_json(&body)?;
                // Any member may probe another.
                if request.payload != Call::Ping || request.job.is_some() {
                    member.check_master_rpc(from, &request).await?;
                    check_level(member)?;
                }
                rpc::server::to_json(&agent.execute_for_job(member, request.job, request.payload).await)
            }
            KEYS_PATH => {
                let request: Envelope<KeySet> = rpc::server::from_json(&body)?;
                member.check_master_rpc(from, &request).await?;
                rpc::server::to_json(&member.store_keys(request.payload).await.map_err(to_fault)?)
            }
            master::alerts::TEST_PATH => {
                let request: Envelope<model::alert::Channel> = rpc::server::from_json(&body)?;
                member.check_master_rpc(from, &request).await?;
                rpc::server::to_json(&master::alerts::send_test(member, &request.payload).await)
            }
            master::alerts::IS_MASTER_PATH => rpc::server::to_json(&master::is_master(member)),
            REQUEST_PATH => {
                let Forwarded { request, user } = member.open_envelope(&body)?;
                let user = match member.forwarded_user(from, &request, user) {
                    Ok(user) => user,
                    Err(refusal) => return rpc::server::to_json(&Err::<(), _>(refusal)),
                };
                let control = Arc::clone(control);
                let work = async move { rpc::server::to_json(&master::as_master(&control, request, &user).await) };
                rpc::pool::REQUESTS.run(work).await
            }
            GENERATION_PATH => {
                rpc::server::to_json(&commit_generation(member, from, member.open_envelope(&body)?).await)
            }
            HANDOVER_PATH => {
                let () = member.open_envelope(&body)?;
                rpc::server::to_json(&control.hand_over(from).await)
            }
            PROPOSE_PATH => {
                let asked = member.open_envelope(&body)?;
                rpc::server::to_json(&authority::propose_for(member, from, asked).await?)
            }
            greeting::PATH => {
                member.on_greeting(from, rpc::server::from_json(&body)?);
                rpc::server::to_json(&Greeting::of(member))
            }
            LEASE_PATH => rpc::server::to_json(&control.lease(from, rpc::server::from_json(&body)?).await?),
            CONFIRM_PATH => {
                let asked: Confirm = rpc::server::from_json(&body)?;
                let (own, status) = (member.incarnation(), member.log.status());
                let is_confirmed = control.voting.confirm(own, &status, &asked, boottime());
                if is_confirmed && status.leader == Some(from) {
                    member.log.record_round();
                }
                rpc::server::to_json(&is_confirmed)
            }
            TERM_BARRIER_PATH => {
                let asked: TermBarrier = rpc::server::from_json(&body)?;
                let (own, status) = (member.incarnation(), member.log.status());
                rpc::server::to_json(&control.voting.term_barrier(own, &status, &asked, boottime()))
            }
            master::health::PATH => {
                let () = member.open_envelope(&body)?;
                rpc::server::to_json(&master::health::own_facts(member, agent, &control.health).await)
            }
            master::health::PROBE_PATH => {
                member.check_server(from)?;
                let () = member.open_envelope(&body)?;
                master::health::probe_now(member, agent, &control.health).await;
                rpc::server::to_json(&())
            }
            master::health::AWAIT_PATH => {
                member.check_server(from)?;
                rpc::server::to_json(&master::health::await_connection(member, member.open_envelope(&body)?).await)
            }
            agent::Firewall::FLOWS_PATH => {
                member.check_server(from)?;
                rpc::server::to_json(&agent.firewall.flows(member.open_envelope(&body)?).await.map_err(to_fault)?)
            }
            agent::Firewall::UDP_FLOWS_PATH => {
                member.check_server(from)?;
                rpc::server::to_json(&agent.firewall.udp_flows(member.open_envelope(&body)?).await.map_err(to_fault)?)
            }
            agent::ft::PATH => {
                member.check_server(from)?;
                rpc::server::to_json(&agent.ft.stand_by(member, from, member.open_envelope(&body)?).await)
            }
            crate::load::PATH => {
                let name: String = member.open_envelope(&body)?;
                rpc::server::to_json(&crate::load::own_recent(member, agent, &name).await)
            }
            crate::load::GRAPHS_PATH => {
                rpc::server::to_json(&crate::load::own_part(agent, member.open_envelope(&body)?).await)
            }
            rpc::PING_PATH => rpc::server::to_json(&()),
            FSYNC_PATH => rpc::server::to_json(&time_fsync(member).await),
            UPLINK_PATH => rpc::server::to_json(&uplinks::reachable_nodes(member, member.open_envelope(&body)?).await),
            ENDED_PATH => {
                let ended: RunEnded = member.open_envelope(&body)?;
                let master_term = control.master_term.borrow().clone();
                let ack = match master_term {
                    Some(master_term) => Some(master_term.failover().on_run_ended(from, &ended).await),
                    None => None,
                };
                rpc::server::to_json(&ack)
            }
            READ_PATH => {
                let millis = member.open_envelope(&body)?;
                rpc::server::to_json(&authority::read_index(member, Duration::from_millis(millis)).await)
            }
            report::PATH => rpc::server::to_json(&report::own(member, member.open_envelope(&body)?).await),
            crate::report::PATH => {
                let () = member.open_envelope(&body)?;
                member.check_server(from)?;
                let (member, agent) = (Arc::clone(member), Arc::clone(agent));
                let work = async move { rpc::server::to_json(&crate::report::own_part(&member, &agent).await) };
                rpc::pool::REQUESTS.run(work).await
            }
            compare::STATE_PIECE_PATH => compare::supply_piece(member, member.open_envelope(&body)?).await,
            archive::PATH => rpc::server::to_json(&control.archive.find(member.open_envelope(&body)?).await),
            // Whoever may change the cluster may add to the trail and read it.
            audit::ADD_PATH => {
                member.check_console(from).map_err(to_fault)?;
                rpc::server::to_json(&self.1.add(member.open_envelope(&body)?).await)
            }
            audit::SEARCH_PATH => {
                member.check_console(from).map_err(to_fault)?;
                rpc::server::to_json(&self.1.search(member.open_envelope(&body)?).await)
            }
            audit::FETCH_PATH => {
                member.check_server(from)?;
                rpc::server::to_json(&self.1.arrivals(member.open_envelope(&body)?).await)
            }
            finish::STAMP_PATH => {
                member.check_candidate(from).await?;
                rpc::server::to_json(&finish::stamp(member, member.open_envelope(&body)?).await?)
            }
            other => Err(Fault::new(FaultKind::NotFound, format!("there is no call {other}"))),
        }
    }

    async fn stream(&self, peer: PeerIdentity, path: &str, body: Bytes, upgrade: Upgrade) -> Result<(), Fault> {
        let (member, agent, from) = (&self.0.member, &self.0.agent, NodeId(peer.node));
        match path.starts_with(CONSOLE_PATH) {
            true => member.check_console(from).map_err(to_fault)?,
            false => member.check_server(from)?,
        }
        if path == migration::PATH {
            return agent.migrations.receive_memory(member, member.open_envelope(&body)?, upgrade).await;
        }
        if path == agent::copier::PATH {
            return agent.copier.send_export(member, member.open_envelope(&body)?, upgrade).await;
        }
        if path == agent::backup_relay::PATH {
            return agent::backup_relay::serve(member, member.open_envelope(&body)?, upgrade).await;
        }
        if path == agent::image::PATH {
            return agent.library.send_image(member, member.open_envelope(&body)?, upgrade).await;
        }
        if path == migration::FRAMES_PATH {
            return agent.migrations.await_frames(member.open_envelope(&body)?, upgrade).await;
        }
        let named = |kind| Some((kind, path.strip_prefix(kind)?.strip_prefix('/')?));
        let Some((kind, instance)) = [CONSOLE_PATH, SCREEN_PATH].into_iter().find_map(named) else {
            return Err(Fault::new(FaultKind::NotFound, format!("there is no stream {path}")));
        };
        let state = member.state();
        let here = state.instance_by_name(instance).filter(|found| found.primary == member.id);
        let Some((found, run)) = here.and_then(|found| found.run.map(|run| (found, run))) else {
            return Err(Fault::new(FaultKind::Conflict, format!("Instance {instance} does not run on this node")));
        };
        let console = open_here(agent, kind, found, run).await.map_err(to_fault)?;
        let stream = match upgrade.accept().await {
            Ok(stream) => stream,
            Err(error) => {
                tracing::debug!(%error, instance, "the caller did not accept the console stream");
                return Ok(());
            }
        };
        // Copy until either side closes or fails. A guest never closes, so the caller's end of file must suffice.
        let (mut from_caller, mut to_caller) = tokio::io::split(stream);
        let (mut from_guest, mut to_guest) = tokio::io::split(console);
        tokio::select! {
            _ = tokio::io::copy(&mut from_caller, &mut to_guest) => {}
            _ = tokio::io::copy(&mut from_guest, &mut to_caller) => {}
        }
        Ok(())
    }
}
