//! Where a guest's tap leads: into a bridge, perhaps into some of its VLANs, or to the node as a router.

use std::net::Ipv4Addr;

use rtnetlink::packet_route::link::{BridgeVlanInfoFlags, InfoBridge};
use rtnetlink::packet_route::route::RouteScope;
use rtnetlink::{LinkBridgeVlan, RouteMessageBuilder};

use crate::netlink::io_error;
use crate::{Error, Netlink, bridge, link};

/// The routing table that is asked unless rules say otherwise.
pub const MAIN_TABLE: u32 = libc::RT_TABLE_MAIN as u32;

/// A routed guest knows its router by this address, so it is the same on every node.
const ROUTER: [u8; 6] = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff];

/// Where a tap leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attachment {
    /// It is a port of a bridge. Without any VLAN it is as the bridge makes its ports.
    Bridged {
        /// The bridge.
        bridge: String,
        /// The VLAN of frames without a tag.
        untagged: Option<u16>,
        /// VLANs whose tags the guest sees.
        tagged: Vec<u16>,
    },
    /// The node answers for everybody whom the guest asks for, and forwards.
    Routed {
        /// The guest's address.
        address: Ipv4Addr,
        /// The routing table that leads to it.
        table: u32,
    },
}

impl Attachment {
    /// To a bridge, without VLANs.
    pub fn bridged(bridge: &str) -> Self {
        Self::Bridged { bridge: bridge.to_owned(), untagged: None, tagged: Vec::new() }
    }

    /// Whether any VLAN is named.
    pub fn has_vlans(&self) -> bool {
        matches!(self, Self::Bridged { untagged, tagged, .. } if untagged.is_some() || !tagged.is_empty())
    }

    /// Refuses what this node does not have.
    pub async fn check(&self, net: &Netlink) -> Result<(), Error> {
        let Self::Bridged { bridge, .. } = self else { return Ok(()) };
        let found = link::get(net, bridge).await?;
        bridge::is_bridge(&found)?;
        if self.has_vlans() && !found.bridge.contains(&InfoBridge::VlanFiltering(true)) {
            return Err(Error::NoVlans(bridge.clone()));
        }
        Ok(())
    }

    /// Lets a tap lead there and nowhere else, and sets it up. Repeatable. A routed one is found only after [`Self::route`].
    pub async fn connect(&self, net: &Netlink, tap: &str) -> Result<(), Error> {
        let port = link::get(net, tap).await?;
        if port.up || port.controller.is_some() {
            // That ends its routes and its VLANs, and no frame passes while it is in the wrong ones.
            link::change(net, "disconnect", &port, |it| it.down().nocontroller()).await?;
        }
        match self {
            Self::Bridged { bridge, untagged, tagged } => {
                // A bridge takes on the lowest MTU among its ports.
                let mtu = link::get(net, bridge).await?.mtu;
                link::change(net, "set the MTU of", &port, |it| it.mtu(mtu)).await?;
                bridge::attach(net, bridge, tap).await?;
                if self.has_vlans() {
                    let set =
                        set_vlans(net, &link::get(net, bridge).await?.bridge, port.index, *untagged, tagged).await;
                    set.map_err(io_error).map_err(Error::link("set the VLANs of", tap))?;
                }
            }
            Self::Routed { table, .. } => {
                link::set_mac(net, tap, ROUTER).await?;
                be_router(tap, *table).map_err(Error::link("route for", tap))?;
            }
        }
        link::set_up(net, tap).await
    }

    /// Leads a routed guest's packets to its tap. For when it runs here: a route to one that only stands by would take them
    /// away from the node that has it. Repeatable.
    pub async fn route(&self, net: &Netlink, tap: &str) -> Result<(), Error> {
        let Self::Routed { address, table } = *self else { return Ok(()) };
        let route = RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(address, 32).table_id(table);
        let route = route.output_interface(link::get(net, tap).await?.index).scope(RouteScope::Link);
        let added = net.handle().route().add(route.build()).replace().execute().await;
        added.map_err(io_error).map_err(Error::address("route", address, tap))
    }
}

/// The guest is not trusted: it can't give its node routes, nor, where the main table knows it, send in another's name.
fn be_router(tap: &str, table: u32) -> std::io::Result<()> {
    let set = |family, name, on| {
        std::fs::write(format!("/proc/sys/net/{family}/conf/{tap}/{name}"), if on { "1" } else { "0" })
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
        // Every new port is in it, and most often the node itself.
        if let InfoBridge::VlanDefaultPvid(usual @ 1..) = setting {
            links.del_with_message(LinkBridgeVlan::new(port).vlan(*usual, plain).build()).execute().await?;
        }
    }
    let untagged = untagged.map(|id| (id, BridgeVlanInfoFlags::Pvid | BridgeVlanInfoFlags::Untagged));
    let all = tagged.iter().map(|id| (*id, plain)).chain(untagged);
    let message = all.fold(LinkBridgeVlan::new(port), |message, (id, flags)| message.vlan(id, flags));
    links.set(message.build()).execute().await
}
