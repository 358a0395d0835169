//! Runs virtual machines on this node.
//!
//! A [`Hypervisor`] starts, pauses, stops and monitors *runs*. A run is one execution of an instance on one node. Its
//! unique ID keeps the leftovers of an earlier run (a process, a socket, a disk connection) from being mistaken for the
//! current one's. [`Qemu`] and [`Xen`] are the real drivers; [`Fake`] only records state.
//!
//! Guests do not depend on the daemon: QEMU runs in its own session, Xen domains belong to the hypervisor, and the
//! run's directory has everything that a later daemon needs to [adopt](Hypervisor::adopt) them.

pub mod accel;
mod console;
mod error;
mod fake;
mod firmware;
mod guest;
mod host;
mod logs;
mod machine;
mod migration;
mod nbd;
mod qemu;
mod rbd;
mod rundir;
mod session;
mod state;
mod table;
mod xen;

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::net::UnixStream;
use tokio::sync::{broadcast, watch};

pub use accel::{Accelerator, AcceleratorKind};
pub use console::{ConsoleStream, Halt};
pub use error::{Error, GuestAgentError, QmpError, Result};
pub use fake::{Fake, FakeConfig};
pub use firmware::{FirmwareState, HELPER_COMMAND, OWN_SECURE_BOOT_TEMPLATE, Ovmf, check_swtpm, run_helper, try_swtpm};
pub use guest::{GuestAgentState, GuestFileSystem, GuestReport};
pub use logs::{cap_logs, try_logs};
pub use machine::{
    Aio, Boot, Chipset, DiskBus, DiskLabels, DiskLimits, DiskSource, DiskSpec, MAX_DISKS, MAX_NICS, MachineSpec,
    NicModel, NicPort, NicSpec, Plug, QemuOptions, QemuUser, RebootBehavior, ScsiController, Seed, Vnc, VncTls,
    XenOptions,
};
pub use migration::{MigrateOptions, Migrated, MigrationPhase, MigrationProgress};
pub use qemu::{
    CapturedDisk, DiskUsage, DiskUsages, GUEST_AGENT_PORT, LATENCY_BOUNDS_US, Latency, Offer, Qemu, QemuConfig,
    TestGuest, probe_session_support, run_of_process,
};
pub use rbd::RbdImage;
pub use session::{NicSockets, RemusOutput, SessionOptions, SessionSupport};
pub use state::{Adopted, Event, EventKind, Gone, LiveState, NodeInfo, Running, Shutdown, StopReason};
pub use vm_handle::{Domain, Pidfd, ProcessId, Usage, VmHandle, VmId};
pub use xen::{Xen, XenConfig, remus_stream};

/// A driver that runs virtual machines on this node.
///
/// Runs are identified by their run ID. All methods may be called concurrently, and dropping a future never leaves a
/// half-created run.
///
/// A live migration has a source ([`migrate_out`](Self::migrate_out)) and a destination
/// ([`start_incoming`](Self::start_incoming), [`accept`](Self::accept)). The caller gives each a connected stream
/// socket, either directly connected or relayed in both directions, including end of stream. When both sides are done
/// the guest runs on neither: the caller resumes one and destroys the other.
#[async_trait]
pub trait Hypervisor: Send + Sync {
    /// Returns the driver's name as in Ganeti's `-H`: `kvm`, `xen-pvm`, `xen-hvm`, `fake`.
    fn name(&self) -> &'static str;

    /// Creates the machine, *paused*, and returns when it accepts commands.
    ///
    /// No guest instruction runs before [`resume`](Self::resume), so the run can first be registered with the guard.
    /// Starting an existing run returns it unchanged.
    ///
    /// # Errors
    /// [`Error::AlreadyRunning`] if the instance has another run here; [`Error::BadSpec`]; [`Error::Start`] with the
    /// end of the hypervisor's log. After an error nothing of the run is left.
    async fn start(&self, spec: &MachineSpec) -> Result<Running>;

    /// Whether the driver has [`try_start`](Self::try_start).
    fn has_trial(&self) -> bool {
        false
    }

    /// Creates the machine as [`start`](Self::start) does, and destroys it. It is in no list, event or log, and does
    /// not outlive this process. Fails as `start` would.
    async fn try_start(&self, _spec: &MachineSpec) -> Result<()> {
        Err(unsupported("try a start", self.name()))
    }

    /// Boots a machine for a test, after the previous one has ended. Like that of [`try_start`](Self::try_start), it is
    /// in no list, event or log. [`node_info`](Self::node_info) counts its memory as free, so the caller must drop it
    /// as soon as another machine is to start.
    async fn start_test(&self, _spec: &MachineSpec) -> Result<TestGuest> {
        Err(unsupported("boot a backup without restoring it", self.name()))
    }

    /// Resumes or wakes the guest, unless it runs. Fails with [`Error::WrongState`] if an incoming migration is incomplete.
    async fn resume(&self, run: &str) -> Result<()>;

    /// Stops the guest's vCPUs, keeping its memory and devices. Does nothing if it is paused. Fails with
    /// [`Error::WrongState`] during a migration, which must be cancelled first.
    async fn pause(&self, run: &str) -> Result<()>;

    /// Asks the guest to shut down, through its agent or by the ACPI power button, and waits up to `timeout` for it to exit.
    ///
    /// After [`Shutdown::TimedOut`] the guest is still running and may shut down later.
    async fn shutdown(&self, run: &str, timeout: Duration) -> Result<Shutdown>;

    /// Whether a run has ended because its guest powered off without having been asked to. True from before the run
    /// leaves the [`list`](Self::list) until it is [destroyed](Self::destroy), also for a later daemon.
    fn has_powered_off(&self, _run: &str) -> bool {
        false
    }

    /// Resets the machine, as its reset button would.
    async fn reset(&self, run: &str) -> Result<()>;

    /// Notifies the running guest that a disk has grown. `disk` is the disk as the run was started with it; its source
    /// must already have `bytes`. Idempotent. Fails with [`Error::Qmp`]; the guest keeps running with either size.
    async fn resize_disk(&self, run: &str, disk: &DiskSpec, bytes: u64) -> Result<()>;

    /// Sets the guest's balloon target to `mib`. The guest complies asynchronously if it has a balloon driver, and
    /// [`Running::balloon_mib`] follows. Fails with [`Error::BadSpec`] if `mib` exceeds its initial memory.
    async fn balloon(&self, run: &str, mib: u64) -> Result<()>;

    /// Hot-plugs a device into a free slot.
    ///
    /// # Errors
    /// [`Error::Qmp`], after which the device must be [unplugged](Self::unplug); [`Error::Io`] if the hypervisor does
    /// not support it.
    async fn plug(&self, _run: &str, _what: Plug<'_>) -> Result<()> {
        Err(unsupported("add a device", self.name()))
    }

    /// Asks the guest to release a NIC or a disk, and waits until the device is removed. Idempotent. Fails with
    /// [`Error::Io`] if the guest does not release it or the hypervisor does not support it.
    async fn unplug(&self, _run: &str, _id: &str) -> Result<()> {
        Err(unsupported("remove a device", self.name()))
    }

    /// Replaces the limits on a guest's disk I/O. Fails with [`Error::Io`] if the hypervisor does not support limits.
    async fn limit_disks(&self, _run: &str, _limits: DiskLimits) -> Result<()> {
        Err(unsupported("limit disk I/O", self.name()))
    }

    /// Returns whether a run, or else the installed hypervisor, can take part in a session of fault tolerance.
    async fn session_support(&self, _run: Option<&str>) -> Result<SessionSupport> {
        Err(unsupported("protect a guest", self.name()))
    }

    /// Diverts a running guest's frames and sends its memory. Returns when the stream's reader can request checkpoints.
    ///
    /// The run counts as running until [`end_session`](Self::end_session), and can be neither paused nor migrated.
    /// That call is also needed after an error, and if the future is dropped.
    ///
    /// # Errors
    /// [`Error::TooSlow`] if the first copy does not converge; [`Error::WrongState`] unless the guest runs.
    async fn begin_session(&self, _run: &str, _options: SessionOptions) -> Result<()> {
        Err(unsupported("protect a guest", self.name()))
    }

    /// Creates the outputs of a session whose checkpoints Remus takes, one every `interval`. Needs
    /// [`end_session`](Self::end_session) as [`begin_session`](Self::begin_session) does.
    async fn prepare_remus_session(&self, _run: &str, _interval: Duration) -> Result<RemusOutput> {
        Err(unsupported("protect a guest with Remus", self.name()))
    }

    /// Diverts the guest's frames and sends its memory, once their reader has opened those outputs.
    async fn begin_remus_session(&self, _run: &str) -> Result<()> {
        Err(unsupported("protect a guest with Remus", self.name()))
    }

    /// Undoes whatever was done to begin a session, by this daemon or an earlier one. The guest then
    /// runs, and its frames leave directly. Idempotent; an unknown run is not an error.
    async fn end_session(&self, _run: &str) -> Result<()> {
        Ok(())
    }

    /// Whether a run has ended during a session, although neither its guest nor [`destroy`](Self::destroy) has ended it.
    /// True from before the run leaves the [`list`](Self::list) until [`end_session`](Self::end_session).
    fn has_died_in_session(&self, _run: &str) -> bool {
        false
    }

    /// Makes a run in [`LiveState::Incoming`] a standby VM, which reads checkpoints from `stream`. Returns at once.
    async fn stand_by(&self, _run: &str, _stream: OwnedFd) -> Result<()> {
        Err(unsupported("keep a standby VM", self.name()))
    }

    /// Waits until a standby VM has read the end of its stream, and can be resumed. Fails like [`accept`](Self::accept).
    async fn wait_until_loaded(&self, _run: &str, _timeout: Duration) -> Result<()> {
        Err(unsupported("keep a standby VM", self.name()))
    }

    /// Returns what a run's guest agent has last reported, without waiting; `None` if the run has no channel for one.
    fn guest_report(&self, _run: &str) -> Option<GuestReport> {
        None
    }

    /// Returns the file systems that a run's guest agent has last reported, without waiting; `None` if they are unknown.
    fn guest_file_systems(&self, _run: &str) -> Option<Vec<GuestFileSystem>> {
        None
    }

    /// Has the guest's clock corrected as soon as its agent answers, after a pause that the hypervisor does not know of.
    fn correct_clock(&self, _run: &str) {}

    /// Fails unless a freeze is known to leave the guest's own backups intact. It changes nothing in the guest.
    async fn check_freeze(&self, _run: &str) -> Result<()> {
        Ok(())
    }

    /// Freezes the guest's file systems. They are thawed after `duration`, even if the daemon restarts. If they are
    /// frozen already, only the deadline changes. After an error they are thawed as soon as the agent answers.
    async fn freeze(&self, _run: &str, _duration: Duration) -> Result<()> {
        Err(unsupported("freeze a guest", self.name()))
    }

    /// Thaws the guest's file systems, and returns whether they were frozen from the last [`freeze`](Self::freeze)
    /// until a call of this method. Idempotent.
    async fn thaw(&self, _run: &str) -> Result<bool> {
        Err(unsupported("thaw a guest", self.name()))
    }

    /// Begins to keep the old data of these disks, in place of an earlier capture, and returns the NBD socket that
    /// exports them as they are now. After an error, call [`end_capture`](Self::end_capture).
    async fn begin_capture(&self, _run: &str, _disks: Vec<CapturedDisk>) -> Result<PathBuf> {
        Err(unsupported("keep the old data of disks", self.name()))
    }

    /// Ends a run's capture, if the run exists and has one. Its clients are disconnected.
    async fn end_capture(&self, _run: &str) -> Result<()> {
        Ok(())
    }

    /// Connects to a run's VNC server, which skips its password and TLS for this client. Returns `None` if the run has
    /// no such server.
    async fn screen(&self, _run: &str) -> Result<Option<UnixStream>> {
        Ok(None)
    }

    /// Returns a picture of a run's screen, as PNG. Fails if the guest has no graphics card.
    async fn picture(&self, _run: &str) -> Result<Vec<u8>> {
        Err(unsupported("take a picture of a screen", self.name()))
    }

    /// Returns the I/O of all guests' disks, by run, if the hypervisor counts it.
    async fn disk_usage(&self) -> BTreeMap<String, DiskUsages> {
        BTreeMap::new()
    }

    /// Returns the CPU models and machine types that guests can have here. The query continues if the future is dropped.
    /// Fails with [`Error::MissingBinary`] or [`Error::Capabilities`].
    async fn offer(&self) -> Result<Arc<Offer>> {
        Err(unsupported("list CPU models", self.name()))
    }

    /// Kills the run without asking the guest, and waits until it is gone. Aborts a start in progress. An unknown run
    /// is not an error. Fails with [`Error::NotGone`] if the killed process is stuck in the kernel.
    async fn destroy(&self, run: &str) -> Result<()>;

    /// Creates the destination of a migration, in [`LiveState::Incoming`]. Otherwise like [`start`](Self::start).
    ///
    /// Everything that the guest can see must match the source, and `spec.machine` must be the source's
    /// [`Running::machine`]. Disks are opened and probed, but not written until the run is resumed.
    ///
    /// # Errors
    /// Those of `start`; [`Error::BadSpec`] if `spec.machine` is not set.
    async fn start_incoming(&self, spec: &MachineSpec) -> Result<Running>;

    /// Receives the guest's memory over a connected stream socket, and returns when the run can be resumed, without
    /// doing so.
    ///
    /// # Errors
    /// [`Error::Migration`] if the source disconnected, sent an incompatible stream, or exceeded `timeout`. A run that
    /// failed after receiving data has exited; one that timed out must be destroyed.
    async fn accept(&self, run: &str, stream: OwnedFd, timeout: Duration) -> Result<()>;

    /// Sends the running guest's memory over a connected stream socket to a run that [`accept`](Self::accept)s it, and
    /// returns when the destination has all of it. The guest is then paused here ([`LiveState::PostMigrate`]) with its
    /// writes on its disks, and neither side resumes by itself.
    ///
    /// `progress` is updated a few times per second. Dropping the future does not cancel the migration.
    ///
    /// # Errors
    /// After [`Error::Migration`] (failure or timeout) or [`Error::Cancelled`] the guest keeps running here, unless its
    /// run has ended. [`Error::WrongState`] if it cannot be migrated in its current state.
    async fn migrate_out(
        &self,
        run: &str,
        stream: OwnedFd,
        options: &MigrateOptions,
        progress: watch::Sender<MigrationProgress>,
    ) -> Result<Migrated>;

    /// Cancels an outgoing migration and waits for it to stop; the guest keeps running. Does nothing unless the run is
    /// [`LiveState::Migrating`], so it may just have reached [`LiveState::PostMigrate`]. Fails with
    /// [`Error::Migration`] if the migration does not stop within a few seconds.
    async fn migrate_cancel(&self, run: &str) -> Result<()>;

    /// Announces the guest's MAC addresses, so that switches learn that it now runs on this node.
    async fn announce(&self, run: &str) -> Result<()>;

    /// Returns the runs on this node with their current states, sorted by ID.
    async fn list(&self) -> Vec<Running>;

    /// Attaches to the serial console. All attached clients see the output and may type. The stream starts with recent
    /// output and ends when the run ends.
    async fn console(&self, run: &str) -> Result<ConsoleStream>;

    /// Subscribes to run events. A receiver that gets `Lagged` should resynchronize with [`list`](Self::list).
    fn events(&self) -> broadcast::Receiver<Event>;

    /// Returns the node's resources.
    async fn node_info(&self) -> Result<NodeInfo>;

    /// Returns the problems that keep this node from running guests, one sentence each.
    async fn verify(&self) -> Vec<String>;

    /// Returns the hypervisor's version for display, e.g. `10.0.2 (Debian 1:10.0.2+ds-2)`.
    async fn version(&self) -> Result<String>;

    /// Adopts the runs of a previous daemon: live ones appear in [`list`](Self::list), even if they are
    /// [unmanaged](Running::unmanaged), and the leftovers of the others are removed. Called once, before any start.
    async fn adopt(&self) -> Result<Adopted>;
}

fn unsupported(what: &str, hypervisor: &str) -> Error {
    Error::io(format!("{what} under {hypervisor}"))(std::io::ErrorKind::Unsupported.into())
}
