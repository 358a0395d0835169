//! Adds, announces and removes the master IP on this node.

use std::net::Ipv4Addr;
use std::time::Duration;

use guard::{GuardLink, MasterIp};
use network::{Netlink, address, arp};
use protocol::Failure;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::to_failure;

/// Interval for checking that the master IP is still configured. The guard removes it when it starts or the lease
/// expires, and adds it again only on request.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Manages the master IP on a local interface.
#[derive(Default)]
pub struct MasterIpManager {
    held: Mutex<Option<Held>>,
}

struct Held {
    at: Ipv4Addr,
    netmask: u8,
    netdev: String,
    /// Gratuitous ARP, which continues for two seconds after the address is added.
    announcement: arp::Announcement,
    checked_at: Instant,
}

impl MasterIpManager {
    /// Adds and announces the master IP for the master of `term`. Cheap while the address is up, so it can be called in
    /// a loop. The guard adds the address; only an unarmed node (`alone`) may do so without a guard.
    pub async fn up(
        &self,
        at: Ipv4Addr,
        netmask: u8,
        netdev: &str,
        term: u64,
        guard: &GuardLink,
        alone: bool,
    ) -> Result<(), Failure> {
        let mut held = self.held.lock().await;
        if held.as_ref().is_some_and(|held| held.checked_at.elapsed() < ADDRESS_CHECK_INTERVAL) {
            return Ok(());
        }
        let net = Netlink::open().map_err(to_failure)?;
        if let Some(held) = &mut *held
            && address::has(&net, netdev, at).await.map_err(to_failure)?
        {
            held.checked_at = Instant::now();
            return Ok(());
        }
        if guard.connected() || !alone {
            let address = MasterIp { address: at, netmask, netdev: netdev.to_owned() };
            let added = guard.add_master_ip(term, address).await;
            added.map_err(|error| Failure::failed(format!("Cannot add the master IP {at} to this node: {error}")))?;
        } else {
            address::add(&net, netdev, at, netmask).await.map_err(to_failure)?;
        }
        let announcement = arp::announce(&net, netdev, at).await.map_err(to_failure)?;
        *held = Some(Held { at, netmask, netdev: netdev.to_owned(), announcement, checked_at: Instant::now() });
        Ok(())
    }

    /// Removes the master IP. Also succeeds if it was not configured.
    pub async fn down(&self, at: Ipv4Addr, netmask: u8, netdev: &str) -> Result<(), Failure> {
        let mut held = self.held.lock().await;
        // If the master IP was changed, the new one may already be up.
        if let Some(held) = held.take_if(|held| held.at == at) {
            held.announcement.cancel().await;
        }
        remove(at, netmask, netdev).await
    }

    /// Removes the address that was added, even if the master IP has changed since.
    pub async fn release(&self) -> Result<(), Failure> {
        let mut guard = self.held.lock().await;
        let Some(held) = guard.take() else { return Ok(()) };
        held.announcement.cancel().await;
        remove(held.at, held.netmask, &held.netdev).await
    }
}

async fn remove(at: Ipv4Addr, netmask: u8, netdev: &str) -> Result<(), Failure> {
    let net = Netlink::open().map_err(to_failure)?;
    match address::remove(&net, netdev, at, netmask).await {
        // Without the interface there is no address on it.
        Err(network::Error::NoSuchInterface(_)) => Ok(()),
        outcome => outcome.map_err(to_failure),
    }
}
