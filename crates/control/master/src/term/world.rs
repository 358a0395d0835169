//! The master term's interface to the job runner and the failover controller.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use agent::now;
use async_trait::async_trait;
use consensus::NodeInfo;
use ha_controller::{Master, Votes};
use jobs::World;
use model::{Applied, Command, Generation, JobId, NodeId, Secret, State, Timestamp, Uuid};
use protocol::Failure;
use protocol::agent::{Call, Problem, Reply};
use rpc::JoinToken;
use tokio::time::Instant;

use super::{MEMBERSHIP_TIMEOUT, MasterTerm};

/// Delay before a node that has joined is called again.
const JOIN_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns a command's name for fault points.
fn command_name(command: &Command) -> &'static str {
    match command {
        Command::Prepare { .. } => "prepare",
        Command::Handover { .. } => "handover",
        Command::Cancel { .. } => "cancel",
        Command::Own { .. } => "own",
        Command::Disown { .. } => "disown",
        Command::RecordJob { .. } => "record",
        Command::NodeDead { .. } => "takeover",
        _ => "other",
    }
}

#[async_trait]
impl World for MasterTerm {
    fn state(&self) -> Arc<State> {
        self.member.state()
    }

    async fn changed(&self, seen: &Arc<State>) -> Arc<State> {
        let mut views = self.log().watch();
        loop {
            let state = Arc::clone(&views.borrow_and_update().state);
            if !Arc::ptr_eq(&state, seen) {
                return state;
            }
            drop(state);
            if views.changed().await.is_err() {
                // The Raft log is closed: the state will not change again, and the master term is about to be dropped.
                std::future::pending::<()>().await;
            }
        }
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Applied>, jobs::ProposeError> {
        let dir = self.member.config.fault_points.as_ref();
        let name = commands.first().map_or("nothing", command_name);
        agent::fault::point(dir, || format!("master.{name}.before")).await;
        let outcome = self.propose_now(commands).await;
        agent::fault::point(dir, || format!("master.{name}.after")).await;
        outcome
    }

    async fn call(
        &self,
        node: NodeId,
        call: Call,
        job: Option<JobId>,
        deadline: Duration,
    ) -> Result<Reply, jobs::CallError> {
        let dir = self.member.config.fault_points.as_ref();
        let name = call.name();
        agent::fault::point(dir, || format!("master.{name}.before")).await;
        let outcome = match self.member.address_of(node) {
            Some(address) => self.agent.ask(&self.member, node, address, self.envelope(call, job), deadline).await,
            None => Err(jobs::CallError::Unreachable("it is no longer in the cluster".into())),
        };
        agent::fault::point(dir, || format!("master.{name}.after")).await;
        outcome
    }

    async fn enrol(&self, node: NodeId) -> Result<(), String> {
        let Some(address) = self.member.address_of(node) else {
            return Err("it is not in the cluster".into());
        };
        let info = NodeInfo { address: address.to_string() };
        // The node needs the keys before it can become a voter that the cluster depends on. It opens its port shortly
        // after joining, hence the retries.
        let deadline = Instant::now() + MEMBERSHIP_TIMEOUT;
        while let Err(why) = self.send_keys(node).await {
            if Instant::now() >= deadline {
                return Err(why);
            }
            tokio::time::sleep(JOIN_RETRY_DELAY).await;
        }
        self.log().add_learner(node, info, MEMBERSHIP_TIMEOUT).await.map_err(|error| crate::chain(&error))
    }

    async fn expel(&self, node: NodeId, address: Ipv4Addr) -> Result<Option<String>, String> {
        let mut statuses = self.log().watch_status();
        // `watch_members` removes the node, because the state no longer has it.
        let gone = statuses.wait_for(|status| !status.members.contains_key(&node));
        match tokio::time::timeout(MEMBERSHIP_TIMEOUT, gone).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return Err("the Raft log was closed".into()),
            Err(_) => return Err(format!("it is still a member after {} s", MEMBERSHIP_TIMEOUT.as_secs())),
        }
        let address = SocketAddr::from((address, self.member.config.node_port));
        match self
            .agent
            .ask(&self.member, node, address, self.envelope(Call::Leave, None), Duration::from_secs(5))
            .await
        {
            Ok(_) => Ok(None),
            Err(jobs::CallError::Failed(failure)) => Ok(Some(failure.text)),
            Err(jobs::CallError::Unreachable(why)) => Ok(Some(why)),
            Err(jobs::CallError::Deposed) => Ok(Some("it follows another master".into())),
        }
    }

    async fn resolve(&self, name: &str) -> Result<Ipv4Addr, String> {
        agent::host_names::resolve(name).await
    }

    fn applied_index(&self) -> u64 {
        self.log().watch_configuration().borrow().index
    }

    async fn await_marks(&self) {
        self.unread_marks.wait().await;
    }

    fn quorum(&self) -> jobs::Quorum {
        let unleased =
            self.member.state().nodes.keys().copied().filter(|id| !self.lease_server.has_lease(*id)).collect();
        jobs::Quorum { voters: self.log().status().voters.iter().copied().collect(), unleased }
    }

    async fn measure_voters(&self, also: Option<NodeId>) -> jobs::Latencies {
        self.latencies(also).await
    }

    fn conflicts(&self) -> Vec<String> {
        self.member.conflicts()
    }

    async fn check_members(&self) -> Vec<Problem> {
        // If the checkpoint can't be committed, neither can the job's next log line: the next master repeats this.
        let Ok((index, reports)) = self.compare_states().await else { return Vec::new() };
        let (state, voters) = (self.member.state(), self.log().status().configurations);
        crate::upgrade::status::problems(&state, &voters, index, &reports)
    }

    async fn check_secrets(&self) -> Vec<Problem> {
        self.secret_findings().await
    }

    async fn probe_nodes(&self) -> Vec<NodeId> {
        self.probe_servers().await
    }

    fn record_verify_hooks(&self, node: NodeId, have_failed: bool) {
        self.inspections.record_hooks(node, have_failed);
    }

    fn inspect_soon(&self) {
        self.inspections.request();
    }

    async fn problems(&self) -> Vec<model::health::Problem> {
        self.assess_for_job().await.problems
    }

    async fn survey(&self) -> (Vec<model::health::Problem>, Vec<Problem>) {
        self.failover().refresh_capacity(&self.member.state(), 2 * crate::health::NODE_QUERY_TIMEOUT).await;
        let report = self.assess_for_job().await;
        (report.problems, report.findings)
    }

    fn without_uplink(&self) -> std::collections::BTreeSet<NodeId> {
        self.without_uplink.lock().clone()
    }

    fn hosts(&self) -> std::collections::BTreeMap<NodeId, placement::Host> {
        self.memory.hosts()
    }

    fn check_certificates(&self) -> Vec<String> {
        match self.member.signer.authority(&self.member.state()) {
            Ok(ca) if ca.fingerprint() == self.member.identity.ca_fingerprint() => Vec::new(),
            Ok(_) => vec![format!("the certificate of node '{}' was not issued by the cluster CA", self.member.name())],
            Err(failure) => vec![format!("the cluster's certificate authority can't be used: {}", failure.text)],
        }
    }

    fn certify(&self, node: NodeId, request: &str) -> Result<String, String> {
        let state = self.member.state();
        let (Some(cluster), Some(named)) = (&state.cluster, state.nodes.get(&node)) else {
            return Err("it is no longer in the cluster".into());
        };
        let ca = self.member.signer.authority(&state).map_err(|failure| failure.text)?;
        let hosts = agent::hosts(&named.name, named.primary_ip, named.is_witness(), cluster);
        ca.sign_csr_for(request, cluster.uuid, node.0, &hosts).map_err(|error| crate::chain(&error))
    }

    async fn order_certificate(
        &self,
        revision: Uuid,
        names: &std::collections::BTreeSet<String>,
    ) -> Result<model::certificate::Certificate, String> {
        crate::certificate::order(self, revision, names).await.map_err(|failure| failure.text)
    }

    fn encrypt(&self, text: &str) -> Result<Secret, Failure> {
        self.member.encrypt(text).map(Secret)
    }

    fn reveal(&self, secret: &Secret) -> Result<String, Failure> {
        self.member.decrypt(&secret.0)
    }

    fn reveal_alert_secret(&self, secret: &str) -> Result<String, Failure> {
        self.member.state_dir.keyring.keys().decrypt_for(agent::Readers::Servers, secret)
    }

    async fn new_key(&self) -> Result<Uuid, Failure> {
        self.make_key().await
    }

    fn new_authority(&self) -> Result<jobs::Authority, Failure> {
        let state = self.member.state();
        let name = &state.cluster.as_ref().ok_or_else(Failure::not_a_cluster)?.name;
        let ca = rpc::ClusterCa::generate(name).map_err(|error| Failure::failed(crate::chain(&error)))?;
        // Encrypt it here, because it is recorded as the result of a job step.
        let key = Secret(self.member.encrypt(&ca.to_pem())?);
        Ok(jobs::Authority { certificate: ca.cert_pem(), key, public_key: consensus::verifying_key(ca.public_key()) })
    }

    async fn reencrypt(&self) -> Result<(), Failure> {
        self.encrypt_state().await
    }

    async fn answers(&self, address: Ipv4Addr, port: u16) -> bool {
        let connect = tokio::net::TcpStream::connect((address, port));
        matches!(tokio::time::timeout(crate::ADDRESS_PROBE_TIMEOUT, connect).await, Ok(Ok(_)))
    }

    async fn is_at(&self, node: NodeId, address: Ipv4Addr) -> bool {
        let (member, timeout) = (&self.member, Duration::from_secs(3));
        let address = SocketAddr::from((address, member.config.node_port));
        // Use a new client, so that no existing connection to another address can answer instead.
        let client = rpc::Client::new(Arc::clone(&member.identity));
        let ping = self.envelope(Call::Ping, None);
        let answer: Result<serde_json::Value, _> =
            client.call_json(node.0, address, rpc::Lane::Control, agent::AGENT_PATH, &ping, timeout).await;
        answer.is_ok()
    }

    fn new_token(&self) -> Result<(String, String), String> {
        let token = JoinToken::generate(self.member.identity.ca_fingerprint()).map_err(|error| crate::chain(&error))?;
        let encrypted = self.member.encrypt(&token.to_string()).map_err(|failure| failure.text)?;
        Ok((encrypted, token.secret.digest().to_string()))
    }

    fn now(&self) -> Timestamp {
        now()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn new_uuid(&self) -> Uuid {
        Uuid::new_v4()
    }
}

#[async_trait]
impl Master for MasterTerm {
    async fn next_tick(&self, interval: Duration) {
        guard::next_tick(interval).await;
    }

    async fn next_tick_after_change(&self, state: &Arc<State>, votes: Votes, interval: Duration) {
        let mut statuses = self.log().watch_status();
        let other_votes = async { while self.votes() == votes && statuses.changed().await.is_ok() {} };
        tokio::select! {
            _ = self.changed(state) => {}
            () = other_votes => {}
        }
        guard::next_tick(interval).await;
    }

    async fn ask(&self, node: NodeId, call: Call, within: Duration) -> Result<Reply, jobs::CallError> {
        match self.member.address_of(node) {
            Some(address) => self.agent.ask(&self.member, node, address, self.envelope(call, None), within).await,
            None => Err(jobs::CallError::Unreachable("it is no longer in the cluster".into())),
        }
    }

    async fn cancel_expiry(&self, node: NodeId, generation: Generation) {
        self.lease_server.cancel_expiry(node, generation).await;
    }

    fn has_lease(&self, node: NodeId) -> bool {
        self.lease_server.has_lease(node)
    }

    fn is_awaited(&self, node: NodeId) -> bool {
        self.lease_server.is_awaited(node)
    }

    fn votes(&self) -> Votes {
        let status = self.log().status();
        Votes { count: status.voters.len(), joint: status.joint }
    }

    fn uptime(&self) -> ha_rules::Now {
        guard::boottime()
    }
}
