//! Joining: how a machine without a certificate becomes a node.
//!
//! `gnt-node add` on the master prints a [`JoinToken`]. The new machine generates a key, connects to port 5080, and
//! verifies that the server's certificate was signed by the CA whose fingerprint is in the token. Only then does it
//! send the token's secret and its signing request. The cluster compares the secret with the stored digest, and
//! responds with the node's certificate.

mod client;
mod token;

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use serde::{Deserialize, Serialize};

pub use client::{JoinError, join, join_client_config};
pub use token::{JoinSecret, JoinToken, SecretDigest, TokenError};

use crate::identity::{CertResolver, Identity};
use crate::tls::{TlsError, provider};

/// Where a [`JoinRequest`] is posted on port 5080, as JSON. Answered with a [`JoinReply`], or with a
/// [`Fault`](crate::Fault) and its status.
pub const JOIN_PATH: &str = "/cardume/join";

/// The request of a joining machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The token's secret.
    pub secret: JoinSecret,
    /// The machine's name.
    pub node_name: String,
    /// Its certificate signing request, in PEM.
    pub csr_pem: String,
    /// Further details about the machine, opaque to this crate.
    #[serde(default)]
    pub extra: serde_json::Value,
}

/// The response to a [`JoinRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinReply {
    /// The node's certificate in PEM, which contains its id.
    pub cert_pem: String,
    /// The cluster CA's certificate, in PEM.
    pub ca_pem: String,
    /// Further details about the cluster, opaque to this crate.
    #[serde(default)]
    pub extra: serde_json::Value,
}

/// The ALPN protocol that a joining machine offers.
pub(crate) const JOIN_PROTOCOL: &[u8] = b"cardume-join";

/// Returns the TLS configuration of port 5080: TLS 1.2 or 1.3, without client certificates. A joining machine gets the
/// node's certificate and the CA's, since it knows only the CA's fingerprint. Other clients get the certificate in
/// `named` if they ask for one of its names, and otherwise that in `api`, if any.
pub fn join_server_config(
    identity: &Identity,
    api: &CertResolver,
    named: &CertResolver,
) -> Result<Arc<ServerConfig>, TlsError> {
    let resolver = AlpnCertResolver { node: identity.cert_resolver().clone(), api: api.clone(), named: named.clone() };
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13, &TLS12])?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Selects the certificate for port 5080 by ALPN and SNI.
#[derive(Debug)]
struct AlpnCertResolver {
    node: CertResolver,
    api: CertResolver,
    named: CertResolver,
}

impl ResolvesServerCert for AlpnCertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let joins = hello.alpn().is_some_and(|mut offered| offered.any(|protocol| protocol == JOIN_PROTOCOL));
        let api = if joins {
            None
        } else {
            hello.server_name().and_then(|name| self.named.current_for(name)).or_else(|| self.api.current())
        };
        api.or_else(|| self.node.current())
    }
}
