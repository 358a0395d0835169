//! Creating, starting, stopping and modifying instances.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use model::private_params::{PrivateChanges, PrivateParams};
use model::{DiskAccess, DiskTemplate, ParamValue, Params};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ImageSource, shutdown_timeout, yes};

/// A disk to create.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DiskRequest {
    /// Size in MiB; not needed for an adopted volume or with an image.
    #[serde(default)]
    pub size: u64,
    /// Whether the guest may write.
    #[serde(default)]
    pub mode: DiskAccess,
    /// Name of the disk.
    pub name: Option<String>,
    /// Volume group, for the `plain` template; default: the cluster's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vg: Option<String>,
    /// Storage pool; default: that of the disk template.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Existing logical volume to adopt as this disk, with its data and size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopt: Option<String>,
    /// Image to write to the disk. No OS is installed on an instance that has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<ImageSource>,
    /// What the guest knows the disk by.
    #[serde(flatten)]
    pub identity: model::DiskIdentity,
}

/// A NIC to create or modify.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NicRequest {
    /// MAC address; generated if omitted or `auto`.
    pub mac: Option<String>,
    /// IP address assigned to the guest.
    pub ip: Option<String>,
    /// Connection mode.
    pub mode: Option<String>,
    /// Bridge.
    pub link: Option<String>,
    /// VLAN.
    pub vlan: Option<String>,
    /// Name of the IP network to join, or `none`.
    pub network: Option<String>,
    /// Name of the NIC; `none` removes the name.
    pub name: Option<String>,
}

impl NicRequest {
    /// The `link` with which an import's plan leaves the choice to the user. A creation refuses it, unless the NIC has
    /// got a `network`.
    pub const UNDECIDED_LINK: &str = "?";

    /// Returns what the command and the form ask for if the user says nothing. In the API, as in Ganeti's, an omitted
    /// list means no NIC.
    pub fn implied() -> Vec<Self> {
        vec![Self::default()]
    }

    /// Returns whether the user has yet to say where it is connected.
    pub fn is_undecided(&self) -> bool {
        self.link.as_deref() == Some(Self::UNDECIDED_LINK) && self.network.as_deref().is_none_or(|name| name == "none")
    }
}

/// Parameters of `OP_INSTANCE_CREATE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceCreate {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Primary node.
    #[arg(skip)]
    pub pnode: Option<String>,
    /// Secondary node, which holds the second replica.
    #[arg(skip)]
    pub snode: Option<String>,
    /// Restrict automatic placement to this node group.
    #[serde(default)]
    #[arg(short = 'g', long = "node-group", value_name = "GROUP", conflicts_with = "node")]
    pub group_name: Option<String>,
    /// Disk template; default: the cluster's.
    #[arg(skip)]
    pub disk_template: Option<DiskTemplate>,
    /// Disks to create.
    #[serde(default)]
    #[arg(skip)]
    pub disks: Vec<DiskRequest>,
    /// ISO image of the library to put into the first CD drive. No OS is needed with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(skip)]
    pub cdrom: Option<String>,
    /// NICs to create.
    #[serde(default)]
    #[arg(skip)]
    pub nics: Vec<NicRequest>,
    /// Operating system and variant; 'cardume os list' shows them, as in busybox+default.
    #[arg(short, long, value_name = "OS")]
    pub os_type: Option<String>,
    /// Allow a variant that the OS definition does not list.
    #[serde(default)]
    #[arg(long)]
    pub force_variant: bool,
    /// Parameters for the OS scripts.
    #[serde(default)]
    #[arg(skip)]
    pub osparams: Params,
    /// Private OS parameters; stored encrypted and never displayed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, String>")]
    #[arg(skip)]
    pub osparams_private: PrivateParams,
    /// Secret OS parameters; used by this job only and erased when it ends.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, String>")]
    #[arg(skip)]
    pub osparams_secret: PrivateParams,
    /// Settings for cloud-init in the guest; default: none, or those of the export.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(skip)]
    pub cloud_init: Option<super::CloudInitRequest>,
    /// Hypervisor; default: the cluster's.
    #[arg(skip)]
    pub hypervisor: Option<String>,
    /// Hypervisor parameters that differ from the cluster's.
    #[serde(default)]
    #[arg(skip)]
    pub hvparams: Params,
    /// Backend parameters that differ from the cluster's.
    #[serde(default)]
    #[arg(skip)]
    pub beparams: Params,
    /// Start the instance after creating it.
    #[serde(default = "yes")]
    #[arg(long = "no-start", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Don't start the instance after creating it")]
    pub start: bool,
    /// Skip the OS installation, and don't start the instance.
    #[serde(default)]
    #[arg(long)]
    pub no_install: bool,
    /// Fail if the IP address of a NIC, or that of the instance's name, is already in use.
    #[serde(default = "yes")]
    #[arg(long = "no-ip-check", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Don't check whether the instance's IP addresses are already in use")]
    pub ip_check: bool,
    /// Fail if the instance's name does not resolve.
    #[serde(default = "yes")]
    #[arg(long = "no-name-check", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Don't check that the instance's name resolves")]
    pub name_check: bool,
    /// Tags.
    #[serde(default)]
    #[arg(skip)]
    pub tags: BTreeSet<String>,
    /// Notes about the instance, as plain text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub notes: Option<String>,
    /// Whether to create a new instance or import an export. An import takes omitted parameters from the export.
    #[serde(default)]
    #[arg(skip)]
    pub mode: CreateMode,
    /// Node that holds the export; default: any.
    #[serde(default)]
    #[arg(skip)]
    pub src_node: Option<String>,
    /// Name of the exported instance, or path of the export; default: the name of the new instance.
    #[serde(default)]
    #[arg(skip)]
    pub src_path: Option<String>,
    /// First variables for `firmware=uefi`; default: a boot entry, if the image of disk 0 needs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(skip)]
    pub uefi_variables: Option<super::UefiVariables>,
    /// Have virt-v2v install virtio drivers in the guest, after its images are copied.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(skip)]
    pub convert: bool,
    /// Start the guest at once, and copy its images while it runs. They must be raw files that each of its nodes can read.
    /// Requires feature level 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(skip)]
    pub start_now: bool,
    /// Project that it belongs to. A NIC or a disk that names no network or pool gets the project's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "PROJECT")]
    pub project: Option<String>,
    /// Member of the project whose instance it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "USER", requires = "project")]
    pub member: Option<String>,
    /// Accept an image that may lack its machine's current data, such as the base of a snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub accept_doubtful: bool,
    /// Ignore instance policy violations.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// The source of a new instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CreateMode {
    /// Install an operating system.
    #[default]
    Create,
    /// Import an export.
    Import,
}

/// Parameters of `OP_INSTANCE_STARTUP`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceStartup {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Hypervisor parameters for this start only.
    #[serde(default)]
    #[arg(skip)]
    pub hvparams: Params,
    /// Backend parameters for this start only.
    #[serde(default)]
    #[arg(skip)]
    pub beparams: Params,
    /// Start the instance paused.
    #[serde(default)]
    #[arg(long = "paused")]
    pub startup_paused: bool,
    /// Don't change the instance's configured state to up.
    #[serde(default)]
    #[arg(long)]
    pub no_remember: bool,
    /// Don't ask on a terminal if the start reduces the protection.
    #[serde(default)]
    #[arg(short, long)]
    pub force: bool,
    /// If the primary node is offline, only record the requested state.
    #[serde(default)]
    #[arg(long = "ignore-offline")]
    pub ignore_offline_nodes: bool,
}

/// Parameters of `OP_INSTANCE_SHUTDOWN`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceShutdown {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Seconds to wait for a clean guest shutdown; 0 stops the guest immediately.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub timeout: u32,
    /// Don't change the instance's configured state to down.
    #[serde(default)]
    #[arg(long)]
    pub no_remember: bool,
    /// Accepted for compatibility; an instance that is marked offline stays so.
    #[serde(default)]
    #[arg(short, long)]
    pub force: bool,
    /// If the primary node is offline, only record the requested state.
    #[serde(default)]
    #[arg(long = "ignore-offline")]
    pub ignore_offline_nodes: bool,
    /// `user`: only release the resources of an instance that is `USER_down`, as the watcher does; leave any other alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(skip)]
    pub admin_state_source: Option<AdminStateSource>,
}

/// The origin of an instance's requested state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AdminStateSource {
    /// An administrator's command.
    Admin,
    /// The guest, which has powered itself off.
    User,
}

impl InstanceShutdown {
    /// Returns a shutdown with no options set.
    pub fn new(name: &str, timeout: u32) -> Self {
        Self {
            instance_name: name.into(),
            timeout,
            no_remember: false,
            force: false,
            ignore_offline_nodes: false,
            admin_state_source: None,
        }
    }
}

/// How an instance is restarted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum RebootType {
    /// The guest restarts in the same hypervisor process.
    Soft,
    /// The hypervisor process is stopped and started again.
    #[default]
    Hard,
    /// A full shutdown followed by a startup.
    Full,
}

/// Parameters of `OP_INSTANCE_REBOOT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceReboot {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Reboot type.
    #[serde(default)]
    #[arg(short = 't', long = "type", value_name = "TYPE", value_enum, default_value_t)]
    pub reboot_type: RebootType,
    /// Seconds to wait for a clean guest shutdown.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
}

/// Parameters of `OP_INSTANCE_REMOVE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceRemove {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Seconds to wait for a clean guest shutdown.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
    /// Continue even if the instance's node is unreachable or its disks cannot be removed.
    #[serde(default)]
    #[arg(long)]
    pub ignore_failures: bool,
}

/// Identifies one of an instance's NICs or disks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum DeviceId {
    /// Its index; −1 means the end of the list.
    Index(i32),
    /// Its name or UUID.
    Name(String),
}

impl From<&str> for DeviceId {
    fn from(text: &str) -> Self {
        text.parse().map_or_else(|_| Self::Name(text.to_owned()), Self::Index)
    }
}

/// A change to an instance's list of NICs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NicChange {
    /// What to do: `add`, `remove` or `modify`.
    pub action: ListAction,
    /// Index, name or UUID of the NIC; −1 means the end of the list.
    pub index: DeviceId,
    /// The NIC's settings.
    #[serde(default)]
    pub nic: NicRequest,
}

/// A change to an instance's list of disks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DiskChange {
    /// What to do: `add`, `remove` or `modify`.
    pub action: ListAction,
    /// Index, name or UUID of the disk; −1 means the end of the list.
    pub index: DeviceId,
    /// The disk's settings.
    #[serde(default)]
    pub disk: DiskUpdate,
}

/// Disk settings. Omitted ones are unchanged, or take their defaults for a new disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DiskUpdate {
    /// Size in MiB; new disks only.
    pub size: Option<u64>,
    /// Whether the guest may write.
    pub mode: Option<DiskAccess>,
    /// Name of the disk; `none` removes the name.
    pub name: Option<String>,
    /// Storage pool for a new disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Volume group for a new disk of the `plain` template.
    pub vg: Option<String>,
    /// What the guest knows the disk by.
    #[serde(flatten)]
    pub identity: model::DiskIdentity,
}

/// What to do with an element of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ListAction {
    /// Add an element.
    Add,
    /// Remove the element.
    Remove,
    /// Modify the element.
    Modify,
}

/// Parameters of `OP_INSTANCE_SET_PARAMS`. Omitted settings are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceSetParams {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Hypervisor parameters; `null` restores the cluster's value.
    #[serde(default)]
    #[arg(skip)]
    pub hvparams: BTreeMap<String, Option<ParamValue>>,
    /// Backend parameters; `null` restores the cluster's value.
    #[serde(default)]
    #[arg(skip)]
    pub beparams: BTreeMap<String, Option<ParamValue>>,
    /// OS parameters; `null` restores the cluster's value.
    #[serde(default)]
    #[arg(skip)]
    pub osparams: BTreeMap<String, Option<ParamValue>>,
    /// Private OS parameters; stored encrypted and never displayed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, Option<String>>")]
    #[arg(skip)]
    pub osparams_private: PrivateChanges,
    /// Changes to the settings for cloud-init in the guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(skip)]
    pub cloud_init: Option<super::CloudInitRequest>,
    /// Changes to NICs.
    #[serde(default)]
    #[arg(skip)]
    pub nics: Vec<NicChange>,
    /// Give a NIC an IP address even if that is in use.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub no_ip_check: bool,
    /// Whether to hot-plug NIC, disk and vCPU changes into a running guest; default: `true`.
    #[arg(skip)]
    pub hotplug: Option<bool>,
    /// Changes to disks.
    #[serde(default)]
    #[arg(skip)]
    pub disks: Vec<DiskChange>,
    /// Add this USB device to the parameter `usb_devices`, and keep the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "VENDOR:PRODUCT")]
    pub add_usb: Option<String>,
    /// Remove this USB device from the parameter `usb_devices`, and keep the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "VENDOR:PRODUCT")]
    pub remove_usb: Option<String>,
    /// Replace the notes about the instance with this plain text; an empty one removes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub notes: Option<String>,
    /// Refuse the request unless the instance's field notes_revision still has this value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long, value_name = "REVISION", requires = "notes")]
    pub notes_revision: Option<String>,
    /// Operating system and variant to record for the instance; its disks are not changed.
    #[arg(short = 'o', long = "os-type", value_name = "OS")]
    pub os_name: Option<String>,
    /// Allow a variant that the OS definition does not list.
    #[serde(default)]
    #[arg(long, requires = "os_name")]
    pub force_variant: bool,
    /// New memory size of the running guest in MiB, between `minmem` and `maxmem`.
    #[arg(skip)]
    pub runtime_mem: Option<u64>,
    /// Mark the instance offline (`true`) or stopped again (`false`).
    #[arg(skip)]
    pub offline: Option<bool>,
    /// Convert the disks to this template. The instance must be stopped.
    #[arg(skip)]
    pub disk_template: Option<DiskTemplate>,
    /// Secondary node, for conversion to the drbd template.
    #[arg(short = 'n', long = "node", value_name = "NODE", requires = "disk_template")]
    pub remote_node: Option<String>,
    /// Ignore instance policy violations.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// Parameters of `OP_INSTANCE_QUERY_DATA`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceQueryData {
    /// Instance names; default: all.
    #[serde(default)]
    pub instances: Vec<String>,
    /// Return the configuration only, without querying the nodes for runtime state.
    #[serde(default, rename = "static")]
    pub is_static: bool,
}

/// Parameters of `OP_INSTANCE_RENAME`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceRename {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// The new name.
    #[arg(skip)]
    pub new_name: String,
    /// Fail if the new name does not resolve.
    #[serde(default = "yes")]
    #[arg(long = "no-name-check", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Don't check that the new name resolves")]
    pub name_check: bool,
    /// Fail if the new name's IP address is already in use.
    #[serde(default)]
    #[arg(long = "no-ip-check", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Don't check whether the new name's IP address is already in use")]
    pub ip_check: bool,
    /// Shut a running guest down first, and start it again, also if the rename fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub restart: bool,
}

/// Parameters of `OP_INSTANCE_REINSTALL`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceReinstall {
    /// Name of the instance.
    #[arg(skip)]
    pub instance_name: String,
    /// Install this operating system and variant instead, as in busybox+default.
    #[arg(short, long, value_name = "OS")]
    pub os_type: Option<String>,
    /// Write this image to the first disk instead of running OS scripts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(skip)]
    pub image: Option<ImageSource>,
    /// Accept an image that may lack its machine's current data, such as the base of a snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub accept_doubtful: bool,
    /// Parameters for the OS scripts; they are saved for later installations.
    #[serde(default)]
    #[arg(skip)]
    pub osparams: Params,
    /// Private OS parameters; stored encrypted and never displayed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, String>")]
    #[arg(skip)]
    pub osparams_private: PrivateParams,
    /// Secret OS parameters; used by this job only and erased when it ends.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, String>")]
    #[arg(skip)]
    pub osparams_secret: PrivateParams,
    /// Allow a variant that the OS definition does not list.
    #[serde(default)]
    #[arg(long)]
    pub force_variant: bool,
    /// Stop a running instance once all checks have passed. Without this, the instance must already be stopped.
    #[serde(default)]
    #[arg(skip)]
    pub shutdown: bool,
}

/// Parameters of `OP_INSTANCE_MULTI_ALLOC`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceMultiAlloc {
    /// Instances to create.
    pub instances: Vec<InstanceCreate>,
}
