//! The operations and their results.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use model::backup::{Doubt, Rotation, Space};
pub use model::backup::{Gap, Onto, Part};
use model::instance_list::InstanceList;
use model::standby::Promotion;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Something that a worker does with a repository. Where it takes the ID of a backup, a unique prefix will do.
pub trait Operation: Into<Request> {
    /// Its result.
    type Output: DeserializeOwned + Send + 'static;
}

macro_rules! operations {
    ($($name:ident -> $output:ty,)*) => {
        /// Any [`Operation`], as it is sent to the worker.
        #[derive(Debug, Serialize, Deserialize)]
        pub enum Request {
            $(#[doc = concat!("See [`", stringify!($name), "`].")] $name($name),)*
        }

        $(
            impl Operation for $name {
                type Output = $output;
            }

            impl From<$name> for Request {
                fn from(operation: $name) -> Self {
                    Self::$name(operation)
                }
            }
        )*
    };
}

operations! {
    Init -> Repository,
    Backup -> BackupReport,
    List -> Listing,
    ListAfresh -> Listing,
    Find -> (),
    ReadConfig -> String,
    ReadMarks -> Vec<Promotion>,
    WriteMarks -> (),
    ReadInstanceLists -> Vec<InstanceList>,
    WriteInstanceList -> (),
    Restore -> RestoreReport,
    Verify -> VerifyReport,
    Remove -> (),
    Withdraw -> (),
    Examine -> Vec<String>,
    Clear -> (),
    Audit -> AuditReport,
    Adopt -> (),
    WriteStandIn -> (),
    AcceptLoss -> Vec<String>,
    Measure -> Option<Space>,
    Probe -> (),
    Prune -> PruneReport,
    Repair -> VerifyReport,
    Serve -> Vec<PathBuf>,
}

/// Opens a repository, to check its key. No other operation creates one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Init {
    /// Create the repository if there is none.
    pub create: bool,
}

/// The result of [`Init`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    /// The repository's random ID.
    pub id: String,
    pub created: bool,
    /// Why a test write to an existing repository has failed. It is tried only with [`Init::create`].
    pub write_error: Option<String>,
    /// Whether the target keeps what is deleted, as old versions. Likewise only [`Init::create`] finds out.
    pub keeps_versions: bool,
}

/// Stores a backup. It waits while the repository is being pruned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// What is backed up.
    pub subject: Subject,
    /// The point in time that it holds, in seconds since 1970.
    pub time: i64,
    /// The caller's notes. A key contains no `=`.
    pub labels: BTreeMap<String, String>,
    /// The subject's configuration, stored as `config.json`.
    pub config: String,
    /// The disks, which must not change meanwhile.
    pub disks: Vec<DiskSource>,
    /// Compare a part of the unchanged data with the disks. A disk that differs is read entirely.
    pub compare: Option<Rotation>,
    /// Read all data of the backup back from the repository, and store again what is unreadable.
    pub read_back: bool,
    /// Tell the disks what has been read or will not be. A second pass may then fail with [`crate::ErrorKind::Released`].
    pub release: bool,
    /// Write a receipt and the roster for [`Audit`], and the reserve for [`Prune`]. Version 0.9.0 would not remove the receipt.
    pub is_accounted: bool,
}

/// What a backup is of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    pub kind: Kind,
    /// Its name at the time, which restic shows as the host.
    pub name: String,
    pub id: String,
}

/// The kind of a [`Subject`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Instance,
    /// The cluster's own configuration.
    Cluster,
}

/// A disk on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Disk {
    /// An NBD export.
    Nbd {
        /// The server's Unix socket.
        socket: PathBuf,
        /// The export's name.
        export: String,
    },
    /// A regular file or a block device.
    File(PathBuf),
}

/// A disk to back up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSource {
    /// Its file name in the backup: letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// Where to read it.
    pub disk: Disk,
    /// How many bytes to back up, if not all: a logical volume may be larger than its disk.
    pub size: Option<u64>,
    /// `CONTENT/DISK`: identifies both this content and the disk, for [`Changes::since`] of a later backup.
    pub checkpoint: Option<String>,
    /// What has changed since an earlier backup. If anything about it does not match, the whole disk is read.
    pub changes: Option<Changes>,
}

/// The ranges of a disk that differ from an earlier backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The ID of that backup.
    pub parent: String,
    /// The checkpoint that the disk must have in it, under any name.
    pub since: String,
    /// The `NAME` of the export's context `qemu:dirty-bitmap:NAME`.
    pub bitmap: String,
}

/// The result of [`Backup`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReport {
    pub backup: BackupInfo,
    /// How each disk was read, in the order of the request.
    pub disks: Vec<DiskReport>,
    /// By how much the repository has grown.
    pub bytes_stored: u64,
}

/// How a disk was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReport {
    pub name: String,
    /// Its size in bytes.
    pub size: u64,
    /// How much of it was read.
    pub bytes_read: u64,
    /// Why all its data was read, or `None` if only the changes were.
    pub full_read: Option<String>,
    /// The size of the chunks that differed from the parent although they had not changed.
    pub bytes_differing: u64,
}

/// A stored backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupInfo {
    /// The ID of restic's snapshot.
    pub id: String,
    pub subject: Subject,
    /// See [`Backup::time`].
    pub time: i64,
    /// See [`Backup::labels`].
    pub labels: BTreeMap<String, String>,
    /// Its disks, sorted by name.
    pub disks: Vec<DiskInfo>,
    /// Why it may hold wrong data. Only [`List`] tells.
    pub doubt: Option<Doubt>,
}

/// A disk in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskInfo {
    pub name: String,
    /// Its size in bytes.
    pub size: u64,
}

/// Lists the backups. Snapshots that other programs made are left out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {}

/// Like [`List`], which does not notice that a cached snapshot file was damaged on the target if its size is the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAfresh {
    /// The ID of the subject whose files are read from the target again.
    pub subject: String,
}

/// The result of [`List`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// The backups, in the order in which they were made.
    pub backups: Vec<BackupInfo>,
    /// The IDs of the snapshot files that can't be read.
    pub unreadable: Vec<String>,
    /// Whether a pack is noted as damaged.
    pub has_damage: bool,
}

/// Returns the last promotion of each instance by each cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadMarks {}

/// Stores promotions, for other clusters to find.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteMarks {
    pub promotions: Vec<Promotion>,
}

/// Returns the last list of instances of each cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadInstanceLists {
    /// Ignore the lists from after this second since 1970.
    pub until: Option<u64>,
}

/// Stores a cluster's list of instances, unless its last one says the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteInstanceList {
    pub list: InstanceList,
}

/// Fails unless a backup is on the target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Find {
    /// The backup's ID.
    pub backup: String,
}

/// Returns the configuration in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadConfig {
    /// The backup's ID.
    pub backup: String,
}

/// Writes disks of a backup, and flushes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The backup's ID.
    pub backup: String,
    /// The disks. Without `allow_gaps`, none is written unless the index lists the data of all.
    pub disks: Vec<DiskDestination>,
    /// Restore a chunk that is missing or damaged as zeroes, instead of failing.
    pub allow_gaps: bool,
    /// What the disks hold.
    pub onto: Onto,
    /// How long it waits each time that the target stops working.
    pub max_outage: Duration,
}

/// Where to restore a disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskDestination {
    /// Its name in the backup.
    pub name: String,
    /// An existing disk of at least its size. Anything beyond that size is zeroed.
    pub disk: Disk,
    /// With [`Onto::NewDisks`]: the destination reads as zeroes, so none have to be written.
    pub is_zeroed: bool,
}

/// The result of [`Restore`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreReport {
    /// The size of the chunks that were fetched, before compression.
    pub bytes_fetched: u64,
    /// How much data was written, not counting zeroed ranges.
    pub bytes_written: u64,
    /// What could not be restored, in the order of the disks and offsets.
    pub gaps: Vec<Gap>,
}

/// Checks that backups can be restored. Damaged packs are noted in the repository, so that no later backup relies on
/// them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verify {
    /// The backups' IDs; none means all.
    pub backups: Vec<String>,
    /// Read and hash all data, instead of only checking that its packs exist.
    pub read_data: bool,
    /// With `read_data`, read only this part of the data.
    pub part: Option<Part>,
}

/// The result of [`Verify`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifyReport {
    /// How many backups were checked.
    pub backups: u64,
    /// How much stored data was read.
    pub bytes_read: u64,
    /// The backups that cannot be restored completely.
    pub damaged: Vec<Damage>,
    /// For each damaged pack, a clause with its name and what is wrong.
    pub packs: Vec<String>,
}

/// What is wrong with a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// The backup's ID.
    pub backup: String,
    /// What is missing or bad.
    pub problem: String,
}

/// Removes backups, including unreadable ones. [`Prune`] frees their space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remove {
    pub backups: Vec<String>,
}

/// Marks the backups that hold data of a damaged replica, or may, and returns their IDs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Examine {
    /// Which backups may, and how to tell.
    pub examination: model::damage::Examination,
}

/// Removes the mark of a backup that [`Examine`] could not judge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clear {
    pub backup: String,
}

/// Takes back unsound backups: removes them, or where that is not possible has them listed as damaged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdraw {
    pub backups: Vec<String>,
}

/// Looks for the backups that have a receipt or are in the roster, and are gone without a [`Remove`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audit {}

/// The result of [`Audit`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditReport {
    /// Whether an [`Adopt`] has left its mark among the receipts, and the roster is readable.
    pub is_begun: bool,
    /// Whether that mark is there without a readable roster.
    pub has_lost_roster: bool,
    /// The IDs of those backups, sorted.
    pub missing: Vec<String>,
    /// What the receipts say of the first of them.
    pub described: Vec<BackupInfo>,
}

/// Writes receipts for existing backups that have none, and the roster. That ends the loss of either.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adopt {
    /// Their whole IDs.
    pub backups: Vec<String>,
    /// Whether an owner has accepted that the roster is lost. Otherwise that fails as
    /// [`Vanished`](crate::ErrorKind::Vanished), since a new roster would hide what has vanished with the old one.
    pub accepts_loss: bool,
}

/// Writes a receipt of no backup, unless one with this prefix is in force. It counts as a vanished backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteStandIn {
    /// The first hexadecimal digits of its ID.
    pub prefix: String,
}

/// Gives up backups that [`Audit`] finds missing, also on an append-only target. Returns their whole IDs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptLoss {
    /// Their IDs. Those of other backups are ignored.
    pub backups: Vec<String>,
}

/// Returns the space of the repository's file system. A bucket has none, and some servers do not tell.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measure {}

/// Opens the repository and, unless it is read-only, tries whether it accepts a file. It leaves nothing there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {}

/// Deletes the data that no snapshot uses. Fails as [`Busy`](crate::ErrorKind::Busy) while the repository is locked, and
/// as [`Vanished`](crate::ErrorKind::Vanished) while [`Audit`] would miss a backup or the roster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prune {}

/// The result of [`Prune`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneReport {
    /// By how much the repository has shrunk.
    pub bytes_freed: u64,
    /// The names of the damaged files that it has removed without loss.
    pub replaced: Vec<String>,
    /// Whether the target keeps what was deleted, as old versions.
    pub keeps_versions: bool,
}

/// The first stage of [`Prune`]: deletes the damaged packs whose data is safe elsewhere. Then checks all backups, as
/// [`Verify`] does without `read_data`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {}

/// Serves the disks of a backup read-only over NBD, each under its name. The result, the paths of the files, arrives
/// when the server listens; it runs until its [`Task`](crate::Task) is dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serve {
    /// The backup's ID.
    pub backup: String,
    /// The Unix socket to create.
    pub socket: PathBuf,
    /// A directory in which each disk is also shown as a file, on a FUSE mount of its own.
    pub files: Option<PathBuf>,
    /// A hypervisor that may connect, besides root.
    pub guest: Option<Guest>,
    /// A reader that may connect, instead of a guest.
    pub appliance: Option<Appliance>,
}

/// A reader that must tell damage from an outage: a VM that reads the files on a backup's disks, or the disk process.
/// Only damage fails a read; in an outage the worker exits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Appliance {
    /// The user and the group that get the socket. All processes of that user may connect.
    pub owner: (u32, u32),
    /// A file that gets the reason of a failed read, before the appliance learns of the failure.
    pub failure_note: PathBuf,
}

/// The hypervisor of a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guest {
    pub run: model::RunId,
    /// Its process ID.
    pub pid: i32,
    /// The user and the group that get the socket.
    pub owner: (u32, u32),
}
