//! Deletes unused data, under the exclusive lock.
//!
//! Every step writes new packs, then the new index, and only then deletes the old index and the old packs, so it may be
//! killed at any moment. The library deletes nothing while a blob that a snapshot needs is missing.

use rustic_core::{LimitOption, PruneOptions, RepairIndexOptions};

use crate::error::{ErrorKind, Result, internal, unless_damaged};
use crate::repository::crypto::sha256;
use crate::repository::index::{self, IndexFile};
use crate::repository::lock::Mode;
use crate::repository::packer::Packer;
use crate::repository::{Files, Repository, blobs};
use crate::store::FileKind;
use crate::{Phase, PruneReport};

/// One run rewrites at most a tenth of the repository, or this many bytes.
const MIN_REWRITE_LIMIT: u64 = 1 << 30;

pub(crate) fn run(repository: &Repository) -> Result<PruneReport> {
    repository.acquire(Mode::Exclusive)?;
    repository.meter.begin(Phase::Pruning, 0);
    let (files, library) = (&repository.files, &repository.library);
    let size = || Result::Ok(files.store.list(FileKind::Pack)?.iter().map(|(_, size)| u64::from(*size)).sum::<u64>());
    let before = size()?;
    files.store.remove_partial_files()?;
    replace_damaged_packs(files)?;
    repair_index(repository)?;

    let max_rewritten = (before / 10).max(MIN_REWRITE_LIMIT).to_string().parse().map_err(internal)?;
    // Deleting whole packs needs next to no space, and makes room for rewriting those that are partly used.
    for max_repack in [LimitOption::Percentage(0), LimitOption::Size(max_rewritten)] {
        let options = PruneOptions::default().instant_delete(true).fast_repack(true).max_repack(max_repack);
        let pruned = library.repository.prune_plan(&options).and_then(|plan| library.repository.prune(&options, plan));
        library.explain(pruned).map_err(|mut error| {
            if error.kind == ErrorKind::Damaged {
                error.message.push_str("; no space is freed until the backups that a verification reports are removed");
            }
            error
        })?;
    }
    Ok(PruneReport { bytes_freed: before.saturating_sub(size()?) })
}

/// Makes the index list exactly the packs that exist.
fn repair_index(Repository { files, library, .. }: &Repository) -> Result<()> {
    for id in files.ids(FileKind::Index)? {
        let file = FileKind::Index.file(id);
        // The packs' headers have the same information.
        if unless_damaged(files.load::<IndexFile>(file))?.is_none() {
            files.store.remove(file)?;
        }
    }
    library.explain(library.repository.repair_index(&RepairIndexOptions::default(), false))
}

/// Copies the good blobs out of the packs that are noted as damaged, and deletes those. Otherwise the library could
/// keep the damaged copy of a blob that was stored again.
fn replace_damaged_packs(files: &Files) -> Result<()> {
    let noted = files.ids(FileKind::DamageNote)?;
    if noted.is_empty() {
        return Ok(());
    }
    let packer = Packer::new(files, false);
    let mut copied = Vec::new();
    index::scan(files, |pack| {
        if !noted.contains(&pack.id) || copied.contains(&pack.id) {
            return Ok(());
        }
        copied.push(pack.id);
        for blob in &pack.blobs {
            if let Some(content) = unless_damaged(blobs::read(files, pack.id, blob))? {
                packer.add(blob.kind, sha256(&content), &content)?;
            }
        }
        Ok(())
    })?;
    packer.finish()?;
    copied.into_iter().try_for_each(|id| files.store.remove(FileKind::Pack.file(id)))?;
    // A pack that the index does not list keeps its note until it is indexed again, or deleted as unused.
    let packs = files.ids(FileKind::Pack)?;
    let mut obsolete = noted.into_iter().filter(|id| packs.binary_search(id).is_err());
    obsolete.try_for_each(|id| files.store.remove(FileKind::DamageNote.file(id)))
}
