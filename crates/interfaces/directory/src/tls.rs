//! How a directory's servers are verified: by the system's CAs, by a given CA, or by pinned certificates.

use std::sync::{Arc, OnceLock};

use data_encoding::HEXLOWER;
use model::directory::Directory;
use ring::digest::{SHA256, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use crate::Error;

/// Returns the trusted CAs. The system's are read each time, so that a change needs no restart.
pub(crate) async fn roots(directory: &Directory) -> Result<Vec<CertificateDer<'static>>, Error> {
    match &directory.ca_certificate {
        Some(pem) => http_client::parse_roots(pem).map_err(|text| Error::Unavailable(text.into())),
        None if !directory.fingerprints.is_empty() => Ok(Vec::new()),
        None => Ok(tokio::task::spawn_blocking(http_client::system_roots).await.unwrap_or_default()),
    }
}

/// Verifies the server of one connection.
#[derive(Debug)]
pub(crate) struct Verifier {
    roots: RootCertStore,
    /// If there are any, they alone count: the certificate that Samba makes for itself has no name that could be checked.
    fingerprints: Vec<String>,
    algorithms: WebPkiSupportedAlgorithms,
    /// What to tell the user, once a certificate was refused.
    refusal: OnceLock<String>,
}

impl Verifier {
    pub fn new(certificates: &[CertificateDer<'static>], fingerprints: &[String]) -> Arc<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        let algorithms = http_client::provider().signature_verification_algorithms;
        Arc::new(Self { roots, fingerprints: fingerprints.to_vec(), algorithms, refusal: OnceLock::new() })
    }

    pub fn client_config(self: &Arc<Self>) -> Result<Arc<ClientConfig>, rustls::Error> {
        let builder =
            ClientConfig::builder_with_provider(http_client::provider()).with_safe_default_protocol_versions()?;
        let verifier = Arc::clone(self) as Arc<dyn ServerCertVerifier>;
        Ok(Arc::new(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth()))
    }

    pub fn refusal(&self) -> Option<String> {
        self.refusal.get().cloned()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let fingerprint = HEXLOWER.encode(digest(&SHA256, end_entity).as_ref());
        let outcome = if self.fingerprints.is_empty() {
            ParsedCertificate::try_from(end_entity).and_then(|certificate| {
                let algorithms = self.algorithms.all;
                verify_server_cert_signed_by_trust_anchor(&certificate, &self.roots, intermediates, now, algorithms)?;
                verify_server_name(&certificate, server_name)
            })
        } else if self.fingerprints.contains(&fingerprint) {
            Ok(())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        };
        if let Err(error) = &outcome {
            let why = if self.fingerprints.is_empty() { crate::quoted(error) } else { "it is not pinned".into() };
            self.refusal.get_or_init(|| {
                format!(
                    "its certificate is not trusted ({why}). Give its CA, or its fingerprint after comparing it on the \
                     server: {fingerprint}"
                )
            });
        }
        outcome.map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
