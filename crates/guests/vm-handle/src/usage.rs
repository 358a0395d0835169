//! The CPU time and memory that a VM uses, read without its driver.

use std::time::Duration;

use crate::{ProcessId, VmId};

/// The unit of times in `/proc` (`USER_HZ`).
const TICK_MS: u64 = 10;
/// The page size of x86-64, under Linux and Xen.
pub(crate) const PAGE_BYTES: u64 = 4096;

/// What a VM uses of its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// CPU time since its start. For QEMU, this includes the emulation of devices.
    pub cpu: Duration,
    /// Physical memory.
    pub resident_bytes: u64,
    /// Whether it is stopped from outside, as by the guard.
    pub is_stopped: bool,
}

impl VmId {
    /// Returns the VM's usage, or `None` if it is gone.
    pub fn usage(&self) -> Option<Usage> {
        match self {
            VmId::Process(ProcessId { pid, start_time, .. }) => {
                parse_stat(&std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?, *start_time)
            }
            VmId::Domain(domain) => domain.usage(),
        }
    }
}

fn parse_stat(stat: &str, start_time: u64) -> Option<Usage> {
    let after_name: Vec<&str> = stat.rsplit_once(')')?.1.split_ascii_whitespace().collect();
    // Numbered as in proc_pid_stat(5).
    let field = |number: usize| after_name.get(number - 3)?.parse::<u64>().ok();
    let (user, system, started, resident) = (field(14)?, field(15)?, field(22)?, field(24)?);
    (started == start_time).then(|| Usage {
        cpu: Duration::from_millis((user + system) * TICK_MS),
        resident_bytes: resident * PAGE_BYTES,
        is_stopped: after_name[0] == "T",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_of_the_process_and_not_of_its_pid() {
        let stat = "1 (a) b) T 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25";
        let usage = Usage { cpu: Duration::from_millis(290), resident_bytes: 24 * 4096, is_stopped: true };
        assert_eq!([22, 23].map(|start_time| parse_stat(stat, start_time)), [Some(usage), None]);
    }
}
