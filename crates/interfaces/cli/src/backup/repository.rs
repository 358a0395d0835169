//! The commands that work on the backups of a target: `run`, `history`, `restore`, `verify` and so on.

use clap::{ArgGroup, Args};
use model::JobId;
use protocol::Opcode;
use protocol::backups::{BackupEntry, BackupHistory, incomplete_listing, short_id};
use protocol::format::{Units, date_time, size};
use protocol::op::{
    BackupForget, BackupPrune, BackupRestore, BackupRestoreConfig, BackupRun, BackupVerify, BackupVerifyBoot,
    DEFAULT_BOOT_TIMEOUT,
};
use protocol::wire::{Query, Resource, Submit, Table, requests};
use serde_json::json;

use super::TargetOption;
use super::schedules::KeepOptions;
use crate::client::CallError;
use crate::confirm::{self, confirm};
use crate::error::Error;
use crate::follow;
use crate::instances::{FurtherInstances, Instances};
use crate::options::{self, JsonJob};
use crate::screen::columns;
use crate::session::Session;

/// The options of every command that submits a job for a target.
#[derive(Args)]
pub(crate) struct Common {
    #[command(flatten)]
    pub(super) target: TargetOption,
    #[command(flatten)]
    job: JsonJob,
}

impl Common {
    pub(super) async fn run(&self, session: &mut Session, op: Opcode) -> Result<u8, Error> {
        follow::report(session, op, &self.job).await
    }
}

#[derive(Args)]
pub(crate) struct Choice {
    /// Use the last backup up to this time: '2026-11-01 08:00', or 12h or 3d for that long ago (default: the newest)
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Use the backup with this ID
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    pub(super) id: Option<String>,
}

impl Choice {
    pub(super) fn at(&self, session: &mut Session) -> Result<Option<u64>, Error> {
        let parse = |text: &str| crate::options::past_time("--at", text, jiff::Timestamp::now(), &session.zone());
        Ok(self.at.as_deref().map(parse).transpose()?.map(|at| at.0 / 1_000_000))
    }
}

#[derive(Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    instances: Instances,
    #[command(flatten)]
    op: BackupRun,
    #[command(flatten)]
    common: Common,
}

pub(super) async fn run(session: &mut Session, args: RunArgs) -> Result<u8, Error> {
    let RunArgs { instances, op, common } = args;
    let instances = crate::usage::some("run", instances.given(session).await?)?;
    let target = common.target.name(session).await?;
    let op = |name: &String| {
        let (instance_name, target) = (name.clone(), target.clone());
        Opcode::BackupRun(BackupRun { instance_name, target, ..op.clone() })
    };
    if let ([name], false) = (&instances[..], common.job.json) {
        return common.run(session, op(name)).await;
    }
    let mut jobs: Vec<(JobId, Option<String>)> = Vec::new();
    for name in crate::listing::existing(session, Resource::Instance, instances).await? {
        // Each waits for the one before, however that ends, so that they don't fill the queue's slots.
        let depends = Vec::from_iter(jobs.last().map(|(id, _)| (*id, Vec::new())));
        let job = Submit { ops: vec![op(&name)], depends, ..follow::job(&common.job.options) };
        jobs.push((follow::send(session, job, &common.job.options).await?, Some(name)));
    }
    if !common.job.json {
        return Ok(u8::from(follow::all(session, jobs, &common.job.options, false).await? > 0));
    }
    let mut results = Vec::new();
    for (id, name) in jobs {
        let outcome = follow::result(&follow::follow(session, id, true).await?);
        let (result, error) = (outcome.as_ref().ok().and_then(|it| it.first()), outcome.as_ref().err());
        results.push(json!({ "instance": name, "job": id, "result": result, "error": error.map(|it| &it.text) }));
    }
    session.json(&results)?;
    Ok(u8::from(results.iter().any(|it| !it["error"].is_null())))
}

#[derive(Args)]
#[command(mut_arg("tag", |tag| tag.conflicts_with("instance")))]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    target: TargetOption,
    #[command(flatten)]
    request: BackupHistory,
    #[command(flatten)]
    instances: FurtherInstances,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Lists the backups of a target, and shows the progress of that.
async fn entries(session: &mut Session, target: &str, instance: Option<String>) -> Result<Vec<BackupEntry>, Error> {
    let request = BackupHistory { target: target.to_owned(), instance, poll: Some(model::Uuid::new_v4()) };
    let mut shown = String::new();
    loop {
        match session.client.ask(request.clone()).await {
            Err(CallError::Refused(progress)) if progress.is_in_progress() => {
                if progress.text != shown {
                    session.warn(&progress.text);
                    shown = progress.text;
                }
            }
            listed => return Ok(listed?),
        }
    }
}

pub(super) async fn history(session: &mut Session, args: HistoryArgs) -> Result<(), Error> {
    let target = args.target.name(session).await?;
    let names = args.instances.after(args.request.instance).given(session).await?;
    let of = if names.is_empty() { String::new() } else { format!(" of instance '{}'", names.join("' or '")) };
    // One listing serves several instances, because it can take minutes.
    let only = if let [name] = &names[..] { Some(name.clone()) } else { None };
    let mut backups = entries(session, &target, only).await?;
    let unlisted = incomplete_listing(&backups);
    backups.retain(|backup| names.len() < 2 || names.iter().any(|name| name.eq_ignore_ascii_case(&backup.instance)));
    if let Some(text) = unlisted.filter(|_| backups.is_empty()) {
        return Err(Error::message(text));
    }
    if args.json {
        return session.json(&backups);
    }
    let warnings: Vec<_> =
        backups.iter().filter_map(BackupEntry::warning).chain(incomplete_listing(&backups)).collect();
    if backups.is_empty() {
        return session.say(format_args!("Backup target '{target}' has no backups{of}."));
    }
    let zone = session.zone();
    let protected = backups.iter().filter(|backup| backup.protected).map(|backup| short_id(&backup.id));
    let protected = Vec::from_iter(protected).join(", ");
    let states = super::site::last_states(&backups);
    let row = |it: BackupEntry| {
        let mib = it.disks.iter().map(|disk| disk.size as f64 / f64::from(1 << 20)).sum();
        let (id, frozen) = (short_id(&it.id).to_owned(), if it.frozen { "yes" } else { "no" }.into());
        let schedule = it.schedule.unwrap_or("-".into());
        [id, date_time(it.time, &zone), it.instance, size(mib, Units::Human), frozen, schedule, it.cluster]
    };
    let heading = ["ID", "Time", "Instance", "Size", "Frozen", "Schedule", "Cluster"];
    session.say(columns(heading, backups.into_iter().map(row)).join("\n"))?;
    for line in states {
        session.warn(line);
    }
    if !protected.is_empty() {
        session.warn(format_args!("Protected: {protected}."));
    }
    for warning in warnings {
        session.warn(format_args!("Warning: {warning}."));
    }
    Ok(())
}

#[derive(Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    op: BackupRestore,
    #[command(flatten)]
    site: super::site::SiteArgs,
    #[command(flatten)]
    choice: Choice,
    /// The nodes of a new instance, or of one whose nodes are all down (default: chosen automatically)
    #[arg(short, long, value_name = "NODE[:SECONDARY]")]
    node: Option<String>,
    /// The disk template of a new instance (default: that of the backup)
    #[arg(short = 't', long, value_name = "TEMPLATE", value_parser = options::template())]
    disk_template: Option<String>,
    /// Don't ask before replacing an instance, or restoring a site
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    common: Common,
}

pub(super) async fn restore(session: &mut Session, mut args: RestoreArgs) -> Result<u8, Error> {
    let (target, at) = (args.common.target.name(session).await?, args.choice.at(session)?);
    if args.site.is_chosen() {
        let disk_template = options::disk_template(args.disk_template.as_deref())?;
        let op = args.site.request(BackupRestore { target, at, disk_template, ..args.op });
        let question = "This restores the instances of a whole cluster. Continue?";
        confirm::loss(session, args.force, [op.clone()], &mut args.common.job.options, Some(question)).await?;
        return args.common.run(session, op).await;
    }
    let name = args.op.new_name.as_ref().unwrap_or(&args.op.instance_name).to_ascii_lowercase();
    let query = Query { what: Resource::Instance, fields: vec!["name".into()], names: None };
    let instances: Table = session.client.ask(requests::Query(query)).await?;
    let exists = instances.data.iter().flatten().any(|cell| cell.1 == *name);
    let mut nodes = args.node.iter().flat_map(|nodes| nodes.splitn(2, ':')).map(str::to_owned);
    let start = args.op.start || args.op.start_now;
    let op = BackupRestore {
        target,
        at,
        backup_id: args.choice.id,
        cluster: args.site.cluster,
        replace: exists,
        pnode: nodes.next(),
        snode: nodes.next(),
        disk_template: options::disk_template(args.disk_template.as_deref())?,
        ..args.op
    };
    let op = Opcode::BackupRestore(op);
    if exists {
        let question = format!(
            "Instance '{name}' exists. It will be shut down, and its disks and configuration replaced by those of the \
             backup. What was written since the backup is lost, and so are its snapshots. Continue?"
        );
        confirm::loss(session, args.force, [op.clone()], &mut args.common.job.options, Some(&question)).await?;
    }
    let JsonJob { json, options: job } = &args.common.job;
    let code = args.common.run(session, op).await?;
    if !(exists || start || *json || job.submit || job.dry_run) {
        session.say(format_args!("Start it with 'cardume instance startup {name}'."))?;
    }
    Ok(code)
}

#[derive(Args)]
pub(crate) struct RestoreConfigArgs {
    #[command(flatten)]
    choice: Choice,
    /// Only the backups that the cluster with this name or UUID has made
    #[arg(long, value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    common: Common,
}

pub(super) async fn restore_config(session: &mut Session, args: RestoreConfigArgs) -> Result<u8, Error> {
    let (target, at) = (args.common.target.name(session).await?, args.choice.at(session)?);
    let question = "The users, API tokens, networks, schedules, alert targets and defaults that the backup has and this \
                    cluster lacks will be added, even those that were removed on purpose. Continue?";
    confirm(session, args.force || args.common.job.options.dry_run, question, "--force")?;
    let op = BackupRestoreConfig { target, at, backup_id: args.choice.id, cluster: args.cluster };
    args.common.run(session, Opcode::BackupRestoreConfig(op)).await
}

#[derive(Args)]
#[command(mut_arg("tag", |tag| tag.conflicts_with_all(["backup_id", "next_part"])))]
#[command(group(ArgGroup::new("chosen").args(["instance_name", "tag"])))]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    op: BackupVerify,
    #[command(flatten)]
    instances: FurtherInstances,
    /// Instead, boot the instance's newest backup, or that of --id, without NICs, and discard the changes
    #[arg(long, requires = "chosen", conflicts_with_all = ["quick", "next_part", "accept_suspect"])]
    boot: bool,
    /// With --boot: how long the guest may take
    #[arg(long, value_name = "SECONDS", default_value_t = DEFAULT_BOOT_TIMEOUT, requires = "boot")]
    timeout: u32,
    #[command(flatten)]
    common: Common,
}

pub(super) async fn verify(session: &mut Session, args: VerifyArgs) -> Result<u8, Error> {
    let target = args.common.target.name(session).await?;
    let instances = args.instances.after(args.op.instance_name.clone());
    let (op, names) = (BackupVerify { target, ..args.op }, instances.given(session).await?);
    if names.is_empty() {
        return args.common.run(session, Opcode::BackupVerify(op)).await;
    }
    let work = async |session: &mut Session, instance_name: String| {
        let op = if args.boot {
            let (target, backup_id) = (op.target.clone(), op.backup_id.clone());
            Opcode::BackupVerifyBoot(BackupVerifyBoot { instance_name, target, backup_id, timeout: args.timeout })
        } else {
            Opcode::BackupVerify(BackupVerify { instance_name: Some(instance_name), ..op.clone() })
        };
        args.common.run(session, op).await
    };
    instances.each_of(session, names, work).await
}

#[derive(Args)]
pub(crate) struct ForgetArgs {
    /// Remove this instance's backups that no --keep option keeps
    #[arg(required_unless_present = "ids")]
    instance: Option<String>,
    /// Remove the backup with this ID; may be repeated
    #[arg(long = "id", value_name = "ID", conflicts_with = "instance")]
    ids: Vec<String>,
    #[command(flatten)]
    keep: KeepOptions,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    common: Common,
}

pub(super) async fn forget(session: &mut Session, mut args: ForgetArgs) -> Result<u8, Error> {
    let (target, keep) = (args.common.target.name(session).await?, args.keep.retention());
    let which = match &args.instance {
        Some(_) if keep.keeps_all() => return Err(Error::message("Say how many backups to keep, as in --keep-last 3")),
        Some(name) => format!("the backups of {name}, except {keep},"),
        None => format!("the backup(s) {}", args.ids.join(", ")),
    };
    let question = format!("This removes {which} from '{target}' for good. Continue?");
    let op = Opcode::BackupForget(BackupForget { target, backup_ids: args.ids, instance_name: args.instance, keep });
    confirm::loss(session, args.force, [op.clone()], &mut args.common.job.options, Some(&question)).await?;
    args.common.run(session, op).await
}

#[derive(Args)]
pub(crate) struct PruneArgs {
    #[command(flatten)]
    op: BackupPrune,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    common: Common,
}

pub(super) async fn prune(session: &mut Session, mut args: PruneArgs) -> Result<u8, Error> {
    let op = BackupPrune { target: args.common.target.name(session).await?, ..args.op };
    let op = Opcode::BackupPrune(op);
    if op.is_destructive() && confirm::is_attended(session) {
        let question = "This deletes the data of all backups that the target does not list. Continue?";
        confirm::loss(session, args.force, [op.clone()], &mut args.common.job.options, Some(question)).await?;
    }
    args.common.run(session, op).await
}
