//! One rule of the firewall, and its text: `in allow tcp 80,443 from 10.0.0.0/8 # staff`.

use std::fmt;
use std::net::IpAddr;
use std::num::{NonZeroU8, NonZeroU16};
use std::ops::RangeInclusive;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Verdict;
use crate::limits::FIREWALL_RULE_LENGTH;

/// A range of IPv4 or IPv6 addresses: `10.0.0.0/8`, or one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct Prefix {
    /// The first address.
    pub address: IpAddr,
    /// The number of leading bits that the addresses share.
    pub length: u8,
}

impl From<IpAddr> for Prefix {
    fn from(address: IpAddr) -> Self {
        Self { address, length: if address.is_ipv4() { 32 } else { 128 } }
    }
}

impl FromStr for Prefix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("'{}' is not an address or a network such as 10.0.0.0/8", excerpt(text));
        let Some((address, length)) = text.split_once('/') else {
            return text.parse::<IpAddr>().map(Self::from).map_err(|_| wrong());
        };
        let (address, length) = address.parse::<IpAddr>().ok().zip(length.parse::<u8>().ok()).ok_or_else(wrong)?;
        let host_bits = Self::from(address).length.checked_sub(length).ok_or_else(wrong)?;
        let zeros = match address {
            IpAddr::V4(address) => address.to_bits().trailing_zeros(),
            IpAddr::V6(address) => address.to_bits().trailing_zeros(),
        };
        if zeros < u32::from(host_bits) {
            return Err(format!(
                "{address}/{length} has host bits set; give the network's first address, or no length"
            ));
        }
        Ok(Self { address, length })
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::from(self.address) {
            write!(f, "{}", self.address)
        } else {
            write!(f, "{}/{}", self.address, self.length)
        }
    }
}

/// Who opens a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// A peer, to the guest.
    In,
    /// The guest.
    Out,
}

impl Direction {
    /// Returns its name, and the word before a rule's peers.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::In => ("in", "from"),
            Self::Out => ("out", "to"),
        }
    }
}

/// The protocols that a rule matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// All.
    Any,
    /// ICMP and ICMPv6.
    Icmp,
    /// The IP protocol with this number.
    Number(u8),
}

const TCP: Protocol = Protocol::Number(6);
const UDP: Protocol = Protocol::Number(17);
const PROTOCOLS: [(&str, Protocol); 4] = [("any", Protocol::Any), ("icmp", Protocol::Icmp), ("tcp", TCP), ("udp", UDP)];

/// A rule: `in|out allow|deny PROTOCOL [PORTS] [from|to ADDRESSES] [# COMMENT]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct Rule {
    /// Who opens the connections.
    pub direction: Direction,
    /// What happens to them.
    pub verdict: Verdict,
    /// Their protocol.
    pub protocol: Protocol,
    /// The ports to which they are opened; empty for all.
    pub ports: Vec<RangeInclusive<u16>>,
    /// The addresses at their other end; empty for all.
    pub peers: Vec<Prefix>,
    /// The administrator's comment.
    pub comment: String,
}

impl Rule {
    /// Returns whether two rules differ at most in their comments.
    pub fn is_same_as(&self, other: &Self) -> bool {
        *self == Self { comment: self.comment.clone(), ..other.clone() }
    }

    fn parse(text: &str) -> Result<Self, String> {
        let check_length = |text: &str| FIREWALL_RULE_LENGTH.check(text.len()).map_err(|limit| format!("it {limit}"));
        check_length(text)?;
        let (words, comment) = text.split_once('#').unwrap_or((text, ""));
        let comment = comment.trim().to_owned();
        if comment.contains(char::is_control) {
            return Err("its comment has a control character".into());
        }
        let words = words.to_ascii_lowercase().replace(',', " ");
        let words = Vec::from_iter(words.split_whitespace());
        let [direction, verdict, protocol, rest @ ..] = words.as_slice() else {
            return Err("expected a form such as 'in allow tcp 80,443 from 10.0.0.0/8'".into());
        };
        let direction = [Direction::In, Direction::Out].into_iter().find(|known| known.words().0 == *direction);
        let direction = direction.ok_or("it has to begin with in or out")?;
        let verdict = Verdict::parse(verdict)?;
        let named = PROTOCOLS.iter().find(|(name, _)| name == protocol).map(|(_, protocol)| *protocol);
        let numbered = protocol.parse::<NonZeroU8>().ok().map(|number| Protocol::Number(number.get()));
        let protocol = named.or(numbered).ok_or("the protocol is tcp, udp, icmp, any, or a number from 1 to 255")?;

        let (ports, peers) =
            rest.split_at(rest.iter().position(|word| matches!(*word, "from" | "to")).unwrap_or(rest.len()));
        let ports = ports.iter().copied().map(parse_ports).collect::<Result<Vec<_>, _>>()?;
        if !ports.is_empty() && ![TCP, UDP].contains(&protocol) {
            return Err("only tcp and udp have ports".into());
        }
        let (name, preposition) = direction.words();
        if peers.len() == 1 || peers.first().is_some_and(|word| *word != preposition) {
            return Err(format!("a rule for '{name}' names its peers as '{preposition} ADDRESS,...'"));
        }
        let peers = peers.iter().skip(1).map(|peer| peer.parse::<Prefix>()).collect::<Result<_, _>>()?;
        let rule = Self { direction, verdict, protocol, ports, peers, comment };
        // The stored text can be longer than the given one, and must be readable too.
        check_length(&rule.to_string())?;
        Ok(rule)
    }
}

fn parse_ports(text: &str) -> Result<RangeInclusive<u16>, String> {
    let port = |text: &str| text.parse().ok().map(NonZeroU16::get);
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (port(first), port(last)) {
        (Some(first), Some(last)) if first <= last => Ok(first..=last),
        _ => Err(format!("'{}' is not a port from 1 to 65535 or a range such as 8000-8080", excerpt(text))),
    }
}

/// Returns as much of a user's text as a message quotes.
fn excerpt(text: &str) -> String {
    text.escape_debug().take(100).collect()
}

impl FromStr for Rule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text).map_err(|why| format!("the rule '{}' is invalid: {why}", excerpt(text)))
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (direction, preposition) = self.direction.words();
        write!(f, "{direction} {}", self.verdict.as_str())?;
        if let Some((name, _)) = PROTOCOLS.iter().find(|(_, protocol)| *protocol == self.protocol) {
            write!(f, " {name}")?;
        } else if let Protocol::Number(number) = self.protocol {
            write!(f, " {number}")?;
        }
        for (index, ports) in self.ports.iter().enumerate() {
            write!(f, "{}{}", if index == 0 { ' ' } else { ',' }, ports.start())?;
            if ports.start() != ports.end() {
                write!(f, "-{}", ports.end())?;
            }
        }
        if !self.peers.is_empty() {
            write!(f, " {preposition} {}", Vec::from_iter(self.peers.iter().map(Prefix::to_string)).join(","))?;
        }
        if !self.comment.is_empty() {
            write!(f, " # {}", self.comment)?;
        }
        Ok(())
    }
}

macro_rules! stored_as_text {
    ($($name:ident),+) => {$(
        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }

        impl TryFrom<String> for $name {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }
    )+};
}

stored_as_text!(Prefix, Rule);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_stored_in_one_form() {
        for (given, stored) in [
            (
                "IN  allow 6 80, 443 8000-8080 from 10.0.0.1/32,::/0#A # b ",
                "in allow tcp 80,443,8000-8080 from 10.0.0.1,::/0 # A # b",
            ),
            ("out deny any to 2001:DB8:0::/32", "out deny any to 2001:db8::/32"),
            ("in allow 112 #", "in allow 112"),
        ] {
            let rule: Rule = given.parse().unwrap();
            assert_eq!((rule.to_string().as_str(), stored.parse()), (stored, Ok(rule)));
        }
    }

    #[test]
    fn a_wrong_rule_is_explained() {
        let grows_when_stored = format!("{:x<1$}", "in allow 6#", FIREWALL_RULE_LENGTH.value);
        for (text, words) in [
            ("", "expected a form"),
            ("allow in tcp", "begin with in or out"),
            ("in accept tcp", "allow or deny"),
            ("in allow ssh", "the protocol is"),
            ("in allow tcp 0", "not a port"),
            ("in allow tcp 90-80", "not a port"),
            ("in allow icmp 8", "only tcp and udp"),
            ("in allow tcp 22 from", "'from ADDRESS"),
            ("out allow tcp 22 from 10.0.0.1", "'to ADDRESS"),
            ("in allow any from 10.0.0.1/8", "host bits"),
            ("in allow any from 10.0.0.0/33", "not an address"),
            ("in allow any from example.org", "not an address"),
            ("in allow any # a\nb", "control character"),
            (grows_when_stored.as_str(), "firewall-rule-length"),
        ] {
            let error = text.parse::<Rule>().unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }
}
