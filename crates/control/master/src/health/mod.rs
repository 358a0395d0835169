//! Collects the facts for [`query::health`], and records the problems that it finds.
//!
//! Every member runs [`monitor`]. On the master it surveys the nodes every [`SURVEY_INTERVAL`], and commits the changes
//! that the [`Tracker`] returns; a cluster whose health does not change commits nothing. A member without a master
//! surveys too, but only to know since when its problems exist. No lease or takeover depends on any of this.

mod inspection;
mod links;
mod replicas;
mod storage;
mod targets;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use agent::{Agent, Member, now};
use model::health::ProblemChanges;
use model::{Command, Job, Level, NodeId, State};
use parking_lot::Mutex;
use protocol::health::{HealthReport, NodeFacts, Probes, StorageFacts};
use protocol::op::JobClass;
use query::health::{Answer, ClockWatch, Survey, Tracker};
use rpc::Lane;
use tokio::time::Instant;

pub(crate) use self::inspection::Inspections;
pub use self::inspection::{PROBE_PATH, probe_now};
pub use self::links::{AWAIT_PATH, await_connection};
use crate::explain::local_observations;
use crate::{ControlPlane, MasterTerm, has_master};

/// Path on the node port: returns the node's [`NodeFacts`].
pub const PATH: &str = "/health";

/// Timeout for a node's facts. With a dead node, `cardume status` takes this long.
pub const NODE_QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between the monitor's surveys.
const SURVEY_INTERVAL: Duration = Duration::from_secs(2);
/// Delay of the survey after a node's death, so that it does not compete with the takeover.
const TAKEOVER_DELAY: Duration = Duration::from_millis(200);

/// What a member remembers between surveys.
#[derive(Default)]
pub struct HealthCache {
    storage: Mutex<StorageFacts>,
    tracker: Mutex<Tracker>,
    clock: Mutex<ClockWatch>,
    ports: tokio::sync::Mutex<links::Ports>,
}

impl HealthCache {
    /// Returns the seconds by which this node's clock has recently jumped.
    fn observe_clock(&self) -> Option<i64> {
        self.clock.lock().observe(now(), guard::boottime())
    }
}

pub async fn own_facts(member: &Member, agent: &Agent, cache: &HealthCache) -> NodeFacts {
    let mut probes = agent.probes.lock().clone();
    let guests = agent.inspector.guest_states(&mut probes).await;
    let mut storage = cache.storage.lock().clone();
    let mut network = agent.networks.facts();
    if member.state().level < Level::INSPECTIONS {
        storage.disconnected.clear();
        probes.dropped_dns.clear();
    } else {
        probes.is_api_certificate_first = member.certificates.is_api_first();
    }
    if member.state().level < Level::START_TRIALS {
        network.fails_as_gateway = false;
        (probes.asleep, probes.halted, probes.unmanaged, probes.daemon_crashes, storage.inodes) = Default::default();
    }
    // A store that went back in time has a problem of its own.
    let fault = member.log.watch_fault().borrow().clone().filter(|fault| *fault != consensus::StateFault::Rewound);
    NodeFacts {
        version: protocol::VERSION.into(),
        supported: Level::MAX,
        time: now(),
        certificate_expiry: member.certificates.first_expiry(),
        guests,
        storage,
        network,
        probes: Probes { state_fault: fault.map(|fault| fault.to_string()), ..probes },
    }
}

/// Returns the state of a node's private networks and services; nothing if it does not answer.
pub(crate) async fn network_facts(member: &Member, agent: &Agent, node: NodeId) -> protocol::health::NetworkFacts {
    match ask(member, agent, &HealthCache::default(), node, NODE_QUERY_TIMEOUT).await {
        Some(Answer::Facts { facts, .. }) => facts.network,
        _ => Default::default(),
    }
}

/// Returns the disks whose files a node lacks, with the reason; nothing if it does not answer.
pub(crate) async fn missing_disks(member: &Member, agent: &Agent, node: NodeId) -> BTreeMap<model::DiskId, String> {
    let answer = ask(member, agent, &HealthCache::default(), node, NODE_QUERY_TIMEOUT).await;
    answer.and_then(|Answer::Facts { facts, .. }| facts.probes.missing_disks).unwrap_or_default()
}

/// Returns the cluster's health as this node sees it, whether or not it is the master.
pub async fn local_report(control: &ControlPlane) -> HealthReport {
    let master_term = control.master_term.borrow().clone();
    assess(&control.member, &control.agent, &control.health, master_term.as_deref(), NODE_QUERY_TIMEOUT).await.1
}

impl MasterTerm {
    /// A job can wait for a busy node, whose problems would otherwise be those that were last recorded.
    pub(crate) async fn assess_for_job(&self) -> HealthReport {
        assess(&self.member, &self.agent, &self.health, Some(self), 4 * NODE_QUERY_TIMEOUT).await.1
    }

    /// Returns why replicas can't be used, on the servers that answer.
    pub(crate) async fn failed_replicas(
        &self,
        state: &State,
        timeout: Duration,
    ) -> BTreeMap<(model::DiskId, NodeId), String> {
        let servers = state.nodes.iter().filter(|(_, node)| node.vm_capable && !node.dead && !node.offline);
        let servers: Vec<NodeId> = servers.map(|(id, _)| *id).collect();
        let asked = Vec::from_iter(servers.iter().map(|id| ask(&self.member, &self.agent, &self.health, *id, timeout)));
        let answers = futures::future::join_all(asked).await;
        let mut failed = BTreeMap::new();
        for (node, answer) in servers.iter().zip(answers) {
            let Some(Answer::Facts { facts, .. }) = answer else { continue };
            failed.extend(facts.storage.failed.into_iter().map(|(disk, why)| ((disk, *node), why)));
        }
        failed
    }
}

/// Surveys the nodes, and returns the report with the state that it is based on.
pub(crate) async fn assess(
    member: &Member,
    agent: &Agent,
    cache: &HealthCache,
    master_term: Option<&MasterTerm>,
    timeout: Duration,
) -> (Arc<State>, HealthReport) {
    let before = member.state();
    let mut changing = locked_instances(master_term, &before);
    // Without a master, a node that is back cannot clear its mark, but it counts towards a majority.
    let skips_absent = master_term.is_some() && has_master(member, &before);
    let nodes = before.nodes.iter().filter(|(id, node)| **id == member.id || !(skips_absent && node.dead));
    let asked = nodes.map(|(id, _)| async move { Some((*id, ask(member, agent, cache, *id, timeout).await?)) });
    let answers: BTreeMap<NodeId, Answer> = futures::future::join_all(asked).await.into_iter().flatten().collect();

    let state = member.state();
    changing.extend(locked_instances(master_term, &state));
    let master = state.master_term.map(|it| it.node).filter(|_| has_master(member, &state) && member.log.has_leader());
    let observed = master_term.filter(|_| master.is_some()).map(|it| local_observations(it, &state));
    let voters = member.log.status().voters;
    let clock_jump_s = cache.observe_clock();
    let undecided = master_term.map(|master_term| master_term.undecided.lock().clone()).unwrap_or_default();
    let inspection = master_term.and_then(|master_term| master_term.inspections.last());
    let directories = master_term.map(|master_term| master_term.directories.failures());
    let (by, now) = (member.id, now());
    let mut survey = Survey {
        by,
        now,
        clock_jump_s,
        master,
        voters,
        answers,
        observed,
        changing,
        undecided,
        inspection,
        directories,
    };
    let (state, mut report) = rpc::offload(move || {
        // The answers may predate these runs.
        let has_new_run = |it: &&model::Instance| before.instances.get(&it.id).is_none_or(|old| old.run != it.run);
        survey.changing.extend(state.instances.values().filter(has_new_run).map(|it| it.name.clone()));
        let report = query::health::report(&state, &survey);
        (state, report)
    })
    .await;
    cache.tracker.lock().backdate(&mut report.problems);
    (state, report)
}

async fn ask(member: &Member, agent: &Agent, cache: &HealthCache, node: NodeId, timeout: Duration) -> Option<Answer> {
    let sent = now();
    let facts = if node == member.id {
        Ok(own_facts(member, agent, cache).await)
    } else {
        let (address, request) = (member.address_of(node)?, member.envelope(()));
        member.client.call_json(node.0, address, Lane::Control, PATH, &request, timeout).await
    };
    Some(Answer::Facts { facts: Box::new(facts.ok()?), between: (sent, now()) })
}

/// Returns the names of the instances that a job may be starting, stopping or moving.
fn locked_instances(master_term: Option<&MasterTerm>, state: &State) -> BTreeSet<String> {
    // Such a job runs for hours beside the guest, and must hide none of its problems.
    let is_online = |job: &Job| jobs::queue::class(job) == JobClass::Bulk && jobs::guests::gives_way(job);
    let holders = master_term.into_iter().flat_map(|master_term| master_term.guest_holders(state));
    holders.filter(|(_, job)| !state.jobs.get(job).is_some_and(is_online)).map(|(name, _)| name).collect()
}

/// Measures this node's storage and links, and tracks the cluster's problems, while the node is a member.
pub async fn monitor(control: Arc<ControlPlane>) {
    let (member, agent, facts) = (&control.member, &control.agent, &control.health.storage);
    tokio::join!(
        storage::measure(member, &agent.probes, facts),
        replicas::watch(member, agent, facts),
        links::watch(member, &agent.probes),
        links::watch_ports(member, &agent.probes, &control.health.ports),
        targets::watch(member, &agent.probes),
        track_problems(&control)
    );
}

async fn track_problems(control: &ControlPlane) {
    let (member, agent, started) = (&control.member, &control.agent, Instant::now());
    let mut views = member.log.watch_configuration();
    let deaths = |state: &State| state.nodes.values().filter(|node| node.dead).count();
    loop {
        // A follower too, since it may be the next master.
        control.health.observe_clock();
        let known = deaths(&member.state());
        let master_term = control.master_term.borrow().clone();
        // A follower remembers its leader until there is another one, but only a working master grants leases.
        if master_term.is_none() && (agent.lease.guard().holds() || !agent.lease.guard().connected()) {
            *control.health.tracker.lock() = Tracker::default();
        } else {
            let timeout = NODE_QUERY_TIMEOUT.max(ha_rules::Times::of(&member.state()).lease / 10);
            let (state, report) = assess(member, agent, &control.health, master_term.as_deref(), timeout).await;
            let changes = control.health.tracker.lock().step(started.elapsed(), &state, &report.problems);
            let is_due = changes != ProblemChanges::default() && report.master.is_some();
            if let Some(master_term) = master_term.filter(|_| is_due)
                && let Err(failure) = master_term.submit_for_client(Command::RecordProblems(changes)).await
            {
                tracing::info!(failure = failure.text, "changes of the cluster's health are not recorded yet");
            }
        }
        let death = async { drop(views.wait_for(|view| deaths(&view.state) > known).await) };
        tokio::select! {
            () = guard::next_tick(SURVEY_INTERVAL) => {}
            () = death => tokio::time::sleep(TAKEOVER_DELAY).await,
        }
    }
}
