//! Deletes unused data, under the exclusive lock.
//!
//! Every step writes new packs, then the new index, and only then deletes the old index and the old packs, so it may be
//! killed at any moment. Nothing is deleted while a blob that a snapshot needs is missing.

mod plan;

use self::plan::Plan;
use super::repair;
use super::usage::needed_blobs;
use crate::error::{Error, ErrorKind, Result};
use crate::repository::full_index::FullIndex;
use crate::repository::index::{Blob, Pack};
use crate::repository::lock::Mode;
use crate::repository::packer::{PACK_SIZE, Packer};
use crate::repository::{Files, Repository};
use crate::store::FileKind;
use crate::{Phase, PruneReport, parallel};

/// One run rewrites at most a tenth of the repository, or this many bytes.
const MIN_REWRITE_LIMIT: u64 = 1 << 30;
/// Each thread that copies blobs may hold two packs.
const COPY_THREADS: usize = 4;

pub(crate) fn run(repository: &Repository) -> Result<PruneReport> {
    repository.acquire(Mode::Exclusive)?;
    repository.meter.begin(Phase::Pruning, 0);
    let files = &repository.files;
    let size = || Result::Ok(files.store.list(FileKind::Pack)?.iter().map(|(_, size)| u64::from(*size)).sum::<u64>());
    let before = size()?;
    files.store.remove_partial_files()?;
    let replaced = repair::remove_damage(files).map_err(with_advice)?;
    remove_unused(files, (before / 10).max(MIN_REWRITE_LIMIT)).map_err(with_advice)?;
    repair::remove_obsolete_notes(files)?;
    Ok(PruneReport { bytes_freed: before.saturating_sub(size()?), replaced })
}

fn remove_unused(files: &Files, max_copied: u64) -> Result<()> {
    let index = FullIndex::complete(files)?;
    let needed = needed_blobs(files, &index.stored())?;
    let Plan { mut deleted, rewritten } = Plan::new(index.packs.values().collect(), needed, max_copied);
    deleted.extend(&index.unindexed);
    // Deleting whole packs needs next to no space, and makes room for rewriting those that are partly used.
    index.remove_packs(files, &deleted)?;
    drop(index);
    if rewritten.is_empty() {
        return Ok(());
    }
    let packer = Packer::new(files, false);
    parallel::for_each(COPY_THREADS, rewritten.len(), |_, item| {
        copy_blobs(files, &rewritten[item], &packer).or_else(|error| {
            if error.is_damage() {
                files.note_damage(rewritten[item].id)?;
            }
            Err(error)
        })
    })?;
    packer.finish()?;
    FullIndex::complete(files)?.remove_packs(files, &rewritten.iter().map(|pack| pack.id).collect())
}

/// Copies blobs as they are stored. Their MAC is checked, since the originals will be deleted.
fn copy_blobs(files: &Files, pack: &Pack, packer: &Packer<'_>) -> Result<()> {
    let file = FileKind::Pack.file(pack.id);
    // Neighbours share a request. Another program's pack may be too large for one.
    let part = |blob: &Blob| blob.offset as usize / PACK_SIZE;
    for run in pack.blobs.chunk_by(|blob, next| blob.range().end == next.range().start && part(blob) == part(next)) {
        let range = run[0].range().start..run[run.len() - 1].range().end;
        let mut content = files.store.read_or_diagnose(file, Some(range))?;
        let mut rest = &mut content[..];
        for blob in run {
            let sealed = rest.split_off_mut(..blob.length as usize).ok_or_else(|| file.damaged())?;
            let copy = sealed.to_vec();
            files.cipher.open(sealed).ok_or_else(|| file.damaged())?;
            packer.add_sealed(*blob, copy)?;
        }
    }
    Ok(())
}

fn with_advice(mut error: Error) -> Error {
    if error.kind == ErrorKind::Damaged {
        let advice = "; no space is freed until the backups that 'cardume backup verify' names are repaired or removed";
        error.message.push_str(advice);
    }
    error
}
