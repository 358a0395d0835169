//! Stores a backup.
//!
//! Each disk becomes one file of equal chunks. A chunk is taken from the parent backup without reading it only if the
//! dirty bitmap is relative to exactly that backup, does not cover the chunk, and the chunk's pack is intact. The order
//! of writing is packs, index, snapshot, so an interrupted backup leaves only unused data.
//!
//! Nothing else would notice an error in an inherited chunk, so a scheduled backup reads a rotating part of them anyway.

use std::collections::{BTreeSet, HashSet};

use model::backup::{Doubt, Rotation};
use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::jiff::{SignedDuration, Timestamp};
use rustic_core::repofile::BlobType;

use super::{doubts, verify};
use crate::disk::{self, Access, Layout, OpenDisk};
use crate::error::{ErrorKind, Result, unless_damaged};
use crate::repository::crypto::sha256;
use crate::repository::index::{self, IntactPacks};
use crate::repository::lineage::Lineage;
use crate::repository::lock::Mode;
use crate::repository::packer::Packer;
use crate::repository::snapshot::{Snapshot, StoredDisk};
use crate::repository::tree::{CONFIG_FILE, Node, Tree};
use crate::repository::{Files, Repository, receipts, reserve};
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
    files.store.retry_longer();
    let (mut earlier, _) = Snapshot::all(files)?;
    let after_newest = earlier.last().and_then(|last| last.order().checked_add(SignedDuration::from_nanos(1)).ok());
    earlier.retain(|snapshot| snapshot.subject.id == request.subject.id);
    let (mut doubts, examined) = doubts::find(files, &earlier)?;
    let mut plans = plan(files, request, &earlier)?;
    if let Some(rotation) = request.compare {
        plans.iter_mut().for_each(|plan| plan.compare_next_part(rotation, time));
    }

    let mut bytes_stored = 0;
    let mut pass =
        |plans: &mut [Plan<'_>]| store(repository, request, time, plans).inspect(|stored| bytes_stored += stored.bytes);
    let mut stored = pass(&mut plans)?;
    if plans.iter().any(|plan| !plan.differing.is_empty()) {
        for plan in plans.iter_mut().filter(|plan| !plan.differing.is_empty()) {
            plan.compare(0..plan.layout.chunks());
            plan.full_read = Some("it differs from the previous backup where nothing was written".into());
        }
        stored = pass(&mut plans)?;
    }
    for plan in plans.iter().filter(|plan| !plan.differing.is_empty()) {
        let Some((parent, disk)) = plan.parent else { continue };
        let marked = doubts::with_differing_chunks(repository, &earlier, (parent, disk), plan.differing.clone())?;
        doubts.extend(marked.into_iter().map(|id| (id, Doubt::Differed)));
    }
    // The check notes each bad pack, so the next pass no longer knows its chunks.
    if request.read_back && !is_readable(repository, &stored, &plans)? {
        stored = pass(&mut plans)?;
        if !is_readable(repository, &stored, &plans)? {
            return Err(ErrorKind::Damaged.because("the backup target does not return the data that was just stored"));
        }
    }

    let time = ordered(time);
    let lineage = Lineage {
        order: after_newest.map_or(time, |after| after.max(time)),
        doubts: doubts::ranges(&earlier, &doubts),
        examined,
        cursors: plans.iter().map(|plan| (plan.source.name.clone(), plan.cursor)).collect(),
    };
    let (disks, reports) = plans.into_iter().map(Plan::finish).unzip();
    let (subject, labels) = (request.subject.clone(), request.labels.clone());
    let mut snapshot =
        Snapshot { id: Id::default(), time, tree: stored.tree, subject, labels, disks, lineage: Some(lineage) };
    snapshot.id = repository.commit(&snapshot)?;
    if request.is_accounted {
        // The backup is complete without these. The next adoption writes what is missing, or warns.
        let _ = receipts::enter(repository, snapshot.id);
        if repository.access.is_full() {
            let _ = reserve::fill(files);
        }
    }
    Ok(BackupReport { backup: snapshot.info(), disks: reports, bytes_stored })
}

/// Opens the disks, and finds what they share with the subject's `earlier` backups.
fn plan<'a>(files: &'a Files, request: &'a Backup, earlier: &'a [Snapshot]) -> Result<Vec<Plan<'a>>> {
    let mut parents = Parents { files, earlier, loaded: None };
    let (mut disks, mut sizes) = (Vec::new(), Vec::new());
    for source in &request.disks {
        let bitmap = source.changes.as_ref().map(|changes| changes.bitmap.as_str());
        let disk = disk::open(&source.disk, Access::Read { bitmap }, request.disks.len())?;
        let size = source.size.unwrap_or(disk.size());
        if size > disk.size() {
            let error = std::io::Error::other(format!("it has {} bytes instead of {size}", disk.size()));
            return Err(disk::failed("back up", &source.disk)(error));
        }
        sizes.push((size, parents.predecessor(source, size).map(|(_, stored)| stored.layout.chunk_size)));
        disks.push((source, disk));
    }
    let layouts = disk::chunk_sizes::choose(&sizes);
    let disks = disks.into_iter().zip(layouts);
    disks.map(|((source, disk), layout)| Plan::new(source, disk, layout, &mut parents)).collect()
}

/// The result of one pass over the disks.
struct Stored {
    tree: Id,
    config: Vec<Id>,
    /// By how much the repository has grown.
    bytes: u64,
}

/// Stores the chunks that are unknown or in no intact pack, the configuration, and the list of files.
fn store(repository: &Repository, request: &Backup, time: Timestamp, plans: &mut [Plan<'_>]) -> Result<Stored> {
    let files = &repository.files;
    let writer = Writer { known: Mutex::new(Known::load(files, plans)?), packer: Packer::new(files, true) };
    for plan in &mut *plans {
        plan.select(&writer, repository)?;
        if request.release {
            plan.release_unselected(repository)?;
        }
    }
    repository.meter.begin(Phase::BackingUp, plans.iter().map(Plan::bytes_to_read).sum());
    for plan in &mut *plans {
        plan.execute(&writer, repository, request.release)?;
    }
    let config: Vec<_> =
        request.config.as_bytes().chunks(1 << 20).map(|chunk| writer.store(chunk)).collect::<Result<_>>()?;

    let Writer { packer, known } = writer;
    drop(known);
    let disks = plans.iter().map(|plan| Node::file(&plan.source.name, plan.layout.size, time, plan.chunks.clone()));
    let nodes = disks.chain([Node::file(CONFIG_FILE, request.config.len() as u64, time, config.clone())]).collect();
    let tree = Tree { nodes }.store(&packer)?;
    Ok(Stored { tree, config, bytes: packer.finish()? })
}

/// Reads all data of the new backup from the repository.
fn is_readable(repository: &Repository, stored: &Stored, plans: &[Plan<'_>]) -> Result<bool> {
    let blobs = plans
        .iter()
        .flat_map(|plan| plan.chunks.chunk_by(Id::eq).map(|run| &run[0]))
        .chain(&stored.config)
        .chain([&stored.tree]);
    verify::are_readable(repository, blobs.copied().collect())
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
    /// The subject's backups.
    earlier: &'a [Snapshot],
    loaded: Option<(Id, Tree)>,
}

/// A disk as it was when its dirty bitmap was empty.
struct Baseline<'a> {
    parent: (&'a Snapshot, &'a StoredDisk),
    chunks: Vec<Id>,
    cursor: usize,
}

impl<'a> Parents<'a> {
    /// Returns a disk's baseline, or why it is unknown.
    fn baseline(
        &mut self,
        source: &DiskSource,
        layout: Layout,
    ) -> Result<std::result::Result<Baseline<'a>, &'static str>> {
        let Some(changes) = &source.changes else { return Ok(Err("no changes are tracked since an earlier backup")) };
        let Some(parent) = self.earlier.iter().find(|snapshot| snapshot.id.to_hex().starts_with(&changes.parent))
        else {
            return Ok(Err("the previous backup is no longer in the repository"));
        };
        let Some(lineage) = &parent.lineage else {
            return Ok(Err("the previous backup is of an older version, and does not record the disk's UUID"));
        };
        // Not by its name, which changes when another disk is removed or inserted.
        let Some(disk) = parent.disks.iter().find(|disk| disk.checkpoint.as_ref() == Some(&changes.since)) else {
            return Ok(Err("the tracked changes are not relative to the previous backup"));
        };
        if disk.layout != layout {
            let is_resized = disk.layout.size != layout.size;
            return Ok(Err(if is_resized { "the disk's size has changed" } else { "its chunk size has changed" }));
        }
        let chunks = self.take(parent, disk)?;
        let cursor = lineage.cursors.get(&disk.name).copied().unwrap_or(0);
        Ok(chunks
            .map(|chunks| Baseline { parent: (parent, disk), chunks, cursor })
            .ok_or("the previous backup is damaged"))
    }

    /// Returns the stored disk that most likely has the same data: the last one with its identity, or else with its name,
    /// as after a restore. A wrong guess only costs space.
    fn predecessor(&self, source: &DiskSource, size: u64) -> Option<(&'a Snapshot, &'a StoredDisk)> {
        let mut stored =
            self.earlier.iter().flat_map(|snapshot| snapshot.disks.iter().map(move |disk| (snapshot, disk)));
        let wanted = source.checkpoint.as_ref().and_then(|checkpoint| Some(checkpoint.split_once('/')?.1));
        let same = stored.clone().rfind(|(_, disk)| wanted.is_some() && disk.identity() == wanted);
        same.or_else(|| stored.rfind(|(_, disk)| disk.name == source.name && disk.layout.size <= size))
    }

    /// Returns the chunks of a stored disk, unless its backup is damaged.
    fn take(&mut self, parent: &Snapshot, disk: &StoredDisk) -> Result<Option<Vec<Id>>> {
        let has_disk = |tree: &Tree| tree.nodes.iter().any(|node| node.name == disk.name);
        if !self.loaded.as_ref().is_some_and(|(id, tree)| *id == parent.id && has_disk(tree)) {
            self.loaded = None;
            self.loaded = unless_damaged(Tree::load(self.files, parent.tree))?.map(|tree| (parent.id, tree));
        }
        Ok(self.loaded.as_mut().and_then(|(_, tree)| tree.take_disk(disk).ok()))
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
    /// Without a parent: the chunks of its predecessor, which may be more than [`MAX_KNOWN`].
    likely: Vec<Id>,
    parent: Option<(&'a Snapshot, &'a StoredDisk)>,
    /// The chunks that are being compared, with the IDs that they should have.
    expected: Vec<(usize, Id)>,
    /// The chunk at which the next comparison begins.
    cursor: usize,
    full_read: Option<String>,
    bytes_read: u64,
    /// Those of `expected` that had another ID.
    differing: Vec<(usize, Id)>,
}

impl<'a> Plan<'a> {
    /// Takes the unchanged chunks from the parent.
    fn new(source: &'a DiskSource, disk: Box<dyn OpenDisk>, layout: Layout, parents: &mut Parents<'a>) -> Result<Self> {
        let mut inherited = parents.baseline(source, layout)?;
        if let Ok(Baseline { chunks, .. }) = &mut inherited {
            let has_bitmap =
                disk.find_changes(0..layout.size, &mut |range| chunks[layout.touched(range)].fill(Id::default()));
            if !has_bitmap.map_err(disk::failed("read the changed ranges of", &source.disk))? {
                inherited = Err("the disk has no record of its changes");
            }
        }
        let full_read = inherited.as_ref().err().map(|reason| (*reason).to_owned());
        let mut likely = match parents.predecessor(source, layout.size) {
            Some((snapshot, stored)) if inherited.is_err() => parents.take(snapshot, stored)?.unwrap_or_default(),
            _ => Vec::new(),
        };
        likely.dedup();
        likely.shrink_to_fit();
        let (parent, chunks, cursor) = match inherited {
            Ok(Baseline { parent, chunks, cursor }) => (Some(parent), chunks, cursor),
            Err(_) => (None, vec![Id::default(); layout.chunks()], 0),
        };
        let (to_read, expected, bytes_read, differing) = Default::default();
        Ok(Self {
            source,
            disk,
            layout,
            parent,
            chunks,
            to_read,
            likely,
            expected,
            cursor,
            full_read,
            bytes_read,
            differing,
        })
    }

    /// Compares the chunks after those that the parent has compared. A wrong clock can only make the part larger.
    fn compare_next_part(&mut self, rotation: Rotation, time: Timestamp) {
        let Some((parent, _)) = self.parent else { return };
        let elapsed_s = u64::try_from(time.as_second() - parent.time.as_second()).unwrap_or(0);
        let parts = (rotation.period_s / rotation.interval_s.max(elapsed_s).max(1)).max(1);
        let all = self.chunks.len();
        let first = self.cursor.min(all);
        let end = first + all.div_ceil(parts as usize);
        self.compare((first..end).map(|chunk| chunk % all));
        self.cursor = end % all.max(1);
    }

    /// Has the next pass read these chunks, and compare those that are known.
    fn compare(&mut self, chunks: impl Iterator<Item = usize>) {
        let taken = chunks.map(|chunk| (chunk, std::mem::take(&mut self.chunks[chunk])));
        self.expected.extend(taken.filter(|(_, id)| !id.is_null()));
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

    /// Releases the chunks that will not be read, so that the guest overwrites them at no cost.
    fn release_unselected(&self, repository: &Repository) -> Result<()> {
        let mut is_unselected = vec![true; self.chunks.len()];
        self.to_read.iter().for_each(|chunk| is_unselected[*chunk] = false);
        for run in disk::runs(&is_unselected) {
            self.disk
                .release(0, self.layout.bytes(run))
                .map_err(disk::failed("release a part of", &self.source.disk))?;
            repository.meter.tick();
        }
        Ok(())
    }

    fn bytes_to_read(&self) -> u64 {
        self.to_read.iter().map(|chunk| self.layout.len(*chunk)).sum()
    }

    /// Reads and stores the selected chunks, after which all IDs are known.
    fn execute(&mut self, writer: &Writer<'_>, repository: &Repository, release: bool) -> Result<()> {
        let chunks = Mutex::new(&mut self.chunks);
        let threads = parallel::threads(self.layout.chunk_size);
        let buffers: Vec<Mutex<Vec<u8>>> = (0..threads).map(|_| Mutex::default()).collect();
        parallel::for_each(threads, self.to_read.len(), |thread, item| {
            let chunk = self.to_read[item];
            let (length, mut buffer) = (self.layout.len(chunk), buffers[thread].lock());
            buffer.resize(length as usize, 0);
            let read = self.disk.read(thread, self.layout.offset(chunk), &mut buffer);
            let is_refused = read.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::InvalidInput);
            if is_refused && self.disk.accepts_releases() {
                return Err(ErrorKind::Released.because("the snapshot no longer has data that was released"));
            }
            read.map_err(disk::failed("read", &self.source.disk))?;
            if release {
                let released = self.disk.release(thread, self.layout.bytes(chunk..chunk + 1));
                released.map_err(disk::failed("release a part of", &self.source.disk))?;
            }
            let id = if disk::is_zero(&buffer) { writer.store_zeroes(length)? } else { writer.store(&buffer)? };
            chunks.lock()[chunk] = id;
            repository.meter.advance(length);
            Ok(())
        })?;
        self.bytes_read += self.bytes_to_read();
        self.to_read.clear();
        self.differing.extend(self.expected.drain(..).filter(|(chunk, id)| self.chunks[*chunk] != *id));
        Ok(())
    }

    fn finish(self) -> (StoredDisk, DiskReport) {
        let Self { source: DiskSource { name, checkpoint, .. }, layout, full_read, bytes_read, differing, .. } = self;
        let bytes_differing = differing.iter().map(|(chunk, _)| layout.len(*chunk)).sum();
        (
            StoredDisk { name: name.clone(), layout, checkpoint: checkpoint.clone() },
            DiskReport { name: name.clone(), size: layout.size, bytes_read, full_read, bytes_differing },
        )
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
    fn load(files: &Files, plans: &mut [Plan<'_>]) -> Result<Self> {
        let mut inherited = Vec::new();
        for plan in plans {
            inherited.extend(std::mem::take(&mut plan.likely));
            // Once for each run, which most of a sparse disk is.
            inherited.extend(plan.chunks.chunk_by(Id::eq).map(|run| run[0]).filter(|id| !id.is_null()));
            inherited.extend(plan.expected.iter().map(|(_, id)| *id));
        }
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
