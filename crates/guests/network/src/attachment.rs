//! How a guest's tap is connected: to a bridge, optionally with VLANs, or routed by the node.

use std::net::Ipv4Addr;

use rtnetlink::packet_route::link::{BridgeVlanInfoFlags, InfoBridge};
use rtnetlink::packet_route::route::RouteScope;
use rtnetlink::{LinkBridgeVlan, RouteMessageBuilder};

use crate::netlink::io_error;
use crate::overlay::Segment;
use crate::{Error, Netlink, bridge, link};

/// The kernel's main routing table.
pub const MAIN_TABLE: u32 = libc::RT_TABLE_MAIN as u32;

/// The MAC address of a routed guest's gateway. All nodes share it, so the guest's ARP cache survives a migration.
const ROUTER_MAC: [u8; 6] = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff];

/// How a tap is connected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attachment {
    /// The tap is a bridge port. If no VLAN is given, it keeps the bridge's defaults.
    Bridged {
        bridge: String,
        /// The VLAN of untagged frames.
        untagged: Option<u16>,
        /// The VLANs that the guest receives tagged.
        tagged: Vec<u16>,
    },
    /// The node answers the guest's ARP requests (proxy ARP) and forwards its packets.
    Routed {
        /// The guest's address.
        address: Ipv4Addr,
        /// The routing table that holds the route to the guest.
        table: u32,
    },
}

impl Attachment {
    /// Returns a bridged attachment without VLANs.
    pub fn bridged(bridge: &str) -> Self {
        Self::Bridged { bridge: bridge.to_owned(), untagged: None, tagged: Vec::new() }
    }

    /// Returns the private network, if the bridge is that of one.
    pub fn segment(&self) -> Option<Segment> {
        let Self::Bridged { bridge, .. } = self else { return None };
        Segment::of_bridge(bridge)
    }

    /// Returns whether any VLAN is configured.
    pub fn has_vlans(&self) -> bool {
        matches!(self, Self::Bridged { untagged, tagged, .. } if untagged.is_some() || !tagged.is_empty())
    }

    /// Checks that the bridge exists, and that it filters VLANs if any are configured.
    pub async fn check(&self, net: &Netlink) -> Result<(), Error> {
        let Self::Bridged { bridge, .. } = self else { return Ok(()) };
        if let Some(segment) = self.segment() {
            segment.wait_for_creation(net).await;
        }
        let found = link::get(net, bridge).await?;
        bridge::is_bridge(&found)?;
        if self.has_vlans() && !found.bridge.contains(&InfoBridge::VlanFiltering(true)) {
            return Err(Error::NoVlans(bridge.clone()));
        }
        Ok(())
    }

    /// Connects a tap that is up but has lost its bridge, and returns whether it had to. A tap that is down or in
    /// another bridge was left so on purpose: by an operator, a hook or a failed hotplug. A routed guest, which must run
    /// here, gets its route and its tap's settings again.
    pub async fn reconnect(&self, net: &Netlink, tap: &str) -> Result<bool, Error> {
        let port = link::get(net, tap).await?;
        if let (Self::Routed { table, .. }, true) = (self, port.up) {
            // A change of `net.ipv4.ip_forward` overwrites the setting of every interface.
            enable_routing(tap, *table).map_err(Error::link("route for", tap))?;
            self.route(net, tap).await?;
        }
        if matches!(self, Self::Routed { .. }) || !port.up || port.controller.is_some() {
            return Ok(false);
        }
        // In a bridge that no longer filters VLANs, the guest would be in all of them.
        self.check(net).await?;
        if let Err(error) = self.connect(net, tap).await {
            // Leave it as it was, so that the next call tries again.
            bridge::detach(net, tap).await?;
            link::set_up(net, tap).await?;
            return Err(error);
        }
        Ok(true)
    }

    /// Replaces a tap's previous attachment with this one and brings the tap up. Idempotent. A routed guest is
    /// reachable only after [`Self::route`].
    pub async fn connect(&self, net: &Netlink, tap: &str) -> Result<(), Error> {
        let port = link::get(net, tap).await?;
        if port.up || port.controller.is_some() {
            // This removes its routes and VLANs, and no frame passes while it is in the wrong VLANs.
            link::change(net, "disconnect", &port, |it| it.down().nocontroller()).await?;
        }
        match self {
            Self::Bridged { bridge, untagged, tagged } => {
                // A bridge takes on the lowest MTU among its ports.
                let mtu = link::get(net, bridge).await?.mtu;
                let group = self.segment().map_or(0, Segment::vni);
                link::change(net, "set the MTU and group of", &port, |it| it.mtu(mtu).link_group(group)).await?;
                if self.segment().is_some() {
                    crate::sysctl::hide_node(tap)?;
                }
                bridge::attach(net, bridge, tap).await?;
                if self.has_vlans() {
                    let set =
                        set_vlans(net, &link::get(net, bridge).await?.bridge, port.index, *untagged, tagged).await;
                    set.map_err(io_error).map_err(Error::link("set the VLANs of", tap))?;
                }
            }
            Self::Routed { table, .. } => {
                link::set_mac(net, tap, ROUTER_MAC).await?;
                enable_routing(tap, *table).map_err(Error::link("route for", tap))?;
            }
        }
        link::set_up(net, tap).await
    }

    /// Adds the route to a routed guest's tap. Idempotent. Call it only once the guest runs here: an earlier route
    /// would divert packets from the node that still runs it.
    pub async fn route(&self, net: &Netlink, tap: &str) -> Result<(), Error> {
        let Self::Routed { address, table } = *self else { return Ok(()) };
        let route = RouteMessageBuilder::<Ipv4Addr>::new_static().destination_prefix(address, 32).table_id(table);
        let route = route.output_interface(link::get(net, tap).await?.index).scope(RouteScope::Link);
        let added = net.handle().route().replace(route.build()).execute().await;
        added.map_err(io_error).map_err(Error::address("route", address, tap))
    }
}

/// Enables forwarding and proxy ARP on a tap. The guest is untrusted: it cannot give the node routes and, if its route
/// is in the main table, cannot spoof its source address.
fn enable_routing(tap: &str, table: u32) -> std::io::Result<()> {
    let set = |family, name, on| {
        let (path, value) = (format!("/proc/sys/net/{family}/conf/{tap}/{name}"), if on { "1" } else { "0" });
        // Some writes flush the kernel's caches.
        if std::fs::read_to_string(&path)?.trim() == value { Ok(()) } else { std::fs::write(path, value) }
    };
    if std::fs::exists("/proc/sys/net/ipv6")? {
        set("ipv6", "disable_ipv6", true)?;
    }
    let settings =
        [("accept_redirects", false), ("rp_filter", table == MAIN_TABLE), ("proxy_arp", true), ("forwarding", true)];
    settings.into_iter().try_for_each(|(name, on)| set("ipv4", name, on))
}

async fn set_vlans(
    net: &Netlink,
    bridge: &[InfoBridge],
    port: u32,
    untagged: Option<u16>,
    tagged: &[u16],
) -> Result<(), rtnetlink::Error> {
    let (links, plain) = (net.handle().link(), BridgeVlanInfoFlags::empty());
    for setting in bridge {
        // Leave the default VLAN, which contains every new port and usually the node itself.
        if let InfoBridge::VlanDefaultPvid(default_vlan @ 1..) = setting {
            links.del(LinkBridgeVlan::new(port).vlan(*default_vlan, plain).build()).execute().await?;
        }
    }
    let untagged = untagged.map(|id| (id, BridgeVlanInfoFlags::Pvid | BridgeVlanInfoFlags::Untagged));
    let all = tagged.iter().map(|id| (*id, plain)).chain(untagged);
    let message = all.fold(LinkBridgeVlan::new(port), |message, (id, flags)| message.vlan(id, flags));
    links.set(message.build()).execute().await
}
