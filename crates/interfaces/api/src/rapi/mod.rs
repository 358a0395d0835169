//! Ganeti's remote API (RAPI), version 2. Existing clients work unchanged.
//!
//! [`table`] lists all endpoints. A request passes through these modules:
//!
//! | step | module |
//! |---|---|
//! | authentication and authorization | `login`, `users` |
//! | parsing the body and the query string | `arguments`, `shapes` |
//! | changes: submitting opcodes as a job | `jobs` |
//! | reads: querying the daemon | `objects`, `answers` |
//! | the event log and its streams | `events` |
//! | sessions, consoles and uploads | `sessions`, `totp`, `consoles`, `upload` |
//! | the files in a backup | `backup_files` |
//! | error responses | `problem` |
//!
//! `openapi` and `page` generate documentation from the table.

mod accounts;
mod answers;
mod arguments;
mod backup_files;
mod consoles;
mod events;
mod grants;
mod jobs;
mod lockout;
mod login;
mod metrics;
mod objects;
mod openapi;
mod page;
mod problem;
mod providers;
mod requester;
mod sessions;
mod shapes;
mod table;
mod totp;
mod upload;
mod users;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Body;
use axum::extract::{FromRequestParts, RawPathParams, Request};
use axum::http::header::{CONTENT_TYPE, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use axum::routing::{MethodFilter, get, on};
use model::limits::{Exceeded, Limit, READ_REQUEST_SIZE, REQUEST_SIZE, URL_LENGTH};
use protocol::audit::{Kind, Origin, bounded};
use protocol::handle::{Answer, Handle, to_answer};
use protocol::op::Access;
use protocol::wire::METRICS_PATH;
use rpc::PeerAddr;
use serde_json::{Value, json};

pub use page::page;
pub use users::{Role, parse, with_user};

use crate::audit::{Note, Source};
use crate::routes::{LOGGED, read_body};
use crate::throttle::{Throttle, rate_limit_message, respond};
use login::Authenticator;
use problem::Problem;
use requester::Requester;
use table::{Action, Endpoint, Granted, Method, Parameters};

/// The time allowed for receiving a request body, so that a slow client cannot hold a connection open.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// What a session may read on this node's word alone, so that an open page can show the loss of the master.
const WITHOUT_MASTER: [&str; 4] = ["/2/session", "/2/health", "/2/events", "/2/events/stream"];

/// The configuration of the remote API.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The path of the users file.
    pub users: PathBuf,
    /// Whether reads are allowed without authentication, as in Ganeti.
    pub open_reads: bool,
}

/// Returns the path of the RAPI users file in a node's state directory.
pub fn users_file(state_dir: &std::path::Path) -> PathBuf {
    state_dir.join("rapi/users")
}

/// The state shared by all requests.
struct Rapi {
    handle: Arc<dyn Handle>,
    authenticator: Authenticator,
    open_reads: bool,
    throttle: Throttle,
    streams: events::Streams,
}

/// Builds the router of the remote API. Each request should carry the client's [`PeerAddr`] in its extensions.
pub fn router(handle: Arc<dyn Handle>, settings: Settings) -> Router {
    let authenticator = Authenticator::new(Arc::clone(&handle), settings.users);
    let rapi = Arc::new(Rapi {
        handle,
        authenticator,
        open_reads: settings.open_reads,
        throttle: Throttle::default(),
        streams: Default::default(),
    });
    let mut router = Router::new();
    for endpoint in table::all() {
        let filter = match endpoint.method {
            Method::Get => MethodFilter::GET,
            Method::Put => MethodFilter::PUT,
            Method::Post => MethodFilter::POST,
            Method::Delete => MethodFilter::DELETE,
        };
        let rapi = Arc::clone(&rapi);
        let serve =
            move |request: Request| rpc::pool::REQUESTS.run(async move { serve(&rapi, endpoint, request).await });
        router = router.route(endpoint.path, on(filter, serve));
    }
    let scrape = move |parts: Parts| rpc::pool::REQUESTS.run(async move { metrics::serve(&rapi, parts).await });
    router.route(METRICS_PATH, get(scrape)).fallback(no_such_path).method_not_allowed_fallback(wrong_method)
}

async fn serve(rapi: &Arc<Rapi>, endpoint: &'static Endpoint, request: Request) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    URL_LENGTH
        .check(parts.uri.path_and_query().map_or(0, |url| url.as_str().len()))
        .map_err(|limit| Problem::new(StatusCode::URI_TOO_LONG, format!("The URL {limit}")))?;
    // Authorize the request before reading its body.
    let mut requester = authorize(rapi, endpoint, &parts).await?;
    let user = match parts.extensions.get::<PeerAddr>() {
        Some(PeerAddr(from)) if model::caller::remote_user(&requester.name).is_none() => {
            format!("anonymous at {}", from.ip())
        }
        _ => requester.name.clone(),
    };
    let mut permit = rapi.throttle.admit(&user, Instant::now()).map_err(|limit| too_many_requests(&user, limit))?;
    if matches!(endpoint.action, Action::List(_) | Action::Query | Action::Job | Action::Events | Action::Uptime) {
        permit.begin_listing().await;
    }
    let path = RawPathParams::from_request_parts(&mut parts, &())
        .await
        .map_err(|_| Problem::bad_request("The path is not valid UTF-8"))?;
    let path: Vec<String> = path.iter().map(|(_, value)| value.to_owned()).collect();
    let arguments = arguments::parse_query(endpoint, &parts.uri)?;
    // Public endpoints take no body, and read-only endpoints have a lower size limit.
    let body = match endpoint.role {
        _ if matches!(endpoint.action, Action::Upload) => {
            let id =
                upload::receive(requester, path.first().map(String::as_str), arguments, &parts.headers, body).await?;
            return Ok(respond(id, Some(permit)));
        }
        _ if matches!(endpoint.action, Action::Session(_)) => {
            read_json_body(&parts.headers, body, READ_REQUEST_SIZE).await?
        }
        Role::Anyone => Value::Null,
        // With the limit on their number, this keeps one user's granted jobs from filling the queue.
        role if role == Role::Read || requester.is_restricted => {
            read_json_body(&parts.headers, body, READ_REQUEST_SIZE).await?
        }
        _ => read_json_body(&parts.headers, body, REQUEST_SIZE).await?,
    };
    if let Some(reason) = arguments.get("reason").filter(|_| endpoint.role != Role::Anyone) {
        requester.source.reason = reason.as_str().map(bounded);
        let (what, reason) = (endpoint.path, format!("{:.LOGGED$}", reason.to_string()));
        tracing::info!(target: "audit", user = requester.name, path = ?path, request = what, %reason, "a reason was given");
    }
    if matches!(endpoint.action, Action::EventStream) {
        return events::stream(rapi, endpoint, parts, requester, &user, &arguments).await;
    }
    if let Action::BackupFiles { extract } = endpoint.action {
        return backup_files::serve(&requester, path.concat(), &arguments, extract, permit).await;
    }
    if let Action::WebSocket(kind) = endpoint.action {
        return consoles::open(rapi, (endpoint, kind), parts, requester, path.concat(), permit).await;
    }
    if let Action::Session(action) = endpoint.action {
        if endpoint.method != Method::Get && arguments.get("dry-run") == Some(&Value::Bool(true)) {
            return Err(Problem::bad_request("This method does not support 'dry-run'"));
        }
        let reply = sessions::serve(rapi, action, &requester, &parts, path.concat(), body).await?;
        return Ok(respond(to_answer(&reply)?, Some(permit)));
    }
    if matches!(endpoint.action, Action::Info) && objects::is_from_htools(&parts.headers) {
        return Ok(respond(to_answer(&objects::info_for_htools(&requester).await?)?, Some(permit)));
    }
    let answer = dispatch(&requester, endpoint, &path, arguments, body).await;
    // Ganeti has none of the endpoints with these actions, so no client expects its wording there.
    let is_ours = matches!(endpoint.action, Action::Request(_) | Action::Call(..) | Action::Uptime);
    Ok(respond(answer.map_err(|problem| if is_ours { problem } else { problem.with_ganeti_text() })?, Some(permit)))
}

fn too_many_requests(user: &str, limit: Exceeded) -> Problem {
    let problem = Problem::new(StatusCode::TOO_MANY_REQUESTS, rate_limit_message(user, limit));
    Problem { retry_after: Some(Duration::from_secs(1)), ..problem }
}

/// Authenticates the request and checks that the user's role allows the endpoint, or that a grant could.
async fn authorize(rapi: &Rapi, endpoint: &Endpoint, parts: &Parts) -> Result<Requester, Problem> {
    let requester = |name: String, role| Requester::new(&rapi.handle, name, role);
    if endpoint.method != Method::Get && !is_same_origin(&parts.headers) {
        let text = "Cross-site request refused: a page from another site sent it with your browser's credentials. Nothing was \
             done";
        return Err(Problem::new(StatusCode::FORBIDDEN, text));
    }
    if endpoint.role == Role::Anyone {
        return Ok(requester("anyone".into(), Role::Anyone));
    }
    let from = parts.extensions.get::<PeerAddr>().map(|PeerAddr(address)| address.ip());
    let login = match endpoint.method == Method::Get && WITHOUT_MASTER.contains(&endpoint.path) {
        true => rapi.authenticator.local_session(&parts.headers).await,
        false => None,
    };
    let login = if login.is_some() { login } else { rapi.authenticator.login(&parts.headers, from).await? };
    let grantee = login.as_ref().and_then(login::Login::grantee);
    let token = login.as_ref().and_then(|login| login.token.clone());
    let source = Source { origin: Origin { node: None, address: from, token }, reason: None };
    match login {
        Some(login) if login.role >= endpoint.role || (grantee.is_some() && endpoint.granted.is_some()) => {
            let user = if login.role == Role::Owner {
                model::caller::owner(&login.name)
            } else {
                format!("rapi:{}", login.name)
            };
            if let Some(token) = login.token.filter(|_| endpoint.role > Role::Read) {
                tracing::info!(target: "audit", user, token, request = endpoint.path, "an API token was used");
            }
            let is_restricted = login.role < endpoint.role && endpoint.granted != Some(Granted::Login);
            Ok(Requester { grantee, is_restricted, source, ..requester(user, login.role) })
        }
        Some(login) => {
            let (method, path) = (endpoint.method.as_str(), parts.uri.path());
            tracing::info!(target: "audit", user = login.name, method, path, "refused: the role does not allow it");
            // Pages try what they may read, so only a refused change is recorded.
            if endpoint.method != Method::Get {
                let (user, action) = (format!("rapi:{}", login.name), format!("{method} {path}"));
                let has_object = endpoint.path.split('/').position(|part| part.starts_with('{'));
                let object = has_object.and_then(|index| path.split('/').nth(index)).unwrap_or_default();
                let note = Note { kind: Kind::Request, user: &user, action: &action, object };
                source.note(&*rapi.handle, note, Some("The role does not allow it")).await;
            }
            if endpoint.role == Role::Owner {
                let text = format!(
                    "{method} {path} requires the session of an owner who has just signed in again; no API token or \
                     basic authentication gives that. Root can also do it on a node"
                );
                return Err(Problem::new(StatusCode::FORBIDDEN, text));
            }
            let text = format!(
                "User '{}' has the role '{}', but {method} {path} requires '{}'",
                login.name,
                login.role.as_str(),
                endpoint.role.as_str()
            );
            Err(Problem::new(StatusCode::FORBIDDEN, text))
        }
        None if rapi.open_reads && endpoint.role == Role::Read && endpoint.opcode().is_none() => {
            Ok(requester("rapi".into(), Role::Read))
        }
        None => Err(Problem::new(StatusCode::UNAUTHORIZED, "Authentication required (with curl: -u NAME)")),
    }
}

/// Checks for cross-site request forgery. Browsers attach the user's credentials to requests from any page, but name
/// the page's site in `Origin`. Other clients send no `Origin`.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    text(ORIGIN).is_none_or(|origin| origin.split_once("://").map(|(_, site)| site) == text(HOST))
}

/// Reads the body as JSON. An empty body is `null`.
async fn read_json_body(headers: &HeaderMap, body: Body, limit: Limit) -> Result<Value, Problem> {
    let bytes = match tokio::time::timeout(BODY_TIMEOUT, read_body(body, limit)).await {
        Ok(read) => read?,
        Err(_) => return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "Timed out reading the request body")),
    };
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    let kind = headers.get(CONTENT_TYPE).map(|kind| kind.to_str().unwrap_or_default());
    let kind = kind.map(|kind| kind.split(';').next().unwrap_or_default().trim());
    if kind.is_some_and(|kind| !kind.eq_ignore_ascii_case("application/json")) {
        let text =
            "The body must be JSON, with a matching content type (with curl: -H 'Content-Type: application/json')";
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    if let Ok(value) = serde_json::from_slice(&bytes) {
        return Ok(value);
    }
    // The body may be a file as an editor saved it. Its limits must hold for the decoded text too.
    let text = base::text::decode(&bytes);
    model::limits::check_json(text.as_bytes()).map_err(|limit| Problem::bad_request(format!("The request {limit}")))?;
    serde_json::from_str(&text).map_err(|error| Problem::bad_request(format!("The body is not valid JSON: {error}")))
}

async fn dispatch(
    requester: &Requester,
    endpoint: &'static Endpoint,
    path: &[String],
    arguments: Parameters,
    body: Value,
) -> Result<Answer, Problem> {
    // The table guarantees that each action's path has the parameters that the action needs.
    let name = path.first().map_or("", String::as_str);
    let reply = match &endpoint.action {
        // `serve` answers all but the first itself.
        Action::Nothing | Action::Session(_) | Action::WebSocket(_) | Action::Upload | Action::BackupFiles { .. } => {
            Ok(Value::Null)
        }
        Action::Version => Ok(json!(2)),
        Action::Features => {
            Ok(json!(["instance-create-reqv1", "instance-reinstall-reqv1", "node-evac-res1", "node-migrate-reqv1"]))
        }
        Action::OpenApi => Ok(openapi::document().clone()),
        Action::Info => objects::info(requester).await,
        Action::OperatingSystems => objects::operating_systems(requester).await,
        Action::ClusterTags => objects::cluster_tags(requester).await,
        Action::List(of) => return objects::list(requester, of, &arguments).await,
        Action::Show(of) => objects::show(requester, of, name).await,
        Action::Tags(of) => objects::tags(requester, of, name).await,
        Action::NodeRole => objects::node_role(requester, name).await,
        Action::Console => objects::console(requester, name).await,
        Action::Snapshots => objects::snapshots(requester, name).await,
        Action::Job => jobs::show(requester, name).await,
        Action::WaitForJob => jobs::wait_for_change(requester, name, body).await,
        Action::CancelJob if arguments.get("dry-run") == Some(&json!(true)) => {
            Err(Problem::bad_request("Cancelling a job does not support 'dry-run'"))
        }
        Action::CancelJob => jobs::cancel(requester, name).await,
        Action::Query => return objects::query(requester, name, arguments, body).await,
        Action::QueryFields => objects::query_fields(name, &arguments),
        Action::Events | Action::EventStream => return events::page(requester, &arguments).await,
        Action::Uptime => return events::uptime(requester, path, &arguments).await,
        Action::Request(_) | Action::Call(..)
            if endpoint.method != Method::Get && arguments.get("dry-run") == Some(&json!(true)) =>
        {
            Err(Problem::bad_request("This method does not support 'dry-run'"))
        }
        Action::Request(binding) => return requester.call(binding.request(endpoint, path, arguments, body)?).await,
        Action::Call(_, request) => return requester.call(request(name, arguments, body)?).await,
        Action::Submit(operation) => {
            let mut common = Parameters::new();
            let ops = arguments::opcodes(operation, path, arguments, body, &mut common)?;
            if requester.role < Role::Admin
                && let Some(what) = ops.iter().find_map(|op| op.parameter_requiring(Access::Admin))
            {
                return Err(Problem::new(StatusCode::FORBIDDEN, format!("'{what}' requires the role 'admin'")));
            }
            if endpoint.role == Role::Read && (common.contains_key("priority") || common.contains_key("depends")) {
                return Err(Problem::bad_request("Read-only methods do not accept 'priority' or 'depends'"));
            }
            jobs::submit(requester, ops, &mut common, operation.awaited).await
        }
    };
    Ok(to_answer(&reply?)?)
}

async fn no_such_path(request: Request) -> Problem {
    Problem::new(StatusCode::NOT_FOUND, format!("No such path: '{}'", request.uri().path())).with_ganeti_text()
}

async fn wrong_method(request: Request) -> Problem {
    let text = format!("'{}' does not support the method {}", request.uri().path(), request.method());
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, text)
}
