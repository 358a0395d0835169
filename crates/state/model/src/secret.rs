//! Secrets in the replicated state, and the keys that protect it (protocol, section 16).
//!
//! Every member has the whole state, a witness too. The master therefore encrypts each secret before
//! it is proposed, with a key that only master candidates have or, for alert and backup targets, all servers. This crate
//! knows where secrets are and what an encrypted one looks like; it does no cryptography.

use std::collections::BTreeSet;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::alert::AlertChange;
use crate::backup::BackupChange;
use crate::private_params::{PrivateOsParams, private_values};
use crate::{Command, Fence, NodeId, State, Uuid};

/// Prefix of an encrypted secret. User input that starts with it is rejected.
const PREFIX: &str = "$encrypted$";

/// A password or a key. In the state it is [encrypted](Ciphertext); it is never logged.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Secret(pub String);

impl Secret {
    /// Wraps text.
    pub fn new(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

/// An encrypted secret, written `$encrypted$KEY$FLAG$DATA`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ciphertext<'a> {
    /// The key that decrypts it.
    pub key: Uuid,
    /// Whether the secret was once stored in plain text, so that a witness may know it. The flag is then `x`, else `-`.
    pub was_exposed: bool,
    /// Nonce, data and tag, in Base64.
    pub data: &'a str,
}

impl<'a> Ciphertext<'a> {
    /// Parses an encrypted secret. Returns `None` for plain text.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (key, rest) = text.strip_prefix(PREFIX)?.split_once('$')?;
        let (flag, data) = rest.split_once('$')?;
        Some(Self { key: key.parse().ok()?, was_exposed: flag == "x", data })
    }
}

impl fmt::Display for Ciphertext<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}${}${}", self.key, if self.was_exposed { 'x' } else { '-' }, self.data)
    }
}

/// Whether a secret of the state is stored in the clear, or once was.
pub fn was_exposed(text: &str) -> bool {
    Ciphertext::parse(text).is_none_or(|it| it.was_exposed)
}

/// Names a stored secret in [`Command::Reencrypt`] without repeating it (FNV-1a).
pub fn digest(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

/// Which keys are in use. The keys themselves are outside the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    /// The cluster key with which secrets are encrypted.
    pub encryption: Uuid,
    /// The cluster key from which kernel DRBD's shared secrets are derived. If `None`, they are stored in the state.
    pub drbd: Option<Uuid>,
    /// Public keys in Base64, one of which must have signed each log entry: the CA's, and two while it is replaced.
    pub verifying: BTreeSet<String>,
}

/// Progress of Raft log authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed {
    /// Raft term and serial number of the last signed entry. One that does not come after it is a replay.
    pub last: (u64, u64),
    /// Log index of the last signed snapshot; 0 if there is none since the keys have changed.
    pub snapshot: u64,
    /// Only in a snapshot: its signature, which covers the state without this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
}

impl Signed {
    pub(crate) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

impl Fence {
    /// Returns the option values to encrypt: all except those that [`Self::unsafe_option`] must read.
    pub fn secrets_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let is_secret = |name: &str, value: &str| {
            let name = name.trim().replace('-', "_");
            !["action", "method", "missing_as_off"].contains(&name.as_str()) && !value.contains('\n')
        };
        self.options.iter_mut().filter(move |(name, value)| is_secret(name, value)).map(|(_, value)| value)
    }

    /// Names of the options that are credentials, and that a witness may know.
    pub fn exposed_credentials(&self) -> Vec<&str> {
        let is_credential = |name: &str| {
            let is_path = name.ends_with("script") || name.ends_with("file");
            !is_path && ["passw", "secret", "token", "community", "key"].iter().any(|word| name.contains(word))
        };
        let exposed = self.options.iter().filter(|(name, value)| is_credential(name) && was_exposed(value));
        exposed.map(|(name, _)| name.as_str()).collect()
    }
}

impl Command {
    /// Returns every secret in the command, for the master to encrypt.
    pub fn secrets_mut(&mut self) -> Vec<&mut String> {
        match self {
            Command::Init { cluster, .. } => vec![&mut cluster.ca_key],
            Command::ChangeUser { change, .. } => change.secret_mut().map(|it| &mut it.0).into_iter().collect(),
            Command::ChangeDirectory { change, .. } => change.secret_mut().map(|it| &mut it.0).into_iter().collect(),
            Command::Alerts(AlertChange::Add { channel, .. } | AlertChange::Modify { channel, .. }) => {
                channel.secret_mut().into_iter().collect()
            }
            Command::Backups(BackupChange::AddTarget { repository, .. }) => repository.secrets_mut(),
            Command::Backups(BackupChange::Fill { change: crate::fill::FillChange::Begin { fill, .. }, .. }) => {
                fill.source.secret_mut().into_iter().collect()
            }
            Command::Pool(crate::pool::PoolChange::ConnectCeph(connection)) => connection.secrets_mut().into(),
            Command::Acme(change) => change.secrets_mut(),
            Command::SetAuthority { key, .. } => vec![&mut key.0],
            Command::SetFence { fence: Some(fence), .. } => fence.secrets_mut().collect(),
            Command::SetPrivateOsParams { changes, .. } => changes.values_mut().flatten().map(|it| &mut it.0).collect(),
            Command::SetCloudInit { settings: Some(settings), .. } => {
                settings.user_data.iter_mut().map(|it| &mut it.0).collect()
            }
            Command::SubmitJob(job) => job.ops.iter_mut().flat_map(|(input, _)| private_values(input)).collect(),
            _ => Vec::new(),
        }
    }
}

impl State {
    /// Returns the secrets to re-encrypt when the key changes. Those in jobs can be skipped, because old keys are kept.
    pub fn secrets_mut(&mut self) -> Vec<&mut String> {
        let mut secrets = Vec::new();
        secrets.extend(self.alerts.secrets_mut());
        secrets.extend(self.backups.secrets_mut());
        secrets.extend(self.ceph.secrets_mut());
        secrets.extend(self.acme.iter_mut().flat_map(|acme| std::sync::Arc::make_mut(acme).secrets_mut()));
        secrets.extend(self.cluster.as_mut().map(|cluster| &mut cluster.ca_key));
        let accounts = std::sync::Arc::make_mut(&mut self.accounts);
        secrets.extend(accounts.directories.values_mut().map(|directory| &mut directory.secret.0));
        for user in accounts.users.values_mut() {
            let totp = user.totp.as_mut().map(|totp| &mut totp.secret);
            let refresh_token = user.external.as_mut().and_then(|external| external.refresh_token.as_mut());
            let all = user.password_hash.as_mut().into_iter().chain(totp).chain(refresh_token);
            secrets.extend(all.map(|it| &mut it.0));
        }
        secrets.extend(self.nodes.values_mut().filter_map(|node| node.fence.as_mut()).flat_map(Fence::secrets_mut));
        let PrivateOsParams { instances, systems } = &mut self.private_osparams;
        let private = instances.values_mut().chain(systems.values_mut());
        secrets.extend(private.flat_map(|params| params.values_mut()).map(|value| &mut value.0));
        secrets.extend(self.cloud_init.values_mut().filter_map(|it| it.user_data.as_mut()).map(|value| &mut value.0));
        secrets
    }

    /// Returns whether a node may receive secrets and have its reports acted on. Once secrets are encrypted, witnesses
    /// may not.
    pub fn trusts(&self, node: NodeId) -> bool {
        self.keys.is_none() || self.nodes.get(&node).is_some_and(|node| !node.is_witness())
    }

    /// Whether log entries must be signed.
    pub fn is_authenticated(&self) -> bool {
        self.keys.as_ref().is_some_and(|keys| !keys.verifying.is_empty())
    }
}
