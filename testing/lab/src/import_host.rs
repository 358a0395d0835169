//! Another hypervisor's host, with a real OpenSSH server. It runs on the lab's client, in a directory of its own.

use crate::layout::CLIENT_ADDRESS;
use crate::{Error, Lab, Nas};

/// Makes `root` the root directory of a host that is known by `command`, and waits until it listens. That directory then
/// has the files `host_key.pub`, `user_key` and `pid`. The password is [`Nas::PASSWORD`].
pub fn start_import_host(lab: &Lab, root: &str, command: &str) -> Result<(), Error> {
    let (script, address) = (include_str!("import_host.sh"), CLIENT_ADDRESS.to_string());
    let line = ["unshare", "--mount", "sh", "-ec", script, "import_host.sh", root, &address, Nas::PASSWORD, command];
    lab.client()?.command(line).checked().map(drop)
}
