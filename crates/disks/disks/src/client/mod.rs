//! The daemon's side: one task keeps the disk process up to date, and another answers its requests to the Raft log.
//!
//! # Invariants
//! - Before a call is sent or a barrier is answered, the disk process has everything that the daemon knew (K4).
//! - A call whose connection breaks is repeated on the next disk process.

mod calls;
mod device;
mod sessions;
mod snapshot;
mod updates;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use guard::GuardLink;
use mirror::driver::Authority;
use model::{DiskId, NodeId, RunId, State, Uuid};
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

pub use self::device::RemoteDisk;
use self::updates::Embedded;
use crate::wire::{self, AUTHORITY_SOCKET, CONTROL_SOCKET, Call, Connection, RaftRequest, Request, Settings};
use crate::{Error, POOL, Result};

/// How long to wait for a disk process. The guard replaces a hung one sooner, unless the lease is longer than this.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(20);
/// How many disk processes a call is sent to, in case it is what ends them.
const CALL_ATTEMPTS: u32 = 3;

/// The daemon's Raft log.
pub trait Source: Authority {
    /// Returns the index of the last applied entry, and its state. No state that [`Authority`] has returned is newer.
    fn latest(&self) -> (u64, Arc<State>);
}

/// What the disk process gets from the daemon.
pub struct ClientConfig {
    /// The node's run directory.
    pub run_dir: PathBuf,
    /// What does not change.
    pub settings: Settings,
    /// The Raft log.
    pub source: Arc<dyn Source>,
    /// The guard, which starts the disk process.
    pub guard: Arc<GuardLink>,
    /// Whether all replicas are strict (protocol, 7.3).
    pub strict: watch::Receiver<bool>,
    /// Whether the node is exempt from its lease (7.5).
    pub exempt: watch::Receiver<bool>,
    /// Changes whenever the node's identity on disk does.
    pub certificates: watch::Receiver<Option<Uuid>>,
}

/// The daemon's handle to the replica manager. The disk process keeps serving when it is dropped.
pub struct DiskClient {
    shared: Arc<Shared>,
    updates: Mutex<JoinSet<()>>,
    _authority: JoinSet<()>,
}

struct Shared {
    config: ClientConfig,
    /// See [`guard::disks::directory`].
    dir: PathBuf,
    /// Counts the requests for an update.
    requested: watch::Sender<u64>,
    /// That count when the last answered update was made, and the answer.
    answered: watch::Sender<(u64, Result<()>)>,
    /// The last run that has ended, per disk. A new disk process does not know it.
    ended: parking_lot::Mutex<BTreeMap<DiskId, RunId>>,
    embedded: parking_lot::Mutex<Option<Embedded>>,
}

impl DiskClient {
    /// Adopts the running disk process or has one started, and waits until its replica manager runs.
    pub async fn start(config: ClientConfig) -> Result<Arc<Self>> {
        let dir = guard::disks::create_directory(&config.run_dir).map_err(Error::at(&config.run_dir))?;
        let socket = dir.join(AUTHORITY_SOCKET);
        let listener = POOL.run(async move { guard::Listener::bind(&socket).map_err(Error::at(&socket)) }).await?;
        let shared = Arc::new(Shared {
            config,
            dir,
            requested: watch::Sender::new(0),
            answered: watch::Sender::new((0, Ok(()))),
            ended: parking_lot::Mutex::default(),
            embedded: parking_lot::Mutex::default(),
        });
        let (mut updates, mut authority, answering) = (JoinSet::new(), JoinSet::new(), Arc::clone(&shared));
        POOL.spawn_in(&mut updates, Arc::clone(&shared).send_updates());
        POOL.spawn_in(&mut authority, async move {
            match wire::accept(listener, &mut JoinSet::new(), |it| Arc::clone(&answering).answer(it)).await {}
        });
        shared.update().await?;
        Ok(Arc::new(Self { shared, updates: updates.into(), _authority: authority }))
    }

    /// Stops updating the disk process. If this daemon serves the disks itself, it closes the replicas.
    pub async fn disconnect(&self) {
        self.updates.lock().await.shutdown().await;
        let stopped = Error("the daemon of this node is being stopped".into());
        self.shared.answered.send_modify(|answered| *answered = (u64::MAX, Err(stopped)));
        let embedded = self.shared.embedded.lock().take();
        if let Some(embedded) = embedded {
            embedded.stop().await;
        }
    }

    /// Returns the local node's ID.
    pub fn node(&self) -> NodeId {
        self.shared.config.settings.node
    }

    /// Returns the latest state that this node has applied.
    pub fn state(&self) -> Arc<State> {
        self.shared.config.source.latest().1
    }

    /// Returns a state that includes everything committed so far, or `None` without a quorum.
    pub async fn barrier_state(&self) -> Option<Arc<State>> {
        self.shared.config.source.barrier().await
    }

    async fn call<T: DeserializeOwned + Send + 'static>(&self, call: Call) -> Result<T> {
        let (shared, request) = (Arc::clone(&self.shared), Request::Call(call));
        POOL.run(async move {
            for _ in 0..CALL_ATTEMPTS {
                shared.update().await?;
                let reply = async { shared.open(&request).await?.receive::<Result<T>>().await };
                match reply.await {
                    Ok(result) => return result,
                    Err(error) => tracing::warn!(%error, ?request, "the disk process has not answered"),
                }
            }
            Err(unavailable())
        })
        .await
    }
}

impl Shared {
    /// Waits until the disk process has what this daemon knows now.
    async fn update(&self) -> Result<()> {
        self.requested.send_modify(|count| *count += 1);
        let (wanted, mut answered) = (*self.requested.borrow(), self.answered.subscribe());
        let timeout = PROCESS_TIMEOUT.max(Duration::from_millis(self.config.source.latest().1.lease_ms().into()));
        match tokio::time::timeout(timeout, answered.wait_for(|(count, _)| *count >= wanted)).await {
            Ok(Ok(answered)) => answered.1.clone(),
            _ => Err(unavailable()),
        }
    }

    async fn open(&self, request: &Request) -> io::Result<Connection> {
        Connection::open(&self.dir.join(CONTROL_SOCKET), request).await
    }

    async fn answer(self: Arc<Self>, mut connection: Connection) -> io::Result<()> {
        let source = &self.config.source;
        match connection.receive().await? {
            RaftRequest::Propose { incarnation, command } => {
                connection.reply(source.propose(incarnation, *command)).await
            }
            RaftRequest::Barrier => {
                connection.reply(async { source.barrier().await.is_some() && self.update().await.is_ok() }).await
            }
        }
    }
}

fn unavailable() -> Error {
    Error(
        "this node's disk process does not answer, so the outcome is unknown; see 'journalctl -u cardume' there".into(),
    )
}

/// Ends the node's disk process, if it has one, and waits for that. No [`DiskClient`] may be connected.
pub async fn stop_process(guard: &GuardLink, run_dir: &Path) {
    guard.set_needs_disks(false);
    if let Some(process) = guard::disks::find(&guard::disks::directory(run_dir)) {
        guard::disks::terminate(process).await;
    }
}
