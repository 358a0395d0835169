//! The options that scripts find on every command: `--json`, and `--if-missing` where it adds an object.
//!
//! They are added to the definitions here, so that a new command can't lack them. A command that has a result of its own
//! prints it. For any other, `--json` prints the jobs that it ran.

use clap::{Arg, ArgAction, ArgMatches, Command};
use model::{ErrorReason, Job, JobId, JobStatus};
use protocol::Failure;
use serde_json::{Value, json};

use crate::error::Error;
use crate::follow;
use crate::session::Session;

/// The ID of a `--json` that its command declares.
const OWN_JSON: &str = "json";
/// The ID of a `--json` that was added here.
const ADDED_JSON: &str = "json-of-jobs";
pub(crate) const IF_MISSING: &str = "if_missing";

/// What a command has done, for its JSON.
#[derive(Default)]
pub struct Report {
    /// The command has `--json`, but writes text without knowing of it. That text goes to standard error.
    pub(crate) diverts_text: bool,
    /// The command has printed a result of its own.
    pub(crate) has_result: bool,
    /// While this is set, results are collected here instead of being printed.
    pub(crate) collected: Option<Vec<Value>>,
    if_missing: bool,
    jobs: Vec<Value>,
    /// A job has failed before its last opcode, which is the one that the command is about.
    has_failed_early: bool,
}

impl Report {
    /// Records a job that has ended.
    pub(crate) fn add_ended(&mut self, job: &Job) {
        let outcome = follow::result(job);
        self.has_failed_early |= job.ops.iter().rev().skip(1).any(|op| op.status == JobStatus::Error);
        self.jobs.push(json!({
            "id": job.id,
            "summary": job.ops.last().map(|op| &op.summary),
            "status": job.status,
            "result": outcome.as_ref().ok().and_then(|results| results.last()),
            "error": outcome.as_ref().err().map(describe),
        }));
    }

    /// Records a job that the command does not wait for.
    pub(crate) fn add_submitted(&mut self, id: JobId) {
        self.jobs
            .push(json!({ "id": id, "summary": null, "status": JobStatus::Queued, "result": null, "error": null }));
    }
}

/// Adds the options to each command of a tool that lacks them.
pub(crate) fn add_to(mut command: Command) -> Command {
    if command.has_subcommands() {
        return command.mut_subcommands(add_to);
    }
    let has = |command: &Command, id: &str| command.get_arguments().any(|arg| arg.get_id() == id);
    if !has(&command, OWN_JSON) {
        let json = Arg::new(ADDED_JSON).long("json").action(ArgAction::SetTrue);
        command = command.arg(json.help("Print JSON; all other output goes to standard error"));
    }
    if ["add", "create"].contains(&command.get_name()) && !has(&command, IF_MISSING) {
        let mut option = Arg::new(IF_MISSING).long("if-missing").action(ArgAction::SetTrue);
        // Only the job finds out whether the name is in use.
        if has(&command, "submit") {
            option = option.conflicts_with("submit");
        }
        command = command.arg(option.help("Succeed, and change nothing, if one of this name exists"));
    }
    command
}

/// Runs a command under the options in `matches`.
pub(crate) async fn run(
    session: &mut Session,
    mut matches: &ArgMatches,
    command: impl AsyncFnOnce(&mut Session) -> Result<u8, Error>,
) -> Result<u8, Error> {
    while let Some((_, below)) = matches.subcommand() {
        matches = below;
    }
    let is_set = |id| matches!(matches.try_get_one::<bool>(id), Ok(Some(true)));
    session.report = Report { diverts_text: is_set(ADDED_JSON), if_missing: is_set(IF_MISSING), ..Report::default() };
    session.wants_json = is_set(ADDED_JSON) || is_set(OWN_JSON);
    let outcome = command(session).await;
    let outcome = excuse_existing(session, outcome);
    let has_jobs = session.report.diverts_text && (outcome.is_ok() || !session.report.jobs.is_empty());
    if has_jobs && !session.report.has_result {
        let jobs = std::mem::take(&mut session.report.jobs);
        session.json(&json!({ "jobs": jobs }))?;
    }
    outcome
}

/// Under `--if-missing`, turns the refusal of a name that is in use into a success.
pub(crate) fn excuse_existing(session: &mut Session, outcome: Result<u8, Error>) -> Result<u8, Error> {
    let is_name_in_use = |failure: &&Failure| failure.cause.reason == Some(ErrorReason::NameInUse);
    let exists = session.report.if_missing
        && !session.report.has_failed_early
        && outcome.as_ref().err().and_then(Error::failure).filter(is_name_in_use).is_some();
    if !exists {
        return outcome;
    }
    session.warn("It exists already, and was not changed.");
    if session.wants_json {
        session.json(&json!({ "exists": true }))?;
    }
    Ok(0)
}

/// Returns the line that ends the standard error of a failed command with `--json`.
pub(crate) fn error_line(error: &Error) -> Value {
    let own = || json!({ "type": null, "reason": null, "parameter": null, "message": error.to_string() });
    json!({ "error": error.failure().map_or_else(own, describe) })
}

fn describe(failure: &Failure) -> Value {
    let Failure { code, cause, text, .. } = failure;
    json!({ "type": code, "reason": cause.reason, "parameter": cause.parameter, "message": text })
}
