//! Webhooks and heartbeats: one HTTP/1.1 request on a connection of its own. Redirects are not followed.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, CONNECTION, HOST, USER_AGENT};
use hyper::http::request::Builder;
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use model::alert::Format;
use percent_encoding::percent_decode_str;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use url::{Position, Url};

use crate::tls::{Roots, host_of};
use crate::{Error, Form, formats};

/// The statuses by which a server objects to the size or content of a body.
const REFUSALS: [StatusCode; 3] =
    [StatusCode::BAD_REQUEST, StatusCode::PAYLOAD_TOO_LARGE, StatusCode::UNPROCESSABLE_ENTITY];

pub(crate) struct Endpoint {
    url: Url,
    path: Uri,
    roots: Roots,
}

impl Endpoint {
    pub fn new(url: &str, ca: Option<&str>) -> Result<Self, Error> {
        let invalid = |why: &dyn std::fmt::Display| Error::new(format!("the URL is invalid ({why})"));
        if !url.starts_with("https://") && !url.starts_with("http://") {
            return Err(Error::new("the URL must begin with https:// or http://"));
        }
        // The parser would silently drop some of them.
        if url.contains(char::is_control) {
            return Err(invalid(&"control character"));
        }
        let url = Url::parse(url).map_err(|error| invalid(&error))?;
        let path = url[Position::BeforePath..Position::AfterQuery].parse().map_err(|error| invalid(&error))?;
        let endpoint = Self { roots: Roots::new(ca, url.scheme() == "https")?, url, path };
        if endpoint.authorization().is_some() && endpoint.url.scheme() != "https" {
            return Err(Error::new("the login in the URL would be sent in clear text; use https://"));
        }
        Ok(endpoint)
    }

    /// The scheme, host and port.
    pub fn origin(&self) -> String {
        self.url.origin().ascii_serialization()
    }

    fn authorization(&self) -> Option<String> {
        let login = format!("{}:{}", self.url.username(), self.url.password().unwrap_or_default());
        let decoded: Vec<u8> = percent_decode_str(&login).collect();
        (login != ":").then(|| format!("Basic {}", data_encoding::BASE64.encode(&decoded)))
    }

    pub async fn get(&self) -> Result<(), Error> {
        self.request(Request::get(&self.path), Vec::new()).await
    }

    /// Returns the chat that the URL of a Telegram bot names.
    pub fn chat_id(&self) -> Option<String> {
        self.url.query_pairs().find(|(key, value)| key == "chat_id" && !value.is_empty()).map(|(_, id)| id.into())
    }

    pub async fn post(&self, format: Option<Format>, form: Form) -> Result<(), Error> {
        let (request, body) = formats::encode(Request::post(&self.path), format, self.chat_id(), form);
        self.request(request, body).await
    }

    async fn request(&self, request: Builder, body: Vec<u8>) -> Result<(), Error> {
        let mut request = request
            .header(HOST, &self.url[Position::BeforeHost..Position::AfterPort])
            .header(USER_AGENT, format!("cardume/{}", protocol::VERSION))
            .header(CONNECTION, "close");
        if let Some(login) = self.authorization() {
            request = request.header(AUTHORIZATION, login);
        }
        let request = request.body(Full::from(body)).map_err(Error::new)?;

        let (host, port) = (host_of(&self.url), self.url.port_or_known_default().unwrap_or_default());
        let socket =
            TcpStream::connect((host, port)).await.map_err(|it| Error::new(format!("cannot connect: {it}")))?;
        if self.url.scheme() == "http" {
            return exchange(socket, request).await;
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.roots.load().await?);
        let config = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .map_err(Error::new)?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from(host.to_owned()).map_err(Error::new)?;
        let stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await;
        exchange(stream.map_err(|error| Error::new(format!("TLS failed: {error}")))?, request).await
    }
}

/// Sends the request, and reads no further than the head of the response.
async fn exchange(stream: impl AsyncRead + AsyncWrite + Unpin, request: Request<Full<Bytes>>) -> Result<(), Error> {
    let failed = |error: hyper::Error| Error::new(protocol::chain(&error));
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    // A connection that ends, in whatever way, also resolves the response.
    let drive = async {
        drop(connection.await);
        std::future::pending().await
    };
    let response = tokio::select! {
        response = sender.send_request(request) => response,
        never = drive => never,
    };
    match response.map_err(failed)?.status() {
        status if status.is_success() => Ok(()),
        status => {
            Err(Error { is_refusal: REFUSALS.contains(&status), ..Error::new(format!("the server answered {status}")) })
        }
    }
}
