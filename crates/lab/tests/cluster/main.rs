//! What a cluster promises, tried with the real daemon, real guests and real deaths. Needs root, the built binary
//! (`cargo build -p cardume`) and what guests are made of (`make guest`); without them the tests fail and say so.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod commands;
mod faults;
mod frozen;
mod guests;
mod hardware;
mod interruptions;
mod loss;
mod losses;
mod machines;
mod malformed;
mod membership;
mod migration;
mod mirrors;
mod moves;
mod power;
mod rapi;
mod reasons;
mod recovery;
mod site;
mod support;
mod systems;
mod takeover;
mod third;
mod torture;
mod unfenced;
mod verify;
mod vigil;
mod volumes;
