//! Backup targets and schedules, and the backups on a target.

use maud::{Markup, html};
use model::Timestamp;
use serde_json::Value;

use crate::client::{Error, items, text, texts};
use crate::forms::button;
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::session::Session;
use crate::values::encode;
use crate::widgets::{Tone, badge, card, cell, duration, heading, link, plain, table, tags, time};

pub async fn list(session: Session) -> Result<Page, Error> {
    let report: Value = session.api.get("/2/backups").await?;
    let tests = super::boot_tests::fetch(&session.api).await;
    let action = |id, object: &Value| button(&session, id, &[("name", &text(&object["name"]))]);
    let targets = items(&report["targets"]).iter().map(|target| {
        [
            link("backups", &text(&target["name"])),
            html! {
                (cell(&target["location"])) @if let Some(text) = target["problem"].as_str() {
                    p.error lang="en" { (text) }
                }
            },
            html! { (super::targets::settings_button(target)) (action("backup-verify", target)) (action("target-remove", target)) },
        ]
    });
    let schedules = items(&report["schedules"]).iter().map(|schedule| {
        [
            cell(&schedule["name"]),
            cell(&schedule["target"]),
            html! {
                (tags(&texts(&schedule["tags"]))) (cell(&schedule["instances"]))
                @if ["tags", "instances"].iter().all(|key| items(&schedule[key]).is_empty()) { (t("All instances")) }
            },
            plain(duration(schedule["interval_s"].as_f64().unwrap_or_default())),
            plain(retention(&schedule["keep"])),
            time_of(&schedule["next"]),
            html! { (action("schedule-edit", schedule)) (action("schedule-remove", schedule)) },
        ]
    });
    let results = items(&report["instances"]).iter().map(|it| {
        [link("instances", &text(&it["instance"])), history_link(it), outcome(it), time_of(&it["last_success"]["time"])]
    });
    let schedules = table(
        [t("Name"), t("Target"), t("Instances"), t("Interval"), t("Retention"), t("Next"), ""],
        schedules,
        t("No backups are scheduled."),
    );
    let results = table(
        [t("Instance"), t("Target"), t("State"), t("Last backup")],
        results,
        t("No backup was made since the creation or restore."),
    );
    let body = html! {
        (heading(t("Backups"), html! {}, super::targets::add_buttons(&session)))
        .card {
            (table([t("Target"), t("Location"), ""], targets,
                t("There is no place for backups yet.")))
        }
        @if !items(&report["targets"]).is_empty() {
            (card(t("Schedules"), button(&session, "schedule-set", &[]), schedules))
            (card(t("Instances"), html! {}, results))
            #boot-tests { (super::boot_tests::list(&session, &tests)) }
        }
    };
    Ok(Page::new(t("Backups"), body).live(5))
}

/// The card on an instance's page. `report` is the reply of `GET /2/backups`.
pub fn of_instance(session: &Session, instance: &str, report: &Value) -> Markup {
    let results = items(&report["instances"]).iter().filter(|it| it["instance"] == instance);
    let rows = results.map(|it| [history_link(it), outcome(it), time_of(&it["last_success"]["time"])]);
    let action = match items(&report["targets"]) {
        [] => html! { a.button href="/ui/backups" { (t("Set up")) } },
        _ => button(session, "backup-run", &[("name", instance)]),
    };
    card(
        t("Backups"),
        action,
        table(
            [t("Target"), t("State"), t("Last backup")],
            rows,
            t("No backup was made since the creation or restore."),
        ),
    )
}

fn retention(keep: &Value) -> String {
    let count = |rule: &str| keep[rule].as_u64().filter(|count| *count > 0);
    let rules = [
        count("last").map(|count| tf("{} newest", &[&count])),
        count("daily").map(|count| tf("{} daily", &[&count])),
        count("weekly").map(|count| tf("{} weekly", &[&count])),
        count("monthly").map(|count| tf("{} monthly", &[&count])),
    ];
    let rules: Vec<String> = rules.into_iter().flatten().collect();
    if rules.is_empty() { t("All").into() } else { rules.join(", ") }
}

fn history_link(result: &Value) -> Markup {
    let (target, instance) = (text(&result["target"]), text(&result["instance"]));
    html! { a href={ "/ui/backups/" (encode(&target)) "?instance=" (encode(&instance)) } { (target) } }
}

fn outcome(result: &Value) -> Markup {
    match &result["failure"] {
        _ if result["condition"] == "damaged" => badge((Tone::Bad, t("Damaged"))),
        _ if result["condition"] == "vanished" => badge((Tone::Bad, t("Vanished"))),
        Value::Null if result["overdue"] == true => badge((Tone::Warning, t("Overdue"))),
        Value::Null if result["condition"] == "forgotten" => badge((Tone::Off, t("Newest backup deleted"))),
        Value::Null if result["last_success"].is_null() => badge((Tone::Off, t("Waiting"))),
        Value::Null => badge((Tone::Good, t("Done"))),
        failure => html! { a href={ "/ui/jobs/" (text(&failure["job"])) } { (badge((Tone::Bad, t("Error")))) } },
    }
}

fn time_of(micros: &Value) -> Markup {
    micros.as_u64().map(|micros| time(Timestamp(micros))).unwrap_or_default()
}
