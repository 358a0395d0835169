//! Connections between nodes: mutual TLS on the replication port.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use model::{Node, NodeId, RunId, State, limits};
use parking_lot::Mutex;
use rpc::{Identity, PeerIdentity, Quota};
use rustls::{ClientConfig, ServerConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use super::chain::Chain;
use super::exchange::{Exchange, FetchRequest};
use super::link::{LinkError, read_frame};
use crate::wire::{self, Frame, Hello};

/// Timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long an incoming connection may take to send its Hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after `accept` fails for lack of file descriptors or memory.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum bytes encrypted for one system call. The default of 64 KiB slows large writes.
const TLS_SEND_BYTES: usize = 256 << 10;

/// Opens connections to other nodes.
pub(crate) struct Connector {
    identity: Arc<Identity>,
    own: NodeId,
    states: watch::Receiver<Arc<State>>,
    port: u16,
    /// One configuration per node, which accepts only that node's certificate.
    configs: Mutex<BTreeMap<NodeId, Arc<ClientConfig>>>,
}

impl Connector {
    pub fn new(identity: Arc<Identity>, own: NodeId, states: watch::Receiver<Arc<State>>, port: u16) -> Self {
        Self { identity, own, states, port, configs: Mutex::default() }
    }

    /// Resolves when a node is to be reached at another address than now, as at the start and end of a fallback.
    pub(super) fn address_changed(
        &self,
        node: NodeId,
        mut states: watch::Receiver<Arc<State>>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let own = self.own;
        let address = states.borrow().replication_address(own, node);
        async move {
            let is_closed = states.wait_for(|state| state.replication_address(own, node) != address).await.is_err();
            if is_closed {
                std::future::pending().await
            }
        }
    }

    /// Connects to a node and verifies its identity.
    pub(super) async fn connect(&self, node: NodeId) -> Result<client::TlsStream<TcpStream>, LinkError> {
        let ip = self.states.borrow().replication_address(self.own, node).ok_or(LinkError::NoAddress)?;
        let address = SocketAddr::from((ip, self.port));
        let config = self.config(node).map_err(|error| LinkError::Connect(io::Error::other(error)))?;
        let connect = async {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let enlarge = |tls: &mut rustls::ClientConnection| tls.set_buffer_limit(Some(TLS_SEND_BYTES));
            // Certificates identify nodes, not addresses, and the configuration already names the node.
            TlsConnector::from(config).connect_with(address.ip().into(), stream, enlarge).await
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect).await;
        connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(LinkError::Connect)
    }

    fn config(&self, node: NodeId) -> Result<Arc<ClientConfig>, rpc::tls::TlsError> {
        let mut configs = self.configs.lock();
        if let Some(config) = configs.get(&node) {
            return Ok(config.clone());
        }
        let config = rpc::tls::client_config(&self.identity, node.0)?;
        configs.insert(node, config.clone());
        Ok(config)
    }
}

pub(crate) type IncomingStream = server::TlsStream<rpc::tls::Socket>;

/// An incoming connection that has sent its Hello.
pub(crate) struct Incoming {
    pub stream: IncomingStream,
    pub hello: Hello,
}

/// Moves a socket to the current runtime, so that its data no longer wakes the listener's threads.
pub(crate) fn move_here(stream: &mut IncomingStream) -> io::Result<()> {
    let socket = stream.get_mut().0.get_mut();
    *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
    Ok(())
}

/// What the first frame of an incoming connection asks for.
pub(crate) enum Accepted {
    Link(Incoming),
    Fetch(FetchRequest),
    Checkpoints(RunId, IncomingStream),
}

/// Accepts connections forever and passes each to `serve` once its first frame has arrived. Unwanted connections are
/// dropped; the primary retries.
pub(crate) async fn accept<F: Future<Output = ()> + Send>(
    listener: TcpListener,
    identity: Arc<Identity>,
    tls: Arc<ServerConfig>,
    states: watch::Receiver<Arc<State>>,
    serve: impl Fn(NodeId, Accepted) -> F + Clone + Send + Sync + 'static,
) {
    // A connection counts against its quota until the Hello. Unknown addresses are not rejected outright, because
    // routing may change a node's source address.
    let node_quota = Quota::new(limits::TLS_HANDSHAKES, limits::TLS_HANDSHAKES_PER_ADDRESS);
    let other_quota = Quota::new(limits::REPLICATION_HANDSHAKES, limits::REPLICATION_HANDSHAKES_PER_ADDRESS);
    let acceptor = TlsAcceptor::from(tls);
    let mut handshakes = JoinSet::new();
    loop {
        while handshakes.try_join_next().is_some() {}
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // An error of one connection is transient; exhausted resources need time to be freed.
                if !matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset) {
                    tracing::warn!(%error, "cannot accept replication connections for now");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
                continue;
            }
        };
        let has_address = |node: &Node| node.secondary_ip == from.ip() || node.primary_ip == from.ip();
        let quota = if states.borrow().nodes.values().any(has_address) { &node_quota } else { &other_quota };
        let Some(permit) = quota.admit(from.ip()) else { continue };
        let (acceptor, identity, serve) = (acceptor.clone(), identity.clone(), serve.clone());
        handshakes.spawn(async move {
            let result = tokio::time::timeout(HELLO_TIMEOUT, handshake(acceptor, &identity, stream)).await;
            drop(permit);
            match result {
                Ok(Ok((node, accepted))) => serve(node, accepted).await,
                Ok(Err(LinkError::Decode(error @ wire::DecodeError::Version(_)))) => {
                    tracing::warn!(%from, %error, "replication connection refused: the nodes run different versions");
                }
                Ok(Err(error)) => tracing::debug!(%from, error = %Chain(&error), "replication connection dropped"),
                Err(_) => tracing::debug!(%from, "replication connection dropped: timed out waiting for its Hello"),
            }
        });
    }
}

/// Performs the TLS handshake and reads the Hello.
async fn handshake(
    acceptor: TlsAcceptor,
    identity: &Identity,
    stream: TcpStream,
) -> Result<(NodeId, Accepted), LinkError> {
    stream.set_nodelay(true)?;
    let mut stream = acceptor.accept(rpc::tls::socket(stream)).await?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let peer = certificate.and_then(|certificate| PeerIdentity::of(certificate).ok());
    let Some(peer) = peer.filter(|peer| peer.cluster == identity.cluster_id()) else {
        return Err(io::Error::other("its certificate does not belong to a node of this cluster").into());
    };
    match read_frame(&mut stream).await? {
        (Frame::Hello(hello), _) => Ok((NodeId(peer.node), Accepted::Link(Incoming { stream, hello }))),
        (Frame::Fetch { disk, id, keeps }, _) => {
            Ok((NodeId(peer.node), Accepted::Fetch(FetchRequest { exchange: Exchange(stream), disk, id, keeps })))
        }
        (Frame::Checkpoints { session }, _) => Ok((NodeId(peer.node), Accepted::Checkpoints(session, stream))),
        _ => Err(io::Error::other("its first frame is not a Hello").into()),
    }
}
