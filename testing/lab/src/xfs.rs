//! A pool with reflinks: on each server, an XFS in a loop file that only this node has mounted.

use crate::Lab;

/// On the host's file system.
const IMAGE: &str = "/srv/ganeti/file-storage/.xfs.img";

/// The pool. It does not outlast a power failure of its node.
#[derive(Debug)]
pub struct XfsPool<'a> {
    lab: &'a Lab,
    nodes: &'a [&'a str],
}

impl<'a> XfsPool<'a> {
    /// The pool's name.
    pub const NAME: &'static str = "xfs";
    /// Where it is mounted.
    pub const DIRECTORY: &'static str = "/var/lib/cardume/xfs";

    /// Adds it to the cluster whose servers are `nodes`. XFS needs at least 300 MiB.
    pub fn add(lab: &'a Lab, nodes: &'a [&'a str], size_mib: u64) -> anyhow::Result<Self> {
        let (name, directory) = (Self::NAME, Self::DIRECTORY);
        for node in nodes {
            let make = format!("truncate -s {size_mib}M {IMAGE} && mkfs.xfs -q {IMAGE} && mkdir -p {directory}");
            lab.run_checked(node, &format!("{make} && mount -o loop {IMAGE} {directory}"))?;
        }
        lab.run_checked(nodes[0], &format!("cardume pool add --directory {directory} {name}"))?;
        Ok(Self { lab, nodes })
    }

    /// Returns the KiB that are in use on a node.
    pub fn used_kib(&self, node: &str) -> anyhow::Result<u64> {
        let directory = Self::DIRECTORY;
        let line = format!("sync -f {directory} && df -k --output=used {directory} | tail -1");
        Ok(self.lab.run_checked(node, &line)?.trim().parse()?)
    }

    /// Removes it, once it has no disks.
    pub fn remove(self) -> anyhow::Result<()> {
        self.lab.run_checked(self.nodes[0], &format!("cardume pool remove {}", Self::NAME))?;
        let line = format!("umount --lazy {} && rm {IMAGE}", Self::DIRECTORY);
        Ok(self.nodes.iter().try_for_each(|node| self.lab.run_checked(node, &line).map(drop))?)
    }
}
