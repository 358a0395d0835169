//! This node's hypervisor drivers, and what they know about its VMs.
//!
//! It owns the drivers, and knows nothing of the cluster. Whether a VM may exist or run is for `guests` and `lease`.

pub(crate) mod boot_signs;
mod exits;
mod guest_agent;

use std::collections::BTreeMap;
use std::sync::Arc;

use hypervisor::{
    ConsoleStream, Fake, FakeConfig, Hypervisor, LiveState, Qemu, QemuConfig, Running, VmId, Xen, XenConfig,
};
use model::capabilities::HypervisorCapabilities;
use model::{RunId, capabilities};
use protocol::{ErrorCode, Failure};

pub(crate) use self::guest_agent::has_channel;
use crate::config::Config;
use crate::to_failure;

/// The hypervisors of this node.
pub struct Hypervisors {
    /// For messages.
    host_name: String,
    /// Whether the probe has found KVM usable.
    pub(crate) has_kvm: bool,
    drivers: BTreeMap<&'static str, Arc<dyn Hypervisor>>,
}

impl Hypervisors {
    /// Creates the drivers that this machine supports. They have not adopted their guests yet.
    pub(crate) async fn detect(config: &Config) -> Result<Arc<Self>, Failure> {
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
        let mut drivers: Vec<Arc<dyn Hypervisor>> = vec![Arc::new(qemu), Arc::new(fake)];
        if Xen::is_dom0() {
            let of = |name: &str| XenConfig {
                xl: "xl".into(),
                run_dir: config.run_dir.join(name),
                log_dir: config.log_dir.join("instances"),
            };
            drivers
                .extend([Arc::new(Xen::pvm(of("xen-pvm"))) as Arc<dyn Hypervisor>, Arc::new(Xen::hvm(of("xen-hvm")))]);
        }
        let drivers = drivers.into_iter().map(|driver| (driver.name(), driver)).collect();
        let has_kvm = facts.accelerator.kind == hypervisor::AcceleratorKind::Kvm;
        Ok(Arc::new(Self { host_name: config.host_name.clone(), has_kvm, drivers }))
    }

    /// Adopts the guests of an earlier daemon. Returns the runs that are paused, each with its instance's name.
    pub(crate) async fn adopt(&self) -> Result<BTreeMap<RunId, String>, Failure> {
        let mut paused = BTreeMap::new();
        for (name, driver) in &self.drivers {
            let adopted = driver.adopt().await.map_err(to_failure)?;
            for running in &adopted.running {
                tracing::info!(hypervisor = name, instance = running.instance, run = running.run, "adopted a guest");
                if running.state == LiveState::Paused {
                    paused.extend(run_number(&running.run).map(|run| (run, running.instance.clone())));
                }
            }
            for gone in &adopted.gone {
                let (instance, run) = (&gone.instance, &gone.run);
                tracing::info!(hypervisor = name, %instance, %run, "the guest exited while no daemon was running");
            }
        }
        Ok(paused)
    }

    /// The driver with that name.
    pub fn get(&self, name: &str) -> Result<&Arc<dyn Hypervisor>, Failure> {
        self.drivers.get(name).ok_or_else(|| {
            Failure::failed(if model::params::hypervisor(name).is_some() {
                format!("node '{}' does not run Xen, which hypervisor '{name}' needs", self.host_name)
            } else {
                format!("hypervisor '{name}' is not known to this node's version")
            })
        })
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<dyn Hypervisor>> {
        self.drivers.values()
    }

    /// Returns the drivers that have a capability.
    pub(crate) fn capable(&self, has: fn(HypervisorCapabilities) -> bool) -> Vec<&Arc<dyn Hypervisor>> {
        self.all().filter(|driver| has(capabilities::hypervisor(driver.name()))).collect()
    }

    /// Returns the VMs of the drivers that have a capability.
    pub(crate) async fn vms(&self, has: fn(HypervisorCapabilities) -> bool) -> Vec<Running> {
        let mut vms = Vec::new();
        for driver in self.capable(has) {
            vms.extend(driver.list().await);
        }
        vms
    }

    /// Returns the driver that has a run, for the RPCs that name no hypervisor.
    pub(crate) async fn driver_of(&self, run: RunId) -> Result<&Arc<dyn Hypervisor>, Failure> {
        let run = run_name(run);
        for driver in self.all() {
            if driver.list().await.iter().any(|running| running.run == run) {
                return Ok(driver);
            }
        }
        Err(to_failure(hypervisor::Error::NoSuchRun { run }))
    }

    /// The runs that this node's hypervisors have.
    pub async fn runs(&self) -> Vec<RunId> {
        let mut runs = Vec::new();
        for driver in self.all() {
            runs.extend(driver.list().await.iter().filter_map(|running| run_number(&running.run)));
        }
        runs
    }

    /// Returns the runs in this node's hypervisors, with their VM identities.
    pub(crate) async fn vm_ids(&self) -> Vec<(RunId, Option<VmId>)> {
        let mut runs = Vec::new();
        for driver in self.all() {
            let found = driver.list().await.into_iter();
            runs.extend(found.filter_map(|running| Some((run_number(&running.run)?, running.vm_id))));
        }
        runs
    }

    pub(crate) async fn find_run(&self, hypervisor: &str, run: RunId) -> Result<Option<Running>, Failure> {
        let name = run_name(run);
        Ok(self.get(hypervisor)?.list().await.into_iter().find(|running| running.run == name))
    }

    pub(crate) async fn live_state(&self, hypervisor: &str, run: RunId) -> Result<Option<LiveState>, Failure> {
        Ok(self.find_run(hypervisor, run).await?.map(|running| running.state))
    }

    pub(crate) async fn pid_of(&self, run: RunId) -> Result<i32, Failure> {
        let running = self.vms(|can| can.host_process).await.into_iter().find(|running| running.run == run_name(run));
        match running.and_then(|running| running.vm_id) {
            Some(VmId::Process(process)) => Ok(process.pid),
            _ => Err(Failure::failed("it is not running")),
        }
    }

    /// Opens a guest's console.
    pub async fn console(&self, hypervisor: &str, instance: &str, run: RunId) -> Result<ConsoleStream, Failure> {
        self.get(hypervisor)?.console(&run_name(run)).await.map_err(|error| match error {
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
        if !capabilities::hypervisor(hypervisor).screen {
            return Err(refused("has no graphical console: that needs the hypervisor kvm"));
        }
        let screen = self.get(hypervisor)?.screen(&run_name(run)).await.map_err(to_failure)?;
        screen.ok_or_else(|| refused("was started without a screen; restart it with graphical_console=true"))
    }
}

/// Returns the name under which hypervisors know a run.
pub(crate) fn run_name(run: RunId) -> String {
    format!("run-{run}")
}

pub(crate) fn run_number(name: &str) -> Option<RunId> {
    name.strip_prefix("run-")?.parse().ok().map(RunId)
}
