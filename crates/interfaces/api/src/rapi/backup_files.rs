//! Lists and downloads the files in a backup. The node that gets the request reads them.

use std::io;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use guest_files::{Download, Event, GuestPath, Kind, Report, Retrieval, Text};
use protocol::handle::{Console, to_answer};
use protocol::wire::BackupFiles;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use tokio::io::BufReader;

use super::problem::Problem;
use super::requester::Requester;
use super::table::Parameters;
use crate::routes::LOGGED;
use crate::throttle::{RequestPermit, respond};

/// The reader is not trusted, so it must not fill the daemon's memory with a listing.
const MAX_LISTING_BYTES: u64 = 32 << 20;

type Events = BufReader<Box<dyn Console>>;

#[derive(Serialize, JsonSchema)]
pub(super) struct Listing {
    #[serde(flatten)]
    report: Report,
    /// Whether the entries are the content of the path, rather than the one file that it names.
    is_directory: bool,
    /// What the command line prints as warnings.
    notices: Vec<Text>,
}

/// Answers with a file's data if `extract` is set, and otherwise with a listing.
pub(super) async fn serve(
    requester: &Requester,
    target: String,
    arguments: &Parameters,
    extract: bool,
    permit: RequestPermit,
) -> Result<Response, Problem> {
    let argument = |name: &str| arguments.get(name).and_then(Value::as_str).map(str::to_owned);
    let path = argument("path").as_deref().unwrap_or("/").parse::<GuestPath>();
    let path = path.map_err(|why| Problem::bad_request(format!("Invalid path: {why}")))?;
    let request = BackupFiles {
        instance: argument("instance").ok_or_else(|| Problem::bad_request("The argument 'instance' is required"))?,
        target,
        at: None,
        backup_id: argument("id"),
        filesystem: argument("filesystem"),
        path: path.to_string(),
        extract,
    };
    request.check_limits()?;
    let verb = if extract { "download" } else { "list" };
    let what = format!("backup files {}: {verb} {:.LOGGED$}", request.instance, request.path);
    tracing::info!(target: "audit", user = requester.name, request = what, "the files of a backup were asked for");

    let instance = request.instance.clone();
    let opened = requester.handle.backup_files(request).await;
    let error = opened.as_ref().err().map(|failure| failure.text.clone());
    requester.note_access(&what, &instance, error.as_deref()).await;
    let events = BufReader::new(opened?);
    let failed = |error: io::Error| Problem::new(StatusCode::CONFLICT, format!("Cannot {verb} {path}: {error}"));
    if extract {
        return download(events, &path, permit).await.map_err(failed);
    }
    let listing = list(events).await.map_err(failed)?;
    Ok(respond(to_answer(&listing)?, Some(permit)))
}

async fn list(events: Events) -> io::Result<Listing> {
    let mut events = tokio::io::AsyncReadExt::take(events, MAX_LISTING_BYTES);
    let (mut retrieval, mut notices, mut is_directory) = (Retrieval::listing(), Vec::new(), false);
    loop {
        let event = match Event::read(&mut events).await {
            Err(_) if events.limit() == 0 => {
                return Err(io::Error::other("the listing is too large; use 'cardume backup files'"));
            }
            event => event?,
        };
        is_directory |= matches!(&event, Event::Entry { depth: 0, entry } if entry.kind == Kind::Directory);
        if let Event::Notice(text) = event {
            notices.push(text);
        } else if let Some(report) = retrieval.handle(event)? {
            return Ok(Listing { report, is_directory, notices });
        }
    }
}

/// A failure after the first part breaks the connection, so that the client gets less than `Content-Length`.
async fn download(events: Events, path: &GuestPath, permit: RequestPermit) -> io::Result<Response> {
    let mut file = Download::open(events).await?;
    // Most files have only one part, and so get a proper error.
    let first = file.next_part().await?;
    let name = path.name().unwrap_or_default().to_string();
    let name = Vec::from_iter(name.bytes().map(|byte| format!("%{byte:02X}"))).concat();
    // A guest's file must never be shown as a page of this site.
    let headers = [
        (CONTENT_TYPE, "application/octet-stream".to_owned()),
        (X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (CONTENT_DISPOSITION, format!("attachment; filename*=UTF-8''{name}")),
        (CONTENT_LENGTH, file.size().to_string()),
    ];
    let rest = stream::try_unfold((file, permit), |(mut file, permit)| async move {
        let part = file.next_part().await?;
        io::Result::Ok(part.map(|part| (part, (file, permit))))
    });
    Ok((headers, Body::from_stream(stream::iter(first.map(Ok)).chain(rest))).into_response())
}
