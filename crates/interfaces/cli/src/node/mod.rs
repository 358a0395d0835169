//! `gnt-node`.

mod admit;
mod machine;
mod maintenance;
mod moves;
mod restricted;

use clap::{Args, Parser};
use protocol::Opcode;
use protocol::op::{NodeAdd, NodeSetParams, TagKind};
use protocol::wire::{Resource, Tree, requests};

use crate::error::Error;
use crate::listing::ListFieldsArgs;
use crate::options::{JobOptions, ListOptions, NodeParameters};
use crate::session::Session;
use crate::tags::{self, Change};
use crate::{follow, listing, usage};

pub(crate) use machine::out_of_band;
pub(crate) use moves::summary;

#[derive(Parser)]
pub(crate) enum Command {
    /// Add a node: print the command to run on it, and wait for it to join
    #[command(
        after_help = "EXAMPLES\n  cardume node add node02\n  cardume node add --master-capable=no --vm-capable=no witness     a vote, but \
         no instances\n  cardume node add --readd --primary-ip=10.0.0.66 node02           it has a new address\n  cardume node \
         add --readd --reinstalled node02                    it was reinstalled\n\nRun the printed command ('cardume \
         join --token T ADDRESS') as root on the new node within 5 minutes."
    )]
    Add(AddArgs),
    /// Add a machine that waits and shows a code
    #[command(
        after_help = "Run 'cardume setup --wait' on the machine first. The code is read from the terminal or standard \
         input.\n\nEXAMPLES\n  cardume node admit 10.0.0.6"
    )]
    Admit(admit::AdmitArgs),
    /// List the nodes
    #[command(
        after_help = "EXAMPLES\n  cardume node list\n  cardume node list -o name,role,pinst_list\n  cardume node list -o +group node02"
    )]
    List(ListArgs),
    /// List the fields that 'list' can show
    ListFields(ListFieldsArgs),
    /// Show details of nodes
    #[command(visible_alias = "show")]
    Info(InfoArgs),
    /// Change a node's role and flags
    #[command(after_help = "EXAMPLES\n  cardume node modify --drained=yes node02\n  cardume node modify -C no node03")]
    Modify(ModifyArgs),
    /// Remove a node from the cluster
    Remove(RemoveArgs),
    /// Live-migrate the instances off a node
    #[command(
        after_help = "Running instances move to their secondary nodes. A stopped instance is an error unless --allow-failover is \
         given.\n\nEXAMPLES\n  cardume node migrate -f node01\n  cardume node migrate --allow-failover node01"
    )]
    Migrate(moves::MigrateArgs),
    /// Stop all instances of a node and start them on their secondary nodes
    #[command(
        after_help = "All instances are moved concurrently. Exits with 0 only if all of them were moved.\n\nEXAMPLES\n  cardume node \
         failover node01\n  cardume node failover --ignore-consistency node02      node02 is off"
    )]
    Failover(moves::FailoverArgs),
    /// Move a node's instances to their secondary nodes, and its secondary replicas to other nodes
    #[command(
        after_help = "EXAMPLES\n  cardume node evacuate node02               everything\n  cardume node evacuate -p node02            its \
         instances, not the secondary replicas that it holds\n  cardume node evacuate -s -n node03 node02  the secondary \
         replicas, to node03"
    )]
    Evacuate(moves::EvacuateArgs),
    /// Evacuate a node for maintenance, or return its instances afterwards
    #[command(after_help = maintenance::HELP)]
    Maintenance(maintenance::MaintenanceArgs),
    /// Show the hardware health of nodes, from their oob_program or fence agent
    #[command(after_help = "A node with neither has no health data; configure a fence agent with 'cardume ha fence'.")]
    Health(machine::HealthArgs),
    /// Power nodes on or off through their oob_program or fence agent, or show their power state
    #[command(
        after_help = "EXAMPLES\n  cardume node power status\n  cardume node power off node02\n  cardume node power on node02 node03"
    )]
    Power(machine::PowerArgs),
    /// Power-cycle a node through its fence agent
    Powercycle(machine::PowercycleArgs),
    /// Run a pre-installed restricted command on nodes
    #[command(
        name = "restricted-command",
        after_help = "The programs are in the directory named by each daemon's CARDUME_RESTRICTED_COMMANDS setting. The \
             directory and the\nprograms must be owned by root.\n\nEXAMPLES\n  cardume node restricted-command check-raid \
             node01 node02\n  cardume node restricted-command -g default check-raid"
    )]
    Restricted(restricted::RestrictedArgs),
    /// List the storage of nodes and its free space
    ListStorage(machine::StorageArgs),
    /// Allow or forbid new disks on a physical volume
    #[command(after_help = "EXAMPLES\n  cardume node modify-storage --allocatable=no node02 lvm-pv /dev/sdb1")]
    ModifyStorage(machine::ModifyUnitArgs),
    /// Remove missing physical volumes that hold no disks from a volume group
    #[command(after_help = "EXAMPLES\n  cardume node repair-storage node02 lvm-vg xenvg")]
    RepairStorage(machine::UnitArgs),
    /// List the disks on nodes
    #[command(after_help = "EXAMPLES\n  cardume node volumes -o +allocated    with the space that each disk takes")]
    Volumes(machine::VolumesArgs),
    /// List the mirrored disks that have a replica on a node
    ListDrbd(machine::DrbdArgs),
    /// Add tags to a node
    AddTags(tags::ChangeArgs),
    /// Remove tags from a node
    RemoveTags(tags::ChangeArgs),
    /// List the tags of a node
    ListTags(tags::ListArgs),
}

#[derive(Args)]
pub(crate) struct AddArgs {
    /// Name of the new node
    #[arg(value_name = "NODE", display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    op: NodeAdd,
    #[command(flatten)]
    parameters: NodeParameters,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct ListArgs {
    /// Only these nodes, in this order
    #[arg(value_name = "NODE")]
    names: Vec<String>,
    #[command(flatten)]
    options: ListOptions,
}

#[derive(Args)]
pub(crate) struct InfoArgs {
    /// Only these nodes
    #[arg(value_name = "NODE")]
    names: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct ModifyArgs {
    /// Name of the node
    #[arg(value_name = "NODE", display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    op: NodeSetParams,
    #[command(flatten)]
    parameters: NodeParameters,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct RemoveArgs {
    /// Name of the node
    #[arg(value_name = "NODE", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Don't ask if this reduces protection
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    job: JobOptions,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Add(args) => add(session, args).await,
            Command::List(args) => {
                crate::status::list_with_hint(session, Resource::Node, args.names, &args.options).await
            }
            Command::ListFields(args) => listing::list_fields(session, Resource::Node, &args.names, &args.options),
            Command::Info(args) => {
                let tree: Tree = session.client.ask(requests::NodeInfo { names: args.names.clone() }).await?;
                if !args.json {
                    return listing::info(session, &tree, false);
                }
                let fields = query::fields::whole(Resource::Node, true);
                let values = listing::query(session, Resource::Node, fields, listing::names(args.names)).await?;
                listing::info_with_values(session, &tree, &values)
            }
            Command::Modify(args) => modify(session, args).await,
            Command::Remove(args) => {
                let [node_name] = usage::exactly("remove", args.args)?;
                session.is_confirmed = args.force;
                follow::run(session, Opcode::NodeRemove(protocol::op::NodeRemove { node_name }), &args.job).await
            }
            Command::Migrate(args) => args.run(session).await,
            Command::Failover(args) => args.run(session).await,
            Command::Evacuate(args) => args.run(session).await,
            Command::Maintenance(args) => args.run(session).await,
            Command::Health(args) => args.run(session).await,
            Command::Power(args) => args.run(session).await,
            Command::Powercycle(args) => args.run(session).await,
            Command::Restricted(args) => args.run(session).await,
            Command::ListStorage(args) => args.run(session).await,
            Command::ModifyStorage(args) => args.run(session).await,
            Command::RepairStorage(args) => args.repair(session).await,
            Command::Admit(args) => args.run(session).await,
            Command::Volumes(args) => args.run(session).await,
            Command::ListDrbd(args) => args.run(session).await,
            Command::AddTags(args) => tags::change(session, TagKind::Node, Change::Add, args).await,
            Command::RemoveTags(args) => tags::change(session, TagKind::Node, Change::Remove, args).await,
            Command::ListTags(args) => tags::list(session, TagKind::Node, args).await,
        }
    }
}

async fn add(session: &mut Session, args: AddArgs) -> Result<u8, Error> {
    let [node_name] = usage::exactly("add", args.args)?;
    let op = NodeAdd { node_name, ndparams: args.parameters.changes()?, ..args.op };
    // A reinstalled node gets its replicas through child jobs.
    let Some(submitted) = follow::one(session, op, &args.job).await?.flatten() else { return Ok(0) };
    let jobs = submitted.queued().map(|id| (id, None)).collect();
    Ok(u8::from(follow::all(session, jobs, &JobOptions::default(), true).await? > 0))
}

async fn modify(session: &mut Session, args: ModifyArgs) -> Result<u8, Error> {
    let [node_name] = usage::exactly("modify", args.args)?;
    let change = NodeSetParams { node_name: node_name.clone(), ndparams: args.parameters.changes()?, ..args.op };
    let nothing = NodeSetParams { node_name: node_name.clone(), force: change.force, ..NodeSetParams::default() };
    if change == nothing {
        return Err(Error::message("Please give at least one of the parameters."));
    }
    session.is_confirmed = change.force;
    let result = follow::one(session, change, &args.job).await?;
    follow::changed(session, "node", &node_name, result)?;
    Ok(0)
}
