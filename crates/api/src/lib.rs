//! The daemon's API over HTTP.
//!
//! [`router`] has the routes; who asks is decided before, where the connection comes in, and travels with the request as a
//! [`Caller`]. [`serve_socket`] serves them on a unix socket, where the kernel says who the caller is.
//!
//! | route | for |
//! |---|---|
//! | `POST` [`CALL_PATH`](protocol::wire::CALL_PATH) | a [`Request`](protocol::wire::Request); the reply is JSON, or a [`Failure`](protocol::Failure) with a status of 400 or more |
//! | `POST` [`CONSOLE_PATH`](protocol::wire::CONSOLE_PATH)`/{instance}` | a console: after status 101 the connection carries the guest's bytes, until either side ends it |
//! | `GET` [`STATUS_PATH`] | what this node is, for probes and for people with `curl` |
//!
//! [`rapi`] is Ganeti's remote API, for port 5080: there a password or an API token says who the caller is.

mod access;
pub mod rapi;
mod refusal;
mod routes;
mod socket;
mod throttle;

pub use access::Caller;
pub use routes::{BODY_LIMIT, STATUS_PATH, router};
pub use socket::{ApiError, GROUP, Server, serve_socket};
