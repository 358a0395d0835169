//! The web interface: pages that are rendered on the server, under `/ui/` of the remote API's port.
//!
//! This crate is a client of the remote API, whose router it calls in the same process with the browser's session as
//! the bearer token. It has no other access to the cluster, so roles, limits and the audit log apply as to any client.
//!
//! | module | purpose |
//! |---|---|
//! | `security`, `session` | response headers, the cookie, forged requests; the signed-in user |
//! | `client` | calls to the API |
//! | `pages`, `layout`, `widgets` | what is shown. `assets/app.js` fetches a live page again and patches the document |
//! | `actions`, `forms` | the table of everything that a user can do; the forms that are generated from it |
//! | `i18n` | translations |

mod actions;
mod assets;
mod client;
mod forms;
mod i18n;
mod layout;
mod pages;
mod security;
mod session;
mod values;
mod widgets;

use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::header::{ACCEPT, AUTHORIZATION, USER_AGENT};
use axum::http::{HeaderMap, Method};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

/// The path of the overview, below which all pages are.
const HOME: &str = "/ui/";

/// What all requests share.
struct Site {
    api: Router,
    /// The directory with xterm.js and noVNC, which may be missing.
    libraries: PathBuf,
}

/// Adds the pages to the router of the remote API. `libraries` is the directory with xterm.js and noVNC.
pub fn router(api: Router, libraries: PathBuf) -> Router {
    let site = Arc::new(Site { api: api.clone(), libraries });
    let pages = pages::routes()
        .route("/ui/do/{action}", get(forms::show).post(forms::submit))
        .layer(from_fn_with_state(Arc::clone(&site), session::require))
        .route("/ui/sign-in", get(pages::sign_in::show).post(pages::sign_in::submit))
        .route("/ui/sign-in/{directory}", get(pages::providers::leave))
        .route("/ui/sign-in/{directory}/return", get(pages::providers::arrive))
        .route("/ui/assets/{name}", get(assets::own))
        .route("/ui/libraries/{*path}", get(assets::library))
        .layer(from_fn(i18n::negotiate))
        .layer(from_fn(security::protect))
        .with_state(site);
    Router::new().fallback(move |request: Request| dispatch(api, pages, request))
}

async fn dispatch(api: Router, pages: Router, request: Request) -> Response {
    match request.uri().path() {
        path if path.starts_with(HOME) => rpc::pool::REQUESTS.run(client::call_router(pages, request)).await,
        "/ui" => Redirect::to(HOME).into_response(),
        "/" if request.method() == Method::GET && is_browser(request.headers()) => Redirect::to(HOME).into_response(),
        _ => client::call_router(api, request).await,
    }
}

/// Tells a browser from a client of the API. Java's HTTP client also prefers HTML by default.
fn is_browser(headers: &HeaderMap) -> bool {
    let begins =
        |name, start: &str| headers.get(name).is_some_and(|value| value.as_bytes().starts_with(start.as_bytes()));
    begins(ACCEPT, "text/html") && !begins(USER_AGENT, "Java") && !headers.contains_key(AUTHORIZATION)
}
