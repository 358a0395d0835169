//! The configuration file: downloads the export, and shows and applies the plan for a file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use configuration::file::File;
use configuration::text;
use data_encoding::HEXLOWER;
use maud::{Markup, html};
use model::user::UserRole;
use model::{JobId, JobStatus, Secret};
use protocol::config::{Action, ApplyConfigChange, Change, Effect, Plan, Settings};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::client::Error;
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::session::Session;
use crate::values::Values;
use crate::widgets::heading;

const PATH: &str = "/ui/cluster/config";

/// How long one submission makes changes. A browser would give up on a request that installs ten guests.
const APPLY_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn download(session: Session) -> Result<Response, Error> {
    let document: Settings = session.api.get("/2/config").await?;
    let headers = [(CONTENT_TYPE, "application/toml"), (CONTENT_DISPOSITION, "attachment; filename=\"cluster.toml\"")];
    Ok((headers, text::document(&document)).into_response())
}

pub async fn show(session: Session) -> Result<Response, Error> {
    session.require(UserRole::Admin)?;
    // Much of a file needs an owner's rights, and signing in again later would lose its text.
    Ok(session.sign_in_again(PATH).unwrap_or_else(|| page(&session, "", html! {}, html! {}).into_response()))
}

pub async fn submit(session: Session, values: Values) -> Result<Page, Error> {
    session.require(UserRole::Admin)?;
    let source = values.get("text");
    let prune = (!values.get("apply").is_empty()).then(|| !values.get("prune").is_empty());
    let (mut planned, mut outcome) = (plan(&session, source, prune).await, html! {});
    if let Ok(Plan { changes, .. }) = &planned
        && prune.is_some()
    {
        outcome = match requests(changes, &values) {
            Ok(requests) => apply(&session, requests).await,
            Err(refusal) => html! { p.notice.bad role="alert" { (refusal) } },
        };
        planned = plan(&session, source, None).await;
    }
    let result = match &planned {
        Ok(plan) if plan.changes.is_empty() => html! { p.notice.good { (t("The cluster agrees with the file.")) } },
        Ok(plan) => render_plan(plan),
        Err(faults) => html! { @for fault in faults { p.notice.bad role="alert" { (fault) } } },
    };
    Ok(page(&session, source, outcome, result))
}

/// Returns the plan for a file, or its faults.
async fn plan(session: &Session, source: &str, prune: Option<bool>) -> Result<Plan, Vec<String>> {
    let file = File::parse(source.trim_start_matches('\u{feff}')).map_err(|error| vec![error])?;
    let request = json!({"document": file.document, "prune": prune});
    let faults = match session.api.send::<Plan>("POST", "/2/config/plan", &request).await {
        Ok(plan) if plan.faults.is_empty() => return Ok(plan),
        Ok(plan) => plan.faults,
        Err(error) => {
            vec![File::fault_of(error.cause.parameter.as_deref(), &error.text).ok_or_else(|| vec![error.text])?]
        }
    };
    Err(faults.iter().map(|fault| file.describe(fault)).collect())
}

fn revision(changes: &[Change]) -> String {
    HEXLOWER.encode(digest(&SHA256, json!(changes).to_string().as_bytes()).as_ref())
}

/// Returns a request for each change, if the form has confirmed this plan and gives all that it needs.
fn requests(changes: &[Change], values: &Values) -> Result<Vec<ApplyConfigChange>, &'static str> {
    if values.get("revision") != revision(changes) {
        return Err(t("The file or the cluster has changed, so nothing was applied. Check the new plan."));
    }
    let prune = !values.get("prune").is_empty();
    let secret = |reference: &String| {
        let typed = values.get(&format!("secret-{reference}")).replace("\r\n", "\n");
        let line = typed.trim_end_matches('\n');
        (!line.is_empty())
            .then(|| (reference.clone(), Secret::new(if line.contains('\n') { &typed[..] } else { line }.into())))
    };
    let request = |change: &Change| {
        let is_allowed = change.effects.iter().all(|effect| !values.get(effect.as_str()).is_empty());
        let secret_values: BTreeMap<_, _> = change.references.iter().map(secret).collect::<Option<_>>()?;
        is_allowed.then(|| ApplyConfigChange {
            change: Box::new(change.clone()),
            prune,
            allow: change.effects.clone(),
            secret_values,
        })
    };
    let requests: Option<Vec<_>> =
        changes.iter().filter(|change| prune || change.action != Action::Remove).map(request).collect();
    requests.ok_or_else(|| t("The plan needs a permission or a secret that you have not given. Nothing was changed."))
}

/// Makes the changes in their order, and says how far that got.
async fn apply(session: &Session, requests: Vec<ApplyConfigChange>) -> Markup {
    let (deadline, count) = (Instant::now() + APPLY_TIMEOUT, requests.len());
    let progress = |done: usize| html! { p.notice { (tf("{} of {} changes were made.", &[&done, &count])) } };
    for (done, request) in requests.iter().enumerate() {
        let obstacle = match execute(session, request, deadline).await {
            Ok(None) => continue,
            Ok(Some(obstacle)) => obstacle,
            Err(error) => html! { p.notice.bad role="alert" { (error.text) } },
        };
        return html! { (progress(done)) (obstacle) };
    }
    progress(count)
}

/// Makes one change. Returns why the next can't follow, if so.
async fn execute(session: &Session, request: &ApplyConfigChange, deadline: Instant) -> Result<Option<Markup>, Error> {
    if Instant::now() >= deadline {
        return Ok(Some(html! { p.notice.warning { (t("Apply the plan again for the rest.")) } }));
    }
    let job: Option<JobId> = session.api.send("POST", "/2/config/changes", &json!(request)).await?;
    let Some(job) = job else { return Ok(None) };
    let notice =
        |tone: &str, text: String| Some(html! { p.notice.(tone) { a href={ "/ui/jobs/" (job.0) } { (text) } } });
    let mut seen = Value::Null;
    while Instant::now() < deadline {
        let body = json!({"fields": ["status"], "previous_job_info": seen, "previous_log_serial": u64::MAX});
        let change: Value = session.api.send("GET", &format!("/2/jobs/{job}/wait"), &body).await?;
        if !change.is_null() {
            seen = change["job_info"].clone();
        }
        if seen[0] == JobStatus::Success.as_str() {
            return Ok(None);
        }
        if [JobStatus::Error, JobStatus::Canceled].iter().any(|status| seen[0] == status.as_str()) {
            return Ok(notice("bad", tf("Job {} has failed. Its page says why.", &[&job])));
        }
    }
    let text = tf("Job {} is still running. When it has ended, show the plan again and apply the rest.", &[&job]);
    Ok(notice("warning", text))
}

fn render_plan(Plan { changes, warnings, .. }: &Plan) -> Markup {
    let lines = changes.iter().map(|change| {
        let effects = String::from_iter(change.effects.iter().map(|effect| format!(" ({})", effect.as_str())));
        let details = String::from_iter(text::details(change).iter().map(|line| format!("    {line}\n")));
        format!("{}{effects}\n{details}", text::title(change))
    });
    let lines = String::from_iter(lines);
    let effects = BTreeSet::from_iter(changes.iter().flat_map(|change| &change.effects));
    let references = BTreeSet::from_iter(changes.iter().flat_map(|change| &change.references));
    let checkbox =
        |name: &str, label: &str| html! { .field { label { input type="checkbox" name=(name); " " (label) } } };
    html! {
        section.card #plan {
            .heading { h2 { (t("The plan")) } }
            pre.notes { (lines) }
            @for warning in warnings { p.notice.warning lang="en" { (warning) } }
            input type="hidden" name="revision" value=(revision(changes));
            .fields {
                @if changes.iter().any(|change| change.action == Action::Remove) {
                    (checkbox("prune", t("Remove the objects that the file lacks")))
                }
                @for effect in effects { (checkbox(effect.as_str(), permission(*effect))) }
                @for reference in references {
                    .field { label {
                        (tf("The secret for {}", &[reference]))
                        textarea name={ "secret-" (reference) } rows="1" autocomplete="off" spellcheck="false" {}
                    } }
                }
            }
            button.primary name="apply" value="yes" { (t("Apply the plan")) }
        }
    }
}

fn permission(effect: Effect) -> &'static str {
    match effect {
        Effect::DestroyDisks => t("Allow disks to be deleted"),
        Effect::StopGuests => t("Allow guests to be shut down"),
        Effect::ShortenRetention => t("Allow backups to be deleted sooner"),
    }
}

fn page(session: &Session, source: &str, outcome: Markup, result: Markup) -> Page {
    let export = html! { a.button href={ (PATH) "/export" } { (t("Download the export")) } };
    let body = html! {
        (heading(t("Configuration file"), html! {}, export))
        p.muted { (t("A file can cover a part of the configuration. What it omits stays as it is.")) }
        (outcome)
        form method="post" action=(PATH) {
            (session.csrf_field())
            .card {
                .fields {
                    .field { label { (t("File")) input type="file" accept=".toml" data-load-into="config-text"; } }
                    .field { label {
                        (t("Its text"))
                        // A browser drops the first line break, which would shift the lines of the faults.
                        textarea #config-text name="text" rows="14" required spellcheck="false" { "\n" (source) }
                    } }
                }
                button { (t("Show the plan")) }
            }
            (result)
        }
    };
    Page::new(t("Configuration file"), body)
}
