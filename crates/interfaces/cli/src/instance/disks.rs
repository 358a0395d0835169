//! `gnt-instance replace-disks`, `grow-disk`, `activate-disks` and `deactivate-disks`.

use clap::Args;
use model::names::Names;
use protocol::op::replies::ActiveDisk;
use protocol::op::{
    InstanceActivateDisks, InstanceDeactivateDisks, InstanceGrowDisk, InstanceReplaceDisks, ReplaceMode,
};
use protocol::wire::Resource;
use protocol::{ErrorCode, Failure, Opcode};

use crate::error::Error;
use crate::instances::{Instances, Tagged};
use crate::options::{self, JobOptions};
use crate::session::Session;
use crate::{follow, listing, usage};

#[derive(Args)]
pub(crate) struct ReplaceArgs {
    #[command(flatten)]
    instances: Instances,
    /// Recreate the replicas on the current secondary node
    #[arg(short = 's', long)]
    on_secondary: bool,
    /// Recreate the replicas on the primary node. The instance moves to its secondary node meanwhile, live if it runs
    #[arg(short = 'p', long)]
    on_primary: bool,
    /// Recreate the secondary's replicas if they have failed. Those that are merely out of sync catch up by themselves
    #[arg(short = 'a', long)]
    auto: bool,
    /// Choose the new secondary node automatically; the allocator name is ignored
    #[arg(short = 'I', long, value_name = "NAME")]
    iallocator: Option<String>,
    /// Don't ask if this reduces protection
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    op: InstanceReplaceDisks,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct GrowArgs {
    /// Name of the instance, disk (index from 0, name or UUID), and the amount to add (512m, 4g; a plain number is MiB)
    #[arg(value_names = ["INSTANCE", "DISK", "AMOUNT"], num_args = 0.., display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    tagged: Tagged,
    #[command(flatten)]
    op: InstanceGrowDisk,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct ActivateArgs {
    #[command(flatten)]
    instances: Instances,
    #[command(flatten)]
    op: InstanceActivateDisks,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct DeactivateArgs {
    #[command(flatten)]
    instances: Instances,
    #[command(flatten)]
    op: InstanceDeactivateDisks,
    #[command(flatten)]
    job: JobOptions,
}

fn invalid_input(text: impl Into<String>) -> Error {
    Failure::refused(ErrorCode::WrongInput, text).into()
}

impl ReplaceArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let work = async |session: &mut Session, instance_name: String| {
            session.is_confirmed = self.force;
            let chosen = [
                (self.op.remote_node.is_some() || self.iallocator.is_some(), ReplaceMode::NewSecondary),
                (self.on_secondary, ReplaceMode::OnSecondary),
                (self.on_primary, ReplaceMode::OnPrimary),
                (self.auto, ReplaceMode::Auto),
            ];
            let mut modes = chosen.into_iter().filter(|(on, _)| *on).map(|(_, mode)| mode);
            let both = self.op.remote_node.is_some() && self.iallocator.is_some();
            let (Some(mode), None, false) = (modes.next(), modes.next(), both) else {
                return Err(invalid_input("One and only one of the -n, -I, -s, -p and -a options must be passed"));
            };
            if self.on_primary && self.job.dry_run {
                session.warn("The dry run checks only the migration; the later steps cannot be checked before it");
            }
            let op = InstanceReplaceDisks { mode, instance_name, ..self.op.clone() };
            follow::run(session, Opcode::InstanceReplaceDisks(op), &self.job).await
        };
        self.instances.each(session, "replace-disks", work).await
    }
}

impl GrowArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let (instances, [_, disk, amount]) = self.tagged.arguments("grow-disk", self.args)?;
        let amount = options::size(&amount)
            .map_err(|why| invalid_input(format!("Invalid amount '{amount}' to grow by: {why}")))?;
        let work = async |session: &mut Session, instance_name: String| {
            let disk = disk_index(session, &instance_name, &disk).await?;
            let op = InstanceGrowDisk { disk, amount, instance_name, ..self.op.clone() };
            follow::run(session, Opcode::InstanceGrowDisk(op), &self.job).await
        };
        instances.each(session, "grow-disk", work).await
    }
}

/// Returns the index of the disk that is given by index, name or UUID.
async fn disk_index(session: &Session, instance: &str, typed: &str) -> Result<usize, Error> {
    if let Ok(index) = typed.strip_prefix("disk/").unwrap_or(typed).parse() {
        return Ok(index);
    }
    let fields = vec!["disk.names".into(), "disk.uuids".into()];
    let table = listing::query(session, Resource::Instance, fields, Some(vec![instance.to_owned()])).await?;
    let lists = table.data.iter().take(1).flatten().filter_map(|cell| cell.1.as_array());
    let ids: Vec<(usize, &str)> =
        lists.flat_map(|list| list.iter().enumerate()).filter_map(|(index, id)| Some((index, id.as_str()?))).collect();
    let stored = Names::new("Disk", ids.iter().map(|(_, id)| *id)).find(typed).map_err(Failure::from)?;
    match ids.iter().filter(|(_, id)| *id == stored).collect::<Vec<_>>()[..] {
        [(index, _)] => Ok(*index),
        _ => Err(invalid_input(format!("Disk name '{typed}' is ambiguous. Give an index or a UUID"))),
    }
}

impl ActivateArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let work = async |session: &mut Session, instance_name: String| {
            let op = InstanceActivateDisks { instance_name, ..self.op };
            let result = follow::one(session, op, &self.job).await?;
            for ActiveDisk(node, name, path) in result.unwrap_or_default() {
                session.say(format_args!("{node}:{name}:{path}"))?;
            }
            Ok(0)
        };
        self.instances.each(session, "activate-disks", work).await
    }
}

impl DeactivateArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let work = async |session: &mut Session, instance_name: String| {
            let op = InstanceDeactivateDisks { instance_name, ..self.op };
            follow::run(session, Opcode::InstanceDeactivateDisks(op), &self.job).await
        };
        self.instances.each(session, "deactivate-disks", work).await
    }
}
