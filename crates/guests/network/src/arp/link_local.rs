//! Tells a guest that ignores requests from a link-local address from one that answers nobody.
//!
//! Under `rp_filter`, Linux ignores a sender to which it has no route through that NIC. It still answers a probe of
//! RFC 5227, whose sender is 0.0.0.0. Such a probe must not disturb the guest's own, so it names the guest's MAC address
//! as that of its sender, which section 2.1.1 exempts. The reply then goes to that address too, and is seen only on the
//! guest's tap.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use nix::net::if_::if_nametoindex;
use tokio::time::{Instant, timeout_at};

use super::probe::{ATTEMPTS, Lan, Mac, own_addresses, sender, sender_of};
use super::{FRAME_LEN, request};
use crate::packet::{self, FrameReceiver, FrameSocket};
use crate::{Error, Netlink};

/// No server asks from this address, so the guest's cache keeps their entries.
const LINK_LOCAL: Ipv4Addr = Ipv4Addr::new(169, 254, 255, 0);
/// The source of the frames, which only the guest sees. A bridge in it must not learn the guest's own address there.
const SOURCE: Mac = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff];

/// An address of a guest on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TappedNic {
    pub lan: Lan,
    pub tap: String,
    pub mac: Mac,
    pub address: Ipv4Addr,
}

/// Returns those of the NICs that [`ask`](super::ask) would ask from a link-local address, and that answer only probes.
pub async fn ignoring_link_local<'a>(
    net: &Netlink,
    nics: &[&'a TappedNic],
    timeout: Duration,
) -> Result<Vec<&'a TappedNic>, Error> {
    let mut asked = Vec::new();
    for nic in nics {
        // A bridge or a tap that is missing has a problem of its own.
        let (Ok(own), Ok(tap)) = (own_addresses(net, &nic.lan).await, if_nametoindex(nic.tap.as_str())) else {
            continue;
        };
        if sender(&own, nic.mac, nic.address).is_link_local() {
            asked.push((tap, *nic));
        }
    }
    if asked.is_empty() {
        return Ok(Vec::new());
    }
    let exchange = async {
        let (socket, receiver) = (FrameSocket::open()?, FrameReceiver::open(None, &[(12, 0x08), (13, 0x06), (21, 2)])?);
        let mut open = unanswered(&socket, &receiver, asked, LINK_LOCAL, timeout).await?;
        let silent = unanswered(&socket, &receiver, open.clone(), Ipv4Addr::UNSPECIFIED, timeout).await?;
        packet::close((socket, receiver));
        open.retain(|nic| !silent.contains(nic));
        Ok(open.into_iter().map(|(_, nic)| nic).collect())
    };
    exchange.await.map_err(Error::link("send ARP requests on", "the guests' taps"))
}

/// Asks each NIC on its tap, and returns those that have not replied to `from`.
async fn unanswered<'a>(
    socket: &FrameSocket,
    receiver: &FrameReceiver,
    mut open: Vec<(u32, &'a TappedNic)>,
    from: Ipv4Addr,
    timeout: Duration,
) -> io::Result<Vec<(u32, &'a TappedNic)>> {
    for _ in 0..ATTEMPTS {
        let mut awaited = BTreeSet::new();
        for (tap, nic) in &open {
            let mut frame = request(nic.mac, from, nic.address);
            frame[..6].copy_from_slice(&nic.mac);
            frame[6..12].copy_from_slice(&SOURCE);
            // A tap that is down or full has no answer.
            let _ = socket.send(*tap, &frame);
            awaited.insert((*tap, nic.address));
        }
        let (deadline, mut frame) = (Instant::now() + timeout, [0; FRAME_LEN]);
        while !awaited.is_empty() && Instant::now() < deadline {
            let Ok(received) = timeout_at(deadline, receiver.receive(&mut frame)).await else { break };
            let (_, tap) = received?;
            if frame[38..] == from.octets() {
                awaited.remove(&(tap, sender_of(&frame).1));
            }
        }
        open.retain(|(tap, nic)| awaited.contains(&(*tap, nic.address)));
    }
    Ok(open)
}
