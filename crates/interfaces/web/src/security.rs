//! The cookie, the defences against forged requests, and the headers that confine a page.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, COOKIE, HOST, ORIGIN, SET_COOKIE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use data_encoding::HEXLOWER;
use model::limits::{Exceeded, READ_REQUEST_SIZE};
use ring::hmac;
use subtle::ConstantTimeEq;

use crate::HOME;
use crate::values::Values;

/// With this prefix, browsers accept the cookie only over HTTPS and only for the host that set it.
const COOKIE_NAME: &str = "__Host-cardume";
/// Carries a session's CSRF token over to the session that replaces it; see [`form_token`].
const FORMS_COOKIE_NAME: &str = "__Host-cardume-forms";
/// Carries a sign-in while the browser is at an OpenID Connect provider.
const ATTEMPT_COOKIE_NAME: &str = "__Host-cardume-sign-in";
/// The time allowed for receiving a form.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// What a page needs beyond the default policy. It is an extension of its response.
#[derive(Clone, Debug, Default)]
pub struct Allowances {
    /// The URL under which the page looks for the master when its own node is gone.
    pub master_url: Option<String>,
    /// xterm.js creates style sheets, and noVNC decodes images from `data:` URLs.
    pub is_console: bool,
}

/// Refuses changes that another site has sent, reads a posted form, and adds the security headers.
pub async fn protect(request: Request, next: Next) -> Response {
    let mut response = match admit(request).await {
        Ok(request) => next.run(request).await,
        Err(refusal) => refusal.into_response(),
    };
    let policy = policy(&response.extensions_mut().remove().unwrap_or_default());
    let headers = response.headers_mut();
    let policy = HeaderValue::from_str(&policy).unwrap_or(HeaderValue::from_static("default-src 'none'"));
    headers.insert(CONTENT_SECURITY_POLICY, policy);
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    for (name, value) in [
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "same-origin"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn admit(request: Request) -> Result<Request, (StatusCode, String)> {
    if !is_own_origin(request.headers()) && ![Method::GET, Method::HEAD].contains(request.method()) {
        return Err((StatusCode::FORBIDDEN, "The request did not come from this site. Nothing was done".into()));
    }
    if request.method() != Method::POST {
        return Ok(request);
    }
    let (mut parts, body) = request.into_parts();
    let Ok(Ok(form)) = tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, READ_REQUEST_SIZE.value)).await else {
        return Err((
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("The form is incomplete, or {}", Exceeded(READ_REQUEST_SIZE)),
        ));
    };
    parts.extensions.insert(Values::parse(&form));
    Ok(Request::from_parts(parts, Body::empty()))
}

/// Browsers name the origin of every request that is no GET.
fn is_own_origin(headers: &HeaderMap) -> bool {
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
    header(HOST).is_some_and(|host| header(ORIGIN) == Some(&format!("https://{host}")))
}

fn policy(Allowances { master_url, is_console }: &Allowances) -> String {
    let (styles, images) = if *is_console { (" 'unsafe-inline'", " data:") } else { ("", "") };
    let master = master_url.as_ref().map(|url| format!(" {url}/version")).unwrap_or_default();
    format!(
        "default-src 'none'; script-src 'self'; style-src 'self'{styles}; img-src 'self'{images}; \
         connect-src 'self'{master}; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    )
}

/// Returns the session's token from the request's cookies.
pub fn token(headers: &HeaderMap) -> Option<&str> {
    cookies(headers, COOKIE, COOKIE_NAME).find(|token| token.starts_with(protocol::users::SESSION_PREFIX))
}

fn cookies<'a>(headers: &'a HeaderMap, header: HeaderName, name: &'static str) -> impl Iterator<Item = &'a str> {
    let all = headers.get_all(header).into_iter().filter_map(|value| value.to_str().ok());
    all.flat_map(|all| all.split(';')).filter_map(move |cookie| cookie.trim().strip_prefix(name)?.strip_prefix('='))
}

/// Returns the `Set-Cookie` value for a session. A lifetime of 0 deletes the cookie.
pub fn cookie(token: &str, lifetime_s: u64) -> String {
    format!("{COOKIE_NAME}={token}; Path=/; Max-Age={lifetime_s}; Secure; HttpOnly; SameSite=Lax")
}

/// Like [`cookie`], for a sign-in at a provider. `attempt` is a query string.
pub fn attempt_cookie(attempt: &str, lifetime_s: u64) -> String {
    format!("{ATTEMPT_COOKIE_NAME}={attempt}; Path=/; Max-Age={lifetime_s}; Secure; HttpOnly; SameSite=Lax")
}

/// Returns the values of the request's [`attempt_cookie`].
pub fn attempt(headers: &HeaderMap) -> Values {
    Values::parse(cookies(headers, COOKIE, ATTEMPT_COOKIE_NAME).next().unwrap_or_default().as_bytes())
}

/// Returns the value that a session's forms must send back. A session in which an owner has signed in again has that
/// of the session before, so that the forms in other tabs stay valid.
pub fn form_token(headers: &HeaderMap, session: &str) -> String {
    let own = csrf_token(session);
    let is_for_session = |(owner, _): &(&str, &str)| bool::from(owner.as_bytes().ct_eq(own.as_bytes()));
    let inherited =
        cookies(headers, COOKIE, FORMS_COOKIE_NAME).filter_map(|it| it.split_once('.')).find(is_for_session);
    inherited.map_or_else(|| own.clone(), |(_, token)| token.into())
}

/// If a response replaces the browser's session, lets the new one inherit this [`form_token`].
pub fn pass_on(form_token: &str, response: &mut Response) {
    let session = cookies(response.headers(), SET_COOKIE, COOKIE_NAME).find(|token| !token.is_empty()).map(csrf_token);
    let cookie =
        session.map(|own| format!("{FORMS_COOKIE_NAME}={own}.{form_token}; Path=/; Secure; HttpOnly; SameSite=Lax"));
    if let Some(Ok(cookie)) = cookie.map(HeaderValue::try_from) {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
}

/// It is the same on every node, and hides the session's token.
fn csrf_token(session: &str) -> String {
    HEXLOWER.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, session.as_bytes()), b"csrf").as_ref())
}

/// Whether a request that changes something has the session's CSRF token, in its form or in a header.
pub fn has_csrf_token(request: &Request, expected: &str) -> bool {
    let in_form = request.extensions().get::<Values>().map(|form| form.get("csrf").as_bytes());
    let given = in_form.or_else(|| request.headers().get("x-csrf-token").map(HeaderValue::as_bytes));
    given.is_some_and(|given| given.ct_eq(expected.as_bytes()).into())
}

/// Returns `path` if it is one of our pages, so that no link can lead a user elsewhere after signing in.
pub fn own_page(path: &str) -> &str {
    if path.starts_with(HOME) && path.bytes().all(|byte| byte.is_ascii_graphic()) { path } else { HOME }
}
