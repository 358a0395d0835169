//! `cardume snapshot`. The commands that change snapshots are generated.

use clap::Parser;
use protocol::op::{SnapshotExport, SnapshotQueryExports};
use protocol::wire::Resource;

use crate::error::Error;
use crate::follow;
use crate::instances::Instances;
use crate::listing::{self, InfoArgs, ListFieldsArgs};
use crate::options::{JobOptions, ListOptions};
use crate::screen::columns;
use crate::session::Session;

const HELP: &str = "\
A snapshot has all disks of a mirrored instance, its UEFI variables and its TPM at one instant, but not its memory.
Every replica holds it. It is on the same storage as the instance, so it is not a backup.

EXAMPLES
  cardume snapshot create web1 before-upgrade
  cardume snapshot list web1
  cardume snapshot rollback web1 before-upgrade
  cardume snapshot remove web1 before-upgrade";

const NBD_HELP: &str = "\
The exports are read-only, and root on the named node can open them for as long as the snapshot exists. With --since,
each has a metadata context that marks the changed ranges. If none is shown, they are unknown: read the whole disk.

EXAMPLES
  cardume snapshot nbd web1 tuesday
  cardume snapshot nbd --since monday --node node02 --json web1 tuesday";

#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) enum Command {
    /// List snapshots, and the nodes that hold them
    List {
        #[command(flatten)]
        instances: Instances,
        #[command(flatten)]
        options: ListOptions,
    },
    /// List the fields that 'list' can show
    ListFields(ListFieldsArgs),
    /// Show details of an instance's snapshots
    Info {
        /// Name of the instance
        instance: String,
        /// Only this snapshot
        name: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show where other programs can read a snapshot and its changed ranges over NBD
    #[command(after_help = NBD_HELP)]
    Nbd {
        #[command(flatten)]
        op: SnapshotQueryExports,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::List { instances, options } => {
                let names = instances.given(session).await?;
                list(session, names, &options).await
            }
            Command::Info { instance, name, json } => {
                listing::existing(session, Resource::Instance, vec![instance.clone()]).await?;
                let names = vec![format!("{instance}/{}", name.as_deref().unwrap_or("*"))];
                listing::details(session, Resource::Snapshot, InfoArgs { names, json }).await
            }
            Command::ListFields(args) => listing::list_fields(session, Resource::Snapshot, &args.names, &args.options),
            Command::Nbd { op, json } => nbd(session, op, json).await,
        }
    }
}

async fn list(session: &mut Session, mut given: Vec<String>, options: &ListOptions) -> Result<u8, Error> {
    if !given.is_empty() && !options.filter {
        listing::existing(session, Resource::Instance, given.clone()).await?;
        given.iter_mut().for_each(|instance| instance.push_str("/*"));
    }
    listing::list(session, Resource::Snapshot, given, options).await
}

async fn nbd(session: &mut Session, op: SnapshotQueryExports, json: bool) -> Result<u8, Error> {
    let exports = follow::quietly(session, op, &JobOptions::default()).await?.unwrap_or_default();
    if json {
        return session.json(&serde_json::json!(exports)).map(|()| 0);
    }
    if exports.iter().any(|export| export.in_doubt) {
        session.warn("This snapshot is in doubt: the copy on this node may have damaged blocks.");
    }
    let row = |it: SnapshotExport| [it.disk.to_string(), it.node, it.uri, it.context.unwrap_or_else(|| "-".into())];
    for line in columns(["Disk", "Node", "URI", "Changes"], exports.into_iter().map(row)) {
        session.say(line)?;
    }
    Ok(0)
}
