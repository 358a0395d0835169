//! The messages between the daemon and the disk process, one line of JSON each. During an upgrade the two are of
//! different versions.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ft::{RemusOptions, SenderOptions, SenderSockets};
use mirror::manager::{Destination, NewReplica};
use model::{Command, DiskId, Incarnation, Instance, InstanceId, NodeId, ReplicaId, RunId, SnapshotId, State, Uuid};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::task::JoinSet;

/// The disk process's socket, for a [`Request`].
pub(crate) const CONTROL_SOCKET: &str = "control.sock";
/// The daemon's socket, for a [`RaftRequest`].
pub(crate) const AUTHORITY_SOCKET: &str = "authority.sock";
/// The name of the only export after [`Request::Attach`].
pub(crate) const EXPORT: &str = "disk";
/// Delay before connecting again to a process that is restarting.
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_millis(5);

/// Maximum length of a message in bytes. It exceeds that of any replicated state.
const MAX_MESSAGE: u64 = 1 << 30;
/// The send buffer of a socket that carries checkpoints, in bytes. A usual checkpoint fits.
const SEND_BUFFER_BYTES: usize = 4 << 20;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// What is fixed for the life of a disk process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The cluster's ID.
    pub cluster: Uuid,
    pub node: NodeId,
    /// Its boot ID.
    pub boot: String,
    /// The directory of its certificate and key.
    pub identity: PathBuf,
    /// The directory of its replicas.
    pub replicas: PathBuf,
    /// The address for replication. Other nodes have the same port.
    pub listen: SocketAddr,
    /// The user and group that QEMU runs as.
    pub qemu_user: (u32, u32),
}

/// The first message of a connection from the daemon.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Any number of [`Update`]s follow, each answered with a `Result` once it is in effect.
    Follow(Settings),
    /// The rest of the connection is NBD, with this disk as the only export.
    Attach { disk: DiskId, run: RunId },
    /// Like [`Self::Attach`], for a snapshot of the disk.
    AttachSnapshot { disk: DiskId, snapshot: SnapshotId },
    /// Starts a session's receiver. After the `Result`, the connection is the standby VM's incoming migration.
    FtReceive { session: RunId },
    /// After the `Result`, the connection is a sender's socket, in the order of [`sender_sockets`]. The last one starts
    /// the sender.
    FtSend { session: RunId, options: SenderOptions, index: usize },
    /// Starts the sender of a Xen guest. Answered with a `Result`.
    FtSendRemus { session: RunId, options: RemusOptions },
    /// Answered with a `Result`.
    Call(Call),
}

/// An idempotent request to the [`mirror::manager::ReplicaManager`] or to [`ft::Sessions`], named after its method.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Call {
    Create(NewReplica),
    CreateIn { new: NewReplica, root: PathBuf },
    MoveReplica { disk: DiskId, replica: ReplicaId, to: Destination, finish: bool },
    RemoveCopy { disk: DiskId, replica: ReplicaId, root: PathBuf },
    CreateInKernel { disk: DiskId, replica: ReplicaId, device: PathBuf },
    Remove { disk: DiskId, replica: ReplicaId },
    Grow { disk: DiskId, size: u64 },
    AddTrailer { disk: DiskId },
    Has { disk: DiskId, replica: ReplicaId },
    DeviceOf { disk: DiskId, replica: ReplicaId },
    Size { disk: DiskId },
    HasHoles { disk: DiskId, run: RunId },
    Serving { disk: DiskId, run: RunId, within: Duration },
    Admits { disk: DiskId, run: RunId, within: Duration },
    Standby { disk: DiskId, run: RunId },
    KernelDevice { disk: DiskId, run: RunId, standby: bool, within: Duration },
    Quiesce { disk: DiskId, migration: Uuid, within: Duration },
    Resume { disk: DiskId, migration: Uuid },
    EndRun { disk: DiskId, run: RunId, release_within: Option<Duration> },
    WaitAllStrict { within: Duration },
    RecordStarts { within: Duration },
    Verify { disk: DiskId, repair: bool },
    RepairFrom { disk: DiskId, node: NodeId },
    SelfRepair { disk: DiskId, nodes: Vec<NodeId> },
    DiscardDivergedInKernel { disk: DiskId },
    Digests { disk: DiskId, chunk: u64 },
    Cut { snapshot: SnapshotId, disks: Vec<DiskId>, run: RunId },
    SnapshotExport { disk: DiskId, snapshot: SnapshotId },
    SnapshotAllocated { disk: DiskId, snapshot: SnapshotId, offset: u64, len: u64 },
    SnapshotChanges { disk: DiskId, snapshot: SnapshotId, since: SnapshotId, offset: u64, len: u64 },
    LinkSnapshot { disk: DiskId, snapshot: SnapshotId, target: PathBuf, offset: u64 },
    SnapshotUsage { disk: DiskId },
    RollbackProgress { disk: DiskId },
    Status,
    StatusOf { disks: BTreeSet<DiskId> },
    Stranded,
    FtBegin { session: RunId },
    FtWait { session: RunId },
    FtResume { session: RunId },
    FtStatistics,
}

/// What the daemon knows now.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Update {
    pub state: Changes,
    /// Whether all replicas are strict (protocol, 7.3).
    pub strict: bool,
    /// Whether the node is exempt from its lease (7.5).
    pub exempt: bool,
    /// Changes whenever the node's identity on disk does.
    pub certificates: Option<Uuid>,
    /// The shared secrets of this node's kernel DRBD disks, by their value in the state. `None` while a key is missing.
    pub drbd_secrets: BTreeMap<Uuid, Option<Uuid>>,
}

/// The changes to the [excerpt](crate::excerpt) since the previous update of this connection.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Changes {
    /// The index of the last applied Raft entry.
    pub index: u64,
    /// Everything but the instances, if any of it has changed.
    pub common: Option<Box<State>>,
    pub instances: Vec<Instance>,
    pub removed: Vec<InstanceId>,
}

/// A request of the disk process to the daemon.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RaftRequest {
    /// Answered with its [`mirror::engine::Outcome`].
    Propose { incarnation: Incarnation, command: Box<Command> },
    /// Answered with whether the disk process now has everything that was committed before.
    Barrier,
}

pub(crate) struct Connection(BufReader<UnixStream>);

impl Connection {
    /// Connects, and sends the first message.
    pub async fn open(socket: &Path, request: &(impl Serialize + Sync)) -> io::Result<Self> {
        let mut connection = Self(BufReader::new(UnixStream::connect(socket).await?));
        connection.send(request).await?;
        Ok(connection)
    }

    pub async fn send(&mut self, message: &(impl Serialize + Sync)) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.0.write_all(&line).await
    }

    /// Reads a message. One that is complete but not understood is [`io::ErrorKind::InvalidData`].
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut line = Vec::new();
        (&mut self.0).take(MAX_MESSAGE).read_until(b'\n', &mut line).await?;
        Ok(serde_json::from_slice(line.strip_suffix(b"\n").ok_or(io::ErrorKind::UnexpectedEof)?)?)
    }

    /// Waits for the end of a connection on which no message is due.
    pub async fn closed(&mut self) {
        let _ = self.0.fill_buf().await;
    }

    /// Sends the result of `work`, which is cancelled if the client stops waiting.
    pub async fn reply<T: Serialize + Sync>(mut self, work: impl Future<Output = T>) -> io::Result<()> {
        let result = tokio::select! {
            biased;
            () = self.closed() => return Ok(()),
            result = work => result,
        };
        self.send(&result).await
    }

    /// Returns another descriptor of the socket, for use after the last message.
    pub fn duplicate(&self) -> io::Result<StdUnixStream> {
        Ok(self.0.get_ref().as_fd().try_clone_to_owned()?.into())
    }

    /// Lets this end write a checkpoint without waiting for the other.
    pub fn enlarge_buffer(&self) -> io::Result<()> {
        nbd::set_send_buffer(self.0.get_ref(), SEND_BUFFER_BYTES)
    }

    /// Returns the socket. Nothing may have been sent after the last message that was read.
    pub fn into_stream(self) -> UnixStream {
        self.0.into_inner()
    }
}

/// Takes a sender's sockets once they are complete: the stream, and then both of each NIC.
pub(crate) fn sender_sockets(sockets: &mut Vec<StdUnixStream>, options: SenderOptions) -> Option<SenderSockets> {
    if sockets.len() <= options.nics.saturating_mul(2) {
        return None;
    }
    let mut sockets = sockets.drain(..);
    let stream = sockets.next()?;
    Some(SenderSockets { stream, nics: std::iter::from_fn(|| sockets.next().zip(sockets.next())).collect() })
}

/// Serves each connection in one of `tasks`. Their errors are the client's to report.
pub(crate) async fn accept<F>(
    mut listener: guard::Listener,
    tasks: &mut JoinSet<io::Result<()>>,
    serve: impl Fn(Connection) -> F,
) -> Infallible
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    loop {
        match listener.accept().await {
            Ok(stream) => drop(tasks.spawn(serve(Connection(BufReader::new(stream))))),
            Err(error) => {
                tracing::error!(%error, "the daemon and the disk process can't connect");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
        while tasks.try_join_next().is_some() {}
    }
}
