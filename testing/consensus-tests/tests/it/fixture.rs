//! Test members, the network between them, and helpers that propose as the daemon does.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use consensus::{
    Committed, Config, Log, ProposeError, RaftReply, RaftRequest, Status, Store, Task, Transport, TransportError,
};
use model::{Applied, Command, JobId, NodeId, Proposal, Timestamp};

pub use crate::common::{info, init, job};

/// A timeout that only a hang can reach.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(30);

pub fn ids(numbers: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
    numbers.into_iter().map(NodeId).collect()
}

pub type Edit = fn(u64, &mut serde_json::Value);

/// The in-memory network: the running members, and the nodes that are partitioned off.
#[derive(Default)]
pub struct Net {
    members: Mutex<BTreeMap<NodeId, Arc<dyn Log>>>,
    cut: Mutex<BTreeSet<NodeId>>,
    /// The number of delivered messages of each kind.
    sent: Mutex<BTreeMap<&'static str, usize>>,
    /// A hook that edits the JSON of each message, given the sender's id. It simulates builds of other versions.
    pub edit: Mutex<Option<Edit>>,
    /// The size above which requests are dropped, in bytes.
    pub max_request_bytes: Mutex<Option<usize>>,
    /// The work that these nodes offload is not run, but sent to the test.
    pub intercepted: Mutex<BTreeMap<NodeId, tokio::sync::mpsc::UnboundedSender<Task>>>,
}

impl Net {
    pub fn cut(&self, node: u64) {
        self.cut.lock().unwrap().insert(NodeId(node));
    }

    /// Passes a message through JSON, as on the wire.
    fn relay<T: serde::Serialize + serde::de::DeserializeOwned>(&self, from: NodeId, message: &T) -> T {
        let mut json = serde_json::to_string(message).unwrap();
        if let Some(edit) = *self.edit.lock().unwrap() {
            let mut value = serde_json::from_str(&json).unwrap();
            edit(from.0, &mut value);
            json = value.to_string();
        }
        serde_json::from_str(&json).unwrap()
    }

    pub fn sent(&self, kind: &str) -> usize {
        self.sent.lock().unwrap().get(kind).copied().unwrap_or(0)
    }

    pub fn heal(&self) {
        self.cut.lock().unwrap().clear();
    }
}

struct TestTransport {
    from: NodeId,
    net: Arc<Net>,
}

#[async_trait]
impl Transport for TestTransport {
    async fn send(
        &self,
        to: NodeId,
        address: &str,
        request: RaftRequest,
        within: Duration,
    ) -> Result<RaftReply, TransportError> {
        let cut = |net: &Net| {
            let cut = net.cut.lock().unwrap();
            cut.contains(&self.from) || cut.contains(&to)
        };
        if cut(&self.net) {
            return Err(TransportError::Unreachable(format!("{address} is cut off")));
        }
        let max_bytes = *self.net.max_request_bytes.lock().unwrap();
        if max_bytes.is_some_and(|max| model::limits::json_size(&request) > max) {
            return Err(TransportError::Unreachable("the request is too large".into()));
        }
        let member = self.net.members.lock().unwrap().get(&to).cloned();
        let member = member.ok_or_else(|| TransportError::Unreachable(format!("{address} is off")))?;
        *self.net.sent.lock().unwrap().entry(request.kind()).or_default() += 1;
        let reply = tokio::time::timeout(within, member.handle(self.from, self.net.relay(self.from, &request)))
            .await
            .map_err(|_| TransportError::Timeout)?;
        if cut(&self.net) {
            return Err(TransportError::Timeout);
        }
        Ok(self.net.relay(to, &reply))
    }

    fn offload(&self, work: Task) {
        match self.net.intercepted.lock().unwrap().get(&self.from) {
            Some(test) => test.send(work).unwrap(),
            None => drop(tokio::task::spawn_blocking(work)),
        }
    }
}

/// A set of nodes, each with a state directory and, while it is up, a Raft member.
pub struct Lab {
    pub net: Arc<Net>,
    pub signers: BTreeMap<u64, Arc<dyn consensus::Signer>>,
    dir: tempfile::TempDir,
    config: Config,
}

impl Lab {
    pub fn new() -> Self {
        // A loaded test machine can stall a process for longer than the default timeouts allow.
        let config = Config { lease: Duration::from_millis(500), ..Config::default() };
        Self::with(config)
    }

    pub fn with(config: Config) -> Self {
        Self { net: Arc::default(), signers: BTreeMap::new(), dir: tempfile::tempdir().unwrap(), config }
    }

    pub fn dir(&self, node: u64) -> PathBuf {
        let dir = self.dir.path().join(node.to_string());
        std::fs::create_dir_all(&dir).unwrap();
        dir
    }

    pub async fn start(&self, node: u64) -> Arc<dyn Log> {
        self.start_with(node, self.config.clone()).await
    }

    pub async fn start_with(&self, node: u64, config: Config) -> Arc<dyn Log> {
        let store = Store::open(&self.dir(node), NodeId(node), None).unwrap();
        if let Some(signer) = self.signers.get(&node) {
            store.set_signer(Arc::clone(signer));
        }
        let transport = Arc::new(TestTransport { from: NodeId(node), net: Arc::clone(&self.net) });
        let log = consensus::start(store, config, transport).await.unwrap();
        self.net.members.lock().unwrap().insert(NodeId(node), Arc::clone(&log));
        log
    }

    /// Starts a member, adds it as a learner and waits until it has the leader's log.
    pub async fn join(&self, leader: &Arc<dyn Log>, node: u64) -> Arc<dyn Log> {
        let log = self.start(node).await;
        leader.add_learner(NodeId(node), info(node), HANG_TIMEOUT).await.unwrap();
        log
    }

    /// Stops a member. It is unreachable from now on.
    pub async fn stop(&self, node: u64) {
        let log = self.net.members.lock().unwrap().remove(&NodeId(node)).unwrap();
        log.shutdown().await;
    }

    /// Bootstraps a group with one voter and initialises a cluster in it.
    pub async fn bootstrap(&self) -> Arc<dyn Log> {
        let log = self.start(1).await;
        log.bootstrap(info(1)).await.unwrap();
        propose(&log, vec![init()]).await.unwrap();
        log
    }

    /// Starts a group with voters 1 to `n`. Node 1 is the leader.
    pub async fn voters(&self, n: u64) -> Vec<Arc<dyn Log>> {
        let mut logs = vec![self.bootstrap().await];
        for node in 2..=n {
            logs.push(self.join(&logs[0], node).await);
        }
        logs[0].set_voters(ids(1..=n), HANG_TIMEOUT).await.unwrap();
        until_equally_electable(&logs).await;
        logs
    }
}

/// Waits until each member has the entry that makes them all voters. `set_voters` returns once a majority has it, and a
/// member that lacks it would lose an election to any other.
pub async fn until_equally_electable(logs: &[Arc<dyn Log>]) {
    for log in logs {
        until(log, |status| !status.joint && status.voters.len() == logs.len()).await;
    }
}

/// Proposes with the member's current incarnation and master term.
pub async fn propose(log: &Arc<dyn Log>, commands: Vec<Command>) -> Result<Committed, ProposeError> {
    let state = log.state();
    let master_term = Some(state.master_term.map_or(0, |master_term| master_term.term));
    log.propose(Proposal { incarnation: state.incarnation, master_term, at: Timestamp(1), commands }).await
}

/// Submits a job as `user`.
pub async fn submit(log: &Arc<dyn Log>, user: &str) -> Result<JobId, ProposeError> {
    match propose(log, vec![job(user)]).await?.applied.as_slice() {
        [Applied::Job(id)] => Ok(*id),
        other => panic!("{other:?}"),
    }
}

/// Returns the users of all jobs, in job id order.
pub fn users(log: &Arc<dyn Log>) -> Vec<String> {
    log.state().jobs.values().map(|job| job.user.clone()).collect()
}

/// Waits until the status satisfies `predicate`.
pub async fn until(log: &Arc<dyn Log>, predicate: impl FnMut(&Status) -> bool) -> Status {
    let mut status = log.watch_status();
    let found = tokio::time::timeout(HANG_TIMEOUT, status.wait_for(predicate)).await;
    found.unwrap_or_else(|_| panic!("the status never matched: {:?}", log.status())).unwrap().clone()
}

/// Waits until a member has applied the entry at `index`.
pub async fn until_applied(log: &Arc<dyn Log>, index: u64) {
    let mut view = log.watch();
    let found = tokio::time::timeout(HANG_TIMEOUT, view.wait_for(|view| view.index >= index)).await;
    found.unwrap_or_else(|_| panic!("never applied {index}: {:?}", log.status())).unwrap();
}

/// Waits until `log` has applied what `leader` has, and asserts that their states are equal.
pub async fn assert_catches_up(log: &Arc<dyn Log>, leader: &Arc<dyn Log>) {
    until_applied(log, leader.view().index).await;
    assert_eq!(log.state(), leader.state());
}

/// Waits until one of `logs` is the leader, and returns it.
pub async fn leader_of(logs: &[&Arc<dyn Log>]) -> Arc<dyn Log> {
    let waits = logs.iter().map(|log| Box::pin(until(log, |status| status.is_leader)));
    let (_, index, _) = futures::future::select_all(waits).await;
    Arc::clone(logs[index])
}
