//! Polls this node's replicas for failures, resyncs, lost connections and long waits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent::{Agent, Member};
use model::DiskId;
use parking_lot::Mutex;
use protocol::disks::{PeerReport, ReplicaReport};
use protocol::health::{Disconnection, DiskDelays, Probes, StorageFacts};
use tokio::time::{Instant, timeout};

/// The interval while a disk lacks a copy or something waits.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
/// The interval otherwise. A query wakes every replica.
const LONG_INTERVAL: Duration = Duration::from_secs(4);
/// How long the disk process may fail to answer, as during its restart, before that is reported.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Shorter waits are not reported.
const MIN_WAIT_MS: u64 = 1000;
/// How long a wait is still reported. The next request of a slow disk starts from zero, which is no recovery.
const WAIT_TTL: Duration = Duration::from_secs(10);
/// A replica that is without a connection for less long is not reported: its disk process may be restarting.
const DISCONNECTION_THRESHOLD: Duration = Duration::from_secs(10);

/// Keeps the facts about replicas current, until it is dropped.
pub(super) async fn watch(member: &Member, agent: &Agent, facts: &Mutex<StorageFacts>) {
    let (mut waits, mut answered) = (Vec::<(Instant, DiskId, DiskDelays)>::new(), Instant::now());
    let (mut is_quiet, mut lost_since) = (false, BTreeMap::<Disconnection, Instant>::new());
    loop {
        guard::next_tick(SHORT_INTERVAL).await;
        // `None` on a node without replicas.
        let is_degraded = {
            let state = member.state();
            let own =
                state.instances.values().flat_map(|it| it.mirrors()).filter(|it| it.replica_on(member.id).is_some());
            own.map(|mirror| mirror.replicas.values().any(|replica| replica.member.is_none())).max()
        };
        let reply = match is_degraded {
            None => Ok(Vec::new()),
            Some(false) if is_quiet && answered.elapsed() + SHORT_INTERVAL / 2 < LONG_INTERVAL => continue,
            Some(_) => match timeout(QUERY_TIMEOUT, agent.disks.replicas_with_delays()).await {
                Ok(Err(_)) if answered.elapsed() < LONG_INTERVAL + QUERY_TIMEOUT => continue,
                Ok(reply) => reply.map_err(|failure| failure.text),
                Err(_) => Err("the disk process does not answer".to_owned()),
            },
        };
        let Some(replicas) = agent.probes.lock().record(Probes::REPLICAS, reply) else { continue };
        answered = Instant::now();

        let mut delays = BTreeMap::<DiskId, DiskDelays>::new();
        waits.retain(|(seen, ..)| seen.elapsed() < WAIT_TTL);
        for (report, now) in &replicas {
            if now.request_ms.max(now.device_ms) >= MIN_WAIT_MS {
                waits.push((answered, report.disk, now.clone()));
            }
            if !now.held_back.is_empty() {
                delays.insert(report.disk, now.clone());
            }
        }
        for (_, disk, wait) in &waits {
            let longest = delays.entry(*disk).or_default();
            longest.request_ms = longest.request_ms.max(wait.request_ms);
            longest.device_ms = longest.device_ms.max(wait.device_ms);
        }
        agent.probes.lock().delays = Some(delays);

        let mut facts = facts.lock();
        let lost = update(&mut facts, &replicas);
        lost_since.retain(|connection, _| lost.contains(connection));
        for connection in lost {
            if lost_since.entry(connection.clone()).or_insert(answered).elapsed() >= DISCONNECTION_THRESHOLD {
                facts.disconnected.insert(connection);
            }
        }
        is_quiet = facts.resyncs.is_empty() && facts.failed.is_empty() && waits.is_empty() && lost_since.is_empty();
    }
}

/// Updates the facts at once, so that a verification right after a repair passes. [`watch`] reports a failed query.
pub(super) async fn probe(agent: &Agent, facts: &Mutex<StorageFacts>) {
    if let Ok(Ok(replicas)) = timeout(QUERY_TIMEOUT, agent.disks.replicas_with_delays()).await {
        update(&mut facts.lock(), &replicas);
    }
}

/// Stores the resyncs and failures, and drops the disconnections that have ended. Returns all present ones.
fn update(facts: &mut StorageFacts, replicas: &[(ReplicaReport, DiskDelays)]) -> BTreeSet<Disconnection> {
    let reports = || replicas.iter().map(|(report, _)| report);
    let resync = |peer: &PeerReport| peer.resync.filter(|_| peer.connection == "SyncSource");
    facts.resyncs = reports().filter_map(|it| Some((it.disk, it.peers.iter().find_map(resync)?))).collect();
    facts.failed = reports().filter_map(|it| Some((it.disk, it.failed.clone()?))).collect();
    let mut lost = BTreeSet::new();
    // Only a primary needs its peers.
    for report in reports().filter(|report| report.role == "Primary") {
        for PeerReport { node, connection, refused, .. } in &report.peers {
            if !["Connected", "SyncSource", "SyncTarget"].contains(&connection.as_str()) {
                let why = refused.as_ref().map_or_else(|| connection.clone(), |why| format!("{connection}: {why}"));
                lost.insert(Disconnection { disk: report.disk, node: node.clone(), why });
            }
        }
    }
    facts.disconnected.retain(|connection| lost.contains(connection));
    lost
}
