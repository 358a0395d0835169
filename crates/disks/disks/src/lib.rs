//! The disk process, which runs a node's replica manager ([`run`]), and the daemon's connection to it
//! ([`DiskClient`]). The rules are in the protocol, 5.8.
//!
//! ```text
//!                                                guard
//!                                                  │ lease, listening sockets
//!                                                  ▼
//! daemon ── control.sock: state, calls, I/O ──► disk process ◄── NBD, replication
//!    ▲                                             │
//!    └──── authority.sock: proposals, barriers ────┘
//! ```
//!
//! Each request has a connection of its own, so none waits for another, and closing it cancels the request. A daemon
//! without a guard, or under an older one, runs the same server on threads of its own.

mod authority;
mod client;
mod excerpt;
#[cfg(test)]
mod frozen;
mod process;
mod server;
mod wire;

pub use client::{ClientConfig, DiskClient, RemoteDisk, Source, stop_process};
pub use ft::{SenderEnd, SenderOptions, SenderSockets};
pub use process::run;
pub use wire::Settings;

/// The threads of the replica manager, and in the daemon those that talk to it. Each replica has a further one.
pub static POOL: rpc::pool::Pool = rpc::pool::Pool::standalone("disks", 2, guard::priority::daemon_thread);

/// Why the disk process, or a request to it, has failed.
#[derive(Clone, Debug, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    fn of(error: impl std::error::Error) -> Self {
        Self(protocol::chain(&error))
    }

    fn at(path: &std::path::Path) -> impl Fn(std::io::Error) -> Self {
        move |error| Self(format!("cannot use {}: {error}", path.display()))
    }
}

type Result<T> = std::result::Result<T, Error>;

/// Returns the replica manager's part of a node's run directory.
fn manager_dir(run_dir: &std::path::Path) -> std::path::PathBuf {
    run_dir.join("mirror")
}

/// Returns the socket on which the disk process expects the source of the disks with this fill map.
pub fn source_socket(run_dir: &std::path::Path, map: model::DiskId) -> std::path::PathBuf {
    mirror::manager::source_socket(&manager_dir(run_dir), map)
}
