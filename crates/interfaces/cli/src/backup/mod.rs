//! `gnt-backup`: backups to a target, and Ganeti's exports.

mod boot_tests;
mod files;
mod protection;
mod repository;
mod retrieval;
mod schedules;
mod site;
pub(crate) mod standby;
mod targets;

use clap::{Args, Parser};
use protocol::Opcode;
use protocol::backups::{ProtectBackups, UnprotectBackups};
use protocol::op::replies::ExportStatus;
use protocol::op::{BackupExport, BackupRemove};
use protocol::wire::{Resource, requests};

use crate::error::Error;
use crate::instance::AddArgs;
use crate::instances::Instances;
use crate::listing::{ListArgs, ListFieldsArgs};
use crate::options::{JobOptions, JsonArgs};
use crate::session::Session;
use crate::{confirm, follow, listing, usage};

#[derive(Parser)]
pub(crate) enum Command {
    /// Add, list and remove the targets that hold backups
    #[command(subcommand)]
    Target(targets::Command),
    /// Back instances up to a target, one after another, while they run
    #[command(after_help = "EXAMPLES\n  cardume backup run --target nas vm1 vm2")]
    Run(repository::RunArgs),
    /// Back instances up periodically, and let old backups expire
    #[command(subcommand)]
    Schedule(schedules::Command),
    /// Show each instance's last backup, and when the next is due
    #[command(visible_alias = "info")]
    Status(JsonArgs),
    /// List the backups on a target
    History(repository::HistoryArgs),
    /// Restore an instance from a target, as a new one or in place, or all instances of a lost cluster
    #[command(
        after_help = "An existing instance keeps its disks until the restore is complete.\n\nEXAMPLES\n  cardume backup \
        restore --target nas vm1\n  cardume backup restore --target nas --at '2026-11-01 08:00' --as vm1-old --no-nics vm1\n  \
        cardume backup restore --target nas --all --cluster cluster01 --source-is-off"
    )]
    Restore(Box<repository::RestoreArgs>),
    /// Add the users, networks, schedules and alert targets of a backup that the cluster lacks
    RestoreConfig(repository::RestoreConfigArgs),
    /// List the files in a backup, or extract them
    #[command(after_help = files::HELP)]
    Files(files::FilesArgs),
    /// Show the disks of a backup as read-only files on a node, to get single files back
    #[command(after_help = retrieval::MOUNT_HELP)]
    Mount(retrieval::MountArgs),
    /// Plug the disks of a backup read-only into a running instance, to get single files back
    #[command(after_help = retrieval::ATTACH_HELP)]
    Attach(retrieval::AttachArgs),
    /// Check that the backups on a target can be restored
    Verify(repository::VerifyArgs),
    /// Show each instance's last boot test, and when the next is due
    Tests(JsonArgs),
    /// Save the picture of the screen that an instance's last boot test has taken
    #[command(after_help = "EXAMPLES\n  cardume backup picture vm1 vm1.png")]
    Picture(boot_tests::PictureArgs),
    /// Keep backups from expiring and from being removed
    Protect(protection::ProtectArgs<ProtectBackups>),
    /// Lift the protection of backups; only for root on a server
    Unprotect(protection::ProtectArgs<UnprotectBackups>),
    /// Remove backups from a target
    Forget(repository::ForgetArgs),
    /// Free the space of removed and expired backups
    Prune(repository::PruneArgs),
    /// Export an instance's disks and configuration to a node
    #[command(
        after_help = "The instance is stopped while its disks are copied, unless --noshutdown is given. Exports are stored \
             in\n/srv/ganeti/export; an older export of the instance is replaced.\n\nEXAMPLES\n  cardume backup export -n node02 vm1"
    )]
    Export(ExportArgs),
    /// Create an instance from an export
    #[command(
        after_help = "Omitted settings are taken from the export.\n\nEXAMPLES\n  cardume backup import -n node01 vm1\n  cardume backup \
         import --src-dir=vm1 -t drbd -n node01:node02 vm1copy"
    )]
    Import(Box<ImportArgs>),
    /// List the exports; for backups, see 'status' and 'history'
    List(ExportsArgs),
    /// List the fields that 'list' can show
    ListFields(ListFieldsArgs),
    /// Remove the exports of an instance
    Remove(RemoveArgs),
}

#[derive(Args)]
pub(crate) struct TargetOption {
    /// The backup target (default: the only one)
    #[arg(long, value_name = "NAME")]
    target: Option<String>,
}

impl TargetOption {
    async fn name(&self, session: &Session) -> Result<String, Error> {
        if let Some(name) = &self.target {
            return Ok(name.clone());
        }
        let report = session.client.ask(requests::Backups).await?;
        match &Vec::from_iter(report.targets.into_iter().map(|target| target.name))[..] {
            [] => Err(Error::message(targets::NO_TARGETS)),
            [only] => Ok(only.clone()),
            names => Err(Error::message(format!("Choose a backup target with --target: {}", names.join(", ")))),
        }
    }
}

#[derive(Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    instances: Instances,
    #[command(flatten)]
    op: BackupExport,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct ImportArgs {
    /// Node that holds the export (default: any)
    #[arg(long, value_name = "NODE")]
    src_node: Option<String>,
    /// Name of the exported instance (default: the name of the new instance)
    #[arg(long, value_name = "NAME")]
    src_dir: Option<String>,
    #[command(flatten)]
    add: AddArgs,
}

#[derive(Args)]
pub(crate) struct ExportsArgs {
    /// Only exports on this node; may be repeated
    #[arg(short, long, value_name = "NODE", conflicts_with = "names")]
    node: Vec<String>,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Args)]
pub(crate) struct RemoveArgs {
    /// Name of the exported instance
    #[arg(value_name = "INSTANCE", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    job: JobOptions,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Target(command) => command.run(session).await.map(|()| 0),
            Command::Run(args) => repository::run(session, args).await,
            Command::Schedule(command) => command.run(session).await.map(|()| 0),
            Command::Status(args) => {
                usage::none("status", &args.args)?;
                schedules::status(session, args.json).await.map(|()| 0)
            }
            Command::History(args) => repository::history(session, args).await.map(|()| 0),
            Command::Restore(args) => repository::restore(session, *args).await,
            Command::RestoreConfig(args) => repository::restore_config(session, args).await,
            Command::Files(args) => files::run(session, args).await,
            Command::Mount(args) => retrieval::mount(session, args).await,
            Command::Attach(args) => retrieval::attach(session, args).await,
            Command::Verify(args) => repository::verify(session, args).await,
            Command::Tests(args) => {
                usage::none("tests", &args.args)?;
                boot_tests::list(session, args.json).await.map(|()| 0)
            }
            Command::Picture(args) => boot_tests::picture(session, args).await.map(|()| 0),
            Command::Protect(args) => protection::protect(session, args).await.map(|()| 0),
            Command::Unprotect(args) => protection::unprotect(session, args).await.map(|()| 0),
            Command::Forget(args) => repository::forget(session, args).await,
            Command::Prune(args) => repository::prune(session, args).await,
            Command::Export(args) => export(session, args).await,
            Command::Import(args) => args.add.import(session, args.src_node, args.src_dir).await,
            Command::List(args) => list(session, args).await,
            Command::ListFields(args) => listing::list_fields(session, Resource::Export, &args.names, &args.options),
            Command::Remove(args) => remove(session, args).await,
        }
    }
}

async fn remove(session: &mut Session, mut args: RemoveArgs) -> Result<u8, Error> {
    let [instance_name] = usage::exactly("remove", args.args)?;
    let question = format!("This deletes the export of {instance_name} for good. Continue?");
    let op = Opcode::BackupRemove(BackupRemove { instance_name });
    if confirm::is_attended(session) {
        confirm::loss(session, args.force, [op.clone()], &mut args.job, Some(&question)).await?;
    }
    follow::run(session, op, &args.job).await
}

async fn list(session: &mut Session, ExportsArgs { node, mut list }: ExportsArgs) -> Result<u8, Error> {
    if !node.is_empty() {
        let nodes = listing::existing(session, Resource::Node, node).await?;
        list.names = vec![nodes.iter().map(|node| format!("node == \"{node}\"")).collect::<Vec<_>>().join(" or ")];
    }
    let code = listing::list(session, Resource::Export, list.names, &list.options).await?;
    if session.stdout_is_terminal {
        let hint = "These are exports. For backups, run 'cardume backup status' or 'cardume backup history'.";
        session.warn(session.naming.spell(hint));
    }
    Ok(code)
}

async fn export(session: &mut Session, args: ExportArgs) -> Result<u8, Error> {
    let work = async |session: &mut Session, instance_name: String| {
        let mut job = args.job.clone();
        let question = args.op.remove_instance.then_some("This removes the instance after its export. Continue?");
        let op = BackupExport { instance_name, ..args.op.clone() };
        if args.instances.need_consent(session) {
            confirm::loss(session, args.force, [Opcode::BackupExport(op.clone())], &mut job, question).await?;
        }
        let status = follow::one(session, op, &job).await?;
        Ok(status.map_or(0, |ExportStatus(succeeded, _)| u8::from(!succeeded)))
    };
    args.instances.each(session, "export", work).await
}
