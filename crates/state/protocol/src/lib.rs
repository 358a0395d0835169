//! The cluster's API as data: opcodes, requests, queries and errors, with Ganeti's names and output formats.
//!
//! The CLI and the daemon share these types. Nothing here does I/O.

pub mod agent;
pub mod alerts;
pub mod audit;
pub mod availability;
pub mod backups;
pub mod balance;
pub mod boot_test;
pub mod certificate;
pub mod checklist;
pub mod config;
pub mod directories;
pub mod disks;
pub mod drill;
pub mod drives;
pub mod events;
pub mod expiry;
pub mod failure;
pub mod filter;
pub mod format;
pub mod handle;
pub mod health;
pub mod import_hosts;
pub mod inspection;
mod limits;
pub mod load;
pub mod locks;
pub mod op;
pub mod operation;
pub mod pending;
pub mod preview;
pub mod projects;
pub mod reason;
pub mod report;
pub mod standby;
mod submission;
mod texts;
pub mod timeline;
pub mod upgrade;
pub mod usage;
pub mod user_groups;
pub mod users;
mod variant;
pub mod wire;

pub use failure::{EXIT_UNPROVEN, ErrorCode, Failure, FailureExt, FailureKind, chain};
pub use limits::check_fields;
pub use op::Opcode;

/// Version of this daemon.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
