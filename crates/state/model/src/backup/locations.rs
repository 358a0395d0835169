//! Repositories on one node, and on SFTP servers.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Secret, Uuid};

/// The default port of an SFTP server.
pub const SSH_PORT: u16 = 22;

/// A directory that only one server has. The others reach it through that server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeDirectory {
    /// The server's name, so that the target outlasts its reinstallation.
    pub node: String,
    /// The UUID of the file system on a removable disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<Uuid>,
    /// The absolute path on that disk, or else on the server.
    pub path: String,
}

/// A directory on an SFTP server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SftpServer {
    /// Its name or address, without brackets.
    pub host: String,
    #[serde(default = "ssh_port")]
    pub port: u16,
    /// The only host key that is accepted, as `TYPE BASE64`.
    pub host_key: String,
    /// The account.
    pub user: String,
    /// The account's secret.
    pub login: Login,
    /// The directory. A relative path begins in the account's home.
    pub path: String,
}

/// How to log in to an SSH server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Login {
    Password(Secret),
    /// With the content of an identity file that has no passphrase.
    PrivateKey(Secret),
}

fn ssh_port() -> u16 {
    SSH_PORT
}

impl Login {
    /// Returns the password or the key.
    pub fn secret_mut(&mut self) -> &mut Secret {
        let (Self::Password(secret) | Self::PrivateKey(secret)) = self;
        secret
    }
}

impl SftpServer {
    /// Returns `HOST[:PORT]`, as in a URL.
    pub fn authority(&self) -> String {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        if self.port == SSH_PORT { host } else { format!("{host}:{}", self.port) }
    }
}

/// As restic's option `--repo` takes it. In the form with a port, an absolute path has a second slash.
impl fmt::Display for SftpServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { user, host, path, .. }, authority) = (self, self.authority());
        if authority == *host {
            write!(f, "sftp:{user}@{host}:{path}")
        } else {
            write!(f, "sftp://{user}@{authority}/{path}")
        }
    }
}

impl fmt::Display for NodeDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.disk {
            Some(disk) => write!(f, "{}:UUID={disk}{}", self.node, self.path),
            None => write!(f, "{}:{}", self.node, self.path),
        }
    }
}
