//! Connects this node's backup workers with the targets that another node has, and serves this node's own to others.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use model::State;
use model::backup::{Location, NodeDirectory};
use rpc::{ByteStream, Fault, FaultKind, Upgrade};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::task::JoinSet;

use crate::member::Member;
use crate::member::streams::Streams;
use crate::tasks::wait_for;
use crate::{to_failure, to_fault};

/// Path of the stream through which a server uses a backup target of another.
pub const PATH: &str = "/backup-target";

/// How long the other node may not read, as while its disk spins up.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long this node's copy of the state may lack a target that has just been added.
const STATE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_secs(5);
const BUFFER_SIZE: usize = 64 << 10;

pub(super) fn socket(member: &Member) -> PathBuf {
    member.config.run_dir.join("backup-relay.sock")
}

/// Forwards the connections of this node's workers. Never returns.
pub async fn run(member: Arc<Member>) {
    let mut connections = JoinSet::new();
    loop {
        let Err(error) = listen(&member, &mut connections).await;
        tracing::warn!(%error, "cannot relay backups to other nodes, retrying");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn listen(
    member: &Arc<Member>,
    connections: &mut JoinSet<io::Result<()>>,
) -> io::Result<std::convert::Infallible> {
    let mut listener = guard::Listener::bind(&socket(member))?;
    loop {
        let worker = listener.accept().await?;
        // Each worker has reported its own failure.
        while connections.try_join_next().is_some() {}
        if worker.peer_cred()?.uid() == nix::unistd::geteuid().as_raw() {
            connections.spawn(forward(Arc::clone(member), worker));
        }
    }
}

async fn forward(member: Arc<Member>, worker: UnixStream) -> io::Result<()> {
    let (mut worker, mut line) = (BufReader::new(worker), String::new());
    worker.read_line(&mut line).await?;
    match open(&member, serde_json::from_str(&line)?).await {
        Ok(mut stream) => {
            tokio::io::copy_bidirectional_with_sizes(&mut worker, &mut stream, BUFFER_SIZE, BUFFER_SIZE).await.map(drop)
        }
        Err(error) => worker.write_all(&backup::relay_refusal(&error.to_string())?).await,
    }
}

async fn open(member: &Member, directory: NodeDirectory) -> io::Result<ByteStream> {
    let node = match member.state().node_by_name(&directory.node) {
        None => return Err(io::Error::other("that node is not in the cluster")),
        Some((_, node)) if node.dead || node.offline => return Err(io::Error::other("that node is down")),
        Some((id, _)) => id,
    };
    Streams::new(member).open(node, PATH, directory).await?.tolerate_stalls(Some(STALL_TIMEOUT))
}

/// Serves a stream on [`PATH`].
pub async fn serve(member: &Member, directory: NodeDirectory, upgrade: Upgrade) -> Result<(), Fault> {
    // The peer need not be the master, so it only gets the directory of a target.
    let (location, mut views) = (Location::Node(directory.clone()), member.log.watch());
    let access_in = |state: &State| {
        let target = state.backups.targets.values().find(|target| target.repository.location == location)?;
        Some(target.repository.access)
    };
    let _ = tokio::time::timeout(STATE_TIMEOUT, wait_for(&mut views, |state| access_in(state).is_some())).await;
    let Some(access) = access_in(&member.state()).filter(|_| directory.node == member.name()) else {
        return Err(Fault::new(FaultKind::NotFound, format!("{directory} is no backup target of this node")));
    };
    let served = async {
        let stream = upgrade.accept().await?.tolerate_stalls(Some(STALL_TIMEOUT))?;
        backup::Runner::current_exe().serve_directory(&directory, access, stream).await
    };
    served.await.map_err(|error| to_fault(to_failure(error)))
}
