//! This node's certificates, which can be renewed without a restart.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::sync::Arc;

use data_encoding::BASE64;
use model::{Cluster, Uuid};
use parking_lot::Mutex;
use protocol::Failure;
use protocol::agent::FilePart;
use rpc::{CertResolver, Identity, NodeKey};
use tokio::sync::watch;

use crate::state_dir::StateDir;
use crate::to_failure;

/// The certificates that this node presents.
pub struct Certificates {
    state_dir: Arc<StateDir>,
    identity: Arc<Identity>,
    /// The key of the latest signing request.
    key: Mutex<Option<NodeKey>>,
    /// The remote API's certificate, if it differs from the node's.
    pub api: CertResolver,
    /// The certificate from ACME, for the clients that ask for one of its names.
    pub ordered: CertResolver,
    challenges: acme::Responder,
    /// Changes whenever the identity on disk does, so that the guard reloads it.
    pub changed: watch::Sender<Option<Uuid>>,
}

impl Certificates {
    /// Loads the certificate of the remote API, if one is configured.
    pub fn new(state_dir: Arc<StateDir>, identity: Arc<Identity>) -> Self {
        let api = match std::fs::read_to_string(state_dir.api_certificate()) {
            Ok(pem) => CertResolver::from_pem(&pem).unwrap_or_else(|error| {
                let (path, error) = (state_dir.api_certificate(), crate::chain(&error));
                tracing::error!(path = %path.display(), error, "the remote API presents the node's certificate instead");
                CertResolver::default()
            }),
            Err(error) => {
                if error.kind() != ErrorKind::NotFound {
                    tracing::error!(path = %state_dir.api_certificate().display(), %error, "cannot read the remote API's certificate");
                }
                CertResolver::default()
            }
        };
        let (ordered, challenges) = Default::default();
        Self { state_dir, identity, key: Mutex::default(), api, ordered, challenges, changed: watch::Sender::default() }
    }

    /// Returns when the first of the certificates expires, in seconds since 1970.
    pub fn first_expiry(&self) -> Option<i64> {
        self.identity.cert_resolver().expiry().into_iter().chain(self.api.expiry()).min()
    }

    /// Whether that is the remote API's own.
    pub fn is_api_first(&self) -> bool {
        self.api.expiry().is_some_and(|expiry| Some(expiry) == self.first_expiry())
    }

    /// Generates a key and returns its signing request in PEM.
    pub fn request(&self, name: &str) -> Result<String, Failure> {
        let key = NodeKey::generate().map_err(to_failure)?;
        let request = key.csr_pem(name).map_err(to_failure)?;
        *self.key.lock() = Some(key);
        Ok(request)
    }

    /// Installs the certificate issued for the latest request. New connections use it.
    pub fn install_signed(&self, certificate: &str) -> Result<(), Failure> {
        let key = self.key.lock();
        let Some(key) = &*key else {
            return Err(Failure::failed("the daemon was restarted since it asked for a certificate"));
        };
        let fresh = key.identity(certificate, &self.identity.ca_pem()).map_err(to_failure)?;
        self.install(&fresh)?;
        tracing::info!(target: "audit", "this node has a new certificate");
        Ok(())
    }

    /// Trusts a CA from now on; if `only`, exclusively.
    pub fn trust(&self, authority: &str, only: bool) -> Result<(), Failure> {
        // The lock also keeps `install_signed` from changing the files meanwhile.
        let _key = self.key.lock();
        let current = self.state_dir.identity().map_err(to_failure)?.ok_or_else(Failure::not_a_cluster)?;
        let kept = if only { String::new() } else { current.ca_pem() };
        self.install(&current.trusting(&(kept + authority)).map_err(to_failure)?)?;
        tracing::info!(target: "audit", only, "this node trusts a new CA");
        Ok(())
    }

    fn install(&self, fresh: &Identity) -> Result<(), Failure> {
        self.state_dir.renew_identity(fresh).map_err(to_failure)?;
        self.identity.renew(fresh);
        self.changed.send_replace(Some(Uuid::new_v4()));
        Ok(())
    }

    /// Answers the challenges of HTTP-01. Without any, it closes the port.
    pub async fn answer_challenges(&self, listen: Ipv4Addr, answers: acme::Answers) -> Result<(), Failure> {
        let outcome = self.challenges.serve((listen, acme::HTTP_PORT).into(), answers).await;
        outcome.map_err(|error| Failure::failed(format!("it can't open port {}: {error}", acme::HTTP_PORT)))
    }

    /// Sets the remote API's certificate from a PEM file; `None` reverts to the node's own.
    pub fn set_api_certificate(&self, file: Option<&FilePart>) -> Result<(), Failure> {
        let pem = file.map(|file| {
            let bytes = BASE64.decode(file.data.as_bytes()).map_err(to_failure)?;
            String::from_utf8(bytes).map_err(to_failure)
        });
        let pem = pem.transpose()?;
        let resolver = pem.as_deref().map_or_else(|| Ok(CertResolver::default()), CertResolver::from_pem);
        let resolver = resolver.map_err(to_failure)?;
        self.state_dir.save_api_certificate(pem.as_deref()).map_err(to_failure)?;
        self.api.replace_with(&resolver);
        tracing::info!(target: "audit", own = pem.is_some(), "the remote API has another certificate");
        Ok(())
    }
}

/// Returns the names and addresses under which browsers and `curl` reach a node. A witness is trusted only with its
/// vote, so it can't pose as the site at which administrators type their passwords.
pub fn hosts(name: &str, address: Ipv4Addr, is_witness: bool, cluster: &Cluster) -> Vec<String> {
    let mut hosts = vec![name.to_owned(), address.to_string()];
    if !is_witness {
        hosts.extend([cluster.name.clone(), cluster.address.to_string()]);
    }
    hosts
}
