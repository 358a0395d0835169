//! The setup's output and prompts.

use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};
use std::net::Ipv4Addr;

use anyhow::Context as _;
use cli::{Answers as _, Terminal};
use host_setup::interview::Environment;

use super::SetupArgs;
use super::cluster::Api;

pub struct Console<'a> {
    api: &'a Api,
    /// Whether standard output is reserved for JSON.
    is_json: bool,
    asks: bool,
}

impl<'a> Console<'a> {
    pub fn new(args: &SetupArgs, api: &'a Api) -> Self {
        Self { api, is_json: args.json, asks: !args.force && io::stdin().is_terminal() }
    }

    /// A write error is ignored: the terminal may go away with the network.
    pub fn say(&self, line: impl Display) {
        let _ = if self.is_json { writeln!(io::stderr(), "{line}") } else { writeln!(io::stdout(), "{line}") };
    }

    /// Fails with [`cli::Error::Declined`] unless the user says yes.
    pub fn confirm(&self, question: &str) -> anyhow::Result<()> {
        match Terminal.ask_or_empty(&format!("{question} y/[n]: ")) {
            Some(answer) if is_yes(&answer) => Ok(()),
            Some(_) => Err(cli::Error::Declined.into()),
            None => Err(cli::Error::Declined).context("without a terminal, the plan needs --force"),
        }
    }
}

pub fn is_yes(answer: &str) -> bool {
    matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}

impl Environment for Console<'_> {
    fn ask(&mut self, prompt: &str) -> Result<Option<String>, host_setup::Error> {
        if !self.asks {
            return Ok(None);
        }
        Terminal.ask(prompt).map(Some).ok_or_else(|| host_setup::Error::Refused("the input has ended".into()))
    }

    fn resolve(&self, name: &str) -> Option<Ipv4Addr> {
        self.api.wait(agent::host_names::resolve(name)).ok()
    }
}
