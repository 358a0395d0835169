//! Prints a new guest's address and how to log in.

use std::net::IpAddr;
use std::time::Duration;

use model::capabilities;
use protocol::op::CloudInitRequest;
use protocol::wire::Resource;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::listing;
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// This node's IPv4 neighbour table. It knows a guest without an agent, once the two have exchanged a packet.
const NEIGHBOURS: &str = "/proc/net/arp";

/// Reports the address of a guest that was just started, waiting up to `wait` for one from DHCP. Having none is not an
/// error, because the instance exists and runs.
pub(super) async fn report(
    session: &mut Session,
    name: &str,
    cloud_init: Option<&CloudInitRequest>,
    wait: Duration,
) -> Result<(), Error> {
    let (macs, configured) = (field(session, name, "nic.macs").await, field(session, name, "nic.ips").await);
    let runs_guest = |hypervisor: &String| capabilities::hypervisor(hypervisor).runs_guest;
    let can_get_one = !macs.is_empty() && field(session, name, "hypervisor").await.iter().all(runs_guest);
    let is_told = cloud_init.is_some() || all_networks_are(session, name, "dhcp").await;
    let address = match preferred(&configured).filter(|_| is_told) {
        Some(address) => Some(address),
        None if can_get_one => wait_for_address(session, name, &macs, wait).await?,
        None => return Ok(()),
    };
    match address {
        Some(address) => {
            session.say(format_args!("Instance {name} has the address {address}.{}", login(cloud_init, address)))?;
            if all_networks_are(session, name, "private").await {
                session.say(format_args!(
                    "Only guests in its private network reach that address. To log in from outside, publish its SSH \
                     port:\n  cardume service add --address FREE_ADDRESS:22 --instance {name} SERVICE_NAME"
                ))?;
            }
            Ok(())
        }
        None => session.say(format_args!(
            "Instance {name} is running, but has reported no address yet. It needs a DHCP server on its link, and \
             qemu-guest-agent.\n  Check again:       cardume instance list -o +guest_ips {name}\n  Watch it boot:     \
             cardume instance console {name}\n  Set an address:    cardume instance modify --net 0:ip=ADDRESS {name}, \
             then reboot it"
        )),
    }
}

/// Returns whether a field is true for all networks of an instance, which has at least one.
async fn all_networks_are(session: &mut Session, name: &str, flag: &str) -> bool {
    let networks = field(session, name, "nic.networks.names").await;
    !networks.is_empty()
        && listing::query(session, Resource::Network, vec![flag.into()], Some(networks))
            .await
            .is_ok_and(|table| table.data.iter().flatten().all(|cell| cell.1 == true))
}

async fn wait_for_address(
    session: &mut Session,
    name: &str,
    macs: &[String],
    wait: Duration,
) -> Result<Option<IpAddr>, Error> {
    let started = Instant::now();
    if !wait.is_zero() {
        let seconds = wait.as_secs();
        session
            .say(format_args!("Waiting up to {seconds} s for the address of {name}; Ctrl-C leaves it running..."))?;
    }
    let mut best = None;
    while started.elapsed() < wait && best.is_none() {
        sleep(POLL_INTERVAL).await;
        let mut known = field(session, name, "guest_ips").await;
        known.extend(neighbours(&std::fs::read_to_string(NEIGHBOURS).unwrap_or_default(), macs));
        best = preferred(&known);
    }
    Ok(best)
}

/// Returns the texts in a field of the instance; none if the query fails, as it does during a change of master.
async fn field(session: &mut Session, name: &str, field: &str) -> Vec<String> {
    let table = listing::query(session, Resource::Instance, vec![field.into()], Some(vec![name.into()])).await;
    let values = match table.ok().and_then(|mut table| table.data.pop()?.pop()).map(|cell| cell.1) {
        Some(Value::Array(values)) => values,
        value => value.into_iter().collect(),
    };
    values.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Returns the first IPv4 address that another machine can reach, or else the first such IPv6 address.
fn preferred(addresses: &[String]) -> Option<IpAddr> {
    let is_usable = |address: &IpAddr| match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    };
    addresses.iter().filter_map(|text| text.parse().ok()).filter(is_usable).min_by_key(IpAddr::is_ipv6)
}

/// Returns the addresses of the complete entries for these MAC addresses in the text of [`NEIGHBOURS`].
fn neighbours(table: &str, macs: &[String]) -> Vec<String> {
    let address = |line: &str| match line.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        [address, _, flags, mac, ..] if flags != "0x0" && macs.iter().any(|it| it == mac) => Some(address.to_owned()),
        _ => None,
    };
    table.lines().filter_map(address).collect()
}

/// Returns the lines that say how to log in, if the request allows a login.
fn login(cloud_init: Option<&CloudInitRequest>, address: IpAddr) -> String {
    let Some(request) = cloud_init else { return String::new() };
    let has_keys = request.ssh_keys.as_ref().is_some_and(|keys| !keys.is_empty());
    match request.users.iter().flatten().next() {
        _ if !has_keys => String::new(),
        Some(user) => format!("\nOnce it has booted, log in with: ssh {user}@{address}"),
        None => format!(
            "\nOnce it has booted, log in with: ssh USER@{address}\nUSER is the image's default user, such as debian or \
             ubuntu."
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reachable_ipv4_address_is_preferred() {
        let of = |texts: &[&str]| preferred(&texts.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>());
        assert_eq!(of(&["fe80::1", "2001:db8::5", "169.254.0.9", "10.0.0.5", "10.0.0.4"]), "10.0.0.5".parse().ok());
        assert_eq!(of(&["fe80::1", "2001:db8::5"]), "2001:db8::5".parse().ok());
        assert_eq!(of(&["127.0.0.1", "fe80::1"]), None);
    }

    #[test]
    fn only_complete_neighbour_entries_of_the_guest_count() {
        let table = "IP address       HW type     Flags       HW address            Mask     Device\n\
                     10.0.0.7         0x1         0x0         aa:00:00:00:00:01     *        br0\n\
                     10.0.0.8         0x1         0x2         aa:00:00:00:00:02     *        br0\n\
                     10.0.0.9         0x1         0x2         aa:00:00:00:00:01     *        br0\n";
        assert_eq!(neighbours(table, &["aa:00:00:00:00:01".into()]), ["10.0.0.9"]);
    }
}
