//! The switch and the cables to it: how a node comes into the network, and how it falls out of it.

use std::fmt;
use std::process::Command;

use network::netns::NetNs;
use network::{address, bridge, link, veth};
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::emulated;
use crate::layout;
use crate::process::Process;
use crate::record::{Member, Role};
use crate::relay::{self, Way};

/// Which of a node's two cables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cable {
    /// The public network, 10.0.0.0/24: users, guests, the cluster's address.
    Public,
    /// The replication network, 10.1.0.0/24.
    Replication,
    /// Both at once.
    Both,
}

/// What is wrong with a cable. "Out" and "in" are seen from the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cut {
    /// Unplugged: both ends see that there is no carrier.
    Both,
    /// What the node sends is lost; it still hears the others. Nobody sees a loss of carrier.
    Out,
    /// What is sent to the node is lost; the others still hear it. Nobody sees a loss of carrier.
    In,
    /// Of a hundred frames so many are lost, in each direction, at random.
    Loses(u8),
    /// It is long: each frame comes so many milliseconds later, in each direction.
    Long(u16),
    /// It is narrow: 2 Mbit/s towards the node. What waits for its turn comes up to 300 ms late, what would wait longer is
    /// lost.
    Narrow,
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cut::Both => f.write_str("unplugged"),
            Cut::Out => f.write_str("loses what it sends"),
            Cut::In => f.write_str("loses what it is sent"),
            Cut::Loses(percent) => write!(f, "loses {percent} %"),
            Cut::Long(late) => write!(f, "{late} ms long"),
            Cut::Narrow => f.write_str("narrow"),
        }
    }
}

impl Cable {
    pub(crate) fn has_public(self) -> bool {
        self != Cable::Replication
    }
    pub(crate) fn has_replication(self) -> bool {
        self != Cable::Public
    }
}

/// A filter of `cls_bpf` that loses every frame: "return 2", where 2 is `TC_ACT_SHOT`.
const ALL: &str = "1,6 0 0 2";

/// What a narrow cable is to the kernel. The bucket has room for a few frames.
const NARROW: [&str; 7] = ["tbf", "rate", "2mbit", "burst", "16k", "latency", "300ms"];

const LAN: &str = "lan0";
const REPLICATION: &str = "rep0";

/// The names of a member's ports on the switch.
fn lan_port(member: &str) -> String {
    format!("{member}-lan")
}
fn replication_port(member: &str) -> String {
    format!("{member}-rep")
}

/// Opens the network namespace of a process that may have ended meanwhile.
pub(crate) fn namespace(name: &str, process: Option<Process>) -> Result<NetNs, Error> {
    let gone = || Error::NotRunning(name.to_owned());
    let process = process.filter(|p| p.is_alive()).ok_or_else(gone)?;
    let namespace = NetNs::of_process(process.pid).map_err(Error::network("find", name))?;
    // Now that it is open it is the right one, if the process is still the one that we mean.
    if process.is_alive() { Ok(namespace) } else { Err(gone()) }
}

/// Gives the switch its two bridges.
pub(crate) fn build_switch(switch: &NetNs) -> Result<(), Error> {
    switch
        .configure(|net| async move {
            bridge::create(&net, LAN, None).await?;
            bridge::create(&net, REPLICATION, None).await
        })
        .map_err(Error::network("build", layout::SWITCH))
}

/// Plugs a member's fresh namespace into the switch and gives it its addresses. A cut of its cables stays.
pub(crate) fn connect(switch: &NetNs, member: &Member, inside: &NetNs) -> Result<(), Error> {
    let Some(public) = member.address else {
        return Ok(());
    };
    let node = member.role == Role::Node;
    let end = if node { "up0" } else { "eth0" };
    unplug(switch, &member.name)?;
    let lay = |net| async move {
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
    switch.configure(lay).map_err(Error::network("connect", &member.name))?;
    let configure = |net| async move {
        let net: network::Netlink = net;
        link::set_up(&net, "lo").await?;
        link::set_up(&net, end).await?;
        if member.machine.is_some() {
            // The machine in it has the addresses.
            link::set_up(&net, "rep").await
        } else if node {
            bridge::create(&net, "br0", Some(layout::mac(public))).await?;
            bridge::attach(&net, "br0", end).await?;
            address::add(&net, "br0", public, 24).await?;
            let replication = layout::replication(public);
            // A machine that is started again has the same cards: others need not ask for its address again.
            link::set_mac(&net, "rep", layout::mac(replication)).await?;
            link::set_up(&net, "rep").await?;
            address::add(&net, "rep", replication, 24).await
        } else {
            address::add(&net, end, public, 24).await
        }
    };
    inside.configure(configure).map_err(Error::network("set up", &member.name))?;
    if member.machine.is_some() {
        emulated::connect(inside, &member.name)?;
    }
    apply(switch, &member.name, member.public, member.replication)
}

/// Takes a member's cables away, as far as they exist. A namespace goes some time after its last process; its
/// cables have to go at once, so that others notice and new ones can have their names.
pub(crate) fn unplug(switch: &NetNs, member: &str) -> Result<(), Error> {
    switch
        .configure(|net| async move {
            for port in [lan_port(member), replication_port(member)] {
                for part in relay::parts(&port) {
                    link::delete(&net, &part).await?;
                }
                link::delete(&net, &port).await?;
            }
            Ok(())
        })
        .map_err(Error::network("disconnect", member))
}

/// Brings both cables of a member into the state that they are to have, whatever state they are in.
pub(crate) fn apply(switch: &NetNs, member: &str, public: Option<Cut>, replication: Option<Cut>) -> Result<(), Error> {
    for (port, cut, bridge) in [(lan_port(member), public, LAN), (replication_port(member), replication, REPLICATION)] {
        let there = switch
            .configure(|net| {
                let port = &port;
                async move {
                    if !link::exists(&net, port).await? {
                        return Ok(false);
                    }
                    // It may have been long; where it is to be, a relay lays it anew.
                    for part in relay::parts(port) {
                        link::delete(&net, &part).await?;
                    }
                    bridge::attach(&net, bridge, port).await?;
                    match cut {
                        Some(Cut::Both) => link::set_down(&net, port).await?,
                        _ => link::set_up(&net, port).await?,
                    }
                    Ok(true)
                }
            })
            .map_err(Error::network("change", member))?;
        if there {
            // `clsact` holds filters for both directions; without it, and a queue, the port is as it was born.
            let there = tc(switch, &["qdisc", "show", "dev", &port])?;
            if there.contains("clsact") {
                tc(switch, &["qdisc", "del", "dev", &port, "clsact"])?;
            }
            if there.contains("qdisc tbf") {
                tc(switch, &["qdisc", "del", "dev", &port, "root"])?;
            }
            // The port belongs to the switch: what comes in there is what the node sends out.
            match cut {
                Some(Cut::Out) => lose(switch, &port, &["ingress"], ALL)?,
                Some(Cut::In) => lose(switch, &port, &["egress"], ALL)?,
                Some(Cut::Loses(percent)) => lose(switch, &port, &["ingress", "egress"], &some(percent))?,
                Some(Cut::Narrow) => {
                    tc(switch, &[&["qdisc", "add", "dev", &port, "root"], &NARROW[..]].concat())?;
                }
                Some(Cut::Both | Cut::Long(_)) | None => {}
            }
        }
    }
    Ok(())
}

/// The cables of a member that are long.
pub(crate) fn long(member: &Member) -> Vec<Way> {
    let cables = [
        (lan_port(&member.name), LAN, member.public),
        (replication_port(&member.name), REPLICATION, member.replication),
    ];
    let long = cables.into_iter().filter_map(|(port, bridge, cut)| match cut {
        Some(Cut::Long(late_ms)) => Some(Way { port, bridge: bridge.to_owned(), late_ms }),
        _ => None,
    });
    long.collect()
}

/// Loses the frames that a program chooses, in these directions. It needs nothing of the kernel but `cls_bpf`.
fn lose(switch: &NetNs, port: &str, directions: &[&str], program: &str) -> Result<(), Error> {
    tc(switch, &["qdisc", "add", "dev", port, "clsact"])?;
    for direction in directions {
        tc(switch, &["filter", "add", "dev", port, direction, "bpf", "da", "bytecode", program])?;
    }
    Ok(())
}

/// A filter of `cls_bpf` that loses so many of a hundred frames: "load a random number; if it is greater or equal, return 0,
/// which lets the frame pass; else return 2".
fn some(percent: u8) -> String {
    // SKF_AD_OFF + SKF_AD_RANDOM.
    const RANDOM: u32 = 0xffff_f000 + 56;
    let bound = u64::from(u32::MAX) * u64::from(percent.min(100)) / 100;
    format!("4,32 0 0 {RANDOM},53 0 1 {bound},6 0 0 0,6 0 0 2")
}

/// Runs `tc` (iproute2) in the switch.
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
