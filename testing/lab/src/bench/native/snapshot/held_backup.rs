//! An incremental backup whose worker is stopped just after it has begun to read.
//!
//! A release has no fault points. But a worker reads only once it has its plan, and the kernel counts what the disk
//! processes read for it.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};

use crate::bench::backup::{COMMAND_TIMEOUT, backup_command, bytes_read};
use crate::bench::native::disks::Disks;
use crate::{Node, Part, Running};

/// More than the metadata that taking a snapshot may read.
const FIRST_BYTES: u64 = 2 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct HeldBackup {
    command: Running,
    /// Where the worker is.
    node: Node,
    changed: u64,
}

impl HeldBackup {
    /// Starts a backup of an idle disk on which this many bytes have changed.
    pub fn start(disks: &Disks<'_>, changed: u64) -> anyhow::Result<HeldBackup> {
        let mut servers = Vec::new();
        for name in ["node01", "node02"] {
            let node = disks.lab.node(name)?;
            let pid = node.pid_of(&Part::Disks)?.with_context(|| format!("{name} has no disk process"))?;
            servers.push((node, pid, read_from_storage(pid)?));
        }
        let mut command = backup_command(disks.lab, &disks.instance)?.spawn()?;
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        while !command.has_exited() && Instant::now() < deadline {
            for (node, pid, before) in &servers {
                if read_from_storage(*pid)? - before >= FIRST_BYTES {
                    node.stop_part(&Part::BackupWorker)?;
                    let read = read_from_storage(*pid)? - before;
                    ensure!(
                        read <= changed / 2,
                        "the backup had read {read} of {changed} bytes when it was stopped; raise --changed-percent"
                    );
                    return Ok(HeldBackup { command, node: node.clone(), changed });
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        bytes_read(&command.finish(Duration::from_secs(1))?)?;
        bail!("the backup ended before it was seen to read; --dir must be on a block device")
    }

    /// Lets the backup end. Its success shows that its snapshot has lasted.
    pub fn finish(self) -> anyhow::Result<()> {
        self.node.continue_part(&Part::BackupWorker)?;
        let (read, changed) = (bytes_read(&self.command.finish(COMMAND_TIMEOUT)?)?, self.changed);
        ensure!((changed..2 * changed).contains(&read), "the backup has read {read} bytes, but {changed} had changed");
        Ok(())
    }
}

fn read_from_storage(pid: i32) -> anyhow::Result<u64> {
    let path = format!("/proc/{pid}/io");
    let counters = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let bytes = counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok());
    bytes.with_context(|| format!("{path} has no read_bytes"))
}
