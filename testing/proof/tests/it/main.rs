//! Small models of the protocol, explored exhaustively.
#![allow(clippy::expect_used, reason = "helpers of tests are tests too")]

mod disk;
mod exemption;
mod explore;
mod fill;
mod leases;
