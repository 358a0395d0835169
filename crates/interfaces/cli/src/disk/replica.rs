//! `cardume disk add-replica` and `remove-replica`.

use clap::Args;
use protocol::Opcode;
use protocol::op::InstanceReplica;

use crate::error::Error;
use crate::instances::Tagged;
use crate::options::JobOptions;
use crate::session::Session;
use crate::{confirm, follow, usage};

#[derive(Args)]
pub(crate) struct AddArgs {
    /// Name of the instance, and the node that gets a replica of each disk
    #[arg(value_names = ["INSTANCE", "NODE"], num_args = 0.., display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    tagged: Tagged,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct RemoveArgs {
    /// Name of the instance, and the secondary node whose replicas are removed
    #[arg(value_names = ["INSTANCE", "NODE"], num_args = 0.., display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    tagged: Tagged,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    job: JobOptions,
}

impl AddArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let (instances, [_, node]) = self.tagged.arguments("add-replica", self.args)?;
        let work = async |session: &mut Session, instance_name: String| {
            let op = Opcode::InstanceAddReplica(InstanceReplica { instance_name, node_name: node.clone() });
            follow::run(session, op, &self.job).await
        };
        instances.each(session, "add-replica", work).await
    }
}

impl RemoveArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let (instances, [_, node]) = self.tagged.arguments("remove-replica", self.args)?;
        let work = async |session: &mut Session, instance_name: String| {
            let question = format!(
                "This will remove the replicas of the disks of instance {instance_name} on node {node}. Continue?"
            );
            let op = Opcode::InstanceRemoveReplica(InstanceReplica { instance_name, node_name: node.clone() });
            confirm::change(session, self.force, &op, &self.job, &question).await?;
            follow::run(session, op, &self.job).await
        };
        instances.each(session, "remove-replica", work).await
    }
}
