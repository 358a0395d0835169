//! Fuzz tests of the parsers that their crates export. Those of private ones are in a module `fuzz` beside them.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod harness;
mod messages;
mod requests;
mod state;
mod texts;
