//! Two sites and their backup target (protocol, section 21).
//!
//! Each site is one server with the real job runner, operations, `apply` and survey decisions. Its disks, its guest and
//! the repository are simulated. A power failure, a kill or the loss of the target can come between any two effects of a
//! job. A run begins with one of the `scenarios`, and continues at random.

mod invariants;
mod mutants;
mod port;
mod scenarios;
mod server;
mod steps;
mod world;

use seeded::Rng;

pub use self::mutants::Mutant;
use self::steps::{Simulation, Step};

const RANDOM_STEPS: usize = 60;

/// What has happened in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Simulated time.
    pub micros: u64,
    /// How often a copy has taken a backup of the other site.
    pub updates: u64,
    /// How often an update or a test was undone.
    pub rollbacks: u64,
    /// Promotions, planned or not.
    pub promotions: u64,
}

/// Runs a seed. An error begins with the name of the violated invariant.
pub fn run(seed: u64, trace: bool) -> Result<Tally, String> {
    let (mut simulation, mut rng) = (Simulation::new(trace), Rng::scrambled(seed));
    simulation.play(scenarios::SET_UP)?;
    let all = [scenarios::ALL, scenarios::WHOLE_SITES].concat();
    let index = seed as usize % all.len();
    simulation.play(all[index])?;
    for _ in 0..if index < scenarios::ALL.len() { RANDOM_STEPS } else { 0 } {
        simulation.play(&[(rng.below(2), Step::draw(&mut rng))])?;
    }
    simulation.recover()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{from_seed, must_pass, seeds, trace};

    #[test]
    fn random_operations_and_faults_violate_no_invariant() {
        for seed in seeds(from_seed(4)) {
            must_pass("cardume sim standby", seed, || run(seed, trace()));
        }
    }
}
