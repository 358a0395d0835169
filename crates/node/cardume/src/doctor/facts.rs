//! Inspects this machine. Nothing is changed, and no other host is contacted except by the system's resolver.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use agent::equipment::{Equipment, QEMU};
use agent::host_names::Name;
use anyhow::Context as _;
use hypervisor::{Accelerator, AcceleratorKind, SessionSupport, Xen};
use network::{Netlink, address, bridge, link};
use protocol::wire::{API_PORT, MIRROR_PORT, NODE_PORT};

use super::DoctorArgs;

/// What was found. An `Err` has the reason why something could not be inspected.
pub struct Facts {
    /// `None` on a witness.
    pub accelerator: Option<Accelerator>,
    /// `None` on a witness, under Xen, and without a working QEMU.
    pub fault_tolerance: Option<SessionSupport>,
    pub equipment: Equipment,
    /// The bridge's name and state, which is `Ok(None)` if it does not exist. `None` on a witness.
    pub bridge: Option<(String, Result<Option<Bridge>, String>)>,
    pub host: Name,
    pub names: Vec<Name>,
    /// The daemon's ports that can't be bound, with the reason. `None` if this node's own daemon is serving them.
    pub unavailable_ports: Option<Vec<(u16, String)>>,
    pub fsync: Result<Duration, String>,
    /// The cluster's lease on a member, otherwise the default.
    pub lease_ms: u32,
}

/// The state of an existing bridge.
pub struct Bridge {
    pub is_up: bool,
    pub stp_delay: Option<Duration>,
    pub addresses: Vec<Ipv4Addr>,
    /// The table of the firewall that seems to drop its packets.
    pub dropped_by: Option<String>,
}

/// Inspects the machine. It blocks its thread for up to a few seconds.
pub async fn gather(args: &DoctorArgs) -> anyhow::Result<Facts> {
    let host_name = nix::unistd::gethostname().context("can't determine this machine's host name")?;
    let host = Name::resolve(&host_name.to_string_lossy()).await;
    let mut names = Vec::new();
    for name in &args.names {
        names.push(Name::resolve(name).await);
    }
    let bridge = match args.witness {
        true => None,
        false => Some(inspect_bridge(&args.bridge).await.map_err(|error| protocol::chain(&error))),
    };
    // A daemon opens its ports only while its node is a member.
    let is_serving = guard::files::identity_dir(&args.daemon.state_dir).exists()
        && UnixStream::connect(cli::client::Client::local().socket()).is_ok();
    let bind_error =
        |port: u16| TcpListener::bind((args.daemon.listen, port)).err().map(|error| (port, error.to_string()));
    let ports = [API_PORT, NODE_PORT, MIRROR_PORT];
    let dir = args.daemon.state_dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
    let accelerator = (!args.witness).then(accelerator);
    Ok(Facts {
        fault_tolerance: fault_tolerance(accelerator.as_ref()).await,
        accelerator,
        equipment: Equipment::examine(!args.witness),
        bridge: bridge.map(|found| (args.bridge.clone(), found)),
        host,
        names,
        unavailable_ports: (!is_serving).then(|| ports.into_iter().filter_map(bind_error).collect()),
        fsync: measure_fsync(dir).map_err(|error| format!("can't write in {}: {error}", dir.display())),
        lease_ms: args.lease_ms.unwrap_or_else(|| guard::files::saved_lease_ms(&args.daemon.state_dir)),
    })
}

fn accelerator() -> Accelerator {
    match Xen::is_dom0() {
        true => Accelerator { kind: AcceleratorKind::Xen, why: "not needed in a Xen dom0".into() },
        false => hypervisor::accel::probe(),
    }
}

async fn fault_tolerance(accelerator: Option<&Accelerator>) -> Option<SessionSupport> {
    let kind = accelerator.map(|found| found.kind).filter(|kind| *kind != AcceleratorKind::Xen)?;
    let binary = crate::settings::variable("CARDUME_QEMU").unwrap_or_else(|| QEMU.into());
    hypervisor::probe_session_support(Path::new(&binary), kind).await.ok()
}

async fn inspect_bridge(name: &str) -> Result<Option<Bridge>, network::Error> {
    let net = Netlink::open()?;
    if !bridge::exists(&net, name).await? {
        return Ok(None);
    }
    // Only root can read the rules.
    let firewall = match network::sysctl::check_no_bridge_filtering() {
        Ok(()) => None,
        Err(_) => network::nft::Firewall::read().await.ok(),
    };
    Ok(Some(Bridge {
        dropped_by: firewall.and_then(|firewall| firewall.dropping_table(name).map(str::to_owned)),
        is_up: link::is_up(&net, name).await?,
        stp_delay: bridge::stp_delay(&net, name).await?,
        addresses: address::list(&net, name).await?.into_iter().map(|(ip, _)| ip).collect(),
    }))
}

fn measure_fsync(dir: &Path) -> io::Result<Duration> {
    let path = dir.join(format!(".cardume-doctor-{}", std::process::id()));
    // Never overwrite or remove an existing file.
    std::fs::File::create_new(&path)?;
    let fastest = master::leases::fastest_fsync(&path);
    std::fs::remove_file(&path)?;
    fastest
}
