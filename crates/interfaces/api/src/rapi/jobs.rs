//! The job endpoints, in the format that Ganeti's clients expect.

use std::time::Duration;

use axum::http::StatusCode;
use model::{Job, JobId, JobStatus, LogSeverity, Op};
use protocol::wire::{Request, Submit, requests};
use protocol::{Failure, Opcode};
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::Role;
use super::answers::time;
use super::problem::Problem;
use super::requester::Requester;
use super::table::Parameters;

/// The fields reported for a job.
pub(super) const FIELDS: &[&str] = &[
    "id",
    "ops",
    "status",
    "summary",
    "opstatus",
    "received_ts",
    "start_ts",
    "end_ts",
    "oplog",
    "opresult",
    "opcause",
    "opwarnings",
    "user",
];

/// How long one request waits for a job to change. The same as in Ganeti.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a request for an awaited operation waits for the job's result.
const RESULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the value of one of [`FIELDS`], or `None` for any other name.
fn field(job: &Job, name: &str) -> Option<Value> {
    let each = |value: fn(&Op) -> Value| job.ops.iter().map(value).collect::<Value>();
    Some(match name {
        "id" => json!(job.id),
        "status" => json!(job.status.as_str()),
        "ops" => query::list::opcodes(job),
        "summary" => each(|op| json!(op.summary)),
        "opstatus" => each(|op| json!(op.status.as_str())),
        "opresult" => each(|op| op.result.clone()),
        "opcause" => each(|op| json!(op.cause)),
        "opwarnings" => each(|op| json!(op.count_lines(LogSeverity::Warning))),
        "user" => json!(job.user),
        "oplog" => each(|op| op.log.iter().map(log_entry).collect()),
        "received_ts" => time(job.received),
        "start_ts" => job.start.map_or(Value::Null, time),
        "end_ts" => job.end.map_or(Value::Null, time),
        _ => return None,
    })
}

fn log_entry(entry: &model::LogEntry) -> Value {
    json!([entry.serial, time(entry.at), "message", entry.message])
}

/// Parses the job ID in a path.
fn parse_job_id(text: &str) -> Result<JobId, Problem> {
    text.parse().map(JobId).map_err(|_| Problem::unknown("Job", text))
}

async fn job(
    requester: &Requester,
    id: JobId,
    after: u64,
    status: Option<JobStatus>,
    wait: Duration,
) -> Result<Job, Problem> {
    requester.ask(requests::Job { id, after, status, wait: wait.as_secs() as u32 }).await
}

/// Returns a job with all of its fields.
pub async fn show(requester: &Requester, id: &str) -> Result<Value, Problem> {
    let job = job(requester, parse_job_id(id)?, 0, None, Duration::ZERO).await?;
    Ok(FIELDS.iter().filter_map(|name| Some(((*name).to_owned(), field(&job, name)?))).collect::<Map<_, _>>().into())
}

/// Cancels a job. Returns `[success, message]`.
pub async fn cancel(requester: &Requester, id: &str) -> Result<Value, Problem> {
    let id = parse_job_id(id)?;
    if requester.role < Role::Admin && job(requester, id, u64::MAX, None, Duration::ZERO).await?.user == model::WATCHER
    {
        let text = format!("Job {id} is an automatic restart of an instance; cancelling it requires the role 'admin'");
        return Err(Problem::new(StatusCode::FORBIDDEN, text));
    }
    match requester.call::<Value>(Request::CancelJob { id }).await {
        Ok(_) => Ok(json!([true, format!("Job {id} was cancelled")])),
        // The job has already started or finished.
        Err(problem) if problem.status == StatusCode::CONFLICT => Ok(json!([false, problem.explain])),
        Err(problem) => Err(problem),
    }
}

/// Waits for a job to change. Returns `null` on timeout.
pub async fn wait_for_change(requester: &Requester, id: &str, body: Value) -> Result<Value, Problem> {
    let mut body = super::shapes::object(body)?;
    let id = parse_job_id(id)?;
    let fields = match body.remove("fields") {
        None => vec!["status".to_owned()],
        Some(fields) => serde_json::from_value::<Vec<String>>(fields)
            .map_err(|_| Problem::bad_request("'fields' must be a list of field names"))?,
    };
    protocol::check_fields(&fields)?;
    if let Some(unknown) = fields.iter().find(|name| !FIELDS.contains(&name.as_str())) {
        return Err(Problem::bad_request(format!(
            "Unknown job field '{unknown}'; the fields are {}",
            FIELDS.join(", ")
        )));
    }
    let before = body.remove("previous_job_info").unwrap_or_default();
    let seen = match body.remove("previous_log_serial") {
        None | Some(Value::Null) => 0,
        // A client that has seen no log entry sends -1.
        Some(Value::Number(serial)) => serial.as_u64().unwrap_or(0),
        Some(_) => return Err(Problem::bad_request("'previous_log_serial' must be a number or null")),
    };
    if let Some(name) = body.keys().next() {
        let text = "the parameters are fields, previous_job_info and previous_log_serial";
        return Err(Problem::bad_request(format!("Unknown parameter '{name}'; {text}")));
    }

    let deadline = Instant::now() + CHANGE_TIMEOUT;
    let (mut known, mut after) = (None, seen);
    loop {
        let left = if known.is_some() { deadline.saturating_duration_since(Instant::now()) } else { Duration::ZERO };
        let job = job(requester, id, after, known, left).await?;
        let info: Value = fields.iter().filter_map(|name| field(&job, name)).collect();
        let log: Vec<Value> =
            job.ops.iter().flat_map(|op| &op.log).filter(|line| line.serial > seen).map(log_entry).collect();
        if info != before || !log.is_empty() || job.status.is_final() {
            return Ok(json!({ "job_info": info, "log_entries": log }));
        }
        if known.is_some() && left < Duration::from_secs(1) {
            return Ok(Value::Null);
        }
        (known, after) = (Some(job.status), job.log_serial);
    }
}

/// Submits a job. Returns its ID or, if `awaited`, its result. A request for its preview submits nothing.
pub async fn submit(
    requester: &Requester,
    ops: Vec<Opcode>,
    common: &mut Parameters,
    awaited: bool,
) -> Result<Value, Problem> {
    let mut submit = Submit { ops, ..Submit::default() };
    submit.take_from(common, &[]).map_err(Problem::bad_request)?;
    if common.get(super::arguments::PREVIEW.parameter) == Some(&json!(true)) {
        return requester.call(Request::Preview(submit)).await;
    }
    let is_dry = common.get("dry_run") == Some(&json!(true));
    let id: JobId = requester.call(if is_dry { Request::Try(submit) } else { Request::Submit(submit) }).await?;
    if !awaited {
        return Ok(json!(id));
    }
    let deadline = Instant::now() + RESULT_TIMEOUT;
    let mut found = job(requester, id, 0, None, Duration::ZERO).await?;
    while !found.status.is_final() {
        let left = deadline.saturating_duration_since(Instant::now());
        if left < Duration::from_secs(1) {
            return Err(
                Failure::failed(format!("Job {id} has not finished yet; check /2/jobs/{id} for its result")).into()
            );
        }
        found = job(requester, id, found.log_serial, Some(found.status), left).await?;
    }
    let result = found.ops.last().map(|op| op.result.clone()).unwrap_or_default();
    match found.status {
        JobStatus::Success => Ok(result),
        _ => Err(found.ops.last().map_or_else(|| Failure::from_result(&result), Failure::of_op).into()),
    }
}
