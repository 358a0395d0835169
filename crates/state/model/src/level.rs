//! The cluster's feature level: what every member is known to understand (protocol, section 15).
//!
//! Nodes are upgraded one by one, so a build must be able to behave as the previous release did. Whatever that would
//! misread (a command, a field, a parameter, a file format, a change of [`State::apply`]) belongs to a new level, and is
//! used only once [`State::level`] has reached it. Levels below [`Level::MIN`] occur only in what old releases stored.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::command::{Command, Proposal, Rejection};
use crate::history::HistoryEvent;
use crate::job::JobChange;
use crate::params::{self, ParamDef, ParamValue, Params};
use crate::pool::PoolChange;
use crate::snapshot::SnapshotChange;
use crate::standby::StandbyChange;
use crate::state::State;

/// A feature level. Version 0.1.0 has level 1, version 0.8.0 level 8, and each later release adds one.
///
/// Code names the feature that it depends on, not the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Level(pub u32);

impl Level {
    /// The level of the first release, which predates levels. Assumed for a state, store or peer that states none.
    pub const FIRST: Self = Self(1);

    /// Damage is recorded by extent, with the backups and snapshots that have read it.
    pub const KNOWN_DAMAGE: Self = Self(10);

    /// A replica's data has its write counter in a trailer.
    pub const REPLICA_TRAILERS: Self = Self(10);
    /// The snapshots of a replica share their old data in a snapshot log.
    pub const SNAPSHOT_LOG: Self = Self(10);
    /// Replicas skip the holes that they have in common, and mark long runs of blocks by groups.
    pub const LARGE_DISKS: Self = Self(10);
    /// Clones, and instances from an image of the library, share their blocks where a pool has reflinks.
    pub const THIN_CLONES: Self = Self(10);
    /// A restored guest can start while its disks are still being filled.
    pub const FILLED_DISKS: Self = Self(10);

    /// Every backup is accounted for until it is forgotten.
    pub const BACKUP_ACCOUNTING: Self = Self(10);
    /// The minimum age of backups is counted on monotonic clocks too.
    pub const COUNTED_AGES: Self = Self(10);
    /// A listing of backups can be asked to fail if one is unreadable.
    pub const COMPLETE_LISTINGS: Self = Self(10);
    /// Outages keep their lengths after one that is dated in the future.
    pub const SHIFTED_OUTAGES: Self = Self(10);
    /// Nodes report that a bucket keeps old versions.
    pub const VERSIONED_BUCKETS: Self = Self(10);
    /// A job can fail because its result is unknown.
    pub const UNPROVEN_RESULTS: Self = Self(10);
    /// Backups are booted without a copy, also on a schedule, and the results of boot tests are kept.
    pub const BOOT_TESTS: Self = Self(10);

    /// A change of SSH keys keeps cloud-init's instance ID.
    pub const STABLE_CLOUD_INIT_ID: Self = Self(10);
    /// An image that may lack its machine's current data can be accepted.
    pub const DOUBTFUL_IMAGES: Self = Self(10);
    /// New Xen instances store a sector size of 512 bytes.
    pub const XEN_SMALL_SECTORS: Self = Self(10);
    /// Under Xen, `ft=on` alone means a session, and `ft_written` has no effect.
    pub const XEN_REWINDS: Self = Self(10);
    /// USB devices are chosen by their serial numbers.
    pub const USB_SERIALS: Self = Self(10);
    /// The parameter `guest_freeze`.
    pub const FREEZE_POLICY: Self = Self(10);
    /// A backup records that its guest could not be frozen.
    pub const FAILED_FREEZES: Self = Self(10);
    /// The node parameter `extra_drives`.
    pub const EXTRA_DRIVES: Self = Self(10);
    /// Servers format drives, and mount the drives of pools and the NFS and SMB shares of backup targets.
    pub const DRIVES: Self = Self(10);

    /// Firewall rules with exceptions, names and counters.
    pub const FIREWALL_EXCEPTIONS: Self = Self(10);
    /// TCP connections are copied between nodes like UDP flows, and each flow has its direction.
    pub const DIRECTED_FLOWS: Self = Self(10);
    /// The rule sets of standby copies follow their source.
    pub const FOLLOWED_RULE_SETS: Self = Self(10);
    /// The addition of a rule set is rejected if its name is in use by then.
    pub const UNUSED_RULE_SET_NAMES: Self = Self(10);
    /// Backup targets hold the list of instances. With it a site is restored, or followed by standby copies, as a whole.
    pub const SITE_RECOVERY: Self = Self(10);

    /// No user's records displace those of others.
    pub const FAIR_HISTORY: Self = Self(10);
    /// The credentials in an image's URL are encrypted.
    pub const SECRET_URLS: Self = Self(10);
    /// The line of `cluster command` and the output of commands on nodes are encrypted, and witnesses are left out.
    pub const SECRET_COMMANDS: Self = Self(10);
    /// The certificate of the web interface can be ordered by ACME.
    pub const ACME: Self = Self(10);
    /// A machine that waits can be admitted by its code.
    pub const JOIN_CODES: Self = Self(10);
    /// A removed user's name stays closed to the nodes' users files.
    pub const REMOVED_USERS: Self = Self(10);
    /// Projects with quotas, templates, and many clones at once.
    pub const PROJECTS: Self = Self(10);
    /// Groups of users, and users and grants that expire.
    pub const USER_GROUPS: Self = Self(10);
    /// Signing in through LDAP, Active Directory and OpenID Connect.
    pub const DIRECTORIES: Self = Self(10);
    /// Changing notes only if nobody else has.
    pub const NOTES_REVISIONS: Self = Self(10);
    /// Changing an alert or backup target only if nobody else has.
    pub const CONDITIONAL_EDITS: Self = Self(10);
    /// `cardume config`, and the further settings that a backup has for `restore-config` to name.
    pub const CONFIG_FILES: Self = Self(10);
    /// Each QEMU has a UID of its own, unless a security model was chosen.
    pub const OWN_UIDS: Self = Self(10);
    /// Each server tries whether it could start a guest, and reports the outcome.
    pub const START_TRIALS: Self = Self(10);

    /// The back-end parameter `deletion_protection`.
    pub const DELETION_PROTECTION: Self = Self(10);
    /// The cluster can refuse changes that reduce its protection.
    pub const KEPT_PROTECTION: Self = Self(10);
    /// The servers keep an audit trail.
    pub const AUDIT_TRAIL: Self = Self(10);
    /// Disks that are in sync on different nodes are resynchronised without an operator.
    pub const REUNIONS: Self = Self(10);
    /// A node that dies keeps its members of disks that nobody serves.
    pub const IDLE_MEMBERS: Self = Self(10);
    /// An operator can continue with an outdated replica while the node of a failed member is up.
    pub const FAILED_MEMBERS: Self = Self(10);
    /// The master IP and a service's address can be set directly.
    pub const RENUMBERING: Self = Self(10);
    /// A drained server remains a master candidate, and so keeps its vote.
    pub const DRAINED_VOTERS: Self = Self(10);
    /// Draining a node waits for no job; its evacuation follows those that still work there.
    pub const PROMPT_DRAINS: Self = Self(10);
    /// Traffic without TLS may use the primary network between servers that share no other.
    pub const PARTIAL_REPLICATION_NETWORKS: Self = Self(10);
    /// Nodes probe addresses, guests, ports and outside targets; a NIC is refused an address that is in use.
    pub const NETWORK_PROBES: Self = Self(10);

    /// Nodes report the load, the allocated space and the file systems of their guests.
    pub const GUEST_USAGE: Self = Self(10);
    /// Nodes repeat their slow probes on request, and a verification has the host checks of `doctor`.
    pub const INSPECTIONS: Self = Self(10);

    /// A rolling reboot waits until Ceph has recovered from the one before.
    pub const CEPH_RECOVERY: Self = Self(10);
    /// `upgrade finish` gives an upgraded cluster the defaults of a new one.
    pub const SAFE_DEFAULTS: Self = Self(10);

    /// A backup schedule can be widened to all instances.
    pub const WIDENED_SCHEDULES: Self = Self(10);
    /// The result of a standby copy's test, and the damage of backups that are no instance's last one, are recorded.
    pub const KEPT_FINDINGS: Self = Self(10);
    /// An entry of a timeline says which disk, NIC or clone it means.
    pub const TIMELINE_SUBJECTS: Self = Self(10);
    /// The plan of an import has the sizes of its disks.
    pub const IMPORT_SIZES: Self = Self(10);
    /// Machines are imported from their host over SSH.
    pub const IMPORT_HOSTS: Self = Self(10);
    /// An instance that is created with a CD gets a tablet as its pointing device.
    pub const INSTALLER_TABLET: Self = Self(10);
    /// Backups and copies of a disk take all that its guest can have written, also beyond its recorded size.
    pub const WHOLE_DISKS: Self = Self(10);

    /// The lowest level at which a cluster runs: that of the previous release.
    pub const MIN: Self = Self(9);
    /// The highest level that this build supports.
    pub const MAX: Self = Self(10);

    /// For `skip_serializing_if`: at the first level a state is written exactly as the first release wrote it.
    pub(crate) fn is_first(&self) -> bool {
        *self == Self::FIRST
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl State {
    /// Checks that the cluster's level allows `feature`, which was introduced with level `needed`.
    pub fn require(&self, needed: Level, feature: impl fmt::Display) -> Result<(), Rejection> {
        // A log that is being replayed can be below every level that is asked for.
        if needed <= self.level.max(Level::MIN) {
            return Ok(());
        }
        Err(Rejection::State(format!(
            "{feature} needs feature level {needed}, and the cluster is at level {}. Nothing was changed; finish the \
             upgrade first ('cardume cluster upgrade status' shows what is left to do)",
            self.level
        )))
    }

    /// Checks that the cluster's level allows these parameters of a hypervisor, for values that no proposal contains.
    pub fn require_hvparams(&self, hypervisor: &str, given: &Params) -> Result<(), Rejection> {
        let defs = params::hypervisor(hypervisor).unwrap_or_default().iter();
        defs.filter(|def| given.contains_key(def.name))
            .try_for_each(|def| self.require_parameter(def, given.get(def.name)))
    }

    /// Checks that the cluster's level allows a parameter, and its value if one is given.
    pub fn require_parameter(&self, def: &ParamDef, value: Option<&ParamValue>) -> Result<(), Rejection> {
        self.require(def.since, format_args!("Parameter '{}'", def.name))?;
        value.map_or(Ok(()), |value| self.require(def.level_of(value), format_args!("{}={value}", def.name)))
    }
}

impl Proposal {
    /// Checks that every member will apply this proposal in the same way. Called before it is appended to the log: a check
    /// in `apply` would come too late for a member that can't even parse it.
    pub fn check_level(&self, state: &State) -> Result<(), Rejection> {
        let mut level = state.level;
        self.commands.iter().try_for_each(|command| {
            // Every member has stamped its store before this is proposed, so it understands the rest of the batch.
            if let Command::SetLevel { level: raised, .. } = command {
                level = *raised;
            }
            if command.since() > level {
                state.require(command.since(), "This change")?;
            }
            let is_too_new = |(def, value): &(&ParamDef, Option<ParamValue>)| {
                def.since > level || value.as_ref().is_some_and(|value| def.level_of(value) > level)
            };
            let mut parameters = command.parameters(state).into_iter().filter(is_too_new);
            parameters.try_for_each(|(def, value)| state.require_parameter(def, value.as_ref()))
        })
    }
}

impl JobChange {
    fn since(&self) -> Level {
        match self {
            JobChange::Cause { cause, .. } if cause.reason == Some(crate::ErrorReason::Unproven) => {
                Level::UNPROVEN_RESULTS
            }
            JobChange::Cause { .. }
            | JobChange::Timeline { .. }
            | JobChange::Waiting { .. }
            | JobChange::Running { .. }
            | JobChange::Log { .. }
            | JobChange::StepBegun { .. }
            | JobChange::StepDone { .. }
            | JobChange::Committed { .. }
            | JobChange::Ended { .. } => Level::MIN,
        }
    }
}

impl Command {
    /// The level that this command needs. A new field of an existing command is `skip_serializing_if` its default, and
    /// counts as the new level where it is set.
    fn since(&self) -> Level {
        match self {
            Command::Note(what) => what.since(),
            Command::Reunite { .. } => Level::REUNIONS,
            Command::Project(_) => Level::PROJECTS,
            Command::Acme(_) => Level::ACME,
            Command::ModifyCluster(change) if !change.settings.is_empty() => change.settings.since(),
            Command::RecordJob { changes, .. } => changes.iter().map(JobChange::since).fold(Level::MIN, Level::max),
            Command::ReportReplicas(report) if matches!(report.what, crate::rewind::ReplicaEvent::Filling { .. }) => {
                Level::FILLED_DISKS
            }
            Command::Backups(change) => change.since(),
            Command::Snapshot(SnapshotChange::Damage(_)) => Level::KNOWN_DAMAGE,
            Command::Standby { change: StandbyChange::Restored(_), .. } => Level::SITE_RECOVERY,
            Command::Standby { change: StandbyChange::Configure(settings), .. } if settings.with_networks => {
                Level::SITE_RECOVERY
            }
            Command::AddInstance(instance) if skips_addresses(&instance.nics) => Level::NETWORK_PROBES,
            Command::ModifyInstance { change, .. } if change.nics.as_deref().is_some_and(skips_addresses) => {
                Level::NETWORK_PROBES
            }
            Command::Pool(PoolChange::Add(pool) | PoolChange::Modify(pool)) if !pool.drives.is_empty() => Level::DRIVES,
            Command::Firewall(change) => change.since(),
            Command::ChangeUser { change, .. } if change.has_expiry() => Level::USER_GROUPS,
            Command::ChangeUserGroup { .. } | Command::ExpireAccess => Level::USER_GROUPS,
            Command::ChangeDirectory { .. } => Level::DIRECTORIES,
            Command::SetCloudInit { settings: Some(settings), .. } if settings.access_changes > 0 => {
                Level::STABLE_CLOUD_INIT_ID
            }
            // The proposer has had every member stamp its store with the new level, which an older build cannot do.
            Command::SetLevel { .. } => Level::MIN,
            Command::Init { .. }
            | Command::Destroy
            | Command::ModifyCluster(_)
            | Command::BeginMasterTerm { .. }
            | Command::SetAddressOwner(_)
            | Command::ForceRecovery { .. }
            | Command::AddToken { .. }
            | Command::DropToken { .. }
            | Command::AddNode { .. }
            | Command::ModifyNode { .. }
            | Command::RemoveNode { .. }
            | Command::JoinNode { .. }
            | Command::NodeDead { .. }
            | Command::NodeOff { .. }
            | Command::SetWatchdog { .. }
            | Command::SetFence { .. }
            | Command::Arm { .. }
            | Command::Disarm { .. }
            | Command::AddGroup { .. }
            | Command::ModifyGroup { .. }
            | Command::RemoveGroup { .. }
            | Command::RemoveNetwork { .. }
            | Command::AddInstance(_)
            | Command::ModifyInstance { .. }
            | Command::RemoveInstance { .. }
            | Command::Own { .. }
            | Command::Disown { .. }
            | Command::Takeover { .. }
            | Command::Outdate { .. }
            | Command::InSync { .. }
            | Command::Solo { .. }
            | Command::Prepare { .. }
            | Command::Handover { .. }
            | Command::Cancel { .. }
            | Command::StandBy { .. }
            | Command::StandDown { .. }
            | Command::AddReplica { .. }
            | Command::RemoveReplica { .. }
            | Command::Grow { .. }
            | Command::Compared { .. }
            | Command::Force { .. }
            | Command::SubmitJob(_)
            | Command::CancelJob { .. }
            | Command::KillJob { .. }
            | Command::ArchiveJob { .. }
            | Command::SetPriority { .. }
            | Command::SetFilter { .. }
            | Command::DropFilter { .. }
            | Command::Pool(_)
            | Command::Ceph(_)
            | Command::Drill(_)
            | Command::Placement(_)
            | Command::Observe(_)
            | Command::Alerts(_)
            | Command::RecordProblems(_)
            | Command::Snapshot(_)
            | Command::Ft(_)
            | Command::ReportCut(_)
            | Command::Halt(_)
            | Command::SetHa(_)
            | Command::ReportReplicas(_)
            | Command::Rewind(_)
            | Command::SetKeys(_)
            | Command::Reencrypt(_)
            | Command::Standby { .. }
            | Command::AddImage { .. }
            | Command::RemoveImage { .. }
            | Command::SetService { .. }
            | Command::MoveGateway { .. }
            | Command::AddNetwork { .. }
            | Command::ModifyNetwork { .. }
            | Command::SetCloudInit { .. }
            | Command::TransferDisks { .. }
            | Command::SetAllowedPaths { .. }
            | Command::SetPrivateOsParams { .. }
            | Command::NodeStopping { .. }
            | Command::NodeLeft { .. }
            | Command::SetMaintenance { .. }
            | Command::Exempt { .. }
            | Command::RevokeExemption { .. }
            | Command::EndExemption { .. }
            | Command::EndOldLease { .. }
            | Command::SetAuthority { .. }
            | Command::SignSnapshot { .. }
            | Command::ChangeUser { .. }
            | Command::PauseWatcher(_) => Level::MIN,
        }
    }
}

fn skips_addresses(nics: &[crate::Nic]) -> bool {
    nics.iter().any(|nic| !nic.skipped.is_empty())
}

impl HistoryEvent {
    /// The level that a record of this event needs.
    fn since(&self) -> Level {
        match self {
            HistoryEvent::Crashed { .. }
            | HistoryEvent::Recovered { .. }
            | HistoryEvent::ReplicaRepaired { .. }
            | HistoryEvent::UsbMissing { .. }
            | HistoryEvent::CdromMissing { .. }
            | HistoryEvent::PoweredOff { .. }
            | HistoryEvent::UserChanged { .. }
            | HistoryEvent::StateRepaired { .. }
            | HistoryEvent::NodeLeft { .. }
            | HistoryEvent::Maintenance { .. }
            | HistoryEvent::Halted { .. }
            | HistoryEvent::ShutDown { .. }
            | HistoryEvent::Exempted { .. }
            | HistoryEvent::ExemptionEnded { .. }
            | HistoryEvent::NewMaster { .. }
            | HistoryEvent::NodeDead { .. }
            | HistoryEvent::NodeOff { .. }
            | HistoryEvent::NodeJoined { .. }
            | HistoryEvent::Armed { .. }
            | HistoryEvent::TakenOver { .. }
            | HistoryEvent::NotTakenOver { .. }
            | HistoryEvent::Started { .. }
            | HistoryEvent::NotStarted { .. }
            | HistoryEvent::Moved { .. }
            | HistoryEvent::Forced { .. }
            | HistoryEvent::Outdated { .. }
            | HistoryEvent::InSync { .. }
            | HistoryEvent::ForcedRecovery { .. } => Level::MIN,
        }
    }
}

#[cfg(test)]
mod tests;
