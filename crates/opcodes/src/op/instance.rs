//! Making, starting, stopping and changing instances.

use std::collections::{BTreeMap, BTreeSet};

use model::{DiskAccess, DiskTemplate, ParamValue, Params};
use serde::{Deserialize, Serialize};

use super::{shutdown_timeout, yes};

/// A disk to be made.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DiskRequest {
    /// Size in MiB.
    pub size: u64,
    /// Whether the guest may write.
    #[serde(default)]
    pub mode: DiskAccess,
    /// A name.
    pub name: Option<String>,
    /// Volume group for it, of the template `plain`; the cluster's unless given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vg: Option<String>,
    /// A logical volume that is there and becomes this disk, with what is on it; its size counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopt: Option<String>,
}

/// A network interface to be made or changed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NicRequest {
    /// Hardware address; absent or `auto`: chosen.
    pub mac: Option<String>,
    /// Address that the guest is told to use.
    pub ip: Option<String>,
    /// How it is connected.
    pub mode: Option<String>,
    /// Bridge.
    pub link: Option<String>,
    /// VLAN.
    pub vlan: Option<String>,
    /// Name of the IP network that it is in; `none`: in none.
    pub network: Option<String>,
    /// A name.
    pub name: Option<String>,
}

/// Parameters of `OP_INSTANCE_CREATE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstanceCreate {
    /// Its name.
    pub instance_name: String,
    /// Node to put it on.
    pub pnode: Option<String>,
    /// Node for the second replica.
    pub snode: Option<String>,
    /// The group whose nodes are considered where the cluster chooses.
    #[serde(default)]
    pub group_name: Option<String>,
    /// How its disks are stored; the cluster's default if absent.
    pub disk_template: Option<DiskTemplate>,
    /// Its disks.
    #[serde(default)]
    pub disks: Vec<DiskRequest>,
    /// Its network interfaces.
    #[serde(default)]
    pub nics: Vec<NicRequest>,
    /// Operating system, `os+variant`.
    pub os_type: Option<String>,
    /// Also a variant that the operating system does not list.
    #[serde(default)]
    pub force_variant: bool,
    /// Parameters for the operating system's scripts.
    #[serde(default)]
    pub osparams: Params,
    /// Hypervisor; the cluster's default if absent.
    pub hypervisor: Option<String>,
    /// Hypervisor parameters that differ from the cluster's.
    #[serde(default)]
    pub hvparams: Params,
    /// Back-end parameters that differ from the cluster's.
    #[serde(default)]
    pub beparams: Params,
    /// Start it.
    #[serde(default = "yes")]
    pub start: bool,
    /// Leave the disks empty.
    #[serde(default)]
    pub no_install: bool,
    /// Refuse it if its address answers.
    #[serde(default = "yes")]
    pub ip_check: bool,
    /// Refuse it if its name can't be resolved.
    #[serde(default = "yes")]
    pub name_check: bool,
    /// Tags.
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// Whether it is new, or made from an export; what is left out is as it was then.
    #[serde(default)]
    pub mode: CreateMode,
    /// The node that has the export; any unless given.
    #[serde(default)]
    pub src_node: Option<String>,
    /// Name of the exported instance, or the path of the export; the name of the new one unless given.
    #[serde(default)]
    pub src_path: Option<String>,
    /// Whatever the instance policy says.
    #[serde(default)]
    pub ignore_ipolicy: bool,
}

/// What an instance is made from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CreateMode {
    /// Nothing: its operating system is installed.
    #[default]
    Create,
    /// An export.
    Import,
}

/// Parameters of `OP_INSTANCE_STARTUP`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct InstanceStartup {
    /// Its name.
    pub instance_name: String,
    /// Hypervisor parameters for this start only.
    #[serde(default)]
    pub hvparams: Params,
    /// Back-end parameters for this start only.
    #[serde(default)]
    pub beparams: Params,
    /// Leave it paused.
    #[serde(default)]
    pub startup_paused: bool,
    /// Don't note that it shall run from now on.
    #[serde(default)]
    pub no_remember: bool,
    /// Start it although its primary node is drained or was marked offline wrongly.
    #[serde(default)]
    pub force: bool,
}

/// Parameters of `OP_INSTANCE_SHUTDOWN`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstanceShutdown {
    /// Its name.
    pub instance_name: String,
    /// Seconds that the guest has to shut down by itself; then it is ended.
    #[serde(default = "shutdown_timeout")]
    pub timeout: u32,
    /// Don't note that it shall not run from now on.
    #[serde(default)]
    pub no_remember: bool,
    /// Don't ask whether it runs first.
    #[serde(default)]
    pub force: bool,
}

/// How an instance is restarted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RebootType {
    /// The guest restarts in the same hypervisor process.
    Soft,
    /// The hypervisor process is ended and started again.
    #[default]
    Hard,
    /// As a shutdown and a startup.
    Full,
}

/// Parameters of `OP_INSTANCE_REBOOT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstanceReboot {
    /// Its name.
    pub instance_name: String,
    /// How.
    #[serde(default)]
    pub reboot_type: RebootType,
    /// Seconds that the guest has to shut down by itself.
    #[serde(default = "shutdown_timeout")]
    pub shutdown_timeout: u32,
}

/// Parameters of `OP_INSTANCE_REMOVE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstanceRemove {
    /// Its name.
    pub instance_name: String,
    /// Seconds that the guest has to shut down by itself.
    #[serde(default = "shutdown_timeout")]
    pub shutdown_timeout: u32,
    /// Go on although its node does not answer or its disks can't be removed.
    #[serde(default)]
    pub ignore_failures: bool,
}

/// A change in a list of network interfaces.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NicChange {
    /// What to do: `add`, `remove` or `modify`.
    pub action: ListAction,
    /// Which one; −1: the end of the list.
    pub index: i32,
    /// What it shall be.
    #[serde(default)]
    pub nic: NicRequest,
}

/// A change in a list of disks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DiskChange {
    /// What to do: `add`, `remove` or `modify`.
    pub action: ListAction,
    /// Which one; −1: the end of the list.
    pub index: i32,
    /// What it shall be.
    #[serde(default)]
    pub disk: DiskUpdate,
}

/// What a disk shall be; what is absent stays, or is as usual.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DiskUpdate {
    /// Size in MiB. Only of a new one.
    pub size: Option<u64>,
    /// Whether the guest may write.
    pub mode: Option<DiskAccess>,
    /// A name; `none`: it has none any more.
    pub name: Option<String>,
    /// Volume group for a new one, of the template `plain`.
    pub vg: Option<String>,
}

/// What to do with an element of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ListAction {
    /// Put one in.
    Add,
    /// Take it away.
    Remove,
    /// Change it.
    Modify,
}

/// Parameters of `OP_INSTANCE_SET_PARAMS`; absent ones stay.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct InstanceSetParams {
    /// Its name.
    pub instance_name: String,
    /// Hypervisor parameters; `null`: back to the cluster's.
    #[serde(default)]
    pub hvparams: BTreeMap<String, Option<ParamValue>>,
    /// Back-end parameters likewise.
    #[serde(default)]
    pub beparams: BTreeMap<String, Option<ParamValue>>,
    /// Parameters of the operating system likewise.
    #[serde(default)]
    pub osparams: BTreeMap<String, Option<ParamValue>>,
    /// Changes of network interfaces.
    #[serde(default)]
    pub nics: Vec<NicChange>,
    /// Whether a running guest gets them at once; unless this is `false`.
    pub hotplug: Option<bool>,
    /// Changes of disks. Only while it is stopped.
    #[serde(default)]
    pub disks: Vec<DiskChange>,
    /// Operating system.
    pub os_name: Option<String>,
    /// Also a variant that it does not list.
    #[serde(default)]
    pub force_variant: bool,
    /// Memory that the running guest is to have from now on, MiB: between `minmem` and `maxmem`.
    pub runtime_mem: Option<u64>,
    /// Mark it as offline (`true`) or as stopped again (`false`).
    pub offline: Option<bool>,
    /// Store its disks in another way. Only while it is stopped.
    pub disk_template: Option<DiskTemplate>,
    /// The secondary node that this needs.
    pub remote_node: Option<String>,
    /// Whatever the instance policy says.
    #[serde(default)]
    pub ignore_ipolicy: bool,
}

/// Parameters of `OP_INSTANCE_QUERY_DATA`. The result has a description of each, by its name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstanceQueryData {
    /// Their names; none: all.
    #[serde(default)]
    pub instances: Vec<String>,
    /// Their nodes are not asked whether they run.
    #[serde(default, rename = "static")]
    pub is_static: bool,
}

/// Parameters of `OP_INSTANCE_RENAME`. The result is the new name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstanceRename {
    /// Its name.
    pub instance_name: String,
    /// The name that it gets.
    pub new_name: String,
    /// Refuse a name that can't be resolved.
    #[serde(default = "yes")]
    pub name_check: bool,
    /// Refuse a name whose address answers.
    #[serde(default)]
    pub ip_check: bool,
}

/// Parameters of `OP_INSTANCE_REINSTALL`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct InstanceReinstall {
    /// Its name.
    pub instance_name: String,
    /// Another operating system, `os+variant`.
    pub os_type: Option<String>,
    /// Parameters for the operating system's scripts, for this time and later.
    #[serde(default)]
    pub osparams: Params,
    /// Also a variant that the operating system does not list.
    #[serde(default)]
    pub force_variant: bool,
    /// Stop it first if it runs, after everything was checked. Else one that runs is refused.
    #[serde(default)]
    pub shutdown: bool,
}

/// Parameters of `OP_INSTANCE_MULTI_ALLOC`. The result is `{"jobs": [[true, 17], …]}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct InstanceMultiAlloc {
    /// What is to be made.
    pub instances: Vec<InstanceCreate>,
}
