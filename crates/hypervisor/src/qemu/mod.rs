//! The QEMU driver, Ganeti's hypervisor `kvm`. It uses KVM where that is usable, and TCG otherwise.

mod capabilities;
mod command;
mod convergence;
#[cfg(test)]
mod frozen;
#[cfg(test)]
mod fuzz;
mod hotplug;
mod launch;
mod lifecycle;
mod migrate;
mod offer;
mod owner;
mod qmp;
mod resize;
mod run;
mod rundir;
mod spawn;
mod status;

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, broadcast, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::capabilities::Capabilities;
use self::command::StartMode;
use self::lifecycle::Found;
use self::run::Run;
use self::rundir::RunDir;
use crate::accel::Accelerator;
use crate::console::ConsoleStream;
use crate::error::{Error, QmpError, Result, with_causes};
use crate::machine::{DiskSpec, MachineSpec, Plug};
use crate::migration::{MigrateOptions, Migrated, MigrationProgress};
use crate::state::{Adopted, Event, LiveState, NodeInfo, Running, Shutdown};
use crate::table::{Claim, Table};
use crate::{Hypervisor, host, logs};

pub use self::offer::Offer;
pub use self::owner::run_of_process;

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
    /// Adoption failures, reported by `verify`.
    unadopted: Mutex<Vec<String>>,
    tasks: Mutex<JoinSet<()>>,
}

impl Drop for Qemu {
    fn drop(&mut self) {
        self.inner.tasks.lock().abort_all();
    }
}

impl Qemu {
    /// Creates a driver with no runs; see [`adopt`](Hypervisor::adopt). Must be used within a tokio runtime.
    pub fn new(config: QemuConfig) -> Qemu {
        Qemu {
            inner: Arc::new(Inner {
                config,
                table: Table::default(),
                events: broadcast::channel(1024).0,
                capabilities: OnceCell::new(),
                accelerator: OnceCell::new(),
                offer: Default::default(),
                unadopted: Mutex::default(),
                tasks: Mutex::default(),
            }),
        }
    }

    fn run(&self, run: &str) -> Result<Arc<Run>> {
        self.inner.table.get(run).ok_or_else(|| Error::NoSuchRun { run: run.into() })
    }

    async fn command(&self, run: &str, command: &str) -> Result<()> {
        self.run(run)?.execute(command, COMMAND_TIMEOUT).await?;
        Ok(())
    }

    /// Runs `work` to completion even if the returned future is dropped.
    async fn detached<T: Send + 'static>(
        &self,
        instance: String,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (done, outcome) = oneshot::channel();
        self.inner.spawn(async move {
            let _ = done.send(work.await);
        });
        outcome.await.unwrap_or(Err(Error::Interrupted { instance }))
    }

    async fn create(&self, spec: &MachineSpec, begin: StartMode) -> Result<Running> {
        spec.check()?;
        match self.inner.table.claim(&spec.instance, &spec.run).await {
            Claim::Present(run) => return Ok(run.running()),
            Claim::Instance { run } => {
                return Err(Error::AlreadyRunning { instance: spec.instance.clone(), run });
            }
            Claim::Granted => {}
        }
        let inner = Arc::clone(&self.inner);
        let spec = spec.clone();
        let (instance, run) = (spec.instance.clone(), spec.run.clone());
        let work = async move {
            match inner.bring_up(spec, begin).await {
                Ok(run) => Ok(inner.register(run).running()),
                Err(error) => {
                    inner.table.remove(&run);
                    Err(error)
                }
            }
        };
        self.detached(instance, work).await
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

    async fn resume(&self, run: &str) -> Result<()> {
        let run = self.run(run)?;
        // A `cont` during an incoming migration would make QEMU resume by itself on completion.
        if run.execute("query-status", COMMAND_TIMEOUT).await?["status"] == "inmigrate" {
            return Err(run.wrong_state("resume"));
        }
        run.execute("cont", COMMAND_TIMEOUT).await?;
        Ok(())
    }

    async fn pause(&self, run: &str) -> Result<()> {
        let run = self.run(run)?;
        if run.running().state == LiveState::Migrating {
            return Err(run.wrong_state("pause"));
        }
        run.execute("stop", COMMAND_TIMEOUT).await?;
        Ok(())
    }

    async fn shutdown(&self, run: &str, timeout: Duration) -> Result<Shutdown> {
        let run = self.run(run)?;
        let deadline = Instant::now() + timeout;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match run.execute("system_powerdown", left.min(COMMAND_TIMEOUT)).await {
                Ok(_) | Err(QmpError::TimedOut { .. }) => {}
                // QEMU has either just exited or is unreachable.
                Err(error) => {
                    return if run.ends_within(QUIT_TIMEOUT).await { Ok(Shutdown::Clean) } else { Err(error.into()) };
                }
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if run.ends_within(left.min(POWER_BUTTON_INTERVAL)).await {
                return Ok(Shutdown::Clean);
            }
            if left <= POWER_BUTTON_INTERVAL {
                return Ok(Shutdown::TimedOut);
            }
        }
    }

    async fn reset(&self, run: &str) -> Result<()> {
        self.command(run, "system_reset").await
    }

    async fn resize_disk(&self, run: &str, disk: &DiskSpec, bytes: u64) -> Result<()> {
        self.run(run)?.resize_disk(disk, bytes).await
    }

    async fn balloon(&self, run: &str, mib: u64) -> Result<()> {
        self.run(run)?.balloon(mib).await
    }

    async fn plug(&self, run: &str, what: Plug<'_>) -> Result<()> {
        self.run(run)?.plug(what).await
    }

    async fn unplug(&self, run: &str, id: &str) -> Result<()> {
        self.run(run)?.unplug(id).await
    }

    async fn destroy(&self, run: &str) -> Result<()> {
        let Some(run) = self.inner.table.abort_start(run).await else {
            return Ok(());
        };
        run.mark_killed();
        // If QEMU does not exit, kill it, whatever it replied.
        let quits = run.execute("quit", QUIT_TIMEOUT).await.is_ok();
        if quits && run.ends_within(QUIT_TIMEOUT).await {
            return Ok(());
        }
        run.kill()?;
        if run.ends_within(KILL_TIMEOUT).await {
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
        self.run(run)?.accept(stream, timeout).await
    }

    async fn migrate_out(
        &self,
        run: &str,
        stream: OwnedFd,
        options: &MigrateOptions,
        progress: watch::Sender<MigrationProgress>,
    ) -> Result<Migrated> {
        let run = self.run(run)?;
        let options = options.clone();
        let instance = run.record.instance.clone();
        // Detached, so that the timeout applies even if the caller stops waiting.
        self.detached(instance, async move { run.migrate_out(stream, &options, &progress).await }).await
    }

    async fn migrate_cancel(&self, run: &str) -> Result<()> {
        self.run(run)?.migrate_cancel().await
    }

    async fn announce(&self, run: &str) -> Result<()> {
        self.run(run)?.announce_self().await
    }

    async fn list(&self) -> Vec<Running> {
        self.inner.table.all().iter().map(|run| run.running()).collect()
    }

    async fn console(&self, run: &str) -> Result<ConsoleStream> {
        let run = self.run(run)?;
        let hub = run.console.as_ref().ok_or_else(|| Error::NoConsole { instance: run.record.instance.clone() })?;
        Ok(hub.attach())
    }

    fn events(&self) -> broadcast::Receiver<Event> {
        self.inner.events.subscribe()
    }

    async fn node_info(&self) -> Result<NodeInfo> {
        let host = host::read()?;
        let runs = self.inner.table.all();
        let guests: u64 = runs.iter().map(|run| host::resident_mib(run.process.pid)).sum();
        let taken = host.memory_total_mib.saturating_sub(host.memory_available_mib);
        Ok(NodeInfo {
            memory_total_mib: host.memory_total_mib,
            memory_free_mib: host.memory_available_mib,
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
        problems.extend(self.inner.unadopted.lock().clone());
        problems
    }

    async fn version(&self) -> Result<String> {
        Ok(self.inner.capabilities().await?.version.clone())
    }

    async fn adopt(&self) -> Result<Adopted> {
        let mut searches = JoinSet::new();
        for dir in RunDir::all(&self.inner.config.run_dir)? {
            let inner = Arc::clone(&self.inner);
            searches.spawn(async move {
                let found = inner.inspect_run_dir(&dir).await;
                (dir, found)
            });
        }
        let mut adopted = Adopted::default();
        while let Some(search) = searches.join_next().await {
            let Ok((dir, found)) = search else { continue };
            match found {
                Ok(Found::Live(run)) => adopted.running.push(self.inner.register(*run).running()),
                Ok(Found::Gone(gone)) => adopted.gone.extend(gone),
                Err(error) => {
                    let problem = format!("cannot adopt the run in {}: {}", dir.path().display(), with_causes(&error));
                    tracing::error!("{problem}");
                    self.inner.unadopted.lock().push(problem);
                }
            }
        }
        adopted.running.sort_by(|a, b| a.run.cmp(&b.run));
        adopted.gone.sort_by(|a, b| a.run.cmp(&b.run));
        // Warm the caches, so that the first start does not wait for these probes.
        let inner = Arc::clone(&self.inner);
        self.inner.spawn(async move {
            inner.accelerator().await;
            // An error is reported again when the capabilities are needed.
            let _ = inner.capabilities().await;
        });
        Ok(adopted)
    }
}
