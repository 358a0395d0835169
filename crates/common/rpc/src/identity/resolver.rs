//! The certificate presented in TLS handshakes, replaceable while ports and connections are open.

use std::sync::Arc;

use parking_lot::RwLock;
use rustls::SignatureScheme;
use rustls::client::{ResolvesClientCert, verify_server_name};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use x509_parser::x509::X509Version;

use super::IdentityError;
use crate::tls::provider;

/// An optional certificate chain with its key. Clones share their contents.
#[derive(Clone, Debug, Default)]
pub struct CertResolver(Arc<RwLock<Option<Arc<CertifiedKey>>>>);

impl CertResolver {
    pub(super) fn new(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<Self, IdentityError> {
        let certified = CertifiedKey::from_der(chain, key, &provider());
        let certified = certified.map_err(|source| IdentityError::Unusable { source })?;
        Ok(Self(Arc::new(RwLock::new(Some(Arc::new(certified))))))
    }

    /// Parses a certificate chain and its key from PEM, and checks that they match.
    pub fn from_pem(pem: &str) -> Result<Self, IdentityError> {
        let unreadable = |what| move |source| IdentityError::Pem { what, source };
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let chain = chain.map_err(unreadable("the certificate"))?;
        let Some(leaf) = chain.first() else {
            let (what, reason) = ("the file", "there is no certificate in it".to_owned());
            return Err(IdentityError::Certificate { what, reason });
        };
        if x509_parser::parse_x509_certificate(leaf).is_ok_and(|(_, leaf)| leaf.version() != X509Version::V3) {
            let reason = "it must be of X.509 version 3. Create one with 'openssl req -x509 -key KEY -days 365 \
                          -subj /CN=CLUSTER -addext subjectAltName=DNS:CLUSTER'";
            return Err(IdentityError::Certificate { what: "the certificate", reason: reason.into() });
        }
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(unreadable("the private key"))?;
        Self::new(chain, key)
    }

    /// Makes this resolver and all its clones present the certificate of `replacement`.
    pub fn replace_with(&self, replacement: &Self) {
        let new = replacement.current();
        *self.0.write() = new;
    }

    /// Returns the earliest expiry time in the chain, in seconds since 1970; `None` if there is no certificate.
    pub fn expiry(&self) -> Option<i64> {
        let current = self.current()?;
        let parsed = current.cert.iter().filter_map(|der| x509_parser::parse_x509_certificate(der).ok());
        parsed.map(|(_, certificate)| certificate.validity().not_after.timestamp()).min()
    }

    /// Returns the certificate if it is valid for this name.
    pub(crate) fn current_for(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        let current = self.current()?;
        let leaf = ParsedCertificate::try_from(current.cert.first()?).ok()?;
        verify_server_name(&leaf, &ServerName::try_from(name).ok()?).ok()?;
        Some(current)
    }

    pub(crate) fn current(&self) -> Option<Arc<CertifiedKey>> {
        self.0.read().clone()
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current()
    }
}

impl ResolvesClientCert for CertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.current()
    }

    fn has_certs(&self) -> bool {
        true
    }
}
