//! `gnt-cluster`.

mod checklist;
mod crypto;
mod epo;
mod modify;
mod queue;
mod remote;
mod shutdown;
mod upgrade;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use clap::{Args, Parser};
use model::params::{BACKEND, NIC, disk, hypervisor};
use model::{DiskTemplate, JobId, LogSeverity, ParamValue, Params};
use protocol::op::{ClusterRename, OptionalCheck, TagKind, VerifyCluster};
use protocol::wire::{Init, NodeStatus, Tree, requests};
use protocol::{Failure, Opcode};
use serde_json::{Value, json};

use crate::error::{Error, invalid_input};
use crate::naming::Naming;
use crate::options::{JobOptions, JsonArgs, NoArgs, NodeParameters};
use crate::parameters::{self, Named, Settings};
use crate::policy::{self, PolicyArgs, SplitArgs, StandardArgs};
use crate::session::Session;
use crate::tags::{self, Change};
use crate::{confirm, follow, listing, recovery, usage};

#[derive(Parser)]
pub(crate) enum Command {
    /// Initialize a cluster with this node as its first member
    #[command(after_help = "EXAMPLES\n  \
        cardume cluster init cluster01\n  \
        cardume cluster init --master-netdev=br0 -B memory=256 -H kvm:kernel_path=/boot/vmlinuz,root_path=/dev/vda cluster01")]
    Init(Box<InitArgs>),
    /// Modify cluster-wide settings
    #[command(after_help = "EXAMPLES\n  cardume cluster modify -D drbd:sparse=yes\n  \
        cardume cluster modify -B memory=256 --max-running-jobs=40")]
    Modify(Box<modify::ModifyArgs>),
    /// Show the cluster configuration
    #[command(visible_alias = "show")]
    Info(JsonArgs),
    /// Check the configuration, the nodes and the instances
    #[command(
        after_help = "EXAMPLES\n  cardume cluster verify\n  cardume cluster verify --error-codes --ignore-errors=ENODEN1"
    )]
    Verify(VerifyArgs),
    /// List mirrored disks that are degraded
    #[command(
        after_help = "Exits with 1 if there are any. 'cardume disk status' shows each disk in detail.\n\nEXAMPLES\n  cardume cluster \
         verify-disks"
    )]
    VerifyDisks(GroupArgs),
    /// Print the name of the last known master, even if it is dead
    Getmaster(JsonArgs),
    /// Exit with 0 if the cluster has a master with a quorum
    MasterPing(NoArgs),
    /// Make this node the master
    #[command(
        visible_alias = "masterfailover",
        after_help = "This normally needs a quorum of the voting nodes. If there is none, because the master died and there is \
             no witness,\n--no-voting forces this node to continue alone. All other nodes must be powered off. The \
             command first reports what\nmay be lost, then asks for confirmation and for the names of those \
             nodes.\n\nEXAMPLES\n  cardume cluster master-failover\n  cardume cluster master-failover --no-voting\n  \
             cardume cluster master-failover --no-voting --off=node02 --yes-do-it      in a script"
    )]
    MasterFailover(MasterFailoverArgs),
    /// Ensure that every node has the latest configuration
    RedistConf(RedistArgs),
    /// Show which of the steps that protect a new cluster are still open
    Checklist(JsonArgs),
    /// Print the software and interface versions
    Version(JsonArgs),
    /// Update the nodes one at a time, show the progress of an upgrade, or finish it
    #[command(after_help = upgrade::HELP)]
    Upgrade(upgrade::UpgradeArgs),
    /// Rename the cluster, or change its master IP
    Rename(RenameArgs),
    /// Renew keys and certificates without downtime
    #[command(
        after_help = "Unless --new-cluster-certificate is given, the cluster CA is kept, so clients continue to trust the \
             nodes, and an\nunreachable node keeps its certificate, which stays valid.\n\nEXAMPLES\n  cardume cluster \
             renew-crypto --new-node-certificates\n  cardume cluster renew-crypto --rapi-certificate=/root/api.pem"
    )]
    RenewCrypto(crypto::RenewArgs),
    /// Run a shell command on all servers, one after another
    #[command(
        name = "command",
        after_help = "Restricted to root. Up to 64 KiB of output per node is stored with the job.\n\nEXAMPLES\n  cardume cluster \
             command uptime\n  cardume cluster command -n node02 'df -h /srv'"
    )]
    Run(remote::CommandArgs),
    /// Copy a file from this node to all others
    #[command(
        after_help = "Restricted to root.\n\nEXAMPLES\n  cardume cluster copyfile /etc/hosts\n  cardume cluster copyfile -n node02 \
         /srv/image.raw"
    )]
    Copyfile(remote::CopyArgs),
    /// Drain or undrain the job queue
    #[command(
        after_help = "EXAMPLES\n  cardume cluster queue drain\n  cardume cluster queue undrain\n  cardume cluster queue info"
    )]
    Queue(queue::QueueArgs),
    /// Pause or resume the automatic restart of crashed instances
    #[command(
        after_help = "This does not affect takeovers from a dead node; use 'cardume ha disarm' for that.\n\nEXAMPLES\n  \
             cardume cluster watcher pause 2h\n  cardume cluster watcher continue\n  cardume cluster watcher info"
    )]
    Watcher(queue::WatcherArgs),
    /// Add tags to the cluster
    AddTags(tags::ChangeArgs),
    /// Remove tags from the cluster
    RemoveTags(tags::ChangeArgs),
    /// List the tags of the cluster
    ListTags(tags::ListArgs),
    /// Search the tags of all objects with a regular expression
    #[command(after_help = "Exits with 1 if nothing matches.\n\nEXAMPLES\n  cardume cluster search-tags '^owner:'")]
    SearchTags(tags::SearchArgs),
    /// Print the 'init' command that recreates the cluster's instance size limits
    #[command(after_help = "EXAMPLES\n  cardume cluster show-ispecs-cmd")]
    ShowIspecsCmd(NoArgs),
    /// Emergency power-off: stop the instances on nodes and power the nodes off, or reverse that
    #[command(
        after_help = "Stopped instances and nodes get the tag 'epo', which --on uses to find them. The master, witnesses and \
             offline nodes\nare not powered off. Exits with 1 if the power operation fails on any other \
             node.\n\nEXAMPLES\n  cardume cluster epo --all\n  cardume cluster epo --on --all\n  cardume cluster epo --groups rack2"
    )]
    Epo(epo::EpoArgs),
    /// Shut down all guests, without migration, until their nodes are booted again
    #[command(after_help = shutdown::HELP)]
    Shutdown(shutdown::ShutdownArgs),
    /// Destroy the cluster; it must have no instances and no other nodes
    Destroy(DestroyArgs),
}

#[derive(Args)]
pub(crate) struct GroupArgs {
    /// Only the disks of this group's instances
    #[arg(short = 'g', long, value_name = "GROUP")]
    node_group: Option<String>,
    #[arg(hide = true)]
    args: Vec<String>,
}

#[derive(Args)]
pub(crate) struct InitArgs {
    /// Name of the cluster; it must resolve to the master IP
    #[arg(value_name = "CLUSTER", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Network interface for the master IP. Example: --master-netdev=br0
    #[arg(long, value_name = "INTERFACE")]
    master_netdev: Option<String>,
    /// Prefix length of the master IP, 0 to 32. Example: --master-netmask=24
    #[arg(long, value_name = "LENGTH", value_parser = clap::value_parser!(u8).range(0..=32))]
    master_netmask: Option<u8>,
    /// This node's IP address on the replication network
    #[arg(short, long, value_name = "ADDRESS")]
    secondary_ip: Option<Ipv4Addr>,
    /// MAC address prefix (three octets) for instances. Example: -m aa:00:00
    #[arg(short, long, value_name = "OCTETS")]
    mac_prefix: Option<String>,
    /// User IDs for guests with security_model=pool. Example: --uid-pool=4000-4019,5000
    #[arg(long, value_name = "RANGES")]
    uid_pool: Option<model::UidPool>,
    /// Enabled hypervisors, the default one first. Example: --enabled-hypervisors=kvm,fake
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    enabled_hypervisors: Option<Vec<String>>,
    /// Enabled disk templates, the default one first. Example: --enabled-disk-templates=drbd,file
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    enabled_disk_templates: Option<Vec<String>>,
    /// Default hypervisor parameters. Example: -H kvm:kernel_path=/boot/vmlinuz,root_path=/dev/vda
    #[arg(short = 'H', long, value_name = "NAME:PARAMETERS", value_parser = parameters::named)]
    hypervisor_parameters: Vec<Named>,
    /// Default backend parameters, such as memory (MiB) and vCPUs. Example: -B memory=256,vcpus=1
    #[arg(short = 'B', long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    backend_parameters: Vec<Settings>,
    /// Default NIC parameters. Example: -N link=br0
    #[arg(short = 'N', long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    nic_parameters: Vec<Settings>,
    /// Parameters of a disk template. Example: -D drbd:sparse=yes
    #[arg(short = 'D', long, value_name = "TEMPLATE:PARAMETERS", value_parser = parameters::named)]
    disk_parameters: Vec<Named>,
    /// Directory for disks of the file template
    #[arg(long, value_name = "DIRECTORY")]
    file_storage_dir: Option<String>,
    /// Directory for disks of the sharedfile template; shared by all nodes over NFS or a cluster file system
    #[arg(long, value_name = "DIRECTORY")]
    shared_file_storage_dir: Option<String>,
    /// LVM volume group for plain disks and for replicas of mirrored disks; must exist on every node. Without it, disks
    /// are files. Example: --vg-name=xenvg
    #[arg(long, value_name = "NAME")]
    vg_name: Option<String>,
    /// Maximum number of master candidates
    #[arg(short = 'C', long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    candidate_pool_size: Option<u32>,
    /// Node lease duration in milliseconds, 500 to 60000 (default: 1300). An isolated node stops its guests when its
    /// lease expires, and they are then started elsewhere. A longer lease tolerates longer network outages but delays
    /// every takeover by the same amount. Example: --lease=3000
    #[arg(long, value_name = "MILLISECONDS", value_parser = clap::value_parser!(u32).range(500..=60_000))]
    lease: Option<u32>,
    /// Whether a guest that powers itself off stays off; under kvm it also needs the hypervisor parameter user_shutdown
    #[arg(long, value_name = "YES/NO", value_parser = protocol::op::yes_no)]
    user_shutdown: Option<bool>,
    #[command(flatten)]
    policy: PolicyArgs,
    #[command(flatten)]
    standard: StandardArgs,
    #[command(flatten)]
    split: SplitArgs,
    #[command(flatten)]
    parameters: NodeParameters,
}

#[derive(Args)]
pub(crate) struct VerifyArgs {
    /// Skip the N+1 memory check
    #[arg(long)]
    no_nplus1_mem: bool,
    #[command(flatten)]
    op: VerifyCluster,
    #[command(flatten)]
    job: JobOptions,
    /// Print JSON
    #[arg(long, conflicts_with_all = ["submit", "print_jobid"])]
    json: bool,
    #[arg(hide = true)]
    args: Vec<String>,
}

#[derive(Args)]
pub(crate) struct MasterFailoverArgs {
    /// Force this node to become master without a quorum; all other nodes must be powered off
    #[arg(long)]
    no_voting: bool,
    /// Confirm that these nodes, which must be all the others, are off; prompted for on a terminal. Example:
    /// --off=node02
    #[arg(long, value_name = "NODES", value_delimiter = ',', requires = "no_voting")]
    off: Option<Vec<String>>,
    /// Answer yes to every question
    #[arg(long)]
    yes_do_it: bool,
    #[arg(hide = true)]
    args: Vec<String>,
}

#[derive(Args)]
pub(crate) struct RedistArgs {
    /// Answer yes to every question
    #[arg(long)]
    yes_do_it: bool,
    #[command(flatten)]
    job: JobOptions,
    #[arg(hide = true)]
    args: Vec<String>,
}

#[derive(Args)]
pub(crate) struct RenameArgs {
    /// The new name, or the current one
    #[arg(value_name = "CLUSTER", display_order = usage::ONCE)]
    args: Vec<String>,
    /// The new master IP (default: the address to which the name resolves)
    #[arg(long, value_name = "ADDRESS")]
    master_ip: Option<Ipv4Addr>,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct DestroyArgs {
    /// Confirm the destruction
    #[arg(long, alias = "ya-rly")]
    yes_do_it: bool,
    #[arg(hide = true)]
    args: Vec<String>,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Init(args) => init(session, *args).await,
            Command::Shutdown(args) => args.run(session).await,
            Command::Epo(args) => args.run(session).await,
            Command::Modify(args) => args.run(session).await,
            Command::Rename(args) => {
                let [name] = usage::exactly("rename", args.args)?;
                let question = "This will set the cluster's name, and may change its master IP. \
                     Clients that use the old address will lose their connection. Continue?";
                confirm::confirm(session, args.force || args.job.dry_run, question, "--force")?;
                let op = ClusterRename { name, master_ip: args.master_ip };
                if let Some(name) = follow::one(session, op, &args.job).await? {
                    session.say(format_args!("The cluster's name is '{name}' now"))?;
                }
                Ok(0)
            }
            Command::Checklist(JsonArgs { json, args }) => {
                let [] = usage::exactly("checklist", args)?;
                checklist::run(session, json).await.map(|()| 0)
            }
            Command::Upgrade(args) => upgrade::run(session, args).await,
            Command::RenewCrypto(args) => crypto::renew(session, args).await,
            Command::Run(args) => remote::command(session, args).await,
            Command::Copyfile(args) => remote::copy(session, args).await,
            Command::Queue(args) => queue::queue(session, args).await,
            Command::Watcher(args) => queue::watcher(session, args).await,
            Command::AddTags(args) => tags::change(session, TagKind::Cluster, Change::Add, args).await,
            Command::RemoveTags(args) => tags::change(session, TagKind::Cluster, Change::Remove, args).await,
            Command::ListTags(args) => tags::list(session, TagKind::Cluster, args).await,
            Command::SearchTags(args) => tags::search(session, args).await,
            Command::Info(args) => {
                usage::none("info", &args.args)?;
                let tree: Tree = session.client.ask(requests::ClusterInfo).await?;
                if !args.json {
                    return listing::info(session, &tree, false);
                }
                let mut shown = listing::plain(&tree);
                shown["values"] = session.client.ask(requests::ClusterSettings).await?;
                session.json(&shown).map(|()| 0)
            }
            Command::Verify(args) => verify(session, args).await,
            Command::VerifyDisks(args) => {
                usage::none("verify-disks", &args.args)?;
                crate::disk::verify_all(session, args.node_group).await
            }
            Command::Getmaster(args) => getmaster(session, args).await,
            Command::MasterPing(args) => {
                usage::none("master-ping", &args.args)?;
                // A partitioned node may still believe that it has a master, so query the master too.
                let answers =
                    status(session).await?.has_master && session.client.ask(requests::ClusterSettings).await.is_ok();
                session.result(&json!({ "answers": answers }), [""; 0])?;
                Ok(u8::from(!answers))
            }
            Command::MasterFailover(args) => {
                usage::none("master-failover", &args.args)?;
                if args.no_voting {
                    return recovery::without_voting(session, args.off, args.yes_do_it).await;
                }
                // No confirmation is needed: moving the role from a live master loses nothing.
                session.client.ask(requests::MasterFailover).await?;
                Ok(0)
            }
            Command::RedistConf(args) => {
                usage::none("redist-conf", &args.args)?;
                let _ = args.yes_do_it;
                follow::run(session, Opcode::ClusterRedistConf(protocol::op::Nothing {}), &args.job).await
            }
            Command::Version(args) => version(session, args),
            Command::ShowIspecsCmd(args) => {
                usage::none("show-ispecs-cmd", &args.args)?;
                let settings: Value = session.client.ask(requests::ClusterSettings).await?;
                let name = settings["name"].as_str().ok_or_else(Failure::not_a_cluster)?;
                let line = policy::init_line(&policy::read(&settings["ipolicy"])?, name);
                session.result(&json!({ "command": line }), [&line])?;
                Ok(0)
            }
            Command::Destroy(args) => {
                usage::none("destroy", &args.args)?;
                if !args.yes_do_it {
                    return Err(Error::message(
                        "Destroying a cluster is irreversible. If you really want destroy this cluster, supply the \
                         --yes-do-it option.",
                    ));
                }
                session.client.ask(requests::Destroy).await?;
                Ok(0)
            }
        }
    }
}

async fn status(session: &Session) -> Result<NodeStatus, Error> {
    let status: NodeStatus = session.client.ask(requests::Status).await?;
    if status.cluster.is_none() { Err(Failure::not_a_cluster().into()) } else { Ok(status) }
}

/// Changes of parameters by disk template; the last one for a parameter wins.
pub(crate) fn disk_parameters(given: &[Named]) -> Result<BTreeMap<DiskTemplate, parameters::Changes>, Error> {
    let mut all: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for Named { name, settings } in given {
        let template = template(name)?;
        all.entry(template).or_default().extend(parameters::changes(Some(disk(template)), settings)?);
    }
    Ok(all)
}

fn template(name: &str) -> Result<DiskTemplate, Error> {
    name.parse().map_err(|text: String| invalid_input(text).into())
}

async fn init(session: &mut Session, args: InitArgs) -> Result<u8, Error> {
    let [cluster_name] = usage::exactly("init", args.args)?;
    let mut hvparams: BTreeMap<String, Params> = BTreeMap::new();
    for Named { name, settings } in &args.hypervisor_parameters {
        let given = parameters::params(hypervisor(name), settings)?;
        hvparams.entry(name.clone()).or_default().extend(given);
    }
    let templates = |names: Vec<String>| names.iter().map(|name| template(name)).collect::<Result<Vec<_>, _>>();
    let set = |(name, value): (String, Option<ParamValue>)| Some((name, value?));
    let diskparams = disk_parameters(&args.disk_parameters)?.into_iter();
    let diskparams =
        diskparams.map(|(template, params)| (template, params.into_iter().filter_map(set).collect())).collect();
    let mut ipolicy = args.policy.change()?;
    args.standard.add_to(&mut ipolicy)?;
    let bounds = vec![model::policy::Bounds::open()];
    args.split.add_to(&mut ipolicy, &bounds)?;
    ipolicy.minmax.get_or_insert(Some(bounds));
    let init = Init {
        cluster_name: cluster_name.clone(),
        master_netdev: args.master_netdev,
        master_netmask: args.master_netmask,
        secondary_ip: args.secondary_ip,
        mac_prefix: args.mac_prefix,
        uid_pool: args.uid_pool.unwrap_or_default(),
        enabled_hypervisors: args.enabled_hypervisors,
        enabled_disk_templates: args.enabled_disk_templates.map(templates).transpose()?,
        hvparams,
        beparams: parameters::all(Some(BACKEND), &args.backend_parameters)?,
        nicparams: parameters::all(Some(NIC), &args.nic_parameters)?,
        ndparams: args.parameters.changes()?.into_iter().filter_map(set).collect(),
        diskparams,
        file_storage_dir: args.file_storage_dir,
        shared_file_storage_dir: args.shared_file_storage_dir,
        vg_name: args.vg_name,
        candidate_pool_size: args.candidate_pool_size,
        lease_ms: args.lease,
        user_shutdown: args.user_shutdown.unwrap_or(false),
        ipolicy,
    };
    session.client.ask(requests::Init(Box::new(init))).await?;
    // Ganeti's command prints nothing.
    if session.naming == Naming::Cardume {
        session.say(format_args!("Cluster {cluster_name} was created, and this node is its master."))?;
        session.say("Add the other nodes with 'cardume node add NAME'. Automatic failover needs three, one of which may be a witness.")?;
    }
    Ok(0)
}

async fn getmaster(session: &mut Session, args: JsonArgs) -> Result<u8, Error> {
    usage::none("getmaster", &args.args)?;
    let status = status(session).await?;
    let Some(master) = &status.master else {
        return Err(Failure::no_master("This node has not heard of a master yet").into());
    };
    if args.json {
        session.json(&json!({"master": master, "has_master": status.has_master, "term": status.term}))?;
    } else {
        session.say(master)?;
    }
    Ok(0)
}

/// Prints the versions of this binary. Needs no daemon.
fn version(session: &mut Session, args: JsonArgs) -> Result<u8, Error> {
    usage::none("version", &args.args)?;
    let software = env!("CARGO_PKG_VERSION");
    let vcs = format!("(cardume) version {software}");
    let interface = query::settings::INTERFACE.to_string();
    let lines = [
        ("Software version", software),
        ("Internode protocol", &interface),
        ("Configuration format", &interface),
        ("OS api version", "20"),
        ("Export interface", "0"),
        ("VCS version", &vcs),
    ];
    if args.json {
        session.json(&Value::Object(lines.iter().map(|(key, value)| ((*key).into(), json!(value))).collect()))?;
    } else {
        for (key, value) in lines {
            session.say(format_args!("{key}: {value}"))?;
        }
    }
    Ok(0)
}

async fn verify(session: &mut Session, mut args: VerifyArgs) -> Result<u8, Error> {
    usage::none("verify", &args.args)?;
    args.op.options.skip_checks.extend(args.no_nplus1_mem.then_some(OptionalCheck::SpareMemory));
    // The first job only submits the ones that do the work.
    let Some(submitted) = follow::quietly(session, args.op, &args.job).await? else { return Ok(0) };
    let taken: Result<Vec<JobId>, String> = submitted.jobs.into_iter().map(|job| job.0).collect();
    let jobs = taken.map_err(|why| Error::message(format!("A verification job was rejected: {why}")))?;
    if args.json {
        return verify_json(session, &jobs).await;
    }
    follow::announce_jobs(session, jobs.iter().copied())?;
    let (mut sound, mut errors, mut warnings) = (true, 0, 0);
    for id in jobs {
        let job = follow::wait_for_job(session, id, None).await?;
        sound &= follow::result(&job).is_ok_and(|results| all_true(&results));
        for op in &job.ops {
            errors += op.count_lines(LogSeverity::Error);
            warnings += op.count_lines(LogSeverity::Warning);
        }
    }
    session.say(match (sound, errors, warnings) {
        (true, _, 0) => "The cluster passed all checks.".to_owned(),
        (true, ..) => format!("The cluster passed, with {warnings} warning(s)."),
        (false, 0, _) => "The verification could not be completed.".to_owned(),
        (false, ..) => format!("The cluster has {errors} error(s) and {warnings} warning(s); they are listed above."),
    })?;
    Ok(u8::from(!sound))
}

async fn verify_json(session: &mut Session, jobs: &[JobId]) -> Result<u8, Error> {
    let mut sound = true;
    let mut done = Vec::new();
    for id in jobs {
        let job = follow::follow(session, *id, true).await?;
        sound &= follow::result(&job).is_ok_and(|results| all_true(&results));
        done.push(follow::job_json(&job));
    }
    session.json(&json!({"ok": sound, "jobs": done}))?;
    Ok(u8::from(!sound))
}

/// Returns whether all verification results are clean.
fn all_true(results: &[Value]) -> bool {
    results.iter().all(|result| *result == Value::Bool(true))
}
