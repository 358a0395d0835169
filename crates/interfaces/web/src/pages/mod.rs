//! The pages, and the requests that their scripts make.

pub mod account;
mod alerts;
mod allowed_paths;
mod audit;
mod backup_files;
mod backup_history;
mod backups;
mod boot_tests;
mod certificate;
mod checklist;
mod cluster;
mod config;
mod console;
mod directories;
mod drives;
mod firewall;
mod graph;
mod groups;
mod hardware;
mod images;
mod imports;
mod instance;
mod instances;
pub mod jobs;
mod joining;
mod networks;
mod nodes;
mod overview;
mod pending;
mod picture;
mod placement;
pub mod projects;
pub mod providers;
pub mod sign_in;
mod snapshots;
mod standby;
mod storage;
mod targets;
#[cfg(test)]
mod testing;
mod timeline;
mod upgrade;
mod usage;
mod user_groups;
mod users;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post, put};

use crate::client::Error;
use crate::i18n::t;
use crate::session::Session;
use crate::{HOME, Site};

/// Returns the routes that need a session.
pub fn routes() -> Router<Arc<Site>> {
    Router::new()
        .route(HOME, get(home))
        .route("/ui/events", get(events))
        .route("/ui/instances", get(instances::list))
        .route("/ui/instances/{name}", get(instance::show))
        .route("/ui/instances/{name}/{console}", get(console::show))
        .route("/ui/instances/{name}/{console}/socket", get(console::socket))
        .route("/ui/nodes", get(nodes::list))
        .route("/ui/nodes/{name}", get(nodes::show))
        .route("/ui/placement", get(placement::show))
        .route("/ui/projects", get(projects::list))
        .route("/ui/projects/{name}", get(projects::show))
        .route("/ui/jobs", get(jobs::list))
        .route("/ui/jobs/{id}", get(jobs::show))
        .route("/ui/backups", get(backups::list))
        .route("/ui/backups/{target}", get(backup_history::show))
        .route("/ui/backups/{target}/files", get(backup_files::list))
        .route("/ui/backups/{target}/download", get(backup_files::download))
        .route("/ui/boot-tests/{name}", get(boot_tests::picture))
        .route("/ui/standby", get(standby::list))
        .route("/ui/storage", get(storage::show))
        .route("/ui/drives", get(drives::list))
        .route("/ui/cluster", get(cluster::show))
        .route("/ui/cluster/certificate", get(certificate::show))
        .route("/ui/cluster/config", get(config::show).post(config::submit))
        .route("/ui/cluster/config/export", get(config::download))
        .route("/ui/images", get(images::list))
        .route("/ui/images/{name}", put(images::upload))
        .route("/ui/imports", get(imports::show).put(imports::upload))
        .route("/ui/imports/hosts", get(imports::hosts))
        .route("/ui/networks", get(networks::list))
        .route("/ui/firewall", get(firewall::list))
        .route("/ui/alerts", get(alerts::list))
        .route("/ui/allowed-paths", get(allowed_paths::list))
        .route("/ui/backups/{target}/settings", get(targets::show))
        .route("/ui/backups-sftp", get(targets::choose_server))
        .route("/ui/backups-disks", get(targets::choose_disk))
        .route("/ui/updates", get(upgrade::show))
        .route("/ui/owner", get(sign_in::show_again).post(sign_in::submit_again))
        .route("/ui/users", get(users::list))
        .route("/ui/users/groups", get(user_groups::list))
        .route("/ui/users/directories", get(directories::list).post(directories::test))
        .route("/ui/audit", get(audit::show))
        .route("/ui/account", get(account::show).post(account::set_totp))
        .route("/ui/sign-out", post(sign_in::sign_out))
        .fallback(async || Error::new(StatusCode::NOT_FOUND, t("There is no such page.")))
}

async fn home(session: Session) -> Response {
    if session.sees_cluster() {
        overview::show(session).await.into_response()
    } else if projects::all(&session.api).await.is_ok() {
        Redirect::to("/ui/projects").into_response()
    } else {
        Redirect::to("/ui/instances").into_response()
    }
}

async fn events(session: Session, request: Request) -> Result<Response, Error> {
    session.api.forward("/2/events/stream", request).await
}
