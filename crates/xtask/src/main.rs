//! What is made of the built program. Nothing of this is part of it.

mod commands;
mod completions;
mod deb;
#[cfg(test)]
mod docs;
mod libraries;
mod manual;
mod tools;
mod tree;

use clap::{Parser, Subcommand};

/// Makes packages of Cardume.
#[derive(Parser)]
#[command(name = "cargo xtask")]
struct Xtask {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Build the Debian package, target/cardume_VERSION_amd64.deb
    Deb(deb::DebArgs),
}

fn main() -> anyhow::Result<()> {
    match Xtask::parse().command {
        Command::Deb(args) => deb::run(&args),
    }
}
