//! A loop device that stands for a physical drive. A node lists and formats no other.

use crate::Lab;

/// The directory in a node with a link to each of its drives, which has the serial number as its name.
pub(crate) const LINKS: &str = "/run/lab-drives";

/// Stands in for udev, which the lab lacks: `udevadm trigger` makes the link to a file system.
const UDEV: &str = r#"mkdir -p /dev/disk/by-uuid
    mountpoint -q /dev/disk/by-uuid || mount -t tmpfs tmpfs /dev/disk/by-uuid
    mountpoint -q /usr/local/sbin || mount -t tmpfs tmpfs /usr/local/sbin
    echo '#!/bin/sh
        [ "$1" = trigger ] && uuid=$(blkid -p -s UUID -o value "$3") && ln -sf "$3" "/dev/disk/by-uuid/$uuid"
        exit 0' >/usr/local/sbin/udevadm
    chmod +x /usr/local/sbin/udevadm"#;

/// An empty drive. The lab's client keeps it, so it outlasts the power failures of nodes.
#[derive(Clone, Debug)]
pub struct Drive {
    pub serial: String,
    pub device: String,
}

impl Drive {
    /// Creates one that is not connected. It is sparse, and `size` is as `truncate` takes it.
    pub fn new(lab: &Lab, serial: &str, size: &str) -> anyhow::Result<Self> {
        // The kernel defers the detachment until `sleep` ends with the lab.
        let script = format!(
            "truncate -s {size} /run/{serial}; device=$(losetup --find --show --partscan /run/{serial}); \
             exec 3<$device; losetup -d $device; echo $device; setsid sleep infinity <&- >&- 2>&- &"
        );
        let output = lab.client()?.command(["sh", "-ec", &script]).output()?;
        anyhow::ensure!(output.status.success(), "can't create a loop device: {}", output.stderr);
        Ok(Self { serial: serial.into(), device: output.stdout.trim().into() })
    }

    /// Connects it to a node. That has to be repeated after the node has restarted.
    pub fn plug(&self, lab: &Lab, node: &str) -> anyhow::Result<()> {
        let Self { serial, device } = self;
        let script = format!(
            "{UDEV}; mkdir -p {LINKS}; ln -s {device} {LINKS}/{serial}; udevadm trigger --action=change {device}p1"
        );
        lab.node(node)?.command(["sh", "-ec", &script]).checked()?;
        Ok(())
    }
}
