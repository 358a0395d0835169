//! A blocking HTTP client for one server, with a pool of connections. It follows no redirect and uses no proxy.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use url::{Position, Url};

use crate::error::{ErrorKind, Result, internal};
use crate::progress::Meter;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request may transfer nothing. There is no limit on the whole, so that a slow link works.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The unit in which an upload shows progress, in bytes.
const FRAME_SIZE: usize = 256 << 10;
/// The largest response in bytes.
const MAX_RESPONSE: usize = 256 << 20;

type Body = BoxBody<Bytes, Infallible>;
pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

pub(super) struct Client {
    runtime: Runtime,
    host: String,
    port: u16,
    tls: Option<TlsConnector>,
    idle: Mutex<Vec<SendRequest<Body>>>,
    meter: Meter,
}

impl Client {
    pub fn new(endpoint: &Url, ca_pem: Option<&str>, meter: &Meter) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        Ok(Self {
            runtime: runtime.map_err(internal)?,
            host: endpoint.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned(),
            port: endpoint.port_or_known_default().unwrap_or_default(),
            tls: (endpoint.scheme() == "https").then(|| connector(ca_pem)).transpose()?,
            idle: Mutex::default(),
            meter: meter.clone(),
        })
    }

    /// Sends a request once, and returns the response's status and body.
    pub fn send(
        &self,
        method: &Method,
        url: &Url,
        headers: &[(&str, &str)],
        content: &Bytes,
    ) -> std::result::Result<(StatusCode, Vec<u8>), Failure> {
        let moved = Arc::new(Notify::new());
        let mut request = Request::builder()
            .method(method)
            .uri(&url[Position::BeforePath..])
            .header(header::HOST, &url[Position::BeforeHost..Position::AfterPort]);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let body = if *method == Method::PUT {
            request = request.header(header::CONTENT_LENGTH, content.len());
            self.upload(content, &moved)
        } else {
            http_body_util::Empty::new().boxed()
        };
        let request = request.body(body)?;
        self.runtime.block_on(async {
            tokio::select! {
                response = self.exchange(request, &moved) => response,
                () = async { while timeout(IDLE_TIMEOUT, moved.notified()).await.is_ok() {} } => {
                    Err(format!("no data for {} s", IDLE_TIMEOUT.as_secs()).into())
                }
            }
        })
    }

    fn upload(&self, content: &Bytes, moved: &Arc<Notify>) -> Body {
        let frames: Vec<_> = content.chunks(FRAME_SIZE).map(|frame| content.slice_ref(frame)).collect();
        let (moved, meter) = (Arc::clone(moved), self.meter.clone());
        let stream = futures::stream::iter(frames).map(move |frame| {
            moved.notify_one();
            // The refresh of a lock is no sign that the operation makes progress.
            if frame.len() == FRAME_SIZE {
                meter.tick();
            }
            Ok(Frame::data(frame))
        });
        BoxBody::new(StreamBody::new(stream))
    }

    async fn exchange(
        &self,
        request: Request<Body>,
        moved: &Notify,
    ) -> std::result::Result<(StatusCode, Vec<u8>), Failure> {
        let mut connection = self.connection().await?;
        let (head, mut body) = connection.send_request(request).await?.into_parts();
        let mut content = Vec::new();
        while let Some(frame) = body.frame().await {
            moved.notify_one();
            content.extend_from_slice(&frame?.into_data().unwrap_or_default());
            if content.len() > MAX_RESPONSE {
                return Err("the response is too large".into());
            }
        }
        // After an error, the server may not have read the whole request.
        if head.status.is_success() {
            self.idle.lock().push(connection);
        }
        Ok((head.status, content))
    }

    async fn connection(&self) -> std::result::Result<SendRequest<Body>, Failure> {
        loop {
            let Some(mut connection) = self.idle.lock().pop() else { break };
            if connection.ready().await.is_ok() {
                return Ok(connection);
            }
        }
        let connect = async {
            let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
            stream.set_nodelay(true)?;
            match &self.tls {
                Some(tls) => handshake(tls.connect(ServerName::try_from(self.host.clone())?, stream).await?).await,
                None => handshake(stream).await,
            }
        };
        timeout(CONNECT_TIMEOUT, connect).await.map_err(|_| "the connection timed out")?
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> std::result::Result<SendRequest<Body>, Failure> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

fn connector(ca_pem: Option<&str>) -> Result<TlsConnector> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(match ca_pem {
        Some(pem) => CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect(),
        None => rustls_native_certs::load_native_certs().certs,
    });
    if roots.is_empty() {
        let place = if ca_pem.is_some() { "the target's CA file" } else { "this node" };
        return Err(ErrorKind::Invalid.because(format!("{place} has no CA certificate")));
    }
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(internal)?;
    Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()).into())
}
