//! Turns the replicated state and the facts that nodes have reported into answers for clients: the rows of [`list`]
//! commands with their [`fields`], the output of [`info`] commands, explanations ([`explain`]), the status of mirrored
//! [`disks`] and the cluster's [`settings`].
//!
//! Every function is pure: the caller collects the facts, and nothing here uses a clock, a socket or an async runtime.

pub mod disks;
pub mod explain;
pub mod fields;
pub mod info;
pub mod list;
pub mod settings;

#[cfg(feature = "testing")]
pub use list::testing;
