//! Signing in and out.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::header::SET_COOKIE;
use axum::http::{Extensions, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use model::ErrorReason;
use model::directory::DirectoryKind;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::{Client, Error, optional};
use crate::i18n::{t, tf};
use crate::layout::{self, Page};
use crate::session::Session;
use crate::values::{Values, encode};
use crate::{Site, security, widgets};

/// The reply of `GET /2/session/readiness`.
#[derive(Deserialize)]
pub(super) struct Readiness {
    has_users: bool,
    #[serde(default)]
    pub directories: BTreeMap<String, DirectoryKind>,
}

impl Readiness {
    /// Without a master, the form is shown, and its answer says what is wrong.
    pub async fn of(api: &Client) -> Self {
        optional(api.get("/2/session/readiness"))
            .await
            .unwrap_or(Self { has_users: true, directories: BTreeMap::new() })
    }
}

/// The reply that opens a session.
#[derive(Deserialize)]
pub(super) struct Opened {
    token: String,
    expires_in: u64,
}

impl Opened {
    /// Returns the redirect that sets the session's cookie.
    pub fn redirect(&self, next: &str) -> Response {
        let cookie = security::cookie(&self.token, self.expires_in);
        ([(SET_COOKIE, cookie)], Redirect::to(security::own_page(next))).into_response()
    }
}

pub async fn show(State(site): State<Arc<Site>>, extensions: Extensions, values: Values) -> Response {
    let api = Client::new(&site.api, &extensions, None);
    let Readiness { has_users, directories } = Readiness::of(&api).await;
    if has_users || !directories.is_empty() {
        return layout::without_session(form(&values, None, None, &directories));
    }
    let body = html! { .card.narrow {
        h1 { (t("Create the first user")) }
        p { (t("Nobody can sign in yet. Run this as root on any server, and choose a password:")) }
        (widgets::command("cardume user add --owner alice"))
        p.hint { (t("This page continues by itself.")) }
    } };
    layout::without_session(Page::new(t("Create the first user"), body).live(2))
}

pub async fn submit(State(site): State<Arc<Site>>, extensions: Extensions, values: Values) -> Response {
    let api = Client::new(&site.api, &extensions, None);
    match open(&api, values.get("user").trim(), &values, false).await {
        Ok(response) => response,
        Err(error) => refusal(&api, &values, error).await,
    }
}

/// Returns the sign-in form with an error.
pub(super) async fn refusal(api: &Client, values: &Values, error: Error) -> Response {
    let directories = Readiness::of(api).await.directories;
    layout::without_session(form(values, None, Some(error), &directories))
}

pub async fn show_again(session: Session, values: Values) -> Result<Page, Error> {
    session.require_owner()?;
    Ok(form(&values, Some(&session), None, &BTreeMap::new()))
}

/// Replaces an owner's session by one that has the owner's rights.
pub async fn submit_again(session: Session, values: Values) -> Result<Response, Error> {
    match open(&session.api, &session.login.user, &values, true).await {
        // The browser forgets the old token, so no later sign-out would end its session.
        Ok(response) => session.api.send::<Value>("DELETE", "/2/session", &Value::Null).await.map(|_| response),
        Err(error) => Ok(form(&values, Some(&session), Some(error), &BTreeMap::new()).into_response()),
    }
}

/// Opens a session, and returns the redirect that sets its cookie.
async fn open(api: &Client, user: &str, values: &Values, as_owner: bool) -> Result<Response, Error> {
    let login =
        json!({ "user": user, "password": values.get("password"), "code": values.get("code"), "owner": as_owner });
    Ok(api.send::<Opened>("POST", "/2/session", &login).await?.redirect(values.get("next")))
}

pub async fn sign_out(session: Session) -> Result<Response, Error> {
    // The cookie stays if the session could not be ended, so that the user learns of it and can try again.
    session.api.send::<Value>("DELETE", "/2/session", &Value::Null).await?;
    Ok(([(SET_COOKIE, security::cookie("", 0))], Redirect::to("/ui/sign-in")).into_response())
}

/// `owner` is the session of an owner who signs in again.
fn form(
    values: &Values,
    owner: Option<&Session>,
    error: Option<Error>,
    directories: &BTreeMap<String, DirectoryKind>,
) -> Page {
    let status = match error.as_ref().map_or(StatusCode::OK, |error| error.status) {
        // Status 401 would have to offer an HTTP authentication scheme.
        StatusCode::UNAUTHORIZED => StatusCode::FORBIDDEN,
        status => status,
    };
    let reason = error.as_ref().and_then(|error| error.cause.reason);
    let is_about_code = matches!(reason, Some(ErrorReason::CodeRequired | ErrorReason::WrongCode));
    let message = error.map(|error| match reason {
        Some(ErrorReason::WrongPassword) => t("The user name or password is wrong.").to_owned(),
        _ => error.text,
    });
    let (title, path, user) = match owner {
        Some(session) => (t("Sign in again"), "/ui/owner", session.login.user.as_str()),
        None => (t("Sign in"), "/ui/sign-in", values.get("user")),
    };
    let next = security::own_page(values.get("next"));
    let of_kind =
        |is_ldap| directories.iter().filter(move |(_, kind)| kind.is_searchable() == is_ldap).map(|(name, _)| name);
    let body = html! { form.card.narrow method="post" action=(path) {
        h1 { (title) }
        @if let Some(session) = owner {
            p.effect { (t("The next step needs the owner's rights, which equal root's. They last for 15 minutes.")) }
            (session.csrf_field())
        }
        @if let Some(message) = message { p.notice.bad role="alert" { (message) } }
        input type="hidden" name="next" value=(next);
        @for name in of_kind(false) {
            p { a.button href={ "/ui/sign-in/" (name) "?next=" (encode(next)) } { (tf("Sign in with {}", &[name])) } }
        }
        .fields {
            .field {
                label for="user" { (t("User")) }
                input #user name="user" value=(user) required autocomplete="username" autocapitalize="none"
                    autofocus[user.is_empty()] readonly[owner.is_some()];
                @for name in of_kind(true) {
                    p.hint { (tf("For your account at {}, add @{} to your name.", &[name, name])) }
                }
            }
            .field {
                label for="password" { (t("Password")) }
                input #password name="password" type="password" required autocomplete="current-password"
                    autofocus[!user.is_empty()];
            }
            .field {
                label for="code" { (t("One-time code")) }
                input #code name="code" inputmode="numeric" autocomplete="one-time-code" required[is_about_code]
                    placeholder=(t("If you have turned it on"));
            }
        }
        .buttons { button.primary { (t("Sign in")) } }
    } };
    Page { status, ..Page::new(title, body) }
}
