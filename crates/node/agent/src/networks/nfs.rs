//! The NFS servers that trust this node's address, and that guests must therefore not reach through NAT.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, SocketAddrV4};
use std::time::Duration;

use model::State;
use model::backup::{Location, ShareProtocol, Target};
use tokio::time::{Instant, timeout};

const NFS_PORT: u16 = 2049;
const LOOKUP_INTERVAL: Duration = Duration::from_secs(120);
/// The private networks are not updated meanwhile.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the NFS servers of backup targets, whose mounts are in no mount table.
pub(super) fn hosts_of_targets(state: &State) -> BTreeSet<String> {
    let host = |target: &Target| match &target.repository.location {
        Location::Share(share) if share.protocol == ShareProtocol::Nfs => Some(share.host.clone()),
        _ => None,
    };
    state.backups.targets.values().filter_map(host).collect()
}

/// The addresses of those servers, each with the time of its next lookup.
#[derive(Default)]
pub(super) struct TargetServers(BTreeMap<String, (Vec<SocketAddrV4>, Instant)>);

impl TargetServers {
    /// A host keeps its last addresses while it can't be looked up.
    pub async fn addresses(&mut self, hosts: BTreeSet<String>) -> Vec<SocketAddrV4> {
        self.0.retain(|host, _| hosts.contains(host));
        for host in hosts {
            let (addresses, due) = self.0.entry(host.clone()).or_insert_with(|| (Vec::new(), Instant::now()));
            if *due > Instant::now() {
                continue;
            }
            *due = Instant::now() + LOOKUP_INTERVAL;
            if let Ok(Ok(found)) = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((host, NFS_PORT))).await {
                *addresses = found.filter_map(|it| if let SocketAddr::V4(it) = it { Some(it) } else { None }).collect();
            }
        }
        self.0.values().flat_map(|(addresses, _)| addresses).copied().collect()
    }
}

/// Reading the mount table does not wait for a server that hangs.
pub(super) fn mounted_servers() -> BTreeSet<SocketAddrV4> {
    servers(&String::from_utf8_lossy(&std::fs::read("/proc/self/mounts").unwrap_or_default()))
}

fn servers(mounts: &str) -> BTreeSet<SocketAddrV4> {
    let server = |line: &str| {
        let [_, _, "nfs" | "nfs4", options, ..] = Vec::from_iter(line.split(' '))[..] else { return None };
        let option = |prefix: &str| options.split(',').find_map(|option| option.strip_prefix(prefix));
        let port = option("port=").and_then(|port| port.parse().ok()).filter(|port| *port != 0);
        Some(SocketAddrV4::new(option("addr=")?.parse().ok()?, port.unwrap_or(NFS_PORT)))
    };
    mounts.lines().filter_map(server).collect()
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn the_server_of_a_target_counts_until_the_target_is_removed() {
        let mut servers = super::TargetServers::default();
        assert_eq!(
            servers.addresses(["10.0.0.5".into(), "::1".into()].into()).await,
            ["10.0.0.5:2049".parse().unwrap()]
        );
        assert!(servers.addresses([].into()).await.is_empty());
    }

    #[test]
    fn the_servers_are_those_of_nfs_mounts_over_ipv4() {
        let mounts = "\
nas:/backup /mnt/a\\040b nfs4 rw,vers=4.2,port=0,clientaddr=10.0.0.1,local_lock=none,addr=10.0.0.5 0 0
old:/vm /srv nfs rw,vers=3,port=12049,mountaddr=10.0.0.7,mountport=635,addr=10.0.0.6 0 0
six:/vm /six nfs4 rw,addr=2001:db8::5 0 0
//files/share /smb cifs rw,addr=10.0.0.8 0 0
";
        let found = Vec::from_iter(super::servers(mounts).iter().map(ToString::to_string));
        assert_eq!(found, ["10.0.0.5:2049", "10.0.0.6:12049"]);
    }
}
