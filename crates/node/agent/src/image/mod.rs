//! This node's part of the image library, and its work on images for jobs. It owns the files and the tasks.
//!
//! - `files`: the library's files, named by their SHA-256.
//! - `sync`: makes the files match the catalogue in the replicated state.
//! - `tasks`: runs an [`ImageTask`] in the background, for as long as its opcode runs.
//! - `guest`: the tasks that look into a guest or prepare it; `appliances` runs libguestfs and virt-v2v for them.
//! - `import`: the tasks that read a machine's descriptor.
//! - `hosts`: users' connections to other hypervisors' hosts, whose files the tasks read.
//! - `pins`: names the files of an import whose guest starts at once.
//! - `transfer`: copies a file of the library between nodes.
//! - `unpacked`: raw copies of images in the pools, whose blocks new disks share.
//! - `upload`: holds a file that a client sends, for as long as a job may need it.
//! - `remote_disk`: converts an image on one node straight into a disk on another.

mod appliances;
mod files;
mod guest;
mod hosts;
mod import;
mod pins;
mod remote_disk;
mod sync;
mod tasks;
mod transfer;
mod unpacked;
mod upload;

use std::path::PathBuf;
use std::sync::Arc;

use consensus::Log;
use model::NodeId;
use model::image::Image;
use protocol::Failure;
use protocol::agent::ImageTask;
use rpc::{Fault, Upgrade};
use serde::{Deserialize, Serialize};

use self::appliances::Appliances;
use self::files::Files;
pub(crate) use self::guest::check_converter;
pub use self::hosts::Hosts;
pub use self::sync::run as run_library_sync;
use self::tasks::Finished;
use crate::config::Config;
use crate::disks::Disks;
use crate::member::Member;
use crate::member::streams::Streams;
use crate::tasks::Tasks;

/// Path of the stream through which a node reads an image of another.
pub const PATH: &str = "/image";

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
    pub hosts: Hosts,
    disks: Arc<Disks>,
    files: Files,
    appliances: Appliances,
    tasks: Tasks<ImageTask, Finished>,
    /// Held while an image is unpacked, so that instances which are created together share one copy.
    unpacked: tokio::sync::Mutex<unpacked::Copies>,
}

impl Library {
    pub(crate) fn new(config: &Config, disks: &Arc<Disks>, has_kvm: bool) -> Arc<Self> {
        Arc::new(Self {
            hosts: Hosts::default(),
            disks: Arc::clone(disks),
            files: Files::open(&config.state_dir),
            appliances: Appliances::new(config, has_kvm),
            tasks: Tasks::new("checking"),
            unpacked: Default::default(),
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
    library: Arc<Library>,
    log: Arc<dyn Log>,
    streams: Streams,
}

impl Worker {
    fn new(member: &Member, library: &Arc<Library>) -> Self {
        let (library, log) = (Arc::clone(library), Arc::clone(&member.log));
        Self { node: member.id, library, log, streams: Streams::new(member) }
    }

    fn files(&self) -> &Files {
        &self.library.files
    }

    fn name(&self) -> String {
        self.log.state().node_name(self.node)
    }
}
