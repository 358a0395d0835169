//! Runs the expensive checks: the nodes' slow probes on request, and the checks of `cardume cluster verify` from time to
//! time. The results reach `status`, alerts and pages through [`query::health`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use agent::{Agent, Member};
use futures::future::join_all;
use model::health::ProblemId;
use model::{Level, NodeId, State};
use parking_lot::Mutex;
use protocol::health::Code;
use query::health::Inspection;
use rpc::Lane;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{HealthCache, NODE_QUERY_TIMEOUT, assess, links, replicas, targets};
use crate::MasterTerm;

/// Path on the node port: runs [`probe_now`].
pub const PROBE_PATH: &str = "/health/probe";

/// How long a caller waits for a node's probes.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay of a master's first inspection, so that it does not compete with the takeovers that a new term may bring.
const FIRST_DELAY: Duration = Duration::from_secs(120);
const INSPECTION_INTERVAL: Duration = Duration::from_mins(15);
/// While a problem is open, the interval doubles from the first to the second.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// A master term's last inspection, and the request for the next.
#[derive(Default)]
pub(crate) struct Inspections {
    last: Mutex<Option<Arc<Inspection>>>,
    requested: Notify,
    /// Whether each node's verify hooks have failed when they last ran in this term.
    hooks: Mutex<BTreeMap<NodeId, bool>>,
}

impl Inspections {
    pub(super) fn last(&self) -> Option<Arc<Inspection>> {
        self.last.lock().clone()
    }

    pub(crate) fn record_hooks(&self, node: NodeId, have_failed: bool) {
        self.hooks.lock().insert(node, have_failed);
    }

    /// Returns the nodes whose verify hooks have failed, or may be the cause of a defect that an earlier master found.
    fn failing_hooks(&self, state: &State) -> BTreeSet<NodeId> {
        let has_defect = |name: &str| state.problems.contains_key(&ProblemId::new(Code::NodeDefect.as_str(), name));
        let mut hooks = self.hooks.lock();
        // Decided before this term's first inspection, so its own findings start no hook.
        let nodes =
            state.nodes.iter().filter(|(id, node)| *hooks.entry(**id).or_insert_with(|| has_defect(&node.name)));
        nodes.map(|(id, _)| *id).collect()
    }

    pub(crate) fn request(&self) {
        self.requested.notify_one();
    }
}

impl MasterTerm {
    pub(crate) async fn inspect_periodically(&self) {
        let (mut interval, mut retry) = (FIRST_DELAY, MIN_INTERVAL);
        loop {
            // Also bounds the load of a script that repeats a verification.
            sleep(MIN_INTERVAL).await;
            let is_due = async {
                let awaited = async {
                    self.wait_for_configuration(Inspection::is_awaited).await;
                    sleep(retry).await;
                };
                let _ = timeout(interval, awaited).await;
            };
            retry = tokio::select! {
                () = is_due => (retry * 2).min(MAX_RETRY_INTERVAL),
                () = self.inspections.requested.notified() => MIN_INTERVAL,
            };
            let failing_hooks = self.inspections.failing_hooks(&self.member.state());
            // It fails only when the term is ending.
            let Ok(findings) = jobs::inspect(self, &failing_hooks).await else { continue };
            let (_, quick) = assess(&self.member, &self.agent, &self.health, Some(self), NODE_QUERY_TIMEOUT).await;
            let inspection = Inspection::new(&findings, &quick, self.inspections.last().as_deref());
            if inspection.is_unconfirmed() {
                self.inspections.request();
            }
            *self.inspections.last.lock() = Some(Arc::new(inspection));
            interval = INSPECTION_INTERVAL;
        }
    }
}

/// Repeats this node's slow probes. That takes about a second if all work, and two timeouts of a target that hangs.
pub async fn probe_now(member: &Member, agent: &Agent, cache: &HealthCache) {
    tokio::join!(
        agent.try_start(member),
        links::probe_ports(member, &agent.probes, &cache.ports, true),
        replicas::probe(agent, &cache.storage),
        targets::probe_all(member, &agent.probes),
        agent.observer.probe_neighbours(member, &agent.probes)
    );
}

impl MasterTerm {
    /// Has every server that is up run [`probe_now`], and returns those that have not finished in time.
    pub(crate) async fn probe_servers(&self) -> Vec<NodeId> {
        let state = self.member.state();
        if state.level < Level::INSPECTIONS {
            return Vec::new();
        }
        let servers = state.nodes.iter().filter(|(_, node)| !node.is_witness() && !node.dead && !node.offline);
        let probes =
            servers.map(|(&id, _)| async move { timeout(PROBE_TIMEOUT, self.probe(id)).await.err().map(|_| id) });
        join_all(probes).await.into_iter().flatten().collect()
    }

    /// The probes go on if the caller stops waiting, since those that hang are the ones that find something.
    async fn probe(&self, node: NodeId) {
        let (member, agent, cache) = (Arc::clone(&self.member), Arc::clone(&self.agent), Arc::clone(&self.health));
        if node == member.id {
            let _ = tokio::spawn(async move { probe_now(&member, &agent, &cache).await }).await;
        } else if let Some(address) = member.address_of(node) {
            // A node that does not answer is a finding of its own.
            let request = member.envelope(());
            let _: Result<(), _> =
                member.client.call_json(node.0, address, Lane::Control, PROBE_PATH, &request, 2 * PROBE_TIMEOUT).await;
        }
    }
}
