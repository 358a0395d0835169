//! Submitting jobs and following them to their end.

use std::io::Write;
use std::time::Duration;

use model::{Job, JobId, JobStatus};
use protocol::format::ctime;
use protocol::op::replies::{Modified, Submittable, SubmittedJob, SubmittedJobs};
use protocol::reason::Reason;
use protocol::wire::{Request, Submit, timestamp};
use protocol::{Failure, Opcode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::client::CallError;
use crate::error::Error;
use crate::naming::Naming;
use crate::options::{JobOptions, JsonJob};
use crate::session::Session;
use crate::{confirm, interrupt};

/// Maximum duration of one long poll of a job, in seconds.
const LONG_POLL_SECONDS: u32 = 20;

/// Delay between attempts to reconnect to the daemon.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);

/// How long to wait for a daemon that exited with a fatal error. By then its guard has restarted it in vain.
const FAILED_DAEMON_TIMEOUT: Duration = Duration::from_secs(5);

/// Follows a job to its end and prints its log, unless `quiet`.
///
/// The job is independent of this command. If the daemon restarts or the master changes, this reconnects until the
/// session's timeout expires, or only briefly if the daemon keeps failing. A failed job is not an error here; see
/// [`result`].
pub(crate) async fn follow(session: &mut Session, id: JobId, quiet: bool) -> Result<Job, Error> {
    follow_before(session, id, quiet, &[]).await
}

/// Like [`follow`], for a command that has also submitted the jobs `later`. Ctrl-C names them all.
async fn follow_before(session: &mut Session, id: JobId, quiet: bool, later: &[JobId]) -> Result<Job, Error> {
    let mut after = 0;
    // A new job is queued, so the first poll returns when something changes.
    let mut known = Some(JobStatus::Queued);
    let mut accumulated: Option<Job> = None;
    let mut reported_idle = [false; 2];
    let mut lost_since: Option<Instant> = None;
    // The daemon may come back briefly, so keep the error that explains its failure.
    let mut fatal_error: Option<(CallError, Instant)> = None;
    loop {
        let poll = session.client.job(id, after, known, LONG_POLL_SECONDS);
        let job = match interrupt::reporting(poll, || report_interruption(&mut session.err, session.naming, id, later))
            .await
        {
            Ok(job) => {
                (lost_since, fatal_error) = (None, None);
                job
            }
            Err(error) if error.is_transient() => {
                let since = match lost_since {
                    Some(since) => since,
                    None => {
                        session.warn("Lost connection to the daemon, retrying...");
                        *lost_since.insert(Instant::now())
                    }
                };
                let has_failed = matches!(&error, CallError::NoDaemon { why: Some(_), .. });
                let failed_since = fatal_error.as_ref().map_or_else(Instant::now, |(_, since)| *since);
                if since.elapsed() >= session.timeout || has_failed && failed_since.elapsed() >= FAILED_DAEMON_TIMEOUT {
                    session.warn(session.naming.spell(&format!(
                        "Job {id} keeps running without this command; follow it with 'cardume job watch {id}'"
                    )));
                    return Err(fatal_error.map_or(error, |(error, _)| error).into());
                }
                if has_failed {
                    fatal_error = Some((error, failed_since));
                }
                interrupt::reporting(sleep(RECONNECT_INTERVAL), || {
                    report_interruption(&mut session.err, session.naming, id, later)
                })
                .await;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        let idle = known == Some(job.status) && job.log_serial <= after;
        if idle && !quiet {
            report_waiting(session, &job, &mut reported_idle);
        }
        known = Some(job.status);
        after = write_log(session, &job, after, quiet)?;
        let job = match accumulated.take() {
            Some(before) => merged(before, job),
            None => job,
        };
        if job.status.is_final() {
            session.report.add_ended(&job);
            return Ok(job);
        }
        accumulated = Some(job);
    }
}

/// Says that Ctrl-C ends only the command.
fn report_interruption(err: &mut impl Write, naming: Naming, id: JobId, later: &[JobId]) {
    let all = later.iter().fold(id.to_string(), |all, id| format!("{all} {id}"));
    let (subject, object) =
        if later.is_empty() { (format!("Job {id} continues"), "it") } else { (format!("Jobs {all} continue"), "them") };
    let advice =
        format!("Follow with 'cardume job watch {id}', or cancel {object} with 'cardume job cancel --kill {all}'");
    // The command is about to end, so a write error can't be reported.
    let _ = writeln!(err, "\n{subject} without this command. {}", naming.spell(&advice));
}

/// Reports once what a job is waiting for.
fn report_waiting(session: &mut Session, job: &Job, reported: &mut [bool; 2]) {
    let (index, text) = match job.status {
        JobStatus::Queued => (0, "is waiting in queue"),
        JobStatus::Waiting => (1, "is trying to acquire all necessary locks"),
        _ => return,
    };
    if !std::mem::replace(&mut reported[index], true) {
        session.warn(format_args!("Job {} {text}", job.id));
    }
}

/// Prints the log lines after `after`, and returns the serial of the last one.
fn write_log(session: &mut Session, job: &Job, after: u64, quiet: bool) -> Result<u64, Error> {
    let mut lines: Vec<_> = job.ops.iter().flat_map(|op| &op.log).filter(|line| line.serial > after).collect();
    lines.sort_by_key(|line| line.serial);
    let last = lines.last().map_or(after, |line| line.serial);
    if !quiet && !lines.is_empty() {
        let zone = session.zone();
        for line in lines {
            session.say(format_args!("{} {}", ctime(line.at, &zone), line.message))?;
        }
    }
    Ok(last)
}

/// Merges a reply, which has only the new log lines, with the log received so far.
fn merged(before: Job, mut now: Job) -> Job {
    for (op, before) in now.ops.iter_mut().zip(&before.ops) {
        let known = before.log.last().map_or(0, |line| line.serial);
        let new = std::mem::replace(&mut op.log, before.log.clone());
        new.iter().filter(|line| line.serial > known).for_each(|line| op.log.push(line.clone()));
    }
    now
}

/// Returns the results of a job's opcodes. Fails if the job failed or was cancelled.
pub(crate) fn result(job: &Job) -> Result<Vec<Value>, Failure> {
    match job.status {
        JobStatus::Success => Ok(job.ops.iter().map(|op| op.result.clone()).collect()),
        JobStatus::Canceled => Err(Failure::failed(format!("Job {} was canceled", job.id))),
        _ => {
            let failed = job.ops.iter().find(|op| op.status == JobStatus::Error);
            Err(failed.map_or_else(
                || Failure::failed(format!("Job {} ended as '{}'", job.id, job.status.as_str())),
                Failure::of_op,
            ))
        }
    }
}

/// Queues opcodes as one job.
pub(crate) async fn submit(session: &Session, ops: Vec<Opcode>, options: &JobOptions) -> Result<JobId, CallError> {
    send(session, Submit { ops, ..job(options) }, options).await
}

/// Returns an empty job with the priority and reason from `options`.
pub(crate) fn job(options: &JobOptions) -> Submit {
    let reason = options.reason.as_deref().map(Reason::of_user).into_iter().collect();
    Submit { priority: options.priority(), reason, confirmed: options.confirmed.clone(), ..Submit::default() }
}

/// Queues a job, or its dry run.
pub(crate) async fn send(session: &Session, job: Submit, options: &JobOptions) -> Result<JobId, CallError> {
    session.client.call(&if options.dry_run { Request::Try(job) } else { Request::Submit(job) }).await
}

/// Submits one opcode and follows it. Returns its result, or `None` for `--submit` and dry runs.
pub(crate) async fn one<Op: Submittable>(
    session: &mut Session,
    op: Op,
    options: &JobOptions,
) -> Result<Option<Op::Reply>, Error> {
    read(follow_one(session, vec![op.into_opcode()], options, Log::Shown).await?)
}

/// Like [`one`], for a command that prints no result. Returns its exit code.
pub(crate) async fn run(session: &mut Session, op: Opcode, options: &JobOptions) -> Result<u8, Error> {
    one(session, op, options).await.map(|_| 0)
}

/// Like [`run`], but with `--json` it prints the result in place of the log.
pub(crate) async fn report(session: &mut Session, op: Opcode, job: &JsonJob) -> Result<u8, Error> {
    if !job.json {
        return run(session, op, &job.options).await;
    }
    let result = for_json(session, op, &job.options).await?;
    session.json(&result).map(|()| 0)
}

/// Like [`one`], for several opcodes in one job. Returns the result of the last.
pub(crate) async fn together(
    session: &mut Session,
    ops: Vec<Opcode>,
    options: &JobOptions,
) -> Result<Option<Value>, Error> {
    follow_one(session, ops, options, Log::Shown).await
}

/// As [`one`], without the lines of the job's log.
pub(crate) async fn quietly<Op: Submittable>(
    session: &mut Session,
    op: Op,
    options: &JobOptions,
) -> Result<Option<Op::Reply>, Error> {
    // The log is all that a dry run has to show.
    let log = if options.dry_run { Log::Shown } else { Log::Hidden };
    read(follow_one(session, vec![op.into_opcode()], options, log).await?)
}

/// As [`quietly`], for a command whose standard output is JSON.
pub(crate) async fn for_json<Op: Submittable>(
    session: &mut Session,
    op: Op,
    options: &JobOptions,
) -> Result<Option<Op::Reply>, Error> {
    let log = if options.dry_run { Log::OnStderr } else { Log::Hidden };
    read(follow_one(session, vec![op.into_opcode()], options, log).await?)
}

/// As [`quietly`], for a command whose job may warn.
pub(crate) async fn aside<Op: Submittable>(
    session: &mut Session,
    op: Op,
    options: &JobOptions,
) -> Result<Option<Op::Reply>, Error> {
    let log = if options.dry_run { Log::Shown } else { Log::OnStderr };
    read(follow_one(session, vec![op.into_opcode()], options, log).await?)
}

/// Reads an opcode's result as its reply type.
pub(crate) fn read<Reply: DeserializeOwned>(result: Option<Value>) -> Result<Option<Reply>, Error> {
    let unreadable = |error| Error::message(format!("The job has succeeded, but its result can't be read: {error}"));
    result.map(serde_json::from_value).transpose().map_err(unreadable)
}

/// What becomes of a job's log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Log {
    Shown,
    OnStderr,
    Hidden,
}

async fn follow_one(
    session: &mut Session,
    ops: Vec<Opcode>,
    options: &JobOptions,
    log: Log,
) -> Result<Option<Value>, Error> {
    confirm::protection(session, &ops, options).await?;
    let id = submit(session, ops, options).await?;
    if options.submit {
        return report_submitted(session, id, options).map(|()| None);
    }
    if options.print_jobid {
        session.say(id)?;
    }
    let job = follow(session, id, log != Log::Shown).await?;
    if log == Log::OnStderr {
        job.ops.iter().flat_map(|op| &op.log).for_each(|line| session.warn(&line.message));
    }
    Ok(Some(result(&job)?.pop().unwrap_or(Value::Null)).filter(|result| !(options.dry_run && result.is_null())))
}

/// Prints the ID of a job that is not followed. With `--print-jobid`, standard output has only the number.
fn report_submitted(session: &mut Session, id: JobId, options: &JobOptions) -> Result<(), Error> {
    session.report.add_submitted(id);
    if !options.print_jobid {
        return session.say(format_args!("JobID: {id}"));
    }
    session.say(id)?;
    session.warn(format_args!("JobID: {id}"));
    Ok(())
}

/// Submits one job per named object and follows each in turn. Returns the number of failures.
pub(crate) async fn each(
    session: &mut Session,
    work: Vec<(String, Vec<Opcode>)>,
    options: &JobOptions,
    announce: bool,
) -> Result<usize, Error> {
    confirm::protection(session, &Vec::from_iter(work.iter().flat_map(|(_, ops)| ops).cloned()), options).await?;
    let mut jobs = Vec::with_capacity(work.len());
    let mut failed = 0;
    for (name, ops) in work {
        match submit(session, ops, options).await {
            Ok(id) => jobs.push((id, Some(name))),
            // Jobs that are already queued will run, so follow them even if a later one is rejected.
            Err(CallError::Refused(failure)) => {
                session.warn(format_args!("Failed to submit job for {name}: {}", session.describe(&failure)));
                failed += 1;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(failed + all(session, jobs, options, announce).await?)
}

/// Follows queued jobs in turn. Returns the number of failures.
pub(crate) async fn all(
    session: &mut Session,
    jobs: Vec<(JobId, Option<String>)>,
    options: &JobOptions,
    announce: bool,
) -> Result<usize, Error> {
    let mut failed = 0;
    if options.submit {
        for (id, _) in jobs {
            report_submitted(session, id, options)?;
        }
        return Ok(failed);
    }
    if options.print_jobid {
        for (id, _) in &jobs {
            session.say(id)?;
        }
    }
    if announce {
        announce_jobs(session, jobs.iter().map(|(id, _)| *id))?;
    }
    let ids: Vec<JobId> = jobs.iter().map(|(id, _)| *id).collect();
    for (index, (id, name)) in jobs.iter().enumerate() {
        failed += usize::from(result(&wait_before(session, *id, name.as_deref(), &ids[index + 1..]).await?).is_err());
    }
    Ok(failed)
}

/// Submits an opcode that only submits child jobs, and follows those in turn. Returns their number and the number of
/// failures; `None` for `--submit`.
pub(crate) async fn submitting(
    session: &mut Session,
    op: impl Submittable<Reply = SubmittedJobs>,
    options: &JobOptions,
) -> Result<Option<(usize, usize)>, Error> {
    let Some(SubmittedJobs { jobs }) = one(session, op, options).await? else { return Ok(None) };
    children(session, jobs).await.map(Some)
}

/// Follows the jobs that another has submitted. Returns their number and the number of failures.
pub(crate) async fn children(session: &mut Session, jobs: Vec<SubmittedJob>) -> Result<(usize, usize), Error> {
    let jobs = Vec::from_iter(jobs.into_iter().map(|job| job.0));
    announce_jobs(session, jobs.iter().flatten().copied())?;
    let (all, mut failed) = (jobs.len(), 0);
    for (index, job) in jobs.iter().enumerate() {
        let later: Vec<JobId> = jobs[index + 1..].iter().flatten().copied().collect();
        let done = match job {
            Ok(id) => result(&wait_before(session, *id, None, &later).await?).is_ok(),
            Err(why) => {
                session.warn(format_args!("Failed to submit job: {why}"));
                false
            }
        };
        failed += usize::from(!done);
    }
    Ok((all, failed))
}

/// Prints the IDs of submitted jobs.
pub(crate) fn announce_jobs(session: &mut Session, ids: impl Iterator<Item = JobId>) -> Result<(), Error> {
    let ids: Vec<String> = ids.map(|id| id.to_string()).collect();
    if ids.is_empty() { Ok(()) } else { session.say(format_args!("Submitted jobs {}", ids.join(", "))) }
}

/// Announces and follows one of several jobs. Prints its error if it fails, and returns it with its log.
pub(crate) async fn wait_for_job(session: &mut Session, id: JobId, name: Option<&str>) -> Result<Job, Error> {
    wait_before(session, id, name, &[]).await
}

async fn wait_before(session: &mut Session, id: JobId, name: Option<&str>, later: &[JobId]) -> Result<Job, Error> {
    let of = name.map(|name| format!(" for {name}")).unwrap_or_default();
    session.say(format_args!("Waiting for job {id}{of} ..."))?;
    let job = follow_before(session, id, false, later).await?;
    if let Err(failure) = result(&job) {
        session.warn(format_args!("Job {id}{of} has failed: {}", session.describe(&failure)));
    }
    Ok(job)
}

/// Prints the parameters that an opcode changed, and returns whether there were any.
pub(crate) fn changed(session: &mut Session, kind: &str, name: &str, result: Option<Modified>) -> Result<bool, Error> {
    let Some(Modified(changes)) = result.filter(|changes| !changes.0.is_empty()) else { return Ok(false) };
    session.say(format_args!("Modified {kind} {name}"))?;
    for (parameter, value) in changes {
        session.say(format_args!(" - {parameter} -> {value}"))?;
    }
    Ok(true)
}

/// A job as JSON, for scripts.
pub(crate) fn job_json(job: &Job) -> Value {
    let line =
        |line: &model::LogEntry| json!({"serial": line.serial, "time": timestamp(line.at), "message": line.message});
    let op = |op: &model::Op| {
        json!({
            "input": op.input,
            "summary": op.summary,
            "status": op.status,
            "result": op.result,
            "start": op.start.map(timestamp),
            "exec": op.exec.map(timestamp),
            "end": op.end.map(timestamp),
            "log": op.log.iter().map(line).collect::<Vec<_>>(),
        })
    };
    json!({
        "id": job.id,
        "status": job.status,
        "priority": job.priority,
        "user": job.user,
        "received": timestamp(job.received),
        "start": job.start.map(timestamp),
        "end": job.end.map(timestamp),
        "ops": job.ops.iter().map(op).collect::<Vec<_>>(),
    })
}
