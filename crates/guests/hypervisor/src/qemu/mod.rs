//! The QEMU driver, Ganeti's hypervisor `kvm`. It uses KVM where that is usable, and TCG otherwise.

mod boot_test;
mod capabilities;
mod capture;
mod command;
mod convergence;
mod disk_usage;
mod extra_files;
mod firmware;
#[cfg(test)]
mod frozen;
#[cfg(test)]
mod fuzz;
mod guest_agent;
mod hotplug;
mod launch;
mod lending;
mod lifecycle;
mod migrate;
mod offer;
mod owner;
mod processes;
mod qmp;
mod resize;
mod run;
mod run_state;
mod rundir;
mod screen;
mod session;
mod spawn;
mod status;
mod throttle;
mod trial;
mod upkeep;
mod users;
mod vhost;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use nix::sys::signal::Signal;
use tokio::net::UnixStream;
use tokio::sync::{OnceCell, broadcast, watch};
use tokio::time::Instant;

use self::capabilities::Capabilities;
use self::command::StartMode;
use self::run::Run;
use self::run_state::RunState;
use self::rundir::RunDir;
use crate::accel::Accelerator;
use crate::console::ConsoleStream;
use crate::error::{Error, QmpError, Result, with_causes};
use crate::guest::{GuestFileSystem, GuestReport};
use crate::machine::{DiskLimits, DiskSpec, MachineSpec, Plug};
use crate::migration::{MigrateOptions, Migrated, MigrationProgress};
use crate::session::{SessionOptions, SessionSupport};
use crate::state::{Adopted, Event, LiveState, NodeInfo, Running, Shutdown};
use crate::table::Table;
use crate::{Hypervisor, host, logs};

pub use self::boot_test::TestGuest;
pub use self::capture::CapturedDisk;
pub use self::disk_usage::{DiskUsage, DiskUsages, LATENCY_BOUNDS_US, Latency};
pub use self::guest_agent::GUEST_AGENT_PORT;
pub use self::offer::Offer;
pub use self::owner::run_of_process;
pub use self::session::probe_session_support;

/// How long a new QEMU may take to answer for the first time.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for QMP commands that complete immediately.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long QEMU may take to flush its disks and quit before it is killed.
const QUIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a killed process may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a starting daemon waits for a running QEMU, which may be busy.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which the power button is pressed again, since a booting guest may miss it.
const POWER_BUTTON_INTERVAL: Duration = Duration::from_secs(5);
/// The oldest QEMU that is known to work.
const MIN_VERSION: (u32, u32) = (7, 2);

/// The configuration of the QEMU driver.
#[derive(Debug, Clone)]
pub struct QemuConfig {
    /// The executable, such as `/usr/bin/qemu-system-x86_64`.
    pub binary: PathBuf,
    /// The user that QEMU runs as; not root.
    pub uid: u32,
    /// That user's group.
    pub gid: u32,
    /// A directory that does not survive a reboot, with a subdirectory per run. Socket paths in it must stay below 108
    /// bytes.
    pub run_dir: PathBuf,
    /// Holds `<instance>.log` (QEMU's output) and `<instance>.console` (the serial console's output).
    pub log_dir: PathBuf,
}

/// The QEMU driver. Dropping it leaves the guests running for the next driver to adopt.
#[derive(Debug)]
pub struct Qemu {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    config: QemuConfig,
    table: Table<Run>,
    events: broadcast::Sender<Event>,
    capabilities: OnceCell<Capabilities>,
    accelerator: OnceCell<Accelerator>,
    offer: tokio::sync::Mutex<offer::Cached>,
    /// See [`Hypervisor::has_died_in_session`].
    died_in_session: parking_lot::Mutex<BTreeSet<String>>,
    /// Held by a start trial, since all have one directory.
    trial: tokio::sync::Mutex<()>,
    boot_test: boot_test::Slot,
}

impl Drop for Qemu {
    fn drop(&mut self) {
        self.inner.table.abort_tasks();
    }
}

impl Qemu {
    /// Creates a driver with no runs; see [`adopt`](Hypervisor::adopt). Must be used within a tokio runtime.
    pub fn new(config: QemuConfig) -> Qemu {
        Qemu {
            inner: Arc::new(Inner {
                config,
                table: Table::empty(),
                events: broadcast::channel(1024).0,
                capabilities: OnceCell::new(),
                accelerator: OnceCell::new(),
                offer: Default::default(),
                died_in_session: Default::default(),
                trial: Default::default(),
                boot_test: Default::default(),
            }),
        }
    }

    async fn create(&self, spec: &MachineSpec, start_mode: StartMode) -> Result<Running> {
        if let Some(run) = self.inner.table.claim(spec).await? {
            return Ok(run.running());
        }
        let (inner, spec) = (Arc::clone(&self.inner), spec.clone());
        let (instance, id) = (spec.instance.clone(), spec.run.clone());
        let work = async move {
            let dir = RunDir::of(&inner.config.run_dir, &id);
            let run = inner.bring_up(&dir, spec, start_mode).await.inspect_err(|_| inner.table.remove(&id))?;
            Ok::<_, Error>(inner.register(run).running())
        };
        self.inner.table.detached(instance, work).await
    }
}

#[async_trait]
impl Hypervisor for Qemu {
    fn name(&self) -> &'static str {
        "kvm"
    }

    async fn start(&self, spec: &MachineSpec) -> Result<Running> {
        self.create(spec, StartMode::Boot).await
    }

    fn has_trial(&self) -> bool {
        true
    }

    async fn try_start(&self, spec: &MachineSpec) -> Result<()> {
        spec.check()?;
        self.inner.table.detached(spec.instance.clone(), Arc::clone(&self.inner).try_start(spec.clone())).await
    }

    async fn start_test(&self, spec: &MachineSpec) -> Result<TestGuest> {
        spec.check()?;
        self.inner.table.detached(spec.instance.clone(), Arc::clone(&self.inner).start_test(spec.clone())).await
    }

    async fn resume(&self, run: &str) -> Result<()> {
        let run = self.inner.table.get(run)?;
        if run.status.is_in_session() {
            // QEMU 10.0 would obey a `cont` in the middle of a checkpoint.
            let running = run.running();
            return match running.state {
                LiveState::Running => Ok(()),
                LiveState::Asleep => Ok(run.execute("system_wakeup", COMMAND_TIMEOUT).await.map(drop)?),
                _ => Err(running.wrong_state("resume")),
            };
        }
        let changes = run.status.changes();
        let before = run.run_state().await?;
        // A `cont` during an incoming migration would make QEMU resume by itself on completion.
        if before == Some(RunState::Inmigrate) {
            return Err(run.running().wrong_state("resume"));
        }
        if before == Some(RunState::Running) {
            run.status.clear_late_io_error(changes);
        }
        run.execute("cont", COMMAND_TIMEOUT).await?;
        // A guest that was paused or migrated in its sleep returns to that. One that has exited since was resumed.
        if before != Some(RunState::Prelaunch) && matches!(run.run_state().await, Ok(Some(RunState::Suspended))) {
            run.qmp().try_execute("system_wakeup", serde_json::Value::Null, COMMAND_TIMEOUT).await?;
        }
        Ok(())
    }

    async fn pause(&self, run: &str) -> Result<()> {
        let run = self.inner.table.get(run)?;
        if run.running().state == LiveState::Migrating || run.status.is_in_session() {
            return Err(run.running().wrong_state("pause"));
        }
        run.execute("stop", COMMAND_TIMEOUT).await?;
        Ok(())
    }

    async fn shutdown(&self, run: &str, timeout: Duration) -> Result<Shutdown> {
        let run = self.inner.table.get(run)?;
        let deadline = Instant::now() + timeout;
        run.dir.record_shutdown_request();
        let wake = || async {
            if let Err(error) = run.wake().await {
                tracing::debug!(instance = run.record.instance, "cannot wake the guest for its shutdown: {error}");
            }
        };
        wake().await;
        if let Some(agent) = &run.guest_agent {
            // The power button follows in any case, since the agent does not report success.
            tokio::select! {
                has_exited = run.exit.is_within(POWER_BUTTON_INTERVAL.min(timeout / 2)) => {
                    if has_exited {
                        return Ok(Shutdown::Clean);
                    }
                }
                Err(error) = agent.shut_down() => {
                    tracing::debug!(instance = run.record.instance, "cannot shut down through the guest agent: {error}");
                }
            }
        }
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match run.execute("system_powerdown", left.min(COMMAND_TIMEOUT)).await {
                Ok(_) | Err(QmpError::TimedOut { .. }) => {}
                // QEMU has either just exited or is unreachable.
                Err(error) => {
                    let has_exited = run.exit.is_within(QUIT_TIMEOUT).await;
                    return if has_exited { Ok(Shutdown::Clean) } else { Err(error.into()) };
                }
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if run.exit.is_within(left.min(POWER_BUTTON_INTERVAL)).await {
                return Ok(Shutdown::Clean);
            }
            if left <= POWER_BUTTON_INTERVAL {
                return Ok(Shutdown::TimedOut);
            }
            // It may have been on its way to sleep when it was asked.
            wake().await;
        }
    }

    fn has_powered_off(&self, run: &str) -> bool {
        RunDir::of(&self.inner.config.run_dir, run).has_powered_off()
    }

    async fn reset(&self, run: &str) -> Result<()> {
        let run = self.inner.table.get(run)?;
        run.wake().await?;
        run.execute("system_reset", COMMAND_TIMEOUT).await?;
        Ok(())
    }

    async fn resize_disk(&self, run: &str, disk: &DiskSpec, bytes: u64) -> Result<()> {
        let run = self.inner.table.get(run)?;
        let _graph = run.without_capture("resize a disk of").await?;
        run.resize_disk(disk, bytes).await
    }

    async fn balloon(&self, run: &str, mib: u64) -> Result<()> {
        self.inner.table.get(run)?.balloon(mib).await
    }

    async fn plug(&self, run: &str, what: Plug<'_>) -> Result<()> {
        let run = self.inner.table.get(run)?;
        if let Plug::Cdrom(drive, Some(image)) = what
            && users::has_automatic_uid(run.process.pid)
        {
            let (shared, image) = (users::SharedUser::of(&self.inner.config), image.to_owned());
            if let Some(lent) = fsutil::blocking(move || lending::open_cdrom(shared, &image)).await? {
                return run.insert_opened_cdrom(drive, lent).await;
            }
        }
        run.plug(what).await
    }

    async fn unplug(&self, run: &str, id: &str) -> Result<()> {
        let run = self.inner.table.get(run)?;
        let _graph = run.without_capture("unplug a device of").await?;
        run.unplug(id).await
    }

    async fn limit_disks(&self, run: &str, limits: DiskLimits) -> Result<()> {
        self.inner.table.get(run)?.limit_disks(limits).await
    }

    async fn session_support(&self, run: Option<&str>) -> Result<SessionSupport> {
        match run {
            Some(run) => self.inner.table.get(run)?.session_support().await,
            None => probe_session_support(&self.inner.config.binary, self.inner.accelerator().await.kind).await,
        }
    }

    async fn begin_session(&self, run: &str, options: SessionOptions) -> Result<()> {
        self.inner.table.get(run)?.begin_session(options).await
    }

    async fn end_session(&self, run: &str) -> Result<()> {
        let Ok(run) = self.inner.table.get(run) else {
            self.inner.died_in_session.lock().remove(run);
            return Ok(());
        };
        run.end_session().await
    }

    fn has_died_in_session(&self, run: &str) -> bool {
        self.inner.died_in_session.lock().contains(run)
    }

    async fn stand_by(&self, run: &str, stream: OwnedFd) -> Result<()> {
        self.inner.table.get(run)?.begin_receiving(stream, false).await
    }

    async fn wait_until_loaded(&self, run: &str, timeout: Duration) -> Result<()> {
        self.inner.table.get(run)?.wait_until_loaded(timeout).await
    }

    fn guest_report(&self, run: &str) -> Option<GuestReport> {
        self.inner.guest_report(run)
    }

    fn guest_file_systems(&self, run: &str) -> Option<Vec<GuestFileSystem>> {
        self.inner.guest_file_systems(run)
    }

    fn correct_clock(&self, run: &str) {
        self.inner.correct_clock(run);
    }

    async fn check_freeze(&self, run: &str) -> Result<()> {
        self.inner.check_freeze(run).await
    }

    async fn freeze(&self, run: &str, duration: Duration) -> Result<()> {
        self.inner.freeze(run, duration).await
    }

    async fn thaw(&self, run: &str) -> Result<bool> {
        self.inner.thaw(run).await
    }

    async fn begin_capture(&self, run: &str, disks: Vec<CapturedDisk>) -> Result<PathBuf> {
        self.inner.begin_capture(run, disks).await
    }

    async fn end_capture(&self, run: &str) -> Result<()> {
        self.inner.end_capture(run).await
    }

    async fn screen(&self, run: &str) -> Result<Option<UnixStream>> {
        self.inner.screen(run).await
    }

    async fn picture(&self, run: &str) -> Result<Vec<u8>> {
        self.inner.table.get(run)?.picture().await
    }

    async fn disk_usage(&self) -> BTreeMap<String, DiskUsages> {
        self.inner.disk_usage().await
    }

    async fn offer(&self) -> Result<Arc<Offer>> {
        let inner = Arc::clone(&self.inner);
        self.inner.table.detached("(none)".into(), async move { inner.offer().await }).await
    }

    async fn destroy(&self, run: &str) -> Result<()> {
        let Some(run) = self.inner.table.abort_start(run).await else {
            RunDir::of(&self.inner.config.run_dir, run).forget_power_off();
            return Ok(());
        };
        run.exit.mark_killed();
        // If QEMU does not exit, kill it, whatever it replied.
        let quits = match run.execute("quit", QUIT_TIMEOUT).await {
            // Without its monitor, this is the way to have it flush its disks.
            Err(QmpError::Lost { .. }) => run.signal(Signal::SIGTERM).is_ok(),
            reply => reply.is_ok(),
        };
        if quits && run.exit.is_within(QUIT_TIMEOUT).await {
            return Ok(());
        }
        run.kill()?;
        if run.exit.is_within(KILL_TIMEOUT).await {
            return Ok(());
        }
        Err(Error::NotGone {
            instance: run.record.instance.clone(),
            what: format!("process {}", run.process.pid),
            seconds: KILL_TIMEOUT.as_secs(),
        })
    }

    async fn start_incoming(&self, spec: &MachineSpec) -> Result<Running> {
        spec.check_incoming()?;
        self.create(spec, StartMode::Incoming).await
    }

    async fn accept(&self, run: &str, stream: OwnedFd, timeout: Duration) -> Result<()> {
        self.inner.table.get(run)?.accept(stream, timeout).await
    }

    async fn migrate_out(
        &self,
        run: &str,
        stream: OwnedFd,
        options: &MigrateOptions,
        progress: watch::Sender<MigrationProgress>,
    ) -> Result<Migrated> {
        let run = self.inner.table.get(run)?;
        let options = options.clone();
        let instance = run.record.instance.clone();
        // Detached, so that the timeout applies even if the caller stops waiting.
        let migration = async move {
            let _graph = run.without_capture("migrate").await?;
            run.migrate_out(stream, &options, &progress).await
        };
        self.inner.table.detached(instance, migration).await
    }

    async fn migrate_cancel(&self, run: &str) -> Result<()> {
        self.inner.table.get(run)?.migrate_cancel().await
    }

    async fn announce(&self, run: &str) -> Result<()> {
        self.inner.table.get(run)?.announce_self().await
    }

    async fn list(&self) -> Vec<Running> {
        self.inner.table.all().iter().map(|run| run.running()).collect()
    }

    async fn console(&self, run: &str) -> Result<ConsoleStream> {
        let run = self.inner.table.get(run)?;
        let instance = run.record.instance.clone();
        match &run.console {
            Some(hub) => Ok(hub.attach()),
            None if run.record.serial => Err(Error::LostConsole { instance }),
            None => Err(Error::NoConsole { instance }),
        }
    }

    fn events(&self) -> broadcast::Receiver<Event> {
        self.inner.events.subscribe()
    }

    async fn node_info(&self) -> Result<NodeInfo> {
        let host = host::read()?;
        let runs = self.inner.table.all();
        let guests: u64 = runs.iter().map(|run| host::resident_mib(run.process.pid)).sum();
        let free = (host.memory_available_mib + self.inner.boot_test.resident_mib()).min(host.memory_total_mib);
        let taken = host.memory_total_mib - free;
        Ok(NodeInfo {
            memory_total_mib: host.memory_total_mib,
            memory_free_mib: free,
            memory_used_by_node_mib: taken.saturating_sub(guests),
            cpus: host.cpus,
            cpu_nodes: host.cpu_nodes,
            cpu_sockets: host.cpu_sockets,
            accelerator: self.inner.accelerator().await.clone(),
        })
    }

    async fn verify(&self) -> Vec<String> {
        let config = &self.inner.config;
        let mut problems = Vec::new();
        match self.inner.capabilities().await {
            Ok(found) if found.release < MIN_VERSION => problems.push(format!(
                "QEMU {} is older than {}.{}, the oldest that is known to work",
                found.version, MIN_VERSION.0, MIN_VERSION.1
            )),
            Ok(_) => {}
            Err(error) => problems.push(with_causes(&error)),
        }
        for dir in [&config.run_dir, &config.log_dir] {
            if let Err(error) = logs::make_dir(dir) {
                problems.push(with_causes(&error));
            }
        }
        if config.uid == 0 {
            problems.push("QEMU would run as root: give it a user of its own".into());
        } else if !nix::unistd::geteuid().is_root() {
            problems.push(format!("only root can start QEMU as user {}", config.uid));
        }
        problems.extend(self.inner.table.unadopted.lock().clone());
        problems
    }

    async fn version(&self) -> Result<String> {
        Ok(self.inner.capabilities().await?.version.clone())
    }

    async fn adopt(&self) -> Result<Adopted> {
        let inspect = |dir: RunDir| {
            let inner = Arc::clone(&self.inner);
            async move { inner.inspect_run_dir(&dir).await }
        };
        let register = |run: Run| self.inner.register(run).running();
        let mut adopted = self.inner.table.adopt(&self.inner.config.run_dir, inspect, register).await?;
        // Rather no daemon than one that takes a live guest for gone, and starts it again.
        adopted.running.extend(self.inner.adopt_unknown().await?);
        self.inner.table.spawn(Arc::clone(&self.inner).watch_processes());
        // Warm the caches, so that the first start does not wait for these probes.
        let inner = Arc::clone(&self.inner);
        self.inner.table.spawn(async move {
            inner.accelerator().await;
            // An error is reported again when the capabilities are needed.
            let _ = inner.capabilities().await;
        });
        Ok(adopted)
    }
}
