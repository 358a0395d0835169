//! Signing in and out.

use std::sync::Arc;

use axum::extract::State;
use axum::http::header::SET_COOKIE;
use axum::http::{Extensions, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use model::ErrorReason;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::{Client, Error, optional};
use crate::i18n::t;
use crate::layout::{self, Page};
use crate::session::Session;
use crate::values::Values;
use crate::{Site, security, widgets};

pub async fn show(State(site): State<Arc<Site>>, extensions: Extensions, values: Values) -> Response {
    let api = Client::new(&site.api, &extensions, None);
    if optional(api.get::<Value>("/2/session/readiness")).await.is_none_or(|reply| reply["has_users"] == true) {
        return layout::without_session(form(&values, None));
    }
    let body = html! { .card.narrow {
        h1 { (t("Create the first user")) }
        p { (t("Nobody can sign in yet. Run this as root on any server, and choose a password:")) }
        (widgets::command("cardume user add alice --role admin"))
        p.hint { (t("This page continues by itself.")) }
    } };
    layout::without_session(Page::new(t("Create the first user"), body).live(2))
}

pub async fn submit(State(site): State<Arc<Site>>, extensions: Extensions, values: Values) -> Response {
    #[derive(Deserialize)]
    struct Opened {
        token: String,
        expires_in: u64,
    }
    let login =
        json!({ "user": values.get("user").trim(), "password": values.get("password"), "code": values.get("code") });
    match Client::new(&site.api, &extensions, None).send("POST", "/2/session", &login).await {
        Ok(Opened { token, expires_in }) => {
            let next = Redirect::to(security::own_page(values.get("next")));
            ([(SET_COOKIE, security::cookie(&token, expires_in))], next).into_response()
        }
        Err(error) => {
            // Status 401 would have to offer an HTTP authentication scheme.
            let status = if error.status == StatusCode::UNAUTHORIZED { StatusCode::FORBIDDEN } else { error.status };
            layout::without_session(Page { status, ..form(&values, Some(error)) })
        }
    }
}

pub async fn sign_out(session: Session) -> Result<Response, Error> {
    // The cookie stays if the session could not be ended, so that the user learns of it and can try again.
    session.api.send::<Value>("DELETE", "/2/session", &Value::Null).await?;
    Ok(([(SET_COOKIE, security::cookie("", 0))], Redirect::to("/ui/sign-in")).into_response())
}

fn form(values: &Values, error: Option<Error>) -> Page {
    let reason = error.as_ref().and_then(|error| error.cause.reason);
    let is_about_code = matches!(reason, Some(ErrorReason::CodeRequired | ErrorReason::WrongCode));
    let message = error.map(|error| match reason {
        Some(ErrorReason::WrongPassword) => t("The user name or password is wrong.").to_owned(),
        Some(ErrorReason::CodeRequired) => t("Also enter the code from your authenticator app.").into(),
        // For a used code, the API's text says what to do.
        Some(ErrorReason::WrongCode) if error.status != StatusCode::CONFLICT => t("The code is wrong.").into(),
        Some(ErrorReason::TooManyCodes) => t("Too many wrong codes. Try again in an hour.").into(),
        Some(ErrorReason::TooManyLogins) => t("Too many wrong attempts. Try again in a minute.").into(),
        _ => error.text,
    });
    let user = values.get("user");
    let body = html! { form.card.narrow method="post" action="/ui/sign-in" {
        h1 { (t("Sign in")) }
        @if let Some(message) = message { p.notice.bad role="alert" { (message) } }
        input type="hidden" name="next" value=(security::own_page(values.get("next")));
        .fields {
            .field {
                label for="user" { (t("User")) }
                input #user name="user" value=(user) required autocomplete="username" autocapitalize="none"
                    autofocus[user.is_empty()];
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
    Page::new(t("Sign in"), body)
}
