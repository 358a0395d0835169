//! The frame around every page.

use axum::Extension;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use maud::{DOCTYPE, Markup, html};
use model::user::UserRole;

use crate::client::Error;
use crate::i18n::{language, t};
use crate::session::Session;
use crate::widgets::{Icon, icon};
use crate::{HOME, assets};

/// The sections of a user who sees only granted instances.
const GRANTED_SECTIONS: [&str; 4] = ["/ui/instances", "/ui/projects", "/ui/jobs", "/ui/account"];

/// The content of a page. As a response, it is put into the layout by [`crate::session::require`].
#[derive(Clone)]
pub struct Page {
    pub status: StatusCode,
    pub title: String,
    pub body: Markup,
    /// Seconds after which the script fetches the page again, if no event has come before.
    pub refresh_s: Option<u32>,
    pub is_console: bool,
}

impl Page {
    pub fn new(title: impl Into<String>, body: Markup) -> Self {
        Self { status: StatusCode::OK, title: title.into(), body, refresh_s: None, is_console: false }
    }

    pub fn live(self, refresh_s: u32) -> Self {
        Self { refresh_s: Some(refresh_s), ..self }
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        Extension(self).into_response()
    }
}

impl From<Error> for Page {
    fn from(Error { status, text, .. }: Error) -> Self {
        let title = match status {
            StatusCode::NOT_FOUND => t("Not found"),
            StatusCode::FORBIDDEN => t("Not allowed"),
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => t("Waiting for a master"),
            _ => t("This page cannot be shown"),
        };
        let body = html! { .card.narrow { h1 { (title) } p { (text) } a.button href=(HOME) { (t("Overview")) } } };
        Self { status, refresh_s: status.is_server_error().then_some(2), ..Self::new(title, body) }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        Page::from(self).into_response()
    }
}

pub fn without_session(page: Page) -> Response {
    document(
        &page,
        "Cardume",
        html! { body.plain { main data-refresh=[page.refresh_s] { (brand("Cardume")) (page.body) } } },
    )
}

pub fn with_session(session: &Session, path: &str, master_url: Option<&str>, page: Page) -> Response {
    let cluster = session.login.status.cluster.as_deref().unwrap_or("Cardume");
    let link = |href: &str, symbol, label: &str| {
        if !session.sees_cluster() && !GRANTED_SECTIONS.contains(&href) {
            return Markup::default();
        }
        let is_current = if href == HOME { path == HOME } else { path.starts_with(href) };
        html! { a href=(href) aria-current=[is_current.then_some("page")] { (icon(symbol)) span { (label) } } }
    };
    // A member who has no instance yet gets to the projects by the home page.
    let has_projects = session.login.role >= UserRole::Admin
        || session.login.instances.iter().any(|rights| rights.as_member)
        || path.starts_with("/ui/projects") && page.status.is_success();
    let body = html! {
        body.failed[page.status.is_server_error()] data-master-url=[master_url] {
            a.skip href="#content" { (t("Skip to the content")) }
            header.sidebar {
                (brand(cluster))
                nav aria-label=(t("Sections")) {
                    (link(HOME, Icon::Overview, t("Overview")))
                    (link("/ui/instances", Icon::Instance, t("Instances")))
                    @if has_projects { (link("/ui/projects", Icon::Users, t("Projects"))) }
                    (link("/ui/nodes", Icon::Node, t("Nodes")))
                    (link("/ui/placement", Icon::Sync, t("Placement")))
                    (link("/ui/jobs", Icon::Job, t("Jobs")))
                    (link("/ui/storage", Icon::Disk, t("Storage")))
                    (link("/ui/backups", Icon::Archive, t("Backups")))
                    (link("/ui/standby", Icon::Pause, t("Standby")))
                    (link("/ui/images", Icon::Image, t("Images")))
                    (link("/ui/networks", Icon::Network, t("Networks")))
                    (link("/ui/firewall", Icon::Shield, t("Firewall")))
                    (link("/ui/alerts", Icon::Alert, t("Alerts")))
                    (link("/ui/users", Icon::Users, t("Users")))
                    @if session.login.role >= UserRole::Admin { (link("/ui/audit", Icon::Witness, t("Audit trail"))) }
                    (link("/ui/cluster", Icon::Settings, t("Cluster")))
                }
                form.account method="post" action="/ui/sign-out" {
                    (session.csrf_field())
                    (link("/ui/account", Icon::User, &session.login.user))
                    button.quiet { (t("Sign out")) }
                }
            }
            #done { (t("Done")) }
            #offline role="status" hidden {
                (t("No answer from the cluster. This page may be out of date; reconnecting…"))
            }
            main #content tabindex="-1" data-refresh=[page.refresh_s] data-events { (page.body) }
        }
    };
    document(&page, cluster, body)
}

fn brand(name: &str) -> Markup {
    html! { a.brand href=(HOME) { img src=(assets::url("icon.svg")) alt="" width="30" height="30"; span { (name) } } }
}

fn document(page: &Page, site: &str, body: Markup) -> Response {
    let markup = html! {
        (DOCTYPE)
        html lang=(language()) {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (page.title) " · " (site) }
                link rel="icon" href=(assets::url("icon.svg"));
                link rel="stylesheet" href=(assets::url("app.css"));
                link rel="stylesheet" href=(assets::url("picture.css"));
                script type="module" src=(assets::url("app.js")) {}
                @if page.is_console {
                    link rel="stylesheet" href="/ui/libraries/xterm/xterm.css";
                    script type="module" src=(assets::url("console.js")) {}
                }
            }
            (body)
        }
    };
    (page.status, Html(markup.into_string())).into_response()
}
