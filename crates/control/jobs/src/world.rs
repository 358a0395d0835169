//! The job runner's interface to its environment: the Raft log, the nodes and the clock.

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
    /// This node is no longer master, or the outcome is unknown. The job stops without recording anything, and is later
    /// resumed from its step records.
    Interrupted,
}

/// Converts the outcome of a call to the response type of its RPC. A reply of another type is [`CallError::Failed`].
pub fn decode_reply<R: NodeRpc>(outcome: Result<Reply, CallError>) -> Result<R::Response, CallError> {
    R::decode(outcome?).map_err(CallError::Failed)
}

/// The master's view of voters and leases.
#[derive(Clone, Debug, Default)]
pub struct Quorum {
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

/// The environment in which jobs run.
#[async_trait]
pub trait World: Send + Sync + 'static {
    /// The newest applied state.
    fn state(&self) -> Arc<State>;

    /// Waits until the state differs from `seen`.
    async fn changed(&self, seen: &Arc<State>) -> Arc<State>;

    /// Commits a batch of commands on behalf of the runner's master term.
    async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Applied>, ProposeError>;

    /// Sends an RPC to a node's agent. The node aborts it if the `job` is killed.
    async fn call(&self, node: NodeId, call: Call, job: Option<JobId>, timeout: Duration) -> Result<Reply, CallError>;

    /// Adds a joined node to the Raft membership, and returns when it has caught up.
    async fn enrol(&self, node: NodeId) -> Result<(), String>;

    /// Removes a deleted node from the Raft membership, then notifies it. Returns the error if it could not be
    /// notified. Fails only if the membership change does.
    async fn expel(&self, node: NodeId, address: std::net::Ipv4Addr) -> Result<Option<String>, String>;

    /// Resolves a host name on this node.
    async fn resolve(&self, name: &str) -> Result<std::net::Ipv4Addr, String>;

    /// Returns a Raft log index that covers all the configuration applied on this node.
    fn applied_index(&self) -> u64;

    /// Waits until a site that has just returned has read the other sites' marks, or has given up on that (Y8).
    async fn await_marks(&self) {}

    /// Returns the current voters and lease status.
    fn quorum(&self) -> Quorum {
        Quorum::default()
    }

    /// Measures fsync and round trip of the voters, and of the node `also`.
    async fn measure_voters(&self, _also: Option<NodeId>) -> crate::Latencies {
        crate::Latencies::default()
    }

    /// Describes each split brain after a forced recovery that an operator has to resolve.
    fn conflicts(&self) -> Vec<String> {
        Vec::new()
    }

    /// Compares the nodes' copies of the state and their feature levels, and returns what is wrong.
    async fn check_members(&self) -> Vec<Problem> {
        Vec::new()
    }

    /// Returns the secrets that need replacing, and the servers that lack their keys.
    async fn check_secrets(&self) -> Vec<Problem> {
        Vec::new()
    }

    /// Has all nodes repeat their slow probes, and returns those that have not finished in time.
    async fn probe_nodes(&self) -> Vec<NodeId> {
        Vec::new()
    }

    /// Has the master repeat its inspection soon, so that `cardume status` agrees with a verification.
    fn inspect_soon(&self) {}

    /// Records whether a node's verify hooks have failed. Inspections repeat them until they pass.
    fn record_verify_hooks(&self, _node: NodeId, _have_failed: bool) {}

    /// Returns the problems that `cardume status` shows.
    async fn problems(&self) -> Vec<model::health::Problem> {
        Vec::new()
    }

    /// Returns those problems with the nodes' present capacity, and the [findings](protocol::health::HealthReport::findings)
    /// of their checks.
    async fn survey(&self) -> (Vec<model::health::Problem>, Vec<protocol::agent::Problem>) {
        (self.problems().await, Vec::new())
    }

    /// Returns the nodes that answer only on the secondary network.
    fn without_uplink(&self) -> std::collections::BTreeSet<NodeId> {
        Default::default()
    }

    /// Returns the nodes' last reports, which the master collects for takeovers.
    fn hosts(&self) -> std::collections::BTreeMap<NodeId, placement::Host> {
        Default::default()
    }

    /// Returns the problems with the certificates of the cluster and of this node.
    fn check_certificates(&self) -> Vec<String>;

    /// Signs a node's request for a certificate, in PEM, with its name and address and those of the cluster.
    fn certify(&self, node: NodeId, request: &str) -> Result<String, String>;

    /// Obtains a certificate with this revision of the settings of ACME. Its key is encrypted. It may lack the name of a
    /// server that does not answer. For HTTP-01 it opens port 80 of the servers, which the caller has to close.
    async fn order_certificate(
        &self,
        _revision: Uuid,
        _names: &std::collections::BTreeSet<String>,
    ) -> Result<model::certificate::Certificate, String> {
        Err("no ACME server can be reached from here".into())
    }

    /// Encrypts a text for the master candidates.
    fn encrypt(&self, text: &str) -> Result<Secret, Failure>;

    /// Decrypts a secret of the state. Fails if this node lacks the key.
    fn reveal(&self, secret: &Secret) -> Result<String, Failure>;

    /// Like [`Self::reveal`], for the secret of an alert target, which has another key.
    fn reveal_alert_secret(&self, secret: &str) -> Result<String, Failure> {
        self.reveal(&Secret(secret.to_owned()))
    }

    /// Generates a cluster key and distributes it to the nodes that may hold it. Fails unless every online one has
    /// stored it.
    async fn new_key(&self) -> Result<Uuid, Failure>;

    /// Generates a CA, which is not yet trusted.
    fn new_authority(&self) -> Result<Authority, Failure>;

    /// Encrypts every secret of the state with the current key. Fails if one can't be decrypted.
    async fn reencrypt(&self) -> Result<(), Failure>;

    /// Whether something answers on that TCP port.
    async fn answers(&self, address: std::net::Ipv4Addr, port: u16) -> bool;

    /// Whether `node` itself answers at `address`, as its certificate proves.
    async fn is_at(&self, _node: NodeId, _address: std::net::Ipv4Addr) -> bool {
        false
    }

    /// Generates a one-time join token. Returns the encrypted token and the SHA-256 of its secret. Fails if the random
    /// number generator does.
    fn new_token(&self) -> Result<(String, String), String>;

    /// Returns the current time.
    fn now(&self) -> Timestamp;

    /// Sleeps for `duration`.
    async fn sleep(&self, duration: Duration);

    /// Generates a UUID.
    fn new_uuid(&self) -> Uuid;
}
