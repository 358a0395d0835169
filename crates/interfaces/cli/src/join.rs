//! `cardume join`: run on a machine that is to become a node.

use clap::Parser;
use protocol::wire::{Join, NodeStatus, requests};

use crate::error::Error;
use crate::session::Session;
use crate::usage;

/// Join this machine to a cluster. 'cardume node add' on the master prints the complete command.
#[derive(Parser)]
#[command(after_help = "EXAMPLES\n  cardume join --token 3f9c… 10.0.0.5")]
pub(crate) struct Tool {
    /// The one-time token that 'cardume node add' printed
    #[arg(long, value_name = "TOKEN")]
    token: String,
    /// Address of a member, with or without a port
    #[arg(value_name = "ADDRESS", display_order = usage::ONCE)]
    args: Vec<String>,
}

impl Tool {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let [address] = usage::exactly("join", self.args)?;
        session.client.ask(requests::Join(Join { address, token: self.token })).await.map_err(Error::NodeSetup)?;
        let status: NodeStatus = session.client.ask(requests::Status).await?;
        let name = |name: Option<String>| name.unwrap_or_else(|| "?".into());
        session.say(format_args!("{} is now a member of {}", name(status.node), name(status.cluster)))?;
        Ok(0)
    }
}
