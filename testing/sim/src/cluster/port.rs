//! The interface between the master's tasks and the simulated world, for their requests and their inputs.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::channel::oneshot::{self, Sender};
use ha_controller::{Master, Votes};
use ha_rules::Now;
use jobs::{CallError, ProposeError};
use model::{Applied, Command, Generation, JobId, NodeId, State, Timestamp, Uuid};
use parking_lot::{Mutex, MutexGuard};
use protocol::agent::{Call, Reply};

/// The error for membership operations, which the simulated operator never requests.
const FIXED_NODES_ERROR: &str = "the nodes of a simulated cluster are fixed";

/// A request to the world. If the world drops the sender, the outcome is unknown.
pub enum PortRequest {
    Propose(Vec<Command>, Sender<Result<Vec<Applied>, ProposeError>>),
    /// Sends an RPC to a node, optionally for a job, with a timeout.
    Call(NodeId, Box<Call>, Option<JobId>, Duration, Sender<Result<Reply, CallError>>),
    Sleep(Duration, Sender<()>),
    /// Cancels a lease expiry, so that the generation can be granted leases again.
    CancelExpiry(NodeId, Generation),
}

/// The data exchanged through a [`Port`].
#[derive(Default)]
pub struct PortState {
    /// The state that the master's node has applied.
    pub state: Arc<State>,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The tasks that wait for a new state, in order of arrival.
    pub watchers: Vec<Sender<()>>,
    /// The wall-clock time.
    pub now: Timestamp,
    /// The node's monotonic clock.
    pub uptime: Now,
    /// The nodes that have a current lease.
    pub served: BTreeSet<NodeId>,
    /// The nodes that are within their grace period.
    pub awaited: BTreeSet<NodeId>,
    /// The requests that the world has not taken yet.
    pub requests: Vec<PortRequest>,
    ids: u64,
}

/// The simulated environment of the master's job runner and HA controller.
pub struct Port {
    term: u64,
    voters: usize,
    state_cell: Mutex<PortState>,
}

impl Port {
    pub fn new(term: u64, voters: usize) -> Self {
        Self { term, voters, state_cell: Mutex::default() }
    }

    /// Locks and returns the exchanged data.
    pub fn lock_state(&self) -> MutexGuard<'_, PortState> {
        self.state_cell.lock()
    }

    async fn request<T>(&self, make_request: impl FnOnce(Sender<T>) -> PortRequest) -> Option<T> {
        let (sender, reply) = oneshot::channel();
        self.lock_state().requests.push(make_request(sender));
        reply.await.ok()
    }

    async fn call_node(
        &self,
        node: NodeId,
        call: Call,
        job: Option<JobId>,
        within: Duration,
    ) -> Result<Reply, CallError> {
        let reply = self.request(|sender| PortRequest::Call(node, Box::new(call), job, within, sender)).await;
        reply.unwrap_or_else(|| Err(CallError::Unreachable("the connection broke".into())))
    }
}

#[async_trait]
impl Master for Port {
    async fn ask(&self, node: NodeId, call: Call, within: Duration) -> Result<Reply, CallError> {
        self.call_node(node, call, None, within).await
    }

    async fn cancel_expiry(&self, node: NodeId, generation: Generation) {
        self.lock_state().requests.push(PortRequest::CancelExpiry(node, generation));
    }

    fn has_lease(&self, node: NodeId) -> bool {
        self.lock_state().served.contains(&node)
    }

    fn is_awaited(&self, node: NodeId) -> bool {
        self.lock_state().awaited.contains(&node)
    }

    fn votes(&self) -> Votes {
        Votes { count: self.voters, joint: false }
    }

    fn uptime(&self) -> Now {
        self.lock_state().uptime
    }
}

#[async_trait]
impl jobs::World for Port {
    fn state(&self) -> Arc<State> {
        Arc::clone(&self.lock_state().state)
    }

    async fn changed(&self, seen: &Arc<State>) -> Arc<State> {
        if Arc::ptr_eq(&self.state(), seen) {
            let (sender, changed) = oneshot::channel();
            self.lock_state().watchers.push(sender);
            // The sender is dropped when the state changes.
            let _ = changed.await;
        }
        self.state()
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Applied>, ProposeError> {
        self.request(|sender| PortRequest::Propose(commands, sender)).await.unwrap_or(Err(ProposeError::Interrupted))
    }

    async fn call(&self, node: NodeId, call: Call, job: Option<JobId>, deadline: Duration) -> Result<Reply, CallError> {
        self.call_node(node, call, job, deadline).await
    }

    async fn sleep(&self, duration: Duration) {
        self.request(|sender| PortRequest::Sleep(duration, sender)).await;
    }

    fn now(&self) -> Timestamp {
        self.lock_state().now
    }

    fn quorum(&self) -> jobs::Quorum {
        jobs::Quorum { voters: super::members::voters(&self.state()).into_iter().collect(), ..Default::default() }
    }

    fn applied_index(&self) -> u64 {
        self.lock_state().applied
    }

    fn new_uuid(&self) -> Uuid {
        let mut port_state = self.lock_state();
        port_state.ids += 1;
        // Include the time, because a restarted sole voter keeps its term.
        Uuid::from_u64_pair(self.term << 32 | port_state.ids, port_state.now.0)
    }

    async fn enrol(&self, _: NodeId) -> Result<(), String> {
        Err(FIXED_NODES_ERROR.into())
    }

    async fn expel(&self, _: NodeId, _: Ipv4Addr) -> Result<Option<String>, String> {
        Err(FIXED_NODES_ERROR.into())
    }

    async fn resolve(&self, _: &str) -> Result<Ipv4Addr, String> {
        Err(FIXED_NODES_ERROR.into())
    }

    fn encrypt(&self, text: &str) -> Result<model::Secret, protocol::Failure> {
        Ok(model::Secret(text.into()))
    }

    fn reveal(&self, secret: &model::Secret) -> Result<String, protocol::Failure> {
        Ok(secret.0.clone())
    }

    async fn new_key(&self) -> Result<model::Uuid, protocol::Failure> {
        Err(protocol::Failure::failed("keys are not simulated"))
    }

    fn new_authority(&self) -> Result<jobs::Authority, protocol::Failure> {
        Err(protocol::Failure::failed("keys are not simulated"))
    }

    async fn reencrypt(&self) -> Result<(), protocol::Failure> {
        Err(protocol::Failure::failed("keys are not simulated"))
    }

    fn certify(&self, _: NodeId, _: &str) -> Result<String, String> {
        Err(FIXED_NODES_ERROR.into())
    }

    fn new_token(&self) -> Result<(String, String), String> {
        Err(FIXED_NODES_ERROR.into())
    }

    fn check_certificates(&self) -> Vec<String> {
        Vec::new()
    }

    async fn answers(&self, _: Ipv4Addr, _: u16) -> bool {
        false
    }
}
