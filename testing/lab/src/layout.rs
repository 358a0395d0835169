//! The names, addresses and file paths of a lab's members.

use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

/// The maximum number of nodes in the address plan.
pub(crate) const MAX_NODES: u8 = 100;

/// The switch's name in the record. It has no address.
pub(crate) const SWITCH: &str = "switch";
/// The namespace from which a cluster is observed.
pub(crate) const CLIENT: &str = "client";
/// The address of the client, which also runs the servers that tests need outside the cluster.
pub const CLIENT_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 100);
/// The member that runs Ceph, if the lab has one.
pub(crate) const CEPH: &str = "ceph";
pub(crate) const CEPH_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 30);

/// Names with an address but no namespace: the master IPs and the demo's guests.
const OTHER_HOSTS: [(&str, Ipv4Addr); 5] = [
    ("vm1", Ipv4Addr::new(10, 0, 0, 10)),
    ("vm2", Ipv4Addr::new(10, 0, 0, 11)),
    ("vm3", Ipv4Addr::new(10, 0, 0, 12)),
    ("cluster01", Ipv4Addr::new(10, 0, 0, 20)),
    ("cluster02", Ipv4Addr::new(10, 0, 0, 21)),
];

/// Returns the names and public addresses of a lab's nodes. The first addresses are those of the thesis; from the fifth
/// node on, they skip the guests' range.
pub(crate) fn nodes(count: u8, witness: bool) -> Vec<(String, Ipv4Addr)> {
    let number = |n: u8| match n {
        1 | 2 => 4 + n,
        3 | 4 => 5 + n,
        5..=64 => 30 + n,
        // Skip the client's address.
        _ => 40 + n,
    };
    let mut nodes: Vec<(String, Ipv4Addr)> =
        (1..=count).map(|n| (format!("node{n:02}"), Ipv4Addr::new(10, 0, 0, number(n)))).collect();
    if witness {
        nodes.push(("witness".to_owned(), Ipv4Addr::new(10, 0, 0, 7)));
    }
    nodes
}

/// Returns the other of node01 and node02.
pub fn other_node(node: &str) -> &'static str {
    if node == "node01" { "node02" } else { "node01" }
}

/// Returns the address of a name that has no namespace.
pub(crate) fn other_host(name: &str) -> Option<Ipv4Addr> {
    OTHER_HOSTS.iter().find(|(other, _)| *other == name).map(|(_, address)| *address)
}

/// Returns a node's address on the replication network.
pub(crate) fn replication(public: Ipv4Addr) -> Ipv4Addr {
    let [_, _, _, host] = public.octets();
    Ipv4Addr::new(10, 1, 0, host)
}

/// Returns a MAC address that embeds the IP address, which makes packet traces readable.
pub(crate) fn mac(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    [2, 0, a, b, c, d]
}

/// Returns the content of `/etc/hosts`.
pub(crate) fn hosts(members: &[(String, Ipv4Addr)]) -> String {
    let mut text = "127.0.0.1\tlocalhost\n".to_owned();
    let others = OTHER_HOSTS.map(|(name, address)| (name.to_owned(), address));
    for (name, address) in members.iter().chain(&others) {
        let _ = writeln!(text, "{address}\t{name}");
    }
    text
}

/// The files of a lab.
#[derive(Debug, Clone)]
pub(crate) struct Files(pub PathBuf);

impl Files {
    pub fn dir(&self) -> &Path {
        &self.0
    }
    pub fn record(&self) -> PathBuf {
        self.0.join("lab.json")
    }
    pub fn bin(&self) -> PathBuf {
        self.0.join("bin")
    }
    /// The directory of the simulated PDU, through which nodes are powered off.
    pub fn pdu_dir(&self) -> PathBuf {
        self.0.join("outlets")
    }
    /// The `/srv/ganeti/shared-file-storage` of all nodes.
    pub fn shared(&self) -> PathBuf {
        self.0.join("shared")
    }
    /// Where a lab with [`large_disk`](crate::Config::large_disk) mounts it.
    pub fn large_disk(&self) -> PathBuf {
        self.0.join("large")
    }
    pub fn of(&self, member: &str) -> PathBuf {
        self.0.join(member)
    }
    /// A member's `/var/lib/cardume`.
    pub fn state(&self, member: &str) -> PathBuf {
        self.of(member).join("var")
    }
    /// A member's `/var/log/cardume`.
    pub fn logs(&self, member: &str) -> PathBuf {
        self.of(member).join("log")
    }
    /// A member's `/srv/ganeti/file-storage`, the default location for the disk template `file`.
    pub fn disks(&self, member: &str) -> PathBuf {
        self.of(member).join("disks")
    }
    /// A member's `/srv/ganeti/export`, which holds exported instances.
    pub fn exports(&self, member: &str) -> PathBuf {
        self.of(member).join("export")
    }
    /// The control socket of a member's fault-injecting disk.
    pub fn disk_socket(&self, member: &str) -> PathBuf {
        self.of(member).join("disk.sock")
    }
    pub fn hosts(&self, member: &str) -> PathBuf {
        self.of(member).join("hosts")
    }
    /// The daemon's standard output and error.
    pub fn daemon_log(&self, member: &str) -> PathBuf {
        self.of(member).join("daemon.log")
    }
    /// The standard error of the init and the other helper processes.
    pub fn init_log(&self, member: &str) -> PathBuf {
        self.of(member).join("init.log")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_the_thesis_ones_and_never_clash() {
        let of = |name: &str| nodes(MAX_NODES, true).into_iter().find(|(n, _)| n == name).unwrap().1;
        assert_eq!(of("node01"), Ipv4Addr::new(10, 0, 0, 5));
        assert_eq!(of("node02"), Ipv4Addr::new(10, 0, 0, 6));
        assert_eq!(of("witness"), Ipv4Addr::new(10, 0, 0, 7));
        assert_eq!(of("node03"), Ipv4Addr::new(10, 0, 0, 8));
        assert_eq!(of("node04"), Ipv4Addr::new(10, 0, 0, 9));

        let mut all: Vec<Ipv4Addr> = nodes(MAX_NODES, true).into_iter().map(|(_, a)| a).collect();
        all.extend([CLIENT_ADDRESS, CEPH_ADDRESS]);
        all.extend(OTHER_HOSTS.map(|(_, a)| a));
        let count = all.len();
        all.sort();
        all.dedup();
        assert_eq!(all.len(), count);
    }

    #[test]
    fn hosts_file_lists_all_names() {
        let text = hosts(&nodes(2, true));
        for line in ["10.0.0.5\tnode01", "10.0.0.7\twitness", "10.0.0.10\tvm1", "10.0.0.20\tcluster01"] {
            assert!(text.lines().any(|l| l == line), "{line} is missing in\n{text}");
        }
    }
}
