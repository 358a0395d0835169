//! `AF_PACKET` sockets for raw frames. Neither the standard library nor nix can build their address.
#![allow(unsafe_code)]

use std::io;
use std::mem::size_of;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, SockaddrStorage, recvfrom, socket};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A send-only socket for whole Ethernet frames. It is never bound, so it receives nothing.
#[derive(Debug)]
pub(crate) struct FrameSocket(OwnedFd);

impl FrameSocket {
    /// Opens the socket in the network namespace of the calling thread.
    pub(crate) fn open() -> io::Result<FrameSocket> {
        // With protocol 0 the kernel delivers no frames to the socket.
        let none: Option<SockProtocol> = None;
        let fd = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, none)?;
        Ok(FrameSocket(fd))
    }

    /// Sends one frame out of the interface with this index.
    pub(crate) fn send(&self, interface: u32, frame: &[u8]) -> io::Result<()> {
        // SAFETY: sockaddr_ll is plain old data, for which all zeroes is a valid value.
        let mut to: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
        to.sll_family = libc::AF_PACKET as u16;
        to.sll_ifindex = interface as i32;
        // SAFETY: `frame` and `to` outlive the call and are passed with their own lengths.
        let sent = unsafe {
            libc::sendto(
                self.0.as_raw_fd(),
                frame.as_ptr().cast(),
                frame.len(),
                0,
                (&raw const to).cast(),
                size_of::<libc::sockaddr_ll>() as libc::socklen_t,
            )
        };
        if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }
}

/// A socket for incoming frames. It sees them before a bridge or a firewall does.
#[derive(Debug)]
pub(crate) struct FrameReceiver(AsyncFd<OwnedFd>);

impl FrameReceiver {
    /// Listens on one interface or on all, for the frames that have each byte of `pattern` at its offset.
    pub(crate) fn open(interface: Option<u32>, pattern: &[(u32, u8)]) -> io::Result<Self> {
        Self::with_filter(interface, filter(pattern))
    }

    /// Like [`Self::open`], for the frames of one VLAN, or for untagged ones. The offsets don't count the tag.
    pub(crate) fn open_in_vlan(interface: u32, vlan: Option<u16>, pattern: &[(u32, u8)]) -> io::Result<Self> {
        // The kernel has moved the tag from the frame into its metadata.
        let load =
            |field| instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, (libc::SKF_AD_OFF + field) as u32);
        let test = [
            load(libc::SKF_AD_VLAN_TAG_PRESENT),
            instruction(libc::BPF_JMP | libc::BPF_JEQ, 2, 0),
            load(libc::SKF_AD_VLAN_TAG),
            instruction(libc::BPF_ALU | libc::BPF_AND, 0, 0xfff),
            instruction(libc::BPF_JMP | libc::BPF_JEQ, 1, vlan.unwrap_or(0).into()),
            instruction(libc::BPF_RET, 0, 0),
        ];
        Self::with_filter(Some(interface), test.into_iter().chain(filter(pattern)).collect())
    }

    fn with_filter(interface: Option<u32>, filter: Vec<libc::sock_filter>) -> io::Result<Self> {
        let socket = bound(interface, libc::ETH_P_ALL as u16, filter)?;
        // SAFETY: an `OwnedFd` returns the same descriptor for its whole lifetime and keeps it open.
        Ok(Self(unsafe { AsyncFd::register(socket) }?))
    }

    /// Returns the start of the next frame, if one has arrived.
    pub(crate) fn pop<const N: usize>(&self) -> Option<[u8; N]> {
        pop(self.0.get_ref())
    }

    /// Returns as much of the next frame as fits, and the index of its interface.
    pub(crate) async fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<(&'a [u8], u32)> {
        let receive = |fd: &OwnedFd| Ok(recvfrom::<SockaddrStorage>(fd.as_raw_fd(), buffer)?);
        let (length, from) = self.0.async_io(Interest::READABLE, receive).await?;
        Ok((
            &buffer[..length],
            from.as_ref().and_then(SockaddrStorage::as_link_addr).map_or(0, |from| from.ifindex() as u32),
        ))
    }
}

/// A socket whose frames wait until they are fetched, and so wake nobody. Those that don't fit are lost.
#[derive(Debug)]
pub(crate) struct FrameQueue(OwnedFd);

impl FrameQueue {
    /// Collects the frames of one EtherType that reach the node itself, on any interface.
    pub(crate) fn open(protocol: u16, pattern: &[(u32, u8)]) -> io::Result<Self> {
        bound(None, protocol, filter(pattern)).map(Self)
    }

    /// Returns the start of the next frame, if there is one.
    pub(crate) fn pop<const N: usize>(&self) -> Option<[u8; N]> {
        pop(&self.0)
    }
}

fn pop<const N: usize>(socket: &OwnedFd) -> Option<[u8; N]> {
    let mut frame = [0; N];
    nix::unistd::read(socket, &mut frame).ok().map(|_| frame)
}

/// Closes packet sockets on another thread, because each waits for an RCU grace period.
pub(crate) fn close(sockets: impl Send + 'static) {
    tokio::task::spawn_blocking(move || drop(sockets));
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn attach(socket: &OwnedFd, mut filter: Vec<libc::sock_filter>) -> io::Result<()> {
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let (fd, length) = (socket.as_raw_fd(), size_of::<libc::sock_fprog>() as libc::socklen_t);
    // SAFETY: `program` and the instructions that it points to outlive the call, which copies them.
    check(unsafe {
        libc::setsockopt(fd, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, (&raw const program).cast(), length)
    })
}

/// Opens a socket that gets a copy of a protocol's packets to this node that match `pattern` and have passed its firewall.
/// Others may be queued from before the filter applied.
pub(crate) fn copies(protocol: SockProtocol, pattern: &[(u32, u8)]) -> io::Result<AsyncFd<OwnedFd>> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(AddressFamily::Inet, SockType::Raw, flags, protocol)?;
    attach(&socket, filter(pattern))?;
    // SAFETY: an `OwnedFd` returns the same descriptor for its whole lifetime and keeps it open.
    Ok(unsafe { AsyncFd::register(socket) }?)
}

fn bound(interface: Option<u32>, protocol: u16, filter: Vec<libc::sock_filter>) -> io::Result<OwnedFd> {
    // Without a protocol it receives nothing until it is bound.
    let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?;
    let (fd, on): (_, libc::c_int) = (socket.as_raw_fd(), 1);
    let length = size_of::<libc::c_int>() as libc::socklen_t;
    // SAFETY: `on` outlives the call and is passed with its own length.
    check(unsafe {
        libc::setsockopt(fd, libc::SOL_PACKET, libc::PACKET_IGNORE_OUTGOING, (&raw const on).cast(), length)
    })?;
    attach(&socket, filter)?;
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: protocol.to_be(),
        sll_ifindex: interface.unwrap_or(0) as i32,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    // SAFETY: `address` outlives the call and is passed with its own length.
    check(unsafe { libc::bind(fd, (&raw const address).cast(), size_of::<libc::sockaddr_ll>() as libc::socklen_t) })?;
    Ok(socket)
}

fn instruction(code: u32, jt: u8, k: u32) -> libc::sock_filter {
    libc::sock_filter { code: code as u16, jt, jf: 0, k }
}

/// Compiles a pattern to classic BPF.
fn filter(pattern: &[(u32, u8)]) -> Vec<libc::sock_filter> {
    let tests = pattern.iter().flat_map(|(offset, byte)| {
        [
            instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 0, *offset),
            instruction(libc::BPF_JMP | libc::BPF_JEQ, 1, (*byte).into()),
            instruction(libc::BPF_RET, 0, 0),
        ]
    });
    tests.chain([instruction(libc::BPF_RET, 0, u32::MAX)]).collect()
}
