//! Reports this node's resources and guests, and verifies its setup.
//!
//! It only reads the other parts, and owns nothing but a cache of slow queries.

pub mod equipment;
pub mod host_names;
mod resources;
mod verify;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use hypervisor::{LiveState, VmId};
use model::{PoolId, RunId, capabilities};
use protocol::Failure;
use protocol::agent::{Facts, Hardware, LiveInstance};
use protocol::health::{GuestState, PoolSpace, Probes};

use self::resources::{ResourceCache, Resources};
use crate::config::Config;
use crate::disks::Disks;
use crate::ft::Sessions;
use crate::hypervisors::{Hypervisors, run_number};
use crate::machines::Machines;
use crate::observer::Observer;

/// The CPUs available to this OS; under Xen, fewer than the machine has.
static CPUS: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

/// The source of this node's facts and of its findings for `verify`.
pub struct Inspector {
    config: Arc<Config>,
    hypervisors: Arc<Hypervisors>,
    disks: Arc<Disks>,
    machines: Arc<Machines>,
    ft: Arc<Sessions>,
    observer: Arc<Observer>,
    resources: ResourceCache,
}

impl Inspector {
    pub(crate) fn new(
        config: &Arc<Config>,
        hypervisors: &Arc<Hypervisors>,
        disks: &Arc<Disks>,
        machines: &Arc<Machines>,
        ft: &Arc<Sessions>,
        observer: &Arc<Observer>,
    ) -> Arc<Self> {
        Arc::new(Self {
            config: Arc::clone(config),
            hypervisors: Arc::clone(hypervisors),
            disks: Arc::clone(disks),
            machines: Arc::clone(machines),
            ft: Arc::clone(ft),
            observer: Arc::clone(observer),
            resources: Default::default(),
        })
    }

    pub(crate) async fn facts(&self, dir: &Path, volumes: &str, soon: bool) -> Result<Facts, Failure> {
        let (resources, ft) = tokio::join!(self.resources(dir, volumes, soon), self.ft.statistics());
        let Resources { info, files, mirrors, group } = resources?;
        let mut instances = Vec::new();
        for driver in self.hypervisors.all() {
            instances.extend(driver.list().await.into_iter().filter_map(|running| {
                let run = run_number(&running.run)?;
                if self.ft.is_standby(&running) {
                    return None;
                }
                let hardware = capabilities::hypervisor(driver.name())
                    .hotplug
                    .then(|| self.machines.hardware().get::<Hardware>(run))
                    .flatten();
                Some(LiveInstance {
                    run,
                    checkpoint_age_ms: ft.iter().find(|session| session.run == run).and_then(|session| session.age_ms),
                    guest: self.hypervisors.guest_info(run),
                    qemu_outdated: Some(running.vm_id.as_ref().is_some_and(VmId::is_outdated)),
                    instance: running.instance,
                    memory_mib: running.memory_mib,
                    balloon_mib: running.balloon_mib,
                    vcpus: running.vcpus + hardware.map_or(0, |it| it.added_vcpus),
                    state: running.unmanaged.map_or(running.state, |_| LiveState::Unmanaged).to_string(),
                })
            }));
        }
        // A size of zero means that the query has failed.
        let implicit =
            [(PoolId::DEFAULT, mirrors), (PoolId::FILES, files)].into_iter().filter(|(_, space)| space.total_mib > 0);
        let pools =
            implicit.map(|(id, space)| (id, Ok(PoolSpace { total_mib: space.total_mib, free_mib: space.free_mib })));
        Ok(Facts {
            memory_total_mib: info.memory_total_mib,
            memory_free_mib: info.memory_free_mib,
            memory_node_mib: info.memory_used_by_node_mib,
            disk_total_mib: files.total_mib,
            disk_free_mib: files.free_mib,
            mirror_free_mib: mirrors.free_mib,
            volumes_total_mib: group.map_or(0, |group| group.total_mib),
            volumes_free_mib: group.map_or(0, |group| group.free_mib),
            pools: pools.collect(),
            drives: Vec::new(),
            cpus: info.cpus,
            cpus_of_node: *CPUS,
            cpu_nodes: info.cpu_nodes,
            cpu_sockets: info.cpu_sockets,
            boot: self.config.boot.clone(),
            time: crate::member::now().0,
            version: protocol::VERSION.into(),
            accelerator: format!("{} ({})", info.accelerator.kind, info.accelerator.why),
            loads: instances
                .iter()
                .filter_map(|it| Some((it.instance.clone(), self.observer.load().mean_cpu(it)?)))
                .collect(),
            instances,
            inventory: None,
            ft,
        })
    }

    /// Returns what each VM is doing, without asking its hypervisor, which the guard may have stopped. Adds the details
    /// to `probes`.
    pub async fn guest_states(&self, probes: &mut Probes) -> BTreeMap<RunId, GuestState> {
        let mut states = BTreeMap::new();
        for driver in self.hypervisors.all() {
            states.extend(driver.list().await.into_iter().filter_map(|vm| {
                let run = run_number(&vm.run)?;
                if self.ft.is_standby(&vm) {
                    return None;
                }
                let is_held = vm.vm_id.is_some_and(|id| id.is_stopped_or_gone());
                let state = match vm.state {
                    LiveState::Unmanaged => GuestState::Unknown,
                    _ if vm.unmanaged.is_some() => GuestState::Unknown,
                    LiveState::Running | LiveState::Migrating if is_held => GuestState::Paused,
                    LiveState::Running | LiveState::Migrating => GuestState::Running,
                    LiveState::IoError => GuestState::IoError,
                    LiveState::Shutdown | LiveState::Crashed => GuestState::Down,
                    LiveState::Paused | LiveState::Asleep | LiveState::PostMigrate | LiveState::Incoming => {
                        GuestState::Paused
                    }
                };
                probes.asleep.extend((vm.state == LiveState::Asleep).then_some(run));
                probes.halted.extend(vm.halt.map(|halt| {
                    let what = match halt {
                        hypervisor::Halt::Panic => "has panicked",
                        hypervisor::Halt::RescueShell => "has failed to boot, and waits in the shell of its initramfs",
                    };
                    (run, what.to_owned())
                }));
                probes.unmanaged.extend(vm.unmanaged.map(|why| (run, why)));
                Some((run, state))
            }));
        }
        states
    }
}
