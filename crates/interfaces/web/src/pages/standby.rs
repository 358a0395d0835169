//! The copies of another site's instances, and the instances that can be handed over to one.

use maud::{Markup, html};
use model::standby::Subscription;
use protocol::backups::BackupReport;
use protocol::health::{Code, HealthReport};
use protocol::standby::{CopyInfo, CopyState};

use crate::client::Error;
use crate::forms::{button, buttons};
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::widgets::{Tone, badge, card, heading, link, menu, plain, problems, table, time};

pub async fn list(session: Session) -> Result<Page, Error> {
    let api = &session.api;
    let (copies, backups, health) = tokio::try_join!(
        api.get::<Vec<CopyInfo>>("/2/standby"),
        api.get::<BackupReport>("/2/backups"),
        api.get::<HealthReport>("/2/health")
    )?;
    let tests = super::boot_tests::fetch(api).await;
    let rivals = Vec::from_iter(health.problems.iter().filter(|it| it.code == Code::PromotedElsewhere.as_str()));
    let names = Vec::from_iter(copies.iter().map(|copy| copy.instance.as_str()));
    let listed = table(
        [t("Instance"), t("Site"), t("Target"), t("State"), t("Data as of"), ""],
        copies.iter().map(|copy| row(&session, copy)),
        t("There are no standby copies. A copy follows another cluster's backups, on a target that both have added."),
    );
    let own = backups.instances.iter().filter(|own| !names.contains(&own.instance.as_str())).map(|own| {
        own_row(&session, &own.instance, &own.target, rivals.iter().any(|problem| problem.name == own.instance))
    });
    let own = table([t("Instance"), t("Target"), ""], own, t("There are no backups."));
    let for_all = html! { @if names.len() > 1 { (starting(&session, &names.join(", "))) } };
    let adding = html! { @if !backups.targets.is_empty() {
        (button(&session, "standby-follow-site", &[])) (button(&session, "standby-create", &[]))
    } };
    let followed = backups.subscriptions.iter().map(|subscription| subscription_row(&session, subscription));
    let followed = table([t("Site"), t("Target"), t("Instances"), ""], followed, "");
    let body = html! {
        (heading(t("Standby site"), html! {}, adding))
        #problems { (problems(rivals.iter().copied())) }
        #followed { @if !backups.subscriptions.is_empty() { (card(t("Followed sites"), html! {}, followed)) } }
        #copies { (card(t("Copies"), for_all, listed)) }
        @if !copies.is_empty() {
            #boot-tests { (super::boot_tests::list(&session, tests.iter().filter(|test| names.contains(&test.instance.as_str())))) }
        }
        (card(t("Instances of this site"), html! {}, own))
    };
    Ok(Page::new(t("Standby site"), body).live(5))
}

fn subscription_row(session: &Session, subscription: &Subscription) -> [Markup; 4] {
    let (source, target) = (subscription.settings.source.as_ref(), &subscription.settings.target);
    let cluster = source.map(|site| site.id.to_string()).unwrap_or_default();
    [
        plain(source.map(|site| site.name.as_str()).unwrap_or_default()),
        link("backups", target),
        html! {
            @for tag in &subscription.tags { span.tag { (tag) } " " }
            @if subscription.tags.is_empty() { (t("All instances")) }
            @if let Some(failure) = &subscription.failure { p.error lang="en" { (failure.text) } }
        },
        button(session, "standby-unfollow", &[("target", target), ("cluster", &cluster)]),
    ]
}

fn starting(session: &Session, names: &str) -> Markup {
    html! { @for id in ["standby-test", "standby-promote"] { (button(session, id, &[("copies", names)])) } }
}

/// The buttons of a copy, also on its own page, which adds `others` to the menu.
pub fn copy_buttons(session: &Session, name: &str, others: &Markup) -> Markup {
    let more = buttons(session, &["standby-update", "standby-modify", "instance-remove"], name);
    html! { (starting(session, name)) (menu(html! { (others) (more) })) }
}

/// `has_rival`: another site has promoted its copy, and one of the two must give way.
fn own_row(session: &Session, name: &str, target: &str, has_rival: bool) -> [Markup; 3] {
    let action = |id| button(session, id, &[("name", name), ("target", target)]);
    [
        html! { (link("instances", name)) @if has_rival { " " (badge((Tone::Bad, t("May run twice")))) } },
        link("backups", target),
        html! {
            @if has_rival { (action("standby-follow")) (button(session, "standby-promote", &[("copies", name)])) }
            @else { (action("standby-handover")) }
        },
    ]
}

fn row(session: &Session, copy: &CopyInfo) -> [Markup; 6] {
    let state = match copy.state {
        CopyState::Ready => (Tone::Good, t("Ready")),
        CopyState::Final => (Tone::Good, t("Has the last backup")),
        CopyState::Stale => (Tone::Warning, t("Too old")),
        CopyState::Failing => (Tone::Bad, t("Failing")),
        CopyState::Updating => (Tone::Busy, t("Updating")),
        CopyState::Testing => (Tone::Busy, t("Testing")),
        CopyState::HandedOver => (Tone::Off, t("Handed over")),
        CopyState::Unsaved => (Tone::Warning, t("Last backup missing")),
    };
    [
        link("instances", &copy.instance),
        plain(copy.source.as_deref().unwrap_or_default()),
        link("backups", &copy.target),
        html! {
            (badge(state)) @if let Some(failure) = &copy.failure { " " (link("jobs", &failure.job.to_string())) }
            @if let Some(text) = &copy.problem { p.error lang="en" { (text) } }
        },
        copy.time.map(time).unwrap_or_default(),
        copy_buttons(session, &copy.instance, &Markup::default()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_that_may_run_twice_has_both_ways_out() {
        let [name, _, offered] = own_row(&crate::pages::testing::admin(), "db", "nas", true);
        assert!(name.0.contains("May run twice"));
        for link in ["standby-follow?name=db&amp;target=nas", "standby-promote?copies=db"] {
            assert!(offered.0.contains(link), "{}", offered.0);
        }
    }
}
