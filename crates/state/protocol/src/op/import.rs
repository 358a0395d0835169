//! Operations that help another hypervisor's guest to boot here.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ImageSource;

/// Parameters of `OP_IMAGE_INSPECT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ImageInspect {
    /// The disks of one machine. Files must be on one node.
    pub images: Vec<ImageSource>,
}

/// Parameters of `OP_IMAGE_PLAN_IMPORT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ImagePlanImport {
    /// The machine's descriptor or archive, as a file on a node; or the `source` of a connected host.
    pub source: ImageSource,
    /// The machine to import, if the descriptor has several: its name, or its index from 0. On a host, its name or
    /// ID.
    #[serde(default)]
    pub system: Option<String>,
    /// Indexes of the disks to leave out.
    #[serde(default)]
    pub omit_disks: Vec<usize>,
    /// Index of the disk to boot from; default: the first with a boot loader.
    #[serde(default)]
    pub boot_disk: Option<usize>,
    /// Whether to look into the disks.
    #[serde(default = "super::yes")]
    pub inspect: bool,
    /// Whether virt-v2v installs virtio drivers; default: if it is installed, and the guest may not boot otherwise.
    #[serde(default)]
    pub convert: Option<bool>,
    /// Accept a machine that seems to be still running or to have crashed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_doubtful: bool,
}

impl ImagePlanImport {
    /// Returns the request with no options set.
    pub fn new(source: ImageSource) -> Self {
        Self {
            source,
            system: None,
            omit_disks: Vec::new(),
            boot_disk: None,
            inspect: true,
            convert: None,
            accept_doubtful: false,
        }
    }
}

/// The instance that another hypervisor's machine becomes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ImportPlan {
    /// How a further plan names the descriptor. An upload gets a new path, under which it outlasts the job.
    pub source: ImageSource,
    /// What creates the instance. Its name is empty if none can be derived from the machine's.
    pub request: super::InstanceCreate,
    /// The operating system on the disks, or why it is unknown.
    pub guest: String,
    /// The index and the name that each disk of `request` has in the descriptor.
    pub origins: Vec<(usize, String)>,
    /// The size in bytes that each disk has at its source, if known. Empty below level 10.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub image_sizes: Vec<Option<u64>>,
    /// Why the guest may not boot, and what to do about it.
    pub may_not_boot: Vec<String>,
    /// What is not carried over, and is likely to keep the guest from working as before.
    pub needs_action: Vec<String>,
    /// Reasons to doubt that the instance will have the right data.
    pub warnings: Vec<String>,
    /// What was chosen because of what is on the disks.
    pub decisions: Vec<String>,
    /// What else is not carried over.
    pub not_carried_over: Vec<String>,
}

/// Parameters of `OP_INSTANCE_TEST_BOOT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceTestBoot {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Seconds that the guest may take to boot, from 1 to 3600.
    #[serde(default = "super::retrieval::boot_timeout")]
    #[arg(long = "boot-timeout", value_name = "SECONDS", default_value_t = super::DEFAULT_BOOT_TIMEOUT)]
    pub timeout: u32,
}

/// The first UEFI variables of an instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UefiVariables {
    /// A file with the variables of another machine's OVMF.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<ImageSource>,
    /// A loader for which a boot entry is added, such as `\EFI\debian\shimx64.efi`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loader: Option<String>,
}
