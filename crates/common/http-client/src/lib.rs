//! The HTTP client for servers outside the cluster: alert targets and S3.
//!
//! It is `reqwest` with these rules: only the given CAs are trusted, no redirect is followed, the proxy is the one in
//! the process's environment, and no error contains a login or the path of a URL. Dropping a future cancels its request.

mod proxy;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

pub use reqwest::{Body, Method, RequestBuilder, Response, StatusCode, header};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use url::Url;

/// Why a request has no complete response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This variable of the environment is invalid. Its value may contain a password.
    #[error("the daemon's {0} is not of the form http://[USER:PASSWORD@]HOST:PORT")]
    InvalidProxy(&'static str),
    /// The server is unreachable.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The proxy is unreachable, or does not connect to the server.
    #[error("cannot connect through the proxy: {0}")]
    Proxy(String),
    /// The server's certificate is refused, for example. Another attempt would not help.
    #[error("TLS failed: {0}")]
    Tls(#[from] rustls::Error),
    /// The exchange broke off.
    #[error("{0}")]
    Transfer(String),
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Self {
        let error = error.without_url();
        let cause = root_cause(&error);
        match cause.downcast_ref::<rustls::Error>() {
            Some(tls) => Self::Tls(tls.clone()),
            None if !error.is_connect() => Self::Transfer(cause.to_string()),
            None if error.is_timeout() => Self::Connect("the connection timed out".into()),
            None => Self::Connect(cause.to_string()),
        }
    }
}

/// The outer errors only name the library's layers.
fn root_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => root_cause(wrapped),
        None => error.source().map_or(error, root_cause),
    }
}

/// Returns the `HOST:PORT` to which a [`Client`] connects for a server: its own, or that of its proxy.
pub fn first_hop(server: &Url) -> Result<String, Error> {
    let proxy = proxy::select(server, |name| std::env::var(name).unwrap_or_default())?;
    let hop = proxy.as_ref().unwrap_or(server);
    Ok(format!("{}:{}", hop.host_str().unwrap_or_default(), hop.port_or_known_default().unwrap_or_default()))
}

/// Reads the system's CA certificates. Blocks.
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs.into_iter().filter(is_usable_root).collect()
}

/// Reads the CA certificates that a user has given in PEM, or says why they are refused.
pub fn parse_roots(pem: &str) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    if pem.contains("PRIVATE KEY") {
        return Err("the CA file contains a private key, and would be stored unencrypted");
    }
    match CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(roots) if !roots.is_empty() && roots.iter().all(is_usable_root) => Ok(roots),
        _ => Err("the CA file must consist of certificates in PEM"),
    }
}

/// Whether servers can be verified with this certificate.
pub fn is_usable_root(certificate: &CertificateDer<'_>) -> bool {
    RootCertStore::empty().add(certificate.clone()).is_ok()
}

/// A client for one server, with a pool of connections.
pub struct Client {
    inner: reqwest::Client,
    has_proxy: bool,
}

impl Client {
    /// Returns a client that connects when it is first used. All timeouts but `connect_timeout` are the caller's.
    pub fn new(server: &Url, roots: Vec<CertificateDer<'static>>, connect_timeout: Duration) -> Result<Self, Error> {
        Self::with_proxy(proxy::select(server, |name| std::env::var(name).unwrap_or_default())?, roots, connect_timeout)
    }

    fn with_proxy(
        proxy: Option<Url>,
        roots: Vec<CertificateDer<'static>>,
        connect_timeout: Duration,
    ) -> Result<Self, Error> {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(roots);
        let tls = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(store)
            .with_no_client_auth();
        let builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .user_agent(concat!("cardume/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(connect_timeout)
            // By default, an upload would fail when a busy server reads nothing for 30 s.
            .tcp_user_timeout(None);
        let builder = match &proxy {
            Some(url) => builder.proxy(reqwest::Proxy::all(url.as_str())?),
            None => builder.no_proxy(),
        };
        Ok(Self { inner: builder.build()?, has_proxy: proxy.is_some() })
    }

    /// Begins a request for [`Client::send`]. The URL must be one of the client's server.
    pub fn request(&self, method: Method, url: &Url) -> RequestBuilder {
        self.inner.request(method, url.clone())
    }

    /// Sends a request, and returns when the head of the response has arrived.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response, Error> {
        request.send().await.map_err(|error| match error.into() {
            Error::Connect(cause) if self.has_proxy => Error::Proxy(cause),
            error => error,
        })
    }
}

/// Returns the cryptography for TLS with servers outside the cluster.
#[expect(deprecated, reason = "the provider with post-quantum key exchange needs cmake; see deny.toml")]
pub fn provider() -> Arc<CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}
