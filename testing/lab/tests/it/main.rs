//! Tests of the lab itself: nodes are isolated, can be killed and restarted, and never leave anything behind.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod commands;
mod disks;
mod emulated;
mod isolation;
mod lifecycle;
mod links;
mod parts;
mod support;
