//! Bridges, which connect guests' tap devices to a node's uplink.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rtnetlink::LinkBridge;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{
    AfSpecBridge, BridgeStpState, BridgeVlanInfoFlags, InfoBridge, InfoKind, LinkAttribute, LinkExtMask,
};

use crate::link::{self, Link};
use crate::netlink::{dump, io_error};
use crate::{Error, Netlink};

/// How long STP may block a new port: twice the maximum forward delay, plus a margin.
const FORWARDING_TIMEOUT: Duration = Duration::from_secs(65);
/// How often the state of a blocked port is polled.
const FORWARDING_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether a bridge of this name exists. An interface of another kind with that name is an error.
pub async fn exists(net: &Netlink, name: &str) -> Result<bool, Error> {
    match link::find(net, name).await? {
        Some(found) => is_bridge(&found).map(|()| true),
        None => Ok(false),
    }
}

/// Creates a bridge without STP or forward delay, and brings it up. Idempotent: an existing bridge is only brought up.
///
/// `mac` is the bridge's MAC address. With `None`, its initial random address is pinned. Otherwise the kernel would use
/// the lowest address among the ports, and starting or stopping a guest could make the node unreachable until peers
/// refresh their ARP caches.
pub async fn create(net: &Netlink, name: &str, mac: Option<[u8; 6]>) -> Result<(), Error> {
    if !exists(net, name).await? {
        let message = LinkBridge::new(name).forward_delay(0).build();
        let answer = net.handle().link().add(message).execute().await;
        answer.map_err(|e| Error::link("create", name)(io_error(e)))?;
        let created = link::get(net, name).await?;
        let mac = mac.map_or_else(|| created.mac.clone(), |mac| mac.to_vec());
        link::change(net, "set the MAC address of", &created, |l| l.address(mac)).await?;
    }
    link::set_up(net, name).await
}

/// Makes `port` a port of `bridge`, removing it from any other bridge. Idempotent.
pub async fn attach(net: &Netlink, bridge: &str, port: &str) -> Result<(), Error> {
    let target = link::get(net, bridge).await?;
    is_bridge(&target)?;
    let port = link::get(net, port).await?;
    link::change(net, "attach to its bridge", &port, |l| l.controller(target.index)).await
}

/// Returns how long the kernel's STP blocks a new port of this bridge, or `None` if kernel STP is off. Kernel STP has
/// no edge ports and does not let user space set a port's state.
pub async fn stp_delay(net: &Netlink, name: &str) -> Result<Option<Duration>, Error> {
    let settings = link::get(net, name).await?.bridge;
    let delay = settings.iter().find_map(|setting| match setting {
        // Hundredths of a second, once for listening and once for learning.
        InfoBridge::ForwardDelay(delay) => Some(Duration::from_millis(20 * u64::from(*delay))),
        _ => None,
    });
    Ok(delay.filter(|_| settings.contains(&InfoBridge::StpState(BridgeStpState::KernelStp))))
}

/// Waits until STP lets a port forward. Returns at once without STP, or if the interface is not a bridge port.
pub async fn wait_until_forwarding(net: &Netlink, port: &str) -> Result<(), Error> {
    let deadline = tokio::time::Instant::now() + FORWARDING_TIMEOUT;
    while link::get(net, port).await?.is_blocked() {
        if tokio::time::Instant::now() >= deadline {
            let why = format!("STP still blocks it after {} s; see 'bridge link'", FORWARDING_TIMEOUT.as_secs());
            return Err(Error::link("forward frames to", port)(std::io::Error::other(why)));
        }
        tokio::time::sleep(FORWARDING_INTERVAL).await;
    }
    Ok(())
}

/// Removes `port` from its bridge. Idempotent.
pub async fn detach(net: &Netlink, port: &str) -> Result<(), Error> {
    let port = link::get(net, port).await?;
    link::change(net, "detach from its bridge", &port, |l| l.nocontroller()).await
}

/// Returns the sorted names of a bridge's ports.
pub async fn ports(net: &Netlink, bridge: &str) -> Result<Vec<String>, Error> {
    let target = link::get(net, bridge).await?;
    is_bridge(&target)?;
    let all = link::all(net).await?;
    let mut ports: Vec<String> =
        all.into_iter().filter(|l| l.controller == Some(target.index)).map(|l| l.name).collect();
    ports.sort();
    Ok(ports)
}

/// Whether frames can leave a bridge for other machines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Uplink {
    /// One of its uplinks has a carrier.
    Connected,
    /// It has no ports but those of guests.
    Missing,
    BridgeDown,
    /// These are its uplinks, and none has a carrier.
    NoCarrier(Vec<String>),
}

/// Returns the uplink of each bridge, by its name.
pub async fn uplinks(net: &Netlink) -> Result<BTreeMap<String, Uplink>, Error> {
    let all = link::all(net).await?;
    let state = |bridge: &Link| {
        let uplinks = Vec::from_iter(all.iter().filter(|port| is_uplink(port, bridge)));
        if !bridge.up {
            Uplink::BridgeDown
        } else if uplinks.is_empty() {
            Uplink::Missing
        } else if uplinks.iter().any(|port| port.has_carrier) {
            Uplink::Connected
        } else {
            Uplink::NoCarrier(uplinks.iter().map(|port| port.name.clone()).collect())
        }
    };
    Ok(all.iter().filter(|link| is_bridge(link).is_ok()).map(|bridge| (bridge.name.clone(), state(bridge))).collect())
}

/// Every port is an uplink unless it is a tap or a Xen guest's.
pub(crate) fn is_uplink(port: &Link, bridge: &Link) -> bool {
    port.controller == Some(bridge.index) && port.kind != Some(InfoKind::Tun) && !port.name.starts_with("vif")
}

/// Returns the VLANs that can leave a bridge through an uplink with a carrier; none if it does not filter VLANs.
pub async fn uplink_vlans(net: &Netlink, name: &str) -> Result<BTreeSet<u16>, Error> {
    let (bridge, mut vlans) = (link::get(net, name).await?, BTreeSet::new());
    if !bridge.bridge.contains(&InfoBridge::VlanFiltering(true)) {
        return Ok(vlans);
    }
    let mut uplinks = link::all(net).await?;
    uplinks.retain(|port| is_uplink(port, &bridge) && port.has_carrier);
    let request = || net.handle().link().dump().set_filter_mask(AddressFamily::Bridge, LinkExtMask::BrVlanCompressed);
    let mut ports = dump(|| request().execute()).await.map_err(Error::Netlink)?;
    ports.retain(|port| uplinks.iter().any(|uplink| uplink.index == port.header.index));
    for attribute in ports.into_iter().flat_map(|port| port.attributes) {
        let LinkAttribute::AfSpecBridge(entries) = attribute else { continue };
        let mut first = 0;
        for entry in entries {
            let AfSpecBridge::VlanInfo(vlan) = entry else { continue };
            if !vlan.flags.contains(BridgeVlanInfoFlags::RangeEnd) {
                first = vlan.vid;
            }
            vlans.extend(first..=vlan.vid);
        }
    }
    Ok(vlans)
}

pub(crate) fn is_bridge(link: &Link) -> Result<(), Error> {
    match link.kind {
        Some(InfoKind::Bridge) => Ok(()),
        _ => Err(Error::NotABridge(link.name.clone())),
    }
}
