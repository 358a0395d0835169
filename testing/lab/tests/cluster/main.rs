//! What a cluster promises, tried with the real daemon, real guests and real deaths. Needs root, the built binary
//! (`cargo build -p cardume`) and what guests are made of (`make guest`); without them the tests fail and say so.
//! docs/internals/testing.md says which of them run in which tier.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod access;
mod commands;
mod demo;
mod faults;
mod frozen;
mod fuzzing;
mod getting_started;
mod guests;
mod hardware;
mod http;
mod interruptions;
mod killing;
mod long;
mod loss;
mod machines;
mod malformed;
mod membership;
mod migration;
mod mirrors;
mod moves;
mod placement;
mod power;
mod quorum;
mod rapi;
mod readd;
mod real_servers;
mod reasons;
mod recovery;
mod secrets;
mod shutdown;
mod site;
mod storage;
mod support;
mod takeover;
mod upgrade;
mod users;
mod verify;
mod vigil;
mod volumes;
mod voters;
