//! A recorded time, and how it compares with a wall clock that may be wrong, or may have been.
//!
//! If something is recorded as having happened in the future, nobody knows how long ago it was. Work that waits for it
//! is therefore due now, and a pause that began then is over.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Seconds by which a recorded time may be ahead of the clock. A new master whose clock is slightly behind must not
/// repeat the work of the old one.
pub const CLOCK_MARGIN_S: u64 = 300;

/// Microseconds since the Unix epoch, by the proposer's clock. Used for display, logs and counting recent guest
/// crashes; safety never depends on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Whole seconds since 1970.
    pub fn seconds(self) -> i64 {
        (self.0 / 1_000_000) as i64
    }

    /// Microseconds within the second.
    pub fn subsec_micros(self) -> u32 {
        (self.0 % 1_000_000) as u32
    }

    /// Returns the time that is so many seconds later.
    #[must_use]
    pub fn plus_seconds(self, seconds: u64) -> Self {
        Self(self.0.saturating_add(seconds.saturating_mul(1_000_000)))
    }

    /// Returns whether it is too far after `now` to be the time of a past event.
    pub fn is_future(self, now: Self) -> bool {
        self > now.plus_seconds(CLOCK_MARGIN_S)
    }

    /// Returns the time of a past event, unless it [is in the future](Self::is_future).
    pub fn unless_future(self, now: Self) -> Option<Self> {
        (!self.is_future(now)).then_some(self)
    }

    /// Returns whether a wait that began at this time is over.
    pub fn has_elapsed(self, seconds: u64, now: Self) -> bool {
        self.is_future(now) || self.plus_seconds(seconds) <= now
    }
}
