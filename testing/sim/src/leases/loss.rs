//! Models of packet delay and scheduling delay.

use seeded::Rng;

/// TCP's first retransmission timeout, in microseconds. It doubles with each retry.
const RETRANSMIT_TIMEOUT: u64 = 200_000;

/// The time without an acknowledgement after which a connection and its data are lost, in microseconds.
const CONNECTION_TIMEOUT: u64 = 3_000_000;

/// Returns a message's delay in microseconds, or `None` if it is never delivered. `loss` is in percent.
pub fn delay(rng: &mut Rng, loss: u64) -> Option<u64> {
    let (mut delay, mut timeout) = (rng.range(100, 1_000), RETRANSMIT_TIMEOUT);
    while rng.chance(loss) {
        delay += timeout;
        timeout *= 2;
        if delay > CONNECTION_TIMEOUT {
            return None;
        }
    }
    Some(delay)
}

/// A process that is occasionally descheduled.
pub struct CpuSchedule {
    from: u64,
    to: u64,
    /// The mean time between delays, in microseconds. Zero means no delays.
    every: u64,
    /// The divisor for the length of its delays.
    share: u64,
}

impl CpuSchedule {
    pub fn new(every: u64, share: u64) -> Self {
        Self { from: 0, to: 0, every, share }
    }

    /// Returns the first time at or after `now` at which the process runs.
    pub fn next_run(&mut self, rng: &mut Rng, now: u64) -> u64 {
        while self.every > 0 && now >= self.to {
            self.from = self.to + rng.range(1, 2 * self.every);
            self.to = self.from + (scheduling_delay(rng) / self.share).max(1);
        }
        if self.every > 0 && now >= self.from { self.to } else { now }
    }
}

/// Returns a long-tailed delay (Pareto, exponent 1.5) between 20 ms and 2 s.
fn scheduling_delay(rng: &mut Rng) -> u64 {
    const MIN_DELAY: f64 = 20_000.0;
    let chance = rng.range(1, 1_000_001) as f64 / 1e6;
    (MIN_DELAY / chance.powf(1.0 / 1.5)).min(2_000_000.0) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_packet_comes_after_its_timeouts() {
        let mut rng = Rng::scrambled(1);
        let delays: Vec<u64> = (0..10_000).filter_map(|_| delay(&mut rng, 10)).map(|delay| delay / 100_000).collect();
        let share = |late: u64| delays.iter().filter(|delay| **delay == late).count();
        assert!((8_800..9_200).contains(&share(0)), "{}", share(0));
        assert!((800..1_000).contains(&share(2)), "{}", share(2));
        assert!((60..120).contains(&share(6)), "{}", share(6));
        assert_eq!(share(0) + share(2) + share(6) + share(14) + share(30), delays.len());
        assert!(delays.len() > 9_990, "{}", delays.len());
    }

    #[test]
    fn waits_have_a_long_tail() {
        let mut rng = Rng::scrambled(1);
        let waits: Vec<u64> = (0..100_000).map(|_| scheduling_delay(&mut rng) / 1000).collect();
        let longer = |than: u64| waits.iter().filter(|wait| **wait >= than).count();
        assert_eq!(longer(20), 100_000);
        assert!((34_000..37_000).contains(&longer(40)), "{}", longer(40));
        assert!((1_000..1_250).contains(&longer(400)), "{}", longer(400));
        assert!((80..120).contains(&longer(2_000)), "{}", longer(2_000));
    }
}
