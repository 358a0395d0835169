//! Nodes that talk to one another, over real sockets on the loopback interface.

#![allow(clippy::unwrap_used, clippy::expect_used)] // Clippy knows test functions, but not the helpers of an integration test.

mod calls;
mod frozen;
mod joining;
mod quotas;
mod refusals;
mod routes;
mod streams;
mod support;
