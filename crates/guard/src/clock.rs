//! The clock of leases.

use ha_rules::Now;
use nix::time::{ClockId, clock_gettime};

/// Time since this machine's boot, sleep included. The same for all processes of the machine.
pub fn boottime() -> Now {
    // The clock is there since Linux 2.6.39, and no argument can be wrong.
    clock_gettime(ClockId::CLOCK_BOOTTIME).map(Now::from).unwrap_or_default()
}

/// Identity of this boot: the kernel's, and when the first process was started. The second matters in a container or in
/// the lab, where a node that is killed and started again is on the same kernel: everything that ran on it is gone all the
/// same.
///
/// # Errors
/// When `/proc` can't be read.
pub fn boot_id() -> std::io::Result<String> {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let stat = std::fs::read_to_string("/proc/1/stat")?;
    // The second field is the program's name in parentheses and may contain anything; the start time is field 22.
    let started = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(19)).unwrap_or("0");
    Ok(format!("{}.{started}", kernel.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_goes_on_and_counts_from_the_boot() {
        let first = boottime();
        assert!(first > Now::ZERO);
        assert!(boottime() >= first);
    }
}
