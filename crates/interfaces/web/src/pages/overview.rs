//! The cluster at a glance. It is also shown without a master.

use std::collections::BTreeMap;

use maud::html;
use protocol::events::EventPage;
use protocol::health::{GuestState, HealthReport, NodeState, Protection, Verdict};

use super::picture;
use crate::client::{Error, optional};
use crate::forms::button;
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::session::Session;
use crate::widgets::{Icon, Tone, card, icon, problems};

/// How many problems are shown unfolded. The failure of a node can cause one for each instance.
const SHOWN_PROBLEMS: usize = 4;

pub async fn show(session: Session) -> Result<Page, Error> {
    let api = &session.api;
    let capacity = async {
        session.login.status.has_master.then_some(())?;
        optional(api.list("node", "name,mtotal,mfree,dtotal,dfree")).await
    };
    let (health, events, capacity, checklist) = tokio::join!(
        api.get::<HealthReport>("/2/health"),
        api.get::<EventPage>("/2/events?last=100"),
        capacity,
        super::checklist::render(&session)
    );
    let (health, events) = (health?, events?.events);

    let (tone, symbol, verdict) = match health.verdict {
        _ if health.master.is_none() => (Tone::Bad, Icon::Cross, t("The cluster has no master")),
        Verdict::Ok => (Tone::Good, Icon::Check, t("Everything is working")),
        Verdict::Warning => (Tone::Warning, Icon::Warning, t("Something needs attention")),
        Verdict::Critical => (Tone::Bad, Icon::Cross, t("There is a critical problem")),
        Verdict::Unknown => (Tone::Off, Icon::Warning, t("Some facts are missing")),
    };
    let (instances, nodes) = (&health.instances, &health.nodes);
    let up = nodes.iter().filter(|it| matches!(it.state, NodeState::Up | NodeState::Maintenance)).count();
    let running = instances.iter().filter(|it| it.state == GuestState::Running).count();
    let protected = instances.iter().filter(|it| it.protection == Protection::Automatic).count();
    let roots = health.problems.iter().filter(|problem| !health.causes.contains_key(&problem.id()));
    let mut effects = BTreeMap::<_, Vec<_>>::new();
    for problem in &health.problems {
        if let Some(cause) = health.causes.get(&problem.id()) {
            effects.entry(cause.clone()).or_default().push(html! { .caused { (problems([problem])) } });
        }
    }
    let rows = Vec::from_iter(
        roots.flat_map(|root| std::iter::once(problems([root])).chain(effects.remove(&root.id()).unwrap_or_default())),
    );
    let (urgent, others) = rows.split_at(rows.len().min(SHOWN_PROBLEMS));
    let body = html! {
        .heading {
            .verdict.(tone.class()) {
                span.emblem { (icon(symbol)) }
                div {
                    h1 aria-live="polite" { (verdict) }
                    p {
                        (tf("{} of {} nodes up", &[&up, &nodes.len()])) " · "
                        (tf("{} of {} instances running", &[&running, &instances.len()])) " · "
                        (tf("{} with automatic failover", &[&protected]))
                    }
                }
            }
            .buttons { @if health.master.is_some() { (button(&session, "instance-create", &[])) } }
        }
        (picture::render(&health, &capacity.unwrap_or_default()))
        @if !urgent.is_empty() {
            (card(t("Problems"), html! {}, html! {
                @for row in urgent { (row) }
                @if !others.is_empty() {
                    details.more #more-problems { summary { (tf("{} more", &[&others.len()])) } @for row in others { (row) } }
                }
            }))
        }
        @if !health.notes.is_empty() {
            section.card #notes {
                details.more #all-notes {
                    summary { (tf("Notes of the last inspection: {}", &[&health.notes.len()])) }
                    ul { @for note in &health.notes { li lang="en" { strong { (note.name) } ": " (note.text) } } }
                }
            }
        }
        (checklist)
        section.card #events {
            .heading { h2 { (t("Recent events")) } }
            (super::timeline::of_cluster(&events))
        }
    };
    Ok(Page::new(t("Overview"), body).live(1))
}
