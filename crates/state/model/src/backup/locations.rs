//! Repositories on one node, on SFTP servers, and on shares.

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

/// A directory on an NFS or SMB server. A server mounts the share for each operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Share {
    pub protocol: ShareProtocol,
    /// The name or address of its server, without brackets.
    pub host: String,
    /// The absolute path of the NFS export, or the name of the SMB share.
    pub name: String,
    /// The directory within it.
    pub path: String,
    /// The SMB account, as `USER` or `DOMAIN\USER`. Without one, the server's guest account is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The account's password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<Secret>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ShareProtocol {
    Nfs,
    Smb,
}

impl Share {
    /// Returns what `mount` calls it.
    pub fn source(&self) -> String {
        match self.protocol {
            ShareProtocol::Nfs => format!("{}:{}", bracketed(&self.host), self.name),
            ShareProtocol::Smb => format!("//{}/{}", self.host, self.name),
        }
    }

    /// Returns the options of `mount.cifs` that name the account.
    pub fn account_options(&self) -> String {
        match self.user.as_deref().map(|user| user.split_once('\\').ok_or(user)) {
            None => "guest".into(),
            Some(Ok((domain, user))) => format!("domain={domain},username={user}"),
            Some(Err(user)) => format!("username={user}"),
        }
    }
}

/// As `cardume backup target add` takes it. An export has slashes of its own, so two separate it from the directory.
impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { name, path, .. }, host) = (self, bracketed(&self.host));
        match (self.protocol, &self.user) {
            (ShareProtocol::Nfs, _) => write!(f, "nfs://{host}{}//{path}", name.trim_end_matches('/')),
            (ShareProtocol::Smb, Some(user)) => write!(f, "smb://{user}@{host}/{name}/{path}"),
            (ShareProtocol::Smb, None) => write!(f, "smb://{host}/{name}/{path}"),
        }
    }
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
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
        let host = bracketed(&self.host);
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
