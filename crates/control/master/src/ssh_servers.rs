//! Asks an SFTP server for its host keys, of which the user then pins one.

use std::time::Duration;

use data_encoding::{BASE64, BASE64_NOPAD};
use program::{Limit, Program};
use protocol::Failure;
use protocol::backups::HostKey;
use ring::digest::{SHA256, digest};

use super::wrong_input;

/// Longer than the 15 s that `ssh-keyscan` itself waits, which does not include the name's resolution.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns at least one key, the best first.
pub(super) async fn scan(host: &str, port: u16) -> Result<Vec<HostKey>, Failure> {
    // ssh-keyscan would take a list of hosts, or a network.
    if !super::locations::is_host(host) {
        return Err(wrong_input("The SFTP server has to be a host name or an IP address").at("host"));
    }
    let scan = Program::new("ssh-keyscan", Limit::Total(SCAN_TIMEOUT)).of_package("openssh-client");
    let output = scan.args(["-T", "15", "-t", "ed25519,ecdsa,rsa", "-p", &port.to_string(), "--", host]).output().await;
    let text = output.map_err(|error| Failure::failed(format!("ssh-keyscan failed on the master: {error}")))?.stdout;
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
