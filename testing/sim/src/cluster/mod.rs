//! A whole cluster: `model`, `ha`, `failover`, `jobs` and `mirror::engine` as they ship.
//!
//! Raft is an oracle, or the consensus that ships ([`group`]). What a daemon does with sockets, processes and files around
//! these is written anew and smaller ([`daemon`], [`agent`], [`office`], [`guards`]). It must not be cleverer than the real
//! one, or it hides what that lacks.

mod agent;
pub(crate) mod clock;
mod daemon;
pub(crate) mod disk;
mod duties;
mod faults;
pub(crate) mod group;
mod guards;
mod guest;
mod invariants;
mod links;
pub(crate) mod members;
#[cfg(test)]
mod mutants;
pub(crate) mod node;
mod office;
mod operator;
#[cfg(test)]
mod placement;
mod plan;
mod port;
#[cfg(test)]
mod quorum;
mod raft;
#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod seeds;
#[cfg(test)]
mod shutdown;
#[cfg(test)]
mod uplink;
pub(crate) mod world;

#[cfg(feature = "mutants")]
pub use plan::Flaw;
pub use plan::{MOST_NODES, Plan};
pub use world::Tally;

/// Runs a plan: the fingerprint of all that happened, and some numbers.
///
/// # Errors
/// The first promise that was broken, or what did not come in order again.
pub fn run(plan: Plan) -> Result<(u64, Tally), String> {
    world::World::new(plan)?.run()
}
