//! Turns the replicated state and the facts that nodes have reported into answers for clients: the rows of [`list`]
//! commands with their [`fields`], the output of [`info`] commands, explanations ([`explain`]), the status of mirrored
//! [`disks`] and the cluster's [`health`] and [`settings`].
//!
//! Every function is pure: the caller collects the facts, and nothing here uses a clock, a socket or an async runtime.

pub mod alerts;
pub mod availability;
pub mod backups;
pub mod checklist;
pub mod disks;
pub mod events;
pub mod explain;
pub mod fields;
mod fixed;
pub mod format;
pub mod ft;
pub mod health;
pub mod info;
pub mod list;
mod pending;
pub mod projects;
pub mod settings;
pub mod standby;
pub mod timeline;
pub mod view;

#[cfg(feature = "testing")]
pub use list::testing;
