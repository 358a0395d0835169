//! Gratuitous ARP, which announces that an address has moved to this node, and probes for addresses.

mod link_local;
mod probe;

use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::task::JoinHandle;

pub use self::link_local::{TappedNic, ignoring_link_local};
pub use self::probe::{Answers, Inbound, Lan, Mac, Outside, Question, Requests, ask, holders};
use crate::packet::FrameSocket;
use crate::{Error, Netlink, link};

/// The number of frames in an announcement. One is not enough: frames can be lost, and a peer that has just confirmed
/// the old owner may ignore updates for up to a second.
pub const REPEATS: u32 = 5;

/// The time between two frames. A whole announcement takes two seconds.
pub const REPEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Length of an ARP frame for IPv4 over Ethernet, in bytes.
const FRAME_LEN: usize = 42;

/// An announcement in progress. It ends after the last frame, or when this is dropped. A node must end it before it
/// releases the address.
#[derive(Debug)]
pub struct Announcement(JoinHandle<Result<(), Error>>);

impl Announcement {
    /// Waits until all frames were attempted, and returns an error if any could not be sent.
    pub async fn finished(mut self) -> Result<(), Error> {
        match (&mut self.0).await {
            Ok(result) => result,
            // Only our own drop aborts the task, so the runtime is shutting down.
            Err(_) => Ok(()),
        }
    }

    /// Stops the announcement and waits until it has stopped: no frame is sent after this returns.
    pub async fn cancel(mut self) {
        self.0.abort();
        let _ = (&mut self.0).await;
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Announces that `address` is at the MAC address of `interface`, with [`REPEATS`] frames. The first is sent before
/// this returns, the others in the background.
pub async fn announce(net: &Netlink, interface: &str, address: Ipv4Addr) -> Result<Announcement, Error> {
    let link = link::get(net, interface).await?;
    let failed = {
        let interface = interface.to_owned();
        move |source| Error::address("announce", address, &interface)(source)
    };
    let mac: [u8; 6] = link
        .mac
        .as_slice()
        .try_into()
        .map_err(|_| failed(std::io::Error::other("the interface has no Ethernet address")))?;
    let frame = gratuitous_arp(mac, address);
    let socket = FrameSocket::open().map_err(&failed)?;
    socket.send(link.index, &frame).map_err(&failed)?;
    Ok(Announcement(tokio::spawn(async move {
        let mut result = Ok(());
        for _ in 1..REPEATS {
            tokio::time::sleep(REPEAT_INTERVAL).await;
            if let Err(error) = socket.send(link.index, &frame) {
                tracing::warn!(interface = link.name, %address, %error, "gratuitous ARP not sent");
                result = Err(failed(error));
            }
        }
        result
    })))
}

/// Builds a broadcast ARP request for the sender's own address (an ARP announcement, RFC 5227). Peers update their ARP
/// caches, and switches learn the port.
fn gratuitous_arp(mac: [u8; 6], address: Ipv4Addr) -> [u8; FRAME_LEN] {
    request(mac, address, address)
}

/// Builds a broadcast ARP request for `target`.
fn request(mac: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> [u8; FRAME_LEN] {
    let mut frame = [0; FRAME_LEN];
    frame[0..6].fill(0xff);
    frame[6..12].copy_from_slice(&mac);
    frame[12..14].copy_from_slice(&[0x08, 0x06]);
    // Ethernet, IPv4, address lengths 6 and 4, operation 1: request.
    frame[14..22].copy_from_slice(&[0, 1, 8, 0, 6, 4, 0, 1]);
    frame[22..28].copy_from_slice(&mac);
    frame[28..32].copy_from_slice(&sender.octets());
    // The target MAC address stays zero in a request.
    frame[38..42].copy_from_slice(&target.octets());
    frame
}

#[cfg(test)]
mod tests {
    use super::gratuitous_arp;
    use std::net::Ipv4Addr;

    #[test]
    fn frame_is_an_arp_request_to_all_for_the_senders_own_address() {
        let mac = [2, 0, 0, 0, 0, 1];
        let frame = gratuitous_arp(mac, Ipv4Addr::new(10, 0, 0, 20));
        assert_eq!(frame[..6], [0xff; 6]);
        assert_eq!(frame[6..12], mac);
        assert_eq!(frame[12..14], [0x08, 0x06]);
        assert_eq!(frame[20..22], [0, 1]);
        assert_eq!(frame[22..28], mac);
        assert_eq!(frame[28..32], [10, 0, 0, 20]);
        assert_eq!(frame[38..42], [10, 0, 0, 20]);
    }
}
