//! An NBD server on a Unix socket, through which QEMU accesses disks.
//!
//! A server has several exports, each with its own `Device`. It implements the fixed newstyle handshake, simple and
//! structured replies, and the contexts `base:allocation` and `qemu:dirty-bitmap:NAME`, but neither TLS nor extended
//! headers. Guests survive its restart:
//! QEMU, started with `reconnect-delay`, reconnects and repeats its unanswered requests.
//!
//! Root may list and open all exports. Any other process may open only those of the run whose hypervisor it is.
//!
//! Each client's resources are bounded: connections, bytes in flight, request size, handshake time, and stalls within a
//! request. A client that violates the protocol only loses its connection.
//!
//! The server, the reconnecting [`Client`] and the blocking [`Connection`] share the codec in [`wire`].
//!
//! # Ordering across reconnects
//! A request keeps running in the device after its client disconnects. If the client reconnected, repeated the request
//! and then wrote newer data, the old request could overwrite that. An export therefore admits no client to the
//! transmission phase while requests of disconnected clients are still running.

pub mod buffer;
mod client;
mod connection;
mod contexts;
pub mod device;
mod export;
#[cfg(test)]
mod fuzz;
mod handshake;
mod peer;
mod server;
mod socket;
mod transmission;
pub mod wire;

pub use client::{Client, Remote};
pub use connection::Connection;
pub use export::{Clients, ExportError, ExportOptions, ExportTable, Removed};
pub use peer::RunOfProcess;
pub use server::{BindError, Server, SocketOptions, serve_connection};
pub use socket::set_send_buffer;
pub use wire::{MAX_NAME, MAX_PAYLOAD};
