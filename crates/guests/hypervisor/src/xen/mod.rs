//! The Xen driver, based on `xl`: Ganeti's hypervisors `xen-pvm` and `xen-hvm`.
//!
//! A run is a domain named after it. `xl` creates and destroys domains with their disks and NICs. The driver and the
//! guard query, pause and unpause them through direct hypercalls ([`domctl`], [`vm_handle::Domain`]).

mod config;
mod console;
mod disks;
#[cfg(test)]
mod frozen;
mod lifecycle;
mod migrate;
mod nbd;
mod recovery;
mod remus;
mod run;
mod xl;

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;
use vm_handle::domctl;

use self::run::{Moving, Run};
use self::xl::Machine;
use crate::accel::{Accelerator, AcceleratorKind};
use crate::console::ConsoleStream;
use crate::error::{Error, Result, with_causes};
use crate::machine::{DiskSpec, MachineSpec, check_balloon};
use crate::migration::{MigrateOptions, Migrated, MigrationPhase, MigrationProgress};
use crate::rundir::RunDir;
use crate::session::{RemusOutput, SessionSupport};
use crate::state::{Adopted, Event, EventKind, NodeInfo, Running, Shutdown};
use crate::table::Table;
use crate::{Hypervisor, logs};

pub use self::remus::stream as remus_stream;

/// How long `xl` may take to create a domain. It creates one at a time and waits for hotplug scripts.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for `xl` commands that complete immediately.
const XL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the disks of a domain being destroyed may take to finish their I/O.
const DISK_DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long destroying a domain, with its disks and NICs, may take.
const KILL_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which a shutdown request is repeated, since a booting guest may miss it.
const SHUTDOWN_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Polling interval for state that Xen does not report. A poll takes microseconds.
const DOMAIN_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The configuration of the Xen driver.
#[derive(Debug, Clone)]
pub struct XenConfig {
    /// The `xl` executable.
    pub xl: PathBuf,
    /// A directory that does not survive a reboot, with a subdirectory per run.
    pub run_dir: PathBuf,
    /// Holds `<instance>.log` (the output of `xl`) and `<instance>.console` (the console's output).
    pub log_dir: PathBuf,
}

/// How guests are virtualised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Paravirtualised: PV, or PVH, which differs only in how page tables are managed.
    Pvm,
    /// Fully virtualised, with an emulated PC.
    Hvm,
}

/// The Xen driver. Dropping it leaves the guests running for the next driver to adopt.
#[derive(Debug)]
pub struct Xen {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    kind: Kind,
    config: XenConfig,
    table: Table<Run>,
    events: broadcast::Sender<Event>,
}

impl Drop for Xen {
    fn drop(&mut self) {
        self.inner.table.abort_tasks();
    }
}

impl Inner {
    async fn machine(&self) -> Result<Machine> {
        let said = xl::output(&self.config.xl, &["info"], XL_TIMEOUT).await?;
        Machine::parse(&said).ok_or(Error::Xl { command: "info".into(), said })
    }
}

impl Xen {
    /// Creates the driver for paravirtualised guests (PV and PVH), `xen-pvm`, with no runs; see
    /// [`adopt`](Hypervisor::adopt). Must be used within a tokio runtime.
    pub fn pvm(config: XenConfig) -> Xen {
        Xen::new(Kind::Pvm, config)
    }

    /// Creates the driver for fully virtualised guests, `xen-hvm`; otherwise like [`pvm`](Self::pvm).
    pub fn hvm(config: XenConfig) -> Xen {
        Xen::new(Kind::Hvm, config)
    }

    /// Whether this system is the control domain (dom0) of a Xen host.
    pub fn is_dom0() -> bool {
        domctl::check().is_ok()
    }

    fn new(kind: Kind, config: XenConfig) -> Xen {
        Xen { inner: Arc::new(Inner { kind, config, table: Table::empty(), events: broadcast::channel(1024).0 }) }
    }

    async fn create(&self, spec: &MachineSpec, moving: Option<Moving>) -> Result<Running> {
        if let Some(run) = self.inner.table.claim(spec).await? {
            return Ok(run.running());
        }
        let (inner, spec) = (Arc::clone(&self.inner), spec.clone());
        let (instance, id) = (spec.instance.clone(), spec.run.clone());
        let work = async move {
            let run = inner.bring_up(&spec, moving).await.inspect_err(|_| inner.table.remove(&id))?;
            Ok::<_, Error>(inner.register(run).running())
        };
        self.inner.table.detached(instance, work).await
    }
}

#[async_trait]
impl Hypervisor for Xen {
    fn name(&self) -> &'static str {
        match self.inner.kind {
            Kind::Pvm => "xen-pvm",
            Kind::Hvm => "xen-hvm",
        }
    }

    async fn start(&self, spec: &MachineSpec) -> Result<Running> {
        self.create(spec, None).await
    }

    async fn resume(&self, run: &str) -> Result<()> {
        let run = self.inner.table.get(run)?;
        let _lock = run.lock.lock().await;
        match run.moving() {
            // It may be the source of a migration whose guest runs elsewhere.
            None if run.unmanaged.is_some() => return Err(run.running().wrong_state("resume")),
            Some(Moving::Incoming) => return Err(run.running().wrong_state("resume")),
            Some(Moving::Sending) => return Ok(()),
            // The caller guarantees that the destination will never run.
            Some(Moving::Sent) => {
                self.inner.take_back(&run).await?;
                run.emit(EventKind::Resumed);
            }
            None => {}
        }
        if run.domain.is_paused() {
            self.inner.unpause(&run).await?;
            run.emit(EventKind::Resumed);
        }
        Ok(())
    }

    async fn pause(&self, run: &str) -> Result<()> {
        let run = self.inner.table.get(run)?;
        let _lock = run.lock.lock().await;
        if run.moving().is_some() || run.is_in_session() {
            return Err(run.running().wrong_state("pause"));
        }
        if !run.domain.is_paused() {
            let what = || format!("pause the domain of instance {}", run.record.instance);
            run.domain.record_paused().map_err(Error::io(what()))?;
            if let Some(id) = run.domain.id().map_err(Error::io(what()))? {
                domctl::pause(id).map_err(Error::io(what()))?;
            }
            run.emit(EventKind::Paused);
        }
        Ok(())
    }

    async fn shutdown(&self, run: &str, timeout: Duration) -> Result<Shutdown> {
        let run = self.inner.table.get(run)?;
        let deadline = Instant::now() + timeout;
        run.dir.record_shutdown_request();
        loop {
            // `-F` falls back to the ACPI power button for guests without PV drivers.
            let asked = xl::output(&self.inner.config.xl, &["shutdown", "-F", &run.record.name], XL_TIMEOUT).await;
            let left = deadline.saturating_duration_since(Instant::now());
            if run.exit.is_within(left.min(SHUTDOWN_RETRY_INTERVAL)).await {
                return Ok(Shutdown::Clean);
            }
            if left <= SHUTDOWN_RETRY_INTERVAL {
                return asked.map(|_| Shutdown::TimedOut);
            }
        }
    }

    fn has_powered_off(&self, run: &str) -> bool {
        RunDir::of(&self.inner.config.run_dir, run).has_powered_off()
    }

    async fn reset(&self, run: &str) -> Result<()> {
        let run = self.inner.table.get(run)?;
        let (inner, instance) = (Arc::clone(&self.inner), run.record.instance.clone());
        let work = async move {
            let _lock = run.lock.lock().await;
            if run.moving().is_some() || run.is_in_session() || run.unmanaged.is_some() {
                return Err(run.running().wrong_state("reset"));
            }
            inner.restart(&run, false).await
        };
        self.inner.table.detached(instance, work).await
    }

    async fn resize_disk(&self, run: &str, disk: &DiskSpec, bytes: u64) -> Result<()> {
        let run = self.inner.table.get(run)?;
        disks::resize(&run, disk, bytes).await
    }

    async fn balloon(&self, run: &str, mib: u64) -> Result<()> {
        let run = self.inner.table.get(run)?;
        check_balloon(&run.record.instance, mib, run.record.memory_mib)?;
        xl::output(&self.inner.config.xl, &["mem-set", &run.record.name, &format!("{mib}m")], XL_TIMEOUT)
            .await
            .map(drop)
    }

    async fn session_support(&self, run: Option<&str>) -> Result<SessionSupport> {
        let run = run.map(|run| self.inner.table.get(run)).transpose()?;
        self.inner.session_support(run.as_deref()).await
    }

    async fn prepare_remus_session(&self, run: &str, interval: Duration) -> Result<RemusOutput> {
        self.inner.prepare_session(&*self.inner.table.get(run)?, interval).await
    }

    async fn begin_remus_session(&self, run: &str) -> Result<()> {
        self.inner.table.get(run)?.begin_session().await
    }

    async fn end_session(&self, run: &str) -> Result<()> {
        let Ok(run) = self.inner.table.get(run) else { return Ok(()) };
        self.inner.end_session(&run).await
    }

    async fn stand_by(&self, run: &str, stream: OwnedFd) -> Result<()> {
        let (inner, run) = (Arc::clone(&self.inner), self.inner.table.get(run)?);
        if run.moving() != Some(Moving::Incoming) {
            return Err(run.running().wrong_state("store the checkpoints of"));
        }
        self.inner.table.spawn(async move { inner.stand_by(&run, stream).await });
        Ok(())
    }

    async fn wait_until_loaded(&self, run: &str, timeout: Duration) -> Result<()> {
        self.inner.table.get(run)?.wait_until_restored(timeout).await
    }

    async fn destroy(&self, run: &str) -> Result<()> {
        let Some(run) = self.inner.table.abort_start(run).await else {
            RunDir::of(&self.inner.config.run_dir, run).forget_power_off();
            return Ok(());
        };
        run.exit.mark_killed();
        let ending = async {
            run.cancelled.send_replace(true);
            let _lock = run.lock.lock().await;
            self.inner.abandon(&run).await;
            self.inner.destroy_domain(&run.record).await;
        };
        let _ = tokio::time::timeout(KILL_TIMEOUT, ending).await;
        if run.exit.is_within(KILL_TIMEOUT).await {
            return Ok(());
        }
        let (instance, seconds) = (run.record.instance.clone(), KILL_TIMEOUT.as_secs());
        Err(Error::NotGone { what: format!("domain {}", run.record.name), instance, seconds })
    }

    async fn start_incoming(&self, spec: &MachineSpec) -> Result<Running> {
        spec.check_incoming()?;
        let own = config::domain_type(self.inner.kind, spec);
        if spec.machine.as_deref() != Some(own) {
            let problem = format!("its guest comes from another type of domain than '{own}'");
            return Err(Error::BadSpec { instance: spec.instance.clone(), problem });
        }
        self.create(spec, Some(Moving::Incoming)).await
    }

    async fn accept(&self, run: &str, stream: OwnedFd, timeout: Duration) -> Result<()> {
        let run = self.inner.table.get(run)?;
        let (inner, instance) = (Arc::clone(&self.inner), run.record.instance.clone());
        self.inner.table.detached(instance, async move { inner.accept(&run, stream, timeout).await }).await
    }

    async fn migrate_out(
        &self,
        run: &str,
        stream: OwnedFd,
        options: &MigrateOptions,
        progress: watch::Sender<MigrationProgress>,
    ) -> Result<Migrated> {
        let run = self.inner.table.get(run)?;
        if run.unmanaged.is_some() {
            return Err(run.running().wrong_state("migrate"));
        }
        let (inner, options, instance) = (Arc::clone(&self.inner), options.clone(), run.record.instance.clone());
        // Detached, so that the timeout applies even if the caller stops waiting.
        let work = async move { inner.migrate_out(&run, stream, &options, &progress).await };
        self.inner.table.detached(instance, work).await
    }

    async fn migrate_cancel(&self, run: &str) -> Result<()> {
        let run = self.inner.table.get(run)?;
        let over = async {
            while run.moving() == Some(Moving::Sending) {
                run.cancelled.send_replace(true);
                tokio::time::sleep(DOMAIN_POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(XL_TIMEOUT, over).await.is_ok() {
            return Ok(());
        }
        let (instance, run, phase) = (run.record.instance.clone(), run.record.run.clone(), MigrationPhase::Transfer);
        Err(Error::Migration { instance, run, phase, reason: "it was cancelled and does not end".into() })
    }

    async fn announce(&self, run: &str) -> Result<()> {
        let run = self.inner.table.get(run)?;
        // A paravirtual network driver announces itself after a migration. An emulated NIC belongs to the device model.
        if self.inner.kind == Kind::Hvm {
            let command = ["qemu-monitor-command", &run.record.name, "announce_self"];
            xl::output(&self.inner.config.xl, &command, XL_TIMEOUT).await?;
        }
        Ok(())
    }

    async fn list(&self) -> Vec<Running> {
        self.inner.table.all().iter().map(|run| run.running()).collect()
    }

    async fn console(&self, run: &str) -> Result<ConsoleStream> {
        let run = self.inner.table.get(run)?;
        let hub = run.console.as_ref().ok_or_else(|| Error::NoConsole { instance: run.record.instance.clone() })?;
        Ok(hub.attach())
    }

    fn events(&self) -> broadcast::Receiver<Event> {
        self.inner.events.subscribe()
    }

    async fn node_info(&self) -> Result<NodeInfo> {
        let machine = self.inner.machine().await?;
        // This includes the guests of the other Xen driver.
        let guests = xl::guests_mib(&xl::output(&self.inner.config.xl, &["list"], XL_TIMEOUT).await?);
        let taken = machine.memory_total_mib.saturating_sub(machine.memory_free_mib);
        // A standby VM gets its memory only at a takeover. The lock is held while its domain is being created.
        let is_waiting = |run: &Arc<Run>| run.moving() == Some(Moving::Incoming) && run.lock.try_lock().is_ok();
        let awaited = self.inner.table.all().into_iter().filter(is_waiting).map(|run| run.record.memory_mib).sum();
        Ok(NodeInfo {
            memory_total_mib: machine.memory_total_mib,
            memory_free_mib: machine.memory_free_mib.saturating_sub(awaited),
            memory_used_by_node_mib: taken.saturating_sub(guests),
            cpus: machine.cpus,
            cpu_nodes: machine.cpu_nodes,
            cpu_sockets: machine.cpu_sockets,
            accelerator: Accelerator { kind: AcceleratorKind::Xen, why: format!("Xen {}", machine.version) },
        })
    }

    async fn verify(&self) -> Vec<String> {
        let config = &self.inner.config;
        let mut problems = Vec::new();
        if let Err(error) = domctl::check() {
            problems.push(format!(
                "this machine can't run guests on Xen ({}: {error}): install the package xen-system-amd64 and boot it \
                 with Xen",
                domctl::DEVICE
            ));
        } else if let Err(error) = self.inner.machine().await {
            problems.push(with_causes(&error));
        }
        for dir in [&config.run_dir, &config.log_dir] {
            if let Err(error) = logs::make_dir(dir) {
                problems.push(with_causes(&error));
            }
        }
        problems.extend(self.inner.table.unadopted.lock().clone());
        problems
    }

    async fn version(&self) -> Result<String> {
        Ok(self.inner.machine().await?.version)
    }

    async fn adopt(&self) -> Result<Adopted> {
        self.inner.rebuild_run_dirs().await?;
        let inspect = |dir: RunDir| {
            let inner = Arc::clone(&self.inner);
            async move { inner.inspect_run_dir(&dir).await }
        };
        let register = |run: Run| self.inner.register(run).running();
        self.inner.table.adopt(&self.inner.config.run_dir, inspect, register).await
    }
}
