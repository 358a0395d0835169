//! Backup targets and schedules, and the last result for each instance.
//!
//! The list of backups is only in the repository, where another cluster finds it too. So this state grows with the
//! number of instances, and not with time.

mod account;
mod boot_test;
mod health;
mod locations;
mod protection;
mod record;
mod space;
mod tally;
mod uptime;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU32;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::account::{Account, AccountChange, Loss};
pub use self::boot_test::{BootAttempt, BootChange, BootSchedule, BootTest, BootVerdict, MAX_BOOT_TIMEOUT_S};
pub use self::health::{Condition, DEFAULT_VERIFY_DAYS, Health, HealthChange, MAX_VERIFY_DAYS, MaintenanceJob, Part};
pub use self::locations::{Login, NodeDirectory, SSH_PORT, SftpServer, Share, ShareProtocol};
pub use self::protection::{Access, Protection, ProtectionChange};
pub use self::record::{FailedFreeze, Outcome, Record, Success};
pub use self::space::Space;
pub use self::tally::{Tally, TallyChange};
pub use self::uptime::{UPTIME_INTERVAL_S, Uptime};
use crate::shared::SharedMap;
use crate::{Instance, InstanceId, JobId, Level, Provision, Rejection, Secret, State, Timestamp, Uuid};

/// The range of a schedule's interval, in seconds.
pub const INTERVAL_RANGE: std::ops::RangeInclusive<u64> = 60..=366 * 86_400;
/// The owner of the jobs that schedules queue.
pub const SCHEDULER: &str = crate::SystemUser::Schedule.name();
/// The tag of an instance that needs no backup.
pub const EXEMPT_TAG: &str = "no-backup";

/// What the cluster knows about backups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Backups {
    /// The targets, by name.
    pub targets: SharedMap<String, Target>,
    /// The schedules, by name.
    pub schedules: SharedMap<String, Schedule>,
    /// The last results of the instances that exist.
    pub records: SharedMap<InstanceId, Record>,
    /// When each schedule got its start, which shows whether a wrong clock has chosen that. Recorded from level 9.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub starts_set: BTreeMap<String, Timestamp>,
    /// By [`Target::repository_id`], also of the targets that were removed.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub protections: SharedMap<String, Protection>,
    /// Counted from level 10, while a repository has a minimum age.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uptime: Option<Uptime>,
    /// The restores whose guests have started before their disks were complete.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fills: BTreeMap<InstanceId, crate::fill::Fill>,
}

/// A repository that the cluster uses under a name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Target {
    /// Its identity, under which changed blocks are tracked.
    pub id: Uuid,
    /// How it is reached and opened.
    pub repository: Repository,
    /// The ID in the repository's own configuration.
    pub repository_id: String,
    /// Whether root has added it. The key of any other target is known to a user of the remote API, so its backups
    /// omit the cluster's users and alert targets.
    pub trusted: bool,
    /// When it was added.
    pub ctime: Timestamp,
    /// When the last scheduled prune below level 9 was queued.
    pub prune_queued: Option<Timestamp>,
    /// What was wrong at the end of each kind of maintenance.
    pub failures: BTreeMap<Maintenance, Failed>,
    /// What was last seen in the repository.
    #[serde(default, skip_serializing_if = "Health::is_unused")]
    pub health: Health,
}

/// The place and the key of a repository.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Repository {
    /// Where it is.
    pub location: Location,
    /// A copy of [`Protection::access`], which so reaches every node that opens the repository.
    #[serde(default, skip_serializing_if = "Access::is_full")]
    pub access: Access,
    /// The most Mbit/s that one operation transfers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bandwidth_mbit: Option<NonZeroU32>,
    /// The key, which restic calls the password.
    pub key: Secret,
}

/// Where a repository is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Location {
    /// The absolute path of a directory that all servers share.
    Directory(String),
    S3(Box<Bucket>),
    /// A directory or a removable disk of one server.
    Node(NodeDirectory),
    /// A directory on an SFTP server.
    Sftp(Box<SftpServer>),
    /// A directory on an NFS or SMB server.
    Share(Box<Share>),
}

/// A place in an S3 bucket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Bucket {
    /// The server, as `https://HOST[:PORT]`.
    pub endpoint: String,
    /// The region in signatures.
    pub region: String,
    /// The name of the bucket.
    pub bucket: String,
    /// The path in the bucket, without a slash at either end; may be empty.
    #[serde(default)]
    pub prefix: String,
    /// The access key ID.
    pub access_key: Secret,
    /// The secret access key.
    pub secret_key: Secret,
    /// The token of temporary credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_token: Option<Secret>,
    /// Whether the bucket is named in the host name instead of the path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub virtual_host: bool,
    /// The certificates to trust instead of the system's, in PEM.
    pub ca: Option<String>,
}

/// Work on a whole repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Maintenance {
    /// Checking the backups.
    Verify,
    /// Deleting the data that no backup needs.
    Prune,
}

/// Which backups are kept. One that any rule keeps is kept; if all are 0, all are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Retention {
    /// This many of the newest backups.
    pub last: u32,
    /// The newest backup of each of this many days that have one.
    pub daily: u32,
    /// Likewise for weeks.
    pub weekly: u32,
    /// Likewise for months.
    pub monthly: u32,
}

/// Periodic backups of some instances to one target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    /// The name of the target.
    pub target: String,
    /// Further targets. Each backup goes to one of all its targets that is present.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub alternates: BTreeSet<String>,
    /// The names of instances. A name follows a rename, and stays when its instance is removed.
    pub instances: BTreeSet<String>,
    /// Instances with one of these tags are backed up too.
    pub tags: BTreeSet<String>,
    /// Seconds between backups.
    pub interval_s: u64,
    /// The first time at which backups are due.
    pub start: Timestamp,
    /// Which of its backups of an instance are kept.
    pub keep: Retention,
    /// In how many days all data on the target is verified, or 0 for never; by default [`DEFAULT_VERIFY_DAYS`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_days: Option<u32>,
    /// How its newest backups are tested by booting them, if at all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_test: Option<BootSchedule>,
    /// The time zone in which its times of day stay the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<ScheduleZone>,
}

/// The time zone of a schedule. Nodes may have different rules for it, so only the master looks it up, and never
/// [`State::apply`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleZone {
    /// Its name in the IANA database.
    pub name: String,
    /// The seconds east of UTC at which [`Schedule::start`] has the intended local time.
    pub offset_s: i32,
}

/// Why a backup may not restore what the disks held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Doubt {
    /// It was built on the backup of another disk, which had the same index before.
    OtherDisk,
    /// The next backup found other data on a disk where nothing had been written. Either may be right.
    Differed,
    /// Some of its data is known to be missing or unreadable.
    Damaged,
    /// It is proven to have the wrong data of a replica that was later found damaged.
    DamagedReplica,
    /// A replica was later found damaged, and nothing shows whether it has that data. An operator can end this doubt.
    Suspect,
    /// A replica was later found damaged, and the backup has not been examined yet.
    Unexamined,
}

/// What disks hold before a backup is restored to them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Onto {
    /// Nothing of use.
    #[default]
    NewDisks,
    /// Anything, such as a part of the backup. They are read, and only what differs is fetched and written.
    Unknown,
    /// Exactly the backup with this ID, under the same names. They are not read, and only the chunks in which the two
    /// backups differ are fetched and written. A disk counts as unknown if that backup is gone or divides it otherwise.
    Backup(String),
}

impl Onto {
    /// Returns whether the disks are new.
    pub fn is_new(&self) -> bool {
        *self == Self::NewDisks
    }
}

/// How fast a series of backups compares the unchanged data with the disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// Seconds between two backups.
    pub interval_s: u64,
    /// Seconds within which all data is to be compared.
    pub period_s: u64,
}

/// A range of a disk that could not be restored, and reads as zeroes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The disk's name in the backup.
    pub disk: String,
    /// Its first byte.
    pub offset: u64,
    /// Its length in bytes.
    pub length: u64,
}

/// A failed job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Failed {
    /// When it failed.
    pub at: Timestamp,
    pub job: JobId,
    /// The cause, without a full stop.
    pub text: String,
}

/// The last job that a schedule has queued for an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub job: JobId,
    /// When it was queued.
    pub queued: Timestamp,
    /// When it failed. A job that was cancelled has not failed.
    pub failed: Option<Timestamp>,
    /// When the last job that succeeded was queued.
    pub satisfied: Option<Timestamp>,
}

/// A change of [`Backups`]. The master has checked the user's input, which is partly encrypted here.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupChange {
    /// Advances the restore of an instance that starts at once.
    Fill {
        instance: InstanceId,
        change: crate::fill::FillChange,
    },
    /// Adds a target. If it exists with the same repository, replaces its location and credentials.
    AddTarget {
        name: String,
        /// See [`Target::id`].
        id: Uuid,
        /// See [`Target::repository`].
        repository: Box<Repository>,
        /// See [`Target::repository_id`].
        repository_id: String,
        /// See [`Target::trusted`].
        trusted: bool,
    },
    /// Sets [`Repository::bandwidth_mbit`].
    LimitBandwidth {
        /// The name of the target.
        name: String,
        /// The limit, or 0 for none.
        mbit: u32,
    },
    /// Removes a target that no schedule uses.
    RemoveTarget {
        name: String,
    },
    /// Changes the protection of a target's repository.
    Protection {
        /// The [`Target::repository_id`].
        repository_id: String,
        change: ProtectionChange,
        /// Whether it may weaken the protection.
        by_root: bool,
    },
    /// Adds a schedule. It is rejected if the name is in use.
    AddSchedule {
        name: String,
        schedule: Box<Schedule>,
    },
    /// Adds or replaces a schedule.
    SetSchedule {
        name: String,
        schedule: Box<Schedule>,
    },
    RemoveSchedule {
        name: String,
    },
    /// Changes which other clusters are followed through a target.
    Subscription(crate::standby::SubscriptionChange),
    /// Records that the preceding command of the batch has queued a scheduled backup. A batch that is proposed twice,
    /// by one master or by two, is rejected the second time.
    Queued {
        /// The name of the schedule.
        schedule: String,
        instance: InstanceId,
        /// The job of the [`Attempt`] that the proposer has seen.
        previous: Option<JobId>,
    },
    /// Like [`Self::Queued`], for a prune below level 9.
    PruneQueued {
        /// The name of the target.
        target: String,
        /// The [`Target::prune_queued`] that the proposer has seen.
        previous: Option<Timestamp>,
    },
    /// Records a backup. Like the next two, it has no effect if the instance or the target is gone.
    Succeeded {
        instance: InstanceId,
        /// The [`Target::id`].
        target: Uuid,
        /// The backup.
        success: Success,
    },
    /// Records that a backup has failed.
    Failed {
        instance: InstanceId,
        /// The [`Target::id`].
        target: Uuid,
        job: JobId,
        text: String,
    },
    BootTest {
        instance: InstanceId,
        change: BootChange,
    },
    /// Records the result of maintenance.
    Maintained {
        /// The [`Target::id`].
        target: Uuid,
        /// What was done.
        work: Maintenance,
        job: JobId,
        /// What is wrong, if anything.
        failure: Option<String>,
    },
    /// Changes [`Target::health`], unless the target is gone.
    Health {
        /// The [`Target::id`].
        target: Uuid,
        change: HealthChange,
    },
    /// Adds the seconds that the master's monotonic clock has counted to [`Backups::uptime`].
    Elapsed(u64),
}

impl BackupChange {
    /// Returns the level that it needs.
    pub(crate) fn since(&self) -> Level {
        match self {
            Self::Health { change: HealthChange::Account(_) | HealthChange::LowSpace(_), .. } => {
                Level::BACKUP_ACCOUNTING
            }
            Self::Elapsed(_) => Level::COUNTED_AGES,
            Self::BootTest { .. } => Level::BOOT_TESTS,
            Self::AddSchedule { schedule, .. } | Self::SetSchedule { schedule, .. } if schedule.boot_test.is_some() => {
                Level::BOOT_TESTS
            }
            Self::AddTarget { repository, .. } if matches!(repository.location, Location::Share(_)) => Level::DRIVES,
            Self::Fill { .. } => Level::FILLED_DISKS,
            Self::Subscription(_) => Level::SITE_RECOVERY,
            Self::Health { .. }
            | Self::AddSchedule { .. }
            | Self::Protection { .. }
            | Self::LimitBandwidth { .. }
            | Self::AddTarget { .. }
            | Self::RemoveTarget { .. }
            | Self::SetSchedule { .. }
            | Self::RemoveSchedule { .. }
            | Self::Queued { .. }
            | Self::PruneQueued { .. }
            | Self::Succeeded { .. }
            | Self::Failed { .. }
            | Self::Maintained { .. } => Level::MIN,
        }
    }
}

impl Backups {
    /// Returns the secrets of targets and imports. Every server can decrypt these, because any may have to read a disk.
    pub fn secrets_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let of_imports = self.fills.values_mut().filter_map(|fill| fill.source.secret_mut());
        self.targets.values_mut().flat_map(|target| target.repository.secrets_mut()).chain(of_imports)
    }

    /// Returns the last results of an instance on a target.
    pub fn outcome(&self, instance: InstanceId, target: &str) -> Option<&Outcome> {
        self.records.get(&instance)?.targets.get(target)
    }

    /// Returns an instance's last backup to any target.
    pub fn last_success(&self, instance: InstanceId) -> Option<&Success> {
        self.records.get(&instance)?.targets.values().filter_map(|it| it.success.as_ref()).max_by_key(|it| it.job)
    }

    /// Returns the last job that a schedule has queued for an instance.
    pub fn attempt(&self, instance: InstanceId, schedule: &str) -> Option<&Attempt> {
        self.records.get(&instance)?.schedules.get(schedule)
    }

    /// Returns whether any repository has a minimum age.
    pub fn has_min_age(&self) -> bool {
        self.protections.values().any(|protection| protection.min_age_s > 0)
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.targets.is_empty() && self.protections.is_empty() && self.fills.is_empty()
    }
}

impl Repository {
    /// Writes 160 random bits as a key, in groups that can be typed from paper.
    pub fn format_key(random: &[u8; 32]) -> String {
        Vec::from_iter(random.chunks(2).take(10).map(|group| format!("{:02x}{:02x}", group[0], group[1]))).join("-")
    }

    /// Returns its key and credentials.
    pub fn secrets_mut(&mut self) -> Vec<&mut String> {
        let mut secrets = vec![&mut self.key];
        match &mut self.location {
            Location::Directory(_) | Location::Node(_) => {}
            Location::S3(bucket) => secrets
                .extend([&mut bucket.access_key, &mut bucket.secret_key].into_iter().chain(&mut bucket.session_token)),
            Location::Sftp(server) => secrets.push(server.login.secret_mut()),
            Location::Share(share) => secrets.extend(&mut share.password),
        }
        secrets.into_iter().map(|secret| &mut secret.0).collect()
    }

    /// Returns the server and the file system's UUID, if it is on a removable disk.
    pub fn removable_disk(&self) -> Option<(&str, Uuid)> {
        let Location::Node(directory) = &self.location else { return None };
        Some((&directory.node, directory.disk?))
    }
}

/// As restic's option `--repo` takes it, unless it is on one server or on a share. Has no secrets.
impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => f.write_str(path),
            Self::Node(directory) => directory.fmt(f),
            Self::Sftp(server) => server.fmt(f),
            Self::Share(share) => share.fmt(f),
            Self::S3(it) if it.prefix.is_empty() => write!(f, "s3:{}/{}", it.endpoint, it.bucket),
            Self::S3(it) => write!(f, "s3:{}/{}/{}", it.endpoint, it.bucket, it.prefix),
        }
    }
}

impl Retention {
    /// Returns whether no backup expires.
    pub fn keeps_all(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules = [(self.last, "last"), (self.daily, "daily"), (self.weekly, "weekly"), (self.monthly, "monthly")];
        let rules: Vec<_> = rules.iter().filter(|it| it.0 > 0).map(|(count, rule)| format!("{count} {rule}")).collect();
        if rules.is_empty() { f.write_str("all") } else { f.write_str(&rules.join(", ")) }
    }
}

impl Schedule {
    /// Returns the names of all its targets.
    pub fn targets(&self) -> impl Iterator<Item = &String> {
        [&self.target].into_iter().chain(&self.alternates)
    }

    /// Returns whether a target is one of its own.
    pub fn uses(&self, target: &str) -> bool {
        self.targets().any(|own| own == target)
    }

    /// Returns how fast its backups compare the unchanged data with the disks, if they do.
    pub fn rotation(&self) -> Option<Rotation> {
        let days = self.verify_days.unwrap_or(DEFAULT_VERIFY_DAYS);
        (days > 0).then_some(Rotation { interval_s: self.interval_s, period_s: u64::from(days) * 86_400 })
    }

    /// Returns whether it selects nothing in particular, and so every instance without [`EXEMPT_TAG`].
    pub fn covers_all(&self) -> bool {
        self.instances.is_empty() && self.tags.is_empty()
    }

    /// Returns whether it backs up an instance.
    pub fn covers(&self, instance: &Instance) -> bool {
        !matches!(instance.provision, Provision::Creating(_) | Provision::Removing(_))
            && (self.instances.contains(&instance.name)
                || !self.tags.is_disjoint(&instance.tags)
                || self.covers_all() && !instance.tags.contains(EXEMPT_TAG))
    }
}

impl State {
    /// Looks up a backup target.
    pub fn backup_target(&self, name: &str) -> Result<&Target, Rejection> {
        let unknown = || Rejection::Unknown { kind: "Backup target".into(), name: name.into() };
        self.backups.targets.get(&name.to_owned()).ok_or_else(unknown)
    }

    /// Returns the nodes that work on repositories and are up: the master first, if it is one.
    pub fn backup_nodes(&self) -> Vec<crate::NodeId> {
        let able = self.nodes.iter().filter(|(_, it)| it.vm_capable && !it.offline && !it.dead);
        let mut nodes: Vec<_> = able.map(|(id, _)| *id).collect();
        nodes.sort_by_key(|id| !self.is_master(*id));
        nodes
    }
}
