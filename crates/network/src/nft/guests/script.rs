//! The content of the firewall's tables.
//!
//! Protocols are numbers or keywords of nft. Other names, such as `ipv6-icmp`, need `/etc/protocols`, which a node may lack.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::policy::{IN, OUT, Policy, Prefix, Way, address_matches};
use crate::nft::join;

/// How long a UDP flow is remembered after its last packet, as in Linux's connection tracking.
pub(super) const FLOW_TIMEOUT_S: u32 = 120;
/// The same for a DNS query. A resolver uses a new port for each.
const DNS_TIMEOUT_S: u32 = 15;
/// The number of UDP flows for each NIC and IP version.
const MAX_FLOWS: u32 = 65_536;

/// The filter of one NIC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nic {
    /// Whether the node routes its packets, rather than bridging them.
    pub is_routed: bool,
    /// If set, it may send only from this MAC address, and can't act as a DHCP server or an IPv6 router.
    pub mac: Option<[u8; 6]>,
    /// If set, it may send only from these IP addresses.
    pub addresses: Option<Vec<Prefix>>,
    /// Its rules.
    pub policy: Policy,
}

/// The filtered interfaces by name. They need not exist. One without a filter passes nothing.
pub type Interfaces = BTreeMap<String, Option<Nic>>;

/// A NIC is filtered in one table and blocked in the other, so that it gains nothing by losing its bridge.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Table {
    Bridged,
    Routed,
}

/// Kernels differ in whether rules see through a second VLAN tag or PPPoE, so such frames pass nowhere.
const FRAMING_CHAIN: &str = "
    chain framing {
        ether type { ip, ip6, arp, 0x8035 } return
        ether type { 0x8100, 0x88a8 } @ll,128,16 { 0x0800, 0x86dd, 0x0806, 0x8035 } return
        drop
    }
";

/// The `essential` chains accept what a guest needs to take part in a network at all.
const COMMON_CHAINS: &str = "
    chain essential {
        meta protocol { arp, 0x8035 } accept
        meta protocol ip ip protocol igmp ip daddr 224.0.0.0/4 accept
        meta protocol ip6 icmpv6 type { 130-132, 143 } ip6 daddr ff00::/8 accept
        meta protocol ip6 icmpv6 type 133-136 ip6 hoplimit 255 accept
    }
    chain essential_in {
        meta protocol ip udp sport 67 udp dport 68 accept
        meta protocol ip6 udp sport 547 udp dport 546 ip6 daddr fe80::/10 accept
        meta protocol ip icmp type { destination-unreachable, time-exceeded, parameter-problem } accept
        meta protocol ip6 icmpv6 type 1-4 accept
        goto essential
    }
    chain essential_out {
        meta protocol ip udp sport 68 udp dport 67 ip daddr 255.255.255.255 accept
        meta protocol ip6 udp sport 546 udp dport 547 ip6 daddr ff02::1:2 accept
        goto essential
    }
    chain whole_header {
        meta protocol != { ip, ip6 } drop
        meta l4proto tcp @th,152,8 >= 0 return
        meta l4proto { udp, icmp, icmpv6 } @th,56,8 >= 0 return
        meta l4proto != { tcp, udp, icmp, icmpv6 } return
        drop
    }
    chain no_router {
        meta protocol ip udp sport 67 drop
        meta protocol ip6 udp sport 547 drop
        meta protocol ip6 icmpv6 type { nd-router-advert, nd-redirect } drop
    }
";

impl Table {
    pub const ALL: [Self; 2] = [Self::Bridged, Self::Routed];

    pub fn of(nic: &Nic) -> Self {
        if nic.is_routed { Self::Routed } else { Self::Bridged }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Bridged => "bridge cardume_firewall",
            Self::Routed => "inet cardume_firewall",
        }
    }

    /// Returns the NICs that it filters, each with the name of its interface.
    pub fn nics(self, interfaces: &Interfaces) -> impl Iterator<Item = (&String, &Nic)> {
        interfaces
            .iter()
            .filter_map(|(name, nic)| Some((name, nic.as_ref()?)))
            .filter(move |(_, nic)| Self::of(nic) == self)
    }

    /// Returns its definition. There must be an interface.
    pub fn definition(self, interfaces: &Interfaces) -> String {
        let mut body = COMMON_CHAINS.to_owned();
        let mut policies: Vec<&Policy> = Vec::new();
        for (interface, nic) in self.nics(interfaces) {
            let index = policies.iter().position(|policy| **policy == nic.policy).unwrap_or(policies.len());
            let policy = format!("policy{index}");
            if index == policies.len() {
                policies.push(&nic.policy);
                body += &nic.policy.chains(&policy);
            }
            body += &nic.chains(interface, &policy);
        }
        let [to_guests, from_guests] = [IN, OUT].map(|way| {
            let verdicts = interfaces.iter().map(|(name, nic)| match nic {
                Some(nic) if Self::of(nic) == self => format!("\"{name}\" : goto {name}_{}", way.name),
                Some(_) | None => format!("\"{name}\" : drop"),
            });
            join(verdicts, ", ")
        });
        body += &format!("chain from_guests {{\niifname vmap {{ {from_guests} }}\n}}\n");
        if self == Self::Bridged {
            body += FRAMING_CHAIN;
            // These frames, such as those of STP, skip the hook `prerouting`, and the bridge learns their source.
            body += "chain input {
                type filter hook input priority -350;
                ether daddr & ff:ff:ff:ff:ff:f0 == 01:80:c2:00:00:00 goto from_guests
            }\n";
        }
        // Before and after all NAT, so the rules see the addresses that the guest sees. Between two guests of one node, a
        // packet passes both hooks.
        format!(
            "table {} {{{body}
                chain prerouting {{
                    type filter hook prerouting priority -350;
                    goto from_guests
                }}
                chain postrouting {{
                    type filter hook postrouting priority 350;
                    oifname vmap {{ {to_guests} }}
                }}
            }}\n",
            self.name()
        )
    }
}

/// Returns the names of an interface's sets of UDP flows, for IPv4 and IPv6.
pub(super) fn flow_sets(interface: &str) -> [String; 2] {
    [4, 6].map(|version| format!("{interface}_flows{version}"))
}

impl Nic {
    fn chains(&self, interface: &str, policy: &str) -> String {
        let mut text = String::new();
        for (set, address) in flow_sets(interface).iter().zip(["ipv4_addr", "ipv6_addr"]) {
            text += &format!(
                "set {set} {{ type {address} . inet_service . {address} . inet_service; flags dynamic, timeout; \
                 timeout {FLOW_TIMEOUT_S}s; size {MAX_FLOWS}; }}\n"
            );
        }
        let framing = if self.is_routed { "" } else { "jump framing\n" };
        let mut source_checks = framing.to_owned();
        if let Some(mac) = self.mac {
            source_checks += "jump no_router\n";
            if !self.is_routed {
                let mac = join(mac.map(|byte| format!("{byte:02x}")), ":");
                source_checks += &format!(
                    "ether saddr != {mac} drop
                    meta protocol arp arp hlen != 6 drop
                    meta protocol arp arp plen != 4 drop
                    meta protocol arp arp saddr ether != {mac} drop\n"
                );
            }
        }
        if let Some(addresses) = &self.addresses {
            text += &self.address_chains(interface, addresses);
            source_checks += &format!("jump {interface}_source\n");
        }
        text + &main_chain(interface, policy, IN, framing) + &main_chain(interface, policy, OUT, &source_checks)
    }

    /// Returns the chains that drop what a guest sends, or claims by ARP or NDP, with an address that is not its own.
    fn address_chains(&self, interface: &str, addresses: &[Prefix]) -> String {
        let mut sources = Vec::from_iter(address_matches(addresses, "saddr"));
        // An ARP probe has no address yet.
        let (mut arp_senders, mut targets) = (vec!["0.0.0.0".to_owned()], Vec::new());
        for (address, length) in addresses {
            match address {
                IpAddr::V4(address) => arp_senders.push(format!("{address}/{length}")),
                IpAddr::V6(address) => {
                    // Before version 1.0.9, nft has no name for the target of a neighbour advertisement.
                    let first = address.to_bits();
                    let last = first | u128::MAX.checked_shr((*length).into()).unwrap_or(0);
                    targets.push(format!("@th,64,128 >= {first:#x} @th,64,128 <= {last:#x} return"));
                }
            }
        }
        if !self.is_routed {
            sources.push(format!("meta protocol arp arp saddr ip {{ {} }}", arp_senders.join(", ")));
        }
        let (sources, targets) =
            (join(sources.iter().map(|source| format!("{source} return")), "\n"), targets.join("\n"));
        format!(
            "chain {interface}_target {{\n{targets}\ndrop\n}}
            chain {interface}_source {{
                meta protocol ip6 icmpv6 type nd-neighbor-advert jump {interface}_target
                {sources}
                meta protocol ip ip saddr 0.0.0.0 ip daddr 255.255.255.255 udp sport 68 udp dport 67 return
                meta protocol ip6 ip6 saddr :: ip6 daddr ff02::/16 icmpv6 type {{ 131, 133, 135, 143 }} return
                meta protocol 0x8035 return comment \"RARP, by which QEMU announces a guest\"
                drop
            }}\n"
        )
    }
}

/// A packet of a known UDP flow is still judged as a reply, so removing a rule ends its flows.
fn main_chain(interface: &str, policy: &str, way: Way, checks: &str) -> String {
    let Way { name, guest_address, guest_port, peer_address, peer_port } = way;
    let (mut replies, mut requests) = (String::new(), String::new());
    for (set, ip) in flow_sets(interface).iter().zip(["ip", "ip6"]) {
        let udp = format!("meta protocol {ip} meta l4proto udp");
        let flow = format!("{ip} {guest_address} . udp {guest_port} . {ip} {peer_address} . udp {peer_port}");
        replies += &format!(
            "{udp} udp sport != 53 {flow} @{set} update @{set} {{ {flow} }}
            {udp} {flow} @{set} jump {policy}_{name}_reply\n"
        );
        requests += &format!(
            "{udp} udp dport 53 update @{set} {{ {flow} timeout {DNS_TIMEOUT_S}s }} accept
            {udp} update @{set} {{ {flow} }}\n"
        );
    }
    format!("chain {interface}_{name} {{\n{checks}jump essential_{name}\n{replies}jump {policy}_{name}\n{requests}}}\n")
}
