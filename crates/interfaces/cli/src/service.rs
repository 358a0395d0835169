//! `cardume service`. The commands that change services are generated.

use clap::Parser;
use protocol::wire::Resource;

use crate::error::Error;
use crate::listing::{self, InfoArgs, ListArgs, ListFieldsArgs};
use crate::session::Session;

const HELP: &str = "\
A virtual service is an address and port whose connections go to the healthy ones of several instances.

EXAMPLES
  cardume service add --address 10.0.0.80:80 --backends web www
  cardume service add --address 10.0.0.80:2222 --instance web1 --backend-port 22 web1-ssh
  cardume service modify --weights web1=3,web2=0 www
  cardume service list";

#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) enum Command {
    /// List the services and the health of their backends
    List(ListArgs),
    /// List the fields that 'list' can show
    ListFields(ListFieldsArgs),
    /// Show details of services
    Info(InfoArgs),
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::List(args) => listing::list(session, Resource::Service, args.names, &args.options).await,
            Command::Info(args) => listing::details(session, Resource::Service, args).await,
            Command::ListFields(args) => listing::list_fields(session, Resource::Service, &args.names, &args.options),
        }
    }
}
