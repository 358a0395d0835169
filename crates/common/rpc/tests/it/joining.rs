//! How a machine becomes a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use rpc::join::{JOIN_PATH, join_client_config, join_server_config};
use rpc::{
    CertResolver, ClusterCa, Fault, FaultKind, Identity, JoinError, JoinReply, JoinRequest, JoinToken, NodeKey,
    PeerAddr, SecretDigest, TlsServer, join, serve_tls,
};
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use uuid::Uuid;

use crate::support::{Cluster, anywhere};

struct JoinService {
    ca: ClusterCa,
    cluster: Uuid,
    expected: SecretDigest,
    requests: AtomicUsize,
}

async fn handle_join(
    State(service): State<Arc<JoinService>>,
    Extension(PeerAddr(from)): Extension<PeerAddr>,
    Json(request): Json<JoinRequest>,
) -> Result<Json<JoinReply>, (StatusCode, Json<Fault>)> {
    service.requests.fetch_add(1, Ordering::SeqCst);
    assert!(from.ip().is_loopback());
    if !service.expected.matches(&request.secret) {
        let fault = Fault::new(FaultKind::Forbidden, "the token is not known; it may have been used or be too old");
        return Err((fault.kind.status(), Json(fault)));
    }
    let cert_pem = service.ca.sign_csr(&request.csr_pem, service.cluster, 2).unwrap();
    Ok(Json(JoinReply { cert_pem, ca_pem: service.ca.cert_pem(), extra: request.extra }))
}

/// Starts a node's join service, and returns it with a valid token.
async fn start_join_service(cluster: &Cluster) -> (TlsServer, Arc<JoinService>, JoinToken) {
    start_join_service_with(
        cluster,
        join_server_config(&cluster.node(1), &CertResolver::default(), &CertResolver::default()).unwrap(),
    )
    .await
}

async fn start_join_service_with(
    cluster: &Cluster,
    tls: Arc<ServerConfig>,
) -> (TlsServer, Arc<JoinService>, JoinToken) {
    let token = JoinToken::generate(cluster.ca.fingerprint()).unwrap();
    let service = Arc::new(JoinService {
        ca: ClusterCa::from_pem(&cluster.ca.to_pem()).unwrap(),
        cluster: cluster.id,
        expected: token.secret.digest(),
        requests: AtomicUsize::new(0),
    });
    let app = Router::new().route(JOIN_PATH, post(handle_join)).with_state(service.clone());
    let listener = rpc::serve::bind(anywhere()).await.unwrap();
    (serve_tls(listener, tls, app).unwrap(), service, token)
}

fn request(token: &JoinToken, key: &NodeKey) -> JoinRequest {
    JoinRequest {
        secret: token.secret.clone(),
        node_name: "node02".into(),
        csr_pem: key.csr_pem("node02").unwrap(),
        extra: serde_json::json!({"primary": "10.0.0.6"}),
    }
}

#[tokio::test]
async fn the_right_token_makes_a_node() {
    let cluster = Cluster::new();
    let (server, service, token) = start_join_service(&cluster).await;
    let typed: JoinToken = token.to_string().parse().unwrap();
    let key = NodeKey::generate().unwrap();
    let reply = join(server.local_addr(), &typed, &request(&typed, &key)).await.unwrap();
    assert_eq!(reply.extra["primary"], "10.0.0.6");
    let identity = key.into_identity(&reply.cert_pem, &reply.ca_pem).unwrap();
    assert_eq!((identity.cluster_id(), identity.node_id()), (cluster.id, 2));
    assert_eq!(service.requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_wrong_secret_is_refused_by_the_cluster() {
    let cluster = Cluster::new();
    let (server, _service, _token) = start_join_service(&cluster).await;
    let forged = JoinToken::generate(cluster.ca.fingerprint()).unwrap();
    let error = join(server.local_addr(), &forged, &request(&forged, &NodeKey::generate().unwrap())).await.unwrap_err();
    assert!(matches!(&error, JoinError::Refused(f) if f.kind == FaultKind::Forbidden), "{error:?}");
}

#[tokio::test]
async fn a_cluster_with_another_fingerprint_does_not_get_the_secret() {
    let (cluster, other) = (Cluster::new(), Cluster::new());
    let (server, service, _token) = start_join_service(&cluster).await;
    let token = JoinToken::generate(other.ca.fingerprint()).unwrap();
    let error = join(server.local_addr(), &token, &request(&token, &NodeKey::generate().unwrap())).await.unwrap_err();
    assert!(matches!(error, JoinError::OtherCluster { .. }), "{error:?}");
    assert_eq!(service.requests.load(Ordering::SeqCst), 0);
}

/// The CA certificate is public, so a server must also have a certificate signed by it.
#[tokio::test]
async fn an_impostor_that_shows_the_right_ca_does_not_get_the_secret() {
    let (cluster, evil) = (Cluster::new(), Cluster::new());
    let impostor: Identity = evil.node(1);
    let config = ServerConfig::builder_with_provider(rpc::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![impostor.chain()[0].clone(), cluster.node(1).ca().clone()], impostor.key())
        .unwrap();
    let (server, service, token) = start_join_service_with(&cluster, Arc::new(config)).await;
    let error = join(server.local_addr(), &token, &request(&token, &NodeKey::generate().unwrap())).await.unwrap_err();
    assert!(matches!(error, JoinError::OtherCluster { .. }), "{error:?}");
    assert_eq!(service.requests.load(Ordering::SeqCst), 0);
}

/// The remote API may present a site-specific certificate, which a joining machine would not trust.
#[tokio::test]
async fn a_machine_joins_also_where_the_api_has_a_certificate_of_its_own() {
    let (cluster, site) = (Cluster::new(), Cluster::new());
    let api = CertResolver::default();
    let tls = join_server_config(&cluster.node(1), &api, &CertResolver::default()).unwrap();
    let (server, _service, token) = start_join_service_with(&cluster, tls).await;
    api.replace_with(site.node(1).cert_resolver());
    join(server.local_addr(), &token, &request(&token, &NodeKey::generate().unwrap())).await.unwrap();
    // A client that does not offer the join protocol gets the API's certificate.
    let mut config = ClientConfig::clone(&join_client_config(&token).unwrap());
    config.alpn_protocols.clear();
    let stream = TcpStream::connect(server.local_addr()).await.unwrap();
    let name = ServerName::IpAddress(server.local_addr().ip().into());
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap_err();
}

#[tokio::test]
async fn an_unreachable_address_is_reported() {
    let cluster = Cluster::new();
    let (server, _service, token) = start_join_service(&cluster).await;
    let addr = server.local_addr();
    server.shutdown().await;
    let error = join(addr, &token, &request(&token, &NodeKey::generate().unwrap())).await.unwrap_err();
    assert!(matches!(error, JoinError::Connect { .. }), "{error:?}");
    assert!(error.to_string().contains(&addr.to_string()), "{error}");
}
