//! The daemon's local configuration: directories, ports and QEMU.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use guard::boot_id;

/// Configuration of one daemon. Everything that concerns the cluster is in the replicated state instead.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory for data that must survive a reboot: identity, Raft log, state.
    pub state_dir: PathBuf,
    /// Directory for data that must not survive a reboot: sockets, run records.
    pub run_dir: PathBuf,
    /// Directory for the logs of guests and OS scripts.
    pub log_dir: PathBuf,
    /// Directories with OS definitions; the first match wins.
    pub os_search_path: Vec<PathBuf>,
    /// Parent directory of the hook directories.
    pub hooks_dir: PathBuf,
    /// Directory of the programs that `gnt-node restricted-command` may run here; `None` disables the command.
    pub restricted_commands: Option<PathBuf>,
    /// The devices and serial numbers of drives and md arrays that are not monitored, or `all`.
    pub ignored_drives: Vec<String>,
    /// The drives that can be listed and formatted.
    pub drive_scope: host_drives::Scope,
    /// The QEMU executable.
    pub qemu: PathBuf,
    /// User and group, by number, that QEMU runs as.
    pub qemu_user: (u32, u32),
    /// This machine's name.
    pub host_name: String,
    /// Identity of this boot of this machine; see [`boot_id`].
    pub boot: String,
    /// The address to listen on; unspecified means all local addresses.
    pub listen: Ipv4Addr,
    /// Port between nodes.
    pub node_port: u16,
    /// Port of the API over TLS.
    pub api_port: u16,
    /// Port for replication between nodes, at their secondary addresses.
    pub mirror_port: u16,
    /// Directory through which tests pause the daemon at named points; see [`crate::fault`].
    pub fault_points: Option<PathBuf>,
}

/// Search path for OS definitions: Ganeti's directories, then Cardume's.
pub const OS_SEARCH_PATH: [&str; 5] = [
    "/srv/ganeti/os",
    "/usr/local/lib/ganeti/os",
    "/usr/lib/ganeti/os",
    "/usr/share/ganeti/os",
    "/usr/share/cardume/os",
];

/// The user of QEMU with `security_model=none`, and the group of every QEMU. The number is outside Debian's ranges for users and services, and needs no entry in
/// `/etc/passwd`.
pub const QEMU_USER: (u32, u32) = (64_777, 64_777);

/// Returns how long the master IP may stay up without contact to a majority: one lease duration (protocol, 8).
pub fn master_ip_lease(state: &model::State) -> Duration {
    Duration::from_millis(u64::from(state.lease_ms().max(model::LEASE_MS)))
}

impl Config {
    /// Returns the directory of this node's replicas.
    pub fn replicas(&self) -> PathBuf {
        self.state_dir.join("disks")
    }

    /// Returns the default configuration for this machine.
    pub fn new(state_dir: PathBuf) -> std::io::Result<Self> {
        let host_name = nix::unistd::gethostname()?;
        Ok(Self {
            state_dir,
            run_dir: "/run/cardume".into(),
            log_dir: "/var/log/cardume".into(),
            os_search_path: OS_SEARCH_PATH.iter().map(PathBuf::from).collect(),
            hooks_dir: "/etc/ganeti/hooks".into(),
            restricted_commands: None,
            ignored_drives: Vec::new(),
            drive_scope: host_drives::Scope::Machine,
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

/// Returns the cluster's lease duration.
pub fn lease_duration(state: &model::State) -> Duration {
    Duration::from_millis(state.cluster.as_ref().map_or(0, |cluster| cluster.lease_ms).into())
}
