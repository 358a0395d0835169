//! End-to-end tests with the real daemon, real guests and injected failures. They need root, the built binary
//! (`cargo build -p cardume`) and the guest files (`make guest`), and fail with a message if one is missing.
//! docs/internals/testing.md lists the tier of each.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod access;
mod cloud_init;
mod commands;
mod demo;
mod faults;
mod firmware;
mod frozen;
mod fuzzing;
mod getting_started;
mod guests;
mod hardware;
mod http;
mod importing;
mod interruptions;
mod killing;
mod long;
mod loss;
mod machines;
mod malformed;
mod membership;
mod migration;
mod mirrors;
mod monitor;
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
mod volumes;
mod voters;
