//! The kinds of answers. They end up in configuration files and shell lines, so each has a narrow syntax.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// An address with the length of its network's prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cidr {
    pub ip: Ipv4Addr,
    /// The prefix length.
    pub prefix: u8,
}

impl Cidr {
    fn host_mask(self) -> u32 {
        u32::MAX.checked_shr(self.prefix.into()).unwrap_or(0)
    }

    fn contains(self, ip: Ipv4Addr) -> bool {
        (self.ip.to_bits() ^ ip.to_bits()) & !self.host_mask() == 0
    }

    /// Returns whether a machine on this network can have the address.
    pub fn has_host(self, ip: Ipv4Addr) -> bool {
        let host = ip.to_bits() & self.host_mask();
        self.contains(ip) && (self.prefix >= 31 || (host != 0 && host != self.host_mask()))
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.contains(other.ip) || other.contains(self.ip)
    }

    /// Returns the address on this network that ends like `other`.
    pub(crate) fn with_host_of(self, other: Ipv4Addr) -> Self {
        let mask = self.host_mask();
        Self { ip: Ipv4Addr::from_bits(self.ip.to_bits() & !mask | other.to_bits() & mask), ..self }
    }
}

impl FromStr for Cidr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (ip, prefix) = text.split_once('/').unwrap_or((text, "24"));
        let ip = address(ip)?;
        match prefix.parse() {
            Ok(prefix @ 8..=31) if (Self { ip, prefix }).has_host(ip) => Ok(Self { ip, prefix }),
            _ => Err(format!("'{text}' is not a host's address with a prefix length of 8 to 31, such as 10.1.0.5/24")),
        }
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix)
    }
}

/// Another machine that is to join.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Peer {
    /// Its host name.
    pub name: String,
    pub address: Ipv4Addr,
    /// Its address on the direct link.
    pub link_address: Option<Cidr>,
    /// Whether it only votes.
    pub is_witness: bool,
}

/// Parses an address that other machines can reach.
pub fn address(text: &str) -> Result<Ipv4Addr, String> {
    let ip: Ipv4Addr = text.parse().map_err(|_| format!("'{text}' is not an IPv4 address"))?;
    if ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || ip.is_broadcast() {
        return Err(format!("other machines can't reach {ip}"));
    }
    Ok(ip)
}

/// Checks the name of a machine or a cluster.
pub fn host_name(text: &str) -> Result<String, String> {
    let is_name = text.len() <= 253 && text.split('.').all(|label| is_word(label, 63));
    // The resolver would take a name of digits for an address.
    if !is_name || !text.contains(char::is_alphabetic) || text.eq_ignore_ascii_case("localhost") {
        return Err(format!("'{text}' can't be a name on the network; use letters, digits, '-' and '.'"));
    }
    Ok(text.to_owned())
}

/// A dot or a colon would make the name a VLAN or an alias for ifupdown.
pub(crate) fn interface_name(text: &str) -> Result<String, String> {
    if !is_word(text, 15) {
        return Err(format!("'{text}' is not an interface name of up to 15 letters, digits, '-' and '_'"));
    }
    Ok(text.to_owned())
}

/// Parses a VLAN ID or a range, and writes it as `bridge` and systemd-networkd both read it.
pub(crate) fn vlans(text: &str) -> Result<String, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first @ 2..), Ok(last @ ..=4094)) if first == last => Ok(first.to_string()),
        (Ok(first @ 2..), Ok(last @ ..=4094)) if first < last => Ok(format!("{first}-{last}")),
        _ => Err("give IDs or ranges from 2 to 4094, such as 7,10-19".into()),
    }
}

fn is_word(text: &str, max_length: usize) -> bool {
    (1..=max_length).contains(&text.len())
        && !text.starts_with('-')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}
