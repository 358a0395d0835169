//! Simulates a whole cluster with the production code of the replicated state, the HA rules and controller, the job
//! runner and the mirror engine.
//!
//! Raft is either an oracle or the production consensus ([`group`]). The daemon's handling of sockets, processes and
//! files is reimplemented in simplified form ([`daemon`], [`agent`], [`master`], [`guards`]). It must not be smarter
//! than the real daemon, or it would hide the real one's defects.

mod agent;
#[cfg(test)]
mod busy;
pub(crate) mod clock;
mod daemon;
pub(crate) mod disk;
mod disk_process;
#[cfg(test)]
mod drill;
mod faults;
mod ft;
pub(crate) mod group;
mod guards;
mod guest;
mod invariants;
mod links;
mod master;
mod master_tasks;
pub(crate) mod members;
#[cfg(test)]
mod mutants;
pub(crate) mod node;
mod operator;
#[cfg(test)]
mod placement;
mod plan;
mod port;
#[cfg(test)]
mod quorum;
mod raft;
#[cfg(test)]
mod restarts;
#[cfg(test)]
mod rules;
#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod seeds;
#[cfg(test)]
mod shutdown;
#[cfg(test)]
mod stopped;
#[cfg(test)]
mod uplink;
#[cfg(test)]
mod user_shutdown;
pub(crate) mod world;

#[cfg(feature = "mutants")]
pub use plan::Flaw;
pub use plan::{MAX_NODES, Plan};
pub use world::Tally;

/// Runs a plan. Returns a fingerprint of all events, and statistics. Fails on a violated invariant or no recovery.
pub fn run(plan: Plan) -> Result<(u64, Tally), String> {
    world::World::new(plan)?.run()
}
