//! The agent: executes the master's RPCs on this node's hypervisors, disks and network.

mod arming;
mod backup_disks;
mod backups;
mod boot_signs;
mod bridges;
mod canary;
pub(crate) mod capture;
mod cdroms;
pub(crate) mod copy;
mod disk_checks;
pub(crate) mod disks;
mod exemption;
mod exits;
mod exports;
mod facts;
pub(crate) mod fencing;
mod firmware;
mod guest_agent;
pub(crate) mod guests;
mod health_checks;
mod hotplug;
mod inventory;
mod limits;
mod machine;
mod migration;
pub(crate) mod nics;
mod observer;
mod orphans;
mod os;
mod paths;
mod plain;
mod programs;
mod remote;
mod replicas;
mod resources;
mod shutdown;
mod stalls;
mod taps;
pub(crate) mod upkeep;
mod usage;
mod volumes;
mod zeroing;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ::disks::DiskClient;
use guard::GuardLink;
use hypervisor::{ConsoleStream, Fake, FakeConfig, Hypervisor, LiveState, Qemu, QemuConfig, Xen, XenConfig};
use model::RunId;
use parking_lot::Mutex;
use protocol::agent::{Call, DiskRef, Facts, Reply, StorageUnit};
use protocol::{ErrorCode, Failure};
use storage::DiskSpec;

use self::disks::Attached;
use crate::config::Config;
use crate::master_ip::MasterIpManager;
use crate::migration::Sends;
use crate::to_failure;
use arming::Arming;
use guests::{RunLocks, StoppedRuns};
pub use programs::check_program;
pub use shutdown::{Progress, kill_protected, without_daemon};

/// The executor of RPCs on this node.
pub struct Agent {
    pub(crate) config: Arc<Config>,
    /// Adds and removes the master IP.
    pub address: MasterIpManager,
    /// Private networks, DHCP and services.
    pub networks: crate::networks::Networks,
    /// The connection to this node's guard, which holds the lease.
    pub guard: Arc<GuardLink>,
    /// Whether this node is armed for automatic failover.
    pub arming: Arc<Arming>,
    /// This node's exemption from the lease.
    pub exemption: exemption::OwnExemption,
    /// The recent load of the guests that ran here, by instance name. The daemon samples it.
    pub load: Mutex<BTreeMap<String, std::collections::VecDeque<protocol::load::LoadSample>>>,
    hypervisors: BTreeMap<&'static str, Arc<dyn Hypervisor>>,
    /// The `kvm` driver, which is also in `hypervisors`.
    qemu: Arc<Qemu>,
    /// The replica manager in the disk process, while this node is in a cluster.
    replica_manager: Mutex<Option<Arc<DiskClient>>>,
    /// Guests whose memory is being sent to other nodes.
    pub(crate) sends: Sends,
    /// Guests whose checkpoints are being sent to other nodes.
    pub(crate) protections: crate::remus::Protections,
    /// Checkpoints of other nodes' guests.
    pub(crate) backups: backups::Backups,
    /// The files of the image library.
    pub(crate) library: crate::library::Files,
    /// The work on images for jobs.
    pub(crate) image_tasks: crate::library::Tasks,
    /// The captures of disks without snapshots.
    captures: capture::Captures,
    /// The backups that are mounted, or attached to a guest.
    pub(crate) served_backups: crate::repositories::Served,
    /// The work on backup repositories for jobs.
    pub(crate) backup_tasks: crate::repositories::Tasks,
    /// Mirrored disks that are exposed as files.
    attached: tokio::sync::Mutex<Attached>,
    /// Runs that must not be started any more.
    stopped_runs: StoppedRuns,
    /// Standby runs that have not been resumed here.
    standbys: Mutex<BTreeMap<RunId, String>>,
    /// Serializes the creation of each run's VM.
    start_locks: RunLocks,
    /// Serializes the disk copies of each run.
    copy_locks: RunLocks,
    observer: observer::Observer,
    /// The latest results of this node's probes, for the cluster's health.
    pub probes: parking_lot::Mutex<protocol::health::Probes>,
    resources: resources::ResourceCache,
}

impl Agent {
    /// Returns this node's hypervisor drivers, which have not adopted their guests yet.
    pub(crate) async fn drivers(config: &Config) -> Result<Vec<Arc<dyn Hypervisor>>, Failure> {
        Ok(Self::qemu_and_drivers(config).await?.1)
    }

    async fn qemu_and_drivers(config: &Config) -> Result<(Arc<Qemu>, Vec<Arc<dyn Hypervisor>>), Failure> {
        let (uid, gid) = config.qemu_user;
        let qemu = Qemu::new(QemuConfig {
            binary: config.qemu.clone(),
            uid,
            gid,
            run_dir: config.run_dir.join("kvm"),
            log_dir: config.log_dir.join("instances"),
        });
        let facts = qemu.node_info().await.map_err(to_failure)?;
        tracing::info!(accelerator = %facts.accelerator.kind, why = facts.accelerator.why, "selected the accelerator");
        let fake = Fake::new(FakeConfig {
            run_dir: config.run_dir.join("fake"),
            memory_mib: facts.memory_total_mib,
            memory_used_by_node_mib: facts.memory_used_by_node_mib,
            cpus: facts.cpus,
        });
        let qemu = Arc::new(qemu);
        let mut drivers: Vec<Arc<dyn Hypervisor>> = vec![qemu.clone(), Arc::new(fake)];
        if Xen::is_dom0() {
            let of = |name: &str| XenConfig {
                xl: "xl".into(),
                run_dir: config.run_dir.join(name),
                log_dir: config.log_dir.join("instances"),
            };
            drivers
                .extend([Arc::new(Xen::pvm(of("xen-pvm"))) as Arc<dyn Hypervisor>, Arc::new(Xen::hvm(of("xen-hvm")))]);
        }
        Ok((qemu, drivers))
    }

    /// Starts the agent, and adopts the guests of an earlier daemon.
    pub async fn start(config: Arc<Config>) -> Result<Arc<Self>, Failure> {
        // Connect first: adopting guests can be slow, and the guard is waiting for a heartbeat.
        let guard = GuardLink::start(&config.run_dir, ha_rules::Times::default());
        let arming = Arc::new(Arming::new(&config.state_dir));
        let (qemu, drivers) = Self::qemu_and_drivers(&config).await?;
        let hypervisors: BTreeMap<_, _> = drivers.into_iter().map(|driver| (driver.name(), driver)).collect();
        let mut standbys = BTreeMap::new();
        for (name, driver) in &hypervisors {
            let adopted = driver.adopt().await.map_err(to_failure)?;
            for running in &adopted.running {
                tracing::info!(hypervisor = name, instance = running.instance, run = running.run, "adopted a guest");
                if running.state == LiveState::Paused {
                    // It may be a standby VM.
                    standbys.extend(run_number(&running.run).map(|run| (run, running.instance.clone())));
                }
            }
            for gone in &adopted.gone {
                let (instance, run) = (&gone.instance, &gone.run);
                tracing::info!(hypervisor = name, %instance, %run, "the guest exited while no daemon was running");
            }
        }
        Ok(Arc::new(Self {
            exemption: exemption::OwnExemption::new(&config.state_dir),
            captures: capture::Captures::open(&config.run_dir),
            networks: crate::networks::Networks::new(&config.run_dir),
            library: crate::library::Files::open(&config.state_dir),
            image_tasks: Default::default(),
            served_backups: Default::default(),
            backup_tasks: Default::default(),
            config,
            address: MasterIpManager::default(),
            guard,
            arming,
            hypervisors,
            qemu,
            replica_manager: Mutex::default(),
            sends: Sends::default(),
            protections: Default::default(),
            backups: Default::default(),
            attached: Default::default(),
            stopped_runs: StoppedRuns::default(),
            standbys: Mutex::new(standbys),
            start_locks: RunLocks::default(),
            copy_locks: RunLocks::default(),
            load: Mutex::default(),
            observer: observer::Observer::default(),
            probes: Default::default(),
            resources: resources::ResourceCache::default(),
        }))
    }

    /// Executes an RPC from the master. RPCs that involve the Raft log are handled by the member instead.
    pub async fn execute(&self, call: Call) -> Result<Reply, Failure> {
        protocol::respond! {
            match call {
                Ping => Ok(()),
                Facts { file_storage_dir, volumes, soon, survey } => {
                    let inventory = async { Some(self.inventory(survey.as_ref()?, soon).await) };
                    let (facts, inventory) =
                        tokio::join!(self.facts(Path::new(&file_storage_dir), &volumes, soon), inventory);
                    Ok(Box::new(Facts { inventory, ..facts? }))
                },
                ResolvePaths { paths } => paths::resolve(paths).await,
                QueryNetworkDefaults { address } => Ok(crate::cloud_init::defaults::read(address).await),
                ListOs => self.systems().await,
                CheckInstance { spec, install, force_variant } => {
                    self.check_instance(&spec, install, force_variant).await
                },
                MeasureVolume { volumes, name } => {
                    storage::lvm::adoptable(Path::new(&volumes), &name).await.map_err(to_failure)
                },
                CreateDisk(disk) => self.create_disk(&disk).await,
                RemoveDisk(disk) => self.remove_disk(&disk).await,
                StoredReplicas { volumes } => self.stored_replicas(&volumes).await,
                RemoveOrphan(orphan) => self.remove_orphan(&orphan).await,
                RunOsScript { script, spec, run } => self.run_script(script, &spec, run).await,
                RenameDisk { disk, to } => {
                    let (spec, template) = self.disk(&disk)?;
                    template.rename(&spec, &to).await.map_err(to_failure)
                },
                FinishExport { name, config, keep } => {
                    exports::run(move |root| exports::finish(root, &name, &config, &keep)).await
                },
                ReadExport { name } => exports::run(move |root| exports::read(root, &name)).await,
                RemoveExport { name } => exports::run(move |root| exports::remove(root, &name)).await,
                Exports => exports::run(exports::names).await,
                RunHooks { names, phase, variables } => {
                    programs::hooks(&self.config, &names, phase, &variables).await
                },
                RunRestricted { command } => programs::restricted(&self.config, &command).await,
                OutOfBand { program, command, node, timeout } => {
                    programs::out_of_band(program.as_ref(), [&command, &node], timeout).await
                },
                PhysicalVolumes { group } => {
                    let found = storage::lvm::physical_volumes(&group).await.map_err(to_failure)?;
                    let unit = |storage::lvm::PhysicalVolume { name, space, allocatable }| StorageUnit {
                        name,
                        size_mib: space.total_mib,
                        free_mib: space.free_mib,
                        allocatable,
                    };
                    Ok(found.into_iter().map(unit).collect())
                },
                SetAllocatable { device, allocatable } => {
                    storage::lvm::set_allocatable(&device, allocatable).await.map_err(to_failure)
                },
                RepairGroup { group } => storage::lvm::repair(&group).await.map_err(to_failure),
                RunCommand { command } => remote::command(&command).await,
                ReadFile { path, offset } => remote::read(path.into(), offset).await,
                WriteFile { path, copy, offset, part } => remote::write(path.into(), copy, offset, part).await,
                Start { spec, run, paused } => self.start_guest(&spec, run, paused).await,
                StandBy { spec, run } => self.stand_by(&spec, run).await,
                Stop { hypervisor, instance, id, run, timeout, disks, release } => {
                    self.stopped_runs.record(id, run);
                    let how = self.stop_guest(&hypervisor, &instance, run, timeout).await?;
                    // TAP devices belong to the instance, and a later run may already be using them.
                    let later =
                        self.hypervisor(&hypervisor)?.list().await.iter().any(|other| other.instance == instance);
                    if !later {
                        self.remove_taps(&id.to_string()).await?;
                    }
                    self.records().forget(run);
                    self.hardware().forget(run);
                    self.end_run(&disks, run, release).await?;
                    Ok(how)
                },
                Reset { hypervisor, run, .. } => {
                    self.hypervisor(&hypervisor)?.reset(&run_name(run)).await.map_err(to_failure)
                },
                Freeze { run, seconds } => self.freeze(run, seconds).await,
                Thaw { run } => self.thaw(run).await,
                OpenCapture { capture, disks } => self.open_capture(capture, &disks).await,
                CopyCapture { capture, from, to, run, offset_mib } => {
                    self.copy_capture(capture, &from, &to, run, offset_mib).await
                },
                EndCapture { id } => self.end_capture(id, None).await,
                SnapshotUsage => self.snapshot_usage().await,
                SnapshotSpace => self.snapshot_space_mib().await,
                MapSnapshot { snapshot, disk, range, changed } => self.map_snapshot(snapshot, disk, range, changed).await,
                DigestSnapshot { snapshot, disk, ranges } => self.digest_snapshot(snapshot, disk, ranges).await,
                QueryRollback { disks } => self.rollback_left_mib(&disks).await,
                Hotplug { spec, run, devices } => self.hotplug(&spec, run, &devices).await,
                Balloon { hypervisor, run, memory_mib } => {
                    self.hypervisor(&hypervisor)?.balloon(&run_name(run), memory_mib).await.map_err(to_failure)
                },
                DiscardDiverged { disks } => {
                    let replica_manager = self.replica_manager()?;
                    let all = disks.into_iter().map(|disk| replica_manager.discard_diverged_in_kernel(disk));
                    futures::future::try_join_all(all).await.map(drop).map_err(to_failure)
                },
                AddressDown { address, netmask, netdev } => self.address.down(address, netmask, &netdev).await,
                Delay { millis } => {
                    tokio::time::sleep(Duration::from_millis(millis)).await;
                    Ok(())
                },
                GrowDisk { disk, size_mib } => self.grow_disk(&disk, size_mib).await,
                ZeroVolume { disk, size_mib } => self.zero_volume(&disk, size_mib).await,
                NotifyResize { hypervisor, run, disk } => self.notify_disk_size(&hypervisor, run, &disk).await,
                AttachDisks { disks, run } => self.attach(&disks, run).await,
                DetachDisks { disks, run, force } => self.detach(&disks, run, force).await,
                CopyDisk { from, to, run } => self.copy_disk(&from, &to, run).await,
                Replicas { disks } => self.replicas(&disks).await,
                VerifyDisk { disk, repair } => self.replica_manager()?.verify(disk, repair).await.map_err(to_failure),
                RepairDisk { disk, from } => self.replica_manager()?.repair_from(disk, from).await.map_err(to_failure),
                DigestDisk(disk) => self.digest_disk(&disk).await,
                Quiesce { migration, disks } => self.quiesce(migration, &disks).await,
                QueryRun { hypervisor, run } => self.query_run(&hypervisor, run).await,
                Receive { spec, run, migration, machine } => self.receive(&spec, run, migration, machine).await,
                QueryTransfer { hypervisor, run, migration, wait_ms } => {
                    self.query_sending(&hypervisor, run, migration, wait_ms).await
                },
                RedirectFrames { id, run } => self.redirect_traffic(id, run).await,
                ResumeOnTarget { hypervisor, run, disks, paused, .. } => self.resume_on_target(&hypervisor, run, &disks, paused).await,
                ResumeOnSource { hypervisor, run, migration, disks, .. } => {
                    self.resume_on_source(&hypervisor, run, migration, &disks).await
                },
                UnmountBackups { prefix } => self.unmount_backups(&prefix).await,
                DetachBackup { run } => self.detach_backup(run).await,
                QueryBoot { hypervisor, run } => self.boot_signs(&hypervisor, run).await,
                InstallCanary(canary) => self.install_canary(&canary).await,
                AwaitPromotion(canary) => self.await_promotion(&canary).await,
                ReadCanary(canary) => self.read_canary(&canary).await,
                Fence { fence, action } => fencing::run(&fence, action).await,
                Arm => self.arm().await,
                Disarm => self.disarm().await,
            }
            else
            // These need the member's connections and state.
            Call::Send { .. }
            | Call::Verify(_)
            | Call::CaughtUp { .. }
            | Call::Probe { .. }
            | Call::CheckNetwork { .. }
            | Call::CutSnapshot { .. }
            | Call::BeginCapture { .. }
            | Call::InspectImage { .. }
            | Call::RunImageTask { .. }
            | Call::Images
            | Call::OpenRepository { .. }
            | Call::ListBackups { .. }
            | Call::ReadBackupManifest { .. }
            | Call::ForgetBackups { .. }
            | Call::RunBackupTask { .. }
            | Call::MountBackup { .. }
            | Call::AttachBackup { .. }
            | Call::RequestCertificate
            | Call::InstallCertificate { .. }
            | Call::Trust { .. }
            | Call::InstallApiCertificate { .. }
            | Call::Leave => Err(Failure::failed("this RPC is not handled by the agent"))
        }
    }

    /// Opens a guest's console.
    pub async fn console(&self, hypervisor: &str, instance: &str, run: RunId) -> Result<ConsoleStream, Failure> {
        self.hypervisor(hypervisor)?.console(&run_name(run)).await.map_err(|error| match error {
            hypervisor::Error::NoSuchRun { .. } => Failure::refused(
                ErrorCode::WrongState,
                format!("Instance {instance} is not running, can't get console"),
            ),
            error => to_failure(error),
        })
    }

    /// Connects to a guest's screen.
    pub async fn screen(
        &self,
        hypervisor: &str,
        instance: &str,
        run: RunId,
    ) -> Result<tokio::net::UnixStream, Failure> {
        let refused = |why: &str| Failure::refused(ErrorCode::WrongState, format!("Instance {instance} {why}"));
        if hypervisor != "kvm" {
            return Err(refused("has no graphical console: that needs the hypervisor kvm"));
        }
        let screen = self.qemu.screen(&run_name(run)).await.map_err(to_failure)?;
        screen.ok_or_else(|| refused("was started without a screen; restart it with graphical_console=true"))
    }

    /// The runs that this node's hypervisors have.
    pub async fn runs(&self) -> Vec<RunId> {
        let mut runs = Vec::new();
        for driver in self.hypervisors.values() {
            runs.extend(driver.list().await.iter().filter_map(|running| run_number(&running.run)));
        }
        runs
    }

    /// Sets or clears the replica manager when the node enters or leaves a cluster. Detaches disks exposed as files.
    pub async fn set_replica_manager(&self, replica_manager: Option<Arc<DiskClient>>) {
        self.attached.lock().await.clear();
        *self.replica_manager.lock() = replica_manager;
    }

    fn replica_manager(&self) -> Result<Arc<DiskClient>, Failure> {
        let replica_manager = self.replica_manager.lock().clone();
        replica_manager.ok_or_else(|| Failure::failed("this node has no mirrored disks: it is not in a cluster"))
    }

    /// The driver with that name.
    pub fn hypervisor(&self, name: &str) -> Result<&Arc<dyn Hypervisor>, Failure> {
        self.hypervisors.get(name).ok_or_else(|| {
            Failure::failed(if model::params::hypervisor(name).is_some() {
                format!("node '{}' does not run Xen, which hypervisor '{name}' needs", self.config.host_name)
            } else {
                format!("hypervisor '{name}' is not known to this node's version")
            })
        })
    }

    fn disk(&self, disk: &DiskRef) -> Result<(DiskSpec, &'static dyn storage::Template), Failure> {
        let spec = DiskSpec {
            instance: disk.instance.clone(),
            index: disk.index,
            id: disk.disk.id,
            size_mib: disk.disk.size_mib,
            dir: disk.file_storage_dir.clone().into(),
            stripes: disk.stripes,
            adopt: disk.adopt.clone(),
        };
        let template = storage::template(disk.template).ok_or_else(|| {
            Failure::failed(format!("{spec} can't be created: template '{}' is not available", disk.template))
        })?;
        Ok((spec, template))
    }
}

/// Returns the name under which hypervisors know a run.
pub(crate) fn run_name(run: RunId) -> String {
    format!("run-{run}")
}

fn run_number(name: &str) -> Option<RunId> {
    name.strip_prefix("run-")?.parse().ok().map(RunId)
}
