//! One mirrored disk: `mirror::engine` as it ships on two or three nodes, under a guest that writes, with the replicated log as
//! an oracle that answers late, twice or not at all. Daemons die, power is lost, connections stall, disks drop what was not
//! synced; instances fail over, migrate, are taken over and forced.

mod agent;
mod faults;
mod guest;
mod invariants;
mod log;
#[cfg(test)]
mod mutants;
mod net;
mod node;
#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod seeds;
mod world;

use model::MirrorMode;

/// A rule that is left out on purpose.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// By the engine.
    Engine(mirror::engine::Mutant),
    /// By the log: commands are not compared with the version.
    NoCas,
}

/// What one run is.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Where the random numbers begin.
    pub seed: u64,
    /// How many nodes have a replica: two or three.
    pub replicas: usize,
    /// How long faults go on, milliseconds.
    pub faults_ms: u64,
    /// The disk's mode.
    pub mode: MirrorMode,
    /// In manual mode, a primary that has lost its peer and the log goes on alone.
    pub continue_alone: bool,
    /// Bytes of writes that may be under way at once.
    pub max_write_bytes: u64,
    /// Whether everything that happens is printed.
    pub trace: bool,
    /// A rule to leave out.
    #[cfg(feature = "mutants")]
    pub mutant: Option<Fault>,
}

impl Plan {
    /// A strict disk under six seconds of faults.
    pub fn new(seed: u64, replicas: usize) -> Self {
        Self {
            seed,
            replicas,
            faults_ms: 6_000,
            mode: MirrorMode::Strict,
            continue_alone: true,
            max_write_bytes: 64 << 20,
            trace: false,
            #[cfg(feature = "mutants")]
            mutant: None,
        }
    }

    fn lacks_cas(&self) -> bool {
        #[cfg(feature = "mutants")]
        return self.mutant == Some(Fault::NoCas);
        #[cfg(not(feature = "mutants"))]
        false
    }
}

/// What happened in a run, in numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Simulated time, microseconds.
    pub micros: u64,
    /// Daemons that were killed.
    pub kills: u64,
    /// Nodes that lost their power.
    pub power_cuts: u64,
    /// Times that a node began to serve the disk.
    pub promotions: u64,
    /// Promotions that were forced.
    pub forced: u64,
}

/// Runs a plan: the fingerprint of all that happened, and some numbers.
///
/// # Errors
/// The first promise that was broken, or what did not come in order again.
pub fn run(plan: Plan) -> Result<(u64, Tally), String> {
    world::World::new(plan).map_err(|rejection| rejection.to_string())?.run()
}
