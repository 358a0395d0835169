//! `gnt-instance migrate` and `failover`.

use clap::Args;
use protocol::Opcode;
use protocol::op::{InstanceFailover, InstanceMigrate, MigrationMode};

use crate::error::Error;
use crate::instances::Instances;
use crate::options::JobOptions;
use crate::session::Session;
use crate::{confirm, follow};

#[derive(Args)]
pub(crate) struct MigrateArgs {
    #[command(flatten)]
    instances: Instances,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Pause the guest during the transfer: longer downtime, but no memory is sent twice
    #[arg(long)]
    non_live: bool,
    #[command(flatten)]
    op: InstanceMigrate,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct FailoverArgs {
    #[command(flatten)]
    instances: Instances,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    op: InstanceFailover,
    #[command(flatten)]
    job: JobOptions,
}

impl MigrateArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let work = async |session: &mut Session, instance_name: String| {
            let what = if self.op.cleanup {
                "will be recovered from a failed migration. Note that the migration procedure (including cleanup)"
            } else {
                "will be migrated. Note that migration"
            };
            let question = format!(
                "Instance {instance_name} {what} might impact the instance if anything goes wrong (e.g. due to bugs in the \
             hypervisor). Continue?"
            );
            let op = Opcode::InstanceMigrate(InstanceMigrate {
                mode: if self.non_live { MigrationMode::NonLive } else { self.op.mode },
                instance_name,
                ..self.op.clone()
            });
            confirm::change(session, self.force, &op, &self.job, &question).await?;
            follow::run(session, op, &self.job).await
        };
        self.instances.each(session, "migrate", work).await
    }
}

impl FailoverArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let work = async |session: &mut Session, instance_name: String| {
            let question = format!(
                "Failover will happen to image {instance_name}. This requires a shutdown of the instance. Continue?"
            );
            let assumes_off = self.op.ignore_consistency;
            let op = Opcode::InstanceFailover(InstanceFailover { instance_name, ..self.op.clone() });
            confirm::change(session, self.force, &op, &self.job, &question).await?;
            if assumes_off {
                let question = match &self.op.target_node {
                    Some(target) => confirm::continues_on(target),
                    None => confirm::node_is_off("its node"),
                };
                confirm::confirm(session, self.force || self.job.dry_run, &question, "--force")?;
            }
            follow::run(session, op, &self.job).await
        };
        self.instances.each(session, "failover", work).await
    }
}
