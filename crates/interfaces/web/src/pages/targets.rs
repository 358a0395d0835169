//! A backup target's settings and recovery sheet, and the steps before the forms for an SFTP server and a USB disk.

use std::collections::BTreeMap;

use axum::extract::Path;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use protocol::backups::UnmountedDisk;
use serde_json::{Value, json};

use crate::actions::targets;
use crate::client::{Error, optional, text};
use crate::forms::button;
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::session::Session;
use crate::values::{Values, encode, here};
use crate::widgets::{Tone, badge, bytes, card, cell, duration, facts, heading, plain, table};

/// The buttons that add a target of each kind.
pub fn add_buttons(session: &Session) -> Markup {
    html! {
        @if session.login.owner {
            a.button href="/ui/backups-sftp" { (t("Add NAS (SFTP)")) }
            a.button href="/ui/backups-disks" { (t("Add USB disk")) }
        } @else { (button(session, "target-disk", &[])) }
        (button(session, "target-share", &[]))
        (button(session, "target-directory", &[])) (button(session, "target-s3", &[]))
    }
}

pub fn settings_button(target: &Value) -> Markup {
    html! { a.button href={ "/ui/backups/" (encode(&text(&target["name"]))) "/settings" } { (t("Settings")) } }
}

pub async fn show(session: Session, Path(name): Path<String>) -> Result<Page, Error> {
    let target = targets::find(&session.api, &name).await?;
    // There is none until an upgrade is finished.
    let sheet = optional(session.api.get::<String>(&format!("/2/backups/targets/{}/sheet", encode(&name)))).await;
    let action = |id| button(&session, id, &[("name", &name)]);
    let location = text(&target["location"]);
    let buttons = html! {
        (action("target-check-key"))
        @if location.starts_with("sftp:") {
            @if session.login.owner { a.button href={ "/ui/backups-sftp?name=" (encode(&name)) } { (t("Change location")) } }
        } @else if location.starts_with("s3:") { (action("target-s3-change")) }
        @else if location.starts_with("nfs:") || location.starts_with("smb:") { (action("target-share-change")) }
        @else if target["connected"].is_boolean() { (action("target-disk-change")) }
        @else { (action("target-directory-change")) }
        (action("target-modify")) (action("target-remove"))
    };
    let access = match target["protection"]["access"].as_str() {
        Some("append-only") => t("Append-only"),
        Some("read-only") => t("Read-only"),
        _ => t("Full"),
    };
    let min_age = target["protection"]["min_age_s"].as_f64().filter(|seconds| *seconds > 0.0);
    let key = target["key_checked"]
        .as_bool()
        .map(|is_checked| if is_checked { (Tone::Good, t("Checked")) } else { (Tone::Warning, t("Never checked")) });
    let settings = facts([
        (t("Location"), plain(&location)),
        (
            t("State"),
            html! {
                @if target["connected"] == false { (t("The disk is not connected.")) }
                @if let Some(text) = target["problem"].as_str() { p.error lang="en" { (text) } }
            },
        ),
        (t("Your copy of the key"), key.map(badge).unwrap_or_default()),
        (t("Access"), plain(access)),
        (t("Minimum age"), plain(min_age.map_or_else(|| t("None").into(), duration))),
        (t("Bandwidth limit (Mbit/s)"), cell(&target["bandwidth_mbit"])),
    ]);
    let body = html! {
        (heading(&name, html! {}, buttons))
        .card { (settings) }
        @if let Some(sheet) = sheet {
            (card(t("Recovery sheet"), html! {}, html! {
                p.muted { (t("Print this page, and keep it with your copy of the key.")) }
                pre.command.sheet lang="en" { (sheet) }
            }))
        }
    };
    Ok(Page::new(&name, body))
}

/// Asks for an SFTP server, whose host keys the next form offers. With `name`, it is for that existing target.
pub async fn choose_server(session: Session, uri: Uri, values: Values) -> Result<Response, Error> {
    session.require_owner()?;
    if let Some(redirect) = session.sign_in_again(&here(&uri)) {
        return Ok(redirect);
    }
    let name = values.get("name");
    let (title, next, server) = if name.is_empty() {
        (t("Add NAS (SFTP)"), "/ui/do/target-sftp", json!({ "port": model::backup::SSH_PORT }))
    } else {
        (t("Change location"), "/ui/do/target-sftp-change", targets::location(&session.api, &values).await?)
    };
    let body = html! { form.card.narrow action=(next) {
        h1 { (title) }
        p.effect { (t("Turn on SFTP on the NAS, and give it an account for the cluster. Nothing has to be mounted.")) }
        @if !name.is_empty() { input type="hidden" name="name" value=(name); }
        .fields {
            .field {
                label for="host" { (t("Host name or address")) }
                input #host name="host" value=(text(&server["host"])) required autocapitalize="none" autofocus;
            }
            .field.short {
                label for="port" { (t("Port")) }
                input #port name="port" type="number" min="1" max="65535" value=(text(&server["port"])) required;
            }
        }
        .buttons { button.primary { (t("Continue")) } a.button href="/ui/backups" { (t("Back")) } }
    } };
    Ok(Page::new(title, body).into_response())
}

pub async fn choose_disk(session: Session, uri: Uri) -> Result<Response, Error> {
    session.require_owner()?;
    if let Some(redirect) = session.sign_in_again(&here(&uri)) {
        return Ok(redirect);
    }
    let servers: BTreeMap<String, Option<Vec<UnmountedDisk>>> = session.api.get("/2/backups/disks").await?;
    let disks = servers.iter().flat_map(|(node, disks)| disks.iter().flatten().map(move |disk| (node, disk)));
    let rows = disks.map(|(node, disk)| {
        let add = button(&session, "target-disk", &[("node", node), ("disk", &disk.uuid.to_string())]);
        [
            plain(node),
            plain(&disk.device),
            plain(disk.label.as_deref().unwrap_or_default()),
            plain(bytes(disk.size as f64)),
            add,
        ]
    });
    let buttons = html! {
        a.button href="/ui/backups-disks" { (t("Search again")) }
        a.button href="/ui/do/target-disk?" { (t("Enter a UUID")) }
        a.button href="/ui/drives" { (t("Format or replace drives")) }
    };
    let body = html! {
        (heading(t("Add USB disk"), html! {}, buttons))
        p.muted { (t("Connect a disk with an ext4, XFS or btrfs file system to a server. Its files are kept.")) }
        @for (node, _) in servers.iter().filter(|(_, disks)| disks.is_none()) {
            p.notice.warning { (tf("{} could not list its disks.", &[node])) }
        }
        .card { (table([t("Server"), t("Device"), t("Name"), t("Size"), ""], rows, t("No unmounted disk was found."))) }
    };
    Ok(Page::new(t("Add USB disk"), body).into_response())
}
