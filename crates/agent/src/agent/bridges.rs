//! Watches whether the guests that run here, or would after a takeover, can reach the network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::{AdminState, Instance, NodeId, State};
use network::bridge::{self, Uplink};
use network::nft::Firewall;
use network::overlay::Segment;
use network::sysctl;
use protocol::health::BridgeState;

use super::machine::text;
use super::nics::netlink;
use crate::{Member, chain};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs while this node is a member.
pub(super) async fn watch(member: &Member) {
    loop {
        let (state, node) = (member.state(), member.id);
        let (used, routed) = rpc::offload(move || used_interfaces(&state, node)).await;
        let (bridges, firewall) = tokio::join!(states_of(&used), dropped(&used, routed));
        {
            let mut probes = member.agent.probes.lock();
            probes.bridges = probes.record("its bridges", bridges);
            probes.firewall = probes.record("its firewall", firewall);
        }
        guard::next_tick(CHECK_INTERVAL).await;
    }
}

/// Returns the site's bridges that guests need on a node, and the interfaces over which it would route as the gateway.
fn used_interfaces(state: &State, node: NodeId) -> (BTreeSet<String>, BTreeSet<String>) {
    let Some(cluster) = state.cluster.as_ref().filter(|_| state.nodes.get(&node).is_some_and(|own| own.vm_capable))
    else {
        return Default::default();
    };
    let may_run_here = |instance: &&Instance| {
        let has_disks = instance.primary == node
            || instance.secondaries.contains(&node)
            || instance.disk_template.runs_on_any_node();
        has_disks && instance.want == AdminState::Up && instance.hypervisor != "fake"
    };
    let nics = state
        .instances
        .values()
        .filter(may_run_here)
        .flat_map(|instance| instance.nics.iter().map(|nic| state.nicparams_of(instance, nic)));
    let links = nics.filter(|nic| text(nic, "mode").as_deref() == Some("bridged")).filter_map(|nic| text(&nic, "link"));
    let (of_site, mut routed): (BTreeSet<_>, BTreeSet<_>) = links.partition(|name| Segment::of_bridge(name).is_none());
    // With private networks, the rules for their bridges may be all that the services need.
    if !state.services.is_empty() && routed.is_empty() {
        routed.insert(cluster.netdev.clone());
    }
    (of_site, routed)
}

/// A missing bridge is left out: it has the problem `network_failing` or `no_takeover_target`.
async fn states_of(used: &BTreeSet<String>) -> Result<BTreeMap<String, BridgeState>, String> {
    if used.is_empty() {
        return Ok(BTreeMap::new());
    }
    let net = netlink().map_err(|failure| failure.text)?;
    let all = bridge::uplinks(&net).await.map_err(|error| chain(&error))?;
    let state = |uplink| match uplink {
        Uplink::Connected => BridgeState::Connected,
        Uplink::Missing => BridgeState::Isolated,
        Uplink::BridgeDown => BridgeState::Down,
        Uplink::NoCarrier(ports) => BridgeState::NoCarrier(ports),
    };
    Ok(all.into_iter().filter(|(name, _)| used.contains(name)).map(|(name, uplink)| (name, state(uplink))).collect())
}

async fn dropped(
    bridges: &BTreeSet<String>,
    mut filtered: BTreeSet<String>,
) -> Result<BTreeMap<String, String>, String> {
    if sysctl::check_no_bridge_filtering().is_err() {
        filtered.extend(bridges.iter().cloned());
    }
    if filtered.is_empty() {
        return Ok(BTreeMap::new());
    }
    let firewall = Firewall::read().await.map_err(|error| chain(&error))?;
    Ok(filtered.iter().filter_map(|name| Some((name.clone(), firewall.dropping_table(name)?.to_owned()))).collect())
}
