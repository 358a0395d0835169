//! What this node's guests use, for its metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use hypervisor::{DiskUsage, DiskUsages, LATENCY_BOUNDS_US, Latency, LiveState, Running, VmId};
use metrics::{DiskIo, Guest, Histogram};
use model::{Instance, State, capabilities};
use network::traffic::{self, Counters, Traffic};
use protocol::agent::Hardware;

use super::Observer;
use crate::hypervisors::run_number;
use crate::machines::spec::disk_id;

impl Observer {
    /// Returns the usage of the guests here that are their instance's current run in `state`. That leaves out standbys
    /// and the other side of a migration.
    pub async fn guest_usage(&self, state: Arc<State>) -> Vec<Guest> {
        let (mut here, mut disks) = (BTreeMap::new(), BTreeMap::new());
        for driver in self.hypervisors.all() {
            here.extend(driver.list().await.into_iter().filter_map(|it| Some((run_number(&it.run)?, it))));
            disks.extend(driver.disk_usage().await);
        }
        let (records, hypervisors) = (self.machines.hardware(), Arc::clone(&self.hypervisors));
        rpc::offload(move || {
            let interfaces = traffic::of_all().unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot read the traffic counters");
                BTreeMap::new()
            });
            let usage = |instance: &Instance| {
                let (run, running) = here.get_key_value(&instance.run?)?;
                let hardware: Option<Hardware> =
                    capabilities::hypervisor(&instance.hypervisor).hotplug.then(|| records.get(*run)).flatten();
                let hardware = hardware.as_ref();
                let io = disks.get(&running.run);
                let sampled_at = io.and_then(|io| io.values().map(|disk| disk.sampled_at).min());
                let disks = hardware.zip(io).map(|(hardware, io)| of_disks(instance, hardware, io));
                Some(Guest {
                    name: instance.name.clone(),
                    vcpus: running.vcpus + hardware.map_or(0, |it| it.added_vcpus),
                    disks: disks.unwrap_or_default(),
                    disks_age: sampled_at.map(|at| at.elapsed()).unwrap_or_default(),
                    file_systems: hypervisors.guest_file_systems(*run).unwrap_or_default(),
                    nics: of_nics(instance, hardware, &interfaces),
                    ..of_vm(running)
                })
            };
            state.instances.values().filter(|it| !state.is_canary(it.id)).filter_map(usage).collect()
        })
        .await
    }
}

fn of_vm(running: &Running) -> Guest {
    let usage = running.vm_id.as_ref().and_then(VmId::usage);
    let is_stopped = usage.is_some_and(|it| it.is_stopped);
    Guest {
        is_running: matches!(running.state, LiveState::Running | LiveState::Migrating) && !is_stopped,
        memory_bytes: running.memory_mib.saturating_sub(running.balloon_mib) << 20,
        cpu: usage.map(|it| it.cpu),
        resident_bytes: usage.map(|it| it.resident_bytes),
        ..Guest::default()
    }
}

fn of_disks(instance: &Instance, hardware: &Hardware, io: &DiskUsages) -> Vec<(usize, DiskIo)> {
    let histogram = |Latency { buckets, sum }| {
        let bounds = LATENCY_BOUNDS_US.into_iter().map(|us| us as f64 / 1e6).chain([f64::INFINITY]);
        Histogram { buckets: bounds.zip(buckets).collect(), sum }
    };
    let disks = hardware.disks.iter().filter_map(|plugged| {
        let index = instance.disks.iter().position(|disk| disk.id == plugged.id)?;
        let DiskUsage { read_bytes, written_bytes, latencies, .. } = *io.get(&disk_id(plugged.slot))?;
        Some((index, DiskIo { bytes: [read_bytes, written_bytes], latencies: latencies.map(histogram) }))
    });
    disks.collect()
}

fn of_nics(
    instance: &Instance,
    hardware: Option<&Hardware>,
    interfaces: &BTreeMap<String, Traffic>,
) -> Vec<(usize, [metrics::Traffic; 2])> {
    let nics = instance.nics.iter().enumerate().filter_map(|(index, nic)| {
        let slot = match hardware {
            Some(hardware) => hardware.nics.iter().find(|it| it.uuid.parse() == Ok(nic.uuid))?.slot,
            None => u8::try_from(index).ok()?,
        };
        let host = interfaces.get(&network::tap::name(&instance.id.to_string(), slot))?;
        let of_guest = [host.transmitted, host.received];
        Some((index, of_guest.map(|Counters { bytes, packets, dropped }| metrics::Traffic { bytes, packets, dropped })))
    });
    nics.collect()
}
