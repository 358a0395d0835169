//! Keeps this node's copy of the audit trail complete, and answers queries from it.
//!
//! Each server derives the records of jobs from the state. The node that receives any other request sends its record to
//! all servers, before and after the request. Whatever a server has missed, it fetches from the others: every minute,
//! and before a query. A witness keeps no copy.
//!
//! Nothing here can fail a request, or delay one by more than twice [`RECORD_TIMEOUT`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use agent::{Agent, Member, now};
use audit::{Arrivals, Batch, Follower, Settings, Trail};
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use model::{JobId, Level, NodeId, State, Timestamp};
use parking_lot::Mutex;
use protocol::audit::{AuditPage, AuditTrail, Origin, Outcome, Record};
use protocol::{ErrorCode, Failure};
use rpc::Lane;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// Path on the node port: stores records. The answer says whether they are durable.
pub(crate) const ADD_PATH: &str = "/audit-add";
/// Path on the node port: returns the [`Arrivals`] after the one in the request.
pub(crate) const FETCH_PATH: &str = "/audit-fetch";
/// Path on the node port: answers a query for a node that has no usable copy.
pub(crate) const SEARCH_PATH: &str = "/audit-search";

const SYSLOG_SOCKET: &str = "/dev/log";

/// How long a request waits for its record to become durable here and on another server.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a query waits for the other servers' newest records.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a job that the master has accepted may take to appear in this node's state.
const JOB_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two looks at the state. A finished job stays there for at least three seconds.
const FOLLOW_DELAY: Duration = Duration::from_millis(100);
const FETCH_INTERVAL: Duration = Duration::from_secs(60);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The refusals that are on their way to other servers at once. Those fetch the rest of a flood later.
const REFUSALS_IN_FLIGHT: usize = 8;

/// This node's part in the audit trail, for as long as it is a member.
pub(crate) struct Auditor {
    member: Arc<Member>,
    trail: Arc<Trail>,
    follower: Mutex<Follower>,
    refusals: Arc<Semaphore>,
}

fn is_on(state: &State) -> bool {
    state.level >= Level::AUDIT_TRAIL && state.cluster.is_some()
}

fn keeps_copy(state: &State, node: NodeId) -> bool {
    is_on(state) && state.nodes.get(&node).is_some_and(|node| !node.is_witness())
}

fn retention_days(state: &State) -> u32 {
    state.cluster.as_ref().map_or(model::settings::AUDIT_DAYS, |cluster| cluster.settings.audit_days())
}

/// Returns the time before which records have expired.
fn cutoff(state: &State) -> Timestamp {
    Timestamp(now().0.saturating_sub(u64::from(retention_days(state)) * 86_400_000_000))
}

impl Auditor {
    pub(crate) fn new(member: Arc<Member>) -> Arc<Self> {
        // The file outlasts the membership, as the last copy may. Its name keeps it out of another cluster's trail.
        let path = member.config.state_dir.join(format!("audit/{}.redb", member.identity.cluster_id()));
        let trail = Trail::new(Settings { path, syslog: SYSLOG_SOCKET.into() });
        Arc::new(Self {
            member,
            trail,
            follower: Mutex::default(),
            refusals: Arc::new(Semaphore::new(REFUSALS_IN_FLIGHT)),
        })
    }

    /// Returns the other servers, each with whether it is worth asking.
    fn peers(&self, state: &State) -> BTreeMap<NodeId, bool> {
        let others = state.nodes.iter().filter(|(id, _)| **id != self.member.id && keeps_copy(state, **id));
        others.map(|(id, node)| (*id, !node.dead && !node.offline)).collect()
    }

    pub(crate) async fn run(self: Arc<Self>, agent: Arc<Agent>) {
        let mut views = self.member.log.watch_configuration();
        if views.wait_for(|view| keeps_copy(&view.state, self.member.id)).await.is_err() {
            return;
        }
        self.follow();
        let follow = async {
            let mut views = self.member.log.watch();
            loop {
                self.follow();
                tokio::time::sleep(FOLLOW_DELAY).await;
                if views.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::join!(self.trail.run(), follow, self.keep_up(), self.report(&agent));
    }

    /// Queues the records that are new in the state.
    fn follow(&self) {
        let mut follower = self.follower.lock();
        // Read under the lock, so that the follower never gets an older state after a newer one.
        let state = self.member.state();
        if !keeps_copy(&state, self.member.id) {
            return;
        }
        self.trail.configure(
            self.member.name(),
            state.cluster.as_ref().is_some_and(|cluster| cluster.settings.audit_syslog()),
        );
        let records = follower.follow(&state);
        if !records.is_empty() {
            drop(self.trail.add(records));
        }
    }

    /// Fetches and expires records.
    async fn keep_up(&self) {
        let mut expired_at = Instant::now();
        loop {
            let state = self.member.state();
            let peers = Vec::from_iter(self.peers(&state).into_iter().filter(|(_, is_up)| *is_up).map(|(id, _)| id));
            for peer in peers.into_iter().filter(|_| keeps_copy(&state, self.member.id)) {
                if let Err(why) = self.fetch(peer).await {
                    tracing::debug!(why, node = state.node_name(peer), "can't fetch the audit trail");
                }
            }
            if expired_at.elapsed() >= EXPIRY_INTERVAL {
                expired_at = Instant::now();
                if let Err(why) = self.trail.expire(cutoff(&state)).await {
                    tracing::warn!(why, "can't remove old records from the audit trail");
                }
            }
            drop(state);
            guard::next_tick(FETCH_INTERVAL).await;
        }
    }

    /// Copies what a server has, and this node lacks.
    async fn fetch(&self, peer: NodeId) -> Result<(), String> {
        loop {
            let (after, begins) = self.trail.read(move |store| Ok((store.cursor(peer)?, store.begins()?))).await?;
            let request = self.member.envelope(after);
            let answer: Result<Arrivals, String> =
                self.member.call(peer, Lane::Bulk, FETCH_PATH, &request, READ_TIMEOUT).await?;
            let Arrivals { records, next, more } = answer?;
            if next == after || (records.is_empty() && next > after) {
                return Ok(());
            }
            let read = |json: &String| {
                serde_json::from_str(json).unwrap_or_else(|_| {
                    let name = self.member.state().node_name(peer);
                    audit::gap_of_day(now(), "", &format!("{name} has records that {} can't read.", self.member.name()))
                })
            };
            let mut records: Vec<Record> = records.iter().map(read).collect();
            // What has expired here must not return. A clock that is far ahead must not refuse everything.
            let cutoff = cutoff(&self.member.state()).min(begins.unwrap_or_default());
            records.retain(|record| record.at >= cutoff);
            self.trail.store_fetched(Batch { records, cursor: Some((peer, next)) }).await?;
            if !more {
                return Ok(());
            }
        }
    }

    /// Keeps the node's facts current.
    async fn report(&self, agent: &Agent) {
        loop {
            let storing = self.trail.write_failure().map(|why| format!("store the audit trail: {why}"));
            let sending = self.trail.syslog_failure().map(|why| format!("send the audit trail to syslog: {why}"));
            agent.probes.lock().audit_failure = storing.or(sending);
            guard::next_tick(REPORT_INTERVAL).await;
        }
    }

    /// Records what this node was asked.
    pub(crate) async fn record(self: &Arc<Self>, mut record: Record) {
        let state = self.member.state();
        if !is_on(&state) {
            return;
        }
        record.origin.get_or_insert_default().node = Some(self.member.name());
        for object in &mut record.objects {
            object.uuid = state.instance_by_name(&object.name).map(|instance| instance.id);
        }
        let is_refusal = record.outcome == Outcome::Refused;
        let records = Vec::from_iter(misdated(&state, &record).into_iter().chain([record]));
        if !is_refusal {
            return self.publish(records).await;
        }
        // Anybody can cause a refusal, so none is waited for.
        match Arc::clone(&self.refusals).try_acquire_owned() {
            Ok(permit) => {
                let (auditor, records) = (Arc::clone(self), records.clone());
                tokio::spawn(async move { (auditor.publish(records).await, permit) });
            }
            Err(_) => tracing::debug!("a refusal is left for the other servers to fetch"),
        }
        if keeps_copy(&state, self.member.id) {
            drop(self.trail.add(records));
        }
    }

    /// Adds to a job's records where it came from, which the state does not know.
    pub(crate) fn record_origin(self: &Arc<Self>, job: JobId, origin: Origin) {
        if !is_on(&self.member.state()) {
            return;
        }
        let (auditor, origin) = (Arc::clone(self), Origin { node: Some(self.member.name()), ..origin });
        tokio::spawn(async move {
            let mut views = auditor.member.log.watch();
            if timeout(JOB_TIMEOUT, views.wait_for(|view| view.state.last_job >= job.0)).await.is_err() {
                return;
            }
            let state = auditor.member.state();
            let mut records = state.jobs.get(&job).map(|job| audit::of_job(&state, job)).unwrap_or_default();
            records.iter_mut().for_each(|record| record.origin = Some(origin.clone()));
            if !records.is_empty() {
                auditor.publish(records).await;
            }
        });
    }

    /// Sends records to all servers, and waits until they are durable here and on one other.
    async fn publish(&self, records: Vec<Record>) {
        let state = self.member.state();
        let request = Arc::new(self.member.envelope(records.clone()));
        let send = |peer: NodeId| {
            let (member, request) = (Arc::clone(&self.member), Arc::clone(&request));
            // In a task, so that the slower servers get the records too.
            tokio::spawn(
                async move { member.call::<_, bool>(peer, Lane::Bulk, ADD_PATH, &*request, RECORD_TIMEOUT).await },
            )
        };
        let up = self.peers(&state).into_iter().filter(|(_, is_up)| *is_up);
        let mut sent: FuturesUnordered<_> = up.map(|(peer, _)| send(peer)).collect();
        if keeps_copy(&state, self.member.id) {
            // After the timeout the records stay queued.
            let _ = timeout(RECORD_TIMEOUT, self.trail.add(records)).await;
        }
        while let Some(answer) = sent.next().await {
            if matches!(answer, Ok(Ok(true))) {
                return;
            }
        }
    }

    /// Answers [`ADD_PATH`].
    pub(crate) async fn add(&self, records: Vec<Record>) -> bool {
        keeps_copy(&self.member.state(), self.member.id)
            && timeout(RECORD_TIMEOUT, self.trail.add(records)).await.unwrap_or(false)
    }

    /// Answers [`FETCH_PATH`].
    pub(crate) async fn arrivals(&self, after: u64) -> Result<Arrivals, String> {
        self.check_copy()?;
        // A hung disk must not hide the records that it holds already.
        let _ = timeout(RECORD_TIMEOUT, self.trail.flush()).await;
        in_time(self.trail.read(move |store| store.arrivals(after))).await
    }

    fn check_copy(&self) -> Result<(), String> {
        if keeps_copy(&self.member.state(), self.member.id) { Ok(()) } else { Err("it keeps no copy".into()) }
    }

    /// Answers a client's query, from this node's copy or else from another's. It needs no master.
    pub(crate) async fn answer(&self, query: &AuditTrail) -> Result<AuditPage, Failure> {
        let state = self.member.state();
        state.require(Level::AUDIT_TRAIL, "The audit trail")?;
        if self.member.check_console(self.member.id).is_err() {
            let text = "A witness does not keep the audit trail, and may not read it. Run this on a server";
            return Err(Failure::refused(ErrorCode::WrongState, text));
        }
        let mut failures = Vec::new();
        let has_copy = keeps_copy(&state, self.member.id);
        let is_failing = self.trail.write_failure().is_some();
        // A copy that can't be written lacks the newest records, so it is the last choice.
        let mut servers = Vec::from_iter(self.peers(&state).into_iter().filter(|(_, is_up)| *is_up).map(|(id, _)| id));
        if has_copy {
            servers.insert(if is_failing { servers.len() } else { 0 }, self.member.id);
        }
        for server in servers {
            let page = if server == self.member.id {
                self.search(query.clone()).await
            } else {
                let (request, within) = (self.member.envelope(query), 2 * READ_TIMEOUT);
                self.member
                    .call::<_, Result<AuditPage, String>>(server, Lane::Bulk, SEARCH_PATH, &request, within)
                    .await
                    .flatten()
            };
            match page {
                Ok(page) => return Ok(page),
                Err(why) => failures.push(format!("{}: {why}", state.node_name(server))),
            }
        }
        Err(Failure::failed(format!(
            "No server can read the audit trail ({}). See 'cardume status'",
            failures.join("; ")
        )))
    }

    /// Searches this node's copy; also for [`SEARCH_PATH`].
    pub(crate) async fn search(&self, query: AuditTrail) -> Result<AuditPage, String> {
        self.check_copy()?;
        let warnings = if query.before.is_none() { self.catch_up().await } else { Vec::new() };
        let state = self.member.state();
        let aliases = query.object.as_deref().map(|name| aliases(&state, name)).unwrap_or_default();
        let mut page = in_time(self.trail.read(move |store| store.search(&query, &aliases))).await?;
        page.warnings.extend(warnings);
        Ok(AuditPage { retention_days: retention_days(&state), ..page })
    }

    /// Brings this node's copy up to date, and says what it may still lack.
    async fn catch_up(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let own = self.member.name();
        if !crate::events::catch_up(&self.member).await {
            warnings.push(format!("{own} has no master, so the newest jobs may be missing."));
        }
        self.follow();
        let state = self.member.state();
        let fetch = async |(peer, is_up): (NodeId, bool)| {
            let name = state.node_name(peer);
            let why = match is_up {
                false => "it is down".to_owned(),
                true => match timeout(CATCH_UP_TIMEOUT, self.fetch(peer)).await {
                    Ok(fetched) => fetched.err()?,
                    Err(_) => "it is slow to answer, or its records are still being copied".to_owned(),
                },
            };
            Some(format!("Records that only {name} has are missing: {why}."))
        };
        let fetches = Vec::from_iter(self.peers(&state).into_iter().map(fetch));
        let (missing, flushed) = tokio::join!(join_all(fetches), timeout(CATCH_UP_TIMEOUT, self.trail.flush()));
        warnings.extend(missing.into_iter().flatten());
        if flushed != Ok(true) {
            let why = self.trail.write_failure().unwrap_or_else(|| "its disk is slow".into());
            warnings.push(format!("The newest records may be missing, because {own} has not stored them yet: {why}."));
        }
        warnings
    }
}

/// Returns a gap if this node's clock is days behind the cluster's. The record is then outside the period in which it is
/// looked for, and expires early.
fn misdated(state: &State, record: &Record) -> Option<Record> {
    let latest = state.events.after(0).next_back()?.at;
    let node = record.origin.as_ref()?.node.as_ref()?;
    (record.at.plus_seconds(2 * 86_400) < latest).then(|| {
        audit::gap_of_day(latest, "", &format!("The clock of {node} was behind, so its records have too early a time."))
    })
}

async fn in_time<T>(read: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    timeout(READ_TIMEOUT, read).await.map_err(|_| "its disk does not answer".to_owned())?
}

/// Returns the full name of the instance or node that a typed name means now, and the instance's UUID.
fn aliases(state: &State, typed: &str) -> Vec<String> {
    let Ok(Some(name)) = state.host_names().lookup(typed) else { return Vec::new() };
    let uuid = state.instance_by_name(name).map(|instance| instance.id.to_string());
    uuid.into_iter().chain([name.to_owned()]).collect()
}
