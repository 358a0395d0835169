//! The certificates with which a target's server is verified.

use http_client::{parse_roots, system_roots};
use rustls::pki_types::CertificateDer;

use crate::Error;

/// A private CA, or else the system's CAs.
pub(crate) struct Roots(Option<Vec<CertificateDer<'static>>>);

impl Roots {
    pub fn new(pem: Option<&str>, uses_tls: bool) -> Result<Self, Error> {
        let Some(pem) = pem else { return Ok(Self(None)) };
        if !uses_tls {
            return Err(Error::new("a CA has no effect without TLS"));
        }
        parse_roots(pem).map(|roots| Self(Some(roots))).map_err(Error::new)
    }

    /// Returns the certificates. The system's are read each time, so that a change needs no restart.
    pub async fn load(&self) -> Vec<CertificateDer<'static>> {
        match &self.0 {
            Some(roots) => roots.clone(),
            None => fsutil::blocking(system_roots).await,
        }
    }
}

/// Returns a host as a resolver and TLS take it: an IPv6 address without its brackets.
pub(crate) fn host_of(url: &url::Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}
