//! The outside of a master's jobs and failover. They leave here what they want, and find here what the world tells them.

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

/// Why operations fail that no simulated operator asks for.
const FIXED: &str = "the nodes of a simulated cluster are fixed";

/// What is wanted of the world. Where it drops a sender, nobody knows what became of it.
pub enum Want {
    /// A log entry.
    Propose(Vec<Command>, Sender<Result<Vec<Applied>, ProposeError>>),
    /// An order to a node, of a job or not, with its deadline.
    Call(NodeId, Box<Call>, Option<JobId>, Duration, Sender<Result<Reply, CallError>>),
    /// Time to pass.
    Sleep(Duration, Sender<()>),
    /// A life may get leases again.
    Pardon(NodeId, Life),
}

/// What passes through a [`Port`].
#[derive(Default)]
pub struct Traffic {
    /// The state that the master's node has applied.
    pub state: Arc<State>,
    /// Up to where.
    pub applied: u64,
    /// Who waits for another one, in the order in which they came.
    pub watchers: Vec<Sender<()>>,
    /// The time of day.
    pub now: Timestamp,
    /// The node's clock.
    pub uptime: Now,
    /// Nodes whose guards get leases.
    pub served: BTreeSet<NodeId>,
    /// Nodes that are within their grace period.
    pub awaited: BTreeSet<NodeId>,
    /// What the world has not taken yet.
    pub wants: Vec<Want>,
    ids: u64,
}

/// See the module.
pub struct Port {
    term: u64,
    voters: usize,
    traffic: Mutex<Traffic>,
}

impl Port {
    /// Of the office of a term.
    pub fn new(term: u64, voters: usize) -> Self {
        Self { term, voters, traffic: Mutex::default() }
    }

    /// What passes through it.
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
            // Its end is the news.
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
        // A sole voter that is restarted stays in its term.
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
