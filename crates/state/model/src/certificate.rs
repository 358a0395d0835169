//! The certificate that an ACME server issues for the web interface and the remote API.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::limits::CERTIFICATE_NAMES;
use crate::{Node, Secret, State, Timestamp, Uuid};

/// The settings, and what has been obtained with them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Acme {
    pub settings: AcmeSettings,
    /// Tells these settings from earlier ones, so that a late result of those is rejected.
    pub revision: Uuid,
    /// The URL and the key of the account, in the JSON of `instant-acme`.
    pub account: Option<Secret>,
    /// It outlasts a change of the settings, until it is replaced.
    pub certificate: Option<Certificate>,
    /// Present if the last order has failed.
    pub failure: Option<OrderFailure>,
}

/// Where a certificate is ordered, for which names, and how the cluster proves that they are its own.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcmeSettings {
    /// The URL of the ACME server's directory.
    pub directory: String,
    /// Whether you accept that server's terms of service. It has to be true.
    #[serde(default)]
    pub accept_terms: bool,
    /// The address that the server may write to.
    pub email: Option<String>,
    /// The certificates with which the server is verified instead of the system's, in PEM.
    pub ca: Option<String>,
    /// The domain of the cluster and of each server whose name has none.
    pub domain: Option<String>,
    /// The names to certify instead of those of the cluster and its servers.
    #[serde(default)]
    pub names: BTreeSet<String>,
    #[serde(default)]
    pub challenge: Challenge,
    /// The credential that some servers require for a new account.
    pub external_account: Option<ExternalAccount>,
}

/// How the cluster proves that a name is its own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Challenge {
    /// HTTP-01: the servers answer on port 80.
    #[default]
    Http,
    /// DNS-01, by dynamic updates (RFC 2136).
    DnsUpdate(DnsUpdate),
    /// DNS-01, by a program.
    DnsProgram {
        /// Its absolute path.
        program: String,
        /// Seconds until all name servers have a new record.
        #[serde(default = "default_wait_s")]
        wait_s: u32,
    },
}

/// A name server that accepts signed updates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DnsUpdate {
    /// The zone's primary server, as `HOST[:PORT]`.
    pub server: String,
    /// The name of the TSIG key.
    pub key_name: String,
    /// The key, in Base64.
    pub secret_key: Secret,
    /// The key's algorithm: `hmac-sha256`, `hmac-sha384` or `hmac-sha512`.
    #[serde(default = "default_algorithm")]
    pub algorithm: String,
    /// Seconds until all name servers have a new record.
    #[serde(default = "default_wait_s")]
    pub wait_s: u32,
}

/// An order holds a slot of the job queue while it waits.
const MAX_WAIT_S: u32 = 1800;
pub const DEFAULT_WAIT_S: u32 = 60;
pub const DEFAULT_ALGORITHM: &str = "hmac-sha256";

fn default_wait_s() -> u32 {
    DEFAULT_WAIT_S
}

fn default_algorithm() -> String {
    DEFAULT_ALGORITHM.into()
}

/// An external account binding (RFC 8555, section 7.3.4).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalAccount {
    pub key_id: String,
    /// The key, in Base64.
    pub secret_key: Secret,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Certificate {
    pub names: BTreeSet<String>,
    /// The certificate and its issuers, in PEM.
    pub chain: String,
    /// In PEM. All servers can decrypt it.
    pub key: Secret,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// When it was obtained, by the master's clock.
    pub obtained: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OrderFailure {
    pub at: Timestamp,
    pub text: String,
    /// The number of orders that have failed in a row.
    pub count: u32,
}

/// A change of [`Acme`]. The master has checked the settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AcmeChange {
    /// Sets or replaces the settings.
    Set {
        settings: Box<AcmeSettings>,
        revision: Uuid,
    },
    /// Forgets the settings, the account and the certificate.
    Remove,
    /// Records a new account.
    Registered {
        revision: Uuid,
        account: Secret,
    },
    /// Records the outcome of an order.
    Issued {
        revision: Uuid,
        certificate: Box<Certificate>,
    },
    Failed {
        revision: Uuid,
        text: String,
    },
}

impl AcmeSettings {
    pub fn secrets_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let tsig = match &mut self.challenge {
            Challenge::DnsUpdate(update) => Some(&mut update.secret_key.0),
            Challenge::Http | Challenge::DnsProgram { .. } => None,
        };
        tsig.into_iter().chain(self.external_account.as_mut().map(|account| &mut account.secret_key.0))
    }

    /// Returns the names for an order. With HTTP-01 it leaves out the servers that could not answer, so that they don't
    /// keep the others from being renewed.
    pub fn wanted_names(&self, state: &State) -> BTreeSet<String> {
        if !self.names.is_empty() {
            return self.names.iter().map(|name| name.to_ascii_lowercase()).collect();
        }
        let is_certified =
            |node: &&Node| !node.is_witness() && (self.challenge != Challenge::Http || !(node.offline || node.dead));
        let servers = state.nodes.values().filter(is_certified).map(|node| &node.name);
        state.cluster.iter().map(|cluster| &cluster.name).chain(servers).map(|name| self.qualified(name)).collect()
    }

    /// Returns the name under which the cluster or a server is certified, unless the names are listed.
    pub fn qualified(&self, name: &str) -> String {
        match &self.domain {
            Some(domain) if !name.contains('.') => format!("{name}.{domain}").to_ascii_lowercase(),
            _ => name.to_ascii_lowercase(),
        }
    }

    /// Makes the checks that need no secret. An error has the path of the setting, and the reason.
    pub fn check(&self) -> Result<(), (&'static str, String)> {
        let host = self.directory.strip_prefix("https://").and_then(|rest| rest.split('/').next());
        if host.is_none_or(|host| host.is_empty() || host.contains('@')) {
            return Err(("directory", "the directory must be a URL with https://, and without a login".into()));
        }
        if !self.accept_terms {
            return Err(("accept_terms", "you have not accepted the ACME server's terms of service".into()));
        }
        if self.email.as_ref().is_some_and(|address| !is_mail_address(address)) {
            return Err(("email", "the e-mail address must be like ops@example.com".into()));
        }
        let (wait_s, setting) = match &self.challenge {
            Challenge::Http => (0, ""),
            Challenge::DnsUpdate(update) => (update.wait_s, "challenge/dns_update/wait_s"),
            Challenge::DnsProgram { wait_s, .. } => (*wait_s, "challenge/dns_program/wait_s"),
        };
        if wait_s > MAX_WAIT_S {
            return Err((setting, format!("the wait can be at most {MAX_WAIT_S} s")));
        }
        self.check_names()
    }

    fn check_names(&self) -> Result<(), (&'static str, String)> {
        CERTIFICATE_NAMES.check(self.names.len()).map_err(|limit| ("names", format!("the list {limit}")))?;
        if let Some(domain) = &self.domain {
            if !is_dns_name(domain) {
                return Err(("domain", format!("'{domain}' is not a domain, such as example.com")));
            }
            if !self.names.is_empty() {
                return Err(("domain", "a domain has no effect on names that you list; give only one of them".into()));
            }
        }
        for name in &self.names {
            if !is_dns_name(name.strip_prefix("*.").unwrap_or(name)) {
                return Err(("names", format!("'{name}' is not a DNS name, such as vm.example.com")));
            }
            if name.starts_with('*') && self.challenge == Challenge::Http {
                return Err(("names", format!("the wildcard '{name}' needs DNS-01")));
            }
        }
        Ok(())
    }
}

fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    name.len() <= 253 && name.split('.').all(is_label) && name.parse::<std::net::Ipv4Addr>().is_err()
}

fn is_mail_address(address: &str) -> bool {
    address.split_once('@').is_some_and(|(user, domain)| !user.is_empty() && !user.contains(' ') && is_dns_name(domain))
}

impl Challenge {
    /// Returns its name in ACME.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Http => "HTTP-01",
            Self::DnsUpdate(_) | Self::DnsProgram { .. } => "DNS-01",
        }
    }
}

impl Certificate {
    pub fn lifetime_s(&self) -> u64 {
        self.not_after.0.saturating_sub(self.not_before.0) / 1_000_000
    }

    /// Returns when a third of its lifetime is left.
    pub fn renewal(&self) -> Timestamp {
        self.not_before.plus_seconds(self.lifetime_s() / 3 * 2)
    }
}

impl Acme {
    pub(crate) fn secrets_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let keys = self.account.iter_mut().chain(self.certificate.as_mut().map(|certificate| &mut certificate.key));
        self.settings.secrets_mut().chain(keys.map(|key| &mut key.0))
    }
}

impl AcmeChange {
    pub(crate) fn secrets_mut(&mut self) -> Vec<&mut String> {
        match self {
            Self::Set { settings, .. } => settings.secrets_mut().collect(),
            Self::Registered { account, .. } => vec![&mut account.0],
            Self::Issued { certificate, .. } => vec![&mut certificate.key.0],
            Self::Remove | Self::Failed { .. } => Vec::new(),
        }
    }
}
