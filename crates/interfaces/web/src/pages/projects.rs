//! Projects. For a member, this is the home page, and has all that everyday work needs.

use std::collections::HashMap;

use axum::extract::Path;
use axum::http::StatusCode;
use maud::{Markup, html};
use model::project::{Quota, Resource};
use model::user::UserRole;
use protocol::health::{GuestState, HealthReport, InstanceHealth};
use protocol::projects::{ProjectInfo, ProjectInstance};

use crate::client::{Client, Error};
use crate::forms::{button, buttons};
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::values::encode;
use crate::widgets::{Tone, badge, card, facts, guest_state, heading, link, menu, plain, size, table, tags, time};

pub async fn all(api: &Client) -> Result<Vec<ProjectInfo>, Error> {
    api.get("/2/projects").await
}

pub async fn one(api: &Client, name: &str) -> Result<ProjectInfo, Error> {
    let found = all(api).await?.into_iter().find(|project| project.name == name);
    found.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, t("There is no such page.")))
}

fn is_admin(session: &Session) -> bool {
    session.login.role >= UserRole::Admin
}

pub async fn list(session: Session) -> Result<Page, Error> {
    let projects = all(&session.api).await?;
    if !is_admin(&session) {
        return page(&session, t("Projects"), &projects).await;
    }
    let rows = projects.iter().map(|project| {
        let used = |resource| plain(of_limit(resource, project.usage.of(resource), &project.quota));
        [link("projects", &project.name), used(Resource::Instances), used(Resource::Running), end(project)]
    });
    let headings = [t("Name"), t("Instances"), t("Running"), t("Ends")];
    let if_none = t("There are no projects. A project lets its members create their own instances.");
    let body = html! {
        (heading(t("Projects"), Markup::default(), button(&session, "project-create", &[])))
        .card { (table(headings, rows, if_none)) }
    };
    Ok(Page::new(t("Projects"), body).live(10))
}

pub async fn show(session: Session, Path(name): Path<String>) -> Result<Page, Error> {
    let project = one(&session.api, &name).await?;
    page(&session, &name, &[project]).await
}

async fn page(session: &Session, title: &str, projects: &[ProjectInfo]) -> Result<Page, Error> {
    let health: HealthReport = session.api.get("/2/health").await?;
    let states = HashMap::from_iter(health.instances.iter().map(|instance| (instance.name.as_str(), instance)));
    Ok(Page::new(title, html! { @for project in projects { (section(session, project, &states)) } }).live(3))
}

fn section(session: &Session, project: &ProjectInfo, states: &HashMap<&str, &InstanceHealth>) -> Markup {
    let name = &project.name;
    let actions = html! {
        @if !project.has_ended { (buttons(session, &["project-instance-create"], name)) }
        (buttons(session, &["project-modify", "project-reset", "project-remove"], name))
    };
    let rows = project.instances.iter().map(|it| row(session, project, it, states.get(it.name.as_str()).copied()));
    let headings = [t("Name"), t("State"), t("Member"), t("Template"), ""];
    html! {
        (heading(name, Markup::default(), actions))
        @if let Some(ends) = project.ends {
            @if project.has_ended {
                p.notice.bad role="status" {
                    (t("This project has ended. Its instances are stopped, and keep their data."))
                }
            } @else if project.ends_soon {
                p.notice.warning role="status" {
                    (t("This project ends soon. Save your work, because its instances will be stopped:"))
                    " " (time(ends))
                }
            }
        }
        (card(t("Instances"), Markup::default(), table(headings, rows, t("There are no instances yet."))))
        .halves {
            div { (card(t("Quota"), Markup::default(), quota(project, is_admin(session)))) }
            div { (card(t("Settings"), Markup::default(), settings(session, project))) }
        }
    }
}

fn row(
    session: &Session,
    project: &ProjectInfo,
    instance: &ProjectInstance,
    health: Option<&InstanceHealth>,
) -> [Markup; 5] {
    let (name, is_stopped) = (&instance.name, health.is_none_or(|health| health.state == GuestState::Stopped));
    let more = html! {
        (buttons(session, &["snapshot-take"], name))
        a.button href={ "/ui/instances/" (encode(name)) "#details" } { (t("Snapshots")) }
        @if is_admin(session) { (buttons(session, &["instance-assign"], name)) } @else if !project.has_ended {
            a.button href={ "/ui/do/project-instance-create?name=" (encode(&project.name)) "&source=" (encode(name)) } {
                (t("Clone"))
            }
        }
        (buttons(session, &["instance-remove"], name))
    };
    let actions = html! {
        @if !is_stopped {
            a.button.primary href={ "/ui/instances/" (encode(name)) "/screen" } { (t("Console")) }
            (buttons(session, &["instance-stop"], name))
        } @else if !project.has_ended {
            (buttons(session, &["instance-start"], name))
        }
        (menu(more))
    };
    let state = health.map(|health| badge(guest_state(health))).unwrap_or_default();
    let [member, template] =
        [&instance.member, &instance.template].map(|name| plain(name.as_deref().unwrap_or_default()));
    [link("instances", name), state, member, template, actions]
}

fn amount(resource: Resource, amount: u64) -> String {
    if matches!(resource, Resource::Memory | Resource::Disk) { size(&amount.into()) } else { amount.to_string() }
}

fn of_limit(resource: Resource, used: u64, quota: &Quota) -> String {
    let limit = quota.get(&resource).map(|limit| format!(" / {}", amount(resource, *limit)));
    amount(resource, used) + &limit.unwrap_or_default()
}

fn quota(project: &ProjectInfo, is_admin: bool) -> Markup {
    let rows = Resource::ALL.map(|resource| {
        let label = match resource {
            Resource::Instances => t("Instances"),
            Resource::Running => t("Running"),
            Resource::Vcpus => t("vCPUs"),
            Resource::Memory => t("Memory"),
            Resource::Disk => t("Disks and snapshots"),
            Resource::Snapshots => t("Snapshots"),
        };
        let limit = |quota: &Quota| quota.get(&resource).map_or_else(|| "–".into(), |limit| amount(resource, *limit));
        [
            label.into(),
            amount(resource, project.usage.of(resource)),
            limit(&project.member_quota),
            limit(&project.quota),
        ]
        .map(plain)
    });
    let used = if is_admin { t("Used") } else { t("You use") };
    table([t("Resource"), used, t("For each member"), t("For the project")], rows, "")
}

fn end(project: &ProjectInfo) -> Markup {
    html! {
        @if let Some(ends) = project.ends { (time(ends)) " " }
        @if project.has_ended { (badge((Tone::Off, t("Has ended")))) }
    }
}

fn settings(session: &Session, project: &ProjectInfo) -> Markup {
    let template = |name: &str| {
        let clone = button(session, "instance-clone-class", &[("name", name), ("project", &project.name)]);
        html! { p { (name) " " (clone) } }
    };
    facts([
        (t("Templates"), html! { @for name in &project.templates { (template(name)) } }),
        (t("Groups of members"), tags(&project.groups)),
        (t("Members"), tags(&project.members)),
        (t("Networks"), tags(&project.networks)),
        (t("Storage pools"), tags(&project.pools)),
        (t("Ends"), end(project)),
    ])
}

#[cfg(test)]
mod tests {
    use model::Timestamp;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_member_is_warned_of_the_end_and_gets_no_button_of_an_admin() {
        let mut session = crate::pages::testing::admin();
        session.login.role = UserRole::None;
        let rights =
            json!({"name": "lab-ana", "uuid": model::Uuid::nil(), "role": "admin", "console": true, "as_member": true});
        session.login.instances = vec![serde_json::from_value(rights).unwrap()];
        let mut project = ProjectInfo {
            name: "class".into(),
            templates: vec!["debian".into()],
            instances: vec![ProjectInstance { name: "lab-ana".into(), member: Some("ana".into()), template: None }],
            ends: Some(Timestamp(1)),
            ends_soon: true,
            ..ProjectInfo::default()
        };
        let page = section(&session, &project, &HashMap::new()).0;
        for offered in ["ends soon", "project-instance-create", "instance-start", "snapshot-take", "instance-remove"] {
            assert!(page.contains(offered), "{offered}");
        }
        for closed in ["project-modify", "project-reset", "project-remove", "instance-assign", "instance-clone"] {
            assert!(!page.contains(closed), "{closed}");
        }
        assert!(button(&session, "instance-migrate", &[("name", "lab-ana")]).0.is_empty());

        project.has_ended = true;
        let page = section(&session, &project, &HashMap::new()).0;
        assert!(page.contains("has ended") && !page.contains("instance-start") && !page.contains("-create"));
    }
}
