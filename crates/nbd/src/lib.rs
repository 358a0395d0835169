//! An NBD server on a unix socket, by which QEMU uses a disk.
//!
//! One server has several exports, each with its own [`Device`](crate::device::Device). It speaks the fixed newstyle
//! handshake with simple or structured replies, and tells clients which parts of a disk are holes (`base:allocation`). It
//! has no TLS and no extended headers. A guest outlives a restart of the daemon: QEMU, started with `reconnect-delay`,
//! connects again and repeats what was not answered.
//!
//! Root may list and open all exports. Any other process opens only those of the run whose hypervisor it is.
//!
//! What a client may do to the daemon is bounded: connections, bytes in flight, the size of a request, the time of its
//! handshake and of a pause within a request. One that breaks the rules loses its connection and nothing else.
//!
//! # A repeated request never meets its older self
//! A request whose client went away goes on in the device. If the client, connected anew, repeated it and then wrote
//! something newer, the old one could overwrite that. So an export admits no client into transmission while requests
//! of vanished ones run.

pub mod device;
mod export;
#[cfg(test)]
mod fuzz;
mod handshake;
mod peer;
mod server;
mod transmission;
mod wire;

pub use export::{Clients, ExportError, ExportOptions, ExportTable, Removed};
pub use peer::RunOfProcess;
pub use server::{BindError, Server, SocketOptions};
pub use wire::{MAX_NAME, MAX_PAYLOAD};
