//! The list of jobs, and a job with its log.

use axum::extract::Path;
use axum::http::StatusCode;
use maud::{Markup, html};
use model::Timestamp;
use model::user::UserRole;
use protocol::Failure;
use protocol::disks::DiskComparison;
use protocol::op::OpId;
use protocol::op::replies::{ComparedDisks, SubmittedJobs};
use serde::Deserialize;
use serde_json::Value;

use crate::client::{Error, items, text};
use crate::forms::button;
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::session::Session;
use crate::values::encode;
use crate::widgets::{Tone, badge, card, cell, duration, facts, heading, link, plain, table, time};

/// How many finished jobs are listed.
const SHOWN_JOBS: usize = 100;

pub async fn list(session: Session) -> Result<Page, Error> {
    let jobs = session.api.list("job", "id,status,summary,user,received_ts,start_ts,end_ts").await?;
    let (active, ended): (Vec<_>, Vec<_>) = jobs.iter().rev().partition(|job| job["end_ts"].is_null());
    let rows = active.into_iter().chain(ended.into_iter().take(SHOWN_JOBS)).map(|job| {
        let seconds = |at: &Value| Some(at[0].as_f64()? + at[1].as_f64()? / 1e6);
        let took = seconds(&job["end_ts"]).zip(seconds(&job["start_ts"])).map(|(end, start)| duration(end - start));
        [
            html! {
                a href={ "/ui/jobs/" (text(&job["id"])) } { (summary(job)) } " " span.muted { "#" (text(&job["id"])) }
            },
            badge(status(job)),
            user(job),
            time_pair(&job["received_ts"]),
            plain(took.unwrap_or_default()),
        ]
    });
    let body = html! {
        (heading(t("Jobs"), html! {}, html! {}))
        .card {
            (table([t("Job"), t("State"), t("User"), t("Submitted"), t("Duration")], rows, t("There are no jobs.")))
        }
    };
    Ok(Page::new(t("Jobs"), body).live(2))
}

pub async fn show(session: Session, Path(id): Path<String>) -> Result<Page, Error> {
    let job: Value = session.api.get(&format!("/2/jobs/{}", encode(&id))).await?;
    let joining = super::joining::render(&session, &job).await;
    let input = &job["ops"][0];
    let may_cancel = session.login.role >= UserRole::Operate || input["grantee"]["user"] == session.login.user;
    let subject = present_subject(&session, input).await;
    let buttons = html! {
        @match job["status"].as_str() {
            Some("queued" | "waiting") if may_cancel => (button(&session, "job-cancel", &[("name", &id)])),
            Some("running") => (button(&session, "job-kill", &[("name", &id)])),
            _ => {}
        }
        @if let Some((section, name)) = subject.filter(|_| job["status"] == "success") {
            a.button.primary #subject href={ "/ui/" (section) "/" (encode(&name)) } { (tf("Go to {}", &[&name])) }
        }
    };
    let submitted = submitted(&job);
    let ids = Vec::from_iter(submitted.queued().map(|id| id.to_string()));
    let known = further_jobs(&session, input, &ids).await?;
    let find = |id: &String| known.iter().find(|other| text(&other["id"]) == *id);
    // The work is done only when the further jobs are.
    let all = || std::iter::once(&job).chain(ids.iter().filter_map(find));
    let unfinished = all().find(|job| job["end_ts"].is_null());
    let outcome = status(unfinished.or_else(|| all().find(|job| status(job).0 != Tone::Good)).unwrap_or(&job));
    let further = html! {
        @for id in &ids {
            div { (link("jobs", id)) @if let Some(other) = find(id) { " " (summary(other)) " " (badge(status(other))) } }
        }
    };
    let about = facts([
        (t("Job"), plain(&id)),
        (t("User"), user(&job)),
        (t("Submitted"), time_pair(&job["received_ts"])),
        (t("Ended"), time_pair(&job["end_ts"])),
        (t("Further jobs"), further),
    ]);
    let logged = all().flat_map(log);
    let lines = html! { @for line in logged { li { (time_pair(&line[1])) span lang="en" { (cell(&line[3])) } } } };
    let body = html! {
        (heading(&summary(&job), badge(outcome), buttons))
        #failure { @if let Some(error) = failure(&job) { p.notice.bad role="alert" lang="en" { (error.text) } } }
        @for why in submitted.refusals() { p.notice.bad lang="en" { (why) } }
        (joining)
        #plan { (super::imports::plan(&session, &job)) }
        .card { (about) }
        (card(t("Job log"), html! {}, html! {
            @if lines.0.is_empty() { p.empty { (t("No messages.")) } } @else { ol.log { (lines) } }
        }))
    };
    let page = Page::new(summary(&job), body);
    Ok(if unfinished.is_some() { page.live(1) } else { page })
}

/// Returns at least the jobs with these IDs. Those of a verification come with their results and logs, which are its report.
async fn further_jobs(session: &Session, input: &Value, ids: &[String]) -> Result<Vec<Value>, Error> {
    if !ids.is_empty() && !OpId::ClusterVerify.matches(input) {
        return session.api.list("job", "id,status,summary,end_ts").await;
    }
    let mut jobs = Vec::new();
    for id in ids {
        jobs.push(session.api.get(&format!("/2/jobs/{}", encode(id))).await?);
    }
    Ok(jobs)
}

/// Returns the further jobs of all of a job's opcodes.
fn submitted(job: &Value) -> SubmittedJobs {
    let results = items(&job["opresult"]).iter().flat_map(SubmittedJobs::deserialize);
    SubmittedJobs { jobs: results.flat_map(|result| result.jobs).collect() }
}

/// Whether a job has found a fault, or has left a part undone. As in Ganeti, its status is still `success`.
fn has_findings(job: &Value) -> bool {
    let (input, result) = (&job["ops"][0], &job["opresult"][0]);
    let is_verification = [OpId::ClusterVerifyConfig, OpId::ClusterVerifyGroup].iter().any(|id| id.matches(input));
    let is_in_doubt = |disk: &DiskComparison| disk.unchecked_bytes > 0 || (disk.differing_bytes > 0 && !disk.repaired);
    (is_verification && *result == false)
        || (OpId::InstanceVerifyDisks.matches(input)
            && ComparedDisks::deserialize(result).is_ok_and(|compared| compared.disks.iter().any(is_in_doubt)))
        || submitted(job).refusals().next().is_some()
}

/// Returns the error of a failed job.
pub fn failure(job: &Value) -> Option<Error> {
    let failed = items(&job["opstatus"]).iter().position(|status| status == "error")?;
    let text = Failure::from_result(&job["opresult"][failed]).text;
    Some(Error::new(StatusCode::CONFLICT, text).with_cause(&job["opcause"][failed]))
}

/// Whether a job has a warning or a finding, or has submitted further jobs.
pub fn has_notes(job: &Value) -> bool {
    let reports = [
        OpId::ImagePlanImport,
        OpId::InstanceVerifyDisks,
        OpId::BackupVerify,
        OpId::BackupVerifyBoot,
        OpId::BackupRestoreConfig,
        OpId::BackupRestoreSite,
        OpId::StandbyTest,
    ];
    reports.iter().any(|id| id.matches(&job["ops"][0]))
        || items(&job["opwarnings"]).iter().any(|count| count != 0)
        || !submitted(job).jobs.is_empty()
}

fn log(job: &Value) -> impl Iterator<Item = &Value> {
    items(&job["oplog"]).iter().flat_map(items)
}

/// Returns the section and the name of the object that an opcode leaves behind.
fn subject(input: &Value) -> Option<(&'static str, &str)> {
    let instance = ["new_name", "to_instance", "instance_name"].into_iter().find_map(|key| input[key].as_str());
    let instance = instance.filter(|_| input["instance_name"].is_string() && !OpId::InstanceRemove.matches(input));
    let node = if OpId::NodeRemove.matches(input) { None } else { input["node_name"].as_str() };
    let target = || Some(("backups", input["target"].as_str()?));
    instance.map(|name| ("instances", name)).or_else(|| Some(("nodes", node?))).or_else(target)
}

/// Like [`subject`], for an instance that may since have been renamed or removed.
async fn present_subject(session: &Session, input: &Value) -> Option<(&'static str, String)> {
    let (section, name) = subject(input)?;
    if section != "instances" {
        return Some((section, name.into()));
    }
    let instances = crate::client::optional(session.api.list("instance", "name,uuid")).await?;
    let find = |key: &str, value: &Value| instances.iter().find(|instance| instance[key] == *value);
    let found = find("uuid", &input["instance_uuids"][name]).or_else(|| find("name", &name.into()));
    found
        .map(|instance| (section, text(&instance["name"])))
        .or_else(|| Some(("backups", input["target"].as_str()?.into())))
}

fn summary(job: &Value) -> String {
    Vec::from_iter(items(&job["summary"]).iter().map(|summary| in_words(&text(summary)))).join(", ")
}

/// Rewrites `INSTANCE_MIGRATE(vm1)` as `instance migrate vm1`.
pub(super) fn in_words(summary: &str) -> String {
    let (opcode, object) = summary.split_once('(').unwrap_or((summary, ""));
    let opcode = opcode.replace("SET_PARAMS", "modify").to_lowercase().replace('_', " ");
    format!("{opcode} {}", object.strip_suffix(')').unwrap_or(object))
}

fn status(job: &Value) -> (Tone, &'static str) {
    match job["status"].as_str() {
        Some("success") if has_findings(job) => (Tone::Bad, t("Problems found")),
        Some("success") => (Tone::Good, t("Done")),
        Some("error") => (Tone::Bad, t("Error")),
        Some("running") => (Tone::Busy, t("In progress")),
        Some("queued" | "waiting") => (Tone::Warning, t("Waiting")),
        _ => (Tone::Off, t("Cancelled")),
    }
}

fn user(job: &Value) -> Markup {
    plain(job["user"].as_str().map_or("", |caller| model::caller::remote_user(caller).unwrap_or(caller)))
}

/// Shows a time in Ganeti's form, `[seconds, microseconds]`.
fn time_pair(at: &Value) -> Markup {
    at[0].as_u64().map(|seconds| time(Timestamp(seconds * 1_000_000))).unwrap_or_default()
}
