//! Finds out whether the gateway node's firewall lets a guest's DNS query reach the name server.
//!
//! A packet of the node's own would come in through `lo`, and meet other rules. So the node sends one with a guest's
//! address to its own VXLAN endpoint, from where it takes the way of a remote guest's. The message is marked as a
//! response, which the name server ignores, so that guest gets nothing. A raw socket sees what the firewall has let in.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use nix::net::if_::if_nametoindex;
use nix::sys::socket::SockProtocol;
use tokio::io::Interest;
use tokio::time::timeout;

use crate::overlay::Segment;
use crate::packet::{self, FrameReceiver};
use crate::{dns, echo};

const ETHER_TYPE_IPV4: [u8; 2] = [0x08, 0x00];
const ETHERNET_HEADER_BYTES: u32 = 14;
const SOURCE_PORT: u16 = 0xcdcd;
/// The headers of IPv4, UDP and DNS.
const PACKET_BYTES: usize = 40;
/// Where the packet has its addresses and ports.
const FLOW_OFFSET: u32 = 12;
const FLOW_BYTES: usize = 12;

/// The way from a guest to its name server.
#[derive(Clone, Copy, Debug)]
pub struct Path {
    pub segment: Segment,
    /// This node's VXLAN endpoint.
    pub endpoint: Ipv4Addr,
    /// The address of any guest in the network.
    pub guest: Ipv4Addr,
    pub gateway: Ipv4Addr,
    pub gateway_mac: [u8; 6],
}

/// Returns whether the firewall passes a datagram. Fails if none got as far, as on a node that is not the gateway.
pub async fn passes(path: Path, within: Duration) -> io::Result<bool> {
    let sent = datagram(path);
    let flow = &sent[FLOW_OFFSET as usize..][..FLOW_BYTES];
    let pattern = |offset: u32| Vec::from_iter((offset + FLOW_OFFSET..).zip(flow.iter().copied()));
    let behind_firewall = packet::copies(SockProtocol::Udp, &pattern(0))?;
    let bridge = if_nametoindex(path.segment.bridge().as_str())?;
    let on_bridge = FrameReceiver::open(Some(bridge), &pattern(ETHERNET_HEADER_BYTES))?;
    let arrival = async {
        let content = [&ETHER_TYPE_IPV4[..], &sent].concat();
        echo::send_frame(path.segment, (path.endpoint, path.endpoint), path.gateway_mac, &content).await?;
        on_bridge.receive(&mut [0; 1]).await.map(drop)
    };
    let arrived = timeout(within, arrival).await;
    packet::close(on_bridge);
    arrived??;
    let passage = async {
        loop {
            let mut copy = [0; PACKET_BYTES];
            behind_firewall.async_io(Interest::READABLE, |fd: &OwnedFd| Ok(nix::unistd::read(fd, &mut copy)?)).await?;
            if copy[FLOW_OFFSET as usize..].starts_with(flow) {
                return io::Result::Ok(true);
            }
        }
    };
    match timeout(within, passage).await {
        Ok(outcome) => outcome,
        // Without the gateway's address, the kernel drops it whatever the firewall does.
        Err(_) => std::net::UdpSocket::bind((path.gateway, 0)).map(|_| false),
    }
}

fn datagram(path: Path) -> Vec<u8> {
    const TTL: u8 = 64;
    const UDP: u8 = 17;
    const IS_RESPONSE: u16 = 0x8000;
    let start = [0x45, 0, 0, PACKET_BYTES as u8, 0, 0, 0, 0, TTL, UDP, 0, 0];
    let mut bytes = [&start[..], &path.guest.octets(), &path.gateway.octets()].concat();
    // RFC 1071. The second fold takes the carry of the first.
    let sum: u32 = bytes.chunks(2).map(|word| u32::from(u16::from_be_bytes([word[0], word[1]]))).sum();
    let fold = |sum: u32| (sum & 0xffff) + (sum >> 16);
    bytes[10..12].copy_from_slice(&(!(fold(fold(sum)) as u16)).to_be_bytes());
    // UDP's checksum is optional.
    let (length, checksum, id) = ((PACKET_BYTES - bytes.len()) as u16, 0, 0);
    bytes.extend([SOURCE_PORT, dns::PORT, length, checksum, id, IS_RESPONSE].into_iter().flat_map(u16::to_be_bytes));
    bytes.resize(PACKET_BYTES, 0);
    bytes
}
