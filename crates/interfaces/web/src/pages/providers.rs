//! Signing in at an OpenID Connect provider. A cookie carries the attempt, so it survives a change of master.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::header::{HOST, SET_COOKIE};
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use serde::Deserialize;
use serde_json::json;
use subtle::ConstantTimeEq;

use super::sign_in::{self, Opened};
use crate::client::{Client, Error};
use crate::i18n::{t, tf};
use crate::values::{Values, encode};
use crate::{Site, security};

/// How long a user may take at the provider, in seconds.
const ATTEMPT_TTL_S: u64 = 900;
/// A browser drops a cookie of more than 4 KiB.
const MAX_NEXT_BYTES: usize = 1000;

/// Each provider has its own, so that one can't have the browser hand it another's code.
fn redirect_uri(headers: &HeaderMap, directory: &str) -> String {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    format!("https://{host}/ui/sign-in/{}/return", encode(directory))
}

/// This is a link and not a form, because the pages' policy lets no form lead to another site.
pub async fn leave(
    State(site): State<Arc<Site>>,
    Path(directory): Path<String>,
    extensions: Extensions,
    headers: HeaderMap,
    values: Values,
) -> Response {
    #[derive(Deserialize)]
    struct Departure {
        url: String,
        state: String,
        code_verifier: String,
    }
    let api = Client::new(&site.api, &extensions, None);
    let path = format!("/2/session/providers/{}", encode(&directory));
    match api.send::<Departure>("POST", &path, &json!({ "redirect_uri": redirect_uri(&headers, &directory) })).await {
        Ok(Departure { url, state, code_verifier }) => {
            let next = Some(values.get("next")).filter(|next| next.len() <= MAX_NEXT_BYTES).unwrap_or_default();
            let attempt = format!(
                "directory={}&state={state}&verifier={code_verifier}&next={}",
                encode(&directory),
                encode(next)
            );
            ([(SET_COOKIE, security::attempt_cookie(&attempt, ATTEMPT_TTL_S))], Redirect::to(&url)).into_response()
        }
        Err(error) => sign_in::refusal(&api, &values, error).await,
    }
}

pub async fn arrive(
    State(site): State<Arc<Site>>,
    Path(directory): Path<String>,
    extensions: Extensions,
    headers: HeaderMap,
    answer: Values,
) -> Response {
    let (api, attempt) = (Client::new(&site.api, &extensions, None), security::attempt(&headers));
    if !is_answer_to(&attempt, &directory, &answer) {
        let text = t("This sign-in took too long, or did not begin in this browser. Try again.");
        return sign_in::refusal(&api, &attempt, Error::new(StatusCode::FORBIDDEN, text)).await;
    }
    let opened = if answer.get("code").is_empty() {
        let why = format!("{:.100}", answer.get("error"));
        Err(Error::new(StatusCode::FORBIDDEN, tf("The provider has not signed you in ({}).", &[&why])))
    } else {
        let (path, uri) =
            (format!("/2/session/providers/{}/code", encode(&directory)), redirect_uri(&headers, &directory));
        let body = json!({ "redirect_uri": uri, "code_verifier": attempt.get("verifier"), "code": answer.get("code") });
        api.send::<Opened>("POST", &path, &body).await
    };
    let mut response = match opened {
        Ok(opened) => opened.redirect(attempt.get("next")),
        Err(error) => sign_in::refusal(&api, &attempt, error).await,
    };
    if let Ok(cookie) = HeaderValue::try_from(security::attempt_cookie("", 0)) {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    response
}

/// Without this check, a link could sign its reader in as the link's author.
fn is_answer_to(attempt: &Values, directory: &str, answer: &Values) -> bool {
    let state = attempt.get("state");
    !state.is_empty()
        && attempt.get("directory") == directory
        && bool::from(state.as_bytes().ct_eq(answer.get("state").as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_answer_to_this_browsers_attempt_counts() {
        let counts = |attempt: &str, directory, answer: &str| {
            is_answer_to(&Values::parse(attempt.as_bytes()), directory, &Values::parse(answer.as_bytes()))
        };
        assert!(counts("directory=sso&state=a", "sso", "state=a&code=1"));
        assert!(!counts("directory=sso&state=a", "sso", "state=b&code=1"));
        assert!(!counts("directory=sso&state=a", "other", "state=a&code=1"));
        assert!(!counts("directory=sso", "sso", "code=1"));
    }
}
