//! Nodes: the machines that run the daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::ids::{GroupId, InstanceId, Life, RunId, Timestamp, Uuid};
use crate::params::{ParamValue, Params};

/// A node, as it is configured, and what the cluster knows of its current boot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its identity for users and tools; certificates and messages use the number.
    pub uuid: Uuid,
    /// Address for management and, on its bridge, for guests.
    pub primary_ip: Ipv4Addr,
    /// Address for replication and migration; the primary one where there is no second network.
    pub secondary_ip: Ipv4Addr,
    /// Its group.
    pub group: GroupId,
    /// Holds a copy of the replicated state and may become master.
    pub master_candidate: bool,
    /// May be a master candidate at all.
    pub master_capable: bool,
    /// May run instances.
    pub vm_capable: bool,
    /// Marked by an operator as being away; not contacted.
    pub offline: bool,
    /// Takes no new instances.
    pub drained: bool,
    /// Switched on, as far as is known.
    pub powered: bool,
    /// Node parameters that differ from its group's.
    #[serde(default)]
    pub ndparams: Params,
    /// When it was added.
    pub ctime: Timestamp,
    /// When its configuration was last changed.
    pub mtime: Timestamp,
    /// Grows with each change.
    pub serial_no: u64,
    /// Its tags.
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// Its current life (protocol, section 2); zero until its daemon has joined.
    pub life: Life,
    /// Identity of the boot to which [`Self::life`] belongs.
    pub boot: String,
    /// [`Self::life`] was declared dead: what it owned may be taken over. A new life ends this.
    #[serde(default)]
    pub dead: bool,
    /// Its guard enforces leases and its replicas know it (protocol, 7.3): it may be declared dead without an operator.
    /// Outlives its lives.
    #[serde(default)]
    pub armed: bool,
    /// How often it was disarmed: by this the node tells a disarming from the time before it was armed.
    #[serde(default)]
    pub disarmings: u64,
    /// [`Self::life`] was declared dead, and surely runs nothing any more: its machine was switched off or reset, or its guard
    /// has ended everything. Instances without a fence of their own wait for this (protocol, 8.5).
    #[serde(default)]
    pub off: bool,
    /// Seconds after which its watchdog resets the machine if the guard does not feed it. `None`: it has none.
    #[serde(default)]
    pub watchdog_s: Option<u32>,
    /// The newest run of the cluster when it got that watchdog. Of later ones the node knows from their start that they must
    /// not outlast its lease.
    #[serde(default)]
    pub watchdog_after: RunId,
    /// How it is switched off from outside.
    #[serde(default)]
    pub fence: Option<Fence>,
    /// Its machine is shutting down: it is given no instance. Ends when it joins again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// [`Self::life`] has ended as planned (protocol, 9.1). [`Self::dead`] is set too, so whatever holds for an ended life
    /// holds; only people are not told of a death. Ends when it joins again, also in the same boot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left: bool,
    /// The cluster was shut down: it is given no instance until its next boot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub halted: bool,
    /// Set while it is in maintenance: the instances that ran on it, and come back afterwards. Outlives its lives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<BTreeSet<InstanceId>>,
}

/// A program of Debian's `fence-agents` that switches a machine off, by its management board or its socket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// Its name, `fence_ipmilan`, or an absolute path.
    pub agent: String,
    /// What it is told, by the names of its options: `ip`, `username`, `password`, …
    pub options: BTreeMap<String, String>,
}

impl Fence {
    /// Why this agent can succeed while the machine still runs, so that it proves nothing: a sentence without a full stop.
    pub fn flaw(&self) -> Option<String> {
        self.options.iter().find_map(|(name, value)| {
            // As the agents' library reads them.
            let (key, word) = (name.trim().replace('-', "_"), value.trim().trim_matches('"').to_lowercase());
            let why = match (key.as_str(), word.as_str()) {
                _ if name.contains(['=', '\n']) || value.contains('\n') => {
                    return Some(format!("option {name:?} would be read as other options"));
                }
                ("action", "off" | "reboot") | ("missing_as_off", "0" | "no" | "off" | "false") => return None,
                ("action", _) => "does not switch the machine off; use action=off or action=reboot",
                ("method", "cycle") => "succeeds without checking that the power was off; use method=onoff",
                ("missing_as_off", _) => "takes a wrong port for a machine that is off; leave it out",
                ("help" | "version", _) => "makes the agent succeed without doing anything; leave it out",
                _ => return None,
            };
            Some(format!("{name}={value} {why}"))
        })
    }
}

impl Node {
    /// Its fence agent, if that proves anything. Older versions have stored options that are refused now.
    pub fn sound_fence(&self) -> Option<&Fence> {
        self.fence.as_ref().filter(|fence| fence.flaw().is_none())
    }

    /// Seconds after which its watchdog has surely reset it: twice the timeout, as some (iTCO) count down twice.
    pub fn watchdog_reset_s(&self) -> Option<u64> {
        self.watchdog_s.map(|seconds| 2 * u64::from(seconds))
    }
}

/// What `gnt-node add` asks for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewNode {
    /// Its name.
    pub name: String,
    /// Its identity for users.
    pub uuid: Uuid,
    /// Address for management.
    pub primary_ip: Ipv4Addr,
    /// Address for replication; the primary one where there is no second network.
    pub secondary_ip: Ipv4Addr,
    /// Its group; the oldest one if absent.
    pub group: Option<GroupId>,
    /// May become master.
    pub master_capable: bool,
    /// May run instances.
    pub vm_capable: bool,
}

/// A change of [`Node`]; absent fields stay.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeChange {
    /// See [`Node::master_candidate`].
    pub master_candidate: Option<bool>,
    /// See [`Node::master_capable`].
    pub master_capable: Option<bool>,
    /// See [`Node::vm_capable`].
    pub vm_capable: Option<bool>,
    /// See [`Node::offline`].
    pub offline: Option<bool>,
    /// See [`Node::drained`].
    pub drained: Option<bool>,
    /// See [`Node::primary_ip`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary_ip: Option<Ipv4Addr>,
    /// See [`Node::secondary_ip`].
    pub secondary_ip: Option<Ipv4Addr>,
    /// See [`Node::group`].
    #[serde(default)]
    pub group: Option<GroupId>,
    /// See [`Node::powered`].
    #[serde(default)]
    pub powered: Option<bool>,
    /// Tags to add.
    #[serde(default)]
    pub add_tags: BTreeSet<String>,
    /// Tags to take away.
    #[serde(default)]
    pub remove_tags: BTreeSet<String>,
    /// Node parameters to set (`Some`) or to give back to the level above (`None`).
    #[serde(default)]
    pub ndparams: BTreeMap<String, Option<ParamValue>>,
}

/// What a node is in the cluster, Ganeti's words and letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// Leads: runs jobs, takes decisions.
    Master,
    /// May become master.
    MasterCandidate,
    /// Neither.
    Regular,
    /// Takes no new instances.
    Drained,
    /// Marked as away.
    Offline,
}

impl NodeRole {
    /// The letter in `gnt-node list -o role`.
    pub fn letter(self) -> char {
        match self {
            NodeRole::Master => 'M',
            NodeRole::MasterCandidate => 'C',
            NodeRole::Regular => 'R',
            NodeRole::Drained => 'D',
            NodeRole::Offline => 'O',
        }
    }

    /// The words used in messages.
    pub fn words(self) -> &'static str {
        match self {
            NodeRole::Master => "master",
            NodeRole::MasterCandidate => "master candidate",
            NodeRole::Regular => "regular",
            NodeRole::Drained => "drained",
            NodeRole::Offline => "offline",
        }
    }
}

impl Node {
    /// A witness votes and does nothing else.
    pub fn is_witness(&self) -> bool {
        !self.master_capable && !self.vm_capable
    }

    /// Whether its machine or the whole cluster is shutting down. No instance can be given to it.
    pub fn is_shutting_down(&self) -> bool {
        (self.stopping || self.halted) && !self.dead
    }

    /// The planned absence for which no instance is placed on it, as the rest of a sentence that begins with its name.
    pub fn why_unavailable(&self) -> Option<&'static str> {
        if self.left {
            Some("was shut down, and has not come back since")
        } else if self.dead {
            None
        } else if self.stopping {
            Some("is shutting down")
        } else if self.halted {
            Some("was stopped by 'cardume cluster shutdown'; reboot it, or run 'cardume cluster shutdown --cancel'")
        } else {
            self.maintenance.as_ref().map(|_| "is in maintenance")
        }
    }

    /// Whether it may be given a vote.
    pub fn may_vote(&self) -> bool {
        self.is_witness() || self.master_candidate
    }

    /// Whether it may take office as master. A witness that is elected only keeps the log until another can lead.
    pub fn may_be_master(&self) -> bool {
        self.master_capable && self.master_candidate && !self.offline
    }
}
