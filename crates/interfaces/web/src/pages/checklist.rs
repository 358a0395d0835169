//! The overview's list of what a new cluster still lacks.

use maud::{Markup, html};
use model::user::UserRole;
use protocol::checklist::{Checklist, Item, Step};

use crate::client::optional;
use crate::forms::button;
use crate::i18n::{t, tf};
use crate::session::Session;
use crate::widgets::{Tone, badge};

/// Renders nothing once all is done. An older cluster may lack something by choice, so its list is folded.
pub async fn render(session: &Session) -> Markup {
    if session.login.role < UserRole::Admin || !session.login.status.has_master {
        return Markup::default();
    }
    let Some(Checklist { is_new, items }) = optional(session.api.get("/2/checklist")).await else {
        return Markup::default();
    };
    let done = items.iter().filter(|item| item.done).count();
    let title = tf("Checklist: {} of {} steps done", &[&done, &items.len()]);
    let list = html! { ul.checklist { @for item in &items { (row(session, item, &items)) } } };
    html! {
        @if done < items.len() {
            section.card #checklist {
                @if is_new { .heading { h2 { (title) } } (list) } @else { details { summary { (title) } (list) } }
            }
        }
    }
}

fn row(session: &Session, item: &Item, all: &[Item]) -> Markup {
    let page = |path: &str| html! { a.button href=(path) { (t("Set up")) } };
    let after = |step, id| html! { @if all.iter().any(|other| other.step == step && other.done) { (button(session, id, &[])) } };
    let (title, why, action) = match item.step {
        Step::SecondServer => {
            (t("A second server"), t("It keeps a replica of each mirrored disk."), button(session, "node-create", &[]))
        }
        Step::Witness => (
            t("A witness or a third server"),
            t("Automatic failover needs a third vote."),
            button(session, "node-add-witness", &[]),
        ),
        Step::BackupTarget => {
            (t("A backup target"), t("A mirror does not protect against a mistake or a fire."), page("/ui/backups"))
        }
        Step::BackupKey => {
            let check = item.targets.first().map(|name| button(session, "target-check-key", &[("name", name)]));
            (
                t("A checked copy of its key"),
                t("If the cluster is lost, a restore needs your copy."),
                check.unwrap_or_default(),
            )
        }
        Step::Schedule => (
            t("A schedule for all instances"),
            t("A schedule that names none also covers future ones."),
            after(Step::BackupTarget, "schedule-set"),
        ),
        Step::BootTest => (
            t("A scheduled boot test that has passed"),
            t("Only a backup that has booted is known to work. Give a schedule an interval for boot tests."),
            page("/ui/backups"),
        ),
        Step::Alerts => (t("An alert target"), t("Without one, a failed server goes unnoticed."), page("/ui/alerts")),
        Step::Drill => (
            t("A drill that has passed"),
            t("It rehearses a takeover with a guest of its own."),
            after(Step::Witness, "drill-run"),
        ),
    };
    html! { li {
        (badge(if item.done { (Tone::Good, t("Done")) } else { (Tone::Warning, t("To do")) }))
        div { (title) @if !item.done { p.hint { (why) } } }
        @if !item.done { (action) }
    } }
}
