//! Operations on a cluster of which only the log and the nodes are made up: what they do, in which order, and what is left
//! when they fail, or when the master is lost in any moment.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod access;
mod comparing;
mod converting;
mod crypto;
mod disk_list;
mod disks;
mod evacuation;
mod failures;
mod forcing;
mod frozen;
mod groups;
mod hooks;
mod interruption;
mod lab;
mod losses;
mod machine;
mod master;
mod memory;
mod migration;
mod moves;
mod networks;
mod operations;
mod policies;
mod queue;
mod replica_sets;
mod replicas;
mod restarts;
mod rules;
mod shutdown;
mod systems;
mod tags;
mod transcript;
mod trials;
