//! Both sides of joining a cluster with a one-time token, and the router of port 5080.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use agent::host_names::resolve;
use agent::{Config, Member, hosts, to_failure};
use axum::body::Body;
use axum::extract::{Request, State as Shared};
use axum::http::StatusCode;
use axum::http::header::AUTHORIZATION;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Json, Router};
use master::ControlPlane;
use model::limits::{Exceeded, JOIN_REQUEST_SIZE};
use model::{Applied, Command, Level, NewNode, NodeId, State, Uuid};
use protocol::wire::{API_PORT, Join, METRICS_PATH};
use protocol::{ErrorCode, Failure};
use rpc::{Fault, FaultKind, Identity, JoinReply, JoinRequest, JoinToken, NodeKey, PeerAddr, SecretDigest};
use serde::{Deserialize, Serialize};
use tower_service::Service as _;

/// Timeout for reading a join request, so that a slow, unauthenticated sender cannot hold a connection.
const REQUEST_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Details that a joining machine sends with its name. The first release sends none.
#[derive(Default, Serialize, Deserialize)]
struct JoinRequestExtra {
    /// The highest feature level that its build supports.
    supported: Level,
}

/// Details that the cluster returns with the certificate.
#[derive(Default, Serialize, Deserialize)]
struct JoinReplyExtra {
    is_witness: bool,
    /// The cluster's lease duration in milliseconds.
    #[serde(default)]
    lease_ms: Option<u32>,
    /// The master candidates, if log entries are signed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    candidates: Option<BTreeSet<NodeId>>,
}

/// The result of a successful join.
pub struct JoinGrant {
    pub identity: Identity,
    pub is_witness: bool,
    pub lease_ms: u32,
    /// See [`agent::state_dir::StateDir::bootstrap_peers`].
    pub candidates: Option<BTreeSet<NodeId>>,
}

/// Presents the token to the cluster and obtains an identity.
pub async fn join(config: &Config, join: &Join) -> Result<JoinGrant, Failure> {
    let token = JoinToken::parse(&join.token)
        .map_err(|error| Failure::refused(ErrorCode::WrongInput, format!("The join token is not valid: {error}")))?;
    let address = address(&join.address).await?;
    let key = NodeKey::generate().map_err(to_failure)?;
    let request = JoinRequest {
        secret: token.secret.clone(),
        node_name: config.host_name.clone(),
        csr_pem: key.csr_pem(&config.host_name).map_err(to_failure)?,
        extra: serde_json::json!(JoinRequestExtra { supported: Level::MAX }),
    };
    read_grant(&key, rpc::join(address, &token, &request).await.map_err(to_failure)?)
}

/// Combines the cluster's reply with the key that it has certified.
pub fn read_grant(key: &NodeKey, reply: JoinReply) -> Result<JoinGrant, Failure> {
    let extra: JoinReplyExtra = serde_json::from_value(reply.extra).unwrap_or_default();
    let identity = key.identity(&reply.cert_pem, &reply.ca_pem).map_err(to_failure)?;
    let JoinReplyExtra { is_witness, lease_ms, candidates } = extra;
    Ok(JoinGrant { identity, is_witness, lease_ms: lease_ms.unwrap_or(model::LEASE_MS), candidates })
}

async fn address(text: &str) -> Result<SocketAddr, Failure> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let invalid = |_| Failure::refused(ErrorCode::WrongInput, format!("'{text}' is not an address to join"));
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, port.parse::<u16>().map_err(invalid)?),
        None => (text, API_PORT),
    };
    let host = match host.parse::<IpAddr>() {
        Ok(address) => address,
        Err(_) => IpAddr::V4(resolve(host).await.map_err(|why| {
            Failure::refused(ErrorCode::ResolverError, format!("The given name ({host}) does not resolve: {why}"))
        })?),
    };
    Ok(SocketAddr::new(host, port))
}

/// The routes of port 5080 other than joining. Set once by the owner of the daemon's API, and built on first use to
/// save memory on witnesses.
pub type Pages = Arc<OnceLock<LazyLock<Router, MakePages>>>;
/// Builds the routes of [`Pages`].
pub type MakePages = Box<dyn FnOnce() -> Router + Send>;

/// Returns the router of port 5080. A machine that is in no cluster does not open the port.
pub fn router(control: Arc<ControlPlane>, pages: Pages) -> Router {
    let others = {
        let member = Arc::clone(&control.member);
        move |request: Request| async move { serve_pages(&member, &pages, request).await }
    };
    Router::new().route(rpc::join::JOIN_PATH, post(endpoint)).with_state(control).fallback(others)
}

/// Serves the remote API. A witness serves only its metrics, and checks no passwords, whose hashes it must not learn.
async fn serve_pages(member: &Member, pages: &Pages, request: Request) -> Response {
    let state = member.state();
    let refused = |status: StatusCode, explain: String| {
        let message = status.canonical_reason();
        let body =
            serde_json::json!({ "code": status.as_u16(), "message": message, "explain": explain, "detail": explain });
        (status, Json(body)).into_response()
    };
    let is_token = |login: &[u8]| login.to_ascii_lowercase().starts_with(b"bearer ");
    let is_scrape = request.uri().path() == METRICS_PATH
        && request.headers().get(AUTHORIZATION).is_none_or(|login| is_token(login.as_bytes()));
    if !is_scrape && state.nodes.get(&member.id).is_some_and(model::Node::is_witness) {
        let master = state.master_term.map(|it| state.node_name(it.node)).unwrap_or_default();
        let text = format!(
            "'{}' is a witness and has no remote API; ask another node, such as '{master}'. It serves only \
             {METRICS_PATH}, with an API token",
            member.name()
        );
        return refused(StatusCode::MISDIRECTED_REQUEST, text);
    }
    match pages.get() {
        Some(pages) => match Router::clone(pages).call(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        },
        None => refused(StatusCode::SERVICE_UNAVAILABLE, "The daemon of this node is starting; try again".into()),
    }
}

async fn endpoint(
    Shared(control): Shared<Arc<ControlPlane>>,
    Extension(PeerAddr(from)): Extension<PeerAddr>,
    body: Body,
) -> Response {
    // No rate limit is needed: a secret has 128 random bits.
    let outcome = match read(body).await {
        Ok(request) => admit(&control, request).await,
        Err(fault) => Err(fault),
    };
    match outcome {
        Ok(reply) => Json(reply).into_response(),
        Err(fault) => {
            tracing::info!(target: "audit", %from, fault = fault.message, "refused a join request");
            (fault.kind.status(), Json(fault)).into_response()
        }
    }
}

async fn read(body: Body) -> Result<JoinRequest, Fault> {
    match tokio::time::timeout(REQUEST_READ_TIMEOUT, axum::body::to_bytes(body, JOIN_REQUEST_SIZE.value)).await {
        Ok(Ok(bytes)) => rpc::server::from_json(&bytes),
        Ok(Err(_)) => Err(Fault::new(
            FaultKind::BadRequest,
            format!("the request is incomplete, or {}", Exceeded(JOIN_REQUEST_SIZE)),
        )),
        Err(_) => Err(Fault::new(FaultKind::BadRequest, "timed out reading the request")),
    }
}

/// Handles a join request on the master: checks the secret, adds the node and issues its certificate.
async fn admit(control: &ControlPlane, request: JoinRequest) -> Result<JoinReply, Fault> {
    let member = &control.member;
    let Some(master_term) = control.master_term.borrow().clone() else {
        let state = member.state();
        let master = state.master_term.map(|it| state.node_name(it.node)).unwrap_or_default();
        let text = format!("'{}' is not the master; join at '{master}'", member.name());
        return Err(Fault::new(FaultKind::Unavailable, text));
    };
    let state = member.state();
    let invalid =
        "the join token is not valid here: it was used, has expired, or was never given; run 'cardume node add' again";
    let (token, new) = find_token(&state, &request).ok_or_else(|| Fault::new(FaultKind::Forbidden, invalid))?;
    if !model::names::is_same_host(&new.name, &request.node_name) {
        let text =
            format!("the join token is for the machine '{}', this one is called '{}'", new.name, request.node_name);
        return Err(Fault::new(FaultKind::Conflict, text));
    }
    let JoinRequestExtra { supported } = JoinRequestExtra::deserialize(&request.extra).unwrap_or_default();
    if supported < state.level {
        let text = format!(
            "the cluster is at feature level {}, and this machine's version supports level {supported} only. The token is \
             still valid: install version {} here, then join again",
            state.level,
            protocol::VERSION
        );
        return Err(Fault::new(FaultKind::Conflict, text));
    }
    let internal = |text: String| Fault::new(FaultKind::Internal, text);
    let Some(cluster) = &state.cluster else { return Err(internal("there is no cluster here".into())) };
    let ca = member.signer.authority(&state).map_err(|failure| internal(failure.text))?;
    // A trial signature for a dummy id rejects an invalid request before anything is changed.
    let hosts = hosts(&new.name, new.primary_ip, !new.master_capable && !new.vm_capable, cluster);
    ca.sign_csr_for(&request.csr_pem, cluster.uuid, 0, &hosts)
        .map_err(|error| Fault::new(FaultKind::BadRequest, crate::chain(&error)))?;
    let applied = master_term
        .submit(vec![Command::AddNode { token }])
        .await
        .map_err(|failure| Fault::new(FaultKind::Conflict, failure.text))?;
    let [Applied::Node(NodeId(number))] = applied.as_slice() else {
        return Err(internal("the node was added, but got no number".into()));
    };
    let cert_pem = ca
        .sign_csr_for(&request.csr_pem, cluster.uuid, *number, &hosts)
        .map_err(|error| internal(crate::chain(&error)))?;
    reply(member, &state, cert_pem, !new.master_capable && !new.vm_capable)
}

/// Returns what a node needs, besides its certificate, to start with an empty Raft store.
pub fn reply(member: &Member, state: &State, cert_pem: String, is_witness: bool) -> Result<JoinReply, Fault> {
    let candidates = state.is_authenticated().then(|| state.candidates().collect());
    let lease_ms = state.cluster.as_ref().map(|cluster| cluster.lease_ms);
    let extra = serde_json::to_value(JoinReplyExtra { is_witness, lease_ms, candidates })
        .map_err(|error| Fault::new(FaultKind::Internal, error.to_string()))?;
    // Includes the old CA while that is being replaced.
    Ok(JoinReply { cert_pem, ca_pem: member.identity.ca_pem(), extra })
}

fn find_token<'a>(state: &'a State, request: &JoinRequest) -> Option<(Uuid, &'a NewNode)> {
    state.tokens.iter().find_map(|(id, token)| {
        let digest: SecretDigest = token.secret_sha256.parse().ok()?;
        digest.matches(&request.secret).then_some((*id, &token.node))
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn frozen_join_details_are_read_and_written_as_they_were() {
        frozen::assert_messages::<super::JoinReplyExtra>("join-reply-extra", &[]);
        frozen::assert_messages::<super::JoinRequestExtra>("join-request-extra", &[]);
    }
}
