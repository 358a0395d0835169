//! This node's part of the image library, and its work on images for jobs. It owns the files and the tasks.
//!
//! - `files`: the library's files, named by their SHA-256.
//! - `sync`: makes the files match the catalogue in the replicated state.
//! - `tasks`: runs an [`ImageTask`] in the background, for as long as its opcode runs.
//! - `transfer`: copies a file of the library between nodes.
//! - `upload`: holds a file that a client sends, until its job has ended.
//! - `remote_disk`: converts an image on one node straight into a disk on another.

mod files;
mod remote_disk;
mod sync;
mod tasks;
mod transfer;
mod upload;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use consensus::Log;
use model::NodeId;
use model::image::Image;
use protocol::Failure;
use protocol::agent::ImageTask;
use rpc::{ByteStream, Client, Envelope, Fault, Lane, Upgrade};
use serde::{Deserialize, Serialize};

use self::files::Files;
pub use self::sync::run as run_library_sync;
use self::tasks::Finished;
use crate::config::Config;
use crate::disks::Disks;
use crate::member::Member;
use crate::tasks::Tasks;

/// Path of the stream through which a node reads an image of another.
pub const PATH: &str = "/image";

/// Timeout for another node to accept a stream.
const STREAM_OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the next bytes of a stream. A node that has lost power never closes it.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// What a node asks for on [`PATH`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StreamRequest {
    /// The bytes of a file of the library.
    File {
        /// Its SHA-256.
        sha256: String,
    },
    /// The writes that put an opened image on a disk.
    Disk(remote_disk::Request),
}

/// The images on this node.
pub struct Library {
    disks: Arc<Disks>,
    files: Files,
    tasks: Tasks<ImageTask, Finished>,
}

impl Library {
    pub(crate) fn new(config: &Config, disks: &Arc<Disks>) -> Arc<Self> {
        Arc::new(Self {
            disks: Arc::clone(disks),
            files: Files::open(&config.state_dir),
            tasks: Tasks::new("checking"),
        })
    }

    /// Returns this node's copy of an image.
    pub(crate) fn find(&self, image: &Image) -> Option<PathBuf> {
        self.files.find(image)
    }

    /// Serves a stream on [`PATH`].
    pub async fn send_image(
        self: &Arc<Self>,
        member: &Member,
        request: StreamRequest,
        upgrade: Upgrade,
    ) -> Result<(), Fault> {
        let worker = Worker::new(member, self);
        let sent = match request {
            StreamRequest::File { sha256 } => transfer::send(&worker, &sha256, upgrade).await,
            StreamRequest::Disk(request) => remote_disk::send(&worker, request, upgrade).await,
        };
        sent.map_err(|error| crate::to_fault(Failure::failed(error.to_string())))
    }
}

/// The handles of a member that outlive one RPC.
#[derive(Clone)]
struct Worker {
    node: NodeId,
    port: u16,
    library: Arc<Library>,
    log: Arc<dyn Log>,
    client: Client,
}

impl Worker {
    fn new(member: &Member, library: &Arc<Library>) -> Self {
        let (library, log) = (Arc::clone(library), Arc::clone(&member.log));
        Self { node: member.id, port: member.config.node_port, library, log, client: member.client.clone() }
    }

    fn files(&self) -> &Files {
        &self.library.files
    }

    fn name(&self) -> String {
        self.log.state().node_name(self.node)
    }

    /// Opens a stream to another node, on the replication network.
    async fn connect(&self, node: NodeId, request: StreamRequest) -> io::Result<ByteStream> {
        let state = self.log.state();
        let ip = state.replication_address(node, node).ok_or_else(|| io::Error::other("it is not in the cluster"))?;
        let address = (ip, self.port).into();
        let term = state.master_term.map_or(0, |it| it.term);
        let body = serde_json::to_vec(&Envelope { inc: state.incarnation, term, job: None, payload: request })?;
        let stream = self.client.open_stream(node.0, address, Lane::Bulk, PATH, body.into(), STREAM_OPEN_TIMEOUT);
        stream.await.map_err(|error| io::Error::other(crate::chain(&error)))
    }
}

/// Fails an operation on a stream that makes no progress.
async fn unless_idle<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(STREAM_IDLE_TIMEOUT, operation).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
