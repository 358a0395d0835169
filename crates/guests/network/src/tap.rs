//! Tap devices, which connect guests to the network.
//!
//! The daemon creates a tap and passes its descriptor to the unprivileged QEMU (`-netdev tap,fd=N`). Taps are
//! persistent, so they survive a restart of the guest or of the daemon. [`list`] finds those that are no longer needed.

use std::os::fd::OwnedFd;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use rtnetlink::packet_route::link::InfoKind;

use crate::attachment::Attachment;
use crate::overlay::Segment;
pub use crate::tun::register;
use crate::{Error, Netlink, bridge, link, rate, tun};

/// The name prefix of all taps that Cardume creates.
pub const PREFIX: &str = "gnt";

/// The length of a tap's queue, in frames. It buffers a guest's traffic during the switchover of a migration.
const QUEUE_LENGTH: u32 = 2048;

/// The MTU of a guest that is told no other.
const DEFAULT_MTU: u32 = 1500;

/// A tap device that Cardume created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tap {
    /// The interface's name.
    pub name: String,
    /// The id of its instance. `None` only while the tap is being created.
    pub instance: Option<String>,
}

/// Returns the name of an instance's tap: [`PREFIX`], the start of the instance's UUID and the NIC's index. The whole
/// UUID does not fit in a name and is stored in the interface's alias.
pub fn name(instance: &str, nic: u8) -> String {
    let id: String = instance.chars().filter(char::is_ascii_alphanumeric).take(8).collect();
    format!("{PREFIX}{id}-{nic}")
}

/// Creates a tap for an instance, connects it and brings it up. The descriptor is close-on-exec; the caller passes it
/// to QEMU.
///
/// Idempotent: an existing tap that no process has open is reopened and reconfigured. One that a running QEMU has open
/// is refused (`EBUSY`). A failure leaves no new tap behind.
pub async fn create(net: &Netlink, name: &str, to: &Attachment, instance: &str) -> Result<OwnedFd, Error> {
    create_first_queue(net, name, to, instance, false).await
}

/// Like [`create`], but returns one descriptor per queue, and at least one. An existing multiqueue tap is recreated
/// even if a process has it open.
pub async fn with_queues(
    net: &Netlink,
    name: &str,
    to: &Attachment,
    instance: &str,
    count: u64,
) -> Result<Vec<OwnedFd>, Error> {
    let first = create_first_queue(net, name, to, instance, count > 1).await;
    std::iter::once(first)
        .chain((1..count).map(|_| tun::open(name, true).map_err(Error::link("add a queue to", name))))
        .collect()
}

async fn create_first_queue(
    net: &Netlink,
    name: &str,
    to: &Attachment,
    instance: &str,
    multiqueue: bool,
) -> Result<OwnedFd, Error> {
    link::check_name(name)?;
    to.check(net).await?;
    let mut tap = tun::open(name, false);
    // A multiqueue tap would be shared with any process that still has it open, and a tap cannot change between single
    // queue and multiqueue. Recreate it.
    if tap.as_ref().map_or_else(|error| error.raw_os_error() == Some(libc::EINVAL), |_| multiqueue) {
        drop(tap);
        delete(net, name).await?;
        tap = tun::open(name, multiqueue);
    }
    let tap = tap.map_err(Error::link("create", name))?;
    let created = link::get(net, name).await?;
    // A bridge without a fixed MAC address adopts the lowest one among its ports, so give the tap a high one.
    let mut mac = created.mac.clone();
    if let Some(first) = mac.first_mut() {
        *first = 0xfe;
    }
    link::change(net, "set the MAC address of", &created, |l| l.address(mac)).await?;
    link::change(net, "set the alias and queue length of", &created, |l| l.alias(instance).txqueuelen(QUEUE_LENGTH))
        .await?;
    to.connect(net, name).await?;
    tun::persist(&tap).map_err(Error::link("keep", name))?;
    Ok(tap)
}

/// Creates a tap that is down and connected to nothing, and disappears with its descriptor. It is not among [`list`].
pub fn scratch() -> Result<OwnedFd, Error> {
    // The kernel chooses the number.
    const PATTERN: &str = "starttrial%d";
    tun::open(PATTERN, false).map_err(Error::link("create", "a tap"))
}

/// Opens a tap for non-blocking I/O of single frames, each after a virtio-net header.
pub fn open(name: &str) -> Result<OwnedFd, Error> {
    link::check_name(name)?;
    let unblock = |tap| Ok(fcntl(&tap, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map(|_| tap)?);
    tun::open(name, false).and_then(unblock).map_err(Error::link("open", name))
}

/// Deletes a tap with its [limits](rate), even if a process still has it open. Idempotent.
pub async fn delete(net: &Netlink, name: &str) -> Result<(), Error> {
    // The tap goes last, because leftovers are found by it.
    if name.starts_with(PREFIX) {
        link::delete(net, &rate::ifb_name(name)).await?;
    }
    link::delete(net, name).await
}

/// Returns Cardume's taps in this namespace, sorted by name.
pub async fn list(net: &Netlink) -> Result<Vec<Tap>, Error> {
    let links = link::all(net).await?;
    let mut taps: Vec<Tap> = links
        .into_iter()
        .filter(|l| l.kind == Some(InfoKind::Tun) && l.name.starts_with(PREFIX))
        .map(|l| Tap { name: l.name, instance: l.alias })
        .collect();
    taps.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(taps)
}

/// Raises the MTU of each bridged tap that drops ordinary frames which its bridge's uplinks carry, and returns their
/// names. Small packets pass such a tap, so nothing else notices it.
pub async fn restore_mtus(net: &Netlink) -> Result<Vec<String>, Error> {
    let (links, mut raised) = (link::all(net).await?, Vec::new());
    let is_low =
        |tap: &&link::Link| tap.kind == Some(InfoKind::Tun) && tap.name.starts_with(PREFIX) && tap.mtu < DEFAULT_MTU;
    for tap in links.iter().filter(is_low) {
        // A private network has an MTU of its own.
        let bridge = links.iter().find(|it| Some(it.index) == tap.controller && Segment::of_bridge(&it.name).is_none());
        let uplinks = links.iter().filter(|port| bridge.is_some_and(|bridge| bridge::is_uplink(port, bridge)));
        if let Some(mtu) = uplinks.map(|port| port.mtu.min(DEFAULT_MTU)).min().filter(|mtu| *mtu > tap.mtu) {
            link::change(net, "raise the MTU of", tap, |it| it.mtu(mtu)).await?;
            raised.push(tap.name.clone());
        }
    }
    Ok(raised)
}

#[cfg(test)]
mod tests {
    use super::name;

    #[test]
    fn name_fits_an_interface_and_tells_instances_and_nics_apart() {
        let a = name("0f3e9c1a-7b52-4f7e-9d5c-2f1f5a0b8c11", 0);
        assert_eq!(a, "gnt0f3e9c1a-0");
        assert!(name("0f3e9c1a-7b52-4f7e-9d5c-2f1f5a0b8c11", 255).len() <= crate::link::NAME_MAX);
        assert_ne!(a, name("0f3e9c1b-7b52-4f7e-9d5c-2f1f5a0b8c11", 0));
        assert_ne!(a, name("0f3e9c1a-7b52-4f7e-9d5c-2f1f5a0b8c11", 1));
    }
}
