//! A node's work on images. It takes long, so it runs in the background, and the master repeats the RPC to follow it.

use model::image::Image;
use model::{JobId, NodeId, RunId};
use serde::{Deserialize, Serialize};

use super::DiskRef;
use crate::inspection::Inspection;
use crate::op::{ImagePlanImport, ImageSource, ImportPlan};

/// The opcode that a task belongs to. The node stops the task, and frees what it holds, when the job is killed or the
/// opcode ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskOwner {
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
        image: Image,
        /// A node that has it.
        from: NodeId,
    },
    /// Writes an image to a disk of this node. Ends with [`ImageProgress::Done`].
    Write {
        source: ImageSource,
        /// The node that has opened it; this node for an image of the library.
        from: NodeId,
        disk: Box<DiskRef>,
        /// The run in which the disk is attached meanwhile, if it is mirrored.
        run: Option<RunId>,
        /// Whether the disk reads as zeroes.
        zeroed: bool,
    },
    /// Makes a new disk, or this node's replica of it, share the blocks of an image of the library, which is unpacked in
    /// its pool for that. Ends with [`ImageProgress::Done`]. After a failure the disk's content is undefined.
    Link {
        /// The image's name.
        name: String,
        /// See [`Image::sha256`].
        sha256: String,
        /// A disk that no instance has yet.
        disk: Box<DiskRef>,
    },
    /// Looks into the disks of one machine. Ends with [`ImageProgress::Inspected`].
    Inspect {
        sources: Vec<ImageSource>,
        /// Whether to read their file systems too, and not only their partition tables.
        read_files: bool,
    },
    /// Reads a machine's descriptor. Ends with [`ImageProgress::Located`].
    LocateDisks(Box<ImagePlanImport>),
    /// Plans the import of a machine. Ends with [`ImageProgress::Planned`].
    PlanImport {
        /// The machine.
        request: Box<ImagePlanImport>,
        /// What is on the images that [`Self::LocateDisks`] has found.
        inspection: Box<Inspection>,
    },
    /// Reads the variable store of OVMF in an image. Ends with [`ImageProgress::Variables`].
    ReadVariables(ImageSource),
    /// Writes the first UEFI variables to a new state disk. Ends with [`ImageProgress::Prepared`].
    WriteVariables {
        /// The state disk.
        disk: Box<DiskRef>,
        /// The run in which it is attached meanwhile, if it is mirrored.
        run: Option<RunId>,
        /// The result of [`Self::ReadVariables`].
        store: Option<String>,
        /// The path of a loader that needs a boot entry.
        loader: Option<String>,
    },
    /// Has virt-v2v install virtio drivers on a new instance's disks. Ends with [`ImageProgress::Prepared`].
    Convert {
        /// The disks that the guest sees.
        disks: Vec<DiskRef>,
        /// The run in which they are attached meanwhile, if they are mirrored.
        run: Option<RunId>,
    },
}

impl ImageTask {
    /// Returns the images that the node may have to download.
    pub fn sources_mut(&mut self) -> &mut [ImageSource] {
        match self {
            Self::Open(source) | Self::Store(source) | Self::Write { source, .. } | Self::ReadVariables(source) => {
                std::slice::from_mut(source)
            }
            Self::Inspect { sources, .. } => sources,
            Self::Fetch { .. }
            | Self::Link { .. }
            | Self::LocateDisks(_)
            | Self::PlanImport { .. }
            | Self::WriteVariables { .. }
            | Self::Convert { .. } => &mut [],
        }
    }
}

/// The state of an [`ImageTask`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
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
    /// What is on the disks.
    Inspected(Box<Inspection>),
    /// The images of a machine's disks.
    Located(Vec<ImageSource>),
    Planned(Box<ImportPlan>),
    /// A variable store, in base64.
    Variables(String),
    /// The disks are written and flushed.
    Prepared {
        /// What the user should know.
        warnings: Vec<String>,
    },
    /// It has ended without a result.
    Done,
}
