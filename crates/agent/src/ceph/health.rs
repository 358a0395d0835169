//! Probes Ceph in the background. Everything else reads the last result, and so never waits for Ceph.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::ceph::Phase;
use model::{NodeId, PoolId, State};
use protocol::Failure;
use protocol::health::{CephHealth, PoolSpace, PoolStates};
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep};

use super::Ceph;
use super::access::entry;
use super::programs::{COMMAND_TIMEOUT, Programs};
use crate::SharedProbes;
use crate::member::Member;
use crate::tasks::wait_for;

const PROBE_INTERVAL: Duration = Duration::from_secs(15);
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// Listing a pool takes a tenth of a second, most of it to start the program.
const SLOW_THRESHOLD: Duration = Duration::from_secs(5);

/// The output of `ceph status`.
#[derive(Deserialize)]
pub(super) struct Status {
    pub fsid: String,
    health: serde_json::Value,
}

impl Status {
    fn symptoms(&self) -> CephHealth {
        let find = |checks: &[&str]| {
            checks
                .iter()
                .find_map(|check| self.health["checks"][check]["summary"]["message"].as_str())
                .map(|message| format!("{message:.200}"))
        };
        CephHealth {
            slow: find(&["PG_AVAILABILITY", "SLOW_OPS"]),
            nearly_full: find(&["OSD_BACKFILLFULL", "OSD_NEARFULL", "POOL_NEAR_FULL"]),
            full: find(&["OSD_FULL", "POOL_FULL"]),
        }
    }
}

/// Returns a pool's space from the output of `ceph df`.
fn space(usage: &serde_json::Value, pool: &str) -> PoolSpace {
    let found = usage["pools"].as_array().into_iter().flatten().find(|entry| entry["name"] == pool);
    let mib = |field: &str| found.and_then(|entry| entry["stats"][field].as_u64()).unwrap_or(0) >> 20;
    PoolSpace { total_mib: mib("stored") + mib("max_avail"), free_mib: mib("max_avail") }
}

impl Ceph {
    /// Returns whether this server can use a pool; `None` if that is not known yet.
    pub(crate) fn pool_state(&self, pool: PoolId) -> Option<Result<(), String>> {
        // The probe would notice that only at its timeout.
        if let Ok(Err(no_route)) = self.programs().map(|programs| programs.source_addresses()) {
            return Some(Err(no_route.text));
        }
        self.pools.lock().get(&pool).cloned().map(|space| space.map(drop))
    }

    /// Returns the fenced servers whose entries someone has removed.
    pub(crate) async fn lost_fences(&self, state: &State) -> Result<BTreeSet<NodeId>, Failure> {
        #[derive(Deserialize)]
        struct OsdMap {
            blocklist: BTreeMap<String, IgnoredAny>,
        }
        let mut fenced = Vec::from_iter(
            state
                .ceph
                .clients
                .iter()
                .filter(|(id, client)| client.phase == Phase::Fenced && state.nodes.contains_key(id)),
        );
        if !fenced.is_empty() {
            let map: OsdMap = self.programs()?.query("ceph", &["osd", "dump"], COMMAND_TIMEOUT).await?;
            fenced.retain(|(_, client)| {
                client.addresses.iter().any(|address| !map.blocklist.contains_key(&entry(*address)))
            });
        }
        Ok(fenced.into_iter().map(|(id, _)| *id).collect())
    }
}

/// Returns the Ceph pools that a server can be expected to use now.
fn pools_of(state: &State, node: NodeId) -> BTreeMap<PoolId, &str> {
    let usable = state.pools.values().filter(|pool| state.ceph.is_open(node) && !pool.excluded.contains(&node));
    usable.filter_map(|pool| Some((pool.id, pool.ceph_pool()?))).collect()
}

async fn probe(programs: Programs, pools: &BTreeMap<PoolId, &str>) -> Result<(CephHealth, PoolStates), Failure> {
    let status: Status = programs.query("ceph", &["status"], PROBE_TIMEOUT).await?;
    if status.fsid != programs.connection.fsid {
        return Err(Failure::failed(format!("the monitors are of another Ceph cluster, {}", status.fsid)));
    }
    let usage = programs.query("ceph", &["df"], PROBE_TIMEOUT).await?;
    let (mut health, mut states) = (status.symptoms(), PoolStates::new());
    for (id, pool) in pools {
        // Unlike the commands above, this needs an OSD, and fails on a blocklisted server.
        let begun = Instant::now();
        let listing = programs.run("rbd", &["ls", pool], PROBE_TIMEOUT).await;
        if listing.is_ok() && begun.elapsed() > SLOW_THRESHOLD {
            health.slow.get_or_insert(format!("listing pool {pool} takes more than {} s", SLOW_THRESHOLD.as_secs()));
        }
        states.insert(*id, listing.map(|_| space(&usage, pool)).map_err(|error| Failure::from(error).text));
    }
    Ok((health, states))
}

/// Runs while this node is a member.
pub(crate) async fn watch(member: &Member, ceph: &Ceph, probes: &SharedProbes) {
    let publish = |health: Option<CephHealth>, states: PoolStates| {
        let old = std::mem::replace(&mut *ceph.pools.lock(), states.clone());
        let mut probes = probes.lock();
        probes.pools.retain(|id, _| !old.contains_key(id));
        probes.pools.extend(states);
        probes.ceph = health;
    };
    let mut views = member.log.watch_configuration();
    loop {
        let state = std::sync::Arc::clone(&views.borrow().state);
        let pools = pools_of(&state, member.id);
        let probing = async {
            loop {
                match async { probe(ceph.programs()?, &pools).await }.await {
                    Ok((health, states)) => publish(Some(health), states),
                    Err(failure) => publish(None, pools.keys().map(|id| (*id, Err(failure.text.clone()))).collect()),
                }
                sleep(PROBE_INTERVAL).await;
            }
        };
        // A result from before a fence or a change of the connection says nothing about the time after it.
        let has_changed =
            |now: &State| pools_of(now, member.id) != pools || now.ceph.connection != state.ceph.connection;
        tokio::select! {
            () = probing, if !pools.is_empty() => {}
            () = wait_for(&mut views, has_changed) => publish(None, PoolStates::new()),
        }
        if views.has_changed().is_err() {
            return;
        }
    }
}
