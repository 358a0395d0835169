//! Backup targets, schedules and histories in the daemon's API.

mod requests;

use std::collections::{BTreeMap, BTreeSet};

use model::backup::{Condition, Doubt, Failed, Health, Protection, Retention, Success};
use model::instance_list::{InstanceList, LastState};
use model::standby::Subscription;
use model::{Cluster, InstanceId, State, Timestamp, Uuid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::requests::*;
use crate::{ErrorCode, Failure};

/// The region of a new S3 target if the user names none. Most servers other than Amazon's accept it.
pub const DEFAULT_S3_REGION: &str = "us-east-1";
/// The directory of a new target on a removable disk if the user names none.
pub const DEFAULT_DISK_DIRECTORY: &str = "/cardume";
/// The same on a share or an SFTP server, where it is relative.
pub const DEFAULT_DIRECTORY: &str = DEFAULT_DISK_DIRECTORY.split_at(1).1;

/// Minimum length of an abbreviated ID.
const MIN_ID_LENGTH: usize = 8;

/// A file system on a server's drive that could hold a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnmountedDisk {
    /// The UUID of the file system.
    pub uuid: Uuid,
    /// The kernel's name for its device, such as `sdc1`.
    pub device: String,
    /// The label of the file system.
    pub label: Option<String>,
    /// The size in bytes.
    pub size: u64,
}

/// A public key of an SSH server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostKey {
    /// Its type, such as `ssh-ed25519`.
    pub kind: String,
    /// The key, in Base64.
    pub data: String,
    /// Its fingerprint, as `SHA256:…`.
    pub fingerprint: String,
}

/// The result of adding a target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AddedTarget {
    /// Whether the repository was created.
    pub created: bool,
    /// The servers that have opened it.
    pub checked: Vec<String>,
    /// The servers that are down.
    pub unchecked: Vec<String>,
    /// Why a test write has failed. The target is added nevertheless, since it can serve restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_error: Option<String>,
    /// Whether the bucket keeps old versions, so that a prune alone frees no space.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_versions: bool,
}

/// The targets, the schedules and the last results. Has no secrets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BackupReport {
    /// Sorted by name.
    pub targets: Vec<TargetInfo>,
    /// Sorted by name.
    pub schedules: Vec<ScheduleInfo>,
    /// One for each instance and target that have a result or a schedule.
    pub instances: Vec<InstanceBackups>,
    /// The other clusters whose new instances get standby copies.
    #[serde(default)]
    pub subscriptions: Vec<Subscription>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupTargetInfo")]
pub struct TargetInfo {
    pub name: String,
    /// Its location, as restic names it.
    pub location: String,
    /// For a removable disk, whether it is connected.
    pub connected: Option<bool>,
    /// Its bandwidth limit in Mbit/s.
    pub bandwidth_mbit: Option<std::num::NonZeroU32>,
    /// When it was added.
    pub ctime: Timestamp,
    /// Whether a copy of its key has been compared with the cluster's. A master of version 0.9.0 does not say.
    pub key_checked: Option<bool>,
    /// What the last verification or prune has found wrong.
    pub problem: Option<String>,
    /// What keeps its backups from being removed.
    pub protection: Option<Protection>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleInfo {
    pub name: String,
    /// The name of its target.
    pub target: String,
    /// The targets that are used in turn with that one.
    #[serde(default)]
    pub alternates: BTreeSet<String>,
    /// The instances that it names.
    pub instances: BTreeSet<String>,
    /// The tags that it names.
    pub tags: BTreeSet<String>,
    /// Seconds between backups.
    pub interval_s: u64,
    /// Which backups are kept.
    pub keep: Retention,
    /// In how many days all data on the target is verified, or 0 for never.
    pub verify_days: Option<u32>,
    /// Seconds between boot tests, if it makes any.
    pub boot_test_interval_s: Option<u64>,
    /// Seconds that a guest may take in those.
    pub boot_test_timeout_s: Option<u32>,
    /// The time zone that it follows.
    pub time_zone: Option<String>,
    /// The next time at which backups become due.
    pub next: Timestamp,
}

/// The backups of one instance on one target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceBackups {
    /// The name of the instance.
    pub instance: String,
    /// The name of the target.
    pub target: String,
    /// The last backup.
    pub last_success: Option<Success>,
    /// Why that backup cannot be restored, as far as the cluster has seen.
    pub condition: Option<Condition>,
    /// The last failure, unless a backup has succeeded since.
    pub failure: Option<Failed>,
    /// When the next scheduled backup is or was due.
    pub due: Option<Timestamp>,
    /// Whether that is too long ago.
    pub overdue: bool,
}

/// A backup in a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupEntry {
    /// Its ID, which is that of restic's snapshot.
    pub id: String,
    /// The name of the instance at that time.
    pub instance: String,
    /// The identity of the instance.
    #[schemars(with = "Uuid")]
    pub instance_id: InstanceId,
    /// The name of the cluster that made it.
    pub cluster: String,
    /// The identity of that cluster. Backups that were made below feature level 9 lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<Uuid>,
    /// The instant that it holds.
    #[schemars(with = "u64")]
    pub time: Timestamp,
    /// The schedule that made it, and whose retention applies to it.
    pub schedule: Option<String>,
    /// Whether the guest's file systems were frozen.
    pub frozen: bool,
    /// Its place in the instance's moves between sites, if there were any.
    #[serde(default, skip_serializing_if = "model::standby::SiteNote::is_empty")]
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    pub site: model::standby::SiteNote,
    /// Whether the instance's replicas were known to differ, so that it may have been read from the damaged one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replicas_differed: bool,
    /// The disks, including those for UEFI variables and the TPM.
    pub disks: Vec<BackupDisk>,
    /// What was found later that may keep it from restoring what the disks held.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub doubt: Option<Doubt>,
    /// The ID of a backup on the same target that is not listed, because its snapshot file can't be read. Its instance
    /// and its time are unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable_beside: Option<String>,
    /// Whether this cluster protects it. The repository does not know, so only [`BackupHistory`] tells.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
    /// What has become of its instance in the cluster that made it. Only [`BackupHistory`] tells.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_state: Option<LastState>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupDisk {
    /// The name of its file, such as `disk0.raw`.
    pub name: String,
    /// Its size in bytes.
    pub size: u64,
}

/// Returns what to say and to advise if backups have vanished from a target. Neither has a full stop.
pub fn vanished(target: &str, health: &Health) -> Option<(String, String)> {
    let loss = health.account.open_loss();
    let (named, count) = health.identified_losses();
    let count = count.max(health.account.tally.missing);
    let (text, remedy) = match named.first() {
        Some(first) => (
            format!("at least {count} backup(s) have vanished or cannot be listed, among them {}", short_id(first)),
            if loss.is_some_and(|loss| loss.count > 0) {
                "Unless they were removed on purpose, put their files back into the repository's 'snapshots', from its \
                 'receipts' or from a copy,"
            } else {
                "Put their files back into the repository's 'snapshots'"
            },
        ),
        None if count > 0 && !loss.is_some_and(|loss| loss.lacks_receipts) => (
            format!("{count} older backup(s) of this cluster have vanished with their receipts, or cannot be listed"),
            "Unless another cluster has removed them, put their files back into the repository's 'snapshots'",
        ),
        None => (
            loss.map(|_| {
                "the roster or the receipts of the backups are gone, so backups may have vanished unnoticed".to_owned()
            })?,
            "Put the repository's directories 'receipts' and 'rosters' back",
        ),
    };
    let advice = format!(
        "{remedy} and run 'cardume backup verify --target {target}', or accept the loss with 'cardume backup prune \
         --target {target} --accept-vanished'"
    );
    Some((text, advice))
}

/// Returns a sentence, without a full stop, if a listing lacks backups that can't be read.
pub fn incomplete_listing(listed: &[BackupEntry]) -> Option<String> {
    listed.first()?.unreadable_beside.as_deref().map(unreadable_backups)
}

/// Returns that sentence, given the ID of such a backup.
pub fn unreadable_backups(id: &str) -> String {
    format!(
        "The target has backups that cannot be read, among them {}. They may be newer ones of any instance; check \
         their files in the repository's 'snapshots'",
        short_id(id)
    )
}

/// Returns a test for the backups of other clusters that are in use: those that have made one of `all` since `cluster`
/// was created. Any other is taken to be lost.
pub fn is_from_active_peer(cluster: &Cluster, all: &[BackupEntry]) -> impl Fn(&BackupEntry) -> bool + use<> {
    let recent = all.iter().filter(|backup| !backup.is_from(cluster) && backup.time >= cluster.ctime);
    let peers = BTreeSet::from_iter(recent.map(|backup| (backup.cluster_id, backup.cluster.clone())));
    move |backup| {
        peers.iter().any(|(id, name)| id.zip(backup.cluster_id).map_or(*name == backup.cluster, |(id, own)| id == own))
    }
}

/// Abbreviates the ID of a backup, as restic does.
pub fn short_id(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

/// Refuses an abbreviated ID that could stand for many backups.
pub fn check_id(id: &str) -> Result<(), Failure> {
    if (MIN_ID_LENGTH..=64).contains(&id.len()) && id.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f')) {
        return Ok(());
    }
    let text = format!(
        "The ID of a backup has {MIN_ID_LENGTH} to 64 hexadecimal digits; 'cardume backup history' shows the IDs"
    );
    Err(Failure::refused(ErrorCode::WrongInput, text))
}

/// Returns the error for an abbreviated ID that several backups have.
pub fn ambiguous_id(id: &str) -> Failure {
    Failure::refused(ErrorCode::WrongInput, format!("The IDs of several backups begin with {id}; give more digits"))
}

/// Returns the whole of an abbreviated ID, if it is among the `known` ones.
pub fn complete_id<'a>(id: &str, known: impl IntoIterator<Item = &'a String>) -> Result<Option<String>, Failure> {
    check_id(id)?;
    let mut matching = known.into_iter().filter(|whole| whole.starts_with(id));
    let first = matching.next();
    if matching.next().is_some() { Err(ambiguous_id(id)) } else { Ok(first.cloned()) }
}

/// Adds to a listing what the cluster knows about damaged replicas. `target` is the ID of the target that it is from.
pub fn add_suspicions(listed: &mut [BackupEntry], state: &State, target: Option<Uuid>) {
    let mut mark = |instance: model::InstanceId, window: &model::damage::Window, change: fn(&mut BackupEntry)| {
        let mut own = Vec::from_iter(listed.iter_mut().filter(|backup| backup.instance_id == instance));
        let ids = Vec::from_iter(own.iter().map(|backup| backup.id.clone()));
        own.drain(window.positions(&ids)).for_each(change);
    };
    for suspicion in &state.damage.suspicions {
        let Some(window) = target.and_then(|target| suspicion.targets.get(&target)) else { continue };
        mark(suspicion.instance, window, |backup| backup.doubt = backup.doubt.or(Some(Doubt::Unexamined)));
    }
    // There is no suspicion until somebody says which replica is right.
    for instance in state.instances.values() {
        let is_open = |disk: &&model::Disk| state.finding(disk).is_some_and(|it| it.is_undecided && !it.is_settled);
        for (disk, target) in instance.disks.iter().filter(is_open).filter_map(|disk| Some((disk.id, target?))) {
            mark(instance.id, &state.uncleared_backups(disk, target), |backup| backup.replicas_differed = true);
        }
    }
    // Another cluster has marked them, and an older master could not read those doubts.
    for backup in listed.iter_mut().filter(|_| state.level < model::Level::KNOWN_DAMAGE) {
        if matches!(backup.doubt, Some(Doubt::DamagedReplica | Doubt::Suspect)) {
            (backup.doubt, backup.replicas_differed) = (None, true);
        }
    }
}

/// Sets [`BackupEntry::last_state`] in a listing, from the last list of each cluster.
pub fn add_last_states(listed: &mut [BackupEntry], lists: &[InstanceList]) {
    let newest =
        BTreeMap::from_iter(listed.iter().map(|backup| ((backup.cluster_id, backup.instance_id), backup.time)));
    for backup in listed {
        let list = lists.iter().find(|list| Some(list.cluster) == backup.cluster_id);
        let backed_up = newest[&(backup.cluster_id, backup.instance_id)];
        backup.last_state = Some(list.map_or(LastState::Unknown, |list| list.state_of(backup.instance_id, backed_up)));
    }
}

/// Returns whether a user's text names a cluster: by its name, or by at least eight digits of its UUID.
pub fn means_cluster(text: &str, name: &str, id: Option<Uuid>) -> bool {
    name.eq_ignore_ascii_case(text)
        || text.len() >= MIN_ID_LENGTH && id.is_some_and(|id| id.to_string().starts_with(&text.to_ascii_lowercase()))
}

impl BackupEntry {
    /// Returns the names of its disks in the guest's order, without the state disks.
    pub fn guest_disks(&self) -> Vec<String> {
        let index = |name: &str| name.strip_prefix("disk")?.strip_suffix(".raw")?.parse::<usize>().ok();
        let mut names: Vec<_> =
            self.disks.iter().map(|disk| disk.name.clone()).filter(|it| index(it).is_some()).collect();
        names.sort_by_key(|name| index(name));
        names
    }

    /// Returns a sentence, without a full stop, if it may not restore what the guest had written.
    pub fn warning(&self) -> Option<String> {
        let why = match self.doubt {
            Some(Doubt::OtherDisk) => {
                "may hold another disk's data: version 0.8.0 or older made it after a disk was removed or inserted"
            }
            Some(Doubt::Differed) => {
                "may hold wrong data: a later backup found other data where nothing had been written"
            }
            Some(Doubt::Damaged) => "is damaged",
            Some(Doubt::DamagedReplica) => "holds wrong data: it has the blocks in which a replica was found damaged",
            Some(Doubt::Suspect) => {
                "may hold wrong data: a replica was found damaged, and it is unknown whether this backup has read it"
            }
            Some(Doubt::Unexamined) => {
                "may hold wrong data: a replica was found damaged, and the next backup checks whether this one has read it"
            }
            None if self.replicas_differed => "may hold wrong data: it was made while the replicas may have differed",
            None => return None,
        };
        Some(format!("Backup {} of {} {why}", short_id(&self.id), self.instance))
    }

    /// Returns whether it is a backup of the instance that has this name now. Only if there is no such instance does
    /// the name in the backup count.
    pub fn is_of(&self, state: &State, name: &str) -> bool {
        match state.instance_by_name(name) {
            Some(instance) => self.instance_id == instance.id,
            None => self.instance == name,
        }
    }

    /// Returns whether `cluster` has made it. Without a recorded identity, the name decides, except that no cluster has
    /// made a backup that is older than itself.
    pub fn is_from(&self, cluster: &Cluster) -> bool {
        match self.cluster_id {
            Some(id) => id == cluster.uuid,
            None => self.cluster == cluster.name && self.time >= cluster.ctime,
        }
    }

    /// Returns whether it was made by a cluster that `cluster` has replaced under the same name.
    pub fn is_from_predecessor(&self, cluster: &Cluster) -> bool {
        !self.is_from(cluster) && self.cluster == cluster.name && self.time < cluster.ctime
    }
}
