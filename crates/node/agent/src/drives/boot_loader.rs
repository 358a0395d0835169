//! Reads what `cardume-boot-loader` has recorded on a machine that was installed from the image.

use std::time::Duration;

use crate::SharedProbes;

/// It is in memory, so reading it never waits. Each boot tries the disks again.
const FAILURES: &str = "/run/cardume-boot-loader.failed";
const CHECK_INTERVAL: Duration = Duration::from_secs(6);

pub(super) async fn watch(probes: &SharedProbes) {
    loop {
        let disks = unbootable_disks();
        probes.lock().unbootable_disks = disks;
        guard::next_tick(CHECK_INTERVAL).await;
    }
}

/// Returns the disks on which the last run has failed.
pub(crate) fn unbootable_disks() -> Vec<String> {
    std::fs::read_to_string(FAILURES).unwrap_or_default().split_whitespace().map(str::to_owned).collect()
}
