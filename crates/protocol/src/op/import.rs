//! Operations that help another hypervisor's guest to boot here.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ImageSource;

/// Parameters of `OP_IMAGE_INSPECT`. The result has the partitions of the `disks`; the operating system, its drivers and
/// its EFI loaders in `files`, or else an `error`; and whether virt-v2v `can_convert` the guest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ImageInspect {
    /// The disks of one machine. Files must be on one node.
    pub images: Vec<ImageSource>,
}

/// Parameters of `OP_INSTANCE_TEST_BOOT`. The result has the `evidence` that the guest has booted: `agent`, `prompt` or
/// `writes`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceTestBoot {
    /// Name of the instance.
    pub instance_name: String,
    /// Seconds that the guest may take to boot, from 1 to 3600.
    #[serde(default = "super::retrieval::boot_timeout")]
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
