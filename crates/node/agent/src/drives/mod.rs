//! Monitors this node's physical drives, md arrays and boot loaders for their problems, and
//! formats drives on request.
//!
//! All of them count, not only those with guests' disks: the loss of the system drive takes the node down too.

mod boot_loader;
pub(crate) mod formatting;
mod md;
mod smart;

use crate::SharedProbes;
use crate::config::Config;
use crate::member::Member;

/// The entry of [`Config::ignored_drives`] that switches the monitoring off.
const IGNORE_ALL: &str = "all";

/// Runs while this node is a member.
pub(crate) async fn watch(member: &Member, config: &Config, probes: &SharedProbes) {
    let ignored = &config.ignored_drives;
    if ignored.iter().any(|entry| entry == IGNORE_ALL) {
        // Without a result, a problem from before would stay.
        probes.lock().failing_drives = Some(Vec::new());
        probes.lock().degraded_arrays = Some(Vec::new());
        return boot_loader::watch(probes).await;
    }
    tokio::join!(smart::watch(member, ignored, probes), md::watch(ignored, probes), boot_loader::watch(probes));
}
