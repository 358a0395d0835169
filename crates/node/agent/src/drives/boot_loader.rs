//! Watches for system disks that lack a current boot loader.

use std::time::Duration;

use crate::SharedProbes;
use crate::host::packages::unbootable_disks;

const CHECK_INTERVAL: Duration = Duration::from_secs(6);

pub(super) async fn watch(probes: &SharedProbes) {
    loop {
        let disks = unbootable_disks();
        probes.lock().unbootable_disks = disks;
        guard::next_tick(CHECK_INTERVAL).await;
    }
}
