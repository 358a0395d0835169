//! The nodes' versions, with their updates and reboots.

use maud::html;
use protocol::upgrade::UpgradeStatus;

use crate::client::Error;
use crate::forms::button;
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::widgets::{Tone, badge, card, heading, link, plain, table};

pub async fn show(session: Session) -> Result<Page, Error> {
    let status: UpgradeStatus = session.api.get("/2/upgrade").await?;
    let rows = status.nodes.iter().map(|node| {
        let action = |id| button(&session, id, &[("name", &node.node)]);
        let version = node.version.as_ref().map_or_else(|| badge((Tone::Bad, t("Unreachable"))), plain);
        [link("nodes", &node.node), version, html! { (action("node-update")) (action("node-reboot")) }]
    });
    let action = if status.tightenings.is_empty() { "update-finish" } else { "update-finish-choosing" };
    let finish = html! { @if status.blockers.is_empty() { (button(&session, action, &[])) } };
    let body = html! {
        (heading(t("Updates"), html! {}, button(&session, "update-all", &[])))
        @if let Err(refusal) = session.require_owner() { p.muted { (refusal.text) } }
        .card { (table([t("Name"), t("Version"), ""], rows, "")) }
        @if status.target != status.level {
            (card(t("The upgrade is not finished"), finish, html! {
                p { (t("Until it is, the new features are off, and each node can go back to the old version.")) }
                @for blocker in &status.blockers { p.notice.warning lang="en" { (blocker) } }
                @if !status.tightenings.is_empty() { p { (t("Finishing also offers the safe defaults of a new cluster:")) } }
                @for offer in &status.tightenings { p.notice lang="en" { (offer) } }
                @for note in &status.notes { p.muted lang="en" { (note) } }
            }))
        }
    };
    Ok(Page::new(t("Updates"), body).live(5))
}
