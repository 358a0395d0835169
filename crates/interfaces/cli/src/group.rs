//! `gnt-group`.

use clap::{Args, Parser};
use model::AllocPolicy;
use model::policy::OwnPolicy;
use protocol::Opcode;
use protocol::op::{GroupAdd, GroupAssignNodes, GroupEvacuate, GroupRemove, GroupRename, GroupSetParams, TagKind};
use protocol::wire::{Resource, Tree};
use query::format::tree_of;
use serde_json::Value;

use crate::cluster::disk_parameters;
use crate::error::Error;
use crate::listing::{ListArgs, ListFieldsArgs};
use crate::options::{JobOptions, NodeParameters};
use crate::parameters::{self, Named};
use crate::policy::{self, PolicyArgs};
use crate::session::Session;
use crate::tags::{self, Change};
use crate::{follow, listing, usage};

#[derive(Parser)]
pub(crate) enum Command {
    /// Create an empty node group
    #[command(
        after_help = "EXAMPLES\n  cardume group add rack2\n  cardume group add --alloc-policy=last_resort -D drbd:sparse=yes old"
    )]
    Add(ChangeArgs),
    /// List the node groups
    #[command(after_help = "EXAMPLES\n  cardume group list\n  cardume group list -o name,node_list")]
    List(ListArgs),
    /// List the fields that 'list' can show
    ListFields(ListFieldsArgs),
    /// Show details of node groups
    Info(InfoArgs),
    /// Modify a node group
    #[command(after_help = "EXAMPLES\n  cardume group modify --alloc-policy=unallocable rack2")]
    Modify {
        #[command(flatten)]
        args: ChangeArgs,
        /// Don't ask if this reduces protection
        #[arg(short, long)]
        force: bool,
    },
    /// Rename a node group
    #[command(after_help = "EXAMPLES\n  cardume group rename default rack1")]
    #[command(mut_arg("args", |arg| arg.value_name("GROUP NAME")))]
    Rename(PlainArgs),
    /// Remove an empty node group
    Remove(PlainArgs),
    /// Assign nodes to a group
    #[command(after_help = "EXAMPLES\n  cardume group assign-nodes rack2 node03 node04")]
    AssignNodes(AssignArgs),
    /// Move all instances of a group to other groups
    #[command(
        after_help = "The nodes are chosen by free memory and space. Mirrored instances are migrated live; those with file \
             disks are stopped while they move.\n\nEXAMPLES\n  cardume group evacuate --to=rack2 rack1"
    )]
    Evacuate(EvacuateArgs),
    /// Add tags to a node group
    AddTags(tags::ChangeArgs),
    /// Remove tags from a node group
    RemoveTags(tags::ChangeArgs),
    /// List the tags of a node group
    ListTags(tags::ListArgs),
    /// Print the 'add' commands that recreate the groups' instance size limits
    #[command(after_help = "EXAMPLES\n  cardume group show-ispecs-cmd rack2")]
    ShowIspecsCmd(SpecsArgs),
}

#[derive(Args)]
pub(crate) struct ChangeArgs {
    /// Name of the group
    #[arg(value_name = "GROUP", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Allocation policy: preferred, last_resort (used if no preferred group has capacity) or unallocable
    #[arg(long, value_name = "POLICY", value_parser = ["preferred", "last_resort", "unallocable"])]
    alloc_policy: Option<String>,
    /// Disk parameters that differ from the cluster's. Example: -D drbd:sparse=yes
    #[arg(short = 'D', long, value_name = "TEMPLATE:PARAMETERS", value_parser = parameters::named)]
    disk_parameters: Vec<Named>,
    #[command(flatten)]
    parameters: NodeParameters,
    #[command(flatten)]
    policy: PolicyArgs,
    #[command(flatten)]
    job: JobOptions,
}

impl ChangeArgs {
    fn alloc_policy(&self) -> Option<AllocPolicy> {
        self.alloc_policy.as_deref().map(|word| match word {
            "last_resort" => AllocPolicy::LastResort,
            "unallocable" => AllocPolicy::Unallocable,
            _ => AllocPolicy::Preferred,
        })
    }
}

#[derive(Args)]
pub(crate) struct SpecsArgs {
    /// Only these groups
    #[arg(value_name = "GROUP")]
    names: Vec<String>,
    /// Include limits inherited from the cluster
    #[arg(long)]
    include_defaults: bool,
}

#[derive(Args)]
pub(crate) struct InfoArgs {
    /// Only these groups
    #[arg(value_name = "GROUP")]
    names: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct PlainArgs {
    /// Name of the group; for 'rename', followed by the new name
    #[arg(value_name = "GROUP", display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct AssignArgs {
    /// Name of the group, followed by the node names
    #[arg(value_name = "GROUP NODE")]
    args: Vec<String>,
    /// Proceed even if this splits the nodes of a mirrored instance across groups
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct EvacuateArgs {
    /// Name of the group
    #[arg(value_name = "GROUP", display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    op: GroupEvacuate,
    #[command(flatten)]
    job: JobOptions,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Add(args) => {
                let (alloc_policy, diskparams) = (args.alloc_policy(), disk_parameters(&args.disk_parameters)?);
                let ndparams = args.parameters.changes()?;
                let ipolicy = args.policy.change()?;
                let [group_name] = usage::exactly("add", args.args)?;
                let op = GroupAdd { group_name, alloc_policy, ndparams, diskparams, ipolicy };
                follow::run(session, Opcode::GroupAdd(op), &args.job).await
            }
            Command::Modify { args, force } => {
                session.is_confirmed = force;
                let (alloc_policy, diskparams) = (args.alloc_policy(), disk_parameters(&args.disk_parameters)?);
                let ndparams = args.parameters.changes()?;
                let ipolicy = args.policy.change()?;
                let [group_name] = usage::exactly("modify", args.args)?;
                let name = group_name.clone();
                let op = GroupSetParams { group_name, alloc_policy, ndparams, diskparams, ipolicy };
                let result = follow::one(session, op, &args.job).await?;
                follow::changed(session, "node group", &name, result)?;
                Ok(0)
            }
            Command::List(args) => listing::list(session, Resource::Group, args.names, &args.options).await,
            Command::ListFields(args) => listing::list_fields(session, Resource::Group, &args.names, &args.options),
            Command::Info(args) => info(session, args).await,
            Command::Rename(args) => {
                let [group_name, new_name] = usage::exactly("rename", args.args)?;
                let op = GroupRename { group_name, new_name };
                follow::run(session, Opcode::GroupRename(op), &args.job).await
            }
            Command::Remove(args) => {
                let [group_name] = usage::exactly("remove", args.args)?;
                follow::run(session, Opcode::GroupRemove(GroupRemove { group_name }), &args.job).await
            }
            Command::AssignNodes(args) => {
                let mut words = usage::some("assign-nodes", args.args)?.into_iter();
                let group_name = words.next().unwrap_or_default();
                let op = GroupAssignNodes { group_name, nodes: words.collect(), force: args.force };
                follow::run(session, Opcode::GroupAssignNodes(op), &args.job).await
            }
            Command::Evacuate(args) => evacuate(session, args).await,
            Command::AddTags(args) => tags::change(session, TagKind::NodeGroup, Change::Add, args).await,
            Command::RemoveTags(args) => tags::change(session, TagKind::NodeGroup, Change::Remove, args).await,
            Command::ListTags(args) => tags::list(session, TagKind::NodeGroup, args).await,
            Command::ShowIspecsCmd(args) => show_specs(session, args).await,
        }
    }
}

async fn evacuate(session: &mut Session, args: EvacuateArgs) -> Result<u8, Error> {
    let [group_name] = usage::exactly("evacuate", args.args)?;
    let op = GroupEvacuate { group_name, ..args.op };
    let done = follow::submitting(session, op, &args.job).await?;
    crate::node::summary(session, done, "evacuated", "evacuation")
}

async fn show_specs(session: &mut Session, args: SpecsArgs) -> Result<u8, Error> {
    let column = if args.include_defaults { "ipolicy" } else { "custom_ipolicy" };
    let columns = vec!["name".to_owned(), column.to_owned()];
    let table = listing::query(session, Resource::Group, columns, listing::names(args.names)).await?;
    for row in &table.data {
        let [name, policy] = &row[..] else { continue };
        let own: OwnPolicy = policy::read(&policy.1)?;
        session.say(policy::add_line(own.minmax.as_deref(), &query::format::value(&name.1)))?;
    }
    Ok(0)
}

async fn info(session: &mut Session, args: InfoArgs) -> Result<u8, Error> {
    let columns = [
        "name",
        "uuid",
        "alloc_policy",
        "node_list",
        "ndparams",
        "diskparams",
        "custom_diskparams",
        "ipolicy",
        "custom_ipolicy",
        "tags",
        "custom_ndparams",
    ];
    let columns: Vec<String> = columns.map(str::to_owned).into();
    let table = listing::query(session, Resource::Group, columns, listing::names(args.names)).await?;
    let groups = table.data.iter().map(|row| {
        let value = |index: usize| row.get(index).map_or(&Value::Null, |cell| &cell.1);
        let text = |index: usize| Tree::text(query::format::value(value(index)));
        let policy = query::format::policy(&policy::read(value(7))?, Some(&policy::read(value(8))?));
        Ok::<_, Error>(Tree::map([
            ("Node group", text(0)),
            ("UUID", text(1)),
            ("Allocation policy", text(2)),
            ("Nodes", tree_of(value(3))),
            ("Node parameters", with_defaults(value(4), value(10))),
            ("Disk parameters", inherited(value(5), value(6))),
            ("Instance policy", policy),
            ("Tags", text(9)),
        ]))
    });
    let tree = Tree::List(groups.collect::<Result<_, _>>()?);
    if args.json { listing::info_with_values(session, &tree, &table) } else { listing::info(session, &tree, false) }
}

/// Renders parameters by template, with `default (…)` for those inherited from the cluster.
fn inherited(filled: &Value, own: &Value) -> Tree {
    let templates = filled.as_object().into_iter().flatten().filter(|(_, params)| params != &&serde_json::json!({}));
    Tree::map(templates.map(|(template, params)| (template.as_str(), with_defaults(params, &own[template]))))
}

fn with_defaults(filled: &Value, own: &Value) -> Tree {
    Tree::map(filled.as_object().into_iter().flatten().map(|(name, value)| {
        let shown = query::format::value(value);
        (name.as_str(), Tree::Text(if own.get(name).is_some() { shown } else { format!("default ({shown})") }))
    }))
}
