//! The loads: one command line for every subject, and the rate in its output.

use anyhow::Context as _;
use clap::ValueEnum;
use serde::Serialize;

use crate::bench::native::fio;
use crate::layout::CLIENT_ADDRESS;

/// The programs that make the loads. Debian's packages have the same names.
pub(super) const PROGRAMS: [&str; 3] = ["sysbench", "fio", "iperf3"];
/// The size of each subject's disk.
pub(super) const DISK_MIB: u64 = 512;

/// A load. Each has one thread, as a guest has one vCPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Load {
    /// CPU: prime numbers
    Cpu,
    /// Memory: writing 256 MiB
    Memory,
    /// Disk: 4 KiB random read, depth 32
    DiskRead,
    /// Disk: 4 KiB random write and flush
    DiskFlush,
    /// Disk: 1 MiB write, depth 4
    DiskWrite,
    /// Network: sending on one TCP stream
    Network,
}

impl Load {
    pub fn unit(self) -> &'static str {
        match self {
            Load::Cpu => "events/s",
            Load::Memory | Load::DiskWrite => "MiB/s",
            Load::DiskRead | Load::DiskFlush => "IOPS",
            Load::Network => "Mbit/s",
        }
    }

    pub fn command(self, disk: &str, seconds: u32) -> String {
        let timed = |load: fio::Load| on_disk(disk, &format!("{} --time_based --runtime={seconds}", load.options()));
        match self {
            Load::Cpu => format!("sysbench cpu --time={seconds} run"),
            Load::Memory => {
                format!("sysbench memory --memory-block-size=256M --memory-total-size=0 --time={seconds} run")
            }
            Load::DiskRead => timed(fio::Load::ReadDeep),
            Load::DiskFlush => timed(fio::Load::WriteFlush),
            Load::DiskWrite => timed(fio::Load::WriteLarge),
            Load::Network => format!("iperf3 --client {CLIENT_ADDRESS} --format m --interval 0 --time {seconds}"),
        }
    }

    /// Finds the rate, in [`Self::unit`], in the command's output.
    pub fn rate(self, output: &str) -> anyhow::Result<f64> {
        let line = |mark: &str| output.lines().find(|line| line.contains(mark));
        let last_number = |text: &str| text.trim_end().rsplit([' ', '(']).next()?.parse().ok();
        let before = |mark, unit| last_number(line(mark)?.split_once(unit)?.0);
        let rate = match self {
            Load::Cpu => line("events per second:").and_then(last_number),
            Load::Memory => before("transferred", "MiB/sec"),
            Load::Network => before("receiver", "Mbits/sec"),
            Load::DiskRead | Load::DiskFlush | Load::DiskWrite => Some(fio::Report::parse(output)?.per_second),
        };
        rate.filter(|rate| *rate > 0.0).with_context(|| format!("the output has no rate: {output}"))
    }
}

/// Returns the command that writes a whole disk, so that no load reads a hole or allocates space.
pub(super) fn fill(disk: &str) -> String {
    on_disk(disk, fio::Load::WriteLarge.options())
}

/// The final flush keeps the next subject from paying for what the device has cached.
fn on_disk(disk: &str, options: &str) -> String {
    fio::command(options, DISK_MIB, &[format!("--ioengine=libaio --direct=1 --end_fsync=1 --filename={disk}")])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_completed_load_has_a_rate() {
        let iperf = "[  5] 0.00-1.00 sec 120 MBytes 1007 Mbits/sec 0 sender\r\n[  5] 0.00-1.01 sec 119 MBytes 988 Mbits/sec receiver";
        for (load, output, rate) in [
            (Load::Cpu, "CPU speed:\r\n    events per second:  312.50\r\n", 312.5),
            (Load::Memory, "768.00 MiB transferred (701.25 MiB/sec)\r\n", 701.25),
            (Load::Network, iperf, 988.0),
        ] {
            assert_eq!(load.rate(output).ok(), Some(rate));
        }
        assert!(Load::Network.rate(&iperf.replace("988", "0.00")).is_err());
        assert!(Load::value_variants().iter().all(|load| load.rate("sh: not found").is_err()));
    }
}
