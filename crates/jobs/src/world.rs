//! What running a job needs of the outside: the log, the nodes, the clock.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use model::{Applied, Command, JobId, NodeId, Rejection, Secret, State, Timestamp, Uuid};
use protocol::Failure;
use protocol::agent::{Call, CallError, NodeRpc, Problem, Reply};
use serde::{Deserialize, Serialize};

/// Why a proposal has no result.
#[derive(Clone, Debug)]
pub enum ProposeError {
    /// It was refused; nothing changed.
    Rejected(Rejection),
    /// This node is not the master in office any more, or the outcome is unknown. The job stops here without a word; the
    /// next master finds out from the record.
    Interrupted,
}

/// Converts the outcome of a call to the response type of its RPC.
///
/// # Errors
/// The call's own error, or [`CallError::Failed`] for a reply of another type.
pub fn decode_reply<R: NodeRpc>(outcome: Result<Reply, CallError>) -> Result<R::Response, CallError> {
    R::decode(outcome?).map_err(CallError::Failed)
}

/// What only the master knows of votes and leases.
#[derive(Clone, Debug, Default)]
pub struct Quorum {
    /// Who votes.
    pub voters: Vec<NodeId>,
    /// Nodes whose guards have not renewed their leases in time.
    pub unleased: Vec<NodeId>,
}

/// A cluster CA.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Authority {
    /// Its certificate, PEM.
    pub certificate: String,
    /// Its private key, encrypted.
    pub key: Secret,
    /// See [`model::Keys::verifying`].
    pub public_key: String,
}

/// The outside.
#[async_trait]
pub trait World: Send + Sync + 'static {
    /// The newest applied state.
    fn state(&self) -> Arc<State>;

    /// Waits until the state is another one than `seen`.
    async fn changed(&self, seen: &Arc<State>) -> Arc<State>;

    /// Commits a batch in the name of the office for which the runner was made.
    ///
    /// # Errors
    /// See [`ProposeError`].
    async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Applied>, ProposeError>;

    /// Asks a node's agent, in the name of a job.
    ///
    /// # Errors
    /// See [`CallError`].
    async fn call(&self, node: NodeId, call: Call, job: JobId, deadline: Duration) -> Result<Reply, CallError>;

    /// Makes a machine that has joined a member of the replicated log; returns when it has the log.
    ///
    /// # Errors
    /// What went wrong, in a sentence.
    async fn enrol(&self, node: NodeId) -> Result<(), String>;

    /// Takes a node that was removed from the state out of the replicated log as well, then tells it that it has to leave.
    /// Returns why it could not be told, if it could not.
    ///
    /// # Errors
    /// What went wrong with the log, in a sentence.
    async fn expel(&self, node: NodeId, address: std::net::Ipv4Addr) -> Result<Option<String>, String>;

    /// Looks a name up on this node.
    ///
    /// # Errors
    /// The resolver's text.
    async fn resolve(&self, name: &str) -> Result<std::net::Ipv4Addr, String>;

    /// An index in the log up to which it has all of the configuration that is applied here.
    fn applied_index(&self) -> u64;

    /// How votes and leases are.
    fn quorum(&self) -> Quorum {
        Quorum::default()
    }

    /// Measures fsync and round trip of the voters, and of the node `also`.
    async fn measure_voters(&self, _also: Option<NodeId>) -> crate::Latencies {
        crate::Latencies::default()
    }

    /// What an operator has to decide about nodes that went apart from this one by forced recovery.
    fn conflicts(&self) -> Vec<String> {
        Vec::new()
    }

    /// Compares the nodes' copies of the state and their feature levels, and returns what is wrong.
    async fn check_members(&self) -> Vec<Problem> {
        Vec::new()
    }

    /// What is wrong with the certificates of the cluster and of this node.
    fn check_certificates(&self) -> Vec<String>;

    /// Signs a node's request for a certificate, in PEM, with its name and address and those of the cluster.
    ///
    /// # Errors
    /// What is wrong, in a sentence.
    fn certify(&self, node: NodeId, request: &str) -> Result<String, String>;

    /// Decrypts a secret of the state.
    ///
    /// # Errors
    /// This node lacks the key.
    fn reveal(&self, secret: &Secret) -> Result<String, Failure>;

    /// Makes a cluster key, and gives it to the nodes that may have it.
    ///
    /// # Errors
    /// A node that is not offline has not stored it.
    async fn new_key(&self) -> Result<Uuid, Failure>;

    /// Makes a CA, which nobody trusts yet.
    ///
    /// # Errors
    /// It could not be made, or encrypted.
    fn new_authority(&self) -> Result<Authority, Failure>;

    /// Encrypts every secret of the state with the current key.
    ///
    /// # Errors
    /// One can't be decrypted, or the change was not committed.
    async fn reencrypt(&self) -> Result<(), Failure>;

    /// Whether something answers on that TCP port.
    async fn answers(&self, address: std::net::Ipv4Addr, port: u16) -> bool;

    /// Whether this very node answers at that address, as its certificate proves.
    async fn is_at(&self, _node: NodeId, _address: std::net::Ipv4Addr) -> bool {
        false
    }

    /// Makes a one-time token for joining; returns the word to type, encrypted, and the SHA-256 of its secret.
    ///
    /// # Errors
    /// When the system has no randomness to give.
    fn new_token(&self) -> Result<(String, String), String>;

    /// The time.
    fn now(&self) -> Timestamp;

    /// Waits.
    async fn sleep(&self, duration: Duration);

    /// A fresh identity.
    fn new_uuid(&self) -> Uuid;
}
