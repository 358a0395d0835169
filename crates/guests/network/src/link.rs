//! Operations on interfaces of any kind: lookup, up and down, deletion.

use futures::TryStreamExt;
use rtnetlink::packet_route::link::{
    BridgePortState, InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoVxlan, LinkAttribute, LinkFlags,
    LinkInfo, LinkMessage,
};
use rtnetlink::{LinkMessageBuilder, LinkUnspec};

use crate::netlink::{dump, ignore_errno, io_error};
use crate::{Error, Netlink};

/// The maximum length of an interface name, in bytes.
pub const NAME_MAX: usize = libc::IFNAMSIZ - 1;

/// A network interface as the kernel describes it.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    pub index: u32,
    pub name: String,
    /// The MAC address; empty if this kind of interface has none.
    pub mac: Vec<u8>,
    pub kind: Option<InfoKind>,
    pub alias: Option<String>,
    /// Index of the bridge that it is a port of.
    pub controller: Option<u32>,
    pub up: bool,
    pub has_carrier: bool,
    pub mtu: u32,
    /// Its spanning tree state, if it is a port of a bridge.
    pub port_state: Option<BridgePortState>,
    /// Its bridge settings, if it is a bridge.
    pub bridge: Vec<InfoBridge>,
    /// Its VXLAN settings, if it is a VXLAN port.
    pub vxlan: Vec<InfoVxlan>,
}

impl Link {
    /// Returns whether it is a bridge port that STP currently keeps from forwarding.
    pub fn is_blocked(&self) -> bool {
        use BridgePortState::{Blocking, Learning, Listening};
        matches!(self.port_state, Some(Blocking | Listening | Learning))
    }
}

impl From<LinkMessage> for Link {
    fn from(message: LinkMessage) -> Link {
        let mut link = Link {
            index: message.header.index,
            name: String::new(),
            mac: Vec::new(),
            kind: None,
            alias: None,
            controller: None,
            mtu: 0,
            port_state: None,
            bridge: Vec::new(),
            vxlan: Vec::new(),
            up: message.header.flags.contains(LinkFlags::Up),
            has_carrier: message.header.flags.contains(LinkFlags::LowerUp),
        };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::Address(mac) => link.mac = mac,
                LinkAttribute::Mtu(mtu) => link.mtu = mtu,
                LinkAttribute::IfAlias(alias) => link.alias = Some(alias),
                LinkAttribute::Controller(index) => link.controller = Some(index),
                LinkAttribute::LinkInfo(infos) => {
                    for info in infos {
                        match info {
                            LinkInfo::Kind(kind) => link.kind = Some(kind),
                            LinkInfo::Data(InfoData::Bridge(settings)) => link.bridge = settings,
                            LinkInfo::Data(InfoData::Vxlan(settings)) => link.vxlan = settings,
                            LinkInfo::PortData(InfoPortData::BridgePort(settings)) => {
                                link.port_state = settings.into_iter().find_map(|setting| match setting {
                                    InfoBridgePort::State(state) => Some(state),
                                    _ => None,
                                });
                            }
                            _ => {}
                        }
                    }
                }
                _ => {}
            }
        }
        link
    }
}

/// Rejects a name that the kernel would reject, before an ioctl could silently truncate it.
pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    let usable = !name.is_empty()
        && name.len() <= NAME_MAX
        && name != "."
        && name != ".."
        && !name.contains(|c: char| c == '/' || c == ':' || c == '\0' || c.is_whitespace());
    if usable { Ok(()) } else { Err(Error::BadName(name.to_owned())) }
}

/// Returns the interface, or `None` if it does not exist.
pub(crate) async fn find(net: &Netlink, name: &str) -> Result<Option<Link>, Error> {
    check_name(name)?;
    let answer = net.handle().link().dump().match_name(name).execute().try_next().await;
    match answer.map_err(io_error) {
        Ok(message) => Ok(message.map(Link::from)),
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
        Err(error) => Err(Error::link("look up", name)(error)),
    }
}

pub(crate) async fn get(net: &Netlink, name: &str) -> Result<Link, Error> {
    find(net, name).await?.ok_or_else(|| Error::NoSuchInterface(name.to_owned()))
}

pub(crate) async fn all(net: &Netlink) -> Result<Vec<Link>, Error> {
    let messages = dump(|| net.handle().link().dump().execute()).await.map_err(Error::Netlink)?;
    Ok(messages.into_iter().map(Link::from).collect())
}

/// Applies a change to an existing interface.
pub(crate) async fn change(
    net: &Netlink,
    action: &'static str,
    link: &Link,
    change: impl FnOnce(LinkMessageBuilder<LinkUnspec>) -> LinkMessageBuilder<LinkUnspec>,
) -> Result<(), Error> {
    let message = change(LinkUnspec::new_with_ifindex(link.index)).build();
    let answer = net.handle().link().set(message).execute().await;
    answer.map_err(|e| Error::link(action, &link.name)(io_error(e)))
}

/// Returns whether an interface of this name exists.
pub async fn exists(net: &Netlink, name: &str) -> Result<bool, Error> {
    Ok(find(net, name).await?.is_some())
}

/// Returns whether the interface is administratively up.
pub async fn is_up(net: &Netlink, name: &str) -> Result<bool, Error> {
    Ok(get(net, name).await?.up)
}

/// Brings an interface up. Idempotent.
pub async fn set_up(net: &Netlink, name: &str) -> Result<(), Error> {
    change(net, "set up", &get(net, name).await?, LinkMessageBuilder::up).await
}

/// Brings an interface down. Idempotent.
pub async fn set_down(net: &Netlink, name: &str) -> Result<(), Error> {
    change(net, "set down", &get(net, name).await?, LinkMessageBuilder::down).await
}

/// Sets an interface's MAC address.
pub async fn set_mac(net: &Netlink, name: &str, mac: [u8; 6]) -> Result<(), Error> {
    let link = get(net, name).await?;
    change(net, "set the MAC address of", &link, |l| l.address(mac.to_vec())).await
}

/// Deletes an interface, or both ends of a veth pair. Idempotent.
pub async fn delete(net: &Netlink, name: &str) -> Result<(), Error> {
    let Some(link) = find(net, name).await? else {
        return Ok(());
    };
    let answer = net.handle().link().del_ifindex(link.index).execute().await;
    ignore_errno(answer, libc::ENODEV).map_err(Error::link("delete", name))
}

/// Returns the MAC addresses of all interfaces in the namespace.
pub async fn macs(net: &Netlink) -> Result<Vec<[u8; 6]>, Error> {
    Ok(all(net).await?.iter().filter_map(|link| link.mac.as_slice().try_into().ok()).collect())
}

/// Returns the sorted names of all interfaces in the namespace.
pub async fn names(net: &Netlink) -> Result<Vec<String>, Error> {
    let mut names: Vec<String> = all(net).await?.into_iter().map(|link| link.name).collect();
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::check_name;

    #[test]
    fn names_that_the_kernel_would_refuse_or_cut_off_are_refused() {
        for good in ["br0", "gnt1a2b3c4d-10", "exactly15chars_"] {
            assert!(check_name(good).is_ok(), "{good}");
        }
        for bad in ["", ".", "..", "a/b", "a:b", "a b", "sixteen_chars_xx", "nul\0"] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
    }
}
