//! Reads a backup: its configuration, and its disks.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::disk::{self, Access, Layout, OpenDisk};
use crate::error::{ErrorKind, Result};
use crate::repository::blobs::BlobReader;
use crate::repository::snapshot::{Snapshot, StoredDisk};
use crate::repository::tree::{CONFIG_FILE, Tree};
use crate::repository::{Files, Repository};
use crate::{DiskDestination, Gap, Phase, Restore, RestoreReport, parallel};

/// The unit in bytes in which zeroes within a chunk are skipped on a new disk.
const SPARSE_UNIT: usize = 64 << 10;
/// The most that is zeroed between two signs of progress, in bytes.
const ZERO_STEP: u64 = 256 << 20;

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
        let image = |disk: &&StoredDisk| {
            Ok(Self { layout: disk.layout, chunks: tree.take_disk(disk)?, zero_id: disk.layout.zero_id() })
        };
        let images = disks.iter().map(image).collect::<Result<Vec<_>>>()?;
        let wanted = images.iter().flat_map(|image| image.chunks.iter().filter(|id| **id != image.zero_id));
        let blobs = BlobReader::new(files, BlobType::Data, wanted.copied().collect())?;
        Ok((images, blobs))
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

    fn data_chunks(&self) -> impl Iterator<Item = usize> {
        (0..self.chunks.len()).filter(|chunk| !self.is_hole(*chunk))
    }
}

pub(crate) fn run(repository: &Repository, request: &Restore) -> Result<RestoreReport> {
    let snapshot = Snapshot::find(&repository.files, &request.backup)?;
    let stored = request.disks.iter().map(|it| snapshot.disk(&it.name)).collect::<Result<Vec<_>>>()?;
    let (images, blobs) = Image::load_all(&repository.files, &snapshot, &stored)?;
    if !request.allow_gaps {
        blobs.check_complete()?;
    }
    let mut disks = Vec::new();
    for (destination, image) in request.disks.iter().zip(&images) {
        let disk = disk::open(&destination.disk, Access::Write)?;
        let (name, needed, size) = (&destination.name, image.layout.size, disk.size());
        if size < needed {
            return Err(
                ErrorKind::Invalid.because(format!("{name} has {needed} bytes, but its destination only {size}"))
            );
        }
        disks.push(disk);
    }

    let total = images.iter().flat_map(|image| image.data_chunks().map(|chunk| image.layout.len(chunk))).sum();
    repository.meter.begin(Phase::Restoring, total);
    let mut report = RestoreReport { bytes_written: 0, gaps: Vec::new() };
    for ((destination, image), disk) in request.disks.iter().zip(&images).zip(disks) {
        let written = write(repository, image, &blobs, destination, &*disk, request.allow_gaps)?;
        report.bytes_written += written.bytes_written;
        report.gaps.extend(written.gaps);
    }
    Ok(report)
}

fn write(
    repository: &Repository,
    image: &Image,
    blobs: &BlobReader,
    destination: &DiskDestination,
    disk: &dyn OpenDisk,
    allow_gaps: bool,
) -> Result<RestoreReport> {
    let (layout, failed) = (image.layout, disk::failed("write", &destination.disk));
    let chunks: Vec<_> = image.data_chunks().collect();
    let written = AtomicU64::new(0);
    let is_lost = Mutex::new(vec![false; layout.chunks()]);
    parallel::for_each(parallel::threads(layout.chunk_size), chunks.len(), |thread, item| {
        let content = match image.read(blobs, chunks[item]) {
            Err(error) if allow_gaps && error.is_damage() => {
                is_lost.lock()[chunks[item]] = true;
                vec![0; layout.len(chunks[item]) as usize]
            }
            content => content?,
        };
        let units: Vec<_> =
            content.chunks(SPARSE_UNIT).map(|unit| !destination.is_zeroed || !disk::is_zero(unit)).collect();
        for run in disk::runs(&units) {
            let start = run.start * SPARSE_UNIT;
            let data = &content[start..content.len().min(run.end * SPARSE_UNIT)];
            disk.write(thread, layout.offset(chunks[item]) + start as u64, data).map_err(&failed)?;
            written.fetch_add(data.len() as u64, Ordering::Relaxed);
        }
        repository.meter.advance(content.len() as u64);
        Ok(())
    })?;
    if !destination.is_zeroed {
        let holes: Vec<_> = (0..layout.chunks()).map(|chunk| image.is_hole(chunk)).collect();
        let holes = disk::runs(&holes).into_iter().map(|run| layout.bytes(run));
        for Range { start, end } in holes.chain(std::iter::once(layout.size..disk.size())) {
            for offset in (start..end).step_by(ZERO_STEP as usize) {
                disk.write_zeroes(offset..end.min(offset + ZERO_STEP)).map_err(&failed)?;
                repository.meter.tick();
            }
        }
    }
    disk.flush().map_err(&failed)?;
    let lost = disk::runs(&is_lost.into_inner()).into_iter().map(|run| layout.bytes(run));
    let gaps =
        lost.map(|Range { start, end }| Gap { disk: destination.name.clone(), offset: start, length: end - start });
    Ok(RestoreReport { bytes_written: written.into_inner(), gaps: gaps.collect() })
}
