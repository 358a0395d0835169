//! The backups on a target. This reads the repository, so the page is not live.

use axum::extract::Path;
use maud::{Markup, html};
use model::backup::Doubt;
use model::instance_list::LastState;
use model::user::UserRole;
use protocol::backups::{BackupEntry, incomplete_listing, short_id};
use serde_json::Value;

use crate::client::{Error, text};
use crate::forms::{button, buttons};
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::session::Session;
use crate::values::{Values, encode};
use crate::widgets::{Tone, badge, bytes, heading, menu, plain, table, time};

/// How many backups are listed.
const SHOWN_BACKUPS: usize = 500;

pub async fn show(session: Session, Path(target): Path<String>, filter: Values) -> Result<Page, Error> {
    let instance = filter.get("instance");
    let query = if instance.is_empty() { String::new() } else { format!("?instance={}", encode(instance)) };
    let backups: Vec<BackupEntry> =
        session.api.get(&format!("/2/backups/targets/{}/history{query}", encode(&target))).await?;
    let instances = session.api.list("instance", "name,uuid").await?;
    let cluster: Value = session.api.get("/2/info").await?;
    let rows = backups.iter().rev().take(SHOWN_BACKUPS).map(|backup| {
        // The name in the backup may be another instance's by now.
        let uuid = backup.instance_id.to_string();
        let is_foreign = backup.cluster_id.is_some_and(|id| cluster["uuid"] != id.to_string());
        row(&session, &target, backup, is_foreign, instances.iter().find(|instance| instance["uuid"] == uuid))
    });
    let (title, shown) = (tf("Backups on {}", &[&target]), backups.len().min(SHOWN_BACKUPS));
    let count = html! { span.count { (tf("{} of {}", &[&shown, &backups.len()])) } };
    let body = html! {
        (heading(&title, count, html! {
            (button(&session, "backup-restore-site", &[("target", &target)])) (buttons(&session, &["backup-prune"], &target))
        }))
        @if let Some(text) = incomplete_listing(&backups) { p.notice.warning lang="en" { (text) "." } }
        .card {
            (table([t("Instance"), "ID", t("Created"), t("Size"), t("Schedule"), ""], rows, t("There are no backups.")))
        }
    };
    Ok(Page::new(title, body))
}

/// `current` is the backup's instance, if this cluster has it.
fn row(
    session: &Session,
    target: &str,
    backup: &BackupEntry,
    is_foreign: bool,
    current: Option<&Value>,
) -> [Markup; 6] {
    let name = current.map_or_else(|| backup.instance.clone(), |instance| text(&instance["name"]));
    let values = [("name", name.as_str()), ("target", target), ("id", &backup.id), ("instance", &name)];
    let action = |id| button(session, id, &values[..3]);
    let more = html! {
        (action("backup-restore-copy"))
        (button(session, "backup-attach", if current.is_some() { &values[..] } else { &values[..3] }))
        (action("backup-verify-boot"))
        (action("backup-restore-config"))
        @if is_foreign && current.is_some() { (action("standby-follow")) }
        @if is_foreign && current.is_none() { (button(session, "standby-create", &values[1..])) }
        @if backup.protected { (action("backup-unprotect")) }
        @else { (action("backup-protect")) (action("backup-forget")) }
    };
    let files = format!("/ui/backups/{}/files?instance={}&id={}", encode(target), encode(&name), encode(&backup.id));
    [
        html! {
            a href={ "?instance=" (encode(&name)) } { (name) } @if is_foreign { " " span.tag { (backup.cluster) } }
            @if let Some(state) = backup.last_state.and_then(state_badge) { " " (badge(state)) }
        },
        html! { code { (short_id(&backup.id)) } },
        html! {
            (time(backup.time))
            @if let Some(warning) = backup.warning() { " " span title=(warning) { (badge(flaw(backup))) } }
            @if backup.protected { " " (badge((Tone::Good, t("Protected")))) }
        },
        plain(bytes(backup.disks.iter().map(|disk| disk.size as f64).sum())),
        plain(backup.schedule.as_deref().unwrap_or_default()),
        html! {
            @if session.require(UserRole::Admin).is_ok() { a.button href=(files) { (t("Files")) } }
            (action("backup-restore"))
            (menu(more))
        },
    ]
}

fn state_badge(state: LastState) -> Option<(Tone, &'static str)> {
    match state {
        LastState::Running => Some((Tone::Good, t("Running"))),
        LastState::Stopped => Some((Tone::Off, t("Stopped"))),
        LastState::Offline => Some((Tone::Off, t("Offline"))),
        LastState::Standby => Some((Tone::Off, t("At another site"))),
        LastState::Removed => Some((Tone::Off, t("Since removed"))),
        LastState::Unknown => None,
    }
}

fn flaw(backup: &BackupEntry) -> (Tone, &'static str) {
    match backup.doubt {
        Some(Doubt::Damaged | Doubt::DamagedReplica) => (Tone::Bad, t("Damaged")),
        _ => (Tone::Warning, t("May hold wrong data")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_row_has_the_id_that_jobs_name_and_marks_damage() {
        let cells = |doubt: Option<Doubt>| {
            let backup = json!({"id": "0123456789", "instance": "db", "instance_id": model::Uuid::nil(), "cluster": "a",
                "time": 0, "frozen": false, "disks": [], "doubt": doubt});
            row(&crate::pages::testing::admin(), "nas", &serde_json::from_value(backup).unwrap(), false, None)
        };
        assert_eq!(cells(None)[1].0, "<code>01234567</code>");
        assert!(!cells(None)[2].0.contains("badge"));
        assert!(cells(Some(Doubt::Damaged))[2].0.contains(">Damaged<"));
    }
}
