//! `gnt-instance`.

mod add;
mod address;
mod availability;
mod boot_test;
mod cdrom;
mod clone;
mod cloud_init;
mod disks;
mod freeze;
mod import;
mod modify;
mod moves;
mod power;
mod system;
mod timeline;
mod top;

pub(crate) use add::AddArgs;

use std::time::Duration;

use clap::{Args, Parser};
use protocol::Opcode;
use protocol::op::InstanceRemove;
use protocol::wire::{Resource, Tree, requests};
use query::fields;

use crate::error::Error;
use crate::instances::Instances;
use crate::listing::ListFieldsArgs;
use crate::options::{JobOptions, ListOptions};
use crate::session::Session;
use crate::tags::{self, Change};
use crate::{confirm, console, follow, listing, usage};

#[derive(Parser)]
pub(crate) enum Command {
    /// Create an instance, install its operating system and start it
    #[command(after_help = add::EXAMPLES)]
    Add(Box<add::AddArgs>),
    /// Create an instance from a machine of VMware, Proxmox VE, Hyper-V or another hypervisor
    #[command(after_help = import::EXAMPLES)]
    Import(Box<import::ImportArgs>),
    /// Create a copy of an instance, or of one of its snapshots
    #[command(after_help = clone::HELP)]
    Clone(Box<clone::CloneArgs>),
    /// List the instances and their status
    #[command(
        after_help = "EXAMPLES\n  cardume instance list\n  cardume instance list -o name,status,ip --no-headers --separator=:\n  \
        cardume instance list -o +disk_template,be/vcpus vm1 vm2"
    )]
    List(ListArgs),
    /// List the fields that 'list' can show
    ListFields(ListFieldsArgs),
    /// Rank instances by CPU, disk I/O, latency, network traffic or disk space
    #[command(after_help = top::HELP)]
    Top(top::TopArgs),
    /// Show details of instances
    #[command(visible_alias = "show")]
    Info(InfoArgs),
    /// Show the availability of instances, and their downtime by cause
    #[command(after_help = availability::HELP)]
    Uptime(availability::UptimeArgs),
    /// Show what happened to an instance, and who caused it
    #[command(after_help = timeline::HELP)]
    History(timeline::HistoryArgs),
    /// Start instances
    #[command(
        visible_alias = "start",
        after_help = "EXAMPLES\n  cardume instance startup vm3\n  cardume instance startup --all"
    )]
    Startup(Box<power::StartupArgs>),
    /// Shut down instances, and kill guests that do not stop in time
    #[command(
        visible_alias = "stop",
        after_help = "EXAMPLES\n  cardume instance shutdown vm3\n  cardume instance shutdown --timeout=300 vm1"
    )]
    Shutdown(power::ShutdownArgs),
    /// Reboot instances
    #[command(after_help = "EXAMPLES\n  cardume instance reboot vm1\n  cardume instance reboot -t soft vm1")]
    Reboot(power::RebootArgs),
    /// Freeze a guest's file systems through its agent, for a snapshot of its storage
    #[command(after_help = "The guest's writes wait until 'thaw', or until --duration has passed.\n\nEXAMPLES\n  \
        cardume instance freeze --duration=20 vm1")]
    Freeze(freeze::FreezeArgs),
    /// Thaw a guest's file systems; fails if they have not stayed frozen until now
    #[command(after_help = "EXAMPLES\n  cardume instance thaw vm1")]
    Thaw(freeze::ThawArgs),
    /// Check that an instance boots, with a temporary clone that has no NICs
    #[command(after_help = "EXAMPLES\n  cardume instance test-boot vm1")]
    TestBoot(boot_test::TestBootArgs),
    /// Open the serial console of an instance; ^] detaches
    #[command(after_help = "EXAMPLES\n  cardume instance console vm1\n  \
        printf 'root\\ndf\\n' | cardume instance console --exit-after-idle=2 vm1")]
    Console(ConsoleArgs),
    /// Modify an instance
    #[command(
        after_help = "EXAMPLES\n  cardume instance modify -B memory=512 vm1\n  cardume instance modify -H kernel_args=ro,-acpi vm1\n  \
        cardume instance modify --net add:ip=10.0.0.13 vm1\n  cardume instance modify --net 0:remove vm1\n  \
        cardume instance modify -t drbd -n node02 vm1"
    )]
    Modify(Box<modify::ModifyArgs>),
    /// Insert or eject a CD
    #[command(subcommand, after_help = cdrom::EXAMPLES)]
    Cdrom(cdrom::Command),
    /// Live-migrate an instance to its secondary node
    #[command(
        after_help = "The guest keeps running while its memory is transferred, and is paused only for the switchover. With the \
             drbd\ntemplate its disks are already on both nodes.\n\nEXAMPLES\n  cardume instance migrate vm2\n  \
             cardume instance migrate -n node03 vm2\n  cardume instance migrate -f --allow-failover vm2\n  cardume instance \
             migrate --cleanup vm2"
    )]
    Migrate(moves::MigrateArgs),
    /// Stop an instance and start it on its secondary node
    #[command(after_help = "An instance that is stopped stays stopped; only its primary node changes.\n\nEXAMPLES\n  \
        cardume instance failover vm2\n  cardume instance failover -f --shutdown-timeout=30 vm2")]
    Failover(moves::FailoverArgs),
    /// Replace a mirrored instance's replicas, in place or on a new secondary node
    #[command(
        after_help = "EXAMPLES\n  cardume instance replace-disks -n node03 vm2\n  cardume instance replace-disks -s vm2\n  \
        cardume instance replace-disks -a vm2"
    )]
    ReplaceDisks(disks::ReplaceArgs),
    /// Grow a disk
    #[command(
        after_help = "A running guest sees the new size at once; its partitions and file systems must be grown from inside the \
             guest.\n\nEXAMPLES\n  cardume instance grow-disk vm2 0 2g               by 2 GiB\n  cardume instance grow-disk \
             --absolute vm2 0 10g   to 10 GiB"
    )]
    GrowDisk(disks::GrowArgs),
    /// Expose the disks of a stopped instance as files on its primary node, and print their paths
    #[command(after_help = "EXAMPLES\n  cardume instance activate-disks vm2")]
    ActivateDisks(disks::ActivateArgs),
    /// Deactivate the disks that activate-disks exposed
    #[command(after_help = "EXAMPLES\n  cardume instance deactivate-disks vm2")]
    DeactivateDisks(disks::DeactivateArgs),
    /// Rename an instance, which must be stopped unless --restart is given
    #[command(
        after_help = "EXAMPLES\n  cardume instance rename vm1 www\n  cardume instance rename --no-name-check vm1 www"
    )]
    Rename(system::RenameArgs),
    /// Reinstall the operating system of stopped instances
    #[command(
        after_help = "EXAMPLES\n  cardume instance reinstall vm1\n  cardume instance reinstall -f -o busybox+default vm1"
    )]
    Reinstall(Box<system::ReinstallArgs>),
    /// Replace the lost disks of a stopped instance with new, empty ones
    #[command(
        after_help = "Refused if a disk still exists. Afterwards, install an operating system with 'cardume instance \
             reinstall'.\n\nEXAMPLES\n  cardume instance recreate-disks vm1\n  cardume instance recreate-disks -n \
             node03:node04 vm2"
    )]
    RecreateDisks(system::RecreateArgs),
    /// Move an instance with unmirrored local disks to another node
    #[command(
        after_help = "The instance is stopped while its disks are copied. Use 'migrate' or 'failover' for mirrored \
             instances.\n\nEXAMPLES\n  cardume instance move -n node02 vm3"
    )]
    Move(system::MoveArgs),
    /// Move an instance to another node group
    #[command(after_help = "EXAMPLES\n  cardume instance change-group --to=rack2 vm2")]
    ChangeGroup(system::GroupArgs),
    /// Create the instances described in a JSON file
    #[command(
        after_help = "The file contains a list of parameter sets for the opcode OP_INSTANCE_CREATE:\n  [{\"instance_name\": \
         \"vm1\", \"disk_template\": \"drbd\", \"disks\": [{\"size\": 1024}], \"nics\": [{}],\n   \"os_type\": \
         \"busybox+default\", \"beparams\": {\"memory\": 128}}]\nWithout \"pnode\" the cluster chooses the \
         nodes.\n\nEXAMPLES\n  cardume instance batch-create instances.json"
    )]
    BatchCreate(system::BatchArgs),
    /// Add tags to an instance
    AddTags(tags::InstanceArgs),
    /// Remove tags from an instance
    RemoveTags(tags::InstanceArgs),
    /// List the tags of instances
    ListTags(tags::InstanceListArgs),
    /// Stop instances and remove them with their disks
    Remove(RemoveArgs),
}

#[derive(Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    instances: Instances,
    #[command(flatten)]
    options: ListOptions,
}

#[derive(Args)]
pub(crate) struct InfoArgs {
    #[command(flatten)]
    instances: Instances,
    /// Show all instances
    #[arg(long)]
    all: bool,
    /// Show the configuration only, without querying the nodes
    #[arg(short = 's', long = "static")]
    is_static: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct ConsoleArgs {
    /// Name of the instance
    #[arg(value_name = "INSTANCE", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Print the command that opens the console, and exit
    #[arg(long)]
    show_cmd: bool,
    /// For scripts: after the end of the input, exit once the guest has printed nothing for this many seconds; may be
    /// fractional. Example: --exit-after-idle=2
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    exit_after_idle: Option<Duration>,
}

#[derive(Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    instances: Instances,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    op: InstanceRemove,
    #[command(flatten)]
    job: JobOptions,
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text.parse::<f64>().map_err(|_| "write a number of seconds".to_owned())?;
    Duration::try_from_secs_f64(seconds).map_err(|_| "write a number of seconds".to_owned())
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Add(args) => args.run(session).await,
            Command::Import(args) => args.run(session).await,
            Command::Clone(args) => args.run(session).await,
            Command::List(args) => {
                let names = args.instances.given(session).await?;
                crate::status::list_with_hint(session, Resource::Instance, names, &args.options).await
            }
            Command::ListFields(args) => listing::list_fields(session, Resource::Instance, &args.names, &args.options),
            Command::Top(args) => args.run(session).await,
            Command::Info(args) => info(session, args).await,
            Command::Startup(args) => args.run(session).await,
            Command::Shutdown(args) => args.run(session).await,
            Command::Reboot(args) => args.run(session).await,
            Command::Freeze(args) => args.run(session).await,
            Command::History(args) => args.run(session).await,
            Command::Uptime(args) => args.run(session).await,
            Command::TestBoot(args) => args.run(session).await,
            Command::Thaw(args) => args.run(session).await,
            Command::Console(args) => {
                let [name] = usage::exactly("console", args.args)?;
                if args.show_cmd {
                    let line = format!("cardume instance console {name}");
                    return session.result(&serde_json::json!({ "command": line }), [&line]).map(|()| 0);
                }
                console::run(session, &name, args.exit_after_idle).await
            }
            Command::Modify(args) => args.run(session).await,
            Command::Cdrom(command) => command.run(session).await,
            Command::Migrate(args) => args.run(session).await,
            Command::Failover(args) => args.run(session).await,
            Command::ReplaceDisks(args) => args.run(session).await,
            Command::GrowDisk(args) => args.run(session).await,
            Command::ActivateDisks(args) => args.run(session).await,
            Command::DeactivateDisks(args) => args.run(session).await,
            Command::Rename(args) => args.run(session).await,
            Command::Reinstall(args) => args.run(session).await,
            Command::RecreateDisks(args) => args.run(session).await,
            Command::Move(args) => args.run(session).await,
            Command::ChangeGroup(args) => args.run(session).await,
            Command::BatchCreate(args) => args.run(session).await,
            Command::AddTags(args) => tags::change_instances(session, Change::Add, args).await,
            Command::RemoveTags(args) => tags::change_instances(session, Change::Remove, args).await,
            Command::ListTags(args) => tags::list_instances(session, args).await,
            Command::Remove(args) => remove(session, args).await,
        }
    }
}

async fn info(session: &mut Session, args: InfoArgs) -> Result<u8, Error> {
    let names = args.instances.given(session).await?;
    if names.is_empty() != args.all {
        let text = if args.all {
            "Instances can't be named together with --all"
        } else {
            "Name the instances to show, or give --all to show all of them"
        };
        return Err(Error::message(text));
    }
    let request = requests::InstanceInfo { names: names.clone(), is_static: args.is_static };
    let tree: Tree = session.client.ask(request).await?;
    if !args.json {
        return listing::info(session, &tree, false);
    }
    let fields = fields::whole(Resource::Instance, !args.is_static);
    let values = listing::query(session, Resource::Instance, fields, listing::names(names)).await?;
    listing::info_with_values(session, &tree, &values)
}

async fn remove(session: &mut Session, mut args: RemoveArgs) -> Result<u8, Error> {
    let names = args.instances.chosen(session, "remove").await?;
    let question = match &names[..] {
        [name] => format!("Instance {name} will be removed, and all data on its disks will be lost. Continue?"),
        _ => format!("{} will be removed, and all data on their disks will be lost. Continue?", names.join(", ")),
    };
    let op = |name: &String| Opcode::InstanceRemove(InstanceRemove { instance_name: name.clone(), ..args.op });
    let mut ops = Vec::from_iter(names.iter().map(op));
    confirm::loss(session, args.force, ops.clone(), &mut args.job, Some(&question)).await?;
    if !args.instances.are_several() {
        return follow::run(session, ops.remove(0), &args.job).await;
    }
    let work = names.into_iter().zip(ops).map(|(name, op)| (name, vec![op])).collect();
    Ok(u8::from(follow::each(session, work, &args.job, true).await? > 0))
}
