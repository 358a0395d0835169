//! What is on the servers' drives. The page does not refresh itself, because listing them spins them up.

use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use protocol::drives::{BACKUP_LABEL, Drive, Repair, ServerDrives, unique_name};

use crate::client::Error;
use crate::forms::button;
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::session::Session;
use crate::values::{encode, here};
use crate::widgets::{Tone, badge, bytes, card, heading, plain, table};

pub async fn list(session: Session, uri: Uri) -> Result<Response, Error> {
    session.require_owner()?;
    if let Some(redirect) = session.sign_in_again(&here(&uri)) {
        return Ok(redirect);
    }
    let servers: Vec<ServerDrives> = session.api.get("/2/drives").await?;
    let body = html! {
        (heading(t("Drives"), html! {}, html! { a.button href="/ui/drives" { (t("Search again")) } }))
        @for server in &servers { (card(&server.node, html! {}, drives(&session, server))) }
    };
    Ok(Page::new(t("Drives"), body).into_response())
}

fn drives(session: &Session, server: &ServerDrives) -> Markup {
    if let Some(why) = &server.error {
        return html! { p.notice.warning { (tf("{} could not list its disks.", &[&server.node])) " " span lang="en" { (why) } } };
    }
    let rows = server.drives.iter().map(|drive| row(session, server, drive));
    let columns = [t("Device"), t("Serial number"), t("Size"), t("State"), t("Contents"), ""];
    html! {
        @for repair in &server.degraded_arrays { (array(session, &server.node, repair)) }
        (table(columns, rows, t("No drive was found.")))
    }
}

fn array(session: &Session, node: &str, Repair { array, rebuilt_percent }: &Repair) -> Markup {
    html! { p.notice.warning {
        @if array.needs_member() || array.rebuilding.is_empty() {
            (tf("The array {} needs a new drive.", &[&array.device])) " "
            (button(session, "drive-replace", &[("node", node), ("array", &array.device)]))
        } @else {
            (tf("The array {} is being rebuilt: {}%.", &[&array.device, &rebuilt_percent.unwrap_or(0).to_string()]))
        }
    } }
}

fn row(session: &Session, server: &ServerDrives, drive: &Drive) -> [Markup; 6] {
    let state = match &drive.used_by {
        _ if server.has_failed(drive) => badge((Tone::Bad, t("Failed"))),
        Some(user) => html! { (badge((Tone::Good, t("In use")))) p.hint lang="en" { (user) } },
        None => badge((Tone::Off, t("Unused"))),
    };
    let contents = html! {
        @if drive.is_empty() { (t("Empty")) }
        @for content in &drive.contents { div { (content.to_string()) } }
    };
    let chosen = [("node", server.node.as_str()), ("drive", unique_name(&server.drives, drive))];
    let actions = html! { @if drive.used_by.is_none() {
        @if let Some(disk) = drive.contents.iter().find(|content| content.label == BACKUP_LABEL) {
            a.button href={ "/ui/do/target-disk?node=" (encode(&server.node)) "&disk=" (encode(&disk.uuid)) } {
                (t("Add as backup target"))
            } " "
        }
        (button(session, "drive-pool", &chosen)) " " (button(session, "drive-backup", &chosen))
    } };
    let device = html! { (drive.device) @if !drive.model.is_empty() { p.hint { (drive.model) } } };
    [device, plain(&drive.serial), plain(bytes(drive.size as f64)), state, contents, actions]
}

#[cfg(test)]
mod tests {
    use protocol::health::DegradedArray;

    use super::*;
    use crate::pages::testing::admin;

    #[test]
    fn a_failed_drive_is_marked_and_its_array_offers_the_replacement() {
        let mut session = admin();
        session.login.owner = true;
        let failed = Drive { device: "/dev/sdb".into(), used_by: Some("mounted at /".into()), ..Drive::default() };
        let faulty = vec![failed.device.clone()];
        let array = DegradedArray { device: "/dev/md0".into(), missing: 1, faulty, ..DegradedArray::default() };
        let degraded_arrays = vec![Repair { array, rebuilt_percent: None }];
        let server = ServerDrives { node: "node01".into(), error: None, drives: vec![failed], degraded_arrays };
        let html = drives(&session, &server).0;
        assert!(html.contains("Failed") && html.contains("/ui/do/drive-replace?node=node01"), "{html}");
        assert!(!html.contains("drive-pool"), "{html}");
    }
}
