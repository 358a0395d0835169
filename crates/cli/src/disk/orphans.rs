//! `cardume disk remove-orphans`.

use clap::Args;
use protocol::Opcode;
use protocol::op::NodeRemoveOrphans;

use crate::error::Error;
use crate::options::JobOptions;
use crate::session::Session;
use crate::{confirm, follow, usage};

pub(super) const HELP: &str = "A node keeps such replicas if it was unreachable when their instance was removed. 'gnt-cluster verify' warns of them.

EXAMPLES
  cardume disk remove-orphans --dry-run node02      only lists them
  cardume disk remove-orphans node02";

#[derive(Args)]
pub(crate) struct RemoveArgs {
    /// Name of the node
    #[arg(value_name = "NODE")]
    args: Vec<String>,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Print the deleted replicas as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    job: JobOptions,
}

impl RemoveArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let [node_name] = usage::exactly("remove-orphans", self.args)?;
        let question = format!("Delete all replicas on node {node_name} that belong to no instance?");
        let op = Opcode::NodeRemoveOrphans(NodeRemoveOrphans { node_name });
        // After a restore, an orphan may be the only copy of what was written since the backup.
        if confirm::is_attended(session) && !(self.force || self.json || self.job.dry_run || self.job.submit) {
            let listing = JobOptions { dry_run: true, print_jobid: false, ..self.job.clone() };
            follow::one(session, op.clone(), &listing).await?;
        }
        confirm::confirm(session, self.force || self.job.dry_run, &question, "--force")?;
        if !self.json {
            follow::one(session, op, &self.job).await?;
        } else if let Some(deleted) = follow::quietly(session, op, &self.job).await? {
            session.json(&deleted)?;
        }
        Ok(0)
    }
}
