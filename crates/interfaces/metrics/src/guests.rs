//! The guests that run on this node.

use std::fmt::Result;
use std::time::Duration;

use protocol::usage::GuestFileSystem;

use crate::family::{Families, INSTANCE, Label};

/// What a guest uses. A figure that its hypervisor does not have is absent.
#[derive(Clone, Debug, Default)]
pub struct Guest {
    /// The instance's name.
    pub name: String,
    /// Whether its vCPUs run.
    pub is_running: bool,
    /// Its vCPUs.
    pub vcpus: u32,
    /// Its memory, less the balloon.
    pub memory_bytes: u64,
    /// CPU time in this run.
    pub cpu: Option<Duration>,
    /// The node's physical memory that it occupies.
    pub resident_bytes: Option<u64>,
    /// Its disks, each with its index.
    pub disks: Vec<(usize, DiskIo)>,
    /// The age of those figures. A QEMU that answers late leaves its previous ones.
    pub disks_age: Duration,
    /// What its agent has last reported.
    pub file_systems: Vec<GuestFileSystem>,
    /// What its NICs have received and transmitted, each with its index.
    pub nics: Vec<(usize, [Traffic; 2])>,
}

/// The I/O of one disk.
#[derive(Clone, Debug, Default)]
pub struct DiskIo {
    /// Bytes read and written.
    pub bytes: [u64; 2],
    /// Latency of reads, writes and flushes.
    pub latencies: [Histogram; 3],
}

/// A distribution of durations.
#[derive(Clone, Debug, Default)]
pub struct Histogram {
    /// Each bucket's upper bound in seconds, and its own count. The last bound is infinite.
    pub buckets: Vec<(f64, u64)>,
    /// The total of all durations.
    pub sum: Duration,
}

/// A NIC's traffic in one direction.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub bytes: u64,
    pub packets: u64,
    /// Packets that the node has dropped.
    pub dropped: u64,
}

const OPERATIONS: [&str; 3] = ["read", "write", "flush"];
const DIRECTIONS: [&str; 2] = ["receive", "transmit"];

pub fn encode(guests: &[Guest], out: &mut Families<'_>) -> Result {
    let all = || guests.iter().map(|it| ([(INSTANCE, it.name.as_str())], it));
    out.flag("guest_running", "Whether the guest's vCPUs run.", all().map(|(labels, it)| (labels, it.is_running)))?;
    out.gauge("guest_vcpus", "The guest's vCPUs.", all().map(|(labels, it)| (labels, it.vcpus)))?;
    let cpu = all().filter_map(|(labels, it)| Some((labels, it.cpu?.as_secs_f64())));
    out.counter("guest_cpu_seconds", "CPU time of the guest's process or domain.", cpu)?;
    let memory = all().map(|(labels, it)| (labels, it.memory_bytes));
    out.gauge("guest_memory_bytes", "The guest's memory, less its balloon.", memory)?;
    let resident = all().filter_map(|(labels, it)| Some((labels, it.resident_bytes?)));
    out.gauge("guest_resident_memory_bytes", "Physical memory of the guest's process or domain.", resident)?;

    let disks =
        all().flat_map(|(labels, it)| it.disks.iter().map(move |(index, io)| ((labels, [("disk", *index)]), io)));
    let bytes = disks.clone().flat_map(|(labels, io)| split(labels, "operation", &OPERATIONS, io.bytes));
    out.counter("guest_disk_bytes", "Bytes that the guest has read or written.", bytes)?;
    let latencies = disks.flat_map(|(labels, io)| split(labels, "operation", &OPERATIONS, &io.latencies));
    out.histogram("guest_disk_latency_seconds", "Duration of the guest's completed disk requests.", latencies)?;

    let file_systems = |value: fn(&GuestFileSystem) -> u64| {
        all().flat_map(move |(labels, guest)| {
            guest.file_systems.iter().map(move |it| {
                ((labels, [("mountpoint", it.mount_point.as_str()), ("fstype", it.kind.as_str())]), value(it))
            })
        })
    };
    let (sizes, used) = (file_systems(|it| it.total_bytes), file_systems(|it| it.used_bytes));
    out.gauge("guest_filesystem_size_bytes", "Size of a file system that the guest's agent reports.", sizes)?;
    out.gauge("guest_filesystem_used_bytes", "Used space of a file system that the guest's agent reports.", used)?;

    let nics =
        all().flat_map(|(labels, it)| it.nics.iter().map(move |(index, nic)| ((labels, [("nic", *index)]), nic)));
    let traffic = |value: fn(Traffic) -> u64| {
        nics.clone().flat_map(move |(labels, nic)| split(labels, "direction", &DIRECTIONS, nic.map(value)))
    };
    out.counter("guest_network_bytes", "Bytes that the guest has received or transmitted.", traffic(|it| it.bytes))?;
    out.counter(
        "guest_network_packets",
        "Packets that the guest has received or transmitted.",
        traffic(|it| it.packets),
    )?;
    out.counter("guest_network_dropped_packets", "Packets dropped at the guest's interface.", traffic(|it| it.dropped))
}

/// Returns a series for each value, with the label `key` set to the name at the same position.
fn split<L: Copy, V>(
    labels: L,
    key: &'static str,
    names: &'static [&'static str],
    values: impl IntoIterator<Item = V>,
) -> impl Iterator<Item = ((L, [Label; 1]), V)> {
    names.iter().map(move |name| (labels, [(key, *name)])).zip(values)
}
