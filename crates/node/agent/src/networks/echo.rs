//! The [echo](network::echo) by which servers probe the path of their private networks. All of those use one port, so
//! the one with the lowest number stands for them. The probe of their DNS takes the same path.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use model::{NodeId, State};
pub use network::dns::{PORT as DNS_PORT, probe_upstream};
pub use network::overlay::PORT as VXLAN_PORT;
use network::overlay::Segment;
use network::{dns_probe, echo, gateway_mac};

use super::{Applied, RETRY_DELAY};

/// Sends a VXLAN datagram from this node to a peer's endpoint, and waits for the reply. Returns `None` if this node has
/// no private network to send it in.
pub async fn probe_vxlan(state: &State, own: NodeId, peer: Ipv4Addr, within: Duration) -> Option<io::Result<()>> {
    let segment = state.networks.values().filter_map(|network| Some(Segment(network.settings.private?.id))).min()?;
    let local = state.underlay().address(state.nodes.get(&own)?);
    let outcome = echo::request(segment, local, peer, within).await;
    // A missing interface is the problem `network_failing` of this node, and says nothing about the peer.
    let lacks_interface = |error: &io::Error| error.raw_os_error() == Some(nix::libc::ENODEV);
    (!outcome.as_ref().is_err_and(lacks_interface)).then_some(outcome)
}

/// Sends this node a packet as a guest would to the name server at `gateway`, and returns whether the firewall passes it.
/// `None` if it did not get that far.
pub async fn probe_dns(
    state: &State,
    own: NodeId,
    gateway: Ipv4Addr,
    over_tcp: bool,
    within: Duration,
) -> Option<bool> {
    let (id, network) = state.private_network_of(gateway)?;
    let nics = state.instances.values().flat_map(|instance| &instance.nics).filter(|nic| nic.network == Some(id));
    let guests = BTreeSet::from_iter(nics.filter_map(model::Nic::ipv4));
    let is_free = |address: &Ipv4Addr| {
        !guests.contains(address)
            && network.unusable_reason_v4(*address).is_none()
            && state.service_addresses().all(|(taken, _)| taken != *address)
    };
    let path = dns_probe::Path {
        segment: Segment(network.settings.private?.id),
        endpoint: state.underlay().address(state.nodes.get(&own)?),
        guest: network.addresses().find(is_free).or_else(|| guests.first().copied())?,
        gateway,
        gateway_mac: gateway_mac::of_network(id.0.as_bytes()),
        over_tcp,
    };
    dns_probe::passes(path, within).await.ok()
}

pub(super) async fn reply(mut plans: Applied) {
    loop {
        let plan = plans.borrow_and_update().clone();
        let segment = plan.filter.networks.iter().map(|network| network.segment).min();
        let replies = async {
            let Some((segment, local)) = segment.zip(plan.endpoint) else { return std::future::pending().await };
            if let Err(error) = echo::reply(segment, local, &plan.peers).await {
                tracing::debug!(%error, "cannot reply to the probes of private networks");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            () = replies => {}
            outcome = plans.changed() => if outcome.is_err() { return },
        }
    }
}
