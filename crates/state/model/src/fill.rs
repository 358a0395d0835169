//! Mirrored disks that are in use while they are still being filled from a backup or an imported machine (protocol, section 22).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::backup::SftpServer;
use crate::{Disk, DiskId, DiskRole, DiskTemplate, Instance, InstanceChange, InstanceId, NodeId, State, Timestamp};

/// Bytes of a disk for each bit of its fill map. Every disk is a whole number of such chunks.
pub const CHUNK_BYTES: u64 = 1 << 20;
/// The unit in which a fill map is written, in bytes.
pub const PAGE_BYTES: u64 = 4096;
/// The length of the table of patches (Z10), with which a disk's fill map begins. It has room for 512 chunks.
pub const PATCHES_BYTES: u64 = 256 << 10;

/// Returns the length of the bits in a disk's fill map, in bytes. They have whole pages, so that no two disks share one.
pub fn bitmap_bytes(size_mib: u64) -> u64 {
    size_mib.div_ceil(8).next_multiple_of(PAGE_BYTES)
}

/// Returns the length of a disk's fill map in bytes.
pub fn map_bytes(size_mib: u64) -> u64 {
    PATCHES_BYTES + bitmap_bytes(size_mib)
}

/// Returns the size of the state disk that has the fill maps of `disks`.
pub fn map_disk_mib(disks: &[Disk]) -> u64 {
    disks.iter().map(|disk| map_bytes(disk.size_mib)).sum::<u64>().div_ceil(1 << 20)
}

/// Returns whether a new disk that is to be filled is left with the former content of its storage. Zeroing a logical
/// volume can take hours, and nothing reads a chunk before it is filled (Z1).
pub fn starts_unzeroed(state: &State, template: DiskTemplate, disk: &Disk) -> bool {
    !state.storage_dir(template, disk).is_empty() && disk.role != Some(DiskRole::FillMap)
}

/// What a primary needs to fill one disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFill {
    /// The state disk with the fill maps.
    pub map: DiskId,
    /// Where this disk's map begins there, in bytes.
    pub offset: u64,
    /// The disk's name in the source.
    pub file: String,
    /// An operator has accepted zeroes in place of the missing chunks, all of which were damaged in the source then.
    pub accepts_gaps: bool,
    /// See [`starts_unzeroed`].
    pub is_unzeroed: bool,
}

/// How far a primary has filled a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillProgress {
    /// What is not filled yet, including [`Self::damaged_mib`].
    pub left_mib: u64,
    /// The size without the source's holes, once those are known.
    pub data_mib: Option<u64>,
    /// What the source has failed to read.
    pub damaged_mib: u64,
    /// The source does not answer.
    pub is_stalled: bool,
}

impl FillProgress {
    /// Returns whether anything is missing that is not known to be damaged.
    pub fn is_copying(&self) -> bool {
        self.left_mib > self.damaged_mib
    }
}

/// The restore or import of an instance that was started before its disks were complete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fill {
    pub source: FillSource,
    /// Set for a restore in place.
    pub former: Option<Former>,
    /// The last report on each disk.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub progress: BTreeMap<DiskId, FillProgress>,
}

/// What has the data that an instance's disks still lack.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FillSource {
    Backup {
        /// The name of the backup target.
        target: String,
        /// The whole ID of the backup.
        backup: String,
    },
    Files(Box<SourceFiles>),
}

/// The disks of a machine that is being imported (Z11).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SourceFiles {
    /// The host that has them, with its login encrypted for the servers. Without one, each node has them at their paths.
    pub server: Option<SftpServer>,
    /// By the index of the instance's disk. A disk without a file begins as zeroes.
    pub files: Vec<Option<SourceFile>>,
}

/// A raw disk, as it was when the import began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceFile {
    pub path: String,
    /// In bytes.
    pub size: u64,
    /// For a block device, this also counts the written sectors.
    pub modified: Timestamp,
}

impl FillSource {
    /// Returns the name of the backup target, and the backup's ID.
    pub fn backup(&self) -> Option<(&str, &str)> {
        match self {
            Self::Backup { target, backup } => Some((target, backup)),
            Self::Files(_) => None,
        }
    }

    /// Returns what is being done to the instance.
    pub fn participle(&self) -> &'static str {
        match self {
            Self::Backup { .. } => "restored",
            Self::Files(_) => "imported",
        }
    }

    pub(crate) fn secret_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::Backup { .. } => None,
            Self::Files(files) => files.server.as_mut().map(|server| &mut server.login.secret_mut().0),
        }
    }
}

/// Names what must stay available.
impl std::fmt::Display for FillSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Backup { target, .. } => write!(f, "backup target {target}"),
            Self::Files(files) => match &files.server {
                Some(server) => write!(f, "host {}", server.host),
                None => f.write_str("the storage of its original files"),
            },
        }
    }
}

/// What cancelling a restore in place returns to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Former {
    /// The staging instance, which has the former disks, snapshots and secrets.
    pub holder: InstanceId,
    /// Leads from the restored configuration to the former one.
    pub undo: Box<InstanceChange>,
    /// The servers that were down at the beginning, and so keep their former disks in the end (protocol, 9.4).
    pub absent: BTreeSet<NodeId>,
}

/// The steps of a [`Fill`] that a job commits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FillChange {
    /// Belongs into the entry that adds the new disks, so that none is ever served without its map.
    Begin {
        fill: Box<Fill>,
        /// The name of each disk in the source.
        files: Vec<String>,
    },
    /// See [`DiskFill::accepts_gaps`].
    AcceptGaps,
    /// Replaces [`SourceFiles::files`] by the same files with other times, which an operator asserts to be unchanged.
    Repin(Vec<Option<SourceFile>>),
    /// Removes the fill map and the former disks, once all disks are filled.
    End,
    /// Puts the former disks back, and removes the new ones.
    Cancel,
}

impl Instance {
    /// Returns its state disk with the fill maps. It has one exactly while it has a [`Fill`].
    pub fn fill_map(&self) -> Option<&Disk> {
        self.disks.iter().find(|disk| disk.role == Some(DiskRole::FillMap))
    }

    /// Whether it has a [`Fill`] that only waits for its [end](FillChange::End).
    pub fn is_filled(&self) -> bool {
        self.fill_map().is_some() && self.mirrors().all(|mirror| mirror.fill.is_none())
    }
}

impl State {
    /// Returns the progress of all disks of an instance together, if it has a [`Fill`].
    pub fn fill_progress(&self, instance: &Instance) -> Option<FillProgress> {
        let fill = self.backups.fills.get(&instance.id)?;
        let mut sum = FillProgress { data_mib: Some(0), ..FillProgress::default() };
        for disk in instance.disks.iter().filter(|disk| disk.role != Some(DiskRole::FillMap)) {
            let unreported = FillProgress { left_mib: disk.size_mib, ..FillProgress::default() };
            let progress = fill.progress.get(&disk.id).unwrap_or(&unreported);
            sum.left_mib += progress.left_mib;
            sum.data_mib = sum.data_mib.zip(progress.data_mib).map(|(sum, more)| sum + more);
            sum.damaged_mib += progress.damaged_mib;
            sum.is_stalled |= progress.is_stalled;
        }
        Some(sum)
    }

    /// Returns the instance whose former disks `holder` has.
    pub fn holds_former_disks_of(&self, holder: InstanceId) -> Option<&Instance> {
        let is_held = |fill: &Fill| fill.former.as_ref().is_some_and(|former| former.holder == holder);
        self.instances.get(self.backups.fills.iter().find(|(_, fill)| is_held(fill))?.0)
    }

    /// Returns the backups in a target's repository that instances are filled from, each with such an instance.
    pub fn fill_sources(&self, target: &str) -> Vec<(&str, &Instance)> {
        // Several targets may lead to one repository.
        let repository = |name: &str| self.backup_target(name).ok().map(|target| &target.repository_id);
        let fills = self.backups.fills.iter().filter_map(|(id, fill)| {
            let (_, backup) = fill.source.backup().filter(|(other, _)| repository(other) == repository(target))?;
            Some((backup, self.instances.get(id)?))
        });
        fills.collect()
    }
}
