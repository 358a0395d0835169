//! The user's own account, where TOTP is turned on and off.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use data_encoding::BASE32_NOPAD;
use maud::{Markup, html};
use model::ErrorReason;
use model::user::UserRole;
use qrcodegen::{QrCode, QrCodeEcc};
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::{Value, json};

use super::sign_in::Readiness;
use super::users::Users;
use crate::client::Error;
use crate::forms::definition::{Field, Kind, field};
use crate::forms::render::input;
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::session::Session;
use crate::values::{Values, encode};
use crate::widgets::{Tone, badge};

pub const FIELDS: &[Field] =
    &[field("code", "One-time code", Kind::Number), field("password", "Password", Kind::Secret)];

pub async fn show(session: Session) -> Result<Page, Error> {
    let mut key = [0; 20];
    let filled = SystemRandom::new().fill(&mut key);
    filled.map_err(|_| Error::new(StatusCode::INTERNAL_SERVER_ERROR, "The system supplies no random numbers"))?;
    page(&session, &BASE32_NOPAD.encode(&key), None).await
}

pub async fn set_totp(session: Session, values: Values) -> Result<Response, Error> {
    let secret = values.get("secret");
    let new = Some(secret).filter(|secret| !secret.is_empty());
    let change = json!({ "password": values.get("password"), "secret": new, "code": values.get("code") });
    Ok(match session.api.send::<Value>("PUT", "/2/session/totp", &change).await {
        Ok(_) => Redirect::to("/ui/account#done").into_response(),
        Err(error) => Page { status: error.status, ..page(&session, secret, Some(&error)).await? }.into_response(),
    })
}

fn role_label(is_owner: bool, role: UserRole) -> Option<String> {
    if is_owner { Some("owner".to_owned()) } else { (role != UserRole::None).then(|| role.to_string()) }
}

/// `secret` is the key to offer, if TOTP is off.
async fn page(session: &Session, secret: &str, error: Option<&Error>) -> Result<Page, Error> {
    let (login, all) = (&session.login, session.api.get::<Users>("/2/users").await?);
    let directory = all.users.iter().find(|user| user.name == login.user).and_then(|user| user.directory.as_ref());
    if let Some(name) = directory
        && Readiness::of(&session.api).await.directories.get(name).is_some_and(|kind| !kind.is_searchable())
    {
        let body = html! { .card.narrow {
            h1 { (login.user) }
            p { (tf("Your password and your second factor are managed by {}.", &[name])) }
        } };
        return Ok(Page::new(&login.user, body));
    }
    let is_on = all.users.iter().any(|user| user.name == login.user && user.totp);
    let issuer = encode(login.status.cluster.as_deref().unwrap_or("Cardume"));
    let reason = error.and_then(|error| error.cause.reason);
    let wrong = if reason == Some(ErrorReason::WrongPassword) { "password" } else { "code" };
    let error = error.map(|error| error.text.as_str());
    let body = html! { form.card.narrow method="post" action="/ui/account" {
        h1 { (login.user) @if let Some(label) = role_label(login.owner, login.role) { span.subject { (label) } } }
        @if directory.is_none() {
            .heading { h2 { (t("Password")) } (crate::forms::button(session, "password-change", &[])) }
        }
        .heading {
            h2 { (t("Two-factor authentication")) }
                (badge(if is_on { (Tone::Good, t("On")) } else { (Tone::Off, t("Off")) }))
        }
        (session.csrf_field())
        @if is_on {
            p { (t("Signing in needs a code from your authenticator app. Programs need an API token.")) }
        } @else {
            p {
                (t("Scan this with an authenticator app, and enter the code that it shows. Your password alone then no longer works, not even for the API."))
            }
            (qr_code(&format!("otpauth://totp/{issuer}:{}?secret={}&issuer={issuer}", encode(&login.user),
                encode(secret))))
            p.key { code { (secret) } }
            input type="hidden" name="secret" value=(secret);
        }
        .fields { @for field in FIELDS { (input(field, "", &Vec::new(), error.filter(|_| field.name == wrong))) } }
        .buttons { button.primary { (if is_on { t("Turn off") } else { t("Turn on") }) } }
    } };
    Ok(Page::new(&login.user, body))
}

fn qr_code(text: &str) -> Markup {
    let Ok(code) = QrCode::encode_text(text, QrCodeEcc::Medium) else { return Markup::default() };
    let modules = (0..code.size()).flat_map(|y| (0..code.size()).map(move |x| (x, y)));
    let path: String =
        modules.filter(|(x, y)| code.get_module(*x, *y)).map(|(x, y)| format!("M{x} {y}h1v1h-1z")).collect();
    // Scanners need a margin of four modules.
    html! {
        svg.qr viewBox=(format!("-4 -4 {0} {0}", code.size() + 8)) role="img" aria-label=(t("QR code")) {
            path d=(path) {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_without_a_role_has_no_label() {
        assert_eq!(role_label(false, UserRole::None), None);
        assert_eq!(role_label(false, UserRole::Read).as_deref(), Some("read"));
        assert_eq!(role_label(true, UserRole::Admin).as_deref(), Some("owner"));
    }
}
