//! Tests of the lab itself: nodes are isolated, can be killed and restarted, and nothing is left behind however the lab
//! ends.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod commands;
mod disks;
mod emulated;
mod isolation;
mod lifecycle;
mod links;
mod parts;
mod support;
