//! Parses the guest agent's replies, which are untrusted.

use std::net::IpAddr;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::GuestAgentError;

/// Maximum number of addresses that are kept of a guest.
pub(super) const MAX_ADDRESSES: usize = 64;
/// Maximum length of a text from the guest, in characters.
pub(super) const MAX_TEXT: usize = 200;

#[derive(Deserialize)]
struct Reply<T> {
    r#return: Option<T>,
    error: Option<Refusal>,
}

#[derive(Deserialize)]
struct Refusal {
    desc: String,
}

/// The result of `guest-fsfreeze-status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum FreezeStatus {
    Thawed,
    Frozen,
}

/// An element of the result of `guest-network-get-interfaces`.
#[derive(Debug, Deserialize)]
pub(super) struct Interface {
    #[serde(default, rename = "ip-addresses")]
    addresses: Vec<Address>,
}

#[derive(Debug, Deserialize)]
struct Address {
    #[serde(rename = "ip-address")]
    text: String,
}

/// The result of `guest-get-osinfo`.
#[derive(Debug, Deserialize)]
pub(super) struct OsInfo {
    pub id: Option<String>,
    #[serde(rename = "pretty-name")]
    pretty_name: Option<String>,
    name: Option<String>,
}

/// The result of `guest-info`.
#[derive(Debug, Deserialize)]
pub(super) struct AgentInfo {
    #[serde(default)]
    pub version: String,
    supported_commands: Vec<CommandInfo>,
}

#[derive(Debug, Deserialize)]
struct CommandInfo {
    name: String,
    enabled: bool,
}

impl AgentInfo {
    pub fn allows(&self, name: &str) -> bool {
        self.supported_commands.iter().any(|command| command.enabled && command.name == name)
    }
}

/// The result of `guest-exec`.
#[derive(Debug, Deserialize)]
pub(super) struct Process {
    pub pid: i64,
}

/// The result of `guest-exec-status`.
#[derive(Debug, Deserialize)]
pub(super) struct ProcessStatus {
    pub exited: bool,
    pub exitcode: Option<i64>,
    /// Standard output in Base64, if it was captured.
    #[serde(default, rename = "out-data")]
    pub output: String,
}

/// Parses one reply.
pub(super) fn parse<T: DeserializeOwned>(line: &[u8]) -> Result<T, GuestAgentError> {
    // Windows names interfaces in its own code page. The parser's error is dropped, because it quotes the input.
    match serde_json::from_str(&String::from_utf8_lossy(line)) {
        Ok(Reply { r#return: Some(result), error: None }) => Ok(result),
        Ok(Reply { error: Some(refusal), .. }) => Err(GuestAgentError::Refused(printable(&refusal.desc))),
        _ => Err(GuestAgentError::InvalidReply),
    }
}

/// Returns the distinct addresses at which another machine could reach the guest, in the guest's order.
pub(super) fn addresses(interfaces: &[Interface]) -> Vec<IpAddr> {
    let valid = interfaces.iter().flat_map(|it| &it.addresses).filter_map(|it| it.text.parse::<IpAddr>().ok());
    let mut kept = Vec::new();
    for address in valid.map(|address| address.to_canonical()).filter(is_reachable) {
        if kept.len() < MAX_ADDRESSES && !kept.contains(&address) {
            kept.push(address);
        }
    }
    kept
}

fn is_reachable(address: &IpAddr) -> bool {
    let is_on_link_only = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_on_link_only || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

impl OsInfo {
    /// Returns the most descriptive name that the guest gave.
    pub fn name(&self) -> Option<String> {
        [&self.pretty_name, &self.name].into_iter().flatten().map(|name| printable(name)).find(|name| !name.is_empty())
    }
}

/// Shortens a text, and drops the characters that could control a terminal, break a line or reorder it.
pub(super) fn printable(text: &str) -> String {
    let is_formatting =
        |c| matches!(c, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}');
    let kept: String = text.chars().filter(|c| !c.is_control() && !is_formatting(*c)).take(MAX_TEXT).collect();
    kept.trim().to_owned()
}
