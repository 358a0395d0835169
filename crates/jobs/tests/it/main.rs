//! Tests of the operations against a simulated Raft log and simulated nodes: what they do, in which order, and what
//! remains when they fail or the master is lost at any point.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod access;
mod backups;
mod cloud_init;
mod comparing;
mod converting;
mod crypto;
mod disk_list;
mod disks;
mod drills;
mod dry_runs;
mod evacuation;
mod failures;
mod forcing;
mod frozen;
mod groups;
mod guests;
mod hooks;
mod images;
mod interruption;
mod lab;
mod losses;
mod machine;
mod master;
mod memory;
mod migration;
mod moves;
mod names;
mod networks;
mod operations;
mod policies;
mod queue;
mod replica_sets;
mod replicas;
mod restarts;
mod rules;
mod shutdown;
mod snapshots;
mod state_disks;
mod states;
mod systems;
mod tags;
mod transcript;
mod wrong_inputs;
