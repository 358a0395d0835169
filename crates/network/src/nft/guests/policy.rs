//! The chains that judge a packet by the rules. NICs with the same rules share them.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::nft::join;

/// The first address of a range, and its prefix length.
pub type Prefix = (IpAddr, u8);

/// A class of connections. An empty list matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Match {
    /// The numbers of IP protocols.
    pub protocols: Vec<u8>,
    /// The server's ports.
    pub ports: Vec<RangeInclusive<u16>>,
    /// The addresses of the guest's peer.
    pub peers: Vec<Prefix>,
}

/// The rules for the connections that one side opens. A connection must be allowed, and not denied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The denied connections.
    pub denied: Vec<Match>,
    /// The allowed connections.
    pub allowed: Vec<Match>,
}

/// The rules of a guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// For connections to the guest.
    pub incoming: Rules,
    /// For connections from the guest.
    pub outgoing: Rules,
}

/// The direction of a packet, with the fields that are the guest's and the peer's in it.
#[derive(Clone, Copy)]
pub(super) struct Way {
    pub name: &'static str,
    pub guest_address: &'static str,
    pub guest_port: &'static str,
    pub peer_address: &'static str,
    pub peer_port: &'static str,
}

pub(super) const IN: Way =
    Way { name: "in", guest_address: "daddr", guest_port: "dport", peer_address: "saddr", peer_port: "sport" };
pub(super) const OUT: Way =
    Way { name: "out", guest_address: "saddr", guest_port: "sport", peer_address: "daddr", peer_port: "dport" };

/// The ports from which TCP clients connect, including NFS clients and active FTP. Segments to other ports are never
/// replies, so a probe with the flag ACK does not reach the well-known services.
const CLIENT_PORTS: &str = "{ 20, 512-65535 }";

impl Policy {
    /// Returns the chains `NAME_in` and `NAME_out`, with those that they use.
    pub(super) fn chains(&self, name: &str) -> String {
        chains(name, IN, &self.incoming, &self.outgoing) + &chains(name, OUT, &self.outgoing, &self.incoming)
    }
}

/// `own` are the rules for the connections that the packet's sender opens, and `opposite` those of its receiver.
///
/// `_request` drops a packet unless a client may send it, and `_reply` accepts it if a server may. The main chain returns
/// only the permitted requests whose replies would not pass as requests themselves.
fn chains(policy: &str, way: Way, own: &Rules, opposite: &Rules) -> String {
    let name = format!("{policy}_{}", way.name);
    let request = own.lines(way, "dport", "drop", "return");
    let reply = opposite.lines(way, "sport", "return", "accept");
    let [own_peers, opposite_peers] =
        [own, opposite].map(|rules| rules.by_peer().lines(way, "dport", "return", "accept"));
    // A first fragment that is too short for its header, or a second one that overwrites TCP's flags, could evade a
    // rule (RFC 1858, RFC 7112). Later fragments have no ports, but are of no use without the first.
    format!(
        "chain {name}_request {{\n{request}\ndrop\n}}
        chain {name}_reply {{\n{reply}\n}}
        chain {name}_peers {{\n{own_peers}\n}}
        chain {name}_related {{\njump {name}_peers\n{opposite_peers}\n}}
        chain {name}_fragment {{\njump {name}_related\ndrop\n}}
        chain {name} {{
            meta protocol ip ip protocol tcp ip frag-off & 0x1fff == 1 drop
            meta protocol ip ip frag-off & 0x1fff != 0 goto {name}_fragment
            meta protocol ip6 frag nexthdr tcp frag frag-off 1 drop
            meta protocol ip6 frag nexthdr {{ 0, 43, 44, 60 }} drop comment \"extension headers could hide the ports\"
            meta protocol ip6 frag frag-off != 0 goto {name}_fragment
            jump whole_header
            meta l4proto tcp tcp flags & ack == ack tcp dport {CLIENT_PORTS} jump {name}_reply
            meta l4proto tcp tcp flags & (syn | rst) == rst tcp dport {CLIENT_PORTS} jump {name}_reply
            meta protocol ip icmp type vmap {{ echo-reply : jump {name}_reply, destination-unreachable : jump {name}_related }}
            meta protocol ip6 icmpv6 type vmap {{ echo-reply : jump {name}_reply, 1-4 : jump {name}_related }}
            jump {name}_request
            meta l4proto udp jump {name}_reply
        }}\n"
    )
}

impl Rules {
    fn lines(&self, way: Way, port: &str, if_denied: &str, if_allowed: &str) -> String {
        let denied = self.denied.iter().flat_map(|class| class.lines(way, port, if_denied));
        join(denied.chain(self.allowed.iter().flat_map(|class| class.lines(way, port, if_allowed))), "\n")
    }

    /// Returns rules that allow everything with the peers with which these may allow anything.
    fn by_peer(&self) -> Self {
        Self {
            denied: self.denied.iter().filter(|class| class.protocols.is_empty()).cloned().collect(),
            allowed: self
                .allowed
                .iter()
                .map(|class| Match { peers: class.peers.clone(), ..Match::default() })
                .collect(),
        }
    }
}

impl Match {
    fn lines(&self, way: Way, port: &str, verdict: &str) -> Vec<String> {
        let mut rest = String::new();
        if !self.protocols.is_empty() {
            rest += &format!("meta l4proto {{ {} }} ", join(&self.protocols, ", "));
        }
        if !self.ports.is_empty() {
            let range = |ports: &RangeInclusive<u16>| match (ports.start(), ports.end()) {
                (first, last) if first == last => first.to_string(),
                (first, last) => format!("{first}-{last}"),
            };
            rest += &format!("th {port} {{ {} }} ", join(self.ports.iter().map(range), ", "));
        }
        rest += verdict;
        if self.peers.is_empty() {
            return vec![rest];
        }
        address_matches(&self.peers, way.peer_address).map(|peers| format!("{peers} {rest}")).collect()
    }
}

/// Returns a match of `field` for each IP version among the prefixes.
pub(super) fn address_matches(prefixes: &[Prefix], field: &str) -> impl Iterator<Item = String> {
    [("ip", true), ("ip6", false)].into_iter().filter_map(move |(version, is_ipv4)| {
        let own = prefixes.iter().filter(|(address, _)| address.is_ipv4() == is_ipv4);
        let list = join(own.map(|(address, length)| format!("{address}/{length}")), ", ");
        // Unlike `ether type`, `meta protocol` looks behind a VLAN tag.
        (!list.is_empty()).then(|| format!("meta protocol {version} {version} {field} {{ {list} }}"))
    })
}
