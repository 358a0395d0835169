//! Directories, and the test of what one of their users would get.

use axum::http::StatusCode;
use maud::{Markup, html};
use model::user::UserRole;
use protocol::directories::{DirectoryInfo, DirectoryTrial};
use protocol::op::duration_text;
use serde_json::json;

use super::user_groups::grant_cells;
use crate::client::Error;
use crate::forms::{button, buttons};
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::session::Session;
use crate::values::{Values, encode};
use crate::widgets::{card, facts, heading, plain, table, tags, time};

pub async fn list(session: Session) -> Result<Page, Error> {
    page(&session, &Values::default(), Markup::default()).await
}

pub async fn test(session: Session, values: Values) -> Result<Page, Error> {
    let path = format!("/2/directories/{}/test", encode(values.get("name")));
    let user = Some(values.get("user").trim()).filter(|user| !user.is_empty());
    let result = match session.api.send::<DirectoryTrial>("POST", &path, &json!({ "user": user })).await {
        Ok(trial) => describe(&trial),
        Err(error) if error.status == StatusCode::UNAUTHORIZED => return Err(error),
        Err(error) => html! { p.notice.bad role="alert" lang="en" { (error.text) } },
    };
    page(&session, &values, result).await
}

/// `result` is that of the test which `values` has asked for.
async fn page(session: &Session, values: &Values, result: Markup) -> Result<Page, Error> {
    session.require(UserRole::Admin)?;
    let directories: Vec<DirectoryInfo> = session.api.get("/2/directories").await?;
    let body = html! {
        (heading(t("Directories"), html! {}, html! {
            a.button href="/ui/users/groups" { (t("Groups of users")) }
            (button(session, "directory-add-ldap", &[])) (button(session, "directory-add-oidc", &[]))
        }))
        @if directories.is_empty() {
            .card { p.empty { (t("An owner can let users sign in through Active Directory, LDAP or OpenID Connect.")) } }
        }
        @for directory in &directories {
            @let tested = (directory.name == values.get("name")).then_some((values.get("user"), &result));
            (directory_card(session, directory, tested))
        }
    };
    Ok(Page::new(t("Directories"), body))
}

/// `tested` has the user who was asked for, and the result.
fn directory_card(session: &Session, directory: &DirectoryInfo, tested: Option<(&str, &Markup)>) -> Markup {
    let (name, is_ldap) = (&directory.name, directory.kind.is_searchable());
    let ids: &[&str] = match is_ldap {
        true => &["directory-import", "directory-edit-ldap", "directory-remove"],
        false => &["directory-edit-oidc", "directory-remove"],
    };
    let input = format!("user-of-{name}");
    let body = html! {
        @if let Some(why) = &directory.failure { p.notice.bad lang="en" { (why) } }
        (facts([
            (t("Type"), html! { (directory.kind) }),
            (t("Servers"), plain(directory.urls.join(", "))),
            (t("Account"), plain(&directory.account)),
            (t("Path of the redirect URI"), html! { @if !is_ldap { "/ui/sign-in/" (name) "/return" } }),
            (t("Check signed-in users every"), plain(duration_text(directory.recheck_s))),
            (t("Access after the last confirmation"), plain(duration_text(directory.lifetime_s))),
            (t("Users"), html! { (directory.users) }),
        ]))
        form method="post" action="/ui/users/directories" {
            (session.csrf_field())
            input type="hidden" name="name" value=(name);
            .fields { .field {
                label for=(input) { (t("What would this user get?")) }
                input #(input) name="user" value=(tested.map_or("", |(user, _)| user)) autocomplete="off" autocapitalize="none";
            } }
            .buttons { button { (t("Test")) } }
        }
        @if let Some((_, result)) = tested { (result) }
    };
    card(name, buttons(session, ids, name), body)
}

fn describe(trial: &DirectoryTrial) -> Markup {
    html! {
        p role="status" { (tf("{} answers.", &[&trial.url])) }
        @if let Some(user) = &trial.user {
            @if let Some(why) = &user.refusal { p.notice.warning { (t("No access:")) " " span lang="en" { (why) } } }
            (facts([
                (t("User"), plain(&user.name)),
                (t("Time"), time(user.at)),
                (t("Directory groups"), html! { @for group in &user.directory_groups { div { (group) } } }),
                (t("Groups of users"), tags(&user.groups)),
                (t("Role"), html! { @if user.refusal.is_none() { (user.role) } }),
            ]))
            @if !user.grants.is_empty() {
                (table([t("Instance or tag"), t("Role"), t("Expires")], user.grants.iter().map(grant_cells), ""))
            }
        }
    }
}
