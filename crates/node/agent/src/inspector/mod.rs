//! Reports this node's resources and guests, and verifies its setup.
//!
//! It only reads the other parts, and owns nothing but a cache of slow queries.

mod resources;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use drbd::ModuleError;
use hypervisor::{LiveState, VmId};
use model::capabilities::StorageKind;
use model::{PoolId, RunId, capabilities};
use network::{Netlink, bridge};
use protocol::Failure;
use protocol::agent::{Defect, DiskRef, Facts, Hardware, LiveInstance, Problem, VerifyRequest};
use protocol::health::{GuestState, PoolSpace, Probes};

use self::resources::{ResourceCache, Resources};
use crate::config::Config;
use crate::disks::{Disks, spec_of};
use crate::ft::Sessions;
use crate::host::programs;
use crate::hypervisors::{Hypervisors, run_number};
use crate::machines::Machines;
use crate::observer::Observer;
use crate::{SharedProbes, mounts};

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
                probes.unmanaged.extend(vm.unmanaged.map(|why| (run, why)));
                Some((run, state))
            }));
        }
        states
    }

    /// Returns the reports of Raft log entries that this node once had and the cluster lacks (protocol, section 11).
    fn diverged_reports(&self) -> Vec<std::path::PathBuf> {
        let entries = std::fs::read_dir(&self.config.state_dir).into_iter().flatten().flatten();
        let beyond = |name: &str| name.starts_with("log.") && name.ends_with(".beyond");
        let found = entries.filter(|entry| entry.file_name().to_str().is_some_and(beyond));
        found.map(|entry| entry.path()).collect()
    }

    pub(crate) async fn verify(&self, request: &VerifyRequest, probes: &SharedProbes) -> Result<Vec<Problem>, Failure> {
        let mut problems = Vec::new();
        let mut node = |code: &str, text: String, warning: bool| {
            problems.push(Problem {
                code: code.into(),
                kind: "node".into(),
                name: String::new(),
                text,
                warning,
                defect: None,
            });
        };
        for guest in self
            .hypervisors
            .vms(|can| can.host_process)
            .await
            .iter()
            .filter(|guest| guest.vm_id.as_ref().is_some_and(VmId::is_outdated))
        {
            let text =
                format!("instance {} runs a QEMU that has since been replaced; migrate or restart it", guest.instance);
            node("ENODEVERSION", text, true);
        }
        for name in &request.hypervisors {
            match self.hypervisors.get(name) {
                Ok(driver) => {
                    for text in driver.verify().await {
                        node("ENODEHV", format!("hypervisor {name} verify failure: '{text}'"), false);
                    }
                }
                Err(failure) => node("ENODEHV", failure.text, false),
            }
        }
        if let Some(ours) = &request.drbd_minors {
            match drbd::minors_in_use() {
                Ok(found) => found.iter().filter(|minor| !ours.contains(minor)).for_each(|minor| {
                    node("ENODEDRBD", format!("unallocated drbd minor {minor} is in use"), false);
                }),
                Err(error @ ModuleError::Missing) => node("ENODEDRBD", error.to_string(), false),
                Err(error @ ModuleError::Version(_)) => node("ENODEDRBDVERSION", error.to_string(), false),
            }
        }
        for program in &request.oob_programs {
            if let Err(failure) = programs::check_program(program.as_ref()) {
                node("ENODEOOBPATH", format!("oob_program {}", failure.text), false);
            }
        }
        if let Some(dir) = request.shared_file_storage_dir.as_deref()
            && let Err(why) = check_writable(dir.as_ref(), false).await
        {
            node("ENODESHAREDFILESTORAGEPATHUNUSABLE", why, false);
        }
        let net = Netlink::open().map_err(|error| Failure::failed(crate::chain(&error)))?;
        let mut missing = Vec::new();
        for name in &request.bridges {
            if !bridge::exists(&net, name).await.unwrap_or(false) {
                missing.push(name.as_str());
            } else if let Ok(Some(delay)) = bridge::stp_delay(&net, name).await {
                let text = format!(
                    "bridge {name} runs STP: a guest has no network for {} s after a start or a takeover, and a migration \
                     waits as long. If the bridge has a single uplink, switch STP off",
                    delay.as_secs()
                );
                node("ENODENET", text, true);
            }
        }
        if !missing.is_empty() {
            node("ENODENET", format!("missing bridges: {}", missing.join(", ")), false);
        }
        for (name, address) in &request.peers {
            let connect = tokio::net::TcpStream::connect((*address, self.config.node_port));
            let why = match tokio::time::timeout(std::time::Duration::from_secs(2), connect).await {
                Ok(Ok(_)) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no answer within 2 s".into(),
            };
            node("ENODENET", format!("tcp communication with node '{name}': {why}"), false);
        }
        for path in self.diverged_reports() {
            let text = format!(
                "'{}' lists changes from this node's Raft log that the cluster discarded in 'master-failover \
                 --no-voting'; review it, then remove it and the saved log beside it",
                path.display()
            );
            node("ENODEFILECHECK", text, true);
        }
        let (mirrored, disks): (Vec<&DiskRef>, Vec<&DiskRef>) =
            request.disks.iter().partition(|disk| disk.template.is_mirrored());
        let mut orphans = Vec::new();
        if !request.volumes.is_empty() {
            let group = Path::new(&request.volumes);
            let plain = disks.iter().filter(|disk| disk.template.is_stored_in(StorageKind::Volumes));
            let known = plain.map(|disk| spec_of(disk)).collect::<Vec<_>>();
            match storage::Lvm.orphans(group, &known).await {
                Ok(found) => orphans.extend(found),
                Err(error) => node("ENODELVM", crate::chain(&error), false),
            }
        }
        if !request.file_storage_dir.is_empty() {
            let files = disks.iter().filter(|disk| !disk.template.is_stored_in(StorageKind::Volumes));
            let known = files.map(|disk| spec_of(disk)).collect::<Vec<_>>();
            let dir = Path::new(&request.file_storage_dir);
            // A missing directory is created with the first disk.
            let listing = async {
                check_writable(dir, true).await?;
                storage::File.orphans(dir, &known).await.map_err(|error| crate::chain(&error))
            };
            match listing.await {
                Ok(found) => orphans.extend(found),
                Err(why) => node("ENODEFILESTORAGEPATHUNUSABLE", why, false),
            }
        }
        for orphan in orphans {
            node("ENODEORPHANLV", format!("volume {} is unknown", orphan.display()), true);
        }
        for spec in &request.instances {
            if let Err(failure) = self.machines.check_machine(spec).await {
                problems.push(Problem {
                    code: "ENODEHV".into(),
                    kind: "node".into(),
                    name: String::new(),
                    text: format!("instance {} could not be started: {}", spec.name, failure.text),
                    warning: false,
                    defect: Some(Defect::Unstartable(spec.name.clone())),
                });
            }
        }
        let mut lacking = Vec::new();
        // A job may be replacing a replica, so only one that the periodic check misses is looked at.
        let missed = probes.lock().missing_disks.clone().unwrap_or_default();
        let replicas = request.instances.iter().flat_map(|spec| &spec.disks);
        let deleted =
            Vec::from_iter(replicas.filter(|disk| disk.disk.mirror.is_some() && missed.contains_key(&disk.disk.id)));
        for disk in [disks, deleted].concat() {
            match self.disks.health(disk).await {
                Ok(storage::Health::Good) => {}
                Ok(health) => {
                    let is_missing = matches!(health, storage::Health::Missing { .. });
                    lacking.push((disk, health.to_string(), is_missing.then_some(Defect::DiskMissing)));
                }
                Err(why) => lacking.push((disk, why, None)),
            }
        }
        if !mirrored.is_empty() {
            let replicas = self.disks.replicas(&[]).await?;
            for disk in mirrored {
                match replicas.iter().find(|replica| replica.disk == disk.disk.id) {
                    None => lacking.push((disk, "its replica is missing".into(), Some(Defect::DiskMissing))),
                    // It is open, so it is not missing; `verify` has another code for it.
                    Some(replica) if replica.state == "Failed" => {}
                    Some(replica) => {
                        let Some(why) = replica.failed.clone() else { continue };
                        let is_lost = self.disks.is_replica_lost(disk).await;
                        lacking.push((disk, why, is_lost.then_some(Defect::DiskMissing)));
                    }
                }
            }
        }
        for (disk, text, defect) in lacking {
            let (name, text) = (disk.instance.clone(), format!("disk/{}: {text}", disk.index));
            let code = "EINSTANCEMISSINGDISK".into();
            problems.push(Problem { code, kind: "instance".into(), name, text, warning: false, defect });
        }
        Ok(problems)
    }
}

async fn check_writable(dir: &Path, may_be_missing: bool) -> Result<(), String> {
    let why = match mounts::probe(dir, |dir| nix::unistd::access(&dir.join("."), nix::unistd::AccessFlags::W_OK)).await
    {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(nix::errno::Errno::ENOENT)) if may_be_missing => return Ok(()),
        Ok(Err(error)) => error.desc().to_owned(),
        Err(why) => why,
    };
    Err(format!("{}: {why}", dir.display()))
}
