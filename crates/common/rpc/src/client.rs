//! The RPC client.
//!
//! Connections are pooled, and carry one call at a time. Each [`Lane`] has its own, so that a heartbeat never queues
//! behind an image transfer.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::error::Error as StdError;
use std::fmt;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use base::limits::{Exceeded, PEER_MESSAGE_SIZE};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, HeaderValue, UPGRADE};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError, ClientConfig, OtherError};
use rustls_pki_types::ServerName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::MAX_BODY;
use crate::fault::{CallError, ConnectError, Fault};
use crate::identity::Identity;
use crate::listen::tune;
use crate::routes::Routes;
use crate::stream::{ByteStream, PROTOCOL};
use crate::tls::{WrongNode, client_config};

/// Timeout for the TCP and TLS handshakes. A live node answers in milliseconds, and failing early is cheap: nothing has
/// been sent, so the caller can try another node.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Idle connections kept for one node, address and lane.
const MAX_IDLE_CONNECTIONS: usize = 4;

/// The traffic class of a call. Lanes never share a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lane {
    /// Consensus and heartbeats: small messages for which late is as bad as lost.
    Raft,
    /// Leases: small messages, more urgent than log replication.
    Lease,
    /// Node RPCs and queries.
    Control,
    /// Long transfers.
    Bulk,
}

/// Calls other nodes. Cloning gives another handle on the same connections.
#[derive(Clone)]
pub struct Client(Arc<Inner>);

struct Inner {
    identity: Arc<Identity>,
    /// One per node, because each accepts only that node's certificate.
    configs: Mutex<HashMap<u64, Arc<ClientConfig>>>,
    idle: Mutex<HashMap<Target, Vec<Connection>>>,
    /// Connection attempts that outlived their call, at most one per target.
    background_connects: Mutex<HashMap<Target, AbortHandle>>,
    routes: Mutex<Routes>,
}

/// The key of the connection pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Target {
    node: u64,
    addr: SocketAddr,
    lane: Lane,
}

/// An open connection. Dropping it closes it, even during a call.
struct Connection {
    sender: SendRequest<Full<Bytes>>,
    driver: AbortHandle,
    source: IpAddr,
}

impl Connection {
    /// Whether this machine has given up the connection's source address. The kernel keeps such a connection open, but
    /// sends nothing on it.
    fn has_lost_its_source(&self) -> bool {
        UdpSocket::bind((self.source, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client").field(&self.0.identity.peer()).finish()
    }
}

impl Client {
    /// Creates a client that presents `identity`.
    pub fn new(identity: Arc<Identity>) -> Self {
        let (configs, idle, background_connects, routes) = Default::default();
        Self(Arc::new(Inner { identity, configs, idle, background_connects, routes }))
    }

    /// Replaces the table of nodes that have two addresses.
    pub fn set_routes(&self, nodes: impl IntoIterator<Item = (u64, [SocketAddr; 2])>) {
        self.routes().replace(nodes);
    }

    pub(crate) fn routes(&self) -> parking_lot::MutexGuard<'_, Routes> {
        self.0.routes.lock()
    }

    /// Like [`call`](Self::call), but uses only `addr`.
    pub(crate) async fn call_at(
        &self,
        node: u64,
        addr: SocketAddr,
        lane: Lane,
        path: &str,
        body: Bytes,
        within: Duration,
    ) -> Result<Bytes, CallError> {
        let call = Call { client: self, target: Target { node, addr, lane }, path, body, within, stream: false };
        let deadline = Instant::now() + within;
        let (connection, response) = call.send(deadline).await?;
        let (status, body) = call.receive(response, deadline).await?;
        call.client.return_to_pool(call.target, connection);
        self.routes().answered(node, addr);
        match status {
            StatusCode::OK => Ok(body),
            status => Err(call.refused(status, &body)),
        }
    }

    /// [`call`](Self::call) with JSON in both directions.
    pub async fn call_json<Req: Serialize + ?Sized, Resp: DeserializeOwned>(
        &self,
        node: u64,
        addr: SocketAddr,
        lane: Lane,
        path: &str,
        request: &Req,
        within: Duration,
    ) -> Result<Resp, CallError> {
        let unusable = |e: serde_json::Error| CallError::Request { node, path: path.to_owned(), source: Box::new(e) };
        let body = serde_json::to_vec(request).map_err(unusable)?;
        let answer = self.call(node, addr, lane, path, body.into(), within).await?;
        serde_json::from_slice(&answer).map_err(|source| CallError::Answer { node, path: path.to_owned(), source })
    }

    /// Opens a byte stream to `path` of a node, on a connection of its own. `within` bounds the opening only.
    pub async fn open_stream(
        &self,
        node: u64,
        addr: SocketAddr,
        lane: Lane,
        path: &str,
        body: Bytes,
        within: Duration,
    ) -> Result<ByteStream, CallError> {
        let (addr, within) = self.choose(node, addr, lane, path, within).await?;
        let call = Call { client: self, target: Target { node, addr, lane }, path, body, within, stream: true };
        let deadline = Instant::now() + within;
        let (connection, response) = call.send(deadline).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let (status, body) = call.receive(response, deadline).await?;
            return Err(call.refused(status, &body));
        }
        match timeout_at(deadline, hyper::upgrade::on(response)).await {
            Err(_) => Err(call.deadline_error(true)),
            Ok(Err(e)) => Err(call.lost(Box::new(e))),
            Ok(Ok(upgraded)) => {
                // The connection's driver finished when it handed over the stream.
                drop(connection);
                ByteStream::new::<TlsStream<TcpStream>>(upgraded).map_err(|e| call.lost(Box::new(e)))
            }
        }
    }

    /// Closes the idle connections to a node that was removed or changed its address.
    pub fn forget(&self, node: u64) {
        self.0.idle.lock().retain(|target, _| target.node != node);
        self.0.configs.lock().remove(&node);
    }

    fn config(&self, node: u64) -> Result<Arc<ClientConfig>, ConnectError> {
        if let Some(config) = self.0.configs.lock().get(&node) {
            return Ok(config.clone());
        }
        let config = client_config(&self.0.identity, node).map_err(ConnectError::Setup)?;
        self.0.configs.lock().insert(node, config.clone());
        Ok(config)
    }

    fn take_idle(&self, target: Target) -> Option<Connection> {
        let mut idle = std::iter::from_fn(|| self.0.idle.lock().get_mut(&target)?.pop());
        // Heartbeats and renewals are too frequent for the check, and a lost one is simply sent again.
        idle.find(|connection| target.lane == Lane::Raft || !connection.has_lost_its_source())
    }

    fn return_to_pool(&self, target: Target, connection: Connection) {
        let mut idle = self.0.idle.lock();
        let kept = idle.entry(target).or_default();
        kept.retain(|c| !c.sender.is_closed());
        if kept.len() < MAX_IDLE_CONNECTIONS && !connection.sender.is_closed() {
            kept.push(connection);
        }
    }

    /// Drops a target's idle connections after one has failed. If the peer lost power, each would cost another call its
    /// whole deadline.
    fn discard(&self, target: Target) {
        self.0.idle.lock().remove(&target);
    }

    /// Registers a background connection attempt. Returns false if the target already has one.
    fn register_background_connect(&self, target: Target, connecting: AbortHandle) -> bool {
        let mut connects = self.0.background_connects.lock();
        connects.retain(|_, task| !task.is_finished());
        match connects.entry(target) {
            Entry::Occupied(_) => false,
            Entry::Vacant(entry) => {
                entry.insert(connecting);
                true
            }
        }
    }

    async fn connect(&self, target: Target) -> Result<Connection, ConnectError> {
        let config = self.config(target.node)?;
        let stream = TcpStream::connect(target.addr).await.map_err(ConnectError::Network)?;
        tune(&stream).map_err(ConnectError::Network)?;
        let source = stream.local_addr().map_err(ConnectError::Network)?.ip();
        // The name is unused: the verifier checks the node id, not the address.
        let name = ServerName::IpAddress(target.addr.ip().into());
        let stream = TlsConnector::from(config).connect(name, stream).await.map_err(identity_or_network)?;
        let (sender, driver) = http1::Builder::new()
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|e| ConnectError::Network(std::io::Error::other(e)))?;
        let driver = tokio::spawn(async move {
            // Errors surface in the call in progress; an idle connection has no caller to report to.
            let _ = driver.with_upgrades().await;
        });
        Ok(Connection { sender, driver: driver.abort_handle(), source })
    }
}

/// The parameters of one call, for sending it and for its error messages.
struct Call<'a> {
    client: &'a Client,
    target: Target,
    path: &'a str,
    body: Bytes,
    within: Duration,
    stream: bool,
}

impl Call<'_> {
    /// Sends the request on an idle or new connection, and waits for the response head.
    async fn send(&self, deadline: Instant) -> Result<(Connection, Response<Incoming>), CallError> {
        let mut request = self.request()?;
        loop {
            let (mut connection, fresh) = match self.client.take_idle(self.target) {
                Some(connection) => (connection, false),
                None => (self.connect(deadline).await?, true),
            };
            // The connection was closed meanwhile. Nothing was sent, so try another.
            match timeout_at(deadline, connection.sender.ready()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) if !fresh => continue,
                Ok(Err(e)) => return Err(self.not_sent(identity_or_network(std::io::Error::other(e)))),
                Err(_) => return Err(self.deadline_error(false)),
            }
            let mut exchange = Box::pin(async move {
                let answered = connection.sender.try_send_request(request).await;
                (connection, answered)
            });
            match timeout_at(deadline, &mut exchange).await {
                Ok((connection, Ok(response))) => return Ok((connection, response)),
                Ok((_, Err(mut error))) => {
                    self.client.discard(self.target);
                    match error.take_message() {
                        Some(unsent) if !fresh => request = unsent,
                        Some(_) => {
                            return Err(self.not_sent(identity_or_network(std::io::Error::other(error.into_error()))));
                        }
                        None => return Err(self.broken(error.into_error(), fresh)),
                    }
                }
                Err(_) => {
                    if !fresh {
                        self.client.discard(self.target);
                    } else {
                        // The handshake may have used up the deadline. Keep the connection if a response arrives, to
                        // spare the next call that cost.
                        let (client, target) = (self.client.clone(), self.target);
                        tokio::spawn(async move {
                            let (connection, answered) = timeout(CONNECT_TIMEOUT, exchange).await.ok()?;
                            Limited::new(answered.ok()?.into_body(), MAX_BODY).collect().await.ok()?;
                            client.return_to_pool(target, connection);
                            Some(())
                        });
                    }
                    return Err(self.deadline_error(true));
                }
            }
        }
    }

    /// Opens a connection. The attempt outlives the call's deadline and is pooled for the next call: to a distant node
    /// the handshake takes longer than a heartbeat's deadline, so no heartbeat would otherwise get through.
    async fn connect(&self, deadline: Instant) -> Result<Connection, CallError> {
        let (client, target) = (self.client.clone(), self.target);
        let (sender, receiver) = oneshot::channel();
        let connecting = tokio::spawn(async move {
            let connected = timeout(CONNECT_TIMEOUT, client.connect(target)).await;
            let connected = connected.unwrap_or(Err(ConnectError::Timeout(CONNECT_TIMEOUT)));
            if let Err(Ok(unwanted)) = sender.send(connected) {
                client.return_to_pool(target, unwanted);
            }
        });
        match timeout_at(deadline, receiver).await {
            Ok(Ok(connected)) => connected.map_err(|e| self.not_sent(e)),
            Ok(Err(_)) => Err(self.not_sent(ConnectError::Network(std::io::ErrorKind::ConnectionAborted.into()))),
            Err(_) => {
                // One background attempt per target is enough.
                if !self.client.register_background_connect(target, connecting.abort_handle()) {
                    connecting.abort();
                }
                Err(self.deadline_error(false))
            }
        }
    }

    /// Reads the whole response body.
    async fn receive(&self, response: Response<Incoming>, deadline: Instant) -> Result<(StatusCode, Bytes), CallError> {
        let status = response.status();
        let error = match timeout_at(deadline, Limited::new(response.into_body(), MAX_BODY).collect()).await {
            Ok(Ok(body)) => return Ok((status, body.to_bytes())),
            Ok(Err(e)) => self.lost(e),
            Err(_) => self.deadline_error(true),
        };
        self.client.discard(self.target);
        Err(error)
    }

    fn request(&self) -> Result<Request<Full<Bytes>>, CallError> {
        let unusable = |source: Box<dyn StdError + Send + Sync>| CallError::Request {
            node: self.target.node,
            path: self.path.to_owned(),
            source,
        };
        if self.body.len() > MAX_BODY {
            return Err(unusable(format!("its body {}", Exceeded(PEER_MESSAGE_SIZE)).into()));
        }
        let mut request = Request::post(self.path)
            .header(HOST, self.target.addr.to_string())
            .header(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if self.stream {
            request = request
                .header(CONNECTION, HeaderValue::from_static("upgrade"))
                .header(UPGRADE, HeaderValue::from_static(PROTOCOL));
        }
        request.body(Full::new(self.body.clone())).map_err(|e| unusable(Box::new(e)))
    }

    fn not_sent(&self, source: ConnectError) -> CallError {
        CallError::NotSent { node: self.target.node, addr: self.target.addr, source }
    }

    fn lost(&self, source: Box<dyn StdError + Send + Sync>) -> CallError {
        CallError::Lost { node: self.target.node, addr: self.target.addr, path: self.path.to_owned(), source }
    }

    fn deadline_error(&self, sent: bool) -> CallError {
        let Target { node, addr, .. } = self.target;
        CallError::Deadline { node, addr, path: self.path.to_owned(), within: self.within, sent }
    }

    /// Classifies a connection failure during a request. In TLS 1.3 the server verifies our certificate after our side
    /// of the handshake is complete, so a certificate alert on the first request means that the server read nothing.
    fn broken(&self, error: hyper::Error, fresh: bool) -> CallError {
        match tls_error(&error) {
            Some(rustls::Error::AlertReceived(alert)) if fresh && about_certificate(*alert) => {
                self.not_sent(ConnectError::Identity(Box::new(error)))
            }
            _ => self.lost(Box::new(error)),
        }
    }

    fn refused(&self, status: StatusCode, body: &[u8]) -> CallError {
        match serde_json::from_slice::<Fault>(body) {
            Ok(fault) => CallError::Refused { node: self.target.node, path: self.path.to_owned(), fault },
            Err(e) => self.lost(format!("answered with HTTP status {status} and no explanation: {e}").into()),
        }
    }
}

/// Returns the rustls error in an error's chain, if any.
fn tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        // `io::Error::source` skips the wrapped error and returns that error's source.
        next = match error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

fn identity_or_network(error: std::io::Error) -> ConnectError {
    match tls_error(&error) {
        Some(rustls::Error::InvalidCertificate(reason)) => {
            if let CertificateError::Other(OtherError(reason)) = reason
                && let Some(wrong) = reason.downcast_ref::<WrongNode>()
            {
                return ConnectError::WrongNode(wrong.clone());
            }
            ConnectError::Identity(Box::new(error))
        }
        Some(rustls::Error::AlertReceived(alert)) if about_certificate(*alert) => {
            ConnectError::Identity(Box::new(error))
        }
        _ => ConnectError::Network(error),
    }
}

fn about_certificate(alert: AlertDescription) -> bool {
    use AlertDescription as A;
    matches!(
        alert,
        A::BadCertificate
            | A::UnsupportedCertificate
            | A::CertificateRevoked
            | A::CertificateExpired
            | A::CertificateUnknown
            | A::CertificateRequired
            | A::UnknownCA
            | A::AccessDenied
            | A::DecryptError
    )
}
