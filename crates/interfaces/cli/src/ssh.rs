//! The credential for an SSH server, and the host key to pin.

use std::path::PathBuf;

use clap::Args;
use model::Secret;
use model::backup::{Login, SSH_PORT};
use protocol::backups::HostKeys;

use crate::error::{Error, refused};
use crate::secrets::read_file;
use crate::session::Session;

#[derive(Args, Default, PartialEq)]
pub(crate) struct SshOptions {
    /// The SSH server's host key, or its fingerprint as SHA256:… (default: show the fingerprint and ask)
    #[arg(long, value_name = "KEY")]
    host_key: Option<String>,
    /// Log in to the SSH server with this private key, which has no passphrase
    #[arg(long, value_name = "FILE", conflicts_with = "ssh_password_file")]
    ssh_key_file: Option<PathBuf>,
    /// Log in to the SSH server with the password in this file (default: ask for it)
    #[arg(long, value_name = "FILE")]
    ssh_password_file: Option<PathBuf>,
}

impl SshOptions {
    pub fn login(&self, session: &mut Session, user: &str, host: &str) -> Result<Login, Error> {
        Ok(match (&self.ssh_key_file, &self.ssh_password_file) {
            (Some(file), _) => Login::PrivateKey(Secret(read_file(file)?)),
            (None, Some(file)) => Login::Password(Secret(read_file(file)?.trim_end_matches(['\r', '\n']).into())),
            (None, None) if session.interactive => {
                Login::Password(Secret(crate::password::ask_existing(session, &format!("{user}@{host}"))?))
            }
            (None, None) => return Err(refused("Give --ssh-key-file or --ssh-password-file")),
        })
    }

    pub async fn pinned_key(&self, session: &mut Session, host: &str, port: u16) -> Result<String, Error> {
        if let Some(key) = self.host_key.as_ref().filter(|key| !key.starts_with("SHA256:")) {
            // A file `*.pub` has a comment as its third word.
            return Ok(Vec::from_iter(key.split_whitespace().take(2)).join(" "));
        }
        let keys = session.client.ask(HostKeys { host: host.into(), port }).await?;
        let best = keys.first().ok_or_else(|| refused(format!("{host} has no host key")))?;
        let shown = format!("Its {} key has the fingerprint {}", best.kind, best.fingerprint);
        let key = match &self.host_key {
            Some(wanted) => keys
                .iter()
                .find(|key| key.fingerprint == *wanted)
                .ok_or_else(|| refused(format!("{host} has no host key with the given fingerprint. {shown}")))?,
            None => {
                let question = format!("{host} answers. {shown}. Does the server itself show the same?");
                crate::confirm::confirm(session, false, &question, "--host-key")?;
                best
            }
        };
        Ok(format!("{} {}", key.kind, key.data))
    }
}

/// Reads `HOST[:PORT]`, with an IPv6 address in brackets.
pub(crate) fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, port.parse().ok()?),
        _ => (address, SSH_PORT),
    };
    let host = host.strip_prefix('[').map_or(Some(host), |rest| rest.strip_suffix(']'))?;
    let is_host = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-:".contains(c));
    is_host.then_some((host, port))
}
