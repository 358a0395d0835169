//! Sends the guard's renewal requests.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ha_rules::message::{Answer, Renew};
use model::{Incarnation, NodeId};
use rpc::{CallError, Client, Lane};
use tokio::sync::mpsc;

use super::process::Input;
use super::wire::Peers;

/// Path of [`Renew`] requests on the node port.
pub const LEASE_PATH: &str = "/lease";

/// The client for renewal requests, which uses the identity in the state directory.
pub(super) struct Renewals {
    identity_dir: PathBuf,
    client: Option<(IdentityKey, Client)>,
    /// The identity that is being loaded in the background.
    loading: Option<IdentityKey>,
    /// The files have changed since they were loaded. The old client is used until the new one is ready.
    is_stale: bool,
    /// A request to send once the identity is loaded.
    waiting: Option<(Renew, Option<NodeId>)>,
    inbox: mpsc::UnboundedSender<Input>,
}

/// The incarnation and node that an identity belongs to.
pub(super) type IdentityKey = (Incarnation, NodeId);

impl Renewals {
    pub fn new(identity_dir: PathBuf, inbox: mpsc::UnboundedSender<Input>) -> Self {
        Self { identity_dir, client: None, loading: None, is_stale: false, waiting: None, inbox }
    }

    /// Causes the identity to be reloaded before the next request.
    pub fn reload(&mut self) {
        self.is_stale = true;
    }

    /// Starts loading the identity for `key`, unless it is current.
    pub fn prepare(&mut self, key: IdentityKey) {
        let is_loaded = !self.is_stale && self.client.as_ref().is_some_and(|(loaded, _)| *loaded == key);
        if self.loading == Some(key) || is_loaded {
            return;
        }
        (self.loading, self.is_stale) = (Some(key), false);
        let (dir, inbox) = (self.identity_dir.clone(), self.inbox.clone());
        tokio::task::spawn_blocking(move || {
            let loaded = match rpc::Identity::load(&dir) {
                Ok(Some(identity)) if identity.node_id() == key.1.0 => Ok(Client::new(Arc::new(identity))),
                Ok(Some(_)) => Err("it belongs to another node".to_owned()),
                Ok(None) => Err(format!("there is none in {}", dir.display())),
                Err(error) => Err(crate::chain(&error)),
            };
            // The guard may have exited.
            let _ = inbox.send(Input::Identity(key, loaded));
        });
    }

    /// Handles the result of [`Self::prepare`], and sends any request that was waiting for it.
    pub fn on_loaded(&mut self, key: IdentityKey, loaded: Result<Client, String>, peers: &Peers, within: Duration) {
        self.loading = self.loading.filter(|loading| *loading != key);
        match loaded {
            Ok(client) => {
                self.client = Some((key, client));
                // A request of an earlier identity would start loading that one again, and so on without end.
                if let Some((renew, master)) = self.waiting.take_if(|(renew, _)| (renew.inc, renew.node) == key) {
                    self.send_renewal(&renew, master, peers, within);
                }
            }
            Err(why) => {
                self.is_stale = true;
                tracing::error!(why, "the node's identity can't be used to ask for a lease");
            }
        }
    }

    /// Sends a request to the master or, if it is unknown, to every possible master, on whichever network answers
    /// (N1). Each call has its own task, so a hung peer delays nothing. The timeout is one lease duration, since a later
    /// grant would already have expired.
    pub fn send_renewal(&mut self, renew: &Renew, master: Option<NodeId>, peers: &Peers, within: Duration) {
        let key = (renew.inc, renew.node);
        self.prepare(key);
        let Some((_, client)) = self.client.as_ref().filter(|(loaded, _)| *loaded == key) else {
            self.waiting = Some((renew.clone(), master));
            return;
        };
        let known = master.filter(|master| peers.nodes.contains_key(master));
        let all = peers.nodes.iter().map(|(node, address)| (*node, *address));
        client
            .set_routes(all.clone().filter_map(|(node, first)| Some((node.0, [first, *peers.secondary.get(&node)?]))));
        for (node, address) in all.filter(|(node, _)| known.is_none_or(|master| master == *node)) {
            let (client, renew, inbox) = (client.clone(), renew.clone(), self.inbox.clone());
            tokio::spawn(async move {
                let asked: Result<Answer, CallError> =
                    client.call_json(node.0, address, Lane::Raft, LEASE_PATH, &renew, within).await;
                match asked {
                    // The guard may have exited.
                    Ok(answer) => drop(inbox.send(Input::Answer(renew.q, answer))),
                    Err(error) => tracing::debug!(%node, error = crate::chain(&error), "no answer to a lease renewal"),
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use model::Generation;
    use rpc::{ClusterCa, NodeKey};

    use super::*;

    #[tokio::test]
    async fn a_request_of_a_discarded_identity_does_not_reload_the_new_one() {
        let (dir, inc, old, new) = (tempfile::tempdir().unwrap(), Incarnation::default(), NodeId(1), NodeId(4));
        let (ca, key) = (ClusterCa::generate("test").unwrap(), NodeKey::generate().unwrap());
        let certificate = ca.sign_csr(&key.csr_pem("node").unwrap(), uuid::Uuid::new_v4(), new.0).unwrap();
        let identity_dir = dir.path().join("identity");
        key.into_identity(&certificate, &ca.cert_pem()).unwrap().save(&identity_dir).unwrap();
        let (sender, mut inbox) = mpsc::unbounded_channel();
        let mut renewals = Renewals::new(identity_dir, sender);
        let (peers, lease) = (Peers::default(), Duration::from_secs(1));
        let mut finish_loading = async |renewals: &mut Renewals| {
            let Some(Input::Identity(key, loaded)) = inbox.recv().await else { panic!("nothing was loaded") };
            renewals.on_loaded(key, loaded, &peers, lease);
        };

        let renew = Renew { inc, node: old, generation: Generation(1), q: 1, without_address: 0, watchdog_s: None };
        renewals.send_renewal(&renew, None, &peers, lease);
        finish_loading(&mut renewals).await;
        renewals.prepare((inc, new));
        finish_loading(&mut renewals).await;
        renewals.prepare((inc, new));

        assert_eq!(renewals.client.as_ref().map(|(key, _)| *key), Some((inc, new)));
        assert_eq!(renewals.loading, None);

        // A request that waits for the right identity is sent.
        renewals.client = None;
        renewals.send_renewal(&Renew { node: new, ..renew }, None, &peers, lease);
        assert!(renewals.waiting.is_some());
        finish_loading(&mut renewals).await;
        assert!(renewals.waiting.is_none());
    }
}
