//! Groups of users, with their members and grants.

use maud::{Markup, html};
use model::grant::{GrantTarget, Permissions};
use model::user::UserRole;
use protocol::user_groups::{GroupGrantInfo, UserGroupInfo};

use super::users::expiry;
use crate::client::Error;
use crate::forms::{button, buttons};
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::widgets::{card, facts, heading, link, table, tags};

pub async fn list(session: Session) -> Result<Page, Error> {
    session.require(UserRole::Admin)?;
    let groups: Vec<UserGroupInfo> = session.api.get("/2/user-groups").await?;
    let body = html! {
        (heading(t("Groups of users"), html! {}, html! {
            a.button href="/ui/users/directories" { (t("Directories")) }
            (button(&session, "user-group-create", &[]))
        }))
        @if groups.is_empty() {
            .card { p.empty { (t("A group gives its members a role and rights on instances. Users of a directory get access only through a group.")) } }
        }
        @for group in &groups { (group_card(&session, group)) }
    };
    Ok(Page::new(t("Groups of users"), body).live(10))
}

fn group_card(session: &Session, group: &UserGroupInfo) -> Markup {
    let (name, is_changeable) = (("name", group.name.as_str()), group.role < UserRole::Admin || session.login.owner);
    let mappings = html! { @for mapping in &group.directory_groups { div {
        (mapping) " " @if is_changeable { (button(session, "user-group-unmap", &[name, ("mapping", mapping)])) }
    } } };
    let grants = group.grants.iter().map(|grant| {
        let target = match &grant.target {
            GrantTarget::Instance(instance) => ("instance", instance.as_str()),
            GrantTarget::Tag(tag) => ("tag", tag.as_str()),
        };
        let [shown, role, expires] = grant_cells(grant);
        [shown, role, expires, html! { @if is_changeable { (button(session, "user-group-revoke", &[name, target])) } }]
    });
    let ids = ["user-group-edit", "user-group-map", "user-group-grant", "user-group-remove"];
    let actions = html! { @if is_changeable { (buttons(session, &ids, &group.name)) } };
    let body = html! {
        (facts([
            (t("Role"), html! { (group.role) }),
            (t("Members"), tags(&group.members)),
            (t("Directory groups"), mappings),
            (t("Known members from directories"), tags(&group.directory_members)),
        ]))
        @if !group.grants.is_empty() { (table([t("Instance or tag"), t("Role"), t("Expires"), ""], grants, "")) }
    };
    card(&group.name, actions, body)
}

/// Returns a grant's target, role and expiry.
pub(super) fn grant_cells(grant: &GroupGrantInfo) -> [Markup; 3] {
    let target = match &grant.target {
        GrantTarget::Instance(name) => link("instances", name),
        GrantTarget::Tag(tag) => tags(std::slice::from_ref(tag)),
    };
    let Permissions { role, console } = grant.permissions;
    [target, html! { (role) @if console { " + " (t("Console")) } }, expiry(grant.expires, grant.expired)]
}
