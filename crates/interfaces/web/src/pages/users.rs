//! Users and API tokens. Only root changes owners and tokens, so the page shows those commands.

use std::collections::HashMap;

use maud::{Markup, html};
use model::Timestamp;
use model::grant::{GrantTarget, Permissions};
use model::user::UserRole;
use model::user_group::Lapse;
use protocol::users::{GrantInfo, TokenInfo, UserInfo};
use serde::Deserialize;

use crate::client::Error;
use crate::forms::button;
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::widgets::{Tone, badge, card, command, heading, link, plain, table, tags, time};

const COMMANDS: &str = "\
cardume user add --owner USER
cardume user modify USER --password
cardume user sign-out USER
cardume user reset-totp USER
cardume user remove USER
cardume token create USER NAME --expires-in 90d";

/// The reply of `GET /2/users`.
#[derive(Deserialize)]
pub struct Users {
    pub users: Vec<UserInfo>,
    tokens: Vec<TokenInfo>,
    grants: Vec<GrantInfo>,
}

pub async fn list(session: Session) -> Result<Page, Error> {
    let Users { users, tokens, grants } = session.api.get("/2/users").await?;
    let by_name = HashMap::<_, _>::from_iter(users.iter().map(|user| (&user.name, user)));
    let grants = grants.iter().map(|grant| grant_row(&session, grant, by_name.get(&grant.user).copied()));
    let users = users.iter().map(|user| {
        let login = match (&user.directory, user.password, user.totp) {
            _ if user.lapse == Some(Lapse::Unmapped) => (Tone::Bad, t("No access")),
            (Some(directory), ..) => (Tone::Off, directory.as_str()),
            (None, true, true) => (Tone::Good, t("Password and code")),
            (None, true, false) => (Tone::Off, t("Password")),
            (None, false, _) => (Tone::Off, t("Tokens only")),
        };
        let own_role = user.own_role.unwrap_or(user.role).to_string();
        let set_role = if session.login.owner { "admin-role" } else { "user-role" };
        let name = [("name", user.name.as_str())];
        let actions = html! { @if user.role < UserRole::Admin {
            (button(&session, "user-grant", &name))
            (button(&session, set_role, &[name[0], ("role", &own_role)]))
            (button(&session, "user-expiry", &name))
            @if user.directory.is_none() { (button(&session, "user-password", &name)) }
            @if user.totp { (button(&session, "user-reset-totp", &name)) }
            (button(&session, "user-remove", &name))
        } @else if !user.owner {
            (button(&session, "admin-role", &[name[0], ("role", &own_role)]))
            (button(&session, "admin-expiry", &name))
            @if user.directory.is_none() { (button(&session, "admin-password", &name)) }
            @if user.totp { (button(&session, "admin-reset-totp", &name)) }
            (button(&session, "admin-remove", &name))
        } };
        let role = html! { @if user.owner { "owner" } @else { (user.role) } " " (tags(&user.groups)) };
        let expires = expiry(user.expires, user.lapse == Some(Lapse::Expired));
        [plain(&user.name), role, badge(login), html! { (user.sessions) }, time(user.ctime), expires, actions]
    });
    let tokens = tokens.iter().map(|token| {
        [plain(&token.name), plain(&token.user), html! { (token.role) }, expiry(token.expires, token.expired)]
    });
    let body = html! {
        (heading(t("Users"), html! {}, html! {
            a.button href="/ui/account" { (t("Two-factor authentication")) }
            @if session.login.role >= UserRole::Admin {
                a.button href="/ui/users/directories" { (t("Directories")) }
                a.button href="/ui/users/groups" { (t("Groups of users")) }
            }
            (button(&session, "admin-add", &[])) (button(&session, "user-create", &[]))
        }))
        .card { (table([t("Name"), t("Role"), t("Signs in with"), t("Sessions"), t("Created"), t("Expires"), ""], users, "")) }
        (card(t("Rights on instances"), html! {}, table([t("User"), t("Instance or tag"), t("Role"), t("Expires"), ""], grants,
            t("To give someone one instance, add a user with the role none, and grant rights to that user."))))
        (card(t("API tokens"), html! {},
            table([t("Name"), t("User"), t("Role"), t("Expires")], tokens, t("There are no tokens."))))
        (card(t("Owners and tokens"), html! {}, html! {
            p { (t("Only root on a server changes owners and tokens. Only root and owners change admins.")) }
            (command(COMMANDS))
        }))
    };
    Ok(Page::new(t("Users"), body).live(10))
}

pub(super) fn expiry(expires: Option<Timestamp>, has_expired: bool) -> Markup {
    match expires {
        _ if has_expired => badge((Tone::Bad, t("Expired"))),
        Some(at) => time(at),
        None => plain(t("Never")),
    }
}

fn grant_row(session: &Session, grant: &GrantInfo, user: Option<&UserInfo>) -> [Markup; 5] {
    let (target, shown) = match &grant.target {
        GrantTarget::Instance(name) => (("instance", name.as_str()), link("instances", name)),
        GrantTarget::Tag(tag) => (("tag", tag.as_str()), tags(std::slice::from_ref(tag))),
    };
    let Permissions { role, console } = grant.permissions;
    let values = [("name", grant.user.as_str()), target, ("token", grant.token.as_deref().unwrap_or_default())];
    let may_change = |user: &UserInfo| user.role < UserRole::Admin || (session.login.acts_as_owner && !user.owner);
    let is_changeable = user.is_some_and(may_change);
    [
        html! { (grant.user) @if let Some(token) = &grant.token { " " span.muted { (t("API token")) " " (token) } } },
        shown,
        html! { (role) @if console { " + " (t("Console")) } },
        expiry(grant.expires, grant.expired),
        html! { @if is_changeable {
            (button(session, "user-change-grant", &values)) (button(session, "user-revoke", &values))
        } },
    ]
}
