//! Notices a connection attempt that reaches a port, whether or not anything listens there.
//!
//! To the other side, a firewall that rejects looks like a closed port. A listener of ours would tell them apart, but
//! would take the port from its owner. A raw socket takes nothing, and gets only what the firewall has let in.

use std::io;
use std::net::SocketAddrV4;
use std::os::fd::OwnedFd;
use std::time::Duration;

use nix::sys::socket::SockProtocol;
use tokio::io::Interest;
use tokio::time::timeout;

use crate::packet;

/// The first byte of an IPv4 header without options, whose length the offsets below assume.
const PLAIN_HEADER: (u32, u8) = (0, 0x45);
const DESTINATION_OFFSET: u32 = 16;
const PORT_OFFSET: u32 = 22;
const ACKNOWLEDGMENT_OFFSET: u32 = 28;
const FLAGS_OFFSET: usize = 33;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// Returns whether a connection attempt reaches `address`, which is one of this node's, within that time. Any
/// machine's attempt counts, which is exact for a port that only one other node uses.
pub async fn arrives(address: SocketAddrV4, within: Duration) -> io::Result<bool> {
    let destination = (DESTINATION_OFFSET..).zip(address.ip().octets());
    let port = (PORT_OFFSET..).zip(address.port().to_be_bytes());
    let mut pattern = Vec::from_iter([PLAIN_HEADER].into_iter().chain(destination).chain(port));
    // The port may be that of a busy connection, whose packets must not fill the socket. A SYN has two more flags if it
    // offers ECN, so the filter can't name the byte; it names the acknowledgment number, which is zero only there.
    pattern.extend((ACKNOWLEDGMENT_OFFSET..).zip([0; 4]));
    let socket = packet::copies(SockProtocol::Tcp, &pattern)?;
    let attempt = async {
        loop {
            let mut start = [0; FLAGS_OFFSET + 1];
            socket.async_io(Interest::READABLE, |fd: &OwnedFd| Ok(nix::unistd::read(fd, &mut start)?)).await?;
            let matches = pattern.iter().all(|(offset, byte)| start[*offset as usize] == *byte);
            if matches && start[FLAGS_OFFSET] & (SYN | ACK) == SYN {
                return Ok(true);
            }
        }
    };
    timeout(within, attempt).await.unwrap_or(Ok(false))
}
