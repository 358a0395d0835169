//! The filters of a guest: a pure function of the replicated state and of the NICs that its VM really has.

use std::net::{IpAddr, Ipv6Addr};

use model::firewall::{AntiSpoofing, Direction, Prefix, Protocol, RuleSet, Verdict};
use model::network::eui64;
use model::{Instance, InstanceId, State};
use network::attachment::Attachment;
use network::nft::guests::{Interfaces, Match, Nic, Policy, Rules};
use network::tap;
use protocol::agent::NicRef;

use crate::machines::nics::{attachment, tap_of};
use crate::networks::parse_mac;

/// The protocol numbers of ICMP and ICMPv6.
const ICMP: [u8; 2] = [1, 58];
const LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0);

/// Returns every name that an interface of an instance can have.
pub(super) fn interface_names(instance: InstanceId) -> impl Iterator<Item = String> {
    let id = instance.to_string();
    (0u8..).take(hypervisor::MAX_NICS).map(move |slot| tap::name(&id, slot))
}

/// Returns the filters of an instance that has a rule set. The slots without a known NIC are blocked.
pub(super) fn filters(state: &State, instance: &Instance, nics: &[NicRef]) -> Interfaces {
    let sets = Vec::from_iter(state.firewall.sets_of(instance).map(|(_, set)| set));
    let policy = Policy { incoming: rules(&sets, Direction::In), outgoing: rules(&sets, Direction::Out) };
    let checks = |mode| sets.iter().any(|set| set.anti_spoofing >= mode);
    let mut interfaces = Interfaces::from_iter(interface_names(instance.id).map(|name| (name, None)));
    for nic in nics {
        let (Some(mac), Ok(attachment)) = (parse_mac(&nic.mac), attachment(nic)) else { continue };
        let extra = sets.iter().flat_map(|set| &set.extra_addresses).copied();
        let addresses = own_addresses(state, instance, nic).into_iter().map(Prefix::from).chain(extra);
        let filter = Nic {
            is_routed: matches!(attachment, Attachment::Routed { .. }),
            mac: checks(AntiSpoofing::Mac).then_some(mac),
            addresses: checks(AntiSpoofing::Ip)
                .then(|| addresses.map(|prefix| (prefix.address, prefix.length)).collect()),
            policy: policy.clone(),
        };
        interfaces.insert(tap_of(instance.id, nic), Some(filter));
    }
    interfaces
}

/// The IP address is the configured one, not that of the guest's start: the old one may be another guest's by now.
fn own_addresses(state: &State, instance: &Instance, plugged: &NicRef) -> Vec<IpAddr> {
    let nic = instance.nics.iter().find(|nic| nic.uuid.to_string() == plugged.uuid);
    let assigned = nic.and_then(|nic| nic.ip.as_deref()?.parse::<IpAddr>().ok());
    let autoconfigured = nic.and_then(|nic| state.networks.get(&nic.network?)?.eui64(&plugged.mac));
    [autoconfigured, eui64(LINK_LOCAL, &plugged.mac)].into_iter().flatten().map(IpAddr::V6).chain(assigned).collect()
}

fn rules(sets: &[&RuleSet], direction: Direction) -> Rules {
    let mut rules = Rules::default();
    for rule in sets.iter().flat_map(|set| &set.rules).filter(|rule| rule.direction == direction) {
        let protocols = match rule.protocol {
            Protocol::Any => Vec::new(),
            Protocol::Icmp => ICMP.to_vec(),
            Protocol::Number(number) => vec![number],
        };
        let peers = rule.peers.iter().map(|prefix| (prefix.address, prefix.length)).collect();
        let class = Match { protocols, ports: rule.ports.clone(), peers };
        match rule.verdict {
            Verdict::Allow => rules.allowed.push(class),
            Verdict::Deny => rules.denied.push(class),
        }
    }
    let default_of = |set: &RuleSet| match direction {
        Direction::In => set.incoming,
        Direction::Out => set.outgoing,
    };
    if sets.iter().all(|set| default_of(set) == Verdict::Allow) {
        rules.allowed = vec![Match::default()];
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direction_is_open_only_if_all_sets_leave_it_open() {
        let no_ping =
            RuleSet { rules: vec!["out deny icmp".parse().unwrap()], incoming: Verdict::Allow, ..RuleSet::default() };
        let ping = RuleSet { rules: vec!["in allow icmp".parse().unwrap()], ..RuleSet::default() };
        let (icmp, all) = (vec![Match { protocols: ICMP.to_vec(), ..Match::default() }], vec![Match::default()]);
        assert_eq!(rules(&[&no_ping], Direction::In), Rules { denied: Vec::new(), allowed: all.clone() });
        assert_eq!(rules(&[&no_ping, &ping], Direction::In), Rules { denied: Vec::new(), allowed: icmp.clone() });
        assert_eq!(rules(&[&no_ping, &ping], Direction::Out), Rules { denied: icmp, allowed: all });
    }
}
