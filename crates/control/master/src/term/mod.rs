//! One master term. A [`MasterTerm`] owns the lease server, the HA controller, the job runner, the master IP, the Raft
//! membership and the distribution of cluster keys.
//!
//! [`watch_leadership`] is the loop. When Raft elects this node, it commits an entry that begins the master term, then
//! runs those services until leadership or the Raft term changes. They are then dropped in mid-operation.
//!
//! Invariants:
//! - Raft leadership alone does not permit acting: the node first commits `BeginMasterTerm` in its own term.
//! - Every proposal and node RPC carries that term, so the state machine and the nodes reject a deposed master.
//! - Nothing in memory outlives the term. The next master resumes jobs and takeovers from the replicated state.
//! - A lease is granted only after a quorum has confirmed the term (L2).
//! - A leader whose state has a fault, or that lacks the cluster key, transfers the leadership instead (U6).
//! - The master IP is taken down before the role is handed over, and whenever the term ends.
//! - Leases and takeovers run in their own tasks, so jobs and clients cannot delay them.

pub(crate) mod fences;
mod master_ip;
mod readmit;
mod slow_log;
mod successor;
pub mod uplinks;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use agent::{Agent, Member, names, now, to_failure};
use consensus::{Committed, ProposeError};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use ha_controller::Failover;
use ha_rules::{STRICT_VOTERS, Times};
use jobs::{Runner, World};
use model::{Applied, ClusterChange, Command, HaSettings, Incarnation, JobId, NodeId, Proposal, State, voters};
use protocol::agent::NodeRpc;
use protocol::locks::LockRow;
use protocol::wire::ExemptAfter;
use protocol::{ErrorCode, Failure};
use rpc::Envelope;
use rpc::pool::Pool;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::successor::{candidates, stand_down};
use crate::archive::Archive;
use crate::backups::{SiteReturn, UnreadMarks};
use crate::leases::{FailureDetector, Inbox, LeaseServer};
use crate::{ControlPlane, scrub};

/// Polling interval for conditions that no event signals.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between checks for repairs that are due.
const REPAIR_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between checks for disks that are due for a scrub.
const SCRUB_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout for a change of Raft membership.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for a planned transfer of leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the expiry of the cluster CA and of the certificate from ACME is checked.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// One thread for jobs and one for failover: the load of both grows with the cluster.
static MASTER_POOL: Pool = Pool::new("master", 2, guard::priority::daemon_thread);

/// This node's services and state for one term as master.
pub struct MasterTerm {
    pub(crate) member: Arc<Member>,
    pub(crate) agent: Arc<Agent>,
    pub(crate) archive: Arc<Archive>,
    pub(crate) health: Arc<crate::health::HealthCache>,
    pub(crate) inspections: crate::health::Inspections,
    pub(crate) directories: crate::directories::Directories,
    incarnation: Incarnation,
    pub(crate) term: u64,
    /// Set when the role is about to be given up, so that the master IP is not brought up again. Held while the IP is
    /// brought up, so that this cannot race with taking it down.
    pub(crate) leaving: Mutex<bool>,
    pub(crate) lease_server: Arc<LeaseServer>,
    memory: ha_controller::FailoverState,
    /// Commit latency of the entry that began this term.
    pub(crate) commit: Duration,
    /// The key generated for a cluster that has none yet. Held while that key is being enabled.
    pub(crate) first_key: Mutex<Option<model::Uuid>>,
    /// The nodes that have lost their uplink.
    without_uplink: parking_lot::Mutex<BTreeSet<NodeId>>,
    /// The nodes whose states differed, without a majority, at the last comparison.
    pub(crate) undecided: parking_lot::Mutex<BTreeSet<NodeId>>,
    pub(crate) unread_marks: UnreadMarks,
    runner: OnceLock<Weak<Runner>>,
}

/// Runs a master term whenever this node is the Raft leader, until the Raft log is closed.
pub async fn watch_leadership(control: Arc<ControlPlane>) {
    let member = Arc::clone(&control.member);
    let mut statuses = member.log.watch_status();
    // A daemon that was killed as master may have left the master IP configured.
    drop_master_ip(&member, &control.agent).await;
    let mut faults = member.log.watch_fault();
    // A term in which this node was master and resigned because its state had a fault. It is not resumed: a new lease
    // server would not know what the old one had granted.
    let mut resigned = None;
    let mut site_return = SiteReturn::default();
    loop {
        let (is_leader, term, marks_deadline) = {
            let status = statuses.borrow_and_update();
            (status.is_leader, status.term, site_return.observe(status.leader.is_some(), Instant::now()))
        };
        if is_leader {
            let is_fit = faults.borrow_and_update().is_none() && resigned != Some(term);
            let duty = async {
                if is_fit { run_term(&control, term, marks_deadline).await } else { stand_down(&member).await }
            };
            let closed = tokio::select! {
                () = duty => false,
                ended = statuses.wait_for(|status| !status.is_leader || status.term != term) => ended.is_err(),
                Ok(()) = faults.changed(), if is_fit => {
                    resigned = Some(term);
                    false
                }
            };
            drop_master_ip(&member, &control.agent).await;
            if closed {
                return;
            }
        } else if statuses.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the polling interval for a condition that cannot arise within `margin`.
fn tick_interval(margin: Duration) -> Duration {
    if margin > 2 * TICK_INTERVAL { 2 * TICK_INTERVAL } else { TICK_INTERVAL }
}

/// Removes the master IP from this node, if it is configured here.
async fn drop_master_ip(member: &Member, agent: &Agent) {
    let state = member.state();
    if let Some(cluster) = &state.cluster
        && let Err(failure) = agent.networks.master_ip().down(cluster.address, cluster.netmask, &cluster.netdev).await
    {
        tracing::error!(failure = failure.text, "could not remove the master IP from this node");
    }
}

/// Unpublishes the master term when dropped, however the term ends.
struct TermGuard<'a>(&'a ControlPlane);

impl Drop for TermGuard<'_> {
    fn drop(&mut self) {
        self.0.master_term.send_replace(None);
    }
}

/// Becomes master and runs the master's services. The term ends when this future is dropped.
async fn run_term(control: &ControlPlane, term: u64, marks_deadline: Instant) {
    let member = Arc::clone(&control.member);
    let Some((master_term, inbox)) = become_master(control, term, marks_deadline).await else {
        // This node leads Raft but may not be master, or there is no cluster.
        tokio::time::sleep(TICK_INTERVAL).await;
        return;
    };
    tracing::info!(term, "this node is master now");
    control.master_term.send_replace(Some(Arc::clone(&master_term)));
    let _term = TermGuard(control);
    let runner = Runner::new(Arc::clone(&master_term) as Arc<dyn World>);
    // The runner holds the master term, so the reference back is weak.
    let _ = master_term.runner.set(Arc::downgrade(&runner));
    // Separate tasks, so that leases and takeovers never wait for the master's other work.
    let mut tasks = JoinSet::new();
    let (expiry_sender, expiries) = mpsc::unbounded_channel();
    let (suspicion_sender, suspicions) = mpsc::unbounded_channel();
    let detector = FailureDetector::new(master_term.lease_server.times(), suspicion_sender);
    tasks.spawn(Arc::clone(&master_term.lease_server).run(Arc::clone(&member), inbox, detector, expiry_sender));
    let own = Arc::clone(&master_term);
    tasks.spawn(MASTER_POOL.run(async move { own.failover().run(expiries, suspicions).await }));
    tasks.spawn(MASTER_POOL.run(runner.run()));
    let own = Arc::clone(&master_term);
    tasks.spawn(MASTER_POOL.run(async move { own.inspect_periodically().await }));
    let panics = async {
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
        }
    };
    let services = [
        master_term.watch_master_ip().boxed(),
        master_term.watch_members().boxed(),
        master_term.archive_periodically().boxed(),
        master_term.schedule_upkeep().boxed(),
        master_term.schedule_backups().boxed(),
        master_term.survey_sites().boxed(),
        master_term.compare_states_periodically().boxed(),
        master_term.maintain_keys().boxed(),
        master_term.sign_snapshots().boxed(),
        master_term.check_leases().boxed(),
        master_term.end_old_leases().boxed(),
        master_term.watch_uplinks().boxed(),
        crate::balance::run(&master_term).boxed(),
        crate::expiry::run(&master_term).boxed(),
        crate::directories::recheck::run(&master_term).boxed(),
        crate::projects::run(&master_term).boxed(),
        master_term.hand_over_if_log_is_slow().boxed(),
        master_term.hand_over_for_maintenance().boxed(),
        readmit::readmit_members(&member).boxed(),
        panics.boxed(),
    ];
    // Unlike `join!`, this polls only the service that was woken.
    let mut services = FuturesUnordered::from_iter(services);
    while services.next().await.is_some() {}
}

async fn become_master(control: &ControlPlane, term: u64, marks_deadline: Instant) -> Option<(Arc<MasterTerm>, Inbox)> {
    let member = &control.member;
    if let Err(error) = member.log.read_barrier(Duration::from_secs(2)).await {
        tracing::debug!(%error, "cannot become master yet");
        return None;
    }
    let state = member.state();
    state.cluster.as_ref()?;
    if !state.nodes.get(&member.id)?.may_be_master() {
        // The previous master is probably among them, and dead. If none accepts, this node stays leader and retries.
        if let Err(error) = member.log.transfer_to_any(&candidates(member), TRANSFER_TIMEOUT).await {
            tracing::info!(%error, "no candidate can become master yet");
        }
        return None;
    }
    if !member.signer.has_key(&state) {
        tracing::warn!("this node has not received the cluster key, so another master candidate has to be master");
        stand_down(member).await;
        return None;
    }
    let incarnation = state.incarnation;
    let raise = crate::upgrade::old_cluster::raise(&state);
    let master_term = (!raise.is_empty()).then_some(term);
    let commands = [vec![Command::BeginMasterTerm { node: member.id, term }], raise].concat();
    let proposal = Proposal { incarnation, master_term, at: now(), commands };
    let begun = Instant::now();
    match member.log.propose(proposal).await {
        Ok(_) => {}
        // After a daemon restart within one term, the entry is already committed.
        Err(_) if member.state().master_term == Some(model::MasterTerm { node: member.id, term }) => {}
        Err(error) => {
            tracing::info!(%error, term, "could not become master");
            return None;
        }
    }
    let commit = begun.elapsed();
    let (lease_server, inbox) =
        LeaseServer::new(Times::of(&member.state()), incarnation, term, Arc::clone(&control.voting));
    let master_term = MasterTerm {
        member: Arc::clone(member),
        agent: Arc::clone(&control.agent),
        archive: Arc::clone(&control.archive),
        health: Arc::clone(&control.health),
        inspections: Default::default(),
        incarnation,
        term,
        leaving: Mutex::default(),
        directories: Default::default(),
        undecided: parking_lot::Mutex::default(),
        lease_server: Arc::new(lease_server),
        memory: ha_controller::FailoverState::default(),
        commit,
        first_key: Mutex::default(),
        without_uplink: Default::default(),
        unread_marks: UnreadMarks::new(&member.state(), marks_deadline),
        runner: OnceLock::new(),
    };
    Some((Arc::new(master_term), inbox))
}

impl MasterTerm {
    pub(crate) fn log(&self) -> &dyn consensus::Log {
        &*self.member.log
    }

    /// Waits until the configuration meets a condition, which it may already do.
    pub(crate) async fn wait_for_configuration(&self, condition: impl Fn(&State) -> bool) {
        let mut views = self.log().watch_configuration();
        let is_closed = views.wait_for(|view| condition(&view.state)).await.is_err();
        if is_closed {
            // The master term is about to be dropped.
            std::future::pending::<()>().await;
        }
    }

    /// Returns the failover controller.
    pub fn failover(&self) -> Failover<'_> {
        Failover { master: self, memory: &self.memory }
    }

    /// Switches automatic failover. Disabling returns once every node is disarmed; arming happens in the background.
    pub(crate) async fn switch_ha(&self, on: bool) -> Result<(), Failure> {
        let change = ClusterChange { ha: Some(on), ..ClusterChange::default() };
        self.submit(vec![Command::ModifyCluster(change)]).await?;
        if on { Ok(()) } else { self.failover().disarm_all().await }
    }

    /// Changes the given settings of automatic failover, and returns all settings.
    pub(crate) async fn set_ha(
        &self,
        grace_s: Option<u32>,
        exempt: Option<ExemptAfter>,
    ) -> Result<HaSettings, Failure> {
        let _committing = crate::edits::COMMITTING.lock().await;
        let old = self.member.state().ha_settings;
        let new = changed_ha_settings(old, grace_s, exempt);
        if new != old {
            self.submit(vec![Command::SetHa(new)]).await?;
        }
        Ok(new)
    }

    /// Returns the locks that jobs hold or wait for.
    pub(crate) fn lock_rows(&self) -> Vec<(String, LockRow)> {
        self.runner.get().and_then(Weak::upgrade).map_or_else(Vec::new, |runner| runner.lock_rows())
    }

    /// Returns the job that a restart of each instance would wait for, by the instance's name.
    pub(crate) fn guest_holders(&self, state: &State) -> BTreeMap<String, JobId> {
        let mut holders = jobs::guests::controlled(state);
        holders.extend(self.runner.get().and_then(Weak::upgrade).into_iter().flat_map(|it| it.guest_holders()));
        holders
    }

    /// Hands the master role over to another node.
    pub(crate) async fn hand_over(&self, to: NodeId) -> Result<(), Failure> {
        let state = self.member.state();
        let Some(node) = state.nodes.get(&to) else {
            return Err(Failure::unknown("Node", to));
        };
        if !node.may_be_master() {
            let text = format!("Node '{}' is not a master candidate", node.name);
            return Err(Failure::refused(ErrorCode::WrongState, text));
        }
        *self.leaving.lock().await = true;
        let outcome = self.step_down(to).await;
        if let Err(failure) = &outcome {
            tracing::warn!(failure = failure.text, "the master role was not handed over");
            *self.leaving.lock().await = false;
        }
        outcome
    }

    async fn step_down(&self, to: NodeId) -> Result<(), Failure> {
        // Release the master IP first, so that two nodes never have it at once.
        let state = self.member.state();
        if state.address_owner == Some(self.member.id) {
            if let Some(cluster) = &state.cluster {
                self.agent.networks.master_ip().down(cluster.address, cluster.netmask, &cluster.netdev).await?;
            }
            self.propose(vec![Command::SetAddressOwner(None)]).await.map_err(|error| match error {
                jobs::ProposeError::Rejected(rejection) => rejection.into(),
                jobs::ProposeError::Interrupted => {
                    Failure::no_master("this node lost the master role during the handover")
                }
            })?;
        }
        if !self.log().status().voters.contains(&to) {
            let both = BTreeSet::from([self.member.id, to]);
            let wanted = voters(&state, &both, to);
            // In a cluster with one voter, both nodes vote during the transfer; the new master then corrects the set.
            let wanted = if wanted.len() < STRICT_VOTERS { both } else { wanted };
            if wanted.len() < STRICT_VOTERS {
                self.failover().disarm_all().await?;
            }
            self.log().set_voters(wanted, MEMBERSHIP_TIMEOUT).await.map_err(to_failure)?;
        }
        self.log().transfer_leader(to, TRANSFER_TIMEOUT).await.map_err(to_failure)
    }

    /// Destroys the cluster, which must consist of this node only.
    pub(crate) async fn destroy(&self) -> Result<(), Failure> {
        let state = self.member.state();
        if let Some(job) = state.jobs.values().find(|job| !job.status.is_final()) {
            let summary = job.ops.first().map_or("", |op| op.summary.as_str());
            return Err(Failure::refused(
                ErrorCode::WrongState,
                format!("Job {} ({summary}) has not ended yet", job.id),
            ));
        }
        // Dry run, so that a rejection comes before any side effect.
        State::clone(&state).apply(&self.proposal(vec![Command::Destroy])).map_err(Failure::from)?;
        let Some(cluster) = &state.cluster else { return Err(Failure::not_a_cluster()) };
        *self.leaving.lock().await = true;
        let outcome = async {
            // The master IP first: a daemon that crashes after the commit would no longer know the address.
            self.agent.networks.master_ip().down(cluster.address, cluster.netmask, &cluster.netdev).await?;
            self.submit(vec![Command::Destroy]).await
        };
        if let Err(failure) = outcome.await {
            *self.leaving.lock().await = false;
            return Err(failure);
        }
        self.member.request_leave();
        Ok(())
    }

    /// Keeps Raft's members and voters in line with the replicated state.
    async fn watch_members(&self) {
        let mut views = self.log().watch_configuration();
        let mut statuses = self.log().watch_status();
        loop {
            if !*self.leaving.lock().await {
                self.reconcile_members().await;
            }
            tokio::select! {
                _ = views.changed() => {}
                _ = statuses.changed() => {}
                () = guard::next_tick(TICK_INTERVAL * 4) => {}
            }
        }
    }

    async fn reconcile_members(&self) {
        let state = self.member.state();
        let status = self.log().status();
        let wanted = wanted_voters(&state, &status, self.member.id);
        if wanted != status.voters {
            if let Err(why) = self.may_change_voters(&state, &wanted).await {
                tracing::info!(why, "voters not changed yet");
                return;
            }
            match self.log().set_voters(wanted.clone(), MEMBERSHIP_TIMEOUT).await {
                Ok(()) => tracing::info!(voters = ?names(&state, &wanted), "voters changed"),
                Err(error) => tracing::info!(%error, "voters not changed yet"),
            }
            return;
        }
        for gone in status.members.keys().filter(|id| !state.nodes.contains_key(id)) {
            match self.log().remove(*gone, MEMBERSHIP_TIMEOUT).await {
                Ok(()) => self.member.client.forget(gone.0),
                Err(error) => tracing::info!(%error, node = %gone, "a removed node is still a Raft member"),
            }
        }
    }

    /// Prepares a change to these voters, or returns why it must wait. With fewer than three voters no node may be
    /// declared dead, so all are disarmed first (protocol, 7.3). Otherwise the leases of earlier masters must have
    /// expired, because new voters do not remember them (L6).
    async fn may_change_voters(&self, state: &State, wanted: &BTreeSet<NodeId>) -> Result<(), String> {
        if !state.nodes.values().any(|node| node.armed) {
            return Ok(());
        }
        if wanted.len() < STRICT_VOTERS {
            return self.failover().disarm_all().await.map_err(|failure| failure.text);
        }
        match self.lease_server.older_leases_expired() {
            true => Ok(()),
            false => Err("leases granted by an earlier master may not have expired yet".into()),
        }
    }

    /// Submits the scrubs, repairs and renewals that are due.
    async fn schedule_upkeep(&self) {
        let certificates = self.member.identity.cert_resolver().clone();
        tokio::join!(
            self.submit_when_due(SCRUB_CHECK_INTERVAL, |state, now| { scrub::due(state, now).map(scrub::job) }),
            self.submit_when_due(REPAIR_CHECK_INTERVAL, |state, now| {
                query::health::due_repair(state, now, |name| jobs::guests::controlled(state).contains_key(name))
            }),
            self.submit_when_due(RENEWAL_CHECK_INTERVAL, move |state, now| {
                query::health::due_renewal(state, certificates.expiry()?, now)
            }),
            self.submit_when_due(RENEWAL_CHECK_INTERVAL, query::health::certificate::due_order),
        );
    }

    async fn submit_when_due(
        &self,
        interval: Duration,
        due: impl Fn(&model::State, model::Timestamp) -> Option<model::NewJob> + Clone + Send + 'static,
    ) {
        loop {
            let (state, due) = (self.member.state(), due.clone());
            if let Some(job) = rpc::offload(move || due(&state, now())).await
                && let Err(failure) = self.submit(vec![Command::SubmitJob(job)]).await
            {
                // The queue is drained, or the term is ending. The next check retries.
                tracing::debug!(failure = failure.text, "could not submit a job that is due");
            }
            guard::next_tick(interval).await;
        }
    }

    pub(crate) fn envelope<T>(&self, payload: T, job: Option<JobId>) -> Envelope<T> {
        Envelope { inc: self.incarnation, term: self.term, job: job.map(|job| job.0), payload }
    }

    pub(crate) fn proposal(&self, commands: Vec<Command>) -> Proposal {
        Proposal { incarnation: self.incarnation, master_term: Some(self.term), at: now(), commands }
    }

    async fn append(&self, mut commands: Vec<Command>) -> Result<Committed, ProposeError> {
        self.member.encrypt_secrets(&mut commands)?;
        self.log().propose(self.proposal(commands)).await
    }

    /// Commits commands in this master term. The error distinguishes an unknown outcome from a rejection.
    pub async fn submit(&self, commands: Vec<Command>) -> Result<Vec<Applied>, Failure> {
        self.commit_entry(commands).await.map(|committed| committed.applied)
    }

    /// Like [`Self::submit`], for a client's request. Proposals are serialized, so one that waited on the request
    /// threads, which clients can keep busy, would delay a takeover queued behind it.
    pub(crate) async fn submit_for_client(self: &Arc<Self>, command: Command) -> Result<Vec<Applied>, Failure> {
        self.submit_all_for_client(vec![command]).await
    }

    /// Like [`Self::submit_for_client`], for commands that take effect together or not at all.
    pub(crate) async fn submit_all_for_client(
        self: &Arc<Self>,
        commands: Vec<Command>,
    ) -> Result<Vec<Applied>, Failure> {
        let master_term = Arc::clone(self);
        MASTER_POOL.run(async move { master_term.submit(commands).await }).await
    }

    /// Like [`Self::submit`], but also returns the entry's position in the Raft log.
    pub(crate) async fn commit_entry(&self, commands: Vec<Command>) -> Result<Committed, Failure> {
        match self.append(commands).await {
            Ok(committed) => Ok(committed),
            Err(ProposeError::Rejected(rejection)) => Err(rejection.into()),
            // The entry was not appended, so the outcome is known.
            Err(ProposeError::NotLeader { leader }) => Err(crate::requests::not_leader(&self.member, leader)),
            Err(error @ ProposeError::Unknown(_)) => Err(Failure::in_doubt(error.to_string())),
            Err(error) => Err(Failure::no_master(error.to_string())),
        }
    }

    pub(crate) async fn propose_now(&self, commands: Vec<Command>) -> Result<Vec<Applied>, jobs::ProposeError> {
        match self.append(commands).await {
            Ok(committed) => Ok(committed.applied),
            Err(ProposeError::Rejected(rejection)) => Err(jobs::ProposeError::Rejected(rejection)),
            Err(error) => {
                tracing::info!(%error, "the outcome of a proposal is unknown");
                Err(jobs::ProposeError::Interrupted)
            }
        }
    }

    /// Calls a node outside any job.
    pub(crate) async fn ask<R: NodeRpc>(
        &self,
        node: NodeId,
        call: R,
        within: Duration,
    ) -> Result<R::Response, jobs::CallError> {
        jobs::decode_reply::<R>(ha_controller::Master::ask(self, node, call.into(), within).await)
    }
}

/// Returns the desired voters among the current Raft members. A node that is still joining is ignored; otherwise the
/// number of voters would be even until it has joined.
fn wanted_voters(state: &State, status: &consensus::Status, master: NodeId) -> BTreeSet<NodeId> {
    if state.nodes.keys().all(|id| status.members.contains_key(id)) {
        return voters(state, &status.voters, master);
    }
    let mut members = state.clone();
    members.nodes.retain(|id, _| status.members.contains_key(id));
    voters(&members, &status.voters, master)
}

pub(crate) fn changed_ha_settings(old: HaSettings, grace_s: Option<u32>, exempt: Option<ExemptAfter>) -> HaSettings {
    let exempt_after_s = match exempt {
        Some(ExemptAfter::Seconds(seconds)) => Some(seconds),
        Some(ExemptAfter::Never) => None,
        None => old.exempt_after_s,
    };
    HaSettings { grace_s: grace_s.unwrap_or(old.grace_s), exempt_after_s }
}
