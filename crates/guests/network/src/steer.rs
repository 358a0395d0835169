//! Redirects a guest's traffic to the target node during a live migration.
//!
//! The guest's tap on the target exists while its memory is copied. Flooded frames, which the guest also receives on
//! the source, would fill that tap's queue, so [`exclude_from_flooding`] keeps them out. Once the guest is paused on
//! the source, [`redirect`] sends its traffic to the tap, where it is queued until QEMU reads it.

use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::neighbour::{NeighbourFlags, NeighbourState};
use rtnetlink::{LinkBridgePort, LinkMessageBuilder, NeighbourMessageBuilder};

use crate::link::{self, Link};
use crate::netlink::io_error;
use crate::packet::FrameSocket;
use crate::{Error, Netlink};

/// The minimum length of an Ethernet frame without its checksum, in bytes.
const FRAME_LEN: usize = 60;

/// Stops the bridge from flooding frames to a tap. Idempotent.
pub async fn exclude_from_flooding(net: &Netlink, tap: &str) -> Result<(), Error> {
    set_flooding(net, &port(net, tap).await?, false).await
}

/// Redirects a guest's traffic to its tap, which is a bridge port. Undoes [`exclude_from_flooding`]. Idempotent.
///
/// It updates this bridge's forwarding database, and sends a frame from the guest's MAC address so that switches and
/// the source's bridge learn the new location. The frame is tagged with `vlan`, if given.
///
/// The tap must be [forwarding](crate::bridge::wait_until_forwarding). Any frame that the guest still sends from
/// elsewhere would undo the redirection.
pub async fn redirect(net: &Netlink, tap: &str, mac: [u8; 6], vlan: Option<u16>) -> Result<(), Error> {
    let port = port(net, tap).await?;
    // Add the entry as if the bridge had learnt it. The bridge still has the guest behind another port, and would drop
    // frames that arrive on that port. The entry is dynamic, so it moves if the guest appears elsewhere later.
    let entry =
        NeighbourMessageBuilder::new().family(AddressFamily::Bridge).ifindex(port.index).link_layer_address(&mac);
    let entry = entry.state(NeighbourState::Reachable).flags(NeighbourFlags::Controller);
    let failed = Error::link("direct a guest's frames to", tap);
    net.handle().neighbour().replace(entry.build()).execute().await.map_err(|error| failed(io_error(error)))?;
    set_flooding(net, &port, true).await?;
    let socket = FrameSocket::open().map_err(Error::link("announce a guest on", tap))?;
    let mut frame = announcement(mac).to_vec();
    // The IEEE 802.1Q tag follows the two MAC addresses.
    frame.splice(12..12, vlan.into_iter().flat_map(|id| [0x8100, id]).flat_map(u16::to_be_bytes));
    for other in link::all(net).await? {
        // This frame bypasses the bridge's VLAN filter, and other guests may be in other VLANs.
        let is_other_guest = vlan.is_some() && other.name.starts_with(crate::tap::PREFIX);
        if is_other_guest || other.controller != port.controller || other.index == port.index || !other.up {
            continue;
        }
        // It also bypasses STP: switches would learn a path on which the guest's frames are dropped.
        if other.is_blocked() {
            continue;
        }
        match socket.send(other.index, &frame) {
            // A port that is down has no neighbours to notify.
            Err(error) if error.raw_os_error() != Some(libc::ENETDOWN) => {
                return Err(Error::link("announce a guest on", &other.name)(error));
            }
            _ => {}
        }
    }
    // Waiting for it would prolong the guest's pause.
    crate::packet::close(socket);
    Ok(())
}

async fn port(net: &Netlink, tap: &str) -> Result<Link, Error> {
    let found = link::get(net, tap).await?;
    if found.controller.is_none() {
        let source = std::io::Error::other("it is not a bridge port");
        return Err(Error::link("steer frames to", tap)(source));
    }
    Ok(found)
}

async fn set_flooding(net: &Netlink, port: &Link, on: bool) -> Result<(), Error> {
    let message: LinkMessageBuilder<LinkBridgePort> = LinkBridgePort::new(port.index);
    let message = message.flood(on).bcast_flood(on).mcast_flood(on).build();
    let answer = net.handle().link().set_port(message).execute().await;
    answer.map_err(|error| Error::link("set the flooding of", &port.name)(io_error(error)))
}

/// Builds a broadcast RARP request, as QEMU does after a migration. It gets no reply.
fn announcement(mac: [u8; 6]) -> [u8; FRAME_LEN] {
    let mut frame = [0; FRAME_LEN];
    frame[0..6].fill(0xff);
    frame[6..12].copy_from_slice(&mac);
    frame[12..14].copy_from_slice(&[0x80, 0x35]);
    // Ethernet, IPv4, address lengths 6 and 4, operation 3: reverse request. The IPv4 addresses stay zero.
    frame[14..22].copy_from_slice(&[0, 1, 8, 0, 6, 4, 0, 3]);
    frame[22..28].copy_from_slice(&mac);
    frame[32..38].copy_from_slice(&mac);
    frame
}
