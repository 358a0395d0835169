//! `cardume standby`.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Parser};
use model::standby::Subscription;
use protocol::Opcode;
use protocol::backups::short_id;
use protocol::format::date_time;
use protocol::op::{
    DEFAULT_TEST_TIMEOUT, StandbyAdd, StandbyFollow, StandbyHandover, StandbyPromote, StandbyTest, StandbyUnfollow,
    StandbyUpdate,
};
use protocol::standby::{CopyInfo, age_text};
use protocol::wire::requests;

use super::TargetOption;
use crate::error::Error;
use crate::instances::{Instances, Tagged};
use crate::listing::{InfoArgs, keep_named};
use crate::options::duration;
use crate::options::{self, JobOptions, JsonJob};
use crate::screen::columns;
use crate::session::Session;
use crate::{confirm, follow};

const HELP: &str = "\
A standby copy is a stopped instance that follows another cluster's backups on a shared backup target. 'cardume
instance remove' removes one.

EXAMPLES
  cardume standby add --target offsite --map br0=br1 db1 web1
  cardume standby add --target offsite --all
  cardume standby test --all
  cardume standby promote --all";

const HANDOVER_HELP: &str = "\
Run this on the cluster that the instances leave, and then 'cardume standby promote --planned' on the other one.

EXAMPLES
  cardume standby handover --target offsite web1 db1";

const NO_COPIES: &str = "No instance is a standby copy of another cluster's. See 'cardume standby add --help'.";

#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) enum Command {
    /// Keep copies of another cluster's instances up to date, or change their settings
    Add(AddArgs),
    /// Stop instances and make a last backup, for a planned move to another site
    #[command(after_help = HANDOVER_HELP)]
    Handover(HandoverArgs),
    /// List the copies and the age of their data
    #[command(visible_alias = "info")]
    List(InfoArgs),
    /// Make copies ordinary instances, and start them
    Promote(PromoteArgs),
    /// Boot copies on an isolated network, and discard their changes
    Test(TestArgs),
    /// End 'add --all' or 'add --tag': new instances get no copies, and the present copies stay
    Unfollow {
        #[command(flatten)]
        target: TargetOption,
        /// The name or UUID of the cluster (default: all that are followed through the target)
        #[arg(long, value_name = "CLUSTER")]
        cluster: Option<String>,
        #[command(flatten)]
        job: JsonJob,
    },
    /// Fetch the newest backups now
    Update {
        #[command(flatten)]
        copies: Copies,
        #[command(flatten)]
        op: StandbyUpdate,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(Args)]
pub(crate) struct AddArgs {
    /// Names of the instances
    #[arg(value_name = "INSTANCE", required_unless_present_any = ["all", "tags"])]
    instances: Vec<String>,
    /// Follow all instances of the other cluster, also those that it gets later, with their networks and services
    #[arg(long, conflicts_with_all = ["instances", "tags", "id", "node"])]
    all: bool,
    /// Likewise, those that have this tag; may be repeated
    #[arg(long = "tag", value_name = "TAG", conflicts_with_all = ["instances", "id", "node"])]
    tags: Vec<String>,
    /// With --all or --tag: the name or UUID of the cluster (default: the only other one that has backups there)
    #[arg(long, value_name = "CLUSTER", conflicts_with = "instances")]
    cluster: Option<String>,
    /// Add the networks that the copies need, and at their promotion their services
    #[arg(long)]
    with_networks: bool,
    #[command(flatten)]
    target: TargetOption,
    /// Follow the instance and the cluster of this backup, if several have the name
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// The age above which a copy is a problem, such as 2h (initially 36h)
    #[arg(long, value_name = "DURATION")]
    max_age: Option<String>,
    #[command(flatten)]
    networks: NetworkMap,
    /// Nodes of new copies (default: chosen automatically)
    #[arg(short, long, value_name = "NODE[:SECONDARY]")]
    node: Option<String>,
    /// Disk template of new copies (default: the first enabled one that has snapshots)
    #[arg(short = 't', long, value_name = "TEMPLATE")]
    disk_template: Option<String>,
    /// Storage pool of new copies
    #[arg(long, value_name = "NAME")]
    pool: Option<String>,
    /// Don't ask before an instance of this cluster becomes a copy
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    output: Output,
}

#[derive(Args)]
pub(crate) struct HandoverArgs {
    /// Names of the instances, in the order in which they are shut down
    #[arg(value_name = "INSTANCE", required_unless_present = "tag", conflicts_with = "tag")]
    instances: Vec<String>,
    #[command(flatten)]
    tagged: Tagged,
    #[command(flatten)]
    target: TargetOption,
    #[command(flatten)]
    op: StandbyHandover,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    output: Output,
}

#[derive(Args)]
pub(crate) struct PromoteArgs {
    #[command(flatten)]
    copies: Copies,
    /// Refuse unless the other cluster has handed them over, so that nothing is lost
    #[arg(long)]
    planned: bool,
    /// Don't fetch a newer backup first
    #[arg(long, conflicts_with = "planned")]
    no_update: bool,
    /// Don't start them
    #[arg(long)]
    no_start: bool,
    #[command(flatten)]
    networks: NetworkMap,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    output: Output,
}

#[derive(Args)]
pub(crate) struct TestArgs {
    #[command(flatten)]
    copies: Copies,
    /// Seconds to wait for each guest to boot
    #[arg(long, value_name = "SECONDS", default_value_t = DEFAULT_TEST_TIMEOUT)]
    timeout: u32,
    /// Then keep them running for this long, such as 30m, to use their consoles
    #[arg(long, value_name = "DURATION")]
    keep: Option<String>,
    #[command(flatten)]
    output: Output,
}

#[derive(Args)]
pub(crate) struct Copies {
    /// Names of the copies
    #[arg(value_name = "INSTANCE", required_unless_present_any = ["all", "tag"])]
    instances: Vec<String>,
    /// All copies that follow another cluster
    #[arg(long, conflicts_with = "instances")]
    all: bool,
    /// Those of them that have this tag; may be repeated
    #[arg(long, value_name = "TAG", conflicts_with_all = ["instances", "all"])]
    tag: Vec<String>,
}

impl Copies {
    async fn names(self, session: &Session) -> Result<BTreeSet<String>, Error> {
        if !self.instances.is_empty() {
            return Ok(self.instances.into_iter().collect());
        }
        let copies = session.client.ask(requests::StandbyCopies).await?;
        let names =
            BTreeSet::from_iter(copies.into_iter().filter(|copy| copy.source.is_some()).map(|copy| copy.instance));
        if self.all {
            return if names.is_empty() { Err(Error::message(NO_COPIES)) } else { Ok(names) };
        }
        let mut tagged = Instances { names: Vec::new(), tag: self.tag }.given(session).await?;
        tagged.retain(|name| names.contains(name));
        if tagged.is_empty() {
            return Err(Error::message("No instance with that tag is a standby copy. See 'cardume standby list'"));
        }
        Ok(tagged.into_iter().collect())
    }
}

#[derive(Args)]
pub(crate) struct NetworkMap {
    /// Connect the NICs of a network or bridge of the other cluster to one of this cluster; can be repeated
    #[arg(long, value_name = "THERE=HERE")]
    map: Vec<String>,
}

impl NetworkMap {
    fn parse(&self) -> Result<BTreeMap<String, String>, Error> {
        let pair = |text: &String| match text.split_once('=') {
            Some((there, here)) => Ok((there.to_owned(), here.to_owned())),
            None => Err(Error::message(format!("Invalid value '{text}' for --map; write THERE=HERE, as in br0=br1"))),
        };
        self.map.iter().map(pair).collect()
    }
}

#[derive(Args)]
pub(crate) struct Output {
    /// Print the result for each instance as JSON
    #[arg(long, conflicts_with_all = ["submit", "dry_run", "print_jobid"])]
    json: bool,
    #[command(flatten)]
    job: JobOptions,
}

impl Output {
    /// Asks unless `force` is set, and runs a job for each opcode in turn. One failure does not stop the others.
    async fn run(mut self, session: &mut Session, force: bool, ops: Vec<Opcode>) -> Result<u8, Error> {
        let question = "This changes which site may run the instances. Continue?";
        confirm::loss(session, force, ops.clone(), &mut self.job, Some(question)).await?;
        let (mut results, mut first_error) = (serde_json::Map::new(), None);
        for op in ops {
            let outcome = if self.json {
                follow::for_json(session, op, &self.job).await
            } else {
                follow::one(session, op, &self.job).await
            };
            match outcome {
                Ok(Some(serde_json::Value::Object(result))) => results.extend(result),
                Ok(_) => {}
                Err(error) if first_error.is_none() => first_error = Some(error),
                Err(error) => session.warn(error),
            }
        }
        if self.json {
            session.json(&results)?;
        }
        first_error.map_or(Ok(0), Err)
    }
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Self::Add(args) => add(session, args).await,
            Self::Handover(HandoverArgs { instances, tagged, target, op, force, output }) => {
                let instances = Instances { names: instances, tag: tagged.tag }.given(session).await?;
                let target = target.name(session).await?;
                let op = |instance_name| StandbyHandover { instance_name, target: target.clone(), ..op.clone() };
                output.run(session, force, instances.into_iter().map(op).map(Opcode::StandbyHandover).collect()).await
            }
            Self::List(args) => list(session, args).await.map(|()| 0),
            Self::Promote(args) => {
                let op = StandbyPromote {
                    network_map: args.networks.parse()?,
                    instance_names: args.copies.names(session).await?,
                    planned: args.planned,
                    update: !args.no_update,
                    start: !args.no_start,
                };
                args.output.run(session, args.force, vec![Opcode::StandbyPromote(op)]).await
            }
            Self::Test(TestArgs { copies, timeout, keep, output }) => {
                let keep_s = keep.as_deref().map_or(Ok(0), duration)?;
                let op = StandbyTest { instance_names: copies.names(session).await?, timeout, keep_s };
                output.run(session, true, vec![Opcode::StandbyTest(op)]).await
            }
            Self::Unfollow { target, cluster, job } => {
                let op = StandbyUnfollow { target: target.name(session).await?, cluster };
                follow::report(session, Opcode::StandbyUnfollow(op), &job).await
            }
            Self::Update { copies, op, output } => {
                let op = |instance_name| Opcode::StandbyUpdate(StandbyUpdate { instance_name, ..op.clone() });
                let ops = copies.names(session).await?.into_iter().map(op).collect();
                output.run(session, true, ops).await
            }
        }
    }
}

async fn add(session: &mut Session, args: AddArgs) -> Result<u8, Error> {
    let mut nodes = args.node.iter().flat_map(|nodes| nodes.splitn(2, ':')).map(str::to_owned);
    let common = StandbyAdd {
        instance_name: String::new(),
        max_age_s: args.max_age.as_deref().map(duration).transpose()?,
        network_map: args.networks.parse()?,
        pnode: nodes.next(),
        snode: nodes.next(),
        disk_template: options::disk_template(args.disk_template.as_deref())?,
        target: args.target.name(session).await?,
        backup_id: args.id,
        // The preview asks, if an instance is affected.
        replace: true,
        pool: args.pool,
        with_networks: args.with_networks,
    };
    if args.instances.is_empty() {
        let StandbyAdd { target, max_age_s, network_map, disk_template, pool, .. } = common;
        let (cluster, tags) = (args.cluster, args.tags.into_iter().collect());
        let op =
            StandbyFollow { target, cluster, tags, max_age_s, network_map, disk_template, pool, only_missing: false };
        let job = JsonJob { json: args.output.json, options: args.output.job };
        return follow::report(session, Opcode::StandbyFollow(op), &job).await;
    }
    let op = |instance_name| Opcode::StandbyAdd(StandbyAdd { instance_name, ..common.clone() });
    args.output.run(session, args.force, args.instances.into_iter().map(op).collect()).await
}

async fn list(session: &mut Session, InfoArgs { names, json }: InfoArgs) -> Result<(), Error> {
    let mut copies = session.client.ask(requests::StandbyCopies).await?;
    keep_named("Standby copy", &mut copies, &names, |copy| &copy.instance)?;
    if json {
        return session.json(&copies);
    }
    for Subscription { settings, tags, .. } in session.client.ask(requests::Backups).await?.subscriptions {
        let (source, target) = (settings.source.map(|site| site.name).unwrap_or_default(), settings.target);
        let which = if tags.is_empty() {
            "all instances".into()
        } else {
            format!("the tag(s) {}", Vec::from_iter(tags).join(", "))
        };
        session.warn(format_args!("Following {which} of cluster '{source}' on '{target}'."));
    }
    if copies.is_empty() {
        return session.say(NO_COPIES);
    }
    let zone = session.zone();
    let problems = Vec::from_iter(copies.iter().filter_map(|copy| copy.problem.clone()));
    let row = |copy: CopyInfo| {
        let (backup, time) = (copy.backup.map(|id| short_id(&id).to_owned()), copy.time.map(|at| date_time(at, &zone)));
        let [source, backup, time, age] =
            [copy.source, backup, time, copy.age_s.map(age_text)].map(|cell| cell.unwrap_or_else(|| "-".into()));
        [copy.instance, source, copy.target, backup, time, age, copy.state.as_str().into()]
    };
    let heading = ["Instance", "Source", "Target", "Backup", "Data of", "Age", "State"];
    session.say(columns(heading, copies.into_iter().map(row)).join("\n"))?;
    for problem in problems {
        session.warn(problem);
    }
    Ok(())
}
