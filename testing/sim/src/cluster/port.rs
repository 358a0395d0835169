//! The interface between the master's tasks and the simulated world: the tasks leave requests here and read their
//! inputs here.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::channel::oneshot::{self, Sender};
use ha_controller::{Master, Votes};
use ha_rules::Now;
use jobs::{CallError, ProposeError};
use model::{Applied, Command, JobId, Life, NodeId, State, Timestamp, Uuid};
use parking_lot::{Mutex, MutexGuard};
use protocol::agent::{Call, Reply};

/// The error for membership operations, which the simulated operator never requests.
const FIXED: &str = "the nodes of a simulated cluster are fixed";

/// A request to the world. If the world drops the sender, the outcome is unknown.
pub enum Want {
    /// Proposes a Raft log entry.
    Propose(Vec<Command>, Sender<Result<Vec<Applied>, ProposeError>>),
    /// Sends an RPC to a node, optionally for a job, with a timeout.
    Call(NodeId, Box<Call>, Option<JobId>, Duration, Sender<Result<Reply, CallError>>),
    /// Sleeps.
    Sleep(Duration, Sender<()>),
    /// Cancels a lease expiry, so that the generation can be granted leases again.
    Pardon(NodeId, Life),
}

/// The data exchanged through a [`Port`].
#[derive(Default)]
pub struct Traffic {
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
    pub wants: Vec<Want>,
    ids: u64,
}

/// The simulated environment of the master's job runner and HA controller.
pub struct Port {
    term: u64,
    voters: usize,
    traffic: Mutex<Traffic>,
}

impl Port {
    /// Returns the port for a master term.
    pub fn new(term: u64, voters: usize) -> Self {
        Self { term, voters, traffic: Mutex::default() }
    }

    /// Locks and returns the exchanged data.
    pub fn traffic(&self) -> MutexGuard<'_, Traffic> {
        self.traffic.lock()
    }

    async fn want<T>(&self, want: impl FnOnce(Sender<T>) -> Want) -> Option<T> {
        let (sender, answer) = oneshot::channel();
        self.traffic().wants.push(want(sender));
        answer.await.ok()
    }

    async fn order(&self, node: NodeId, call: Call, job: Option<JobId>, within: Duration) -> Result<Reply, CallError> {
        let answer = self.want(|sender| Want::Call(node, Box::new(call), job, within, sender)).await;
        answer.unwrap_or_else(|| Err(CallError::Unreachable("the connection broke".into())))
    }
}

#[async_trait]
impl Master for Port {
    async fn ask(&self, node: NodeId, call: Call, within: Duration) -> Result<Reply, CallError> {
        self.order(node, call, None, within).await
    }

    async fn pardon(&self, node: NodeId, life: Life) {
        self.traffic().wants.push(Want::Pardon(node, life));
    }

    fn is_served(&self, node: NodeId) -> bool {
        self.traffic().served.contains(&node)
    }

    fn is_awaited(&self, node: NodeId) -> bool {
        self.traffic().awaited.contains(&node)
    }

    fn votes(&self) -> Votes {
        Votes { count: self.voters, joint: false }
    }

    fn uptime(&self) -> Now {
        self.traffic().uptime
    }
}

#[async_trait]
impl jobs::World for Port {
    fn state(&self) -> Arc<State> {
        Arc::clone(&self.traffic().state)
    }

    async fn changed(&self, seen: &Arc<State>) -> Arc<State> {
        if Arc::ptr_eq(&self.state(), seen) {
            let (sender, changed) = oneshot::channel();
            self.traffic().watchers.push(sender);
            // The sender is dropped when the state changes.
            let _ = changed.await;
        }
        self.state()
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Applied>, ProposeError> {
        self.want(|sender| Want::Propose(commands, sender)).await.unwrap_or(Err(ProposeError::Interrupted))
    }

    async fn call(&self, node: NodeId, call: Call, job: JobId, deadline: Duration) -> Result<Reply, CallError> {
        self.order(node, call, Some(job), deadline).await
    }

    async fn sleep(&self, duration: Duration) {
        self.want(|sender| Want::Sleep(duration, sender)).await;
    }

    fn now(&self) -> Timestamp {
        self.traffic().now
    }

    fn quorum(&self) -> jobs::Quorum {
        jobs::Quorum { voters: super::members::voters(&self.state()).into_iter().collect(), ..Default::default() }
    }

    fn applied_index(&self) -> u64 {
        self.traffic().applied
    }

    fn new_uuid(&self) -> Uuid {
        let mut traffic = self.traffic();
        traffic.ids += 1;
        // Include the time, because a restarted sole voter keeps its term.
        Uuid::from_u64_pair(self.term << 32 | traffic.ids, traffic.now.0)
    }

    async fn enrol(&self, _: NodeId) -> Result<(), String> {
        Err(FIXED.into())
    }

    async fn expel(&self, _: NodeId, _: Ipv4Addr) -> Result<Option<String>, String> {
        Err(FIXED.into())
    }

    async fn resolve(&self, _: &str) -> Result<Ipv4Addr, String> {
        Err(FIXED.into())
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
        Err(FIXED.into())
    }

    fn new_token(&self) -> Result<(String, String), String> {
        Err(FIXED.into())
    }

    fn check_certificates(&self) -> Vec<String> {
        Vec::new()
    }

    async fn answers(&self, _: Ipv4Addr, _: u16) -> bool {
        false
    }
}
