//! The shipped decisions in one process, under simulated time, network, disks and hypervisors. One seed is one run; the same
//! seed gives the same run. Everything that can go wrong does; the protocol's invariants are checked after every step, and when
//! it is over everything has to come in order again by itself.
//!
//! | module | what is simulated |
//! |---|---|
//! | [`disk`] | one mirrored disk: `mirror::engine` on two or three nodes, with the replicated log as an oracle |
//! | [`cluster`] | a whole cluster: `ha` (leases, deaths, takeovers), `model` (the replicated state) and its mirrored disks |
//! | [`disaster`] | disasters that happened to others, step by step in that cluster |
//! | [`leases`] | what leases cost where packets are lost and processors are busy |

pub mod cluster;
pub mod disaster;
pub mod disk;
pub mod leases;
mod medium;
mod oracle;
mod records;
#[cfg(test)]
mod testing;
mod trace;
