//! What failover needs of the master on which it runs.

use std::time::Duration;

use async_trait::async_trait;
use ha_rules::Now;
use jobs::CallError;
use model::{Life, NodeId};
use protocol::agent::{Call, NodeRpc, Reply};

/// One term in office: what jobs get of it, and its leases.
#[async_trait]
pub trait Master: jobs::World {
    /// Asks a node something that belongs to no job.
    ///
    /// # Errors
    /// See [`CallError`].
    async fn ask(&self, node: NodeId, call: Call, within: Duration) -> Result<Reply, CallError>;

    /// A [`Sentence`](crate::Sentence) was not carried out and never will be: that life may get leases again.
    async fn pardon(&self, node: NodeId, life: Life);

    /// Whether the node's guard gets leases.
    fn is_served(&self, node: NodeId) -> bool;

    /// Whether the node has not been heard since the majority formed, and is still within its grace period (L11).
    fn is_awaited(&self, node: NodeId) -> bool;

    /// Who decides in the log.
    fn votes(&self) -> Votes;

    /// A clock that is never set.
    fn uptime(&self) -> Now;
}

impl dyn Master + '_ {
    /// As [`Master::ask`], with the response type of the RPC.
    pub(crate) async fn request<R: NodeRpc>(
        &self,
        node: NodeId,
        call: R,
        timeout: Duration,
    ) -> Result<R::Response, CallError> {
        jobs::decode_reply::<R>(self.ask(node, call.into(), timeout).await)
    }
}

/// The voters of the log.
#[derive(Clone, Copy, Debug)]
pub struct Votes {
    /// How many there are.
    pub count: usize,
    /// They are being changed.
    pub joint: bool,
}
