//! Timings and sizes.

use std::time::Duration;

use openraft::SnapshotPolicy;

use crate::mutant::Mutant;

/// How long a member may take to store a vote or entries: the fsync that is under way and its own, of up to a second each.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_millis(2500);

/// How consensus behaves on one member.
///
/// A follower starts an election when it has not heard of the leader for `lease` plus a random part of
/// `election_spread`: with the defaults 450 to 600 ms, which together with one round of votes stays within the election
/// bound E = 650 ms of the protocol's arithmetic. Within `lease` of the last contact it votes for nobody else, and a
/// leader that no majority has answered for that long takes no proposals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// How often the leader calls each follower when there is nothing to replicate.
    pub heartbeat: Duration,
    /// How long a contact with the leader holds. At least two heartbeats, or one lost message unseats the leader.
    pub lease: Duration,
    /// Least of the random time that is added to `lease` before an election; the greatest is `lease` itself.
    pub election_spread: Duration,
    /// How long [`crate::Log::propose`] waits. After it the outcome is unknown.
    pub propose_timeout: Duration,
    /// Entries between snapshots.
    pub snapshot_every: u64,
    /// Bytes of entries after which a snapshot is made, however few they are. The log keeps about twice as much.
    pub snapshot_bytes: usize,
    /// Entries kept behind a snapshot, so that a follower that was away for a moment needs none.
    pub keep_entries: u64,
    /// Whether this member is a witness, which stands for election only after three times the usual silence (protocol,
    /// 8.7): it must be electable because it may hold the longest log, but anybody else is better.
    pub caretaker: bool,
    /// A rule to leave out.
    #[cfg(feature = "testing")]
    pub mutant: Option<Mutant>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            lease: Duration::from_millis(300),
            election_spread: Duration::from_millis(150),
            propose_timeout: Duration::from_secs(3),
            snapshot_every: 5000,
            snapshot_bytes: 64 << 20,
            keep_entries: 1000,
            caretaker: false,
            #[cfg(feature = "testing")]
            mutant: None,
        }
    }
}

impl Config {
    /// For a cluster with leases of that length: members wait longer for each other where nodes do.
    pub fn for_lease(lease_ms: u32) -> Self {
        Self::default().with_lease(lease_ms)
    }

    /// Whether that rule is left out.
    pub(crate) fn lacks(&self, rule: Mutant) -> bool {
        #[cfg(feature = "testing")]
        return self.mutant == Some(rule);
        #[cfg(not(feature = "testing"))]
        {
            let _ = rule;
            false
        }
    }

    /// The same member with the timings for leases of that length.
    pub(crate) fn with_lease(&self, lease_ms: u32) -> Self {
        let stretched = |usual: Duration| usual.mul_f64(model::stretch(lease_ms));
        let usual = Self::default();
        Self {
            heartbeat: stretched(usual.heartbeat),
            lease: stretched(usual.lease),
            election_spread: stretched(usual.election_spread),
            // Half of it is for slow disks, which are no slower where leases are long.
            propose_timeout: stretched(usual.propose_timeout / 2).max(usual.propose_timeout),
            ..self.clone()
        }
    }

    /// The longest silence after which a follower stands for election.
    pub fn election_max(&self) -> Duration {
        self.lease * 2
    }

    pub(crate) fn to_openraft(&self) -> Result<openraft::Config, openraft::ConfigError> {
        openraft::Config {
            cluster_name: "cardume".into(),
            // The timers are those of `election`. To openraft these three are also the limits of its calls and of a leader's
            // lease, so they are longer than any of ours.
            enable_heartbeat: false,
            enable_elect: false,
            heartbeat_interval: 5_000,
            election_timeout_min: 30_000,
            election_timeout_max: 30_001,
            // For a piece of a snapshot, and below feature level 4 for the whole.
            install_snapshot_timeout: 10_000,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            replication_lag_threshold: self.snapshot_every.saturating_mul(2),
            max_in_snapshot_log_to_keep: self.keep_entries,
            // A leader that comes back is elected anew: fewer states to reason about.
            enable_leader_restore: Some(false),
            backoff: "50ms 100ms 200ms ...400ms".into(),
            ..openraft::Config::default()
        }
        .validate()
    }
}
