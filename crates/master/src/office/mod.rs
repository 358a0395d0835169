//! The master's office: what a node does while it leads.
//!
//! Being Raft's leader is not permission to act. The leader *takes office* by an entry of its own term; from then on it
//! proposes in the name of that term, and every order to a node carries it. When the term is over everything that was
//! under way here is dropped, and what was proposed too late is rejected by the state machine.

mod address;
mod fences;
mod successor;
pub mod uplinks;
mod welcome;
mod world;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use agent::{Member, names, now};
use consensus::{Committed, ProposeError};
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

use crate::archive::Archive;
use crate::leases::{Desk, Doubts, Inbox};
use crate::{ControlPlane, comparing};

/// How often the master looks after what no event announces.
pub(crate) const TICK: Duration = Duration::from_millis(250);
/// How often it is looked for disks that are to be compared.
const COMPARE: Duration = Duration::from_secs(60);
/// How long a change of members may take.
const MEMBERSHIP: Duration = Duration::from_secs(20);
/// How long a planned change of master may take.
const TRANSFER: Duration = Duration::from_secs(5);
/// A write to the master's log takes no longer on a disk that is good for one.
const SLOW_LOG: Duration = Duration::from_secs(1);
/// How long an office is kept at the least, however slow the log is; also after it could not be handed over.
const AT_LEAST: Duration = Duration::from_secs(20);

/// A thread for jobs and one for failover: the work of both grows with the cluster.
static MASTER: Pool = Pool::new("master", 2, guard::priority::daemon_thread);

/// One term in office.
pub struct Office {
    pub(crate) member: Arc<Member>,
    pub(crate) archive: Arc<Archive>,
    incarnation: Incarnation,
    pub(crate) term: u64,
    /// The office is about to be given up: the address is not taken again. Locked while it is brought up, so that it can't
    /// come up behind the back of whoever takes it off.
    pub(crate) leaving: Mutex<bool>,
    /// Where guards get their nodes' leases.
    pub(crate) desk: Arc<Desk>,
    /// What becomes of lives and guests that end.
    memory: ha_controller::Memory,
    /// How long the entry took by which it took office.
    pub(crate) commit: Duration,
    /// The cluster key that it has made for a cluster without one. Locked while that is put to use.
    pub(crate) first_key: Mutex<Option<model::Uuid>>,
    /// Runs its jobs.
    runner: OnceLock<Weak<Runner>>,
}

/// Takes office whenever this node leads, and leaves it when it does not any more.
pub async fn lead(control: Arc<ControlPlane>) {
    let member = Arc::clone(&control.member);
    let mut statuses = member.log.watch_status();
    // A daemon that was killed as master may have left the address behind.
    drop_address(&member).await;
    let mut faults = member.log.watch_fault();
    // A term that this node was master in, and gave up because of a fault of its state. It is not resumed: the new lease
    // server would not know what the old one has granted.
    let mut resigned = None;
    loop {
        let (leads, term) = {
            let status = statuses.borrow_and_update();
            (status.is_leader, status.term)
        };
        if leads {
            let is_fit = faults.borrow_and_update().is_none() && resigned != Some(term);
            let duty = async { if is_fit { serve(&control, term).await } else { stand_down(&member).await } };
            let closed = tokio::select! {
                () = duty => false,
                ended = statuses.wait_for(|status| !status.is_leader || status.term != term) => ended.is_err(),
                Ok(()) = faults.changed(), if is_fit => {
                    resigned = Some(term);
                    false
                }
            };
            drop_address(&member).await;
            if closed {
                return;
            }
        } else if statuses.changed().await.is_err() {
            return;
        }
    }
}

/// The other voters that may be master.
fn candidates(member: &Member) -> BTreeSet<NodeId> {
    let state = member.state();
    let may = |id: &NodeId| *id != member.id && state.nodes.get(id).is_some_and(|node| node.may_be_master());
    member.log.status().voters.into_iter().filter(may).collect()
}

/// Passes Raft leadership on, as a leader whose state has a fault must (protocol, U6). If no candidate takes it any voter
/// will do: a witness hands it back, in a new term.
async fn stand_down(member: &Member) {
    if member.log.transfer_to_any(&candidates(member), TRANSFER).await.is_err() {
        let others = member.log.status().voters.into_iter().filter(|id| *id != member.id).collect();
        if let Err(error) = member.log.transfer_to_any(&others, TRANSFER).await {
            tracing::info!(%error, "no other voter can lead yet");
        }
    }
    tokio::time::sleep(TICK).await;
}

/// Takes the cluster's address off this node, if it is on it.
async fn drop_address(member: &Member) {
    let state = member.state();
    if let Some(cluster) = &state.cluster
        && let Err(failure) = member.agent.address.down(cluster.address, cluster.netmask, &cluster.netdev).await
    {
        tracing::error!(failure = failure.text, "could not remove the master IP from this node");
    }
}

/// The end of a term, however it comes.
struct Term<'a>(&'a ControlPlane);

impl Drop for Term<'_> {
    fn drop(&mut self) {
        self.0.office.send_replace(None);
    }
}

/// One term, from taking office to its end, which comes by being dropped.
async fn serve(control: &ControlPlane, term: u64) {
    let member = Arc::clone(&control.member);
    let Some((office, inbox)) = take(control, term).await else {
        // Leads, but may not be master, or there is no cluster: a caretaker.
        tokio::time::sleep(TICK).await;
        return;
    };
    tracing::info!(term, "this node is master now");
    control.office.send_replace(Some(Arc::clone(&office)));
    let _term = Term(control);
    let runner = Runner::new(Arc::clone(&office) as Arc<dyn World>);
    // The runner has the office; the other way round it must not keep it alive.
    let _ = office.runner.set(Arc::downgrade(&runner));
    // In tasks of their own: leases and takeovers wait for nothing else that the master does.
    let mut tasks = JoinSet::new();
    let (sentences, condemned) = mpsc::unbounded_channel();
    let (silences, doubted) = mpsc::unbounded_channel();
    let doubts = Doubts::new(office.desk.times(), silences);
    tasks.spawn(Arc::clone(&office.desk).run(Arc::clone(&member), inbox, doubts, sentences));
    let own = Arc::clone(&office);
    tasks.spawn(MASTER.run(async move { own.failover().run(condemned, doubted).await }));
    tasks.spawn(MASTER.run(runner.run()));
    let bugs = async {
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
        }
    };
    tokio::join!(
        office.keep_address(),
        office.keep_members(),
        office.archive_periodically(),
        office.keep_compared(),
        office.compare_states_periodically(),
        office.maintain_keys(),
        office.sign_snapshots(),
        office.check_leases(),
        office.end_old_leases(),
        office.watch_uplinks(),
        office.leave_slow_log(),
        office.hand_over_for_maintenance(),
        welcome::welcome(&member),
        bugs
    );
}

async fn take(control: &ControlPlane, term: u64) -> Option<(Arc<Office>, Inbox)> {
    let member = &control.member;
    if let Err(error) = member.log.read_barrier(Duration::from_secs(2)).await {
        tracing::debug!(%error, "cannot become master yet");
        return None;
    }
    let state = member.state();
    state.cluster.as_ref()?;
    if !state.nodes.get(&member.id)?.may_be_master() {
        // The master before is likely to be among them, and dead. Without any this goes on as the caretaker, and tries again.
        if let Err(error) = member.log.transfer_to_any(&candidates(member), TRANSFER).await {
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
    let commands = vec![Command::TakeOffice { node: member.id, term }];
    let proposal = Proposal { incarnation, office: None, at: now(), commands };
    let begun = Instant::now();
    match member.log.propose(proposal).await {
        Ok(_) => {}
        // A restart of the daemon within one term finds itself in office already.
        Err(_) if member.state().office == Some(model::Office { node: member.id, term }) => {}
        Err(error) => {
            tracing::info!(%error, term, "could not become master");
            return None;
        }
    }
    let commit = begun.elapsed();
    let (desk, inbox) = Desk::new(Times::of(&member.state()), incarnation, term, Arc::clone(&control.voting));
    let office = Office {
        member: Arc::clone(member),
        archive: Arc::clone(&control.archive),
        incarnation,
        term,
        leaving: Mutex::default(),
        desk: Arc::new(desk),
        memory: ha_controller::Memory::default(),
        commit,
        first_key: Mutex::default(),
        runner: OnceLock::new(),
    };
    Some((Arc::new(office), inbox))
}

impl Office {
    pub(crate) fn log(&self) -> &dyn consensus::Log {
        &*self.member.log
    }

    /// What it does by itself to keep instances running.
    pub fn failover(&self) -> Failover<'_> {
        Failover { master: self, memory: &self.memory }
    }

    /// Switches automatic failover on or off. Off: when this returns every node is disarmed; on: the nodes are armed in the
    /// background, as soon as they can be.
    ///
    /// # Errors
    /// When it could not be committed.
    pub(crate) async fn switch_ha(&self, on: bool) -> Result<(), Failure> {
        let change = ClusterChange { ha: Some(on), ..ClusterChange::default() };
        self.submit(vec![Command::ModifyCluster(change)]).await?;
        if on { Ok(()) } else { self.failover().disarm_all().await }
    }

    /// Changes the settings of automatic failover that are given, and returns all of them.
    ///
    /// # Errors
    /// A value is out of range, or the change could not be committed.
    pub(crate) async fn set_ha(
        &self,
        grace_s: Option<u32>,
        exempt: Option<ExemptAfter>,
    ) -> Result<HaSettings, Failure> {
        let old = self.member.state().ha_settings;
        let exempt_after_s = match exempt {
            Some(ExemptAfter::Seconds(seconds)) => Some(seconds),
            Some(ExemptAfter::Never) => None,
            None => old.exempt_after_s,
        };
        let new = HaSettings { grace_s: grace_s.unwrap_or(old.grace_s), exempt_after_s };
        if new != old {
            self.submit(vec![Command::SetHa(new)]).await?;
        }
        Ok(new)
    }

    /// What its jobs have locked and wait for.
    pub(crate) fn lock_rows(&self) -> Vec<(String, LockRow)> {
        self.runner.get().and_then(Weak::upgrade).map_or_else(Vec::new, |runner| runner.lock_rows())
    }

    /// Gives up leadership in favour of another node.
    pub(crate) async fn hand_over(&self, to: NodeId) -> Result<(), Failure> {
        let state = self.member.state();
        let Some(node) = state.nodes.get(&to) else {
            return Err(Failure::unknown("Node", to));
        };
        if !node.may_be_master() {
            return Err(Failure::refused(
                ErrorCode::WrongState,
                format!("Node '{}' is not a master candidate", node.name),
            ));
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
        // The address goes first: at no time two nodes have it.
        let state = self.member.state();
        if state.address_owner == Some(self.member.id) {
            if let Some(cluster) = &state.cluster {
                self.member.agent.address.down(cluster.address, cluster.netmask, &cluster.netdev).await?;
            }
            self.propose(vec![Command::SetAddressOwner(None)]).await.map_err(|error| match error {
                jobs::ProposeError::Rejected(rejection) => rejection.into(),
                jobs::ProposeError::Interrupted => {
                    Failure::no_master("this node lost the master role during the handover")
                }
            })?;
        }
        let failed = |error: &dyn std::error::Error| Failure::failed(crate::chain(error));
        if !self.log().status().voters.contains(&to) {
            let both = BTreeSet::from([self.member.id, to]);
            let wanted = voters(&state, &both, to);
            // With a single vote both have it for the moment of the change; the new master puts that right.
            let wanted = if wanted.len() < STRICT_VOTERS { both } else { wanted };
            if wanted.len() < STRICT_VOTERS {
                self.failover().disarm_all().await?;
            }
            self.log().set_voters(wanted, MEMBERSHIP).await.map_err(|error| failed(&error))?;
        }
        self.log().transfer_leader(to, TRANSFER).await.map_err(|error| failed(&error))
    }

    /// Gives the office to another node when the log hardly gets on here (L10). A master that is short of processor time loses it
    /// without that: the others elect another one before a lease ends.
    async fn leave_slow_log(&self) {
        let mut looks = tokio::time::interval(TICK);
        looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut since = Instant::now();
        loop {
            looks.tick().await;
            let took = self.log().write_time();
            // Two nodes with slow disks must not send it to and fro, and each attempt takes the cluster's address off.
            if took < SLOW_LOG || since.elapsed() < AT_LEAST {
                continue;
            }
            let state = self.member.state();
            let status = self.log().status();
            let able = |id: &&NodeId| {
                let node = state.nodes.get(id).is_some_and(|node| node.may_be_master() && !node.dead);
                **id != self.member.id && node && self.desk.is_served(**id)
            };
            let Some(next) = status.voters.iter().find(able) else { continue };
            tracing::warn!(
                ?took,
                to = state.node_name(*next),
                "writes to the Raft log are slow; handing the master role over"
            );
            if let Err(failure) = self.hand_over(*next).await {
                tracing::warn!(%failure, "the handover failed; this node stays master");
                since = Instant::now();
            }
        }
    }

    /// Ends the cluster, which has this node only.
    pub(crate) async fn destroy(&self) -> Result<(), Failure> {
        let state = self.member.state();
        if let Some(job) = state.jobs.values().find(|job| !job.status.is_final()) {
            return Err(Failure::refused(
                ErrorCode::WrongState,
                format!("Job {} ({}) has not ended yet", job.id, job.ops.first().map_or("", |op| op.summary.as_str())),
            ));
        }
        // What will be refused is refused before anything is touched.
        State::clone(&state).apply(&self.proposal(vec![Command::Destroy])).map_err(Failure::from)?;
        let Some(cluster) = &state.cluster else { return Err(Failure::not_a_cluster()) };
        *self.leaving.lock().await = true;
        let outcome = async {
            // The address first: a daemon that dies behind the destruction would not know of it any more.
            self.member.agent.address.down(cluster.address, cluster.netmask, &cluster.netdev).await?;
            self.submit(vec![Command::Destroy]).await
        };
        if let Err(failure) = outcome.await {
            *self.leaving.lock().await = false;
            return Err(failure);
        }
        self.member.tell_to_leave();
        Ok(())
    }

    /// Keeps the log's members and voters as the state says they should be.
    async fn keep_members(&self) {
        let mut views = self.log().watch_configuration();
        let mut statuses = self.log().watch_status();
        loop {
            if !*self.leaving.lock().await {
                self.arrange_members().await;
            }
            tokio::select! {
                _ = views.changed() => {}
                _ = statuses.changed() => {}
                () = tokio::time::sleep(TICK * 4) => {}
            }
        }
    }

    async fn arrange_members(&self) {
        let state = self.member.state();
        let status = self.log().status();
        let wanted = wanted_voters(&state, &status, self.member.id);
        if wanted != status.voters {
            if let Err(why) = self.may_change_voters(&state, &wanted).await {
                tracing::info!(why, "voters not changed yet");
                return;
            }
            match self.log().set_voters(wanted.clone(), MEMBERSHIP).await {
                Ok(()) => tracing::info!(voters = ?names(&state, &wanted), "voters changed"),
                Err(error) => tracing::info!(%error, "voters not changed yet"),
            }
            return;
        }
        for gone in status.members.keys().filter(|id| !state.nodes.contains_key(id)) {
            match self.log().remove(*gone, MEMBERSHIP).await {
                Ok(()) => self.member.client.forget(gone.0),
                Err(error) => tracing::info!(%error, node = %gone, "a removed node is still a Raft member"),
            }
        }
    }

    /// Whether the voters may be changed to these. With fewer than three nobody may be declared dead any more, so the nodes
    /// are disarmed first (protocol, 7.3); and what older masters granted has to be over, because the new voters don't
    /// remember it (L6).
    async fn may_change_voters(&self, state: &State, wanted: &BTreeSet<NodeId>) -> Result<(), String> {
        if !state.nodes.values().any(|node| node.armed) {
            return Ok(());
        }
        if wanted.len() < STRICT_VOTERS {
            return self.failover().disarm_all().await.map_err(|failure| failure.text);
        }
        match self.desk.is_settled() {
            true => Ok(()),
            false => Err("leases granted by an earlier master may not have expired yet".into()),
        }
    }

    /// Has mirrored disks compared when it is time, one instance after the other.
    async fn keep_compared(&self) {
        loop {
            let state = self.member.state();
            if let Some(instance) = rpc::aside(move || comparing::due(&state, now()).cloned()).await {
                match comparing::job(&instance) {
                    Ok(job) => {
                        tracing::info!(instance = instance.name, "scheduling a comparison of the instance's replicas");
                        if let Err(failure) = self.submit(vec![Command::SubmitJob(job)]).await {
                            // The queue is drained, or the office ends. The next look knows.
                            tracing::info!(failure = failure.text, "could not submit the job that compares replicas");
                        }
                    }
                    Err(error) => tracing::error!(%error, "could not build the job that compares replicas"),
                }
            }
            tokio::time::sleep(COMPARE).await;
        }
    }

    pub(crate) fn order<T>(&self, payload: T, job: Option<JobId>) -> Envelope<T> {
        Envelope { inc: self.incarnation, term: self.term, job: job.map(|job| job.0), payload }
    }

    pub(crate) fn proposal(&self, commands: Vec<Command>) -> Proposal {
        Proposal { incarnation: self.incarnation, office: Some(self.term), at: now(), commands }
    }

    async fn append(&self, mut commands: Vec<Command>) -> Result<Committed, ProposeError> {
        self.member.encrypt_secrets(&mut commands)?;
        self.log().propose(self.proposal(commands)).await
    }

    /// Changes the state in the name of this office, and tells an outcome that is not known from a refusal.
    pub async fn submit(&self, commands: Vec<Command>) -> Result<Vec<Applied>, Failure> {
        self.commit_entry(commands).await.map(|committed| committed.applied)
    }

    /// As [`Self::submit`], for a client's request. Proposals take turns, so one that waited on the threads for requests,
    /// which clients can keep busy, would delay a takeover behind it.
    pub(crate) async fn submit_for_client(self: &Arc<Self>, command: Command) -> Result<Vec<Applied>, Failure> {
        let office = Arc::clone(self);
        MASTER.run(async move { office.submit(vec![command]).await }).await
    }

    /// As [`Self::submit`], with the place of the entry in the log.
    pub(crate) async fn commit_entry(&self, commands: Vec<Command>) -> Result<Committed, Failure> {
        match self.append(commands).await {
            Ok(committed) => Ok(committed),
            Err(ProposeError::Rejected(rejection)) => Err(rejection.into()),
            // It was not even appended.
            Err(ProposeError::NotLeader { .. }) => Err(crate::requests::no_master(&self.member)),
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

    /// Asks a node something that belongs to no job.
    pub(crate) async fn ask<R: NodeRpc>(
        &self,
        node: NodeId,
        call: R,
        within: Duration,
    ) -> Result<R::Response, jobs::CallError> {
        jobs::decode_reply::<R>(ha_controller::Master::ask(self, node, call.into(), within).await)
    }
}

/// Who should vote, of those that are members of the log already: a node that is only about to join counts for nothing, or
/// the number of votes would be even until it has.
fn wanted_voters(state: &State, status: &consensus::Status, master: NodeId) -> BTreeSet<NodeId> {
    if state.nodes.keys().all(|id| status.members.contains_key(id)) {
        return voters(state, &status.voters, master);
    }
    let mut members = state.clone();
    members.nodes.retain(|id, _| status.members.contains_key(id));
    voters(&members, &status.voters, master)
}
