//! `cardume disk`: mirrored disks. Its status output is a cluster-wide `/proc/drbd`.

mod orphans;
mod render;
mod replica;
mod status;
mod verify;

use clap::Parser;

use crate::error::Error;
use crate::session::Session;

pub(crate) use verify::all as verify_all;

#[derive(Parser)]
pub(crate) enum Command {
    /// Show the status of mirrored disks: primary, in-sync replicas and resync progress
    #[command(visible_aliases = ["list", "info"], after_help = status::HELP)]
    Status(status::StatusArgs),
    /// Add a replica of an instance's disks on another node, up to three in total
    #[command(
        after_help = "The instance may run or be stopped; the command returns when the new replicas are in sync.\nThe instance \
             can then migrate or fail over to that node.\n\nEXAMPLES\n  cardume disk add-replica vm1 node03"
    )]
    AddReplica(replica::AddArgs),
    /// Remove the replicas on one secondary node
    #[command(
        after_help = "The primary node's replicas and the last in-sync replica cannot be removed.\n\nEXAMPLES\n  cardume disk \
             remove-replica vm1 node03"
    )]
    RemoveReplica(replica::RemoveArgs),
    /// Delete the replicas on a node that belong to no instance
    #[command(after_help = orphans::HELP)]
    RemoveOrphans(orphans::RemoveArgs),
    /// Compare the replicas of an instance's disks
    #[command(
        after_help = "The instance may keep running; guest I/O takes priority. What is provably damaged is repaired, and the old \
             data is kept\nin a snapshot. Exits with 1 if the replicas differed otherwise, even if --from has repaired \
             that.\nDisks are also verified automatically every 30 days; change that \
             with\n'cardume cluster modify -D drbd:verify-interval=DAYS'.\n\nEXAMPLES\n  cardume disk verify vm1\n  \
             cardume disk verify --repair --from node02 vm1"
    )]
    Verify(verify::VerifyArgs),
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Status(args) => args.run(session).await,
            Command::AddReplica(args) => args.run(session).await,
            Command::RemoveReplica(args) => args.run(session).await,
            Command::RemoveOrphans(args) => args.run(session).await,
            Command::Verify(args) => args.run(session).await,
        }
    }
}
