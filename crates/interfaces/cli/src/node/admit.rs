//! `cardume node admit`: adds a machine that waits and shows a code.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::Ipv4Addr;

use clap::Args;
use model::Secret;
use model::limits::NAME_LENGTH;
use protocol::wire::requests::AdmitMachine;

use crate::error::Error;
use crate::follow;
use crate::session::Session;

#[derive(Args)]
pub(crate) struct AdmitArgs {
    /// The address that the machine shows
    address: Ipv4Addr,
}

impl AdmitArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let code = Secret(read_code(session)?);
        let job = session.client.ask(AdmitMachine { address: self.address, code }).await?;
        follow::result(&follow::follow(session, job, false).await?)?;
        session.say(format_args!("The machine at {} is now a node.", self.address)).map(|()| 0)
    }
}

/// The code is no argument, because every user of this node could read that.
fn read_code(session: &mut Session) -> Result<String, Error> {
    let line = if session.interactive {
        session.answers.ask("The code that the machine shows: ")
    } else {
        session.input.take().and_then(|input| BufReader::new(input.take(NAME_LENGTH.value as u64)).lines().next()?.ok())
    };
    let line = line.ok_or_else(|| Error::message("Give the code on standard input. Nothing was changed"))?;
    Ok(line.trim_start_matches('\u{feff}').trim().to_owned())
}
