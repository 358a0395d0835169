//! Where the daemon keeps its things, and what it runs guests with.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use guard::boot_id;

/// Configuration of one daemon. Everything that concerns the cluster is in the replicated state instead.
#[derive(Clone, Debug)]
pub struct Config {
    /// Folder for what must survive a reboot: identity, log, state.
    pub state_dir: PathBuf,
    /// Folder for what must not: sockets, runs.
    pub run_dir: PathBuf,
    /// Folder for logs of guests and of operating systems' scripts.
    pub log_dir: PathBuf,
    /// Folders with definitions of operating systems, first match wins.
    pub os_search_path: Vec<PathBuf>,
    /// Folder with the folders of hooks.
    pub hooks_dir: PathBuf,
    /// Folder with the programs that `gnt-node restricted-command` may run here; `None`: it may run none.
    pub restricted_commands: Option<PathBuf>,
    /// QEMU's program.
    pub qemu: PathBuf,
    /// User and group, by number, that QEMU runs as.
    pub qemu_user: (u32, u32),
    /// This machine's name.
    pub host_name: String,
    /// Identity of this boot of this machine; see [`boot_id`].
    pub boot: String,
    /// The address at which others are listened for; unspecified: all that this machine has.
    pub listen: Ipv4Addr,
    /// Port between nodes.
    pub node_port: u16,
    /// Port of the API over TLS.
    pub api_port: u16,
    /// Port for replication between nodes, at their secondary addresses.
    pub mirror_port: u16,
    /// Folder in which tests hold the daemon at named points, see [`crate::fault`].
    pub fault_points: Option<PathBuf>,
}

/// Folders that are searched for definitions of operating systems: Ganeti's, then ours.
pub const OS_SEARCH_PATH: [&str; 5] = [
    "/srv/ganeti/os",
    "/usr/local/lib/ganeti/os",
    "/usr/lib/ganeti/os",
    "/usr/share/ganeti/os",
    "/usr/share/cardume/os",
];

/// User and group that QEMU runs as unless told otherwise. A number out of the way of Debian's ranges for people and
/// services; it needs no entry in `/etc/passwd`.
pub const QEMU_USER: (u32, u32) = (64_777, 64_777);

/// How long the cluster's address may stay up without word from a majority: as long as a lease (protocol, 8).
pub fn address_lease(state: &model::State) -> Duration {
    Duration::from_millis(u64::from(state.lease_ms().max(model::LEASE_MS)))
}

impl Config {
    /// Folder of this node's replicas of mirrored disks.
    pub fn replicas(&self) -> PathBuf {
        self.state_dir.join("disks")
    }

    /// The usual places, for a daemon on this machine.
    ///
    /// # Errors
    /// When the machine's name or boot can't be read.
    pub fn new(state_dir: PathBuf) -> std::io::Result<Self> {
        let host_name = nix::unistd::gethostname()?;
        Ok(Self {
            state_dir,
            run_dir: "/run/cardume".into(),
            log_dir: "/var/log/cardume".into(),
            os_search_path: OS_SEARCH_PATH.iter().map(PathBuf::from).collect(),
            hooks_dir: "/etc/ganeti/hooks".into(),
            restricted_commands: None,
            qemu: "/usr/bin/qemu-system-x86_64".into(),
            qemu_user: QEMU_USER,
            host_name: host_name.to_string_lossy().into_owned(),
            boot: boot_id()?,
            listen: Ipv4Addr::UNSPECIFIED,
            node_port: protocol::wire::NODE_PORT,
            api_port: protocol::wire::API_PORT,
            mirror_port: protocol::wire::MIRROR_PORT,
            fault_points: crate::fault::directory()?,
        })
    }
}
