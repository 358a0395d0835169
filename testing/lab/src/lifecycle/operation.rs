//! The operations of a run.
//!
//! An operation names no UUID and no backup ID, and chooses an instance's nodes by their role. It therefore means the
//! same on another lab, and after other operations were left out.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// One of the two clusters, which share a backup target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Site {
    First,
    Second,
}

impl Site {
    pub const ALL: [Site; 2] = [Site::First, Site::Second];

    pub fn other(self) -> Site {
        match self {
            Site::First => Site::Second,
            Site::Second => Site::First,
        }
    }

    pub fn nodes(self) -> &'static [&'static str] {
        match self {
            Site::First => &["node01", "node02", "node03"],
            Site::Second => &["node04"],
        }
    }

    /// Returns a node by its index, which wraps around.
    pub fn node(self, index: usize) -> &'static str {
        self.nodes()[index % self.nodes().len()]
    }

    pub fn one_or_all(self, index: Option<usize>) -> Vec<&'static str> {
        index.map_or_else(|| self.nodes().to_vec(), |index| vec![self.node(index)])
    }

    pub fn cluster(self) -> &'static str {
        match self {
            Site::First => "cluster01",
            Site::Second => "cluster02",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Template {
    Drbd,
    File,
    SharedFile,
    Rbd,
}

impl Template {
    pub fn name(self) -> &'static str {
        match self {
            Template::Drbd => "drbd",
            Template::File => "file",
            Template::SharedFile => "sharedfile",
            Template::Rbd => "rbd",
        }
    }

    /// Returns whether it has snapshots and automatic takeovers. The second site gets such disks only as a copy.
    pub fn is_replicated(self) -> bool {
        matches!(self, Template::Drbd | Template::Rbd)
    }
}

/// Where a new instance goes. A mirrored one has its secondary on the next node.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Placement {
    pub template: Template,
    pub node: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    Primary,
    Secondary,
}

impl Role {
    pub fn other(self) -> Role {
        match self {
            Role::Primary => Role::Secondary,
            Role::Secondary => Role::Primary,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum PackDamage {
    Overwrite,
    Truncate,
    Remove,
}

/// Stands for the ID of a backup, which is known only once it is made.
pub(super) type Label = usize;

/// What is done to an instance, or to its name if there is none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(super) enum InstanceAction {
    Add { placement: Placement, sizes_mib: Vec<usize>, byte: u8 },
    Remove,
    Rename { to: String },
    Start,
    Stop,
    Reboot,
    FtOn,
    FtOff,
    SetNotes { notes: String },
    AttachRuleSet { set: String },
    DetachRuleSet { set: String },
    Grant,
    Revoke,
    Reinstall { byte: u8 },
    Write { disk: usize, sectors: Range<usize>, byte: u8 },
    Discard { disk: usize, sectors: Range<usize> },
    AddDisk { disk: usize, size_mib: usize },
    RemoveDisk { disk: usize },
    GrowDisk { disk: usize },
    MoveDisk { disk: usize },
    RecreateDisk { disk: usize },
    Convert { template: Template },
    Migrate,
    Failover,
    Move,
    ReplaceReplica { role: Role, label: Label },
    RollBackData { role: Role, disk: usize, sectors: Range<usize>, byte: u8 },
    MoveReplica,
    AddReplica,
    RemoveReplica,
    DamageReplica { role: Role, disk: usize, sector: usize },
    VerifyReplicas,
    RepairReplica { label: Label },
    SelfRepair { role: Role, disk: usize, sector: usize, label: Label },
    Snapshot { snapshot: String },
    RemoveSnapshot { snapshot: String },
    Rollback { snapshot: String },
    Clone { to: String, snapshot: Option<String>, template: Template },
    ThinClone { to: String, snapshot: Option<String> },
    Class { to: String },
    Export { node: usize, shutdown: bool },
    RemoveExport,
    Import { to: String, placement: Placement },
    ImportGaneti { placement: Placement, source: usize, size_mib: usize, sectors: Range<usize>, byte: u8 },
    ImportForeign { placement: Placement, machine: u32, size_mib: usize, sectors: Range<usize>, byte: u8 },
    ImportHost { node: usize, machine: u32, size_mib: usize, sectors: Range<usize>, byte: u8 },
    TestBoot,
    BootBackup { label: Label },
    Backup { label: Label, full: bool },
    ScheduledBackup { label: Label },
    Expire { keep: usize },
    Restore { placement: Placement },
    RestoreId { label: Label, placement: Placement },
    RestoreLost { label: Label },
    RestoreSite { label: Label, template: Template },
    RestoreNow { label: Label },
    RemovableBackup { usb: usize, label: Label },
    RemovableRestore { usb: usize, label: Label },
}

/// How a cluster reaches the repository, which stays the same.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Route {
    Shared,
    Sftp,
    Node(usize),
}

/// What is done to a cluster, its nodes or the backup target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(super) enum ClusterAction {
    Forget { label: Label },
    Protect { label: Label },
    Unprotect { label: Label },
    SetMinAge,
    ClearMinAge,
    Prune,
    RelocateTarget { route: Route },
    VerifyBackups,
    DamagePack { pack: usize, offset: usize, damage: PackDamage },
    HideBackup { label: Label, with_receipt: bool },
    RestoreDamaged { label: Label },
    RestoreWithGaps { label: Label },
    AddRuleSet { set: String },
    RemoveRuleSet { set: String, force: bool },
    RemoveOrphans { node: usize },
    PowerOff { node: usize, torn: u64 },
    PowerOn,
    PowerOnUnattended,
    CutReplication,
    HealReplication,
    ResyncFromDamage { node: usize, sector: usize, byte: u8 },
    Rewind,
    PowerCycle { torn: u64 },
    StepClock { node: Option<usize>, offset_s: u64 },
    CompareAll,
}

/// What is done to a standby copy, or makes one.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub(super) enum StandbyAction {
    /// Makes a new copy of the instance that a backup is `of`.
    #[serde(rename = "standby-add")]
    Add { of: Label, placement: Placement },
    #[serde(rename = "standby-update")]
    Update { full: bool, power_failure: Option<u64> },
    #[serde(rename = "standby-test")]
    Test { power_failure: Option<u64> },
    /// The backup before the shutdown has `label`, and the last one has the next.
    #[serde(rename = "standby-handover")]
    Handover { label: Label },
    /// Begins the way back: an instance that has run here follows the other site.
    #[serde(rename = "standby-follow")]
    Follow { label: Label },
    #[serde(rename = "standby-promote")]
    Promote { start: bool },
    #[serde(rename = "standby-promote-planned")]
    PromotePlanned,
    /// Continues with this site's data, although the other site has promoted its copy.
    #[serde(rename = "standby-overrule")]
    Overrule,
}

impl StandbyAction {
    /// Returns the seed of the torn writes, if the whole site loses power during it.
    pub fn power_failure(self) -> Option<u64> {
        match self {
            Self::Update { power_failure, .. } | Self::Test { power_failure } => power_failure,
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Action {
    Instance {
        instance: String,
        #[serde(flatten)]
        action: InstanceAction,
    },
    Standby {
        instance: String,
        #[serde(flatten)]
        action: StandbyAction,
    },
    Cluster(ClusterAction),
}

/// One operation or fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    pub(super) site: Site,
    #[serde(flatten)]
    pub(super) action: Action,
}

impl Operation {
    /// Returns the name of its kind, as `--without` takes it.
    pub fn kind(&self) -> String {
        serde_json::to_value(self).unwrap_or_default()["kind"].as_str().unwrap_or_default().to_owned()
    }

    pub(super) fn instance(&self) -> Option<&str> {
        match &self.action {
            Action::Instance { instance, .. } | Action::Standby { instance, .. } => Some(instance),
            Action::Cluster(_) => None,
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.site.cluster(), self.kind())?;
        self.instance().map_or(Ok(()), |instance| write!(f, " {instance}"))
    }
}
