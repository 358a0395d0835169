//! Finds out whether the gateway node's firewall lets a guest's DNS query reach the name server.
//!
//! A packet of the node's own would come in through `lo`, and meet other rules. So the node sends one with an address of
//! the network to its own VXLAN endpoint, from where it takes the way of a remote guest's. A raw socket sees what the
//! firewall has let in.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU16, Ordering};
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
const IP_HEADER_BYTES: usize = 20;
/// Where the packet has its addresses and ports.
const FLOW_OFFSET: u32 = 12;
const FLOW_BYTES: usize = 12;

/// The way from a guest to its name server.
#[derive(Clone, Copy, Debug)]
pub struct Path {
    pub segment: Segment,
    /// This node's VXLAN endpoint.
    pub endpoint: Ipv4Addr,
    /// An address in the network; best a free one, so that no guest gets the reply to the SYN.
    pub guest: Ipv4Addr,
    pub gateway: Ipv4Addr,
    pub gateway_mac: [u8; 6],
    pub over_tcp: bool,
}

/// Returns whether the firewall passes a datagram, or a SYN. Fails if none got as far, as on a node that is not the gateway.
pub async fn passes(path: Path, within: Duration) -> io::Result<bool> {
    let sent = first_packet(path);
    let flow = &sent[FLOW_OFFSET as usize..][..FLOW_BYTES];
    let pattern = |offset: u32| Vec::from_iter((offset + FLOW_OFFSET..).zip(flow.iter().copied()));
    let protocol = if path.over_tcp { SockProtocol::Tcp } else { SockProtocol::Udp };
    let behind_firewall = packet::copies(protocol, &pattern(0))?;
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
            let mut copy = [0; FLOW_OFFSET as usize + FLOW_BYTES];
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

fn first_packet(path: Path) -> Vec<u8> {
    const TTL: u8 = 64;
    const TCP: u8 = 6;
    const UDP: u8 = 17;
    const SYN_OF_SIX_WORDS: u16 = 0x6002;
    /// Some firewalls drop a SYN without this option.
    const MSS: u16 = 0x0204;
    /// The name server ignores a response.
    const IS_RESPONSE: u16 = 0x8000;
    // Connection tracking remembers the last probe, and would pass this one as established.
    static PROBES: AtomicU16 = AtomicU16::new(0);
    let port = 0xf000 | PROBES.fetch_add(1, Ordering::Relaxed);
    let (protocol, words, checksum_offset) = if path.over_tcp {
        // The sequence and acknowledgment numbers, the flags, the window, the checksum and the urgent pointer.
        (TCP, vec![port, dns::PORT, 0, 1, 0, 0, SYN_OF_SIX_WORDS, u16::MAX, 0, 0, MSS, 1200], 16)
    } else {
        // The length, the checksum, and the header of DNS.
        (UDP, vec![port, dns::PORT, 20, 0, 0, IS_RESPONSE, 0, 0, 0, 0], 6)
    };
    let mut payload = Vec::from_iter(words.into_iter().flat_map(u16::to_be_bytes));
    let addresses = [path.guest.octets(), path.gateway.octets()].concat();
    // Connection tracking calls a packet with a wrong checksum invalid, and most firewalls drop those.
    let sum = checksum(&[&addresses[..], &[0, protocol, 0, payload.len() as u8], &payload].concat());
    payload[checksum_offset..][..2].copy_from_slice(&sum);
    let start = [0x45, 0, 0, (IP_HEADER_BYTES + payload.len()) as u8, 0, 0, 0, 0, TTL, protocol, 0, 0];
    let mut header = [&start[..], &addresses].concat();
    let sum = checksum(&header);
    header[10..12].copy_from_slice(&sum);
    [header, payload].concat()
}

/// RFC 1071. The second fold takes the carry of the first.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let sum: u32 = bytes.chunks(2).map(|word| u32::from(u16::from_be_bytes([word[0], word[1]]))).sum();
    let fold = |sum: u32| (sum & 0xffff) + (sum >> 16);
    (!(fold(fold(sum)) as u16)).to_be_bytes()
}
