//! Deterministic simulation of the production decision code, in one process, with simulated time, network, disks and
//! hypervisors. A seed determines a run. Faults are injected at random, the protocol's invariants are checked after
//! every step, and once the faults stop the system must recover by itself.
//!
//! | module | what is simulated |
//! |---|---|
//! | [`disk`] | one mirrored disk: the mirror engine on two or three nodes, with an oracle as the Raft log |
//! | [`cluster`] | a whole cluster: leases, node deaths, takeovers, fault tolerance, the replicated state and its disks |
//! | [`disaster`] | published outages of other systems, replayed step by step in that cluster |
//! | `ceph` | fencing by Ceph's blocklist, with late commands, writes and proposals |
//! | `old_data` | one cut on one replica, with releases, reflinks and power failures |
//! | [`standby`] | two sites that pass an instance between them through a backup target |
//! | [`leases`] | the behaviour of leases under packet loss and CPU contention |

#[cfg(test)]
mod ceph;
pub mod cluster;
mod device;
pub mod disaster;
pub mod disk;
pub mod leases;
mod net;
#[cfg(test)]
mod old_data;
mod oracle;
mod records;
pub mod standby;
#[cfg(test)]
mod testing;
mod trace;
