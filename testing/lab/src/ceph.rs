//! A real Ceph, as a member of the lab on the public network. Its init runs `ceph.sh`, so it is killed, started and
//! unplugged as a node is.

use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde::Deserialize;

use crate::cluster::tail;
use crate::guests::is_program;
use crate::layout::{CEPH, CEPH_ADDRESS};
use crate::wait::eventually;
use crate::{Config, Error, Lab, Node};

/// The member's state directory.
const DIRECTORY: &str = "/var/lib/cardume";
/// The configuration of the administrator's commands, which only the member has.
pub(crate) const CONFIG_FILE: &str = "/var/lib/cardume/ceph.conf";
const START_TIMEOUT: Duration = Duration::from_secs(180);
const UNFENCE_TIMEOUT: Duration = Duration::from_secs(180);
/// Each query starts Python, which takes CPU time from the awaited work.
const BLOCKLIST_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Checks that a lab with this configuration can have a Ceph.
pub(crate) fn check(config: &Config) -> Result<(), Error> {
    if config.private_qemu || config.emulated.is_some() {
        return Err(Error::NoCephClient);
    }
    let missing = ["ceph-mon", "ceph-osd", "rbd"].into_iter().find(|program| !is_program(program));
    missing.map_or(Ok(()), |program| Err(Error::NoCeph(program)))
}

/// Returns the command that the member's init runs.
pub(crate) fn daemon(osds: u8) -> Vec<String> {
    let (script, address, osds) = (include_str!("ceph.sh"), CEPH_ADDRESS.to_string(), osds.to_string());
    let line = ["sh", "-c", script, "ceph.sh", DIRECTORY, &address, &osds, Ceph::KEY_FILE, Ceph::GUEST_KEY_FILE];
    line.map(str::to_owned).into()
}

impl Lab {
    /// Returns the lab's Ceph, once it has been created. [`Lab::up`] does not wait for that, so that a cluster can be
    /// formed meanwhile.
    pub fn ceph(&self) -> anyhow::Result<Ceph> {
        let node = self.node(CEPH)?;
        let read_code = || Ok(fs::read_to_string(node.state_dir().join("result"))?.trim().parse::<u8>()?);
        let log = || format!("Ceph did not start:\n{}", tail(&node.daemon_log()));
        ensure!(eventually("Ceph takes a write", START_TIMEOUT, read_code).with_context(log)? == 0, log());
        Ok(Ceph { node })
    }

    /// Adds the lab's Ceph to the cluster of node01, as the pool [`Ceph::POOL`].
    pub fn add_ceph_pool(&self) -> anyhow::Result<Ceph> {
        let ceph = self.ceph()?;
        self.run_checked("node01", &Ceph::pool_add_command())?;
        Ok(ceph)
    }
}

/// The administrator's view of the lab's Ceph, which does not depend on Cardume.
#[derive(Debug)]
pub struct Ceph {
    /// The member that runs the monitor and the OSDs.
    pub node: Node,
}

impl Ceph {
    /// Cardume's name for the pool. Ceph's is `rbd`.
    pub const POOL: &str = "ceph";
    /// The key of the user `cardume`, on every node.
    pub const KEY_FILE: &str = "/srv/ganeti/shared-file-storage/ceph.key";
    /// The key of the user `cardume-guest`, on every node.
    pub const GUEST_KEY_FILE: &str = "/srv/ganeti/shared-file-storage/ceph-guest.key";

    pub(crate) fn pool_add_command() -> String {
        let user = format!("--user cardume --key-file {}", Self::KEY_FILE);
        let guest_user = format!("--guest-user cardume-guest --guest-key-file {}", Self::GUEST_KEY_FILE);
        format!("cardume pool add --rbd rbd --monitors {CEPH_ADDRESS} {user} {guest_user} {}", Self::POOL)
    }

    /// Returns the name of a disk's image.
    pub fn image_of(disk_uuid: &str) -> String {
        format!("{disk_uuid}.rbd")
    }

    /// Runs a shell command that must succeed, and returns its output.
    pub fn run(&self, line: &str) -> Result<String, Error> {
        Ok(self.node.command(["sh", "-c", line]).checked()?.stdout)
    }

    /// Returns the content of `IMAGE` or `IMAGE@SNAPSHOT`. This leaves the image's lock with its holder.
    pub fn read(&self, image: &str) -> Result<Vec<u8>, Error> {
        self.run(&format!("rbd export --no-progress {image} - >{DIRECTORY}/export"))?;
        let path = self.node.state_dir().join("export");
        fs::read(&path).map_err(Error::file("read", path))
    }

    /// Returns the names of an image's snapshots.
    pub fn snapshots(&self, image: &str) -> anyhow::Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Snapshot {
            name: String,
        }
        let listed: Vec<Snapshot> =
            serde_json::from_str(&self.run(&format!("rbd snap ls --all --format json {image}"))?)?;
        Ok(listed.into_iter().map(|snapshot| snapshot.name).collect())
    }

    /// Returns the addresses that are blocklisted as a whole. Entries for single clients are left out.
    pub fn fenced(&self) -> Result<Vec<Ipv4Addr>, Error> {
        let listed = self.run("ceph osd blocklist ls")?;
        Ok(listed.split_whitespace().filter_map(|word| word.strip_suffix(":0/0")?.parse().ok()).collect())
    }

    /// Waits until no address is blocklisted.
    pub fn wait_until_unfenced(&self) -> anyhow::Result<()> {
        eventually("no node is blocklisted", UNFENCE_TIMEOUT, || {
            std::thread::sleep(BLOCKLIST_POLL_INTERVAL);
            let fenced = self.fenced()?;
            ensure!(fenced.is_empty(), "Ceph lists {fenced:?}");
            Ok(())
        })
    }
}
