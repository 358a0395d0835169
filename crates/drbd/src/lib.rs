//! The other driver of mirrored disks: the kernel's DRBD 8.4, for those who have the module.
//!
//! The kernels copy the data; when which node is primary, and goes on without the other, is decided by the same log as for the
//! disks of this program. So kernel DRBD can't split its brain either:
//!
//! ```text
//!  log ──► rules ──► drbdadm ──► kernel ◄──── replication ────► kernel of the other node
//!   ▲        ▲                    │  │
//!   │        └──── /proc/drbd ◄───┘  │ "I have lost the other node"
//!   └── Outdate ◄── daemon ◄── `cardume drbd-fence` ◄┘
//! ```
//!
//! Devices go on without the daemon. What was to be decided meanwhile waits for the next one, and the guest with it.

mod content;
mod disk;
mod fence;
mod marks;
mod resource;
mod rules;
mod seen;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use model::{DiskId, NodeId, ReplicaId, State};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use fence::ask;
pub use seen::{ModuleError, minors_in_use};

use disk::Disk;
use mirror::driver::Authority;
use mirror::keeper::{KeeperConfig, KeeperError, KernelDisk, KernelDriver, Part};

/// The socket on which is asked whether the other node is outdated, in the run directory.
const SOCKET: &str = "drbd.sock";

/// Whether this node's kernel has the DRBD that is known here.
///
/// # Errors
/// [`ModuleError`] with what is missing.
pub fn check() -> Result<(), ModuleError> {
    let text = std::fs::read_to_string(seen::PROC).map_err(|_| ModuleError::Missing)?;
    seen::check(&text)
}

/// MiB of a block device for a disk of so many: DRBD keeps its own data behind those of the guest, a bit for each 4 KiB and a
/// little more.
pub fn with_metadata(size_mib: u64) -> u64 {
    size_mib + size_mib / (32 * 1024) + 1
}

/// What all disks of a node's kernel need.
pub(crate) struct Place {
    pub node: NodeId,
    /// Name of its boot, as the state has it.
    pub boot: String,
    /// Where it is written down what replicas there are: `<disk>/<replica>.drbd`.
    pub folder: PathBuf,
    /// What doesn't outlive the kernel.
    pub run_dir: PathBuf,
    pub authority: Arc<dyn Authority>,
    /// Whether all replicas are strict, whatever the log says (protocol, 7.3).
    pub strict: watch::Receiver<bool>,
    /// Whether the node is exempt from its lease (protocol, 7.5).
    pub exempt: watch::Receiver<bool>,
    /// How long a primary in manual mode waits for the log before it goes on alone; `None`: for ever.
    pub alone_after: Option<Duration>,
    /// Replicas that were removed, or are being: they are left alone, whatever an old state says.
    pub removed: Mutex<BTreeSet<ReplicaId>>,
}

impl Place {
    fn removed(&self) -> MutexGuard<'_, BTreeSet<ReplicaId>> {
        self.removed.lock()
    }
}

/// The disks of a node that its kernel replicates. Dropping it ends nothing but the decisions.
pub(crate) struct Drbd {
    place: Arc<Place>,
    disks: watch::Sender<BTreeMap<DiskId, Arc<Disk>>>,
    tasks: Mutex<JoinSet<()>>,
}

/// Starts the driver for this node's kernel DRBD disks. It is a [`mirror::keeper::StartKernelDriver`].
///
/// # Errors
/// Fails if the socket of the fence-peer handler cannot be bound.
pub fn start(config: &KeeperConfig, authority: Arc<dyn Authority>) -> Result<Arc<dyn KernelDriver>, KeeperError> {
    let place = Place {
        node: config.node,
        boot: config.boot.clone(),
        folder: config.folder.clone(),
        run_dir: config.run_dir.clone(),
        authority,
        strict: config.strict.clone(),
        exempt: config.exempt.clone(),
        alone_after: config.engine.continue_alone.then(|| Duration::from_millis(config.engine.t_out_manual_ms)),
        removed: Mutex::default(),
    };
    let path = place.run_dir.join(SOCKET);
    let failed = |source| KeeperError::Folder { attempt: "listen on", path: path.clone(), source };
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    let listener = UnixListener::bind(&path).map_err(failed)?;
    let drbd = Arc::new(Drbd { place: Arc::new(place), disks: watch::Sender::default(), tasks: Mutex::default() });
    let mut tasks = JoinSet::new();
    tasks.spawn(follow(drbd.place.clone(), drbd.disks.clone()));
    tasks.spawn(answer(listener, drbd.place.clone()));
    *drbd.tasks.lock() = tasks;
    Ok(drbd)
}

#[async_trait]
impl KernelDriver for Drbd {
    fn disk(&self, disk: DiskId) -> Option<Arc<dyn KernelDisk>> {
        Some(self.disks.borrow().get(&disk)?.clone())
    }

    async fn wait_for(&self, disk: DiskId, within: Duration) -> Result<Arc<dyn KernelDisk>, KeeperError> {
        let mut disks = self.disks.subscribe();
        let found = tokio::time::timeout(within, disks.wait_for(|disks| disks.contains_key(&disk))).await;
        let found = found.ok().and_then(|disks| disks.ok()?.get(&disk).cloned());
        Ok(found.ok_or(KeeperError::NotOpen { disk, why: None })?)
    }

    fn has(&self, disk: DiskId, replica: ReplicaId) -> bool {
        marks::is_noted(&self.place, disk, replica)
    }

    fn create(&self, disk: DiskId, replica: ReplicaId, device: &std::path::Path) -> Result<(), KeeperError> {
        marks::note_new(&self.place, disk, replica, device)?;
        self.place.removed().remove(&replica);
        Ok(())
    }

    async fn remove(&self, disk: DiskId, replica: ReplicaId) -> Result<(), KeeperError> {
        self.place.removed().insert(replica);
        let mut removed = None;
        self.disks.send_if_modified(|disks| {
            removed = disks.remove(&disk);
            removed.is_some()
        });
        if let Some(removed) = removed {
            removed.stop().await;
        }
        marks::forget(&self.place, disk, replica).await
    }

    fn give_up(&self, disk: DiskId) -> Result<(), KeeperError> {
        let missing = || KeeperError::Drbd { disk, why: "this node has no replica of the disk".to_owned() };
        let replica = self.disks.borrow().get(&disk).ok_or_else(missing)?.replica;
        marks::give_up(&self.place, disk, replica)
    }

    fn all(&self) -> Vec<Arc<dyn KernelDisk>> {
        self.disks.borrow().values().map(|disk| disk.clone() as _).collect()
    }

    async fn shutdown(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        let disks = self.disks.borrow().clone();
        for disk in disks.values() {
            disk.stop().await;
        }
    }
}

/// The replicas of the kernel's DRBD that the state gives to a node, with the numbers of their devices.
fn replicas_on(state: &State, node: NodeId) -> BTreeMap<DiskId, (ReplicaId, u32)> {
    let disks = state.instances.values().flat_map(|instance| &instance.disks);
    let mirrors = disks.filter_map(|disk| Some((disk.id, disk.mirror.as_ref()?)));
    mirrors.filter_map(|(disk, mirror)| Some((disk, (mirror.replica_on(node)?.0, mirror.kernel?.minor)))).collect()
}

/// Looks after the disks that the state gives to this node, and no others.
async fn follow(place: Arc<Place>, disks: watch::Sender<BTreeMap<DiskId, Arc<Disk>>>) {
    let mut states = place.authority.watch();
    let mut ending = JoinSet::new();
    loop {
        let mut wanted = replicas_on(&states.borrow_and_update(), place.node);
        wanted.retain(|_, (replica, _)| !place.removed().contains(replica));
        disks.send_if_modified(|disks| {
            let stays = |it: &Disk| wanted.get(&it.id).is_some_and(|(replica, _)| *replica == it.replica);
            let (kept, gone): (BTreeMap<_, _>, BTreeMap<_, _>) =
                std::mem::take(disks).into_iter().partition(|(_, it)| stays(it));
            *disks = kept;
            let mut changed = !gone.is_empty();
            for it in gone.into_values() {
                let place = place.clone();
                ending.spawn(async move { it.end(&place).await });
            }
            for (disk, (replica, minor)) in wanted {
                disks.entry(disk).or_insert_with(|| {
                    changed = true;
                    Disk::start(place.clone(), disk, replica, minor)
                });
            }
            changed
        });
        while ending.try_join_next().is_some() {}
        if states.changed().await.is_err() {
            // The log is gone, and the daemon with it.
            std::future::pending::<()>().await;
        }
    }
}

/// Answers who asks whether the other node of a disk is outdated.
async fn answer(listener: UnixListener, place: Arc<Place>) {
    let mut asked = JoinSet::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections from DRBD's fence-peer handler");
                tokio::time::sleep(Duration::from_secs(1)).await;
                continue;
            }
        };
        while asked.try_join_next().is_some() {}
        let place = place.clone();
        asked.spawn(async move {
            // Who got no answer asks again.
            if let Err(error) = answer_one(stream, &place).await {
                tracing::debug!(%error, "cannot reply to DRBD's fence-peer handler");
            }
        });
    }
}

async fn answer_one(mut stream: UnixStream, place: &Place) -> std::io::Result<()> {
    let mut line = String::new();
    BufReader::new(&mut stream).read_line(&mut line).await?;
    let disk = line.trim().parse().map(DiskId).map_err(std::io::Error::other)?;
    let fenced = place.fence(disk).await;
    tracing::info!(%disk, ?fenced, "kernel DRBD lost its peer");
    stream.write_all(fenced.word().as_bytes()).await
}
