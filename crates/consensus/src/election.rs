//! Heartbeats, election timeouts and pre-votes (protocol, 8.7).
//!
//! openraft's timers are fixed at startup, and it waits for a vote no longer than an election timeout. Ours must scale
//! with the cluster's lease, and must wait as long as a voter's fsync takes. So openraft's timers are disabled and
//! replaced by these. They only decide when an election starts; safety does not depend on them.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::VoteRequest;
use openraft::{AsyncRuntime, Instant as _, RaftMetrics, ServerState};
use parking_lot::Mutex;
use rand::RngExt as _;

use crate::config::Config;
use crate::consensus::RaftOf;
use crate::mutant::Mutant;
use crate::network::Network;
use crate::types::{LogId, Types, Vote};

/// The longest sleep of a timer, so that a shorter lease takes effect within this time.
const TIMER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A member's timing settings and the reference times of its timers.
pub(crate) struct Timers<Rt: AsyncRuntime>(Mutex<Inner<Rt>>);

struct Inner<Rt: AsyncRuntime> {
    config: Config,
    /// When a leader's message last arrived.
    leader: Option<Rt::Instant>,
    /// The same, or when this member last stored a vote for another member or its own victory.
    contact: Option<Rt::Instant>,
    /// When this member started or last stood for election.
    campaign: Rt::Instant,
    /// A vote is being written to disk.
    saving: bool,
    /// The leader whose entries this member last acknowledged, and up to which log ID.
    acknowledged: Option<(Vote, Option<LogId>)>,
}

impl<Rt: AsyncRuntime> Timers<Rt> {
    pub(crate) fn new(config: Config) -> Arc<Self> {
        let campaign = Rt::Instant::now();
        let inner = Inner { config, leader: None, contact: None, campaign, saving: false, acknowledged: None };
        Arc::new(Self(Mutex::new(inner)))
    }

    pub(crate) fn config(&self) -> Config {
        self.0.lock().config.clone()
    }

    pub(crate) fn set_lease(&self, lease_ms: u32) {
        let config = &mut self.0.lock().config;
        *config = config.with_lease(lease_ms);
    }

    /// Records that a leader's message has arrived. The reply may have to wait for the disk, but the election timer is
    /// reset at once.
    pub(crate) fn record_leader_contact(&self) {
        let (mut inner, now) = (self.0.lock(), Some(Rt::Instant::now()));
        (inner.leader, inner.contact) = (now, now);
    }

    pub(crate) fn saving_vote(&self) {
        self.0.lock().saving = true;
    }

    /// Records that a vote is durable. `is_candidacy` means a vote for itself in an election that it has not yet won.
    pub(crate) fn saved_vote(&self, is_candidacy: bool) {
        let (mut inner, now) = (self.0.lock(), Rt::Instant::now());
        inner.saving = false;
        match is_candidacy {
            true => inner.campaign = now,
            false => inner.contact = Some(now),
        }
    }

    /// Records that this member's log is durable and matches this leader's up to `last`.
    pub(crate) fn acknowledge(&self, vote: Vote, last: Option<LogId>) {
        let known = &mut self.0.lock().acknowledged;
        match known {
            Some((same, upto)) if *same == vote => *upto = last.max(*upto),
            _ => *known = Some((vote, last)),
        }
    }

    /// Whether this was already acknowledged to that leader.
    pub(crate) fn has_acknowledged(&self, vote: Vote, last: Option<LogId>) -> bool {
        last.is_none() || self.0.lock().acknowledged.is_some_and(|(same, upto)| same == vote && last <= upto)
    }

    /// Whether a leader, possibly this member, is known to be alive. If so, this member votes for no other.
    pub(crate) fn has_leader(&self, metrics: &RaftMetrics<Types<Rt>>) -> bool {
        let inner = self.0.lock();
        inner.leader.is_some_and(|at| at.elapsed() < inner.config.lease)
            || quorum_age(metrics).is_some_and(|age| age < inner.config.lease)
    }

    /// Whether an election that this member has voted in may still succeed. If so it grants no pre-vote: a new term
    /// would need another fsync, and a slow voter would never catch up.
    pub(crate) fn is_electing(&self) -> bool {
        let inner = self.0.lock();
        let is_voting = inner.saving || inner.contact.is_some_and(|at| at.elapsed() < inner.config.lease);
        is_voting && !inner.config.is_mutant(Mutant::PreVoteWhileVoting)
    }

    /// Returns the time until this member stands for election. `chance` is a random number from 0 to 1.
    fn until_election(&self, chance: f64) -> Duration {
        let inner = self.0.lock();
        let config = &inner.config;
        if inner.saving {
            return TIMER_POLL_INTERVAL;
        }
        let spread = config.election_spread + config.lease.saturating_sub(config.election_spread).mul_f64(chance);
        let (after_contact, after_campaign) = match config.is_witness {
            true => (3 * config.election_max(), 3 * config.election_max()),
            false => (config.lease + spread, spread),
        };
        let contact = inner.contact.map_or(Duration::ZERO, |at| after_contact.saturating_sub(at.elapsed()));
        contact.max(after_campaign.saturating_sub(inner.campaign.elapsed()))
    }
}

/// See [`crate::Log::quorum_age`].
pub(crate) fn quorum_age<Rt: AsyncRuntime>(metrics: &RaftMetrics<Types<Rt>>) -> Option<Duration> {
    if metrics.state != ServerState::Leader {
        return None;
    }
    if metrics.membership_config.voter_ids().eq([metrics.id]) {
        // A sole voter is always its own majority, even when there is nothing to replicate.
        return Some(Duration::ZERO);
    }
    Some(metrics.last_quorum_acked?.elapsed())
}

/// Sends heartbeats while this member leads, until it is stopped or dropped.
pub(crate) async fn send_heartbeats<Rt: AsyncRuntime>(raft: Weak<RaftOf<Rt>>, timers: Arc<Timers<Rt>>) {
    let mut last = Rt::Instant::now();
    loop {
        let left = timers.config().heartbeat.saturating_sub(last.elapsed());
        if !left.is_zero() {
            Rt::sleep(left.min(TIMER_POLL_INTERVAL)).await;
            continue;
        }
        last = Rt::Instant::now();
        let Some(raft) = raft.upgrade() else { return };
        let (runs, leads) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.running_state.is_ok(), metrics.state == ServerState::Leader)
        };
        if !runs || leads && raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

/// Stands for election whenever the election timeout expires, until this member is stopped or dropped.
pub(crate) async fn hold_elections<Rt: AsyncRuntime>(raft: Weak<RaftOf<Rt>>, network: Network<Rt>) {
    let timers = &network.timers;
    let mut chance = Rt::thread_rng().random_range(0.0..1.0);
    // A member with a log knows its voters once openraft has loaded it.
    let mut is_first = network.store.last().is_some();
    if let Some(mut metrics) = raft.upgrade().filter(|_| is_first).map(|raft| raft.metrics()) {
        let is_read = metrics.wait_until(|metrics| metrics.membership_config.log_id().is_some());
        drop(Rt::timeout(Duration::from_secs(1), is_read).await);
    }
    loop {
        let Some(raft) = raft.upgrade() else { return };
        let (votes, is_sole) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            if metrics.running_state.is_err() {
                return;
            }
            // A member whose removal is not committed yet may have the only electable log.
            let mut voters =
                metrics.membership_config.voter_ids().chain(metrics.committed_membership_config.voter_ids());
            let votes = metrics.state != ServerState::Leader && voters.any(|id| id == metrics.id);
            (votes, metrics.membership_config.voter_ids().eq([metrics.id]))
        };
        // A sole voter need not wait at startup.
        let at_once = std::mem::take(&mut is_first) && is_sole;
        let left = if at_once { Duration::ZERO } else { timers.until_election(chance) };
        if !votes || !left.is_zero() {
            drop(raft);
            Rt::sleep(if votes { left.min(TIMER_POLL_INTERVAL) } else { TIMER_POLL_INTERVAL }).await;
            continue;
        }
        chance = Rt::thread_rng().random_range(0.0..1.0);
        timers.0.lock().campaign = Rt::Instant::now();
        if campaign(&raft, &network).await.is_err() {
            return;
        }
    }
}

/// Runs Raft's pre-vote, and starts an election if a majority would grant it.
pub(crate) async fn campaign<Rt: AsyncRuntime>(
    raft: &RaftOf<Rt>,
    network: &Network<Rt>,
) -> Result<(), openraft::errors::Fatal<Types<Rt>>> {
    let (store, timers) = (&network.store, &network.timers);
    let members = Arc::clone(&raft.metrics().borrow_watched().membership_config);
    let (me, before, last) = (store.owner().0, store.vote(), store.last());
    let vote = Vote::new(before.map_or(0, |vote| vote.leader_id.term) + 1, me);
    let voters: BTreeSet<u64> = members.voter_ids().collect();
    let mut answers: FuturesUnordered<_> = (members.membership().nodes())
        .filter(|(id, _)| **id != me && voters.contains(*id))
        .map(|(id, info)| {
            let (id, peer) = (*id, network.peer(*id, info));
            async move { (id, peer.ask_pre_vote(vote, last).await) }
        })
        .collect();
    let mut granted = BTreeSet::from([me]);
    let configurations = members.membership().get_joint_config();
    while !configurations.iter().all(|voters| voters.intersection(&granted).count() * 2 > voters.len()) {
        match answers.next().await {
            None => return Ok(()),
            Some((_, Err(_))) => {}
            Some((id, Ok(answer))) if answer.vote_granted => drop(granted.insert(id)),
            // Adopt the higher term, or a member with the longest log and a low term could never be elected.
            Some((_, Ok(answer))) if answer.vote.leader_id.term >= vote.leader_id.term => {
                if !timers.is_electing() {
                    let mut request = VoteRequest::new(Vote { committed: false, ..answer.vote }, last);
                    request.leadership_transfer = true;
                    // An error means that this member has stopped, which the next step detects.
                    drop(raft.vote(request).await);
                }
                return Ok(());
            }
            Some((_, Ok(_))) => {}
        }
    }
    if store.vote() != before || timers.is_electing() {
        return Ok(());
    }
    raft.trigger().elect(false).await
}
