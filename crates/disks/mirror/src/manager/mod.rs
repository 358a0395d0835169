//! The replica manager: runs all replicas of one node.
//!
//! It owns the replication listener, the NBD server and its exports, the kernel DRBD disks, and one task per replica.
//!
//! Its loop follows the replicated state, starting and stopping tasks to match the replicas assigned to this node. Each
//! task opens its replica, feeds it the disk's record, promotes it when the state names this node generation as the
//! primary, and exports it to the run that the state names. Jobs request only what the state does not express: creating
//! and removing files, and the steps of a migration.
//!
//! # Invariants
//! - A replica is promoted only from a state read with a barrier, unless it may continue alone (protocol, 5.6 and 7.6).
//! - An export belongs to one run and is never offered again once that run has ended (W1).
//! - A removed replica is not reopened, even if a stale state still lists it.
//! - A connection reaches a replica only if it comes from the node that has the replica named in its Hello.

mod cuts;
mod error;
mod exports;
mod files;
mod fill;
mod ft;
mod kernel;
mod listeners;
mod provisioning;
mod relocation;
mod rewind;
mod runs;
mod status;
mod stranded;
mod task;
mod verify;
pub mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use model::{DiskId, NodeId, ReplicaId, RunId, State};
use parking_lot::Mutex;
use rpc::Identity;
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinSet;

pub use cuts::{Holders, snapshot_export_name};
pub use error::ReplicaManagerError;
pub use exports::Export;
pub use files::{NewReplica, has_replica, missing_file, root_of};
pub use fill::source_socket;
pub use kernel::{KernelDisk, KernelDriver, RunRole, StartKernelDriver};
pub use listeners::Listeners;
pub use relocation::Destination;
pub use status::{Connection, Delays, DiskState, PeerStatus, ReplicaStatus, Role};
pub use stranded::{Stranded, can_abandon, can_move};

use crate::backing::BootLocation;
use crate::driver::{
    Accepted, Authority, Connector, Driver, DurableStarts, Exchange, Incoming, Lease, Progress, RunDevice, accept,
};
use crate::engine::{Config, Event};
use crate::pacing::Pacer;
use crate::wire::{Frame, RefuseReason};
use exports::Exports;
use files::ReplicaDir;
use nbd::device::Device;
use nbd::{RunOfProcess, Server};
use task::Slot;

/// The NBD socket's name in the run directory.
const SOCKET: &str = "disks.nbd";
/// How long to wait for a newly assigned replica to be opened.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long replicas may take for a clean shutdown when the manager stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Polling interval while waiting for a replica to become durably strict.
const STRICT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a replica may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The configuration of a node's replica manager.
#[derive(Clone, Debug)]
pub struct ReplicaManagerConfig {
    pub node: NodeId,
    /// The node's boot ID, as recorded in the replicated state.
    pub boot: String,
    /// The default root of the replicas: `<disk>/<replica>.data` and `.meta`.
    pub dir: PathBuf,
    /// A directory on a tmpfs, for the boot-scoped files and the NBD socket.
    pub run_dir: PathBuf,
    /// The address of the replication listener.
    pub listen: SocketAddr,
    /// The replication port of the other nodes, at their secondary IP address.
    pub port: u16,
    /// The user and group that may connect to the NBD socket besides root. `None` means those of this process.
    pub user: Option<(u32, u32)>,
    /// Maps an NBD client process to its run, whose disks are the only ones it may open.
    pub runs: RunOfProcess,
    /// Timeouts and limits of the protocol.
    pub engine: Config,
    /// The node's lease, without which strict disks serve no I/O.
    pub lease: Lease,
    /// Whether all replicas are strict, regardless of the replicated state (protocol, 7.3).
    pub strict: watch::Receiver<bool>,
    /// Whether the node is exempt from its lease (protocol, 7.5).
    pub exempt: watch::Receiver<bool>,
    /// Called by each thread of a replica when it starts, to set its priority.
    pub on_thread_start: fn(),
}

/// The state shared between the manager and its tasks.
struct Shared {
    config: ReplicaManagerConfig,
    dir: ReplicaDir,
    boot_location: BootLocation,
    authority: Arc<dyn Authority>,
    connector: Arc<Connector>,
    exports: Exports,
    slots: watch::Sender<Slots>,
    /// Replicas that were or are being removed. They are not opened even if a stale state still lists them.
    removed: Mutex<BTreeSet<ReplicaId>>,
    /// Signals that the set of wanted replicas may have changed.
    changed: Notify,
    /// Limits the cuts that are fetched at a time.
    fetches: Semaphore,
    pacer: Pacer,
    starts: Arc<DurableStarts>,
    /// Those of [`Self::starts`] that are known to be committed.
    recorded_starts: Mutex<model::rewind::Starts>,
    /// The sessions of fault tolerance whose primary has yet to connect.
    expected: ft::Expected,
    /// The disks that this node is filling.
    fills: watch::Sender<fill::Sessions>,
}

/// The replicas of the node.
struct Slots {
    by_disk: BTreeMap<DiskId, Arc<Slot>>,
    /// The manager is shutting down and opens no more replicas.
    closed: bool,
}

/// The manager of a node's replicas. Dropping it stops everything at once, like a crash.
pub struct ReplicaManager {
    shared: Arc<Shared>,
    /// The disks that use kernel DRBD.
    drbd: Arc<dyn KernelDriver>,
    server: Mutex<Option<Server>>,
    tasks: tokio::sync::Mutex<JoinSet<()>>,
}

impl std::fmt::Debug for ReplicaManager {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ReplicaManager").field(&self.shared.config).finish()
    }
}

impl Drop for ReplicaManager {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl ReplicaManager {
    /// Starts accepting peers and guests, and opens the replicas assigned to this node. Must be called within a
    /// multi-threaded tokio runtime.
    pub async fn start(
        config: ReplicaManagerConfig,
        listeners: Listeners,
        identity: Arc<Identity>,
        authority: Arc<dyn Authority>,
        start_kernel_driver: StartKernelDriver,
    ) -> Result<Arc<Self>, ReplicaManagerError> {
        let records = config.run_dir.join("replicas");
        files::create_run_dir(&records)?;
        let listen = |source| ReplicaManagerError::Listen { address: config.listen, source };
        let listener = TcpListener::from_std(listeners.replication).map_err(listen)?;
        let tls = rpc::tls::server_config(&identity)?;
        let exports = Exports::new(config.run_dir.join(SOCKET), config.runs.clone());
        let exported = listeners::exported(&config, &authority.watch().borrow(), exports.table.clone());
        let server = Server::adopt(&listeners::nbd_socket(&config), listeners.nbd, exports.table.clone(), exported)?;

        let shared = Arc::new(Shared {
            dir: ReplicaDir(config.dir.clone()),
            boot_location: BootLocation { directory: records, boot: files::boot_uuid(&config.boot) },
            connector: Arc::new(Connector::new(identity.clone(), config.node, authority.watch(), config.port)),
            authority,
            exports,
            slots: watch::Sender::new(Slots { by_disk: BTreeMap::new(), closed: false }),
            removed: Mutex::default(),
            changed: Notify::new(),
            fetches: Semaphore::new(cuts::MAX_FETCHES),
            pacer: Pacer::default(),
            starts: Arc::default(),
            recorded_starts: Mutex::default(),
            expected: ft::Expected::default(),
            fills: watch::Sender::default(),
            config,
        });
        let drbd = start_kernel_driver(&shared.config, shared.authority.clone())?;
        let mut tasks = JoinSet::new();
        let router = shared.clone();
        let serve = move |peer, accepted| router.clone().serve(peer, accepted);
        tasks.spawn(accept(listener, identity, tls, shared.authority.watch(), serve));
        tasks.spawn(begin(reconcile_replicas(shared.clone())));
        tasks.spawn(rewind::record_starts(shared.clone()));
        Ok(Arc::new(Self { shared, drbd, server: Mutex::new(Some(server)), tasks: tasks.into() }))
    }

    /// Returns the local node's ID.
    pub fn node(&self) -> NodeId {
        self.shared.config.node
    }

    /// Returns the latest state that this node has applied.
    pub fn state(&self) -> Arc<State> {
        self.shared.authority.watch().borrow().clone()
    }

    /// Returns a state that includes everything committed so far, or `None` without a quorum.
    pub async fn barrier_state(&self) -> Option<Arc<State>> {
        self.shared.authority.barrier().await
    }

    /// Whether this node generation is the disk's primary for `run`, according to the latest applied state.
    pub fn is_primary(&self, disk: DiskId, run: RunId) -> bool {
        let state = self.state();
        let me = self.shared.me(&state);
        me.is_some_and(|me| views::find(&state, disk).is_some_and(|(_, mirror)| views::run_of(mirror, me) == Some(run)))
    }

    /// Discards the divergent writes of this node's kernel DRBD replica after a split brain.
    pub fn discard_diverged_in_kernel(&self, disk: DiskId) -> Result<(), ReplicaManagerError> {
        self.drbd.discard_diverged(disk)
    }

    /// Waits until the run may use a kernel DRBD disk, as its owner or, with `standby`, as a migration target. Returns
    /// the device path. After a timeout the device may still become usable.
    pub async fn kernel_device(
        &self,
        disk: DiskId,
        run: RunId,
        standby: bool,
        within: Duration,
    ) -> Result<PathBuf, ReplicaManagerError> {
        let start = tokio::time::Instant::now();
        let role = if standby { RunRole::Incoming(run) } else { RunRole::Serving(run) };
        let found = self.drbd.wait_for(disk, within).await?;
        found.wait_usable(role, within.saturating_sub(start.elapsed())).await
    }

    /// Waits until all replicas of this node are durably strict, as requested through [`ReplicaManagerConfig::strict`].
    /// Unusable replicas are skipped, unless they may hold writes that the other members lack.
    /// After a timeout the replicas may still become strict.
    pub async fn wait_all_strict(&self, within: Duration) -> Result<(), ReplicaManagerError> {
        let start = tokio::time::Instant::now();
        let (what, state) = ("switched to strict mode", self.state());
        for found in self.drbd.all() {
            if views::find(&state, found.id()).is_some_and(|(_, mirror)| mirror.in_sync().len() > 1) {
                found.wait_solo_recorded(what, within.saturating_sub(start.elapsed())).await?;
            }
        }
        let slots = self.shared.slots.borrow().by_disk.clone();
        for (disk, slot) in slots {
            let strict = async {
                let mut drivers = slot.driver.clone();
                let mut progress = slot.progress.subscribe();
                let node = self.node();
                let may_be_ahead = views::find(&state, disk).is_some_and(|(_, mirror)| {
                    let is_primary = mirror.primary.is_some_and(|primary| primary.node == node);
                    is_primary && mirror.is_member_on(node) && mirror.in_sync().len() > 1
                });
                let unusable =
                    |progress: &Progress| !may_be_ahead && (progress.failed.is_some() || progress.backing_failed);
                loop {
                    let opened = tokio::select! {
                        opened = drivers.wait_for(Option::is_some) => opened.ok().and_then(|driver| driver.clone()),
                        _ = progress.wait_for(unusable) => return,
                    };
                    match opened {
                        Some(driver) if driver.report().await.is_none_or(|report| report.status.strict) => return,
                        // It was removed.
                        None => return,
                        Some(_) if unusable(&slot.progress.borrow()) => return,
                        Some(_) => tokio::time::sleep(STRICT_POLL_INTERVAL).await,
                    }
                }
            };
            if tokio::time::timeout_at(start + within, strict).await.is_err() {
                return Err(ReplicaManagerError::TimedOut { disk, what, within, why: slot.failure() });
            }
        }
        Ok(())
    }

    /// Returns the disk as the guest of `run` sees it, for use without NBD.
    pub fn device(&self, disk: DiskId, run: RunId) -> Result<Arc<dyn Device>, ReplicaManagerError> {
        let slot = self.shared.slot(disk);
        match slot.as_ref().and_then(|slot| Some((slot.driver.clone(), slot.current_driver()?))) {
            Some((drivers, driver)) => Ok(self.shared.device(disk, drivers, &driver, run)),
            None => Err(ReplicaManagerError::NotOpen { disk, why: slot.and_then(|it| it.failure()) }),
        }
    }

    /// Returns the status of this node's replicas, sorted by disk.
    pub async fn status(&self) -> Vec<ReplicaStatus> {
        self.status_where(|_| true).await
    }

    /// Like [`Self::status`], but wakes only the replicas of some disks.
    pub async fn status_of(&self, disks: &BTreeSet<DiskId>) -> Vec<ReplicaStatus> {
        self.status_where(|disk| disks.contains(disk)).await
    }

    async fn status_where(&self, is_wanted: impl Fn(&DiskId) -> bool) -> Vec<ReplicaStatus> {
        let state = self.state();
        let mut slots = self.shared.slots.borrow().by_disk.clone();
        slots.retain(|disk, _| is_wanted(disk));
        let queries = slots.iter().map(|(disk, slot)| async {
            let (_, mirror) = views::find(&state, *disk)?;
            let report = match slot.current_driver() {
                Some(driver) => tokio::time::timeout(STATUS_TIMEOUT, driver.report()).await.ok().flatten(),
                None => None,
            };
            let slowdown = self.shared.pacer.for_disk(*disk).slowdown();
            Some(ReplicaStatus::new(*disk, slot.replica, mirror, report.as_ref(), &slot.progress.borrow(), slowdown))
        });
        let mut all: Vec<ReplicaStatus> = futures::future::join_all(queries).await.into_iter().flatten().collect();
        let kernels = self.drbd.all().into_iter().filter(|found| is_wanted(&found.id()));
        all.extend(kernels.filter_map(|found| Some(found.status(views::find(&state, found.id())?.1))));
        all.sort_by_key(|status| status.disk);
        all
    }

    /// Resolves once the manager's locks were free and each replica's thread has run a task. It waits for no device.
    pub async fn ping(&self) {
        drop(self.shared.removed.lock());
        let slots = self.shared.slots.borrow().by_disk.clone();
        let drivers = slots.values().filter_map(|slot| slot.current_driver());
        futures::future::join_all(drivers.map(|driver| driver.runtime().spawn(async {}))).await;
    }

    /// Returns a watch on the progress of a disk's replica, or `None` if this node has none.
    pub fn watch(&self, disk: DiskId) -> Option<watch::Receiver<Progress>> {
        self.shared.slot(disk).map(|slot| slot.progress.subscribe())
    }

    /// Shuts down cleanly. Secondaries send `Bye` to their primaries; primaries keep their role. Running guests are
    /// disconnected without a reply and reconnect to the next manager.
    pub async fn shutdown(&self) {
        let server = self.server.lock().take();
        if let Some(server) = server {
            server.close().await;
        }
        self.drbd.shutdown().await;
        // Stop opening replicas and accepting connections.
        self.tasks.lock().await.shutdown().await;
        let slots = self.shared.close();
        let shutdowns = slots.values().map(|slot| async move {
            if let Some(driver) = slot.current_driver() {
                driver.event(Event::Shutdown);
                let mut progress = slot.progress.subscribe();
                let stopped = async {
                    drop(progress.wait_for(|progress| progress.stopped || progress.failed.is_some()).await);
                    // A primary does not become clean.
                    rewind::raise_durably(&driver).await;
                };
                drop(tokio::time::timeout(SHUTDOWN_TIMEOUT, stopped).await);
            }
            slot.stop().await;
        });
        futures::future::join_all(shutdowns).await;
        rewind::record_briefly(&self.shared).await;
    }

    /// Sends a request to a disk's replica and waits until its progress satisfies `done`.
    async fn wait(
        &self,
        disk: DiskId,
        what: &'static str,
        within: Duration,
        request: impl FnOnce(&Slot, &Driver),
        done: impl Fn(&Progress) -> bool,
    ) -> Result<(Progress, Driver), ReplicaManagerError> {
        let start = tokio::time::Instant::now();
        let (slot, driver) = self.open_slot(disk, within).await?;
        let mut progress = slot.progress.subscribe();
        request(&slot, &driver);
        let waited = tokio::time::timeout_at(start + within, progress.wait_for(|progress| done(progress))).await;
        if let Ok(Ok(progress)) = waited {
            return Ok((progress.clone(), driver));
        }
        Err(ReplicaManagerError::TimedOut { disk, what, within, why: slot.failure() })
    }

    /// Waits until a disk's replica is open.
    async fn open_slot(&self, disk: DiskId, within: Duration) -> Result<(Arc<Slot>, Driver), ReplicaManagerError> {
        let mut slots = self.shared.slots.subscribe();
        let mut found = None;
        let open = async {
            loop {
                found = slots.borrow_and_update().by_disk.get(&disk).cloned();
                let Some(slot) = &found else {
                    slots.changed().await.ok()?;
                    continue;
                };
                let mut drivers = slot.driver.clone();
                let driver = tokio::select! {
                    driver = drivers.wait_for(Option::is_some) => driver.ok().and_then(|driver| driver.clone()),
                    // It may have been replaced by another replica.
                    changed = slots.changed() => { changed.ok()?; None }
                };
                if let Some(driver) = driver {
                    return Some((slot.clone(), driver));
                }
            }
        };
        let opened = tokio::time::timeout(within, open).await.ok().flatten();
        let why = || found.and_then(|slot| slot.failure());
        opened.ok_or_else(|| ReplicaManagerError::NotOpen { disk, why: why() })
    }
}

impl Shared {
    fn slot(&self, disk: DiskId) -> Option<Arc<Slot>> {
        self.slots.borrow().by_disk.get(&disk).cloned()
    }

    /// Returns the disk as the guest of a run sees it. The device keeps working when the replica is reopened.
    fn device(
        self: &Arc<Self>,
        disk: DiskId,
        drivers: watch::Receiver<Option<Driver>>,
        driver: &Driver,
        run: RunId,
    ) -> Arc<dyn Device> {
        fill::wrap(self, disk, run, self.mirror_device(disk, drivers, driver, run))
    }

    /// Like [`Self::device`], but what is not filled yet reads as zeroes.
    fn mirror_device(
        &self,
        disk: DiskId,
        drivers: watch::Receiver<Option<Driver>>,
        driver: &Driver,
        run: RunId,
    ) -> Arc<dyn Device> {
        let runtime = driver.runtime().clone();
        Arc::new(RunDevice { disk, drivers, size: driver.size().into(), states: self.authority.watch(), run, runtime })
    }

    /// Takes all slots and prevents new ones.
    fn close(&self) -> BTreeMap<DiskId, Arc<Slot>> {
        let mut taken = BTreeMap::new();
        self.slots.send_modify(|slots| {
            slots.closed = true;
            taken = std::mem::take(&mut slots.by_disk);
        });
        taken
    }

    fn me(&self, state: &State) -> Option<model::NodeGeneration> {
        let node = self.config.node;
        views::current_generation(state, node, &self.config.boot)
            .map(|generation| model::NodeGeneration { node, generation })
    }

    async fn serve(self: Arc<Self>, peer: NodeId, accepted: Accepted) {
        match accepted {
            Accepted::Link(incoming) => self.route(peer, incoming).await,
            Accepted::Fetch(request) => cuts::serve(self, peer, request).await,
            Accepted::Checkpoints(session, stream) => self.expected.route(peer, session, stream),
        }
    }

    /// Passes a connection to the replica that it names, if the peer node has the replica that it claims to be.
    async fn route(&self, peer: NodeId, incoming: Incoming) {
        let hello = &incoming.hello;
        let state = self.authority.watch().borrow().clone();
        let is_peer = views::find(&state, hello.disk)
            .and_then(|(_, mirror)| mirror.replicas.get(&hello.from))
            .is_some_and(|replica| replica.node == peer);
        let slot = self.slot(hello.disk).filter(|slot| is_peer && slot.replica == hello.to);
        let is_unusable = slot.as_ref().is_some_and(|slot| slot.progress.borrow().unusable);
        match slot.and_then(|slot| slot.current_driver()) {
            Some(driver) => driver.incoming(incoming),
            // A closed connection would leave it a member while the guest is idle, and a takeover could choose it (O8).
            None if is_unusable => {
                let refusal = Frame::Refused { epoch: hello.epoch, reason: RefuseReason::Failed };
                // The primary connects again if this does not arrive.
                drop(Exchange(incoming.stream).send(&refusal).await);
            }
            None => {
                tracing::debug!(disk = %hello.disk, %peer, "dropped a replication connection: the replica is not open here, or the peer has no replica of the disk")
            }
        }
    }
}

/// Runs an endless reconciliation loop up to its first wait, so that no request finds the node without its disks.
pub fn begin<F: Future<Output = ()>>(reconcile: F) -> std::pin::Pin<Box<F>> {
    let mut reconcile = Box::pin(reconcile);
    futures::FutureExt::now_or_never(&mut reconcile);
    reconcile
}

/// Starts and stops replica tasks to match the replicated state.
async fn reconcile_replicas(shared: Arc<Shared>) {
    let mut states = shared.authority.watch();
    let mut stopping = JoinSet::new();
    loop {
        let mut wanted = views::replicas_on(&states.borrow_and_update(), shared.config.node);
        shared.pacer.set_enabled(states.borrow().is_pacing(shared.config.node));
        wanted.retain(|_, replica| !shared.removed.lock().contains(replica));
        let mut gone = Vec::new();
        shared.slots.send_if_modified(|slots| {
            if slots.closed {
                return false;
            }
            let before = std::mem::take(&mut slots.by_disk);
            let (kept, others): (BTreeMap<_, _>, BTreeMap<_, _>) =
                before.into_iter().partition(|(disk, slot)| wanted.get(disk) == Some(&slot.replica));
            slots.by_disk = kept;
            gone.extend(others.into_values());
            let mut changed = !gone.is_empty();
            for (disk, replica) in wanted {
                slots.by_disk.entry(disk).or_insert_with(|| {
                    changed = true;
                    Arc::new(Slot::start(shared.clone(), disk, replica))
                });
            }
            changed
        });
        for slot in gone {
            stopping.spawn(async move { slot.stop().await });
        }
        while stopping.try_join_next().is_some() {}
        tokio::select! {
            changed = states.changed() => if changed.is_err() {
                // The authority is gone, so the process is shutting down.
                std::future::pending::<()>().await;
            },
            () = shared.changed.notified() => {}
        }
    }
}
