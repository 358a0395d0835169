//! Making, starting, stopping and changing instances.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use model::private_params::{PrivateChanges, PrivateParams};
use model::{DiskAccess, DiskTemplate, ParamValue, Params};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{shutdown_timeout, yes};

/// A disk to be made.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DiskRequest {
    /// Size in MiB; one that is adopted needs none.
    #[serde(default)]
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
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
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
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceCreate {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// Node to put it on.
    #[arg(skip)]
    pub pnode: Option<String>,
    /// Node for the second replica.
    #[arg(skip)]
    pub snode: Option<String>,
    /// Where the cluster chooses: only nodes of this group.
    #[serde(default)]
    #[arg(short = 'g', long = "node-group", value_name = "GROUP", conflicts_with = "node")]
    pub group_name: Option<String>,
    /// How its disks are stored; the cluster's default if absent.
    #[arg(skip)]
    pub disk_template: Option<DiskTemplate>,
    /// Its disks.
    #[serde(default)]
    #[arg(skip)]
    pub disks: Vec<DiskRequest>,
    /// Its network interfaces.
    #[serde(default)]
    #[arg(skip)]
    pub nics: Vec<NicRequest>,
    /// Operating system and variant; 'gnt-os list' shows them, as in busybox+default.
    #[arg(short, long, value_name = "OS")]
    pub os_type: Option<String>,
    /// Also a variant that the operating system does not list.
    #[serde(default)]
    #[arg(long)]
    pub force_variant: bool,
    /// Parameters for the operating system's scripts.
    #[serde(default)]
    #[arg(skip)]
    pub osparams: Params,
    /// More of them, which are stored encrypted and shown to nobody.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, String>")]
    #[arg(skip)]
    pub osparams_private: PrivateParams,
    /// More of them, for this job alone: they are erased when it ends.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, String>")]
    #[arg(skip)]
    pub osparams_secret: PrivateParams,
    /// Hypervisor; the cluster's default if absent.
    #[arg(skip)]
    pub hypervisor: Option<String>,
    /// Hypervisor parameters that differ from the cluster's.
    #[serde(default)]
    #[arg(skip)]
    pub hvparams: Params,
    /// Back-end parameters that differ from the cluster's.
    #[serde(default)]
    #[arg(skip)]
    pub beparams: Params,
    /// Start it.
    #[serde(default = "yes")]
    #[arg(long = "no-start", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Don't start the instance after creating it")]
    pub start: bool,
    /// Leave its disks empty, and don't start it.
    #[serde(default)]
    #[arg(long)]
    pub no_install: bool,
    /// Refuse it if its address answers.
    #[serde(default = "yes")]
    #[arg(long = "no-ip-check", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Don't check whether the instance's IP address is already in use")]
    pub ip_check: bool,
    /// Refuse it if its name can't be resolved.
    #[serde(default = "yes")]
    #[arg(long = "no-name-check", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Don't check that the instance's name resolves")]
    pub name_check: bool,
    /// Tags.
    #[serde(default)]
    #[arg(skip)]
    pub tags: BTreeSet<String>,
    /// Whether it is new, or made from an export; what is left out is as it was then.
    #[serde(default)]
    #[arg(skip)]
    pub mode: CreateMode,
    /// The node that has the export; any unless given.
    #[serde(default)]
    #[arg(skip)]
    pub src_node: Option<String>,
    /// Name of the exported instance, or the path of the export; the name of the new one unless given.
    #[serde(default)]
    #[arg(skip)]
    pub src_path: Option<String>,
    /// Make it whatever the instance policy says.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// What an instance is made from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CreateMode {
    /// Nothing: its operating system is installed.
    #[default]
    Create,
    /// An export.
    Import,
}

/// Parameters of `OP_INSTANCE_STARTUP`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceStartup {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// Hypervisor parameters for this start only.
    #[serde(default)]
    #[arg(skip)]
    pub hvparams: Params,
    /// Back-end parameters for this start only.
    #[serde(default)]
    #[arg(skip)]
    pub beparams: Params,
    /// Leave it paused.
    #[serde(default)]
    #[arg(long = "paused")]
    pub startup_paused: bool,
    /// Don't note that it shall run from now on.
    #[serde(default)]
    #[arg(long)]
    pub no_remember: bool,
    /// Changes nothing: no check of a start can be waived.
    #[serde(default)]
    #[arg(short, long)]
    pub force: bool,
    /// If its node is marked offline, only note what is wanted of it.
    #[serde(default)]
    #[arg(long = "ignore-offline")]
    pub ignore_offline_nodes: bool,
}

/// Parameters of `OP_INSTANCE_SHUTDOWN`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceShutdown {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// How long the guest has to shut down by itself, in seconds; 0 ends it at once.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub timeout: u32,
    /// Don't note that it shall not run from now on.
    #[serde(default)]
    #[arg(long)]
    pub no_remember: bool,
    /// If it is marked offline, mark it down instead.
    #[serde(default)]
    #[arg(short, long)]
    pub force: bool,
    /// If its node is marked offline, only note what is wanted of it.
    #[serde(default)]
    #[arg(long = "ignore-offline")]
    pub ignore_offline_nodes: bool,
}

/// How an instance is restarted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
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
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceReboot {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// How much of it is made anew.
    #[serde(default)]
    #[arg(short = 't', long = "type", value_name = "TYPE", value_enum, default_value_t)]
    pub reboot_type: RebootType,
    /// How long the guest has to shut down by itself, in seconds.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
}

/// Parameters of `OP_INSTANCE_REMOVE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceRemove {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// How long the guest has to shut down by itself, in seconds.
    #[serde(default = "shutdown_timeout")]
    #[arg(long, value_name = "SECONDS", default_value_t = shutdown_timeout())]
    pub shutdown_timeout: u32,
    /// Go on although its node does not answer or its disks can't be removed.
    #[serde(default)]
    #[arg(long)]
    pub ignore_failures: bool,
}

/// A change in a list of network interfaces.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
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
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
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
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceSetParams {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// Hypervisor parameters; `null`: back to the cluster's.
    #[serde(default)]
    #[arg(skip)]
    pub hvparams: BTreeMap<String, Option<ParamValue>>,
    /// Back-end parameters likewise.
    #[serde(default)]
    #[arg(skip)]
    pub beparams: BTreeMap<String, Option<ParamValue>>,
    /// Parameters of the operating system likewise.
    #[serde(default)]
    #[arg(skip)]
    pub osparams: BTreeMap<String, Option<ParamValue>>,
    /// Its private parameters likewise, which are stored encrypted and shown to nobody.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, Option<String>>")]
    #[arg(skip)]
    pub osparams_private: PrivateChanges,
    /// Changes of network interfaces.
    #[serde(default)]
    #[arg(skip)]
    pub nics: Vec<NicChange>,
    /// Whether a running guest gets other interfaces, disks and more CPUs at once; unless this is `false`.
    #[arg(skip)]
    pub hotplug: Option<bool>,
    /// Changes of disks.
    #[serde(default)]
    #[arg(skip)]
    pub disks: Vec<DiskChange>,
    /// Operating system and variant that it is said to have; its disks stay as they are.
    #[arg(short = 'o', long = "os-type", value_name = "OS")]
    pub os_name: Option<String>,
    /// Also a variant that the operating system does not list.
    #[serde(default)]
    #[arg(long, requires = "os_name")]
    pub force_variant: bool,
    /// Memory that the running guest is to have from now on, MiB: between `minmem` and `maxmem`.
    #[arg(skip)]
    pub runtime_mem: Option<u64>,
    /// Mark it as offline (`true`) or as stopped again (`false`).
    #[arg(skip)]
    pub offline: Option<bool>,
    /// Store its disks in another way. Only while it is stopped.
    #[arg(skip)]
    pub disk_template: Option<DiskTemplate>,
    /// The secondary node that the template drbd needs.
    #[arg(short = 'n', long = "node", value_name = "NODE", requires = "disk_template")]
    pub remote_node: Option<String>,
    /// Do it whatever the instance policy says.
    #[serde(default)]
    #[arg(long)]
    pub ignore_ipolicy: bool,
}

/// Parameters of `OP_INSTANCE_QUERY_DATA`. The result has a description of each, by its name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceQueryData {
    /// Their names; none: all.
    #[serde(default)]
    pub instances: Vec<String>,
    /// Their nodes are not asked whether they run.
    #[serde(default, rename = "static")]
    pub is_static: bool,
}

/// Parameters of `OP_INSTANCE_RENAME`. The result is the new name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceRename {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// The name that it gets.
    #[arg(skip)]
    pub new_name: String,
    /// Refuse a name that can't be resolved.
    #[serde(default = "yes")]
    #[arg(long = "no-name-check", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Don't check that the new name resolves")]
    pub name_check: bool,
    /// Refuse a name whose address answers.
    #[serde(default)]
    #[arg(long = "no-ip-check", action = clap::ArgAction::SetFalse)]
    #[arg(help = "Don't check whether the new name's IP address is already in use")]
    pub ip_check: bool,
}

/// Parameters of `OP_INSTANCE_REINSTALL`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct InstanceReinstall {
    /// Its name.
    #[arg(skip)]
    pub instance_name: String,
    /// Another operating system and variant, as in busybox+default.
    #[arg(short, long, value_name = "OS")]
    pub os_type: Option<String>,
    /// Parameters for the operating system's scripts, for this time and later.
    #[serde(default)]
    #[arg(skip)]
    pub osparams: Params,
    /// More of them, which are stored encrypted and shown to nobody.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, String>")]
    #[arg(skip)]
    pub osparams_private: PrivateParams,
    /// More of them, for this job alone: they are erased when it ends.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, String>")]
    #[arg(skip)]
    pub osparams_secret: PrivateParams,
    /// Also a variant that the operating system does not list.
    #[serde(default)]
    #[arg(long)]
    pub force_variant: bool,
    /// Stop it first if it runs, after everything was checked. Else one that runs is refused.
    #[serde(default)]
    #[arg(skip)]
    pub shutdown: bool,
}

/// Parameters of `OP_INSTANCE_MULTI_ALLOC`. The result is `{"jobs": [[true, 17], …]}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceMultiAlloc {
    /// What is to be made.
    pub instances: Vec<InstanceCreate>,
}
