//! A node that is part of a cluster: its place in the log, its port, its agent.

#[cfg(test)]
mod frozen;
#[cfg(test)]
mod fuzz;
mod kill;
mod orders;
mod senders;
mod service;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use consensus::Log;
use ha_rules::message::Renew;
use model::{Applied, Command, Incarnation, Life, NodeId, NodeLife, Proposal, RunId, State, Timestamp};
use protocol::agent::{Call, Reply};
use protocol::wire::Request;
use protocol::{ErrorCode, Failure};
use rpc::{CallError, Client, Envelope, Fault, FaultKind, Gate, Identity, Lane, PeerIdentity};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use self::service::PeerService;
use crate::agent::Agent;
use crate::authority::{Answer, Asked};
use crate::certificates::Certificates;
use crate::clock::boottime;
use crate::config::Config;
use crate::home::Home;
use crate::leases::Voting;
use crate::office::Office;
use crate::recovery::greeting::{Greeting, Relation};
use crate::secrets::CaSigner;
use crate::upgrade::report::Reporter;

/// Paths on the port between nodes.
pub(crate) const AGENT_PATH: &str = "/agent";
const REQUEST_PATH: &str = "/request";
pub(crate) const LIFE_PATH: &str = "/life";
pub(crate) const ENDED_PATH: &str = "/ended";
const HANDOVER_PATH: &str = "/handover";
const CONSOLE_PATH: &str = "/console";
const PROPOSE_PATH: &str = "/propose";
const READ_PATH: &str = "/read";

/// How long a console may take to open.
const OPEN: Duration = Duration::from_secs(5);

/// A request that another node passes on to the master.
#[derive(Debug, Serialize, Deserialize)]
struct Forwarded {
    request: Request,
    user: String,
}

/// A node's report that it was booted.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Booted {
    pub boot: String,
    pub previous: Life,
    pub runs: Vec<RunId>,
}

/// A node in a cluster.
pub struct Member {
    pub id: NodeId,
    pub config: Arc<Config>,
    pub(crate) home: Arc<Home>,
    pub identity: Arc<Identity>,
    pub certificates: Certificates,
    pub(crate) signer: Arc<CaSigner>,
    pub log: Arc<dyn Log>,
    pub client: Client,
    pub agent: Arc<Agent>,
    /// What the master does here, while this node is in office.
    pub office: watch::Sender<Option<Arc<Office>>>,
    /// This process as a voter about leases.
    pub(crate) voting: Voting,
    pub(crate) reporter: Reporter,
    pub(crate) archive: Arc<crate::archive::Archive>,
    /// How far the shutdown of this machine is.
    pub(crate) shutdown: crate::shutdown::Progress,
    gate: Mutex<Gate>,
    /// Set when this node has to forget the cluster.
    leave: watch::Sender<bool>,
    /// Set when a member of a newer incarnation of the cluster was met.
    overtaken: watch::Sender<Option<(NodeId, Greeting)>>,
    /// Names of nodes that went apart from this one by a forced recovery of their own: an operator decides who stays.
    apart: Mutex<BTreeSet<NodeId>>,
}

impl Member {
    pub fn new(
        config: Arc<Config>,
        home: Arc<Home>,
        identity: Arc<Identity>,
        log: Arc<dyn Log>,
        client: Client,
        agent: Arc<Agent>,
    ) -> Arc<Self> {
        Arc::new(Self {
            id: NodeId(identity.node_id()),
            config,
            certificates: Certificates::new(Arc::clone(&home), Arc::clone(&identity)),
            archive: crate::archive::Archive::new(&home.job_archive_dir()),
            signer: Arc::new(CaSigner::new(Arc::clone(&home.keyring), Arc::clone(&identity))),
            home,
            identity,
            log,
            client,
            agent,
            office: watch::Sender::new(None),
            voting: Voting::new(boottime()),
            reporter: Reporter::default(),
            shutdown: Default::default(),
            gate: Mutex::default(),
            leave: watch::Sender::new(false),
            overtaken: watch::Sender::new(None),
            apart: Mutex::default(),
        })
    }

    pub fn state(&self) -> Arc<State> {
        self.log.state()
    }

    /// This node's life, if the newest one in the state is of this boot and was not declared dead.
    pub fn life(&self) -> Option<NodeLife> {
        let state = self.state();
        let of_this_boot = state.nodes.get(&self.id).is_some_and(|node| node.boot == self.config.boot);
        state.live(self.id).filter(|_| of_this_boot)
    }

    /// This node's name, as the cluster knows it.
    pub fn name(&self) -> String {
        self.state().node_name(self.id)
    }

    /// Where a node's port is.
    pub fn address_of(&self, node: NodeId) -> Option<SocketAddr> {
        let state = self.state();
        let node = state.nodes.get(&node)?;
        Some(SocketAddr::from((node.primary_ip, self.config.node_port)))
    }

    /// Resolves when this node has to forget the cluster.
    pub async fn told_to_leave(&self) {
        let mut leave = self.leave.subscribe();
        // The sender lives as long as this member.
        let _ = leave.wait_for(|leave| *leave).await;
    }

    /// Makes [`Self::told_to_leave`] resolve.
    pub fn tell_to_leave(&self) {
        self.leave.send_replace(true);
    }

    /// Resolves when a member of a newer incarnation of the cluster was met, with its greeting.
    pub async fn is_overtaken(&self) -> (NodeId, Greeting) {
        let mut overtaken = self.overtaken.subscribe();
        match overtaken.wait_for(Option::is_some).await.map(|met| met.clone()) {
            Ok(Some(met)) => met,
            // The sender lives as long as this member.
            _ => std::future::pending().await,
        }
    }

    /// Takes note of another member's greeting.
    pub fn meet(&self, peer: NodeId, theirs: Greeting) {
        match Greeting::of(self).relation(&theirs) {
            Relation::Same | Relation::Older => {}
            Relation::Newer(_) => {
                self.overtaken.send_if_modified(|met| {
                    let first = met.is_none();
                    met.get_or_insert((peer, theirs));
                    first
                });
            }
            Relation::Fork => self.stands_apart(peer),
        }
    }

    /// Notes that another node went on apart from this one, and neither yields by itself.
    pub fn stands_apart(&self, peer: NodeId) {
        let first = self.apart.lock().unwrap_or_else(PoisonError::into_inner).insert(peer);
        if first {
            let name = self.state().node_name(peer);
            tracing::error!(name, "went on apart from this node, by 'master-failover --no-voting'");
        }
    }

    /// What an operator has to decide about other nodes.
    pub fn conflicts(&self) -> Vec<String> {
        let state = self.state();
        let apart = self.apart.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let text = |node: NodeId| {
            format!(
                "node '{0}' went on apart from node '{1}', by 'master-failover --no-voting' while others lived. They refuse each other. \
                 Decide who stays; on the other one stop the daemon and move the directory 'identity' out of its state \
                 directory, then 'gnt-node remove {0}' and 'gnt-node add {0}'",
                state.node_name(node),
                self.name()
            )
        };
        apart.into_iter().filter(|node| state.nodes.contains_key(node)).map(text).collect()
    }

    /// Whether this node is about to forget the cluster.
    pub fn is_leaving(&self) -> bool {
        *self.leave.borrow() || is_destroyed(&self.state())
    }

    /// The refusal of an `init` or `join` here.
    pub fn already_in_a_cluster(&self) -> Failure {
        let state = self.state();
        let name = state.cluster.as_ref().map_or("?", |cluster| cluster.name.as_str());
        let text = match state.nodes.get(&self.id) {
            Some(node) => format!("This node is in the cluster {name} already, as '{}'", node.name),
            None => format!(
                "This node was in the cluster {name} and could not be told that it was removed; \
                 stop its daemon, move the directory 'identity' out of its state directory, start it and try again"
            ),
        };
        Failure::refused(ErrorCode::WrongState, text)
    }

    /// Whether a peer is a member now.
    pub fn admits(&self, peer: &PeerIdentity) -> bool {
        is_admitted(&self.state(), NodeId(peer.node))
    }

    /// Asks a node's agent in the name of an office; this node's own directly.
    pub async fn ask(
        &self,
        node: NodeId,
        address: SocketAddr,
        mut order: Envelope<Call>,
        within: Duration,
    ) -> Result<Reply, jobs::CallError> {
        let allowed = self.state().require(order.payload.since(), format_args!("The call '{}'", order.payload.name()));
        allowed.map_err(|rejection| jobs::CallError::Failed(rejection.into()))?;
        if let Call::Fence { fence, .. } = &mut order.payload {
            if !self.state().trusts(node) {
                return Err(jobs::CallError::Failed(Failure::failed("a witness does not run fence agents")));
            }
            for value in fence.secrets_mut() {
                *value = self.decrypt(value).map_err(jobs::CallError::Failed)?;
            }
        }
        if node == self.id {
            self.pass(&order).map_err(|_| jobs::CallError::Deposed)?;
            let carried_out = self.carry_out_for(order.job, order.payload);
            return match tokio::time::timeout(within, carried_out).await {
                Ok(outcome) => outcome.map_err(jobs::CallError::Failed),
                Err(_) => Err(jobs::CallError::Unreachable(format!("no answer within {} s", within.as_secs()))),
            };
        }
        let answer: Result<Result<Reply, Failure>, CallError> =
            self.client.call_json(node.0, address, Lane::Control, AGENT_PATH, &order, within).await;
        match answer {
            Ok(outcome) => outcome.map_err(jobs::CallError::Failed),
            Err(CallError::Refused { fault, .. }) if fault.kind == FaultKind::Stale => Err(jobs::CallError::Deposed),
            Err(error) => Err(jobs::CallError::Unreachable(crate::chain(&error))),
        }
    }

    /// What this node asks of another that is no order: with the incarnation and the office that it knows of.
    pub(crate) fn letter<T>(&self, payload: T) -> Envelope<T> {
        let state = self.state();
        let term = state.office.map_or(0, |office| office.term);
        Envelope { inc: state.incarnation, term, job: None, payload }
    }

    /// Reads a [letter](Self::letter). One of another incarnation is refused; an older term is not, because who asks may
    /// simply not have heard of the newest master yet.
    fn open_letter<T: serde::de::DeserializeOwned>(&self, body: &[u8]) -> Result<T, Fault> {
        let letter: Envelope<T> = rpc::server::from_json(body)?;
        let own = self.incarnation();
        if letter.inc != own {
            return Err(Fault::new(
                FaultKind::Stale,
                format!("the request is of incarnation {} of the cluster, this node is in {}", letter.inc.n, own.n),
            ));
        }
        Ok(letter.payload)
    }

    /// Passes a request on to the node that leads. `None`: it could not be reached, and nothing was sent.
    pub async fn forward(
        &self,
        leader: NodeId,
        request: &Request,
        user: &str,
        within: Duration,
    ) -> Option<Result<protocol::handle::Answer, Failure>> {
        let address = self.address_of(leader)?;
        let forwarded = self.letter(Forwarded { request: request.clone(), user: user.to_owned() });
        let answer: Result<Result<protocol::handle::Answer, Failure>, CallError> =
            self.client.call_json(leader.0, address, Lane::Control, REQUEST_PATH, &forwarded, within).await;
        match answer {
            Ok(outcome) => Some(outcome),
            Err(error) if error.never_sent() => None,
            Err(CallError::Refused { fault, .. }) => Some(Err(Failure::no_master(fault.message))),
            Err(error) => Some(Err(Failure::in_doubt(format!(
                "The master '{}' did not answer; whether the request was carried out is not known: {}",
                self.state().node_name(leader),
                crate::chain(&error)
            )))),
        }
    }

    /// Asks the node that leads to hand over to this one. `None`: it could not be reached, and nothing was sent.
    pub async fn ask_for_handover(&self, leader: NodeId, within: Duration) -> Option<Result<(), Failure>> {
        let address = self.address_of(leader)?;
        let answer: Result<Result<(), Failure>, CallError> =
            self.client.call_json(leader.0, address, Lane::Control, HANDOVER_PATH, &self.letter(()), within).await;
        match answer {
            Ok(outcome) => Some(outcome),
            Err(error) if error.never_sent() => None,
            Err(error) => {
                let name = self.state().node_name(leader);
                Some(Err(Failure::failed(format!("The master '{name}' did not hand over: {}", crate::chain(&error)))))
            }
        }
    }

    /// Asks the leader to propose a command of a disk's primary.
    pub(crate) async fn ask_to_propose(&self, leader: NodeId, asked: &Asked, within: Duration) -> Answer {
        let Some(address) = self.address_of(leader) else { return Answer::NotLeader };
        let answer: Result<Answer, CallError> =
            self.client.call_json(leader.0, address, Lane::Control, PROPOSE_PATH, &self.letter(asked), within).await;
        match answer {
            Ok(answer) => answer,
            Err(error) if error.never_sent() => Answer::NotLeader,
            Err(error) => {
                tracing::debug!(%leader, error = crate::chain(&error), "what became of a disk's command is not known");
                Answer::Unknown
            }
        }
    }

    /// Asks the leader up to which index the log has everything that is committed by now.
    pub(crate) async fn ask_for_read_index(&self, leader: NodeId, within: Duration) -> Option<u64> {
        let address = self.address_of(leader)?;
        let millis = within.as_millis() as u64;
        let answer: Result<Option<u64>, CallError> =
            self.client.call_json(leader.0, address, Lane::Control, READ_PATH, &self.letter(millis), within).await;
        answer.ok().flatten()
    }

    /// Opens a console on the node that runs the instance.
    pub async fn console(&self, instance: &str) -> Result<Box<dyn protocol::handle::Console>, Failure> {
        let state = self.state();
        let found = state.instance_by_name(instance).ok_or_else(|| Failure::unknown("Instance", instance))?;
        let not_running = || {
            Failure::refused(ErrorCode::WrongState, format!("Instance {instance} is not running, can't get console"))
        };
        let run = found.run.ok_or_else(not_running)?;
        if found.primary == self.id {
            return Ok(Box::new(self.agent.console(&found.hypervisor, instance, run).await?));
        }
        let address = self.address_of(found.primary).ok_or_else(not_running)?;
        let path = format!("{CONSOLE_PATH}/{instance}");
        match self.client.open_stream(found.primary.0, address, Lane::Bulk, &path, Bytes::new(), OPEN).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(CallError::Refused { fault, .. }) => Err(from_fault(fault)),
            Err(error) => Err(Failure::failed(format!(
                "Node '{}' does not answer: {}",
                state.node_name(found.primary),
                crate::chain(&error)
            ))),
        }
    }

    /// Answers a guard that asks for its node's lease.
    async fn lease(&self, peer: NodeId, renew: Renew) -> Result<ha_rules::message::Answer, Fault> {
        if renew.node != peer {
            let text = format!("node {peer} can't ask for the lease of node {}", renew.node);
            return Err(Fault::new(FaultKind::Conflict, text));
        }
        if renew.inc != self.incarnation() {
            let text = "the lease is asked for in another incarnation of the cluster";
            return Err(Fault::new(FaultKind::Stale, text));
        }
        let office = self.office.borrow().clone();
        Ok(match (office, self.log.status().leader) {
            (Some(office), _) => {
                if !office.heed_watchdog(&renew).await {
                    return Ok(ha_rules::message::Answer::NotYet);
                }
                office.desk.renew(renew).await
            }
            (None, leader) if leader == Some(self.id) => ha_rules::message::Answer::NotYet,
            (None, leader) => ha_rules::message::Answer::NotMaster(leader),
        })
    }

    /// Takes note of when this node gets a vote, for as long as the log goes on.
    pub async fn watch_vote(self: Arc<Self>) {
        let mut statuses = self.log.watch_status();
        loop {
            self.voting.look(&statuses.borrow_and_update(), boottime());
            if statuses.changed().await.is_err() {
                return;
            }
        }
    }

    /// Commits that a node was booted. On the leader.
    pub(crate) async fn give_life(&self, node: NodeId, booted: Booted) -> Result<Life, Failure> {
        let Booted { boot, previous, runs } = booted;
        let proposal = Proposal {
            incarnation: self.incarnation(),
            office: None,
            at: now(),
            commands: vec![Command::JoinNode { node, boot, previous, runs }],
        };
        match self.log.propose(proposal).await {
            Ok(committed) => match committed.applied.as_slice() {
                [Applied::Life(life)] => Ok(*life),
                _ => Err(Failure::failed("a boot was recorded, but no life given for it")),
            },
            Err(error) => Err(Failure::no_master(error.to_string())),
        }
    }

    pub fn incarnation(&self) -> Incarnation {
        self.state().incarnation
    }
}

/// Whether the cluster was destroyed. Before `init` no number was given yet.
pub fn is_destroyed(state: &State) -> bool {
    state.cluster.is_none() && state.last_node > 0
}

/// Whether the holder of that number's certificate is a member, as far as a node with this state can know. Numbers are never
/// given twice: one that was given and is not in the state was taken away. A higher one was given later than what this node has
/// of the log, and its holder may be the very master that brings the rest.
fn is_admitted(state: &State, node: NodeId) -> bool {
    state.nodes.contains_key(&node) || node.0 > state.last_node
}

/// Carries a failure through a fault and back.
pub(crate) fn to_fault(failure: Failure) -> Fault {
    let detail = serde_json::to_value(&failure).unwrap_or_default();
    Fault::new(FaultKind::Conflict, failure.text).with_detail(detail)
}

fn from_fault(fault: Fault) -> Failure {
    serde_json::from_value(fault.detail).unwrap_or_else(|_| Failure::failed(fault.message))
}

/// The time, for records.
pub fn now() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Timestamp(since.as_micros() as u64)
}

/// Names of nodes, for people.
pub fn names(state: &State, ids: &BTreeSet<NodeId>) -> BTreeSet<String> {
    ids.iter().map(|id| state.node_name(*id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_removed_is_refused_and_who_came_later_is_not() {
        let mut state = State::default();
        assert!(is_admitted(&state, NodeId(1)), "nothing is known yet");
        state.last_node = 3;
        let node = model::Node {
            name: "node01".into(),
            uuid: uuid::Uuid::nil(),
            primary_ip: [10, 0, 0, 5].into(),
            secondary_ip: [10, 0, 0, 5].into(),
            group: model::GroupId(uuid::Uuid::nil()),
            master_candidate: true,
            master_capable: true,
            vm_capable: true,
            offline: false,
            drained: false,
            powered: true,
            ndparams: Default::default(),
            ctime: Timestamp(0),
            mtime: Timestamp(0),
            serial_no: 1,
            tags: Default::default(),
            life: Life(1),
            boot: String::new(),
            dead: false,
            armed: false,
            disarmings: 0,
            off: false,
            watchdog_s: None,
            watchdog_after: Default::default(),
            fence: None,
            stopping: false,
            left: false,
            halted: false,
            maintenance: None,
        };
        state.nodes.insert(NodeId(1), node);
        assert!(is_admitted(&state, NodeId(1)));
        assert!(!is_admitted(&state, NodeId(2)), "removed");
        assert!(is_admitted(&state, NodeId(4)), "added later than what this node knows of");
    }
}
