//! An echo between the VXLAN endpoints of two servers, which shows that their private networks are connected.
//!
//! A server has no address in a private network, so it can't be pinged there. Request and reply are therefore frames of
//! their own, each in a VXLAN datagram to one endpoint. They pass the same firewalls and the same VXLAN interface as the
//! guests' frames, and their destination is one that no bridge forwards to a guest.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use nix::net::if_::if_nametoindex;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::overlay::{PORT, Segment};
use crate::packet::{self, FrameReceiver};
use crate::{Netlink, link};

/// The group address of the nearest bridge (IEEE 802.1Q).
const DESTINATION: [u8; 6] = [0x01, 0x80, 0xc2, 0, 0, 0x0e];
/// The EtherType for local experiments (IEEE 802).
const ETHER_TYPE: [u8; 2] = [0x88, 0xb5];
const REQUEST: u8 = 1;
const REPLY: u8 = 2;
/// A frame is the Ethernet header, its kind, and the sender's endpoint.
const SENDER_OFFSET: usize = 15;
/// Interval for noticing that the VXLAN interface was created again.
const REBIND_INTERVAL: Duration = Duration::from_secs(5);

/// Sends a request from the endpoint `local` to `peer`. Fails with [`io::ErrorKind::TimedOut`] without a reply.
pub async fn request(segment: Segment, local: Ipv4Addr, peer: Ipv4Addr, within: Duration) -> io::Result<()> {
    let pattern = Vec::from_iter((12..).zip(ETHER_TYPE.into_iter().chain([REPLY]).chain(peer.octets())));
    let receiver = FrameReceiver::open(Some(if_nametoindex(segment.vxlan().as_str())?), &pattern)?;
    let exchange = async {
        // A path may pass small datagrams only.
        let net = Netlink::open().map_err(io::Error::other)?;
        let mtu = link::get(&net, segment.vxlan().as_str()).await.map_err(io::Error::other)?.mtu;
        send(segment, REQUEST, local, peer, mtu as usize).await?;
        receiver.receive(&mut [0; SENDER_OFFSET]).await.map(drop)
    };
    let outcome = timeout(within, exchange).await;
    packet::close(receiver);
    outcome?
}

/// Replies to the requests of `peers`, until the segment's interface is gone or replaced.
pub async fn reply(segment: Segment, local: Ipv4Addr, peers: &BTreeSet<Ipv4Addr>) -> io::Result<()> {
    let interface = || if_nametoindex(segment.vxlan().as_str());
    let (index, pattern) = (interface()?, Vec::from_iter((12..).zip(ETHER_TYPE.into_iter().chain([REQUEST]))));
    let receiver = FrameReceiver::open(Some(index), &pattern)?;
    while interface()? == index {
        let mut frame = [0; SENDER_OFFSET + 4];
        if let Ok(received) = timeout(REBIND_INTERVAL, receiver.receive(&mut frame)).await {
            received?;
            let [.., a, b, c, d] = frame;
            let peer = Ipv4Addr::new(a, b, c, d);
            if peers.contains(&peer) {
                // The peer reports a reply that could not be sent.
                let _ = send(segment, REPLY, local, peer, 0).await;
            }
        }
    }
    Ok(())
}

/// Sends a frame whose payload is padded to `length`.
async fn send(segment: Segment, kind: u8, local: Ipv4Addr, peer: Ipv4Addr, length: usize) -> io::Result<()> {
    let mut payload = [&[kind][..], &local.octets()].concat();
    payload.resize(length.max(payload.len()), 0);
    send_frame(segment, (local, peer), DESTINATION, &[&ETHER_TYPE[..], &payload].concat()).await
}

/// Sends a frame from one endpoint to another. `content` begins with the EtherType.
pub(crate) async fn send_frame(
    segment: Segment,
    (local, peer): (Ipv4Addr, Ipv4Addr),
    destination: [u8; 6],
    content: &[u8],
) -> io::Result<()> {
    // RFC 7348: the flag for a valid VNI, and the VNI in the upper three bytes of the second word.
    let header = [0x0800_0000, segment.vni() << 8].map(u32::to_be_bytes).concat();
    // The peer learns the source, so each endpoint has its own.
    let source = [&[0x06, 0xcd][..], &local.octets()].concat();
    let datagram = [&header[..], &destination, &source, content].concat();
    UdpSocket::bind((local, 0)).await?.send_to(&datagram, (peer, PORT)).await.map(drop)
}
