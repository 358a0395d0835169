//! The master's key management: distributing keys, encrypting secrets and signing snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use agent::{KeySet, Readers};
use model::secret::{Ciphertext, digest, was_exposed};
use model::{Command, Generation, Keys, Node, NodeId, Secret, State, Uuid};
use protocol::Failure;
use rpc::Lane;
use tokio::time::Instant;

use crate::term::MasterTerm;

/// Path on the node port. The request carries a [`KeySet`].
pub const KEYS_PATH: &str = "/keys";

/// Timeout for a node to store keys.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks for pending work.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which keys are sent again to a node that has them, in case its file was moved away.
const RESEND_INTERVAL: Duration = Duration::from_secs(60);
/// Size at which a batch of re-encrypted secrets is closed; the last secret may exceed it.
const BATCH_BYTES: usize = 64 << 10;

/// Returns the nodes that get keys from the master.
pub(super) fn recipients(state: &State, master: NodeId) -> impl Iterator<Item = (NodeId, &Node)> {
    let all = state.nodes.iter().map(|(id, node)| (*id, node));
    all.filter(move |(id, node)| *id != master && !node.is_witness() && !node.offline)
}

/// Re-encrypts with `key` the secrets that do not use it yet, as many as fit into one Raft entry.
fn replacements(state: &State, keys: &KeySet, key: Uuid) -> Result<BTreeMap<u64, Secret>, Failure> {
    let (mut state, mut batch, mut bytes) = (state.clone(), BTreeMap::new(), 0);
    let of_targets = state.alerts.secrets_mut().chain(state.backups.secrets_mut()).chain(state.ceph.secrets_mut());
    let mut of_targets: Vec<String> = of_targets.map(|secret| secret.clone()).collect();
    of_targets.extend(state.acme.iter().flat_map(|acme| &acme.certificate).map(|it| it.key.0.clone()));
    for old in state.secrets_mut().into_iter().filter(|it| Ciphertext::parse(it).is_none_or(|it| it.key != key)) {
        let readers = if of_targets.contains(old) { Readers::Servers } else { Readers::Candidates };
        let new = keys.encrypt_for(readers, key, &keys.decrypt_for(readers, old)?, was_exposed(old))?;
        bytes += new.len();
        batch.insert(digest(old), Secret(new));
        if bytes > BATCH_BYTES {
            break;
        }
    }
    Ok(batch)
}

impl MasterTerm {
    /// Sends a node the keys that it may have.
    pub(crate) async fn send_keys(&self, id: NodeId) -> Result<(), String> {
        let (member, state) = (&self.member, self.member.state());
        let Some((_, node)) = recipients(&state, member.id).find(|(it, _)| *it == id) else { return Ok(()) };
        let keys = member.state_dir.keyring.keys();
        let keys = if node.master_candidate { KeySet::clone(&keys) } else { keys.without_encryption() };
        member.call(id, Lane::Control, KEYS_PATH, &self.envelope(keys, None), STORE_TIMEOUT).await
    }

    /// Sends all servers their keys. Returns those that have not stored them, with the reason.
    pub(super) async fn distribute_keys(&self) -> Vec<(NodeId, String)> {
        let state = self.member.state();
        let sent = recipients(&state, self.member.id)
            .map(|(id, _)| async move { Some((id, self.send_keys(id).await.err()?)) });
        futures::future::join_all(sent).await.into_iter().flatten().collect()
    }

    /// Fails unless every server that is not offline has its keys: each candidate must be able to succeed this master.
    async fn require_distribution(&self) -> Result<(), Failure> {
        match self.distribute_keys().await.first() {
            None => Ok(()),
            Some((node, why)) => Err(Failure::failed(format!(
                "Node '{}' has not stored the new cluster key ({why}), so the key is not used yet. Start the node, or mark \
                 it offline",
                self.member.state().node_name(*node)
            ))),
        }
    }

    async fn generate_key(&self) -> Result<Uuid, Failure> {
        let (id, key) = KeySet::generate()?;
        self.member.store_keys(key).await.map(|()| id)
    }

    /// See [`jobs::World::new_key`].
    pub(crate) async fn make_key(&self) -> Result<Uuid, Failure> {
        let id = self.generate_key().await?;
        self.require_distribution().await.map(|()| id)
    }

    /// See [`jobs::World::reencrypt`].
    pub(crate) async fn encrypt_state(&self) -> Result<(), Failure> {
        loop {
            let (state, keys) = (self.member.state(), self.member.state_dir.keyring.keys());
            let Some(key) = state.keys.as_ref().map(|keys| keys.encryption) else { return Ok(()) };
            let batch = rpc::offload(move || replacements(&state, &keys, key)).await?;
            if batch.is_empty() {
                return Ok(());
            }
            self.submit(vec![Command::Reencrypt(batch)]).await?;
        }
    }

    /// Enables encryption and signing in a cluster of the first release, which had no keys. Idempotent.
    pub(crate) async fn enable_keys(&self) -> Result<(), Failure> {
        let mut proposed = self.first_key.lock().await;
        let state = self.member.state();
        if state.keys.is_none() {
            let encryption = match *proposed {
                Some(key) => key,
                None => *proposed.insert(self.generate_key().await?),
            };
            self.require_distribution().await?;
            let verifying = [consensus::verifying_key(self.member.signer.authority(&state)?.public_key())].into();
            // Disks of kernel DRBD keep their secrets until the administrator replaces them.
            self.submit(vec![Command::SetKeys(Keys { encryption, drbd: None, verifying })]).await?;
        }
        self.encrypt_state().await
    }

    /// Keeps the servers supplied with keys, and finishes what an earlier master has begun. Runs for the whole term.
    pub(crate) async fn maintain_keys(&self) {
        let mut views = self.log().watch_configuration();
        let mut sent: BTreeMap<NodeId, (Generation, bool, Instant)> = BTreeMap::new();
        let mut is_encrypted = false;
        loop {
            let state = Arc::clone(&views.borrow_and_update().state);
            let is_due = |(id, node): &(NodeId, &Node)| {
                !node.dead
                    && sent.get(id).is_none_or(|(generation, was_candidate, at)| {
                        (*generation, *was_candidate) != (node.generation, node.master_candidate)
                            || at.elapsed() > RESEND_INTERVAL
                    })
            };
            let due = recipients(&state, self.member.id).filter(is_due).map(|(id, node)| async move {
                self.send_keys(id).await.ok()?;
                Some((id, (node.generation, node.master_candidate, Instant::now())))
            });
            let done = futures::future::join_all(due).await;
            sent.extend(done.into_iter().flatten());
            if !is_encrypted {
                let outcome = self.enable_keys().await;
                is_encrypted =
                    outcome.inspect_err(|failure| tracing::debug!(%failure, "secrets are not encrypted yet")).is_ok();
            }
            let roles = |state: &State| state.nodes.values().map(|it| it.master_candidate).collect::<Vec<_>>();
            let known = roles(&state);
            drop(state);
            let promoted = async { views.wait_for(|view| roles(&view.state) != known).await.map(drop) };
            if let Ok(Err(_)) = tokio::time::timeout(CHECK_INTERVAL, promoted).await {
                return;
            }
        }
    }

    /// Signs a snapshot when the keys have changed or the log has grown. Runs for the whole term.
    pub(crate) async fn sign_snapshots(&self) {
        loop {
            let mut due = self.log().needs_signed_snapshot();
            while due {
                due = match self.sign_snapshot().await {
                    Ok(is_taken) => !is_taken,
                    Err(failure) => {
                        tracing::info!(%failure, "no snapshot was signed");
                        false
                    }
                };
            }
            guard::next_tick(CHECK_INTERVAL).await;
        }
    }

    /// Signs the latest checkpoint. Returns whether it is still the latest, the only one that members keep.
    async fn sign_snapshot(&self) -> Result<bool, Failure> {
        self.submit(Vec::new()).await?;
        let checkpoints = self.log().watch_checkpoint();
        let Some(checkpoint) = checkpoints.borrow().clone() else { return Ok(false) };
        let (index, signer) = (checkpoint.index, Arc::clone(&self.member.signer));
        let signature = rpc::offload(move || consensus::sign_snapshot(&*signer, &checkpoint)).await;
        let signature = signature.ok_or_else(|| Failure::failed("the key of the CA can't be used"))?;
        self.submit(vec![Command::SignSnapshot { index, signature }]).await?;
        Ok(checkpoints.borrow().as_ref().is_some_and(|it| it.index == index))
    }
}
