//! Stores a backup.
//!
//! Each disk becomes one file of equal chunks. A chunk is taken from the parent backup without reading it only if the
//! dirty bitmap is relative to exactly that backup, does not cover the chunk, and the chunk's pack is intact. The order
//! of writing is packs, index, snapshot, so an interrupted backup leaves only unused data.

use std::collections::{BTreeSet, HashSet};

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::disk::{self, Access, Layout, OpenDisk};
use crate::error::{ErrorKind, Result, unless_damaged};
use crate::repository::crypto::sha256;
use crate::repository::index::{self, IntactPacks};
use crate::repository::lock::Mode;
use crate::repository::packer::Packer;
use crate::repository::snapshot::{Snapshot, StoredDisk};
use crate::repository::tree::{CONFIG_FILE, Node, Tree};
use crate::repository::{Files, Repository};
use crate::store::FileKind;
use crate::{Backup, BackupReport, DiskReport, DiskSource, Phase, parallel};

/// How many blobs are remembered for deduplication, besides those of the parent: 35 MB, for at least 875 GiB of data.
/// One that is not remembered is stored again, and the next prune removes the duplicate.
const MAX_KNOWN: usize = 896_000;
const MAX_CONFIG_SIZE: usize = 64 << 20;
const MAX_NAME: usize = 200;

pub(crate) fn run(repository: &Repository, request: &Backup) -> Result<BackupReport> {
    let time = validate(request)?;
    repository.acquire(Mode::Shared)?;
    let files = &repository.files;
    let mut parents = Parents { files, request, loaded: None };
    let mut plans = request.disks.iter().map(|source| Plan::new(source, &mut parents)).collect::<Result<Vec<_>>>()?;
    drop(parents);
    let writer = Writer { known: Mutex::new(Known::load(files, &plans)?), packer: Packer::new(files, true) };
    for plan in &mut plans {
        plan.select(&writer, repository)?;
    }

    repository.meter.begin(Phase::BackingUp, plans.iter().map(Plan::bytes_to_read).sum());
    let (mut nodes, mut disks, mut reports) = (Vec::new(), Vec::new(), Vec::new());
    for plan in plans {
        let (DiskSource { name, checkpoint, .. }, layout) = (plan.source, plan.layout);
        let (bytes_read, full_read) = (plan.bytes_to_read(), plan.full_read.clone());
        nodes.push(Node::file(name, layout.size, time, plan.execute(&writer, repository)?));
        disks.push(StoredDisk { name: name.clone(), layout, checkpoint: checkpoint.clone() });
        reports.push(DiskReport { name: name.clone(), size: layout.size, bytes_read, full_read });
    }
    let config = request.config.as_bytes().chunks(1 << 20).map(|chunk| writer.store(chunk)).collect::<Result<_>>()?;
    nodes.push(Node::file(CONFIG_FILE, request.config.len() as u64, time, config));

    let Writer { packer, known } = writer;
    drop(known);
    let json = Tree { nodes }.into_json()?;
    let digest = sha256(&json);
    packer.add(BlobType::Tree, digest, &json)?;
    let bytes_stored = packer.finish()?;

    let (subject, labels) = (request.subject.clone(), request.labels.clone());
    let mut snapshot =
        Snapshot { id: Id::default(), time: ordered(time), tree: Id::new(digest), subject, labels, disks };
    repository.lock.confirm()?;
    snapshot.id = files.save(FileKind::Snapshot, &snapshot.to_file())?;
    if let Err(error) = repository.lock.confirm() {
        repository.withdraw(snapshot.id)?;
        return Err(error);
    }
    Ok(BackupReport { backup: snapshot.info(), disks: reports, bytes_stored })
}

/// Returns the backup's time.
fn validate(request: &Backup) -> Result<Timestamp> {
    let invalid = |message: String| Err(ErrorKind::Invalid.because(message));
    let mut names = BTreeSet::from([CONFIG_FILE]);
    for DiskSource { name, .. } in &request.disks {
        let is_plain = name.bytes().all(|c| c.is_ascii_alphanumeric() || b"._-".contains(&c));
        if !is_plain || !(1..=MAX_NAME).contains(&name.len()) || name.starts_with('.') || !names.insert(name) {
            return invalid(format!("{name:?} is not a valid and unique name for a disk"));
        }
    }
    if let Some(key) = request.labels.keys().find(|key| key.contains('=')) {
        return invalid(format!("the label {key:?} contains '='"));
    }
    if request.config.len() > MAX_CONFIG_SIZE {
        return invalid(format!("the configuration is larger than {} MiB", MAX_CONFIG_SIZE >> 20));
    }
    match Timestamp::from_second(request.time) {
        Ok(time) if request.time >= 0 => Ok(time),
        _ => invalid(format!("{} is not a valid time", request.time)),
    }
}

/// Adds a fraction of a second, so that backups of the same second are ordered by when they ended.
fn ordered(time: Timestamp) -> Timestamp {
    let elapsed_ms = Timestamp::now().duration_since(time).as_millis().clamp(0, 999_999_999);
    time.checked_add(SignedDuration::from_nanos(elapsed_ms as i64)).unwrap_or(time)
}

/// Loads parent backups. The disks of a request usually have the same.
struct Parents<'a> {
    files: &'a Files,
    request: &'a Backup,
    loaded: Option<(Id, Tree)>,
}

impl Parents<'_> {
    /// Returns the chunks that a disk had when its dirty bitmap was empty, or why they are unknown.
    fn chunks(&mut self, source: &DiskSource, layout: Layout) -> Result<std::result::Result<Vec<Id>, &'static str>> {
        let Some(changes) = &source.changes else { return Ok(Err("no changes are tracked since an earlier backup")) };
        let parent = match Snapshot::find(self.files, &changes.parent) {
            Err(error) if error.is_damage() || error.kind == ErrorKind::Invalid => {
                return Ok(Err("the previous backup is no longer in the repository"));
            }
            parent => parent?,
        };
        let is_baseline = |disk: &&StoredDisk| {
            parent.subject.id == self.request.subject.id && disk.checkpoint.as_ref() == Some(&changes.since)
        };
        let Some(disk) = parent.disk(&source.name).ok().filter(is_baseline) else {
            return Ok(Err("the tracked changes are not relative to the previous backup"));
        };
        if disk.layout != layout {
            return Ok(Err("the disk's size has changed"));
        }
        if self.loaded.as_ref().is_none_or(|(id, _)| *id != parent.id) {
            self.loaded = unless_damaged(Tree::load(self.files, parent.tree))?.map(|tree| (parent.id, tree));
        }
        let chunks = self.loaded.as_mut().and_then(|(_, tree)| tree.take_disk(disk).ok());
        Ok(chunks.ok_or("the previous backup is damaged"))
    }
}

/// What has to be read of one disk.
struct Plan<'a> {
    source: &'a DiskSource,
    disk: Box<dyn OpenDisk>,
    layout: Layout,
    /// The chunks' IDs; null where they are still unknown.
    chunks: Vec<Id>,
    to_read: Vec<usize>,
    full_read: Option<String>,
}

impl<'a> Plan<'a> {
    /// Opens the disk, and takes the unchanged chunks from the parent.
    fn new(source: &'a DiskSource, parents: &mut Parents<'_>) -> Result<Self> {
        let bitmap = source.changes.as_ref().map(|changes| changes.bitmap.as_str());
        let disk = disk::open(&source.disk, Access::Read { bitmap })?;
        let layout = Layout::of(source.size.unwrap_or(disk.size()));
        if layout.size > disk.size() {
            let error = std::io::Error::other(format!("it has {} bytes instead of {}", disk.size(), layout.size));
            return Err(disk::failed("back up", &source.disk)(error));
        }
        let mut inherited = parents.chunks(source, layout)?;
        if let Ok(chunks) = &mut inherited {
            let has_bitmap =
                disk.find_changes(0..layout.size, &mut |range| chunks[layout.touched(range)].fill(Id::default()));
            if !has_bitmap.map_err(disk::failed("read the changed ranges of", &source.disk))? {
                inherited = Err("the disk has no record of its changes");
            }
        }
        let full_read = inherited.as_ref().err().map(|reason| (*reason).to_owned());
        let chunks = inherited.unwrap_or_else(|_| vec![Id::default(); layout.chunks()]);
        Ok(Self { source, disk, layout, chunks, to_read: Vec::new(), full_read })
    }

    /// Decides for each chunk that the repository does not have whether it is a hole or has to be read.
    fn select(&mut self, writer: &Writer<'_>, repository: &Repository) -> Result<()> {
        let layout = self.layout;
        let is_needed: Vec<_> = {
            let known = writer.known.lock();
            self.chunks.iter().map(|id| !known.contains(id)).collect()
        };
        let mut has_data = vec![false; is_needed.len()];
        for run in disk::runs(&is_needed) {
            let found = self.disk.find_data(layout.bytes(run), &mut |range| {
                has_data[layout.touched(range)].fill(true);
                repository.meter.tick();
            });
            found.map_err(disk::failed("read the allocation of", &self.source.disk))?;
        }
        for chunk in (0..is_needed.len()).filter(|chunk| is_needed[*chunk]) {
            if has_data[chunk] {
                self.to_read.push(chunk);
            } else {
                self.chunks[chunk] = writer.store_zeroes(layout.len(chunk))?;
            }
        }
        Ok(())
    }

    fn bytes_to_read(&self) -> u64 {
        self.to_read.iter().map(|chunk| self.layout.len(*chunk)).sum()
    }

    /// Reads and stores the selected chunks, and returns the IDs of all.
    fn execute(self, writer: &Writer<'_>, repository: &Repository) -> Result<Vec<Id>> {
        let chunks = Mutex::new(self.chunks);
        let threads = parallel::threads(self.layout.chunk_size);
        let buffers: Vec<Mutex<Vec<u8>>> = (0..threads).map(|_| Mutex::default()).collect();
        parallel::for_each(threads, self.to_read.len(), |thread, item| {
            let chunk = self.to_read[item];
            let (length, mut buffer) = (self.layout.len(chunk), buffers[thread].lock());
            buffer.resize(length as usize, 0);
            let read = self.disk.read(thread, self.layout.offset(chunk), &mut buffer);
            read.map_err(disk::failed("read", &self.source.disk))?;
            let id = if disk::is_zero(&buffer) { writer.store_zeroes(length)? } else { writer.store(&buffer)? };
            chunks.lock()[chunk] = id;
            repository.meter.advance(length);
            Ok(())
        })?;
        Ok(chunks.into_inner())
    }
}

/// Blobs that are in an intact pack, or that this backup is storing.
struct Known {
    /// The parent's, sorted.
    inherited: Vec<Id>,
    others: HashSet<Id>,
    /// The lengths and IDs of chunks of zeroes.
    zeroes: Vec<(u64, Id)>,
}

impl Known {
    fn load(files: &Files, plans: &[Plan<'_>]) -> Result<Self> {
        let mut inherited: Vec<_> =
            plans.iter().flat_map(|plan| &plan.chunks).filter(|id| !id.is_null()).copied().collect();
        inherited.sort_unstable();
        inherited.dedup();
        let (mut is_stored, mut others) = (vec![false; inherited.len()], HashSet::new());
        let intact = IntactPacks::list(files)?;
        index::scan(files, |pack| {
            if intact.contains(&pack) {
                for blob in pack.blobs.iter().filter(|blob| blob.kind == BlobType::Data) {
                    match inherited.binary_search(&blob.id) {
                        Ok(position) => is_stored[position] = true,
                        Err(_) if others.len() < MAX_KNOWN => drop(others.insert(blob.id)),
                        Err(_) => {}
                    }
                }
            }
            Ok(())
        })?;
        let mut is_stored = is_stored.into_iter();
        inherited.retain(|_| is_stored.next() == Some(true));
        Ok(Self { inherited, others, zeroes: Vec::new() })
    }

    fn contains(&self, id: &Id) -> bool {
        !id.is_null() && (self.inherited.binary_search(id).is_ok() || self.others.contains(id))
    }

    /// Returns whether the blob is new.
    fn insert(&mut self, id: Id) -> bool {
        let is_new = !self.contains(&id);
        if is_new && self.others.len() < MAX_KNOWN {
            self.others.insert(id);
        }
        is_new
    }
}

/// Stores each chunk once. If storing one fails, so does the backup, so a chunk counts as known from the start.
struct Writer<'a> {
    known: Mutex<Known>,
    packer: Packer<'a>,
}

impl Writer<'_> {
    fn store(&self, content: &[u8]) -> Result<Id> {
        let digest = sha256(content);
        let is_new = self.known.lock().insert(Id::new(digest));
        if is_new {
            self.packer.add(BlobType::Data, digest, content)?;
        }
        Ok(Id::new(digest))
    }

    fn store_zeroes(&self, length: u64) -> Result<Id> {
        if let Some((_, id)) = self.known.lock().zeroes.iter().find(|(known, _)| *known == length) {
            return Ok(*id);
        }
        let id = self.store(&vec![0; length as usize])?;
        self.known.lock().zeroes.push((length, id));
        Ok(id)
    }
}
