//! IPv4 addresses of interfaces, including the master IP (a /32 on the master's interface).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket};
use rtnetlink::AddressMessageBuilder;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};

use crate::netlink::{dump, ignore_errno, io_error};
use crate::{Error, Netlink, link};

/// The label by which a new daemon recognises [`Floating`] addresses.
const FLOATING_LABEL: &str = "cardume";

/// Returns whether other machines could reach a node or the master IP at this address.
pub fn is_usable(address: Ipv4Addr) -> bool {
    !(address.is_loopback() || address.is_unspecified() || address.is_multicast() || address.is_broadcast())
}

/// The address of a private network's gateway or of a service, which moves between nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Floating {
    pub interface: String,
    pub address: Ipv4Addr,
    /// Its prefix length.
    pub prefix: u8,
    /// The [MAC address](crate::gateway_mac) that moves with it, in a private network.
    pub mac: Option<[u8; 6]>,
}

impl Floating {
    /// Adds or refreshes the address. The kernel removes it after `ttl`, if that is given.
    pub async fn add(&self, net: &Netlink, ttl: Option<Duration>) -> Result<(), Error> {
        let link = link::get(net, &self.interface).await?;
        let lifetime = ttl.map_or(u32::MAX, |ttl| ttl.as_secs() as u32);
        let message = AddressMessageBuilder::<Ipv4Addr>::new().ifindex(link.index).address(self.address, self.prefix);
        let mut message = message.label(FLOATING_LABEL).lifetimes(lifetime, lifetime).build();
        // rtnetlink would make a /32 its own broadcast address.
        message.attributes.retain(|it| !matches!(it, AddressAttribute::Broadcast(_)));
        let request = net.handle().address().replace(message);
        request.execute().await.map_err(io_error).map_err(Error::address("add", self.address, &self.interface))
    }
}

/// The kernel's notifications about IPv4 addresses. Checking for one costs far less than listing the addresses.
#[derive(Debug)]
pub struct Changes(OwnedFd);

impl Changes {
    /// Subscribes in the calling thread's network namespace.
    pub fn from_now() -> Result<Self, Error> {
        let failed = |errno: Errno| Error::Netlink(errno.into());
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket =
            socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkRoute).map_err(failed)?;
        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, libc::RTMGRP_IPV4_IFADDR as u32)).map_err(failed)?;
        Ok(Self(socket))
    }

    /// Returns whether an address may have changed since the subscription. Once true, it stays true.
    pub fn any(&self) -> bool {
        recv(self.0.as_raw_fd(), &mut [0], MsgFlags::MSG_PEEK) != Err(Errno::EAGAIN)
    }
}

/// Removes all floating addresses but the wanted ones.
pub async fn retain_floating(net: &Netlink, wanted: &BTreeSet<Floating>) -> Result<(), Error> {
    let label = AddressAttribute::Label(FLOATING_LABEL.into());
    for message in all(net).await?.into_iter().filter(|it| it.attributes.contains(&label)) {
        if let Some(address) = local_ipv4(&message).filter(|found| wanted.iter().all(|it| it.address != *found)) {
            let interface = format!("#{}", message.header.index);
            let answer = net.handle().address().del(message).execute().await;
            ignore_errno(answer, libc::EADDRNOTAVAIL).map_err(Error::address("remove", address, &interface))?;
        }
    }
    Ok(())
}

/// Returns the MTU of the interface that has an address.
pub async fn mtu_at(net: &Netlink, address: Ipv4Addr) -> Result<Option<u32>, Error> {
    let index = all(net).await?.iter().find(|it| local_ipv4(it) == Some(address)).map(|it| it.header.index);
    Ok(link::all(net).await?.iter().find(|it| Some(it.index) == index).map(|it| it.mtu))
}

/// Returns every IPv4 address of the node, with the name of its interface.
pub async fn interfaces(net: &Netlink) -> Result<BTreeMap<Ipv4Addr, String>, Error> {
    let name = |index| nix::net::if_::if_indextoname(index).ok()?.into_string().ok();
    Ok(all(net).await?.iter().filter_map(|it| Some((local_ipv4(it)?, name(it.header.index)?))).collect())
}

async fn all(net: &Netlink) -> Result<Vec<AddressMessage>, Error> {
    dump(|| net.handle().address().dump().execute()).await.map_err(Error::Netlink)
}

/// Adds `address/prefix` to an interface. Idempotent.
pub async fn add(net: &Netlink, interface: &str, address: Ipv4Addr, prefix: u8) -> Result<(), Error> {
    let link = link::get(net, interface).await?;
    let answer = net.handle().address().add_ip(link.index, IpAddr::V4(address), prefix).execute().await;
    ignore_errno(answer, libc::EEXIST).map_err(Error::address("add", address, interface))
}

/// Removes `address/prefix` from an interface. Idempotent.
pub async fn remove(net: &Netlink, interface: &str, address: Ipv4Addr, prefix: u8) -> Result<(), Error> {
    let link = link::get(net, interface).await?;
    let answer = net.handle().address().del_ip(link.index, IpAddr::V4(address), prefix).execute().await;
    ignore_errno(answer, libc::EADDRNOTAVAIL).map_err(Error::address("remove", address, interface))
}

/// Returns whether the interface has this address, with any prefix length.
pub async fn has(net: &Netlink, interface: &str, address: Ipv4Addr) -> Result<bool, Error> {
    Ok(list(net, interface).await?.iter().any(|(a, _)| *a == address))
}

/// Returns the IPv4 addresses of an interface with their prefix lengths.
pub async fn list(net: &Netlink, interface: &str) -> Result<Vec<(Ipv4Addr, u8)>, Error> {
    let link = link::get(net, interface).await?;
    let messages = dump(|| net.handle().address().dump().match_ifindex(link.index).execute()).await;
    let messages = messages.map_err(Error::link("list the addresses of", interface))?;
    Ok(messages.iter().filter_map(|m| local_ipv4(m).map(|a| (a, m.header.prefix_len))).collect())
}

fn local_ipv4(message: &AddressMessage) -> Option<Ipv4Addr> {
    message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(IpAddr::V4(address)) => Some(*address),
        _ => None,
    })
}
