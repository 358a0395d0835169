//! Storage pools, and the servers' physical drives.

use maud::{Markup, html};
use model::PoolId;
use protocol::health::{Code, DriveHealth, HealthReport};
use serde::Deserialize as _;
use serde_json::Value;

use crate::client::{Error, text};
use crate::forms::{button, buttons};
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::widgets::{Tone, badge, card, cell, heading, link, meter, plain, problems, table};

/// The problems whose advice belongs on this page.
const PROBLEMS: [Code; 4] = [Code::DriveFailing, Code::RaidDegraded, Code::PoolUnavailable, Code::MoveUnfinished];

pub async fn show(session: Session) -> Result<Page, Error> {
    let api = &session.api;
    let (pools, nodes, health) = tokio::try_join!(
        api.list("pool", "name,uuid,type,location,node,status,reason,size,free,inst_cnt"),
        api.list("node", "name,vm_capable,drives"),
        api.get::<HealthReport>("/2/health"),
    )?;
    let found = health.problems.iter().filter(|problem| PROBLEMS.iter().any(|code| problem.code == code.as_str()));
    let drives = nodes.iter().filter(|node| node["vm_capable"] == true).flat_map(drives);
    let drives = table([t("Node"), t("Device"), t("Model"), t("Serial number"), t("State")], drives, "");
    let adding =
        html! { @for id in ["pool-directory", "pool-volume-group", "pool-ceph"] { (button(&session, id, &[])) } };
    let formatting =
        html! { @if session.login.owner { a.button href="/ui/drives" { (t("Format or replace drives")) } } };
    let body = html! {
        (heading(t("Storage"), html! {}, adding))
        #problems { (problems(found)) }
        @for rows in pools.chunk_by(|left, right| left["uuid"] == right["uuid"]) { (pool(&session, rows)) }
        #drives { (card(t("Drives"), formatting, drives)) }
    };
    Ok(Page::new(t("Storage"), body).live(5))
}

/// `rows` has the pool on each server.
fn pool(session: &Session, rows: &[Value]) -> Markup {
    let Some(pool) = rows.first() else { return Markup::default() };
    let (name, id) = (text(&pool["name"]), PoolId::deserialize(&pool["uuid"]).unwrap_or_default());
    let is_local = matches!(pool["type"].as_str(), Some("directory" | "volume-group"));
    let holds_replicas = is_local && (id == PoolId::DEFAULT || !id.is_implicit());
    let row = |row: &Value| {
        let node = text(&row["node"]);
        let state = match row["status"].as_str() {
            Some("ok") => (Tone::Good, t("Available")),
            Some("unavailable") => (Tone::Bad, t("Unavailable")),
            Some("excluded") => (Tone::Off, t("Excluded")),
            _ => (Tone::Warning, t("Unknown")),
        };
        let rebuild = button(session, "pool-rebuild", &[("name", &name), ("node", &node)]);
        [
            link("nodes", &node),
            html! { (badge(state)) @if let Some(reason) = row["reason"].as_str() { p.error lang="en" { (reason) } } },
            cell(&row["inst_cnt"]),
            html! { .meters { (meter(t("Used"), &row["size"], &row["free"])) } },
            html! { @if holds_replicas && row["status"] != "excluded" { (rebuild) } },
        ]
    };
    let body = html! {
        p.muted { (cell(&pool["location"])) }
        (table([t("Node"), t("State"), t("Instances"), t("Capacity"), ""], rows.iter().map(row), ""))
    };
    // The default pools are settings of the cluster.
    let actions = html! { @if !id.is_implicit() { (buttons(session, &["pool-modify", "pool-remove"], &name)) } };
    html! { .pool id={ "pool-" (name) } { (card(&name, actions, body)) } }
}

/// Returns a row for each drive of a server, or one that says why there is none.
fn drives(node: &Value) -> Vec<[Markup; 5]> {
    let server = || link("nodes", &text(&node["name"]));
    let without = |state| vec![[server(), html! {}, html! {}, html! {}, state]];
    let row = |drive: &DriveHealth| {
        let state = match (drive.has_failed, drive.symptoms.is_empty()) {
            (true, _) => (Tone::Bad, t("Failing")),
            (false, false) => (Tone::Warning, t("Suspect")),
            (false, true) => (Tone::Good, t("Healthy")),
        };
        let state = html! { (badge(state)) @for symptom in &drive.symptoms { p.hint lang="en" { (symptom) } } };
        [server(), plain(&drive.device), plain(&drive.model), plain(&drive.serial), state]
    };
    match Vec::<DriveHealth>::deserialize(&node["drives"]) {
        Err(_) => without(badge((Tone::Warning, t("Unknown")))),
        Ok(drives) if drives.is_empty() => without(html! {
            (badge((Tone::Off, t("Not monitored"))))
            p.hint { (t("No drive reports SMART data. That needs the package smartmontools.")) }
        }),
        Ok(drives) => drives.iter().map(row).collect(),
    }
}
