//! The daemon's HTTP API.
//!
//! [`router`] defines the routes. The caller is authenticated earlier, where the connection is accepted, and is
//! attached to each request as a [`Caller`]. [`serve_socket`] serves the routes on a Unix socket and identifies callers
//! by their peer credentials.
//!
//! | route | purpose |
//! |---|---|
//! | `POST` [`CALL_PATH`](protocol::wire::CALL_PATH) | a [`Request`](protocol::wire::Request); the reply is JSON, or a [`Failure`](protocol::Failure) with a status of 400 or more |
//! | `POST` [`CONSOLE_PATH`](protocol::wire::CONSOLE_PATH)`/{instance}` | a serial console: after status 101 the connection carries raw bytes until either side closes it |
//! | `POST` [`FILES_PATH`](protocol::wire::FILES_PATH) | the files in a backup: after status 101 the connection carries them |
//! | `GET` [`STATUS_PATH`] | this node's status, for health probes and `curl` |
//! | `GET` [`METRICS_PATH`](protocol::wire::METRICS_PATH) | this node's metrics, for Prometheus |
//!
//! [`rapi`] implements Ganeti's remote API on port 5080, where callers authenticate with a password or an API token.

mod access;
mod audit;
mod error_response;
pub mod rapi;
mod routes;
mod socket;
mod throttle;

pub use access::Caller;
pub use routes::{BODY_LIMIT, STATUS_PATH, router};
pub use socket::{ApiError, GROUP, Server, serve_socket};
