//! The SSH servers that users name, for a backup target or an import: their form, whether they are allowed, and their
//! host keys, of which the user pins one.

use std::net::IpAddr;
use std::time::Duration;

use data_encoding::{BASE64, BASE64_NOPAD};
use model::State;
use model::backup::{Login, SftpServer};
use model::caller::has_root_rights;
use program::{Limit, Program};
use protocol::Failure;
use protocol::backups::HostKey;
use protocol::import_hosts::ConnectImportHost;
use ring::digest::{SHA256, digest};

use crate::backups::wrong_input;

/// Longer than the 15 s that `ssh-keyscan` itself waits, which does not include the name's resolution.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn consists_of(text: &str, others: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

fn is_word(text: &str, others: &str) -> bool {
    consists_of(text, others) && !text.starts_with('-')
}

pub(crate) fn is_host(text: &str) -> bool {
    is_word(text, "._-") || text.parse::<IpAddr>().is_ok()
}

/// Returns each setting of a server, whether it is valid, and its rule. None can then become an option of `ssh`.
pub(crate) fn rules(server: &SftpServer) -> [(&'static str, bool, &'static str); 5] {
    let is_key = server.host_key.split_once(' ').is_some_and(|(kind, key)| is_word(kind, "-") && is_word(key, "+/="));
    let login = match &server.login {
        Login::Password(password) => (
            "login/password",
            (1..=1000).contains(&password.0.len()) && !password.0.contains(char::is_control),
            "The password has to be one line of 1 to 1000 bytes",
        ),
        Login::PrivateKey(key) => (
            "login/private_key",
            key.0.contains("PRIVATE KEY-----"),
            "The SSH key has to be a private key, as ssh-keygen writes it",
        ),
    };
    [
        ("host", is_host(&server.host), "The SSH server has to be a host name or an IP address"),
        ("port", server.port != 0, "The port has to be from 1 to 65535"),
        ("user", is_word(&server.user, "._-@"), "The user consists of letters, digits, '.', '_', '-' and '@'"),
        ("host_key", is_key, "Write the host key as its type and its data, such as 'ssh-ed25519 AAAA…'"),
        login,
    ]
}

/// Returns the entry of the allowed paths that a server has, or would need.
pub(crate) fn allowed_path(state: &State, server: &SftpServer) -> String {
    let with_port = format!("sftp://{}:{}", server.host, server.port);
    if state.allowed_paths.contains_url(&with_port) { with_port } else { format!("sftp://{}", server.authority()) }
}

/// Checks a user's request to connect to a host, and returns the server with its pinned key. It sends no credential,
/// and nothing at all to a host that the user may not name.
pub async fn pin(state: &State, request: ConnectImportHost, caller: &str) -> Result<SftpServer, Failure> {
    let ConnectImportHost { host, port, user, login, host_key } = request;
    let mut server = SftpServer { host, port, host_key: String::new(), user, login, path: "/".into() };
    let check = |server: &SftpServer, skipped: &str| {
        let broken = rules(server).into_iter().find(|(setting, is_valid, _)| !is_valid && *setting != skipped);
        broken.map_or(Ok(()), |(setting, _, rule)| Err(wrong_input(rule).at(setting)))
    };
    check(&server, "host_key")?;
    let (allowed, entry) = (&state.allowed_paths, allowed_path(state, &server));
    if !has_root_rights(caller) && !allowed.is_unrestricted() && !allowed.contains_url(&entry) {
        let advice = format!("root on a node or an owner can allow {entry} with 'cardume allowed-path add'");
        return Err(wrong_input(format!("The remote API may not name {}; {advice}", server.host)).at("host"));
    }
    let given = host_key.unwrap_or_default();
    server.host_key = if given.trim().is_empty() || given.trim().starts_with("SHA256:") {
        key_with_fingerprint(&server, given.trim()).await?
    } else {
        // A file `*.pub` has a comment as its third word.
        Vec::from_iter(given.split_whitespace().take(2)).join(" ")
    };
    check(&server, "")?;
    Ok(server)
}

async fn key_with_fingerprint(
    SftpServer { host, port, .. }: &SftpServer,
    fingerprint: &str,
) -> Result<String, Failure> {
    let keys = scan(host, *port).await?;
    if let Some(key) = keys.iter().find(|key| key.fingerprint == fingerprint) {
        return Ok(format!("{} {}", key.kind, key.data));
    }
    let shown = format!("Its {} key has the fingerprint {}", keys[0].kind, keys[0].fingerprint);
    let text = if fingerprint.is_empty() {
        format!("{host} answers. {shown}. If the host itself shows the same, give that as its host key")
    } else {
        format!("{host} has no host key with the given fingerprint. {shown}")
    };
    Err(wrong_input(text).at("host_key"))
}

/// Returns at least one key, the best first.
pub(crate) async fn scan(host: &str, port: u16) -> Result<Vec<HostKey>, Failure> {
    // ssh-keyscan would take a list of hosts, or a network.
    if !is_host(host) {
        return Err(wrong_input("The SSH server has to be a host name or an IP address").at("host"));
    }
    let scan = Program::new("ssh-keyscan", Limit::Total(SCAN_TIMEOUT)).of_package("openssh-client");
    let output = scan.args(["-T", "15", "-t", "ed25519,ecdsa,rsa", "-p", &port.to_string(), "--", host]).output().await;
    let text = output.map_err(|error| Failure::failed(format!("ssh-keyscan failed: {error}")))?.stdout;
    let mut keys = Vec::from_iter(text.lines().filter(|line| !line.starts_with('#')).filter_map(parse));
    if keys.is_empty() {
        return Err(wrong_input(format!("No SSH server answers on port {port} of {host}")).at("host"));
    }
    keys.sort_by_key(|key| key.kind != "ssh-ed25519");
    Ok(keys)
}

fn parse(line: &str) -> Option<HostKey> {
    let [_host, kind, data]: [&str; 3] = Vec::from_iter(line.split(' ')).try_into().ok()?;
    let hash = BASE64_NOPAD.encode(digest(&SHA256, &BASE64.decode(data.as_bytes()).ok()?).as_ref());
    Some(HostKey { kind: kind.into(), data: data.into(), fingerprint: format!("SHA256:{hash}") })
}
