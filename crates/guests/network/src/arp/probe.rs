//! Asks which machines have an IPv4 address.
//!
//! The requests are ordinary ones, and not the probes of RFC 5227. Those have the sender 0.0.0.0, and a machine that
//! receives one while it probes the same address gives that address up (section 2.1.1), as Windows does when it boots.
//! Every frame has the MAC address of the node's own interface as its source, so no switch learns a wrong port.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use futures::future::select_all;
use tokio::time::{Instant, timeout_at};

use super::{FRAME_LEN, request};
use crate::link::{self, Link};
use crate::overlay::Segment;
use crate::packet::{self, FrameQueue, FrameReceiver, FrameSocket};
use crate::{Error, Netlink, address, bridge};

/// How often a question is sent while it has no answer.
pub(super) const ATTEMPTS: u32 = 3;
/// The timeout of an attempt for which a command waits.
const HOLDER_TIMEOUT: Duration = Duration::from_millis(100);
/// The most frames that [`Requests::senders`] reads, in case they arrive faster than that.
const MAX_QUEUED_FRAMES: usize = 4096;

/// A MAC address.
pub type Mac = [u8; 6];

/// The machines that have answered for each address.
pub type Answers = BTreeMap<Ipv4Addr, BTreeSet<Mac>>;

/// A broadcast domain, as this node reaches it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lan {
    pub interface: String,
    /// A VLAN of that interface, which is then a bridge. Only the machines behind its uplinks are reached.
    pub vlan: Option<u16>,
}

/// A request for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question {
    pub address: Ipv4Addr,
    /// The only machine to ask. A broadcast wakes every guest in the LAN.
    pub to: Option<Mac>,
}

impl Question {
    fn is_answered(&self, answers: &Answers) -> bool {
        answers.get(&self.address).is_some_and(|macs| self.to.is_none_or(|mac| macs.contains(&mac)))
    }
}

/// Returns the machines in a LAN that have these addresses, this node included.
pub async fn holders(net: &Netlink, lan: &Lan, addresses: &[Ipv4Addr]) -> Result<Answers, Error> {
    let questions = Vec::from_iter(addresses.iter().map(|&address| Question { address, to: None }));
    let mut answers = ask(net, lan, &questions, HOLDER_TIMEOUT).await?;
    let link = link::get(net, &lan.interface).await?;
    for (own, _) in own_addresses(net, lan).await?.into_iter().filter(|(own, _)| addresses.contains(own)) {
        answers.entry(own).or_default().extend(Mac::try_from(link.mac.as_slice()));
    }
    Ok(answers)
}

/// Returns the answers of other machines. It takes `timeout` if every question gets one, and else three times that.
pub async fn ask(net: &Netlink, lan: &Lan, questions: &[Question], timeout: Duration) -> Result<Answers, Error> {
    let link = link::get(net, &lan.interface).await?;
    // An interface without Ethernet, such as that of WireGuard, has no ARP.
    let Ok(mac) = Mac::try_from(link.mac.as_slice()) else { return Ok(Answers::new()) };
    let (ports, own) = (ports(net, &link, lan.vlan).await?, own_addresses(net, lan).await?);
    if ports.is_empty() {
        return Ok(Answers::new());
    }
    let exchange = async {
        // An ARP reply to this interface.
        let pattern = Vec::from_iter([(12, 0x08), (13, 0x06), (21, 2)].into_iter().chain((0..).zip(mac)));
        let receivers = ports.iter().map(|port| FrameReceiver::open_in_vlan(*port, lan.vlan, &pattern));
        let (receivers, socket) = (receivers.collect::<io::Result<Vec<_>>>()?, FrameSocket::open()?);
        let mut answers = Answers::new();
        for _ in 0..ATTEMPTS {
            let open = Vec::from_iter(questions.iter().filter(|question| !question.is_answered(&answers)));
            if open.is_empty() {
                break;
            }
            for question in open {
                let frame = frame(mac, sender(&own, mac, question.address), question, lan.vlan);
                ports.iter().try_for_each(|port| match socket.send(*port, &frame) {
                    // A full queue loses a frame, as any part of the network may.
                    Err(error) if matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::ENOBUFS)) => Ok(()),
                    outcome => outcome,
                })?;
            }
            // The first answer does not end the wait, because a second machine may have the address too.
            let deadline = Instant::now() + timeout;
            while Instant::now() < deadline
                && let Ok(reply) = timeout_at(deadline, next_reply(&receivers)).await
            {
                let (from, address) = reply?;
                if questions.iter().any(|question| question.address == address) {
                    answers.entry(address).or_default().insert(from);
                }
            }
        }
        packet::close((receivers, socket));
        Ok(answers)
    };
    exchange.await.map_err(Error::link("send ARP requests on", &lan.interface))
}

/// Returns the interfaces on which to send. A bridge drops the node's own frames in a VLAN of which it is no member.
async fn ports(net: &Netlink, link: &Link, vlan: Option<u16>) -> Result<Vec<u32>, Error> {
    if vlan.is_none() {
        return Ok(vec![link.index]);
    }
    forwarding_uplinks(net, link).await
}

/// A packet socket bypasses STP, so a blocked port must be left out here.
async fn forwarding_uplinks(net: &Netlink, link: &Link) -> Result<Vec<u32>, Error> {
    let forwards = |port: &&Link| bridge::is_uplink(port, link) && port.has_carrier && !port.is_blocked();
    Ok(link::all(net).await?.iter().filter(forwards).map(|port| port.index).collect())
}

pub(super) async fn own_addresses(net: &Netlink, lan: &Lan) -> Result<Vec<(Ipv4Addr, u8)>, Error> {
    if lan.vlan.is_some() { Ok(Vec::new()) } else { address::list(net, &lan.interface).await }
}

/// Returns the address from which to ask for `target`: the node's own in that subnet, or else a link-local one from the
/// range that RFC 3927 reserves. Any other would put a wrong entry into ARP caches.
pub(super) fn sender(own: &[(Ipv4Addr, u8)], mac: Mac, target: Ipv4Addr) -> Ipv4Addr {
    let is_neighbour = |(address, prefix): &&(Ipv4Addr, u8)| {
        // A machine ignores a request from an address that it has itself.
        *address != target && (address.to_bits() ^ target.to_bits()).leading_zeros() >= u32::from(*prefix)
    };
    own.iter().find(is_neighbour).map_or(Ipv4Addr::new(169, 254, 255, mac[5] % 254 + 1), |(address, _)| *address)
}

fn frame(mac: Mac, sender: Ipv4Addr, question: &Question, vlan: Option<u16>) -> Vec<u8> {
    let mut frame = request(mac, sender, question.address).to_vec();
    if let Some(to) = question.to {
        frame[..6].copy_from_slice(&to);
    }
    // The IEEE 802.1Q tag follows the two MAC addresses.
    frame.splice(12..12, vlan.into_iter().flat_map(|id| [0x8100, id]).flat_map(u16::to_be_bytes));
    frame
}

async fn next_reply(receivers: &[FrameReceiver]) -> io::Result<(Mac, Ipv4Addr)> {
    let replies = receivers.iter().map(|receiver| {
        Box::pin(async move {
            let mut frame = [0; FRAME_LEN];
            receiver.receive(&mut frame).await?;
            Ok(sender_of(&frame))
        })
    });
    select_all(replies).await.0
}

pub(super) fn sender_of(frame: &[u8; FRAME_LEN]) -> (Mac, Ipv4Addr) {
    (std::array::from_fn(|index| frame[22 + index]), Ipv4Addr::new(frame[28], frame[29], frame[30], frame[31]))
}

/// The ARP frames that enter a bridge through its uplinks. Two machines with one MAC address give equal replies, so only
/// the port tells them apart.
#[derive(Debug)]
pub struct Inbound {
    /// The bridge's MAC address, unless all nodes may have it.
    own: Option<Mac>,
    receivers: Vec<FrameReceiver>,
}

/// What [`Inbound`] has collected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outside {
    /// The sources of the frames.
    pub senders: BTreeSet<Mac>,
    /// Whether the bridge itself is among them.
    pub has_own_mac: bool,
}

impl Inbound {
    /// Begins to collect them. An interface that is no bridge has none.
    pub async fn open(net: &Netlink, lan: &Lan) -> Result<Self, Error> {
        let link = link::get(net, &lan.interface).await?;
        let listen = |port| FrameReceiver::open_in_vlan(port, lan.vlan, &[(12, 0x08), (13, 0x06)]);
        let receivers = forwarding_uplinks(net, &link).await?.into_iter().map(listen).collect::<io::Result<_>>();
        let own = Mac::try_from(link.mac.as_slice()).ok().filter(|_| Segment::of_bridge(&link.name).is_none());
        Ok(Self { own, receivers: receivers.map_err(Error::link("listen for ARP on", &lan.interface))? })
    }

    pub fn finish(self) -> Outside {
        let frames = self.receivers.iter().flat_map(|it| std::iter::from_fn(|| it.pop::<12>()).take(MAX_QUEUED_FRAMES));
        let senders: BTreeSet<Mac> = frames.map(|frame| std::array::from_fn(|index| frame[6 + index])).collect();
        packet::close(self.receivers);
        Outside { has_own_mac: self.own.is_some_and(|own| senders.contains(&own)), senders }
    }
}

/// The ARP requests that other machines broadcast, which tell their addresses.
#[derive(Debug)]
pub struct Requests(FrameQueue);

impl Requests {
    /// Begins to collect them, on all interfaces.
    pub fn open() -> Result<Self, Error> {
        let queue = FrameQueue::open(libc::ETH_P_ARP as u16, &[(21, 1)]);
        queue.map(Self).map_err(Error::link("listen for ARP on", "any"))
    }

    /// Returns the senders since the last call, oldest first. A busy LAN loses some.
    pub fn senders(&self) -> Vec<(Mac, Ipv4Addr)> {
        let frames = std::iter::from_fn(|| self.0.pop::<FRAME_LEN>()).take(MAX_QUEUED_FRAMES);
        // The source of the frame is what anti-spoofing has checked.
        let senders = frames.filter(|frame| frame[6..12] == frame[22..28]).map(|frame| sender_of(&frame));
        senders.filter(|(_, address)| !address.is_unspecified() && !address.is_link_local()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sender_is_never_unspecified_nor_the_address_in_question() {
        let (mac, host) = ([2, 0, 0, 0, 0, 0xff], |last| Ipv4Addr::new(10, 0, 0, last));
        let (own, reserved) = ([(host(20), 32), (host(5), 24)], Ipv4Addr::new(169, 254, 255, 2));
        for (target, expected) in
            [(host(10), host(5)), (host(20), host(5)), (host(5), reserved), (Ipv4Addr::new(10, 0, 1, 1), reserved)]
        {
            assert_eq!(sender(&own, mac, target), expected, "{target}");
        }
    }
}
