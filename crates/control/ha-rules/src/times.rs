//! All timing parameters of leases and takeover (protocol, section 8).

use std::time::Duration;

/// A silent guard does not feed the watchdog, so it is replaced well before that resets the machine.
const MAX_GUARD_TIMEOUT: Duration = Duration::from_secs(3);

/// A cluster's timing parameters. Derived from [`model::Cluster::lease_ms`], and therefore identical on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Times {
    /// `h`: the interval between a guard's renewal requests.
    pub renew: Duration,
    /// `L`: the lease duration, counted from when the request was sent.
    pub lease: Duration,
    /// After a shortening of [`Self::lease`], the longest lease that may still be held (L12); otherwise zero.
    pub old_lease: Duration,
    /// `g`: the time allowed for the guard to pause its guests after the lease expires.
    pub slack: Duration,
    /// `rho`: the maximum clock rate error, in parts per million.
    pub rho_ppm: u32,
    /// `E`: the maximum duration of an election.
    pub election: Duration,
    /// `t_daemon`: how long a guard keeps renewing without a heartbeat from its daemon (L9). This and the next three
    /// times also apply to the disk process.
    pub daemon_silence: Duration,
    /// A daemon without a heartbeat for this long is restarted. Shorter than [`Self::daemon_silence`], so that the new
    /// daemon is up before renewals stop.
    pub daemon_hung: Duration,
    /// A daemon that has sent heartbeats for this long after loading the state has *settled*. A broken one, for example
    /// with no space for its Raft log, exits sooner.
    pub daemon_settles: Duration,
    /// How long a guard keeps renewing while no daemon settles, as in a crash loop.
    pub daemon_unsettled: Duration,
    /// The lower limit of [`Self::guard_timeout`].
    pub guard_silence: Duration,
    /// `t_park`: how long paused guests without storage fencing wait for a new lease before they are killed (L8).
    pub park: Duration,
}

impl Times {
    /// Returns the times for a lease duration. The default, [`model::LEASE_MS`], gives the protocol's figures.
    pub fn for_lease(lease: Duration) -> Self {
        let stretch = model::timeout_scale(u32::try_from(lease.as_millis()).unwrap_or(u32::MAX));
        Self {
            renew: Duration::from_millis(150).mul_f64(stretch),
            lease,
            old_lease: Duration::ZERO,
            slack: Duration::from_millis(150),
            rho_ppm: 500,
            election: Duration::from_millis(650).mul_f64(stretch),
            // Long leases indicate slow machines.
            daemon_silence: Duration::from_secs(5).max(lease),
            daemon_hung: Duration::from_secs(3).max(lease.mul_f64(0.6)),
            daemon_settles: Duration::from_secs(3),
            daemon_unsettled: Duration::from_secs(15),
            guard_silence: Duration::from_millis(600),
            park: Duration::from_secs(60),
        }
    }

    /// Returns the times in effect in `state`.
    pub fn of(state: &model::State) -> Self {
        let ms = |ms: u32| Duration::from_millis(ms.into());
        Self { old_lease: ms(state.old_lease.map_or(0, |old| old.lease_ms)), ..Self::for_lease(ms(state.lease_ms())) }
    }

    /// Returns the shortest lease, in steps of 100 ms, that passes [`Self::check`] for a voter with these latencies.
    /// Before its first grant, a new master waits for four sequential writes: its vote, the voter's vote, its first
    /// entry, and the entry that makes it master.
    pub fn fitting_lease(fsync: Duration, rtt: Duration) -> Duration {
        let mut lease = Duration::from_millis((*model::LEASE_RANGE.start()).into());
        while Self::for_lease(lease).check(4 * (fsync + rtt), rtt).is_err() {
            lease += Duration::from_millis(100);
        }
        lease
    }

    /// Returns `W = L·(1+rho)/(1−rho) + g`: the time after the last confirmed round that could have renewed a node's
    /// lease by which its guests are certainly paused.
    pub fn wait(&self) -> Duration {
        let rho = f64::from(self.rho_ppm) / 1e6;
        self.lease.max(self.old_lease).mul_f64((1.0 + rho) / (1.0 - rho)) + self.slack
    }

    /// Returns how long the daemon lets its guard be silent before it kills it (L9). `lease_left` is what remained of the
    /// lease at the guard's last message, or `None` if it has sent none.
    ///
    /// A new guard pauses the guests until its first grant, and needs more CPU time to get there than the old one needs to
    /// continue. So a slow guard keeps almost half of a long lease, and one that is still starting is not started again.
    pub fn guard_timeout(&self, lease_left: Option<Duration>) -> Duration {
        lease_left.map_or(MAX_GUARD_TIMEOUT, |left| (left * 9 / 20).clamp(self.guard_silence, MAX_GUARD_TIMEOUT))
    }

    /// Checks that a lease outlasts a master failure: `L >= E + commit + 2·h + 2·RTT`. A shorter lease is still safe,
    /// but healthy guests pause until there is a new master. `commit` is the latency of one Raft log entry, and `rtt`
    /// the round trip from the master to a majority of voters.
    pub fn check(&self, commit: Duration, rtt: Duration) -> Result<(), ShortLease> {
        let needed = self.election + commit + 2 * self.renew + 2 * rtt;
        if self.lease >= needed {
            return Ok(());
        }
        let ms = |duration: Duration| duration.as_millis() as u64;
        Err(ShortLease {
            lease_ms: ms(self.lease),
            needed_ms: ms(needed),
            election_ms: ms(self.election),
            commit_ms: ms(commit),
            renewals_ms: ms(2 * self.renew),
            way_ms: ms(2 * rtt),
        })
    }
}

/// A lease may expire before a new master can renew it. All values are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a lease of {lease_ms} ms can end before a new master renews it: that may take {needed_ms} ms ({election_ms} ms \
     for its election, {commit_ms} ms for a commit, {renewals_ms} ms for two renewals, {way_ms} ms for round trips), \
     and healthy guests would pause when a master dies"
)]
pub struct ShortLease {
    pub lease_ms: u64,
    pub needed_ms: u64,
    pub election_ms: u64,
    pub commit_ms: u64,
    /// For two renewals.
    pub renewals_ms: u64,
    /// For two round trips to a majority.
    pub way_ms: u64,
}

impl Default for Times {
    fn default() -> Self {
        Self::for_lease(Duration::from_millis(u64::from(model::LEASE_MS)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn the_wait_is_slightly_longer_than_the_lease() {
        // 1300 ms * 1.0005 / 0.9995 + 150 ms
        assert_eq!(Times::default().wait().as_micros(), 1_451_300);
    }

    #[test]
    fn a_silent_guard_gets_more_time_with_a_long_lease_and_while_it_starts() {
        for (left, timeout) in
            [(Some(0), 600), (Some(1300), 600), (Some(4000), 1800), (Some(60_000), 3000), (None, 3000)]
        {
            assert_eq!(Times::default().guard_timeout(left.map(ms)), ms(timeout), "{left:?}");
        }
    }

    #[test]
    fn a_slower_voter_needs_a_longer_lease() {
        for (fsync, rtt, lease) in [(1, 0, 1000), (80, 1, 1300), (200, 1, 3000), (1000, 1, 14_900), (5, 100, 2400)] {
            assert_eq!(Times::fitting_lease(ms(fsync), ms(rtt)), ms(lease), "{fsync} {rtt}");
        }
    }

    /// Each row: lease, commit latency, round trip, and whether guests keep running through a master failure.
    #[test]
    fn a_lease_outlasts_an_election() {
        for (lease, commit, rtt, enough) in [
            (1300, 50, 1, true),
            (1300, 348, 1, true),
            (1300, 349, 1, false),
            (1300, 50, 150, true),
            (1300, 50, 151, false),
            (950, 0, 0, true),
            (949, 0, 0, false),
        ] {
            let checked = Times::for_lease(ms(lease)).check(ms(commit), ms(rtt));
            assert_eq!(checked.is_ok(), enough, "{lease} {commit} {rtt}: {checked:?}");
        }
        assert_eq!(
            Times::for_lease(ms(1000)).check(ms(50), ms(10)).unwrap_err().to_string(),
            "a lease of 1000 ms can end before a new master renews it: that may take 1020 ms (650 ms for its election, \
             50 ms for a commit, 300 ms for two renewals, 20 ms for round trips), and healthy guests would pause when \
             a master dies"
        );
    }
}
