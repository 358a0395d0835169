//! A loop device that stands for a removable disk. The lab has no udev, so this makes the disk's link.

use std::time::Duration;

use crate::Lab;
use crate::wait::eventually;

const LINKS: &str = "/dev/disk/by-uuid";
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(90);

/// A disk with an ext4 file system. The lab's client keeps it, so it outlasts the power failures of nodes.
#[derive(Clone, Debug)]
pub struct UsbDisk {
    /// The UUID of its file system.
    pub uuid: String,
    device: String,
}

impl UsbDisk {
    /// Creates one that is not connected.
    pub fn new(lab: &Lab) -> anyhow::Result<Self> {
        let uuid = model::Uuid::from_u128(rand::random()).to_string();
        // The kernel defers the detachment until `sleep` ends with the lab.
        let script = format!(
            "mkfs.ext4 -q -U {uuid} /run/{uuid} 256M >&2; device=$(losetup --find --show /run/{uuid}); \
             exec 3<$device; losetup -d $device; basename $device; setsid sleep infinity <&- >&- 2>&- &"
        );
        let output = lab.client()?.command(["sh", "-ec", &script]).output()?;
        anyhow::ensure!(output.status.success(), "can't create a loop device: {}", output.stderr);
        Ok(Self { uuid, device: output.stdout.trim().to_owned() })
    }

    /// Connects it to a node.
    pub fn plug(&self, lab: &Lab, node: &str) -> anyhow::Result<()> {
        let Self { uuid, device } = self;
        let script = format!(
            "mkdir -p {LINKS}; mountpoint -q {LINKS} || mount -t tmpfs tmpfs {LINKS}; ln -s /dev/{device} {LINKS}/{uuid}"
        );
        lab.node(node)?.command(["sh", "-ec", &script]).checked()?;
        Ok(())
    }

    /// Disconnects it, and checks that the node unmounts it with a clean file system.
    pub fn unplug(&self, lab: &Lab, node: &str) -> anyhow::Result<()> {
        let Self { uuid, device } = self;
        let is_unmounted = format!("test ! -e /sys/fs/ext4/{device}");
        for line in [format!("rm {LINKS}/{uuid}"), format!("e2fsck -fn /dev/{device}")] {
            eventually("the disk is unmounted", UNMOUNT_TIMEOUT, || Ok(lab.run_checked(node, &is_unmounted)?))?;
            lab.run_checked(node, &line)?;
        }
        Ok(())
    }
}
