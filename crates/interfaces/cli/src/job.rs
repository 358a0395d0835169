//! `gnt-job`.

use clap::{Args, Parser};
use jiff::tz::TimeZone;
use model::{Job, JobId, JobStatus, Op, Timestamp};
use protocol::format::date_time_micros;
use protocol::op::QueueChangePriority;
use protocol::wire::{Request, Resource, Tree, requests};
use protocol::{ErrorCode, Failure, Opcode};
use query::format::{flow_item, tree_of};
use serde_json::Value;

use crate::client::CallError;
use crate::error::{Error, invalid_input};
use crate::listing::ListFieldsArgs;
use crate::options::{JobOptions, ListOptions};
use crate::session::Session;
use crate::{follow, listing, usage};

#[derive(Parser)]
pub(crate) enum Command {
    /// List the jobs
    #[command(after_help = "EXAMPLES\n  cardume job list --running\n  cardume job list -o +received_ts,end_ts 17 18")]
    List(ListArgs),
    /// List the fields that 'list' can show
    ListFields(ListFieldsArgs),
    /// Show details of jobs: opcodes, parameters, results and logs
    #[command(visible_alias = "show")]
    Info(InfoArgs),
    /// Follow a job's log until the job ends
    #[command(mut_arg("ids", |arg| arg.display_order(usage::ONCE)))]
    Watch(IdArgs),
    /// Wait for a job; exit with 0 if it succeeds
    #[command(mut_arg("ids", |arg| arg.display_order(usage::ONCE)))]
    Wait(IdArgs),
    /// Cancel pending jobs, or kill running ones
    #[command(
        after_help = "A killed job fails at its next long wait, such as for a script or a copy, and rolls back its \
             changes.\n\nEXAMPLES\n  cardume job cancel 17 18\n  cardume job cancel --pending\n  cardume job cancel --kill 19"
    )]
    Cancel(CancelArgs),
    /// Archive finished jobs
    Archive(IdArgs),
    /// Archive all jobs that finished at least AGE ago
    #[command(
        after_help = "Finished jobs are also archived automatically, after six hours at the latest. 'cardume job info' still shows \
         them.\n\nEXAMPLES\n  cardume job autoarchive 6h\n  cardume job autoarchive all"
    )]
    Autoarchive(AgeArgs),
    /// Change the priority of unfinished jobs
    #[command(after_help = "EXAMPLES\n  cardume job change-priority --priority=high 17 18\n  \
        cardume job change-priority --priority=-15 --queued")]
    ChangePriority(PriorityArgs),
}

#[derive(Args)]
pub(crate) struct ListArgs {
    /// Only these jobs
    #[arg(value_name = "JOB")]
    ids: Vec<String>,
    /// Only jobs that have not started
    #[arg(long)]
    pending: bool,
    /// Only running jobs
    #[arg(long)]
    running: bool,
    /// Only failed jobs
    #[arg(long)]
    error: bool,
    /// Only finished jobs
    #[arg(long)]
    finished: bool,
    #[command(flatten)]
    options: ListOptions,
}

#[derive(Args)]
pub(crate) struct InfoArgs {
    /// Job ID
    #[arg(value_name = "JOB")]
    ids: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct IdArgs {
    /// Job ID
    #[arg(value_name = "JOB")]
    ids: Vec<String>,
}

#[derive(Args)]
pub(crate) struct AgeArgs {
    /// Minimum age: seconds, or 30m, 12h, 2d; 'all' archives every finished job
    #[arg(value_name = "AGE", display_order = usage::ONCE)]
    args: Vec<String>,
}

#[derive(Args)]
pub(crate) struct CancelArgs {
    #[command(flatten)]
    jobs: JobSelection,
    /// Also kill running jobs
    #[arg(long)]
    kill: bool,
    /// Accepted for compatibility with Ganeti; has no effect
    #[arg(short, long, alias = "yes-do-it", alias = "ya-rly", hide = true)]
    force: bool,
}

#[derive(Args)]
pub(crate) struct PriorityArgs {
    #[command(flatten)]
    jobs: JobSelection,
    /// low, normal, high, or a number from -20 (highest) to 19 (lowest)
    #[arg(long, value_name = "PRIORITY", value_parser = priority, allow_hyphen_values = true, required = true)]
    priority: Option<i8>,
}

/// A selection of unfinished jobs, by ID or by status.
#[derive(Args)]
pub(crate) struct JobSelection {
    /// Job ID
    #[arg(value_name = "JOB")]
    ids: Vec<String>,
    /// All jobs that have not started: queued or waiting for locks
    #[arg(long, conflicts_with = "ids")]
    pending: bool,
    /// All queued jobs
    #[arg(long, conflicts_with = "ids")]
    queued: bool,
    /// All jobs that are waiting for locks
    #[arg(long, conflicts_with = "ids")]
    waiting: bool,
}

impl JobSelection {
    async fn find(self, session: &Session, command: &str) -> Result<Vec<JobId>, Error> {
        let states: &[&str] = match (self.pending, self.queued, self.waiting) {
            (false, false, false) => return parse_job_ids(command, self.ids),
            (false, true, false) => &["queued"],
            (false, false, true) => &["waiting"],
            _ => &["queued", "waiting"],
        };
        Ok(in_state(session, states).await?.into_iter().map(|(id, _)| id).collect())
    }
}

fn priority(text: &str) -> Result<i8, String> {
    match text {
        "low" => Ok(10),
        "normal" => Ok(0),
        "high" => Ok(-10),
        number => {
            let number = number.parse().ok().filter(|number| (-20..=19).contains(number));
            number.ok_or_else(|| "write low, normal, high or a number from -20 to 19".to_owned())
        }
    }
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::List(args) => list(session, args).await,
            Command::ListFields(args) => listing::list_fields(session, Resource::Job, &args.names, &args.options),
            Command::Info(args) => info(session, args).await,
            Command::Watch(args) => {
                let [id] = usage::exactly("watch", args.ids)?;
                let id = parse_job_id(&id)?;
                let heading = format!("Output from job {id} follows");
                session.say(format_args!("{heading}\n{}", "-".repeat(heading.len())))?;
                follow_to_end(session, id, false).await
            }
            Command::Wait(args) => {
                let [id] = usage::exactly("wait", args.ids)?;
                let id = parse_job_id(&id)?;
                follow_to_end(session, id, true).await
            }
            Command::Cancel(args) => {
                let _ = args.force;
                let ids = args.jobs.find(session, "cancel").await?;
                match args.kill {
                    true => change(session, "asked to abort", ids, |id| Request::KillJob { id }).await,
                    false => change(session, "canceled", ids, |id| Request::CancelJob { id }).await,
                }
            }
            Command::Archive(args) => {
                let ids = parse_job_ids("archive", args.ids)?;
                change(session, "archived", ids, |id| Request::ArchiveJob { id }).await
            }
            Command::Autoarchive(args) => autoarchive(session, args).await,
            Command::ChangePriority(args) => change_priority(session, args).await,
        }
    }
}

fn parse_job_id(text: &str) -> Result<JobId, Error> {
    match text.parse::<u64>() {
        Ok(id) if id > 0 => Ok(JobId(id)),
        _ => Err(invalid_input(format!("Invalid job ID '{text}'")).into()),
    }
}

/// Parses at least one job ID.
fn parse_job_ids(command: &str, ids: Vec<String>) -> Result<Vec<JobId>, Error> {
    usage::some(command, ids)?.iter().map(|id| parse_job_id(id)).collect()
}

impl ListArgs {
    /// Whether a job of this state is to be shown.
    fn shows(&self, status: &str) -> bool {
        let chosen = [
            (self.pending, &["queued", "waiting"][..]),
            (self.running, &["canceling", "running"]),
            (self.error, &["error"]),
            (self.finished, &["canceled", "success", "error"]),
        ];
        let mut wanted = chosen.iter().filter(|(on, _)| *on).peekable();
        wanted.peek().is_none() || wanted.any(|(_, words)| words.contains(&status))
    }
}

/// Returns the IDs and end times of the jobs with one of these statuses.
async fn in_state(session: &Session, words: &[&str]) -> Result<Vec<(JobId, Option<f64>)>, Error> {
    let fields = ["id", "status", "end_ts"].map(str::to_owned);
    let table = listing::query(session, Resource::Job, fields.into(), None).await?;
    let chosen = table.data.iter().filter(|row| listing::text(row.get(1)).is_some_and(|word| words.contains(&word)));
    let job = |row: &Vec<protocol::wire::Cell>| {
        Some((JobId(row.first()?.1.as_u64()?), row.get(2).and_then(|cell| cell.1.as_f64())))
    };
    Ok(chosen.filter_map(job).collect())
}

async fn autoarchive(session: &mut Session, args: AgeArgs) -> Result<u8, Error> {
    let [age] = usage::exactly("autoarchive", args.args)?;
    let age = if age == "all" { 0 } else { crate::options::duration(&age)? };
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    let ended = in_state(session, &["success", "error", "canceled"]).await?;
    let old = ended.into_iter().filter(|(_, end)| end.is_some_and(|end| now - end >= age as f64));
    let mut archived = 0;
    for (id, _) in old {
        match session.client.ask(requests::ArchiveJob { id }).await {
            Ok(()) => archived += 1,
            // The job was archived concurrently.
            Err(error) if is_unknown_call(&error) => {}
            Err(error) => return Err(error.into()),
        }
    }
    session.result(&serde_json::json!({ "archived": archived }), [format!("Archived {archived} jobs")])?;
    Ok(0)
}

async fn change_priority(session: &mut Session, args: PriorityArgs) -> Result<u8, Error> {
    let priority = args.priority.unwrap_or_default();
    let mut code = 0;
    for job_id in args.jobs.find(session, "change-priority").await? {
        let op = Opcode::QueueChangePriority(QueueChangePriority { job_id, priority });
        match follow::quietly(session, op, &JobOptions::default()).await {
            Ok(_) => session.say(format_args!("The priority of job {job_id} is {priority} now"))?,
            Err(error) if error.failure().is_some_and(|failure| failure.kind != protocol::FailureKind::NotACluster) => {
                session.warn(error);
                code = 1;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(code)
}

async fn list(session: &mut Session, args: ListArgs) -> Result<u8, Error> {
    // A single argument that is not a number may be a filter.
    if args.ids.len() > 1 || !args.options.filter && args.ids.iter().all(|id| !id.contains(' ')) {
        args.ids.iter().try_for_each(|id| parse_job_id(id).map(drop))?;
    }
    let mut columns = listing::columns(Resource::Job, args.options.output.as_deref());
    columns.push("status".into());
    let mut table =
        listing::query_filtered(session, Resource::Job, columns, args.ids.clone(), args.options.filter).await?;
    // The last column was added only for filtering.
    table.data.retain(|row| args.shows(listing::text(row.last()).unwrap_or_default()));
    table.fields.pop();
    for row in &mut table.data {
        row.truncate(table.fields.len());
    }
    listing::show(session, &table, &args.options)
}

/// Follows a job to its end.
async fn follow_to_end(session: &mut Session, id: JobId, quiet: bool) -> Result<u8, Error> {
    let outcome = match follow::follow(session, id, quiet).await {
        Ok(job) => follow::result(&job),
        Err(error) if error.is_unknown_object() => Err(Failure::failed(format!("Job {id} not found"))),
        Err(error) => return Err(error),
    };
    match outcome {
        Ok(_) => Ok(0),
        Err(failure) => {
            session.warn(format_args!("Job {id} failed: {failure}"));
            Ok(1)
        }
    }
}

async fn change(
    session: &mut Session,
    done: &str,
    ids: Vec<JobId>,
    request: impl Fn(JobId) -> Request,
) -> Result<u8, Error> {
    let (mut changed, mut refused) = (Vec::new(), Vec::new());
    for id in ids {
        match session.client.call::<()>(&request(id)).await {
            Ok(()) => {
                session.say(format_args!("Job {id} has been {done}"))?;
                changed.push(id);
            }
            Err(CallError::Refused(failure)) if failure.kind != protocol::FailureKind::NotACluster => {
                match failure.code {
                    Some(ErrorCode::UnknownEntity) => session.warn(format_args!("Job {id} not found in queue")),
                    _ => session.warn(&failure),
                }
                refused.push(id);
            }
            Err(error) => return Err(error.into()),
        }
    }
    session.result(&serde_json::json!({ "changed": changed, "refused": refused }), [""; 0])?;
    Ok(u8::from(!refused.is_empty()))
}

async fn info(session: &mut Session, args: InfoArgs) -> Result<u8, Error> {
    let ids = parse_job_ids("info", args.ids)?;
    let zone = session.zone();
    let mut shown = Vec::new();
    let mut as_json = Vec::new();
    let mut code = 0;
    for id in ids {
        match session.client.job(id, 0, None, 0).await {
            Ok(job) => {
                shown.push(describe(&job, &zone));
                as_json.push(follow::job_json(&job));
            }
            // Ganeti exits with 0 here, which hides a missing job from scripts.
            Err(error) if is_unknown_call(&error) => {
                shown.push(Tree::text(format_args!("Job ID {id} not found")));
                as_json.push(Value::Null);
                code = 1;
            }
            Err(error) => return Err(error.into()),
        }
    }
    if args.json {
        session.json(&Value::Array(as_json))?;
    } else {
        listing::info(session, &Tree::List(shown), false)?;
    }
    Ok(code)
}

fn is_unknown_call(error: &CallError) -> bool {
    matches!(error, CallError::Refused(failure) if failure.code == Some(ErrorCode::UnknownEntity))
}

/// What `gnt-job info` shows; the blanks that align the times are part of the format.
fn describe(job: &Job, zone: &TimeZone) -> Tree {
    let time = |at: Timestamp| date_time_micros(at, zone);
    let since = |at: Option<Timestamp>, from: Option<Timestamp>| match (at, from) {
        (Some(at), Some(from)) => format!("{} (delta {:.6}s)", time(at), elapsed(from, at)),
        (Some(at), None) => time(at),
        (None, _) => "N/A".into(),
    };
    let total = job.end.map_or_else(|| "N/A".into(), |end| format!("{:.6} seconds", elapsed(job.received, end)));
    Tree::map([
        ("Job ID", Tree::text(job.id)),
        ("Status", Tree::text(job.status.as_str())),
        ("Received", Tree::text(format_args!("        {}", time(job.received)))),
        ("Processing start", Tree::text(since(job.start, Some(job.received)))),
        ("Processing end", Tree::text(format_args!("  {}", since(job.end, job.start)))),
        ("Total processing time", Tree::text(total)),
        ("Opcodes", Tree::List(job.ops.iter().map(|op| describe_op(op, zone)).collect())),
    ])
}

fn describe_op(op: &Op, zone: &TimeZone) -> Tree {
    let time = |at: Option<Timestamp>| at.map_or_else(|| "N/A".into(), |at| date_time_micros(at, zone));
    let id = op.input.get("OP_ID").and_then(Value::as_str).unwrap_or(&op.summary);
    let mut entries = vec![("Opcode", Tree::text(id)), ("Status", Tree::text(op.status.as_str()))];
    if op.status != JobStatus::Queued {
        entries.push(("Processing start", Tree::text(time(op.start))));
        entries.push(("Execution start", Tree::text(format_args!(" {}", time(op.exec)))));
        entries.push(("Processing end", Tree::text(format_args!("  {}", time(op.end)))));
    }
    entries.push(("Input fields", tree_of(&op.input)));
    entries.push(("Result", tree_of(&op.result)));
    let log = op.log.iter().map(|line| {
        Tree::map([
            ("Time", Tree::text(date_time_micros(line.at, zone))),
            ("Content", Tree::text(format_args!("[{}, message, {}]", line.serial, flow_item(&line.message)))),
        ])
    });
    entries.push(("Execution log", Tree::List(log.collect())));
    Tree::map(entries)
}

/// Seconds between two times; zero if the clock was set back.
fn elapsed(from: Timestamp, to: Timestamp) -> f64 {
    to.0.saturating_sub(from.0) as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{LogEntry, LogKind};
    use query::format::tree;
    use serde_json::json;
    use std::collections::BTreeMap;

    #[test]
    fn a_job_is_described_as_in_ganeti() {
        let at = |micros: u64| Timestamp(1_795_410_454_000_000 + micros);
        let job = Job {
            id: JobId(105),
            ops: vec![Op {
                input: json!({"OP_ID": "OP_INSTANCE_REMOVE", "instance_name": "fake2", "ignore_failures": false}),
                summary: "INSTANCE_REMOVE(fake2)".into(),
                status: JobStatus::Success,
                log: vec![LogEntry {
                    serial: 1,
                    at: at(700_000),
                    kind: LogKind::Message,
                    severity: None,
                    message: "* removing".into(),
                }]
                .into(),
                steps: BTreeMap::new(),
                result: Value::Null,
                start: Some(at(590_204)),
                cause: Default::default(),
                exec: Some(at(600_000)),
                end: Some(at(1_796_842)),
            }]
            .into(),
            status: JobStatus::Success,
            priority: 0,
            depends: vec![],
            user: "root".into(),
            received: at(0),
            start: Some(at(590_204)),
            end: Some(at(1_796_856)),
            cancel: false,
            log_serial: 1,
        };
        assert_eq!(
            tree(&Tree::List(vec![describe(&job, &TimeZone::UTC)])),
            "\
- Job ID: 105
  Status: success
  Received:         2026-11-23 05:07:34.000000
  Processing start: 2026-11-23 05:07:34.590204 (delta 0.590204s)
  Processing end:   2026-11-23 05:07:35.796856 (delta 1.206652s)
  Total processing time: 1.796856 seconds
  Opcodes: 
    - Opcode: OP_INSTANCE_REMOVE
      Status: success
      Processing start: 2026-11-23 05:07:34.590204
      Execution start:  2026-11-23 05:07:34.600000
      Processing end:   2026-11-23 05:07:35.796842
      Input fields: 
        OP_ID: OP_INSTANCE_REMOVE
        ignore_failures: False
        instance_name: fake2
      Result: None
      Execution log: 
        - Time: 2026-11-23 05:07:34.700000
          Content: [1, message, \"* removing\"]
"
        );
    }
}
