//! The files of a repository, in a directory or a bucket.

pub(crate) mod directory;
mod http;
mod retries;
mod s3;
mod s3_listing;
mod throttle;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use model::backup::Space;
use rustic_core::Id;

use self::directory::Directory;
use self::directory::local::Local;
use self::directory::relay::Relay;
use self::directory::sftp::Sftp;
use crate::error::{Error, ErrorKind, Result};
use crate::progress::Meter;
use crate::{Location, Target};

/// The kinds of file. All but the configuration are named by an ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    Config,
    Key,
    Snapshot,
    Index,
    Pack,
    Lock,
    /// A note that the pack or snapshot with the same ID is damaged. restic does not know these.
    DamageNote,
    /// A note that the backup with the same ID holds data of a damaged replica.
    DoubtNote,
    /// A note that it may.
    SuspectNote,
    /// Promotions of standby copies. restic does not know these either.
    Mark,
    /// The instances of a cluster at some time. See [`crate::ops::instance_lists`].
    InstanceList,
    /// The snapshots that the last prune has seen. There is one such file, with the null ID, and it is overwritten.
    Inventory,
    /// A copy of the snapshot with the same ID, which shows that it should exist. See [`crate::repository::receipts`].
    Receipt,
    /// The IDs of the backups that should exist. Its name is a generation, followed by random digits.
    Roster,
    /// Says that the backup with the same ID is not expected, whatever receipts and rosters say.
    Acceptance,
    /// Space that a prune can take. See [`crate::repository::reserve`].
    Reserve,
}

impl FileKind {
    /// Returns the name of the directory, or for the configuration that of the file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Key => "keys",
            Self::Snapshot => "snapshots",
            Self::Index => "index",
            Self::Pack => "data",
            Self::Lock => "locks",
            Self::DamageNote => "damaged",
            Self::DoubtNote => "doubts",
            Self::SuspectNote => "suspects",
            Self::Mark => "marks",
            Self::InstanceList => "instances",
            Self::Inventory => "inventory",
            Self::Receipt => "receipts",
            Self::Roster => "rosters",
            Self::Acceptance => "accepted",
            Self::Reserve => "reserve",
        }
    }

    /// Returns whether a file that can't be read may count as damaged. A damaged lock is deleted, but one that cannot be
    /// read may be held.
    fn is_diagnosed(self) -> bool {
        matches!(self, Self::Pack | Self::Index | Self::Snapshot | Self::Roster)
    }

    pub fn file(self, id: Id) -> File {
        File { kind: self, id }
    }
}

/// A file of a repository. It is displayed as its relative path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct File {
    pub kind: FileKind,
    pub id: Id,
}

impl fmt::Display for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (directory, hex) = (self.kind.name(), self.id.to_hex());
        match self.kind {
            FileKind::Config => f.write_str(directory),
            FileKind::Pack => write!(f, "{directory}/{}/{}", &hex[..2], hex.as_str()),
            _ => write!(f, "{directory}/{}", hex.as_str()),
        }
    }
}

impl File {
    pub fn missing(self) -> Error {
        ErrorKind::NotFound.because(format!("the repository's file {self} is missing"))
    }

    pub fn damaged(self) -> Error {
        ErrorKind::Damaged.because(format!("the repository's file {self} is damaged"))
    }
}

/// Stores files. Each is complete and durable when it becomes visible.
pub(crate) trait Store: Send + Sync {
    /// Prepares the location for a new repository.
    fn create(&self) -> Result<()>;

    /// Returns the IDs and sizes of the files of a kind. The configuration has the null ID.
    fn list(&self, kind: FileKind) -> Result<Vec<(Id, u32)>>;

    /// Reads a file or a range of it. The error is `NotFound` if it is missing, and `Damaged` if it is too short.
    fn read(&self, file: File, range: Option<Range<u64>>) -> Result<Vec<u8>>;

    /// Like [`Self::read`], but the error is also `Damaged` if reading keeps failing while the target works. That is
    /// how a bad sector shows, and a checksum error of ZFS, btrfs or an S3 server. A refusal says nothing about the
    /// file's content, and becomes `Withheld`.
    fn read_or_diagnose(&self, file: File, range: Option<Range<u64>>) -> Result<Vec<u8>> {
        if !file.kind.is_diagnosed() {
            return self.read(file, range);
        }
        let mut has_failed = false;
        loop {
            let error = match self.read(file, range.clone()) {
                Err(error) if matches!(error.kind, ErrorKind::Unreachable | ErrorKind::Forbidden) => error,
                result => return result,
            };
            if self.read(FileKind::Config.file(Id::default()), Some(0..1)).is_err() {
                return Err(error);
            }
            // The first failure may have been the end of an outage. The second lies between two signs of life.
            if std::mem::replace(&mut has_failed, true) {
                return Err(if error.kind == ErrorKind::Forbidden {
                    ErrorKind::Withheld.because(format!("{error}; check the permissions of {file}"))
                } else {
                    ErrorKind::Damaged.because(format!("{}: {error}", file.damaged()))
                });
            }
        }
    }

    fn write(&self, file: File, content: Bytes) -> Result<()>;

    /// Removes a file durably, if it exists.
    fn remove(&self, file: File) -> Result<()>;

    /// Fails as `Full` if another pack would leave too little space to prune.
    fn check_space(&self) -> Result<()> {
        Ok(())
    }

    /// Creates and removes a file that is no part of the repository. A store that would keep a trace of it, as a bucket
    /// with versions does, tries nothing. If removals are not needed, it only finds a read-only mount.
    fn try_scratch_file(&self, _are_removals_needed: bool) -> Result<()> {
        Ok(())
    }

    /// See [`crate::Measure`].
    fn space(&self) -> Result<Option<Space>> {
        Ok(None)
    }

    /// Removes what interrupted writes left behind. The caller holds the exclusive lock.
    fn remove_partial_files(&self) -> Result<()> {
        Ok(())
    }

    /// From now on, repeats requests for minutes instead of seconds if their errors may pass.
    fn retry_longer(&self);

    /// Returns whether a removal has only hidden its file, whose space is then still taken.
    fn keeps_versions(&self) -> bool {
        false
    }
}

pub(crate) fn open(target: &Target, meter: &Meter) -> Result<Arc<dyn Store>> {
    let (location, throttle) = (&target.location, throttle::Throttle::new(target.bandwidth_mbit, meter));
    Ok(match location {
        Location::Directory(path) => Arc::new(Directory::new(Local::new(path, throttle)?, location)),
        Location::Node { directory, relay: None } => {
            Arc::new(Directory::new(Local::of_node(directory, target.access, throttle)?, location))
        }
        Location::Node { directory, relay: Some(socket) } => {
            Arc::new(Directory::new(Relay::connect(socket, directory, throttle)?, location))
        }
        Location::Sftp(server) => Arc::new(Directory::new(Sftp::connect(server, throttle)?, location)),
        Location::Share(share) => Arc::new(Directory::new(Local::of_share(share, target.access, throttle)?, location)),
        Location::S3(bucket) => Arc::new(s3::S3::new(bucket, meter, throttle)?),
    })
}

/// Returns a server's text, fit for a message.
fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(200).collect()
}

/// Returns the entry of a listing for a file, or `None` if it is not one of the repository's.
fn entry(name: &str, size: u64) -> Option<(Id, u32)> {
    Some((name.parse().ok()?, u32::try_from(size).ok()?))
}
