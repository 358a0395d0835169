//! One rule of the firewall, and its text: `in allow tcp 80,443 from 10.0.0.0/8 except from tag:lab # staff`.

use std::fmt;
use std::net::IpAddr;
use std::num::{NonZeroU8, NonZeroU16};
use std::ops::RangeInclusive;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Verdict;
use crate::limits::FIREWALL_RULE_LENGTH;
use crate::{Level, tags};

/// A range of IPv4 or IPv6 addresses: `10.0.0.0/8`, or one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct Prefix {
    /// The first address.
    pub address: IpAddr,
    /// The number of leading bits that the addresses share.
    pub length: u8,
}

impl Prefix {
    /// Returns whether an address is in the range.
    pub fn contains(self, address: IpAddr) -> bool {
        (self.address..=self.last()).contains(&address)
    }

    pub(super) fn last(self) -> IpAddr {
        let length = u32::from(self.length);
        match self.address {
            IpAddr::V4(first) => IpAddr::V4((first.to_bits() | u32::MAX.checked_shr(length).unwrap_or(0)).into()),
            IpAddr::V6(first) => IpAddr::V6((first.to_bits() | u128::MAX.checked_shr(length).unwrap_or(0)).into()),
        }
    }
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

/// The other end of a connection. The names of instances and networks follow a rename, and stay when their object is
/// removed, so that they also hold in a cluster to which the set is copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peer {
    /// Any of these addresses.
    Addresses(Prefix),
    /// `instance:NAME`: the addresses of its NICs.
    Instance(String),
    /// `tag:TAG`: those of all instances with the tag.
    Tag(String),
    /// `network:NAME`: its subnets.
    Network(String),
}

impl FromStr for Peer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, name) = text.split_once(':').unwrap_or_default();
        let is_name = !name.is_empty() && !name.contains(char::is_control);
        match kind.to_ascii_lowercase().as_str() {
            "instance" if is_name => Ok(Self::Instance(name.into())),
            "network" if is_name => Ok(Self::Network(name.into())),
            "tag" => tags::check(name).map(|()| Self::Tag(name.into())),
            _ if text.contains('/') => text.parse().map(Self::Addresses),
            _ => text
                .parse()
                .map(Self::Addresses)
                .map_err(|why| format!("{why}, nor instance:NAME, tag:TAG or network:NAME")),
        }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Addresses(prefix) => prefix.fmt(f),
            Self::Instance(name) => write!(f, "instance:{name}"),
            Self::Tag(tag) => write!(f, "tag:{tag}"),
            Self::Network(name) => write!(f, "network:{name}"),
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
    /// Returns the name under which the packets are counted that a set denies by default.
    pub fn others(self) -> &'static str {
        match self {
            Self::In => "other incoming",
            Self::Out => "other outgoing",
        }
    }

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

impl Protocol {
    /// Returns the numbers of its IP protocols; none for [`Self::Any`].
    pub fn numbers(self) -> Vec<u8> {
        match self {
            Self::Any => Vec::new(),
            Self::Icmp => vec![1, 58],
            Self::Number(number) => vec![number],
        }
    }

    fn parse(word: &str) -> Option<Self> {
        let named = PROTOCOLS.iter().find(|(name, _)| name.eq_ignore_ascii_case(word)).map(|(_, protocol)| *protocol);
        named.or_else(|| word.parse::<NonZeroU8>().ok().map(|number| Self::Number(number.get())))
    }

    fn has_ports(self) -> bool {
        [TCP, UDP].contains(&self)
    }
}

/// The connections of one direction that a rule or an exception is about: `PROTOCOL [PORTS] [from|to PEERS]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Class {
    pub protocol: Protocol,
    /// The ports to which they are opened; empty for all.
    pub ports: Vec<RangeInclusive<u16>>,
    /// Their other end; empty for all.
    pub peers: Vec<Peer>,
}

impl Class {
    /// `words` are those after the protocol.
    fn parse(direction: Direction, protocol: Protocol, words: &[&str]) -> Result<Self, String> {
        let (ports, peers) = words.split_at(words.iter().position(|word| is_preposition(word)).unwrap_or(words.len()));
        let ports = ports.iter().copied().map(parse_ports).collect::<Result<Vec<_>, _>>()?;
        if !ports.is_empty() && !protocol.has_ports() {
            return Err("only tcp and udp have ports".into());
        }
        let (name, preposition) = direction.words();
        if peers.len() == 1 || peers.first().is_some_and(|word| !word.eq_ignore_ascii_case(preposition)) {
            return Err(format!("a rule for '{name}' names its peers as '{preposition} ADDRESS,...'"));
        }
        let peers = peers.iter().skip(1).map(|peer| peer.parse()).collect::<Result<_, _>>()?;
        Ok(Self { protocol, ports, peers })
    }

    /// An exception that names no protocol has that of its rule, and one that has only peers needs no preposition.
    fn parse_exception(direction: Direction, inherited: Protocol, words: &[&str]) -> Result<Self, String> {
        let [first, rest @ ..] = words else {
            return Err(format!("'except' needs a form such as 'except tcp 22 {} 10.0.0.1'", direction.words().1));
        };
        if is_preposition(first) || inherited.has_ports() && parse_ports(first).is_ok() {
            Self::parse(direction, inherited, words)
        } else if let Some(protocol) = Protocol::parse(first) {
            Self::parse(direction, protocol, rest)
        } else {
            Self::parse(direction, inherited, &[&[direction.words().1], words].concat())
        }
    }

    pub(super) fn text(&self, direction: Direction) -> String {
        let name =
            PROTOCOLS.iter().find(|(_, protocol)| *protocol == self.protocol).map(|(name, _)| (*name).to_owned());
        let mut text = name.unwrap_or_else(|| self.protocol.numbers().iter().map(u8::to_string).collect());
        let range = |ports: &RangeInclusive<u16>| match (ports.start(), ports.end()) {
            (first, last) if first == last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        };
        if !self.ports.is_empty() {
            text += &format!(" {}", Vec::from_iter(self.ports.iter().map(range)).join(","));
        }
        if !self.peers.is_empty() {
            text += &format!(
                " {} {}",
                direction.words().1,
                Vec::from_iter(self.peers.iter().map(Peer::to_string)).join(",")
            );
        }
        text
    }
}

fn is_preposition(word: &str) -> bool {
    ["from", "to"].iter().any(|known| known.eq_ignore_ascii_case(word))
}

/// A rule: `in|out allow|deny PROTOCOL [PORTS] [from|to PEERS] [except ...] [# COMMENT]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct Rule {
    /// Who opens the connections.
    pub direction: Direction,
    /// What happens to them.
    pub verdict: Verdict,
    /// The connections that it matches, unless they are in one of its exceptions.
    pub class: Class,
    /// The connections about which it says nothing, so that the other rules and the defaults decide.
    pub exceptions: Vec<Class>,
    /// The administrator's comment.
    pub comment: String,
}

impl Rule {
    /// Returns whether two rules differ at most in their comments.
    pub fn is_same_as(&self, other: &Self) -> bool {
        *self == Self { comment: self.comment.clone(), ..other.clone() }
    }

    /// Returns the text that identifies it in its set.
    pub fn without_comment(&self) -> String {
        let mut text =
            format!("{} {} {}", self.direction.words().0, self.verdict.as_str(), self.class.text(self.direction));
        text.extend(self.exceptions.iter().map(|class| format!(" except {}", class.text(self.direction))));
        text
    }

    /// Returns its peers, including those of its exceptions.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        std::iter::once(&self.class).chain(&self.exceptions).flat_map(|class| &class.peers)
    }

    /// As [`Self::peers`]. After a change, only a rule that [is readable](Self::check_readable) may be stored.
    pub fn peers_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        std::iter::once(&mut self.class).chain(&mut self.exceptions).flat_map(|class| &mut class.peers)
    }

    /// Checks that its text means the same rule, which a name that is long or has spaces can prevent.
    pub fn check_readable(&self) -> Result<(), String> {
        let text = self.to_string();
        if text.parse::<Self>()? == *self {
            Ok(())
        } else {
            Err(format!("a rule can't be written as '{}'", excerpt(&text)))
        }
    }

    /// Returns the level at which every node can read it.
    pub fn since(&self) -> Level {
        let is_plain = self.exceptions.is_empty() && self.peers().all(|peer| matches!(peer, Peer::Addresses(_)));
        if is_plain { Level::MIN } else { Level::FIREWALL_EXCEPTIONS }
    }

    fn parse(text: &str) -> Result<Self, String> {
        let check_length = |text: &str| FIREWALL_RULE_LENGTH.check(text.len()).map_err(|limit| format!("it {limit}"));
        check_length(text)?;
        let (words, comment) = text.split_once('#').unwrap_or((text, ""));
        let comment = comment.trim().to_owned();
        if comment.contains(char::is_control) {
            return Err("its comment has a control character".into());
        }
        let words = words.replace(',', " ");
        let words = Vec::from_iter(words.split_whitespace());
        let mut parts = words.split(|word| word.eq_ignore_ascii_case("except"));
        let Some([direction, verdict, protocol, rest @ ..]) = parts.next() else {
            return Err("expected a form such as 'in allow tcp 80,443 from 10.0.0.0/8'".into());
        };
        let direction =
            [Direction::In, Direction::Out].into_iter().find(|known| known.words().0.eq_ignore_ascii_case(direction));
        let direction = direction.ok_or("it has to begin with in or out")?;
        let verdict = Verdict::parse(&verdict.to_ascii_lowercase())?;
        let protocol =
            Protocol::parse(protocol).ok_or("the protocol is tcp, udp, icmp, any, or a number from 1 to 255")?;
        let class = Class::parse(direction, protocol, rest)?;
        let exceptions =
            parts.map(|words| Class::parse_exception(direction, protocol, words)).collect::<Result<_, _>>()?;
        let rule = Self { direction, verdict, class, exceptions, comment };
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
        f.write_str(&self.without_comment())?;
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
            ("in deny tcp except 22, 80 EXCEPT Tag:Web/1", "in deny tcp except tcp 22,80 except tcp from tag:Web/1"),
            ("out deny any to network:LAN except 47", "out deny any to network:LAN except 47"),
            ("out deny any except to instance:db, ::1", "out deny any except any to instance:db,::1"),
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
            ("in allow any from instance:", "instance:NAME"),
            ("in allow any from tag:a\"b", "contains"),
            ("in deny any except", "needs a form"),
            ("in deny any except tcp 22 to 10.0.0.1", "'from ADDRESS"),
            ("in allow any # a\nb", "control character"),
            (grows_when_stored.as_str(), "firewall-rule-length"),
        ] {
            let error = text.parse::<Rule>().unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }
}
