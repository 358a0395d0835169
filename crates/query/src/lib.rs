//! Turns the replicated state and the facts that nodes have reported into answers for clients: the rows of `list` commands
//! ([`tables`], [`fields`]), the output of `info` commands ([`trees`]), explanations ([`explain`]), the status of mirrored disks
//! ([`disks`]) and the cluster's [`settings`].
//!
//! Every function is pure: the caller collects the facts, and nothing here uses a clock, a socket or an async runtime.

pub mod disks;
pub mod explain;
pub mod fields;
pub mod settings;
pub mod tables;
pub mod trees;

#[cfg(feature = "testing")]
pub use tables::testing;
