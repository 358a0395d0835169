//! The meta file: superblocks, activity logs and bitmaps, two places for each, so that one is whole at any time. Every call
//! here may block.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::Flock;

use super::error::BackingError;
use super::invalid;
use super::layout::{self, MARKS, SLOT, Slot};
use super::medium::{self, open_direct};
use super::sys::{self, Aligned, PAGE};
use super::{activity, marks};
use crate::engine::{Activity, MarkRecord, Stored, Superblock};
use crate::wire::Range;

/// Open and locked.
#[derive(Debug)]
pub(super) struct Meta {
    file: Flock<File>,
    pub path: PathBuf,
    /// Of the newer superblock. A generation's lowest bit says in which place it is.
    generation: u64,
    /// Of the newer activity log.
    activity: u64,
    /// Of the newer bitmaps.
    marks: u64,
}

/// Bytes of extents before anybody has chosen another size.
const EXTENT: u64 = 1 << 20;

/// The place of a generation.
fn place(generation: u64) -> usize {
    (generation & 1) as usize
}

impl Meta {
    /// Fails if there is a meta file.
    pub fn absent(path: &Path) -> Result<(), BackingError> {
        match std::fs::symlink_metadata(path) {
            Ok(_) => Err(BackingError::Exists { path: path.to_owned() }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(source) => Err(BackingError::io("inspect", path, source)),
        }
    }

    /// Makes the file as a whole and durably: there is none, or one with a superblock.
    pub fn create(path: &Path, superblock: &Superblock) -> Result<(), BackingError> {
        let mut fresh = path.to_owned().into_os_string();
        fresh.push(".new");
        let fresh = PathBuf::from(fresh);
        let make = || {
            let options = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&fresh);
            let file = options?;
            // Space for the slots is taken now: a superblock must not fail to be stored for want of it.
            let fixed = activity::SLOTS[1] + PAGE as u64;
            if !sys::reserve(&file, Range::new(0, fixed))? {
                file.write_all_at(&vec![0; fixed as usize], 0)?;
            }
            file.write_all_at(&layout::encode(superblock, 0), 0)?;
            file.write_all_at(&activity::encode(&Activity::none(EXTENT), 0), activity::SLOTS[0])?;
            file.sync_all()?;
            // No other meta file is replaced, should one have appeared meanwhile.
            std::fs::hard_link(&fresh, path)?;
            std::fs::remove_file(&fresh)?;
            fsutil::sync_parent(path)
        };
        make().map_err(|source| {
            let _ = std::fs::remove_file(&fresh);
            if source.kind() == io::ErrorKind::AlreadyExists {
                return BackingError::Exists { path: path.to_owned() };
            }
            BackingError::io("make", path, source)
        })
    }

    /// Removes the file if there is one, and what an interrupted creation left.
    pub fn remove(path: &Path) -> Result<(), BackingError> {
        let mut fresh = path.to_owned().into_os_string();
        fresh.push(".new");
        medium::remove(Path::new(&fresh))?;
        medium::remove(path)
    }

    /// Opens and locks the file, and reads what it has. The boot-scoped record is for the caller to find.
    pub fn open(path: &Path, patience: Duration) -> Result<(Self, Stored), BackingError> {
        let file = sys::lock(open_direct(path)?, path, patience)?;
        let mut meta = Self { file, path: path.to_owned(), generation: 0, activity: 0, marks: 0 };
        let failed = |source| BackingError::io("read", path, source);
        let slots =
            [0, 1].map(|slot| meta.read(slot * SLOT as u64, SLOT as u64).map(|raw| layout::decode(raw.as_slice())));
        let [first, second] = slots;
        let (first, second) = (first.map_err(failed)?, second.map_err(failed)?);
        let newer = if second.generation() > first.generation() { second } else { first };
        let superblock = match newer {
            Slot::Valid(generation, superblock) => {
                meta.generation = generation;
                *superblock
            }
            Slot::Newer(_, found) => {
                let known = layout::VERSION.to_string();
                return Err(BackingError::Newer { path: path.to_owned(), found, known });
            }
            Slot::Nothing => return Err(BackingError::NoSuperblock { path: path.to_owned() }),
        };
        let activity = meta.load_activity().map_err(failed)?;
        let saved_marks = meta.load_marks(superblock.size).map_err(failed)?;
        Ok((meta, Stored { superblock, boot: None, saved_marks, activity }))
    }

    /// Writes the slot that has the older superblock, so that the newer one stays whole until this one is.
    pub fn store_superblock(&mut self, superblock: &Superblock) -> io::Result<()> {
        let generation = self.generation + 1;
        self.write((place(generation) * SLOT) as u64, &layout::encode(superblock, generation))?;
        self.file.sync_data()?;
        self.generation = generation;
        Ok(())
    }

    /// Writes the slot that has the older activity log. If that fails half-way, no write has counted on it yet, and the other
    /// one has all that went before.
    pub fn store_activity(&mut self, log: &Activity) -> io::Result<()> {
        let generation = self.activity + 1;
        self.write(activity::SLOTS[place(generation)], &activity::encode(log, generation))?;
        self.file.sync_data()?;
        self.activity = generation;
        Ok(())
    }

    fn load_activity(&mut self) -> io::Result<Activity> {
        let mut newest = None;
        for slot in activity::SLOTS {
            let found = activity::decode(self.read(slot, PAGE as u64)?.as_slice());
            newest = found.into_iter().chain(newest).max_by_key(|(generation, _)| *generation);
        }
        let Some((generation, log)) = newest else { return Ok(Activity::anywhere(EXTENT)) };
        self.activity = generation;
        Ok(log)
    }

    /// Writes the bitmaps to the place that has the older ones; the head, which makes them count, when the rest is durable.
    pub fn store_marks(&mut self, records: &[(u8, MarkRecord)]) -> io::Result<()> {
        let generation = self.marks + 1;
        let encoded = marks::encode(records, generation);
        let (head, pages) = encoded.split_at(PAGE);
        let at = MARKS[place(generation)];
        if encoded.len() as u64 > MARKS[1] - MARKS[0] {
            return Err(invalid("the disk is too large for its bitmaps"));
        }
        if !pages.is_empty() {
            self.write(at + PAGE as u64, pages)?;
            self.file.sync_data()?;
        }
        self.write(at, head)?;
        self.file.sync_data()?;
        self.marks = generation;
        Ok(())
    }

    fn load_marks(&mut self, size: u64) -> io::Result<BTreeMap<u8, MarkRecord>> {
        let mut newest: Option<(marks::Head, u64)> = None;
        for at in MARKS {
            let head = marks::Head::parse(self.read(at, PAGE as u64)?.as_slice());
            let newer = |head: &marks::Head| newest.as_ref().is_none_or(|(newest, _)| head.store > newest.store);
            newest = head.filter(newer).map(|head| (head, at)).or(newest);
        }
        let Some((head, at)) = newest else { return Ok(BTreeMap::new()) };
        self.marks = head.store;
        let pages = self.read(at + PAGE as u64, head.pages_len().min(MARKS[1] - MARKS[0]))?;
        Ok(head.decode(pages.as_slice(), size))
    }

    fn read(&self, offset: u64, len: u64) -> io::Result<Aligned> {
        let mut buffer = Aligned::zeroed((len as usize).next_multiple_of(PAGE));
        let mut done = 0;
        while done < buffer.as_slice().len() {
            match self.file.read_at(&mut buffer.as_mut_slice()[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(read) if read % PAGE != 0 => break,
                Ok(read) => done += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(buffer)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut buffer = Aligned::zeroed(data.len().next_multiple_of(PAGE));
        buffer.as_mut_slice()[..data.len()].copy_from_slice(data);
        self.file.write_all_at(buffer.as_slice(), offset)
    }
}
