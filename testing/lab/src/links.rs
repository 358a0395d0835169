//! The switch and the links to it: connecting members and injecting link faults.

use std::fmt;
use std::net::Ipv4Addr;
use std::process::Command;

use network::netns::NetNs;
use network::{address, bridge, link, veth};
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::emulated;
use crate::layout;
use crate::process::Process;
use crate::record::{Member, Role};
use crate::relay::{self, DelayedLink};

/// Selects one or both of a node's links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Link {
    /// The public network, 10.0.0.0/24: clients, guests and the master IP.
    Public,
    /// The replication network, 10.1.0.0/24.
    Replication,
    /// Both links.
    Both,
}

/// A link fault. "Out" and "in" are relative to the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkFault {
    /// Unplugged: both ends lose carrier.
    Both,
    /// Outgoing frames are dropped, without loss of carrier.
    Out,
    /// Incoming frames are dropped, without loss of carrier.
    In,
    /// This percentage of frames is dropped at random in each direction.
    Loses(u8),
    /// Each frame is delayed by this many milliseconds in each direction.
    Long(u16),
    /// Traffic to the node is limited to 2 Mbit/s. Frames queue for up to 300 ms and are dropped beyond that.
    Narrow,
    /// Packets of more than this many bytes are dropped in each direction, without an ICMP message.
    Mtu(u16),
    /// All frames are dropped, except those to and from the lab's Ceph.
    AllButCeph,
}

impl fmt::Display for LinkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LinkFault::Both => f.write_str("unplugged"),
            LinkFault::Out => f.write_str("loses what it sends"),
            LinkFault::In => f.write_str("loses what it is sent"),
            LinkFault::Loses(percent) => write!(f, "loses {percent} %"),
            LinkFault::Long(late) => write!(f, "{late} ms long"),
            LinkFault::Narrow => f.write_str("narrow"),
            LinkFault::Mtu(bytes) => write!(f, "MTU {bytes}"),
            LinkFault::AllButCeph => f.write_str("reaches only Ceph"),
        }
    }
}

impl Link {
    pub(crate) fn has_public(self) -> bool {
        self != Link::Replication
    }
    pub(crate) fn has_replication(self) -> bool {
        self != Link::Public
    }
}

/// A `cls_bpf` program that drops every frame: "return 2", where 2 is `TC_ACT_SHOT`.
const DROP_ALL: &str = "1,6 0 0 2";

/// The qdisc of a rate-limited link. The bucket holds a few frames.
const RATE_LIMIT: [&str; 7] = ["tbf", "rate", "2mbit", "burst", "16k", "latency", "300ms"];

const LAN: &str = "lan0";
const REPLICATION: &str = "rep0";

/// Returns the name of a member's switch port on the public network.
fn lan_port(member: &str) -> String {
    format!("{member}-lan")
}
fn replication_port(member: &str) -> String {
    format!("{member}-rep")
}

/// Opens the network namespace of a process that may have exited.
pub(crate) fn namespace(name: &str, process: Option<Process>) -> Result<NetNs, Error> {
    let gone = || Error::NotRunning(name.to_owned());
    let process = process.filter(|p| p.is_alive()).ok_or_else(gone)?;
    let namespace = NetNs::of_process(process.pid).map_err(Error::network("find", name))?;
    // Check again after opening, in case the PID was reused.
    if process.is_alive() { Ok(namespace) } else { Err(gone()) }
}

/// Creates the switch's two bridges.
pub(crate) fn build_switch(switch: &NetNs) -> Result<(), Error> {
    switch
        .configure(|net| async move {
            bridge::create(&net, LAN, None).await?;
            bridge::create(&net, REPLICATION, None).await
        })
        .map_err(Error::network("build", layout::SWITCH))
}

/// Connects a member's new namespace to the switch, assigns its addresses and reapplies its link faults.
pub(crate) fn connect(switch: &NetNs, member: &Member, inside: &NetNs) -> Result<(), Error> {
    let Some(public) = member.address else {
        return Ok(());
    };
    let node = member.role == Role::Node;
    let end = if node { "up0" } else { "eth0" };
    unplug(switch, &member.name)?;
    let create_ports = |net| async move {
        let net: network::Netlink = net;
        let port = lan_port(&member.name);
        veth::create(&net, &port, end, inside).await?;
        bridge::attach(&net, LAN, &port).await?;
        link::set_up(&net, &port).await?;
        if node {
            let port = replication_port(&member.name);
            veth::create(&net, &port, "rep", inside).await?;
            bridge::attach(&net, REPLICATION, &port).await?;
            link::set_up(&net, &port).await?;
        }
        Ok(())
    };
    switch.configure(create_ports).map_err(Error::network("connect", &member.name))?;
    let configure = |net| async move {
        let net: network::Netlink = net;
        link::set_up(&net, "lo").await?;
        link::set_up(&net, end).await?;
        if member.machine.is_some() {
            // The emulated machine inside the namespace holds the addresses.
            link::set_up(&net, "rep").await
        } else if node {
            // As on a server without br_netfilter, where this setting does not exist.
            let _ = std::fs::write(network::sysctl::BRIDGE_FILTERING, "0");
            bridge::create(&net, "br0", Some(layout::mac(public))).await?;
            bridge::attach(&net, "br0", end).await?;
            address::add(&net, "br0", public, 24).await?;
            let replication = layout::replication(public);
            // Keep the MAC address across restarts, so that the peers' ARP caches stay valid.
            link::set_mac(&net, "rep", layout::mac(replication)).await?;
            link::set_up(&net, "rep").await?;
            address::add(&net, "rep", replication, 24).await
        } else {
            if matches!(member.role, Role::Ceph { .. }) {
                // It can be restarted too.
                link::set_mac(&net, end, layout::mac(public)).await?;
            }
            address::add(&net, end, public, 24).await
        }
    };
    inside.configure(configure).map_err(Error::network("set up", &member.name))?;
    if member.machine.is_some() {
        emulated::connect(inside, &member.name)?;
    }
    apply(switch, &member.name, member.public, member.replication)
}

/// Deletes a member's links, if they exist. The kernel destroys a namespace some time after its last process exits, but
/// the links must go at once, so that peers notice and the names can be reused.
pub(crate) fn unplug(switch: &NetNs, member: &str) -> Result<(), Error> {
    switch
        .configure(|net| async move {
            for port in [lan_port(member), replication_port(member)] {
                for part in relay::interfaces(&port) {
                    link::delete(&net, &part).await?;
                }
                link::delete(&net, &port).await?;
            }
            Ok(())
        })
        .map_err(Error::network("disconnect", member))
}

/// Sets the faults of both links of a member, whatever their current state.
pub(crate) fn apply(
    switch: &NetNs,
    member: &str,
    public: Option<LinkFault>,
    replication: Option<LinkFault>,
) -> Result<(), Error> {
    for (port, cut, bridge) in [(lan_port(member), public, LAN), (replication_port(member), replication, REPLICATION)] {
        let there = switch
            .configure(|net| {
                let port = &port;
                async move {
                    if !link::exists(&net, port).await? {
                        return Ok(false);
                    }
                    // Remove any delay relay. The caller restarts it if it is still needed.
                    for part in relay::interfaces(port) {
                        link::delete(&net, &part).await?;
                    }
                    bridge::attach(&net, bridge, port).await?;
                    match cut {
                        Some(LinkFault::Both) => link::set_down(&net, port).await?,
                        _ => link::set_up(&net, port).await?,
                    }
                    Ok(true)
                }
            })
            .map_err(Error::network("change", member))?;
        if there {
            // Reset the port: remove the filters of both directions (`clsact`) and the rate limit.
            let there = tc(switch, &["qdisc", "show", "dev", &port])?;
            if there.contains("clsact") {
                tc(switch, &["qdisc", "del", "dev", &port, "clsact"])?;
            }
            if there.contains("qdisc tbf") {
                tc(switch, &["qdisc", "del", "dev", &port, "root"])?;
            }
            // The port belongs to the switch, so its ingress is the node's outgoing traffic.
            match cut {
                Some(LinkFault::Out) => drop_frames(switch, &port, &["ingress"], DROP_ALL)?,
                Some(LinkFault::In) => drop_frames(switch, &port, &["egress"], DROP_ALL)?,
                Some(LinkFault::Loses(percent)) => {
                    drop_frames(switch, &port, &["ingress", "egress"], &drop_percent(percent))?
                }
                Some(LinkFault::Mtu(bytes)) => drop_frames(switch, &port, &["ingress", "egress"], &drop_above(bytes))?,
                Some(LinkFault::AllButCeph) => {
                    drop_frames(switch, &port, &["ingress", "egress"], &pass_only(layout::CEPH_ADDRESS))?
                }
                Some(LinkFault::Narrow) => {
                    tc(switch, &[&["qdisc", "add", "dev", &port, "root"], &RATE_LIMIT[..]].concat())?;
                }
                Some(LinkFault::Both | LinkFault::Long(_)) | None => {}
            }
        }
    }
    Ok(())
}

/// Returns the member's links that have a delay.
pub(crate) fn delayed_links(member: &Member) -> Vec<DelayedLink> {
    let links = [
        (lan_port(&member.name), LAN, member.public),
        (replication_port(&member.name), REPLICATION, member.replication),
    ];
    let long = links.into_iter().filter_map(|(port, bridge, cut)| match cut {
        Some(LinkFault::Long(late_ms)) => Some(DelayedLink { port, bridge: bridge.to_owned(), late_ms }),
        _ => None,
    });
    long.collect()
}

/// Drops the frames that a BPF program selects, in the given directions. Needs only `cls_bpf` in the kernel.
fn drop_frames(switch: &NetNs, port: &str, directions: &[&str], program: &str) -> Result<(), Error> {
    tc(switch, &["qdisc", "add", "dev", port, "clsact"])?;
    for direction in directions {
        tc(switch, &["filter", "add", "dev", port, direction, "bpf", "da", "bytecode", program])?;
    }
    Ok(())
}

/// Returns a `cls_bpf` program that drops `percent` % of frames: "load a random number; if it is at least the bound,
/// return 0 (pass), else return 2 (drop)".
fn drop_percent(percent: u8) -> String {
    // SKF_AD_OFF + SKF_AD_RANDOM.
    const RANDOM: u32 = 0xffff_f000 + 56;
    let bound = u64::from(u32::MAX) * u64::from(percent.min(100)) / 100;
    format!("4,32 0 0 {RANDOM},53 0 1 {bound},6 0 0 0,6 0 0 2")
}

/// Returns a `cls_bpf` program that enforces an MTU: "load the frame's length; if it is above the bound, return 2
/// (drop), else return 0 (pass)".
fn drop_above(mtu: u16) -> String {
    const ETHERNET_HEADER: u32 = 14;
    format!("4,128 0 0 0,37 0 1 {},6 0 0 2,6 0 0 0", u32::from(mtu) + ETHERNET_HEADER)
}

/// Returns a `cls_bpf` program that passes only the traffic of one host: "load each address of the frame; if it is the
/// host's, jump to return 0 (pass); after the last, return 2 (drop)".
fn pass_only(host: Ipv4Addr) -> String {
    // The offsets are those of the source and the destination in IPv4, and of the sender and the target in ARP.
    let compare = |(offset, jump)| format!("32 0 0 {offset},21 {jump} 0 {}", host.to_bits());
    format!("10,{},6 0 0 2,6 0 0 0", [(26, 7), (30, 5), (28, 3), (38, 1)].map(compare).join(","))
}

/// Runs `tc` (iproute2) in the switch's namespace.
fn tc(switch: &NetNs, args: &[&str]) -> Result<String, Error> {
    let failed = |message: String| Error::Program { command: format!("tc {}", args.join(" ")), message };
    let output = switch
        .run(|| Command::new("tc").args(args).output())
        .map_err(Error::network("enter", layout::SWITCH))?
        .map_err(|error| failed(format!("{error} (is iproute2 installed?)")))?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
