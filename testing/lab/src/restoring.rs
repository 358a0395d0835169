//! An instance that was started before its restore was complete.

use std::time::Duration;

use anyhow::ensure;

use crate::nbd::NBD_SOCKET;
use crate::wait::eventually;
use crate::{Api, Node};

/// Returns a shell expression for a running instance's first disk, as QEMU's tools name it on its primary node.
pub fn first_disk(name: &str) -> String {
    let disk = format!("$(cardume instance list --no-headers -o disk.uuid/0 {name} | tr -d ' ')");
    let export = format!(r#"$(qemu-nbd -L -k {NBD_SOCKET} | grep -o "'{disk}-[0-9]*'" | tr -d "'" | tail -n 1)"#);
    format!(r#""nbd+unix:///{export}?socket={NBD_SOCKET}""#)
}

/// Waits until an instance has only its own `disks`, without the fill map, and the job that removes that has ended.
pub fn wait_until_restored(on: &Node, name: &str, disks: usize, within: Duration) -> anyhow::Result<()> {
    eventually(&format!("{name} is restored"), within, || {
        ensure!(Api::of(on)?.disks(&[name])?.len() == disks, "it has its fill map");
        let jobs = on.command(["cardume", "job", "list", "--no-headers", "-o", "status,summary"]).checked()?.stdout;
        let is_finishing = |job: &str| job.contains("FINISH_RESTORE") && job.trim_start().starts_with("running");
        ensure!(!jobs.lines().any(is_finishing), "{jobs}");
        Ok(())
    })
}
