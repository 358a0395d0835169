//! Types of the arguments of calls.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::{DiskRef, InstanceSpec};

/// Environment variables by name.
pub type Variables = BTreeMap<String, String>;

/// When hooks are run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HookPhase {
    /// Before an operation changes anything. One that fails stops the operation.
    Pre,
    /// After it.
    Post,
}

impl HookPhase {
    /// Ganeti's word.
    pub fn word(self) -> &'static str {
        match self {
            HookPhase::Pre => "pre",
            HookPhase::Post => "post",
        }
    }
}

/// A hook that has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedHook {
    /// Its directory and name, `instance-start-pre.d/10-check`.
    pub script: String,
    /// What it wrote, or why it could not be run.
    pub output: String,
}

/// A script of an operating system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SystemScript {
    /// `create`, for a new instance.
    #[default]
    Create,
    /// `create`, for an instance that was there already.
    Reinstall,
    /// `rename`, for an instance that has another name now.
    Rename {
        /// The name that it had.
        old: String,
    },
}

/// A part of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilePart {
    /// Where it begins, bytes; what is between the end of the part before and this reads as zeroes.
    pub at: u64,
    /// Its bytes, in base64.
    pub data: String,
    /// How many bytes the whole file has.
    pub size: u64,
    /// Permissions, as in `chmod`.
    pub mode: u32,
    /// Number of its owner.
    pub uid: u32,
    /// Number of its group.
    pub gid: u32,
}

/// What a fence agent is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FenceAction {
    /// Is the machine on? Changes nothing.
    Status,
    /// Switch it off, and on again if it can be; or what its option `action` says.
    Off,
    /// Switch it on.
    PowerOn,
    /// Switch it off, and leave it so.
    PowerOff,
    /// Switch it off and on.
    PowerCycle,
}

/// What a node is to be checked for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct VerifyRequest {
    /// Instances that it has to be able to start.
    #[serde(default)]
    pub instances: Vec<InstanceSpec>,
    /// Bridges that have to exist.
    pub bridges: Vec<String>,
    /// Hypervisors that have to work.
    pub hypervisors: Vec<String>,
    /// Disks that have to exist.
    pub disks: Vec<DiskRef>,
    /// Folder for files.
    pub file_storage_dir: String,
    /// `/dev/<volume group>`; empty: there is none.
    #[serde(default)]
    pub volumes: String,
    /// Names and addresses of nodes that have to be reachable.
    pub peers: BTreeMap<String, Ipv4Addr>,
    /// Folder that it has to share with the others.
    pub shared_file_storage_dir: Option<String>,
    /// Programs that it would run as the master.
    #[serde(default)]
    pub oob_programs: Vec<String>,
    /// The numbers of its devices of the kernel's DRBD; `None`: it has no use for that.
    pub drbd_minors: Option<BTreeSet<u32>>,
}
