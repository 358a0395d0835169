//! The NBD server, used by real programs and by a rough client of our own.
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

#[path = "../common/mod.rs"]
mod common;
mod exports;
mod lab;
mod peers;
mod programs;
mod protocol;
mod rude;
