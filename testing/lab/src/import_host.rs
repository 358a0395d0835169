//! Another hypervisor's host, with a real OpenSSH server. It runs on the lab's client, in a directory of its own.

use crate::layout::CLIENT_ADDRESS;
use crate::{Error, Lab, Nas};

/// Makes the present directory a host of Proxmox VE, whose machine 100 has the file `disk.raw` there as its disk.
pub(crate) const MAKE_PROXMOX_HOST: &str = r#"mkdir -p opt/bin etc/pve/qemu-server
printf '%s\n' 'memory: 64' 'virtio0: local:disk.raw' >etc/pve/qemu-server/100.conf
printf '%s\n' '#!/bin/sh' '[ $1 = list ] && echo "100 old stopped 64 1 0" || echo "status: stopped"' >opt/bin/qm
printf '%s\n' '#!/bin/sh' 'echo /disk.raw' >opt/bin/pvesm
chmod +x opt/bin/*"#;

/// Makes `root` the root directory of a host that is known by `command`, and waits until it listens. That directory then
/// has the files `host_key.pub`, `user_key` and `pid`. The password is [`Nas::PASSWORD`].
pub fn start_import_host(lab: &Lab, root: &str, command: &str) -> Result<(), Error> {
    start_import_host_at(lab, root, command, 22)
}

pub(crate) fn start_import_host_at(lab: &Lab, root: &str, command: &str, port: u16) -> Result<(), Error> {
    let (script, address) = (include_str!("import_host.sh"), format!("{CLIENT_ADDRESS}:{port}"));
    let line = ["unshare", "--mount", "sh", "-ec", script, "import_host.sh", root, &address, Nas::PASSWORD, command];
    lab.client()?.command(line).checked().map(drop)
}
