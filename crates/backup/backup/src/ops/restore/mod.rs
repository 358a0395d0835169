//! Reads a backup: its configuration, and its disks.

mod transfer;

use rustic_core::Id;
use rustic_core::repofile::BlobType;

use self::transfer::{Before, Transfer};
use crate::disk::Layout;
use crate::error::{ErrorKind, Result, unless_damaged};
use crate::outage::Retry;
use crate::progress::Meter;
use crate::repository::blobs::BlobReader;
use crate::repository::snapshot::{Snapshot, StoredDisk};
use crate::repository::tree::{CONFIG_FILE, Tree};
use crate::repository::{Files, Repository};
use crate::{Onto, Phase, Restore, RestoreReport};

pub(crate) fn find(repository: &Repository, backup: &str) -> Result<()> {
    Snapshot::find(&repository.files, backup).map(drop)
}

pub(crate) fn read_config(repository: &Repository, backup: &str) -> Result<String> {
    let files = &repository.files;
    let chunks = Tree::load(files, Snapshot::find(files, backup)?.tree)?.take(CONFIG_FILE)?;
    let blobs = BlobReader::new(files, BlobType::Data, chunks.clone())?;
    let content = chunks.into_iter().map(|id| blobs.read(id)).collect::<Result<Vec<_>>>()?.concat();
    String::from_utf8(content).map_err(|_| ErrorKind::Damaged.because("the backup's configuration is not text"))
}

/// The content of a disk in a backup.
pub(super) struct Image {
    pub layout: Layout,
    chunks: Vec<Id>,
    zero_id: Id,
}

impl Image {
    /// Returns the images of disks, and a reader for their chunks.
    pub fn load_all(files: &Files, snapshot: &Snapshot, disks: &[&StoredDisk]) -> Result<(Vec<Self>, BlobReader)> {
        let mut tree = Tree::load(files, snapshot.tree)?;
        let images = disks.iter().map(|disk| Self::take(&mut tree, disk)).collect::<Result<Vec<_>>>()?;
        let wanted = images.iter().flat_map(|image| image.chunks.iter().filter(|id| **id != image.zero_id));
        let blobs = BlobReader::new(files, BlobType::Data, wanted.copied().collect())?;
        Ok((images, blobs))
    }

    fn take(tree: &mut Tree, disk: &StoredDisk) -> Result<Self> {
        Ok(Self { layout: disk.layout, chunks: tree.take_disk(disk)?, zero_id: disk.layout.zero_id() })
    }

    pub fn is_hole(&self, chunk: usize) -> bool {
        self.chunks[chunk] == self.zero_id
    }

    /// Reads a chunk that is not a hole.
    pub fn read(&self, blobs: &BlobReader, chunk: usize) -> Result<Vec<u8>> {
        let content = blobs.read(self.chunks[chunk])?;
        if content.len() as u64 != self.layout.len(chunk) {
            return Err(ErrorKind::Damaged.because(format!("blob {} has the wrong length", self.chunks[chunk])));
        }
        Ok(content)
    }
}

pub(crate) fn run(open: impl Fn() -> Result<Repository>, meter: &Meter, request: &Restore) -> Result<RestoreReport> {
    let retry = Retry::new(meter, request.max_outage);
    // A target that does not even open is more likely misconfigured than away. Only earlier work is worth the wait.
    let repository = if request.onto == Onto::Unknown { retry.run(open)? } else { open()? };
    let transfers = retry.run(|| plan(&repository, request))?;
    let blobs = retry.run(|| {
        let wanted = transfers.iter().flat_map(Transfer::blobs).collect();
        let blobs = BlobReader::new(&repository.files, BlobType::Data, wanted)?;
        if !request.allow_gaps {
            blobs.check_complete()?;
        }
        Ok(blobs)
    })?;
    let fetch = |image: &Image, chunk| {
        let content = retry.run(|| image.read(&blobs, chunk));
        if request.allow_gaps { unless_damaged(content) } else { content.map(Some) }
    };

    meter.begin(Phase::Restoring, transfers.iter().map(Transfer::bytes).sum());
    let mut report = RestoreReport::default();
    for transfer in transfers {
        transfer.execute(fetch, meter, &mut report)?;
    }
    Ok(report)
}

/// Opens the disks, and decides what each needs. Nothing is written yet.
fn plan<'a>(repository: &Repository, request: &'a Restore) -> Result<Vec<Transfer<'a>>> {
    let files = &repository.files;
    let snapshot = Snapshot::find(files, &request.backup)?;
    let held = match &request.onto {
        Onto::Backup(id) => unless_damaged(Snapshot::find(files, id))?,
        Onto::NewDisks | Onto::Unknown => None,
    };
    let wanted = held.iter().chain([&snapshot]).map(|snapshot| snapshot.tree).collect();
    let trees = BlobReader::new(files, BlobType::Tree, wanted)?;
    let load = |snapshot: &Snapshot| Tree::parse(&trees.read(snapshot.tree)?);
    let mut tree = load(&snapshot)?;
    let mut held_tree = unless_damaged(held.as_ref().map(load).transpose())?.flatten();
    let mut held_chunks = |disk: &StoredDisk| {
        let old = held.as_ref()?.disk(&disk.name).ok().filter(|old| old.layout == disk.layout)?;
        held_tree.as_mut()?.take_disk(old).ok()
    };

    let mut transfers = Vec::new();
    for destination in &request.disks {
        let stored = snapshot.disk(&destination.name)?;
        let before = match request.onto {
            Onto::NewDisks if destination.is_zeroed => Before::Zeroes,
            Onto::NewDisks => Before::Garbage,
            Onto::Unknown | Onto::Backup(_) => held_chunks(stored).map_or(Before::Unknown, Before::Chunks),
        };
        transfers.push(Transfer::new(
            destination,
            Image::take(&mut tree, stored)?,
            before,
            request.disks.len(),
            &repository.meter,
        )?);
    }
    Ok(transfers)
}
