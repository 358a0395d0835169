//! Looks from outside for signs that a guest has booted.

use std::time::Duration;

use hypervisor::{ConsoleStream, DiskUsages, GuestAgentState, GuestReport, LiveState};
use model::{RunId, capabilities};
use protocol::Failure;
use protocol::agent::BootSigns;
use tokio::io::AsyncReadExt as _;

use super::{Hypervisors, run_name};

/// How long the console is read. Its recent output arrives at once.
const CONSOLE_DURATION: Duration = Duration::from_millis(200);
const MAX_CONSOLE_BYTES: u64 = 1 << 20;
/// What Linux, initramfs-tools, and systemd or dracut print when a boot has failed.
const FAILURES: [&str; 3] = ["Kernel panic - not syncing", "(initramfs) ", " emergency mode."];

impl Hypervisors {
    /// See [`protocol::agent::Call::QueryBoot`].
    pub(crate) async fn boot_signs(&self, hypervisor: &str, run: RunId) -> Result<BootSigns, Failure> {
        let (driver, run) = (self.get(hypervisor)?, run_name(run));
        let disks = driver.disk_usage().await.remove(&run).unwrap_or_default();
        let state = driver.list().await.iter().find(|it| it.run == run).map(|it| it.state);
        let report = driver.guest_report(&run).filter(|_| capabilities::hypervisor(hypervisor).runs_guest);
        Ok(read(state, driver.console(&run).await.ok(), report, &disks).await)
    }
}

/// Returns the signs in what a driver knows of a guest.
pub(crate) async fn read(
    state: Option<LiveState>,
    console: Option<ConsoleStream>,
    report: Option<GuestReport>,
    disks: &DiskUsages,
) -> BootSigns {
    let mut output = Vec::new();
    if let Some(console) = console {
        let _ = tokio::time::timeout(CONSOLE_DURATION, console.take(MAX_CONSOLE_BYTES).read_to_end(&mut output)).await;
    }
    let console = String::from_utf8_lossy(&output);
    BootSigns {
        is_running: state == Some(LiveState::Running),
        has_agent: report.is_some_and(|report| report.agent == GuestAgentState::Running),
        has_prompt: console.contains(" login: "),
        has_failed: FAILURES.iter().any(|text| console.contains(text)),
        bytes_written: disks.values().fold(0, |sum, disk| disk.written_bytes.saturating_add(sum)),
    }
}
