//! `cardume allowed-path`: the directories in which users of the remote API may name files and programs.

use clap::{Args, Parser};
use protocol::Opcode;
use protocol::op::ClusterSetAllowedPaths;
use protocol::wire::requests;
use serde_json::Value;

use crate::error::Error;
use crate::follow;
use crate::options::JobOptions;
use crate::session::Session;

const HELP: &str = "\
Through the remote API, parameters such as kernel_path, cdrom_image_path and oob_program may only name what lies in these
directories. While / is listed, as it is after an upgrade, there is no restriction. Root on a node may name any path.
Images may be downloaded from the web servers in the list.

EXAMPLES
  cardume allowed-path add /srv/iso /boot
  cardume allowed-path add https://cloud.debian.org
  cardume allowed-path remove /
  cardume allowed-path list";

#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) enum Command {
    /// Allow directories, with everything below them
    #[command(after_help = HELP)]
    Add(ChangeArgs),
    /// Remove directories from the list; parameters that are already set are not affected
    #[command(after_help = HELP)]
    Remove(ChangeArgs),
    /// List the allowed directories
    #[command(visible_alias = "info", after_help = HELP)]
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args)]
pub(crate) struct ChangeArgs {
    /// Absolute paths, the same on all nodes; servers, as https://HOST[:PORT] or sftp://HOST[:PORT]; backup disks, as
    /// UUID=UUID; or USB devices, as USB=VENDOR:PRODUCT
    #[arg(value_name = "DIRECTORY", required = true)]
    directories: Vec<String>,
    #[command(flatten)]
    job: JobOptions,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let (add, remove, job) = match self {
            Command::Add(args) => (args.directories, Vec::new(), args.job),
            Command::Remove(args) => (Vec::new(), args.directories, args.job),
            Command::List { json } => return list(session, json).await.map(|()| 0),
        };
        follow::run(session, Opcode::ClusterSetAllowedPaths(ClusterSetAllowedPaths { add, remove }), &job).await
    }
}

async fn list(session: &mut Session, json: bool) -> Result<(), Error> {
    let settings: Value = session.client.ask(requests::ClusterSettings).await?;
    let paths = &settings["allowed_paths"];
    if json {
        return session.json(paths);
    }
    paths.as_array().into_iter().flatten().filter_map(Value::as_str).try_for_each(|path| session.say(path))
}
