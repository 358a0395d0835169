//! Tests of the commands, against a daemon that answers from a script.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "helpers of tests are tests too")]

mod commands;
mod common;
mod disks;
mod drives;
mod events;
mod ha;
mod import;
mod input;
mod jobs;
mod moves;
mod naming;
mod policy;
mod recovery;
mod rows;
mod scripting;
mod users;
