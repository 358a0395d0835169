//! A node's work on images. It takes long, so it runs in the background, and the master repeats the RPC to follow it.

use model::image::Image;
use model::{JobId, NodeId, RunId};
use serde::{Deserialize, Serialize};

use super::DiskRef;
use crate::op::ImageSource;

/// The opcode that a task belongs to. The node stops the task, and frees what it holds, when the job is killed or the
/// opcode ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskOwner {
    /// The job.
    pub job: JobId,
    /// Index of the opcode in the job.
    pub op: usize,
}

/// Work on an image.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImageTask {
    /// Downloads, unpacks and checks an image, and keeps it open for the owner's other tasks. Ends with
    /// [`ImageProgress::Opened`].
    Open(ImageSource),
    /// Stores an image among this node's files of the library. Ends with [`ImageProgress::Stored`].
    Store(ImageSource),
    /// Copies a file of the library from another node, unless this one has it. Ends with [`ImageProgress::Done`].
    Fetch {
        /// The file.
        image: Image,
        /// A node that has it.
        from: NodeId,
    },
    /// Writes an image to a disk of this node. Ends with [`ImageProgress::Done`].
    Write {
        /// The image.
        source: ImageSource,
        /// The node that has opened it; this node for an image of the library.
        from: NodeId,
        /// The disk.
        disk: Box<DiskRef>,
        /// The run in which the disk is attached meanwhile, if it is mirrored.
        run: Option<RunId>,
        /// Whether the disk reads as zeroes.
        zeroed: bool,
    },
}

/// The state of an [`ImageTask`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImageProgress {
    /// It is still running.
    Running {
        /// What it does, such as `downloading`.
        stage: String,
        /// Bytes of this stage that are done.
        done: u64,
        /// Bytes of this stage in all, if known.
        total: Option<u64>,
    },
    /// The image has passed its checks.
    Opened {
        /// Its format, such as `vmdk`.
        format: String,
        /// Size of the disk in it, in bytes.
        size: u64,
        /// Signs that it is not the machine's current, consistent disk: clauses about "it".
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String>,
    },
    /// The file is on stable storage.
    Stored(Image),
    /// It has ended without a result.
    Done,
}
