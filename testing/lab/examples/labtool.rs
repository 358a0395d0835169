//! The lab's commands as a standalone program: `labtool up`, `labtool exec node01 -- ip address`. The lab's own tests
//! use it in place of the real binary.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;

#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    lab: lab::cli::LabArgs,
}

fn main() -> anyhow::Result<ExitCode> {
    let args: Vec<OsString> = std::env::args_os().collect();
    match lab::entry(&args) {
        Some(code) => Ok(code),
        None => lab::cli::run(Args::parse_from(args).lab),
    }
}
