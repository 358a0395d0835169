//! Reads and writes the UDP flows of a NIC, so that they can follow its guest to another node.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::script::{FLOW_TIMEOUT_S, Nic, Table, flow_sets};
use crate::Error;
use crate::nft::{join, nft};

/// The guest's address, the peer's address, and the seconds until the flow expires.
pub type Flow = (SocketAddr, SocketAddr, u32);

/// Returns the flows of a NIC whose filter is loaded.
pub async fn flows(interface: &str, nic: &Nic) -> Result<Vec<Flow>, Error> {
    let mut flows = Vec::new();
    for set in flow_sets(interface) {
        let listing = nft(&format!("--numeric --numeric-time list set {} {set}", Table::of(nic).name()), "").await?;
        flows.extend(listing.split(['{', ',', '}']).filter_map(parse));
    }
    Ok(flows)
}

/// Parses `10.0.0.5 . 4000 . 10.0.0.1 . 53 timeout 15s expires 14s`.
fn parse(element: &str) -> Option<Flow> {
    let words = Vec::from_iter(element.split_whitespace());
    let [guest, ".", guest_port, ".", peer, ".", peer_port, .., "expires", seconds] = words[..] else { return None };
    let socket = |address: &str, port: &str| Some(SocketAddr::new(address.parse().ok()?, port.parse().ok()?));
    Some((socket(guest, guest_port)?, socket(peer, peer_port)?, seconds.trim_end_matches('s').parse().ok()?))
}

/// Adds flows to a NIC whose filter is loaded, or renews them.
pub async fn add_flows(interface: &str, nic: &Nic, flows: &[Flow]) -> Result<(), Error> {
    let mut script = String::new();
    for (set, is_ipv4) in flow_sets(interface).iter().zip([true, false]) {
        // A set that grows while it is listed can show an element twice.
        let mut elements = BTreeMap::new();
        for (guest, peer, seconds) in flows.iter().filter(|(guest, ..)| guest.is_ipv4() == is_ipv4) {
            let key = format!("{} . {} . {} . {}", guest.ip(), guest.port(), peer.ip(), peer.port());
            elements.insert(key, (*seconds).clamp(1, FLOW_TIMEOUT_S));
        }
        if !elements.is_empty() {
            let (set, keys) = (format!("element {} {set}", Table::of(nic).name()), join(elements.keys(), ", "));
            let timed = join(elements.iter().map(|(key, seconds)| format!("{key} timeout {seconds}s")), ", ");
            // Adding does not renew an element, and only one that exists can be deleted.
            script += &format!("add {set} {{ {keys} }}\ndelete {set} {{ {keys} }}\nadd {set} {{ {timed} }}\n");
        }
    }
    if script.is_empty() { Ok(()) } else { nft("-f -", &script).await.map(drop) }
}
