//! The routes of the local API and their handlers.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::rejection::PathRejection;
use axum::extract::{Extension, Path, Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, UPGRADE};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use model::grant::Grantee;
use model::limits::{self, Exceeded, Limit, READ_REQUEST_SIZE, REQUEST_SIZE};
use protocol::Failure;
use protocol::audit::Kind;
use protocol::handle::{Answer, Console, Handle};
use protocol::wire::{
    BackupFiles, CALL_PATH, CONSOLE_PATH, CONSOLE_PROTOCOL, FILES_PATH, FILES_PROTOCOL, METRICS_PATH, Request,
};

use crate::access::{Caller, audited_failure};
use crate::audit::{Note, Source};
use crate::error_response::ErrorResponse;
use crate::throttle::{RequestPermit, Throttle, rate_limit_message, respond, respond_with};

/// The path of this node's status.
pub const STATUS_PATH: &str = "/cardume/1/status";

/// The maximum size of a request body, in bytes.
pub const BODY_LIMIT: usize = REQUEST_SIZE.value;

/// The maximum number of characters logged of a request or an error.
pub(crate) const LOGGED: usize = 2000;

/// Builds the API's router. Requests without a [`Caller`] in their extensions are rejected.
pub fn router(handle: Arc<dyn Handle>) -> Router {
    Router::new()
        .route(CALL_PATH, post(call))
        .route(STATUS_PATH, get(status))
        .route(METRICS_PATH, get(metrics))
        .route(&format!("{CONSOLE_PATH}/{{instance}}"), post(console))
        .route(FILES_PATH, post(backup_files))
        .fallback(no_such_path)
        .method_not_allowed_fallback(wrong_method)
        .layer(Extension(Arc::new(Throttle::default())))
        .with_state(handle)
}

async fn call(
    State(handle): State<Arc<dyn Handle>>,
    Extension(throttle): Extension<Arc<Throttle>>,
    caller: Caller,
    body: Body,
) -> Result<Response, ErrorResponse> {
    let mut permit = admit(&throttle, &caller)?;
    let work = async move {
        let body = read_body(body, if caller.may_change { REQUEST_SIZE } else { READ_REQUEST_SIZE }).await?;
        let request = Request::from_json(&body).map_err(unparsable)?;
        if let Some(permit) = permit
            .as_mut()
            .filter(|_| !matches!(request, Request::Job { .. } | Request::Events { .. } | Request::Status))
        {
            permit.begin_listing().await;
        }
        Ok(respond(handle_request(handle, caller, Source::default(), request).await?, permit))
    };
    rpc::pool::REQUESTS.run(work).await
}

async fn status(
    State(handle): State<Arc<dyn Handle>>,
    Extension(throttle): Extension<Arc<Throttle>>,
    caller: Caller,
) -> Result<Response, ErrorResponse> {
    let permit = admit(&throttle, &caller)?;
    Ok(respond(handle_request(handle, caller, Source::default(), Request::Status).await?, permit))
}

async fn metrics(
    State(handle): State<Arc<dyn Handle>>,
    Extension(throttle): Extension<Arc<Throttle>>,
    caller: Caller,
) -> Result<Response, ErrorResponse> {
    let permit = admit(&throttle, &caller)?;
    Ok(rpc::pool::REQUESTS.run(async move { scrape(&*handle, None, permit).await }).await?)
}

/// Responds with this node's metrics, which count as a listing.
pub(crate) async fn scrape(
    handle: &dyn Handle,
    grantee: Option<Grantee>,
    mut permit: Option<RequestPermit>,
) -> Result<Response, Failure> {
    if let Some(permit) = &mut permit {
        permit.begin_listing().await;
    }
    Ok(respond_with("text/plain; version=0.0.4; charset=utf-8", handle.metrics(grantee).await?.into(), permit))
}

/// Applies the rate limits to a read-only caller. Callers with write access are exempt.
fn admit(throttle: &Throttle, caller: &Caller) -> Result<Option<RequestPermit>, ErrorResponse> {
    let permit = (!caller.may_change).then(|| throttle.admit(&caller.name, Instant::now())).transpose();
    permit.map_err(|limit| {
        ErrorResponse::invalid_request(StatusCode::TOO_MANY_REQUESTS, rate_limit_message(&caller.name, limit))
    })
}

/// Reads a request body and checks it against the size and JSON limits.
pub(crate) async fn read_body(body: Body, limit: Limit) -> Result<Bytes, ErrorResponse> {
    let bytes = to_bytes(body, limit.value).await.map_err(|_| {
        let text = format!("The request is incomplete, or {}", Exceeded(limit));
        ErrorResponse::invalid_request(StatusCode::PAYLOAD_TOO_LARGE, text)
    })?;
    limits::check_json(&bytes)
        .map_err(|limit| ErrorResponse::invalid_request(StatusCode::BAD_REQUEST, format!("The request {limit}")))?;
    Ok(bytes)
}

fn unparsable(error: serde_json::Error) -> ErrorResponse {
    ErrorResponse::invalid_request(StatusCode::BAD_REQUEST, format!("Invalid request: {error}"))
}

/// Authorizes a request, records it in the audit log and executes it.
pub(crate) async fn handle_request(
    handle: Arc<dyn Handle>,
    caller: Caller,
    source: Source,
    mut request: Request,
) -> Result<Answer, ErrorResponse> {
    let what = format!("{:.LOGGED$}", request.describe());
    let (changing, secrets) = (request.changes(), request.secrets());
    audit(&caller, &what, changing);
    let result = match caller.authorize(&what, changing).and_then(|()| Ok(prepare(&mut request)?)) {
        Err(refusal) => {
            source.refuse(&*handle, &caller.name, &request, &refusal.failure).await;
            Err(refusal)
        }
        Ok(()) if changing => {
            // Run it in its own task, so that a client that disconnects does not cancel a change halfway.
            let name = caller.name.clone();
            match rpc::pool::REQUESTS.spawn(async move { source.call(&*handle, &name, request).await }).await {
                Ok(result) => result.map_err(ErrorResponse::from),
                Err(error) => {
                    tracing::error!(%error, request = what, "the request handler panicked");
                    Err(ErrorResponse::from(Failure::failed(
                        "Internal error while handling the request. See the daemon log for details",
                    )))
                }
            }
        }
        Ok(()) => handle.call(request, &caller.name).await.map_err(ErrorResponse::from),
    };
    if let Err(refusal) = &result {
        let failure = format!("{:.LOGGED$}", audited_failure(secrets, &refusal.failure));
        tracing::info!(target: "audit", user = caller.name, request = what, failure, "refused");
    }
    result
}

/// Checks a request, and completes what only the node that is asked can.
fn prepare(request: &mut Request) -> Result<(), Failure> {
    request.check_limits()?;
    if let Request::SetSchedule(schedule) = request { backup_schedule::resolve_start(schedule) } else { Ok(()) }
}

/// Logs a request before it is executed, so that one that crashes the daemon is in the log too.
fn audit(caller: &Caller, what: &str, changing: bool) {
    if changing {
        tracing::info!(target: "audit", user = caller.name, request = what, "asked");
    } else {
        tracing::debug!(target: "audit", user = caller.name, request = what, "asked");
    }
}

async fn console(
    State(handle): State<Arc<dyn Handle>>,
    caller: Caller,
    instance: Result<Path<String>, PathRejection>,
    mut request: HttpRequest,
) -> Result<Response, ErrorResponse> {
    let Path(instance) = instance.map_err(|error| ErrorResponse::invalid_request(error.status(), error.body_text()))?;
    let what = format!("console {instance}");
    let upgrade = take_upgrade(&mut request, CONSOLE_PROTOCOL);
    let opened = open_stream(&caller, what.clone(), CONSOLE_PROTOCOL, upgrade, handle.console(&instance, &caller.name));
    note_access(&*handle, &caller, &what, &instance, opened.await).await
}

async fn backup_files(
    State(handle): State<Arc<dyn Handle>>,
    caller: Caller,
    mut request: HttpRequest,
) -> Result<Response, ErrorResponse> {
    let work = async move {
        let upgrade = take_upgrade(&mut request, FILES_PROTOCOL);
        let body = read_body(request.into_body(), READ_REQUEST_SIZE).await?;
        let files: BackupFiles = serde_json::from_slice(&body).map_err(unparsable)?;
        files.check_limits()?;
        let verb = if files.extract { "extract" } else { "list" };
        let what = format!("backup files {}: {verb} {:.LOGGED$}", files.instance, files.path);
        let instance = files.instance.clone();
        let opened = open_stream(&caller, what.clone(), FILES_PROTOCOL, upgrade, handle.backup_files(files)).await;
        note_access(&*handle, &caller, &what, &instance, opened).await
    };
    rpc::pool::REQUESTS.run(work).await
}

/// Records whether a stream was opened, before the client gets it.
async fn note_access(
    handle: &dyn Handle,
    caller: &Caller,
    action: &str,
    object: &str,
    opened: Result<Response, ErrorResponse>,
) -> Result<Response, ErrorResponse> {
    let note = Note { kind: Kind::Access, user: &caller.name, action, object };
    let error = opened.as_ref().err().map(|refusal| refusal.failure.text.clone());
    Source::default().note(handle, note, error.as_deref()).await;
    opened
}

fn take_upgrade(request: &mut HttpRequest, protocol: &str) -> Option<OnUpgrade> {
    request.headers().get(UPGRADE).filter(|wanted| wanted.as_bytes().eq_ignore_ascii_case(protocol.as_bytes()))?;
    request.extensions_mut().remove()
}

/// Connects the client to the stream that `open` returns. That requires write access: console input can change a guest,
/// and a guest's files contain its secrets.
async fn open_stream(
    caller: &Caller,
    what: String,
    protocol: &'static str,
    upgrade: Option<OnUpgrade>,
    open: impl Future<Output = Result<Box<dyn Console>, Failure>>,
) -> Result<Response, ErrorResponse> {
    audit(caller, &what, true);
    caller.authorize(&what, true)?;
    let Some(upgrade) = upgrade else {
        let text = format!("This request requires a connection upgrade to '{protocol}'");
        return Err(ErrorResponse::invalid_request(StatusCode::UPGRADE_REQUIRED, text));
    };
    let user = caller.name.clone();
    let stream = open.await.inspect_err(|failure| {
        tracing::info!(target: "audit", user, request = what, failure = failure.text, "refused");
    })?;
    rpc::pool::REQUESTS.spawn(async move {
        let ended = relay(upgrade, stream).await;
        tracing::debug!(target: "audit", user, request = what, ?ended, "ended");
    });
    Ok((StatusCode::SWITCHING_PROTOCOLS, [(CONNECTION, "upgrade"), (UPGRADE, protocol)]).into_response())
}

/// Copies bytes in both directions until either side closes. End of input from the client must close the console:
/// otherwise the console of a disconnected client would stay open until the guest next prints something.
async fn relay(upgrade: OnUpgrade, console: Box<dyn Console>) -> std::io::Result<u64> {
    let client = TokioIo::new(upgrade.await.map_err(std::io::Error::other)?);
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_guest, mut to_guest) = tokio::io::split(console);
    tokio::select! {
        ended = tokio::io::copy(&mut from_client, &mut to_guest) => ended,
        ended = tokio::io::copy(&mut from_guest, &mut to_client) => ended,
    }
}

async fn no_such_path(request: HttpRequest) -> ErrorResponse {
    ErrorResponse::invalid_request(StatusCode::NOT_FOUND, format!("No such path: '{}'", request.uri().path()))
}

async fn wrong_method(request: HttpRequest) -> ErrorResponse {
    let text = format!("'{}' does not support the method {}", request.uri().path(), request.method());
    ErrorResponse::invalid_request(StatusCode::METHOD_NOT_ALLOWED, text)
}

#[cfg(test)]
mod tests {
    use protocol::backups::SetSchedule;

    use super::*;

    /// A master of version 0.9.0 refuses a schedule with `at`.
    #[test]
    fn the_node_that_is_asked_replaces_a_time_by_the_start() {
        let prepared = |at: &str, start| {
            let (at, time_zone) = (Some(at.to_owned()), Some("UTC".to_owned()));
            let mut request = SetSchedule { at, start, time_zone, interval_s: 3600, ..SetSchedule::default() }.into();
            prepare(&mut request).map(|()| serde_json::json!(request)["request"]["set_schedule"].take())
        };
        let sent = prepared("2030-01-01 02:00", None).unwrap();
        assert_eq!((sent["start"].as_u64(), sent.get("at")), (Some(1_893_463_200), None));
        for refused in [prepared("noon", None), prepared("02:00", Some(1))] {
            assert_eq!(refused.unwrap_err().cause.parameter.as_deref(), Some("at"));
        }
    }
}
