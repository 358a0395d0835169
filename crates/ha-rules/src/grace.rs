//! The grace period: a majority that has just formed waits for the other nodes before it declares them dead (L11).
//!
//! After a power cut servers boot minutes apart, and after a switch's reboot its ports come up one by one. A node that is
//! late then has not failed, and its paused guests still have their memory.

use std::time::Duration;

use crate::{Now, Times};

/// One master's grace period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Grace {
    /// The setting. It applies to a running period too, so an operator can cut that short.
    pub length: Duration,
    period: Option<Period>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Period {
    start: Now,
    /// A node that was granted a lease in a round that began at this time or later is back, and gets no more grace.
    back_since: Now,
}

/// Whether a time without a majority was too long to have been an election, also on slow disks.
pub(crate) fn is_outage(times: &Times, without_majority: Duration) -> bool {
    without_majority > Duration::from_secs(10) + times.lease * 4
}

impl Grace {
    /// A majority has formed after an outage or a cold start.
    pub fn begin(&mut self, now: Now, back_since: Now) {
        if !self.length.is_zero() {
            let back_since = self.period.map_or(back_since, |period| period.back_since.max(back_since));
            self.period = Some(Period { start: now, back_since });
        }
    }

    /// Until when a node is waited for, whose last lease was granted in a round that began at `granted`.
    pub fn until(&self, granted: Option<Now>) -> Now {
        let period = self.period.filter(|period| granted < Some(period.back_since));
        period.map_or(Now::ZERO, |period| period.start + self.length)
    }
}
