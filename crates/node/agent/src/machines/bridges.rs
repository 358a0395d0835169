//! Watches whether the guests that run here, or would after a takeover or a promotion, can reach the network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::params::Vlans;
use model::{AdminState, Instance, NodeId, State, capabilities};
use network::bridge::{self, Uplink};
use network::nft::Firewall;
use network::overlay::Segment;
use network::sysctl;
use protocol::health::BridgeState;

use super::spec::text;
use crate::member::Member;
use crate::networks::netlink;
use crate::{SharedProbes, chain};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Bridges by name, each with the VLANs of its guests.
type Bridges = BTreeMap<String, BTreeSet<u16>>;

/// Interfaces by name, each with the firewall's table that drops its packets.
type Dropped = BTreeMap<String, String>;

/// Runs while this node is a member.
pub(crate) async fn watch(member: &Member, probes: &SharedProbes) {
    loop {
        let (state, node) = (member.state(), member.id);
        let (used, routed) = rpc::offload(move || used_interfaces(&state, node)).await;
        let (bridges, firewall) = tokio::join!(states_of(&used), dropped(&used, routed));
        {
            let mut probes = probes.lock();
            probes.bridges = probes.record("its bridges", bridges);
            let (forwarded, dns) = probes.record("its firewall", firewall).unzip();
            (probes.firewall, probes.dropped_dns) = (forwarded, dns.unwrap_or_default());
        }
        guard::next_tick(CHECK_INTERVAL).await;
    }
}

/// Returns the site's bridges that guests need on a node, and the interfaces over which it would route as the gateway.
fn used_interfaces(state: &State, node: NodeId) -> (Bridges, BTreeSet<String>) {
    let Some(cluster) = state.cluster.as_ref().filter(|_| state.nodes.get(&node).is_some_and(|own| own.vm_capable))
    else {
        return Default::default();
    };
    let may_run_here = |instance: &&Instance| {
        let has_disks = instance.primary == node
            || instance.secondaries.contains(&node)
            || instance.disk_template.runs_on_any_node();
        let is_wanted = instance.want == AdminState::Up || state.sites.is_copy(instance.id);
        has_disks && is_wanted && capabilities::hypervisor(&instance.hypervisor).nics.is_some()
    };
    let nics = state
        .instances
        .values()
        .filter(may_run_here)
        .flat_map(|instance| instance.nics.iter().map(|nic| state.nicparams_of(instance, nic)));
    let (mut of_site, mut routed) = (Bridges::new(), BTreeSet::new());
    for nic in nics.filter(|nic| text(nic, "mode").as_deref() == Some("bridged")) {
        let Some(link) = text(&nic, "link") else { continue };
        if Segment::of_bridge(&link).is_some() {
            routed.insert(link);
        } else {
            let Vlans { untagged, tagged } = text(&nic, "vlan").as_deref().and_then(Vlans::parse).unwrap_or_default();
            of_site.entry(link).or_default().extend(untagged.into_iter().chain(tagged));
        }
    }
    // With private networks, the rules for their bridges may be all that the services need.
    if !state.services.is_empty() && routed.is_empty() {
        routed.insert(cluster.netdev.clone());
    }
    (of_site, routed)
}

async fn states_of(used: &Bridges) -> Result<BTreeMap<String, BridgeState>, String> {
    if used.is_empty() {
        return Ok(BTreeMap::new());
    }
    let net = netlink().map_err(|failure| failure.text)?;
    let mut states = BTreeMap::from_iter(used.keys().map(|name| (name.clone(), BridgeState::Missing)));
    for (name, uplink) in bridge::uplinks(&net).await.map_err(|error| chain(&error))? {
        let Some(vlans) = used.get(&name) else { continue };
        let state = match uplink {
            Uplink::Connected if vlans.is_empty() => BridgeState::Connected,
            Uplink::Connected => {
                let lacking = vlans - &bridge::uplink_vlans(&net, &name).await.map_err(|error| chain(&error))?;
                if lacking.is_empty() {
                    BridgeState::Connected
                } else {
                    BridgeState::LacksVlans(Vec::from_iter(lacking))
                }
            }
            Uplink::Missing => BridgeState::Isolated,
            Uplink::BridgeDown => BridgeState::Down,
            Uplink::NoCarrier(ports) => BridgeState::NoCarrier(ports),
        };
        states.insert(name, state);
    }
    Ok(states)
}

/// Returns where the firewall drops forwarded packets, and where it drops the DNS queries of a private network.
async fn dropped(bridges: &Bridges, mut filtered: BTreeSet<String>) -> Result<(Dropped, Dropped), String> {
    if sysctl::check_no_bridge_filtering().is_err() {
        filtered.extend(bridges.keys().cloned());
    }
    if filtered.is_empty() {
        return Ok(Default::default());
    }
    let firewall = Firewall::read().await.map_err(|error| chain(&error))?;
    let forwarded = filtered.iter().filter_map(|name| Some((name.clone(), firewall.dropping_table(name)?.to_owned())));
    let private = filtered.iter().filter(|name| Segment::of_bridge(name).is_some());
    let dns = private.filter_map(|name| Some((name.clone(), firewall.dropping_dns(name)?.to_owned())));
    Ok((forwarded.collect(), dns.collect()))
}
