//! Users and API tokens. Only root changes admins and tokens, so the page shows those commands.

use maud::html;
use model::user::UserRole;
use protocol::users::{TokenInfo, UserInfo};
use serde::Deserialize;

use crate::client::Error;
use crate::forms::button;
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::widgets::{Tone, badge, card, command, heading, plain, table, time};

const COMMANDS: &str = "\
cardume user add USER --role admin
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
}

pub async fn list(session: Session) -> Result<Page, Error> {
    let Users { users, tokens } = session.api.get("/2/users").await?;
    let users = users.iter().map(|user| {
        let login = match (user.password, user.totp) {
            (true, true) => (Tone::Good, t("Password and code")),
            (true, false) => (Tone::Off, t("Password")),
            (false, _) => (Tone::Off, t("Tokens only")),
        };
        let name = [("name", user.name.as_str())];
        let actions = html! { @if user.role < UserRole::Admin {
            (button(&session, "user-role", &[name[0], ("role", &user.role.to_string())]))
            (button(&session, "user-password", &name))
            @if user.totp { (button(&session, "user-reset-totp", &name)) }
            (button(&session, "user-remove", &name))
        } };
        [plain(&user.name), html! { (user.role) }, badge(login), html! { (user.sessions) }, time(user.ctime), actions]
    });
    let tokens = tokens.iter().map(|token| {
        let expires = match token.expires {
            _ if token.expired => badge((Tone::Bad, t("Expired"))),
            Some(at) => time(at),
            None => plain(t("Never")),
        };
        [plain(&token.name), plain(&token.user), html! { (token.role) }, expires]
    });
    let body = html! {
        (heading(t("Users"), html! {}, html! {
            a.button href="/ui/account" { (t("Two-factor authentication")) }
            (button(&session, "user-create", &[]))
        }))
        .card { (table([t("Name"), t("Role"), t("Signs in with"), t("Sessions"), t("Created"), ""], users, "")) }
        (card(t("API tokens"), html! {},
            table([t("Name"), t("User"), t("Role"), t("Expires")], tokens, t("There are no tokens."))))
        (card(t("Admins and tokens"), html! {}, html! {
            p { (t("Only root on a server changes admins and tokens, so that a stolen login cannot create another admin.")) }
            (command(COMMANDS))
        }))
    };
    Ok(Page::new(t("Users"), body).live(10))
}
