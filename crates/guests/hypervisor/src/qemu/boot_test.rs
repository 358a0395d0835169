//! The guest of a boot test. Like the QEMU of a [trial](super::trial), it is in no table and dies with this process, so
//! neither the guard nor a later daemon has to know of it.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use tokio::sync::{broadcast, oneshot};

use super::command::StartMode;
use super::disk_usage::DiskUsages;
use super::run::Run;
use super::rundir::RunDir;
use super::{COMMAND_TIMEOUT, Inner, firmware};
use crate::console::ConsoleStream;
use crate::error::{Error, Result, with_causes};
use crate::guest::GuestReport;
use crate::host;
use crate::machine::{DiskSource, DiskSpec, MachineSpec};
use crate::state::{Event, LiveState};

/// A driver's one boot test.
#[derive(Debug, Default)]
pub(super) struct Slot {
    /// Held until the test's QEMU and its directory are gone.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// That QEMU's process, or 0.
    pid: AtomicI32,
}

impl Slot {
    pub fn resident_mib(&self) -> u64 {
        host::resident_mib(self.pid.load(Ordering::Relaxed))
    }
}

/// A running guest of a boot test. Dropping it kills the guest.
#[derive(Debug)]
pub struct TestGuest {
    run: Arc<Run>,
    /// Its drop has the remains removed.
    _in_use: oneshot::Sender<()>,
}

impl Drop for TestGuest {
    fn drop(&mut self) {
        // Now, since another guest may need the memory. The cleanup repeats this, and reports an error.
        let _ = self.run.kill();
    }
}

impl TestGuest {
    /// Returns `None` if QEMU has exited or does not answer.
    pub async fn state(&self) -> Option<LiveState> {
        self.run.refresh(COMMAND_TIMEOUT).await.ok().map(|()| self.run.status.state())
    }

    /// Subscribes to its events.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.run.status.subscribe()
    }

    /// See [`Hypervisor::console`](crate::Hypervisor::console).
    pub fn console(&self) -> Option<ConsoleStream> {
        self.run.console.as_ref().map(|hub| hub.attach())
    }

    /// See [`Hypervisor::guest_report`](crate::Hypervisor::guest_report).
    pub fn guest_report(&self) -> Option<GuestReport> {
        self.run.guest_report()
    }

    /// Returns the I/O of its disks; nothing if QEMU does not answer.
    pub async fn disk_usage(&self) -> DiskUsages {
        let mut first = DiskUsages::new();
        let answer = tokio::time::timeout(COMMAND_TIMEOUT, self.run.query_disks(&mut first)).await;
        answer.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// See [`Hypervisor::picture`](crate::Hypervisor::picture).
    pub async fn picture(&self) -> Result<Vec<u8>> {
        self.run.picture().await
    }
}

impl Inner {
    /// See [`Hypervisor::start_test`](crate::Hypervisor::start_test).
    pub(super) async fn start_test(self: Arc<Self>, mut spec: MachineSpec) -> Result<TestGuest> {
        let turn = Arc::clone(&self.boot_test.turn).lock_owned().await;
        let dir = RunDir::of_boot_test(&self.config.run_dir);
        // A daemon that died during a test has taken its QEMU with it, but not the files.
        dir.remove().map_err(Error::io(format!("remove {}", dir.path().display())))?;
        spec.keeps_logs = false;
        // The screen of a guest that has failed is the one worth seeing.
        spec.qemu.awaits_daemon_at_power_off = true;
        spec.extra_args.extend(["-action", "panic=pause"].map(str::to_owned));
        let run = Arc::new(self.bring_up(&dir, spec, StartMode::Trial).await?);
        self.boot_test.pid.store(run.process.pid, Ordering::Relaxed);
        // On an overcommitted node, the kernel then chooses the test and not a guest. A QEMU that has exited needs none.
        let _ = std::fs::write(format!("/proc/{}/oom_score_adj", run.process.pid), "1000");

        let (in_use, dropped) = oneshot::channel();
        let guest = TestGuest { run: Arc::clone(&run), _in_use: in_use };
        let inner = Arc::clone(&self);
        self.table.spawn(async move {
            tokio::select! {
                _ = dropped => {}
                never = run.poll_guest_agent() => match never {},
            }
            if let Err(error) = remove(&run).await {
                tracing::warn!("cannot clean up after a boot test: {}", with_causes(&error));
            }
            inner.boot_test.pid.store(0, Ordering::Relaxed);
            drop(turn);
        });
        guest.run.execute("cont", COMMAND_TIMEOUT).await?;
        Ok(guest)
    }
}

async fn remove(run: &Run) -> Result<()> {
    run.kill()?;
    run.outcome().await.map_err(Error::io("wait for the end of QEMU"))?;
    firmware::stop(&run.dir).await;
    run.dir.remove().map_err(Error::io(format!("remove {}", run.dir.path().display())))
}

/// Opens a disk's overlay, and connects to its source. QEMU inherits both, so the server need admit only root.
pub(super) fn open_overlay(instance: &str, directory: &Path, disk: &DiskSpec) -> Result<(OwnedFd, OwnedFd)> {
    let DiskSource::Nbd { socket, .. } = &disk.source else {
        let problem = format!("{} has an overlay, but no NBD server", disk.id);
        return Err(Error::BadSpec { instance: instance.into(), problem });
    };
    let path = directory.join(&disk.id);
    let file = File::options().read(true).write(!disk.read_only).open(&path);
    let file = file.map_err(Error::io(format!("open {}", path.display())))?;
    let server = UnixStream::connect(socket).map_err(Error::io(format!("connect to {}", socket.display())))?;
    Ok((file.into(), server.into()))
}
