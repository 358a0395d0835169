//! Readings of the counters of a guest or of this node, and the rates between two of them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use metrics::Guest;
use protocol::usage::{DiskLoad, GuestLoad};

/// The length of the unit of `/proc/stat`.
const TICK_MS: u64 = 10;
const SECTOR_SIZE: u64 = 512;
/// Two readings that are closer than this may be the same answer of QEMU.
const ELAPSED_THRESHOLD: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Counters {
    cpus: usize,
    /// `None` if the hypervisor has not told it.
    cpu_ms: Option<u64>,
    memory: u64,
    /// Bytes read and written.
    disks: [u64; 2],
    /// Completed requests, and their total microseconds.
    requests: [u64; 2],
    /// How much earlier than the rest the disks were read.
    disks_age: Duration,
    /// Bytes received and sent.
    nics: [u64; 2],
    /// The numbers of disks and NICs. One that appears may bring counts from before the last reading.
    devices: [usize; 2],
}

fn totals(devices: impl IntoIterator<Item = [u64; 2]>) -> [u64; 2] {
    devices.into_iter().fold([0; 2], |total, device| [0, 1].map(|index| total[index].saturating_add(device[index])))
}

/// Returns the growth of counters per second, or `None` if one has gone back or they were read at the same time.
fn rates<const N: usize>(now: [u64; N], before: [u64; N], elapsed: Duration) -> Option<[f64; N]> {
    let is_comparable = elapsed >= ELAPSED_THRESHOLD && now.iter().zip(&before).all(|(now, before)| now >= before);
    is_comparable.then(|| std::array::from_fn(|index| (now[index] - before[index]) as f64 / elapsed.as_secs_f64()))
}

impl Counters {
    pub(super) fn of_guest(guest: &Guest) -> Self {
        Self {
            cpus: guest.vcpus as usize,
            cpu_ms: guest.cpu.map(|time| time.as_millis() as u64),
            memory: guest.resident_bytes.unwrap_or(guest.memory_bytes),
            disks: totals(guest.disks.iter().map(|(_, io)| io.bytes)),
            requests: totals(
                guest.disks.iter().flat_map(|(_, io)| &io.latencies).map(|latency| {
                    [latency.buckets.iter().map(|(_, count)| count).sum(), latency.sum.as_micros() as u64]
                }),
            ),
            disks_age: guest.disks_age,
            nics: totals(guest.nics.iter().map(|(_, both)| [both[0].bytes, both[1].bytes])),
            devices: [guest.disks.len(), guest.nics.len()],
        }
    }

    /// Counts only hardware, because partitions, volumes, bridges and taps would count the same bytes again.
    pub(super) fn of_node() -> Option<Self> {
        let is_hardware = |class: &str, name: &str| Path::new(&format!("/sys/class/{class}/{name}/device")).exists();
        let read = |name: &str| fs::read_to_string(Path::new("/proc").join(name)).unwrap_or_default();
        let (cpus, cpu_ms) = cpu(&read("stat"))?;
        let disks = disks(&read("diskstats"), |name| is_hardware("block", name));
        let interfaces = network::traffic::of_all().ok()?;
        // Xen's backends have a device too.
        let nics = interfaces.iter().filter(|(name, _)| !name.starts_with("vif") && is_hardware("net", name));
        let nics = Vec::from_iter(nics.map(|(_, traffic)| [traffic.received.bytes, traffic.transmitted.bytes]));
        let (memory, devices) = (used_memory(&read("meminfo"))?, [disks.len(), nics.len()]);
        let (disks, nics) = (totals(disks), totals(nics));
        Some(Self { cpus, cpu_ms: Some(cpu_ms), memory, disks, nics, devices, ..Self::default() })
    }

    /// Returns the [values of a sample](protocol::load::Mean::values), or `None` if the readings can't be compared.
    pub(super) fn since(&self, before: &Self, elapsed: Duration) -> Option<[f32; 6]> {
        if self.devices != before.devices || self.cpu_ms.is_some() != before.cpu_ms.is_some() || elapsed.is_zero() {
            return None;
        }
        let rate = |now: u64, then: u64| Some(now.checked_sub(then)? as f32 / elapsed.as_secs_f32());
        Some([
            rate(self.cpu_ms.unwrap_or(0), before.cpu_ms.unwrap_or(0))? / 10.0 / self.cpus.max(1) as f32,
            self.memory as f32,
            rate(self.disks[0], before.disks[0])?,
            rate(self.disks[1], before.disks[1])?,
            rate(self.nics[0], before.nics[0])?,
            rate(self.nics[1], before.nics[1])?,
        ])
    }

    /// Returns a guest's load. `earlier` has its readings with their ages, oldest first. Each figure comes from the
    /// oldest reading that can be compared.
    pub(super) fn load(&self, earlier: &[(Duration, &Self)]) -> GuestLoad {
        let cpus = |(age, before): &(Duration, &Self)| Some(rates([self.cpu_ms?], [before.cpu_ms?], *age)?[0] / 1000.0);
        let has_same =
            |before: &Self, kind: usize| self.devices[kind] > 0 && self.devices[kind] == before.devices[kind];
        let disks = |(age, before): &(Duration, &Self)| {
            let elapsed = (*age + before.disks_age).checked_sub(self.disks_age).filter(|_| has_same(before, 0))?;
            let [requests, micros] = rates(self.requests, before.requests, elapsed)?;
            let latency_ms = (requests > 0.0).then(|| micros / requests / 1000.0);
            Some(DiskLoad { bytes: rates(self.disks, before.disks, elapsed)?, requests, latency_ms })
        };
        let network =
            |(age, before): &(Duration, &Self)| rates(self.nics, before.nics, *age).filter(|_| has_same(before, 1));
        GuestLoad {
            cpus: earlier.iter().find_map(cpus),
            disks: earlier.iter().find_map(disks),
            network: earlier.iter().find_map(network),
        }
    }
}

/// Returns the number of CPUs and their busy milliseconds. The user time includes that of guests.
fn cpu(stat: &str) -> Option<(usize, u64)> {
    let mut lines = stat.lines().filter(|line| line.starts_with("cpu"));
    let ticks: Vec<u64> = lines.next()?.split_ascii_whitespace().filter_map(|word| word.parse().ok()).collect();
    let [user, nice, system, _idle, _iowait, irq, softirq] = *ticks.first_chunk()?;
    Some((lines.count(), (user + nice + system + irq + softirq) * TICK_MS))
}

fn used_memory(meminfo: &str) -> Option<u64> {
    let kib = |key: &str| meminfo.split_once(key)?.1.split_ascii_whitespace().next()?.parse::<u64>().ok();
    Some(kib("MemTotal:")?.saturating_sub(kib("MemAvailable:")?) << 10)
}

fn disks(diskstats: &str, is_counted: impl Fn(&str) -> bool) -> Vec<[u64; 2]> {
    let bytes = |sectors: &str| Some(sectors.parse::<u64>().ok()? * SECTOR_SIZE);
    let disk = |line: &str| {
        let columns = Vec::from_iter(line.split_ascii_whitespace());
        let [_, _, name, _, _, read, _, _, _, written] = *columns.first_chunk()?;
        is_counted(name).then_some([bytes(read)?, bytes(written)?])
    };
    diskstats.lines().filter_map(disk).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_rates_of_the_same_devices() {
        let before = Counters { cpus: 2, cpu_ms: Some(1000), ..Counters::default() };
        let after = Counters { cpu_ms: Some(6000), memory: 7, disks: [10, 20], nics: [30, 40], ..before };
        let elapsed = Duration::from_secs(10);
        assert_eq!(after.since(&before, elapsed), Some([25.0, 7.0, 1.0, 2.0, 3.0, 4.0]));
        assert_eq!(after.since(&Counters { cpu_ms: None, ..before }, elapsed), None);
        assert_eq!(before.since(&after, elapsed), None);
        assert_eq!(Counters { devices: [1, 0], ..after }.since(&before, elapsed), None);
    }

    #[test]
    fn a_load_has_only_the_figures_that_were_measured() {
        let seconds = Duration::from_secs;
        let first = Counters { cpu_ms: Some(0), devices: [1, 1], ..Counters::default() };
        let last =
            Counters { cpu_ms: Some(30_000), disks: [200, 400], requests: [40, 20_000], nics: [60, 80], ..first };
        let disks = DiskLoad { bytes: [10.0, 20.0], requests: 2.0, latency_ms: Some(0.5) };
        let load = GuestLoad { cpus: Some(1.5), disks: Some(disks), network: Some([3.0, 4.0]) };
        assert_eq!(last.load(&[(seconds(20), &first), (seconds(10), &last)]), load);
        assert_eq!(last.load(&[]), GuestLoad::default());
        assert_eq!(Counters::default().load(&[(seconds(10), &Counters::default())]), GuestLoad::default());
        assert_eq!(last.load(&[(seconds(10), &last)]).disks, Some(DiskLoad::default()));

        // QEMU has not answered since the earlier reading, or has answered ten seconds before this one.
        let late = Counters { disks_age: seconds(10), ..last };
        assert_eq!(late.load(&[(seconds(10), &last)]).disks, None);
        assert_eq!(late.load(&[(seconds(30), &first)]).disks, Some(disks));

        let plugged = Counters { devices: [2, 1], ..last };
        assert_eq!(plugged.load(&[(seconds(20), &first)]), GuestLoad { disks: None, ..load });
    }

    #[test]
    fn the_kernels_counters_are_read() {
        assert_eq!(cpu("cpu  1 2 3 400 500 6 7 0 1 0\ncpu0 1\ncpu1 1\nintr 5\n"), Some((2, 190)));
        assert_eq!(used_memory("MemTotal:  10 kB\nMemFree: 1 kB\nMemAvailable:  4 kB\n"), Some(6144));
        assert_eq!(
            disks(" 8 0 sda 9 9 2 9 9 9 4 9\n 8 1 sda1 9 9 1 9 9 9 1 9\n", |name| name == "sda"),
            [[1024, 2048]]
        );
        assert!(Counters::of_node().is_some_and(|node| node.cpus > 0 && node.memory > 0));
    }
}
