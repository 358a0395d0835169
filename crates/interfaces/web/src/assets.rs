//! Style sheets and scripts: our own, which are in the binary, and the console libraries, which are files.

use std::sync::{Arc, LazyLock};

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};

use crate::Site;

const OWN: [(&str, &str); 7] = [
    ("app.css", include_str!("../assets/app.css")),
    ("picture.css", include_str!("../assets/picture.css")),
    ("app.js", include_str!("../assets/app.js")),
    ("console.js", include_str!("../assets/console.js")),
    ("paste.js", include_str!("../assets/paste.js")),
    ("keyboards.js", include_str!("../assets/keyboards.js")),
    ("icon.svg", include_str!("../assets/icon.svg")),
];

/// Returns the URL of one of our files. It changes with their content, so that browsers can cache them.
pub fn url(name: &str) -> String {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let mut digest = Context::new(&SHA256);
        OWN.iter().for_each(|(_, content)| digest.update(content.as_bytes()));
        HEXLOWER.encode(&digest.finish().as_ref()[..6])
    });
    format!("/ui/assets/{name}?v={}", *VERSION)
}

pub async fn own(Path(name): Path<String>) -> Result<Response, StatusCode> {
    let (_, content) = OWN.iter().find(|(known, _)| *known == name).ok_or(StatusCode::NOT_FOUND)?;
    Ok(([(CONTENT_TYPE, content_type(&name)?), (CACHE_CONTROL, "max-age=86400")], *content).into_response())
}

pub async fn library(State(site): State<Arc<Site>>, Path(path): Path<String>) -> Result<Response, StatusCode> {
    if path.split('/').any(|part| part.is_empty() || part.starts_with('.')) {
        return Err(StatusCode::NOT_FOUND);
    }
    let kind = content_type(&path)?;
    let content = tokio::fs::read(site.libraries.join(path)).await.map_err(|_| StatusCode::NOT_FOUND)?;
    Ok(([(CONTENT_TYPE, kind), (CACHE_CONTROL, "max-age=3600")], content).into_response())
}

fn content_type(name: &str) -> Result<&'static str, StatusCode> {
    match name.rsplit('.').next() {
        Some("css") => Ok("text/css; charset=utf-8"),
        Some("js" | "mjs") => Ok("text/javascript; charset=utf-8"),
        Some("svg") => Ok("image/svg+xml"),
        _ => Err(StatusCode::NOT_FOUND),
    }
}
