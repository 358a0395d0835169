//! Fuzz tests of the parsers that crates export. Private parsers are tested in a `fuzz` module next to them.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod harness;
mod messages;
mod requests;
mod state;
mod texts;
