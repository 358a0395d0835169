//! Node clocks, each with its own offset and drift.

use ha_rules::Now;
use seeded::Rng;

/// A node's clock.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The reading at the start of the simulation, in microseconds.
    offset: u64,
    /// The drift in parts per million, within `rho`.
    ppm: i64,
}

impl Clock {
    /// Returns a clock with random offset and drift.
    pub fn new(rng: &mut Rng, rho_ppm: u32) -> Self {
        let rho = u64::from(rho_ppm);
        Self { offset: rng.range(5_000_000, 900_000_000), ppm: rng.range(0, 2 * rho + 1) as i64 - i64::from(rho_ppm) }
    }

    /// Returns the reading at simulation time `at` (microseconds).
    pub fn read_at(&self, at: u64) -> Now {
        let gone = (i128::from(at) * i128::from(1_000_000 + self.ppm) / 1_000_000) as u64;
        Now::from_micros(self.offset + gone)
    }

    /// Returns the microseconds from `at` until the clock reads `then`, rounded up.
    pub fn until(&self, then: Now, at: u64) -> u64 {
        let left = then.saturating_sub(self.read_at(at)).as_micros() as i128;
        (left * 1_000_000 / i128::from(1_000_000 + self.ppm)) as u64 + 1
    }
}
