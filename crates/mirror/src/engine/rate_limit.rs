//! Rate limiting for resync and verification (5.5).

use super::Micros;

/// A token bucket in bytes, with a burst of 50 ms at the current rate.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RateLimiter {
    at: Micros,
    /// Available bytes. While this is negative, nothing may start.
    credit: i64,
}

impl RateLimiter {
    /// Whether an I/O may start now. `rate` is in bytes per second; 0 means unlimited.
    pub fn allows(&mut self, now: Micros, rate: u64) -> bool {
        let passed = now.0.saturating_sub(self.at.0);
        if rate == 0 {
            *self = Self { at: now, credit: 0 };
        } else if passed >= 1_000 {
            let saved = i64::try_from(rate / 20).unwrap_or(i64::MAX);
            let earned = u128::from(rate) * u128::from(passed) / 1_000_000;
            self.credit = self.credit.saturating_add(i64::try_from(earned).unwrap_or(i64::MAX)).min(saved);
            self.at = now;
        }
        self.credit >= 0
    }

    /// Charges `bytes` to the bucket.
    pub fn take(&mut self, bytes: u64) {
        self.credit = self.credit.saturating_sub(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_matches_the_rate() {
        let mut limiter = RateLimiter::default();
        let mut moved = 0;
        for ms in 0..10_000 {
            while limiter.allows(Micros(ms * 1_000), 1 << 20) {
                limiter.take(4096);
                moved += 4096;
            }
        }
        let wanted = 10 << 20;
        assert!((wanted - 8192..=wanted + (1 << 20) / 20 + 8192).contains(&moved), "{moved} bytes in ten seconds");
    }

    #[test]
    fn without_a_rate_there_is_no_limit() {
        let mut limiter = RateLimiter::default();
        limiter.take(1 << 40);
        assert!(limiter.allows(Micros(0), 0));
    }
}
