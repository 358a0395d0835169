//! Deletes unused data, under the exclusive lock.
//!
//! Every step writes new packs, then the new index, and only then deletes the old index and the old packs, so it may be
//! killed at any moment. The library deletes nothing while a blob that a snapshot needs is missing.

use rustic_core::{LimitOption, PruneOptions};

use super::repair;
use crate::error::{Error, ErrorKind, Result, internal};
use crate::repository::Repository;
use crate::repository::lock::Mode;
use crate::store::FileKind;
use crate::{Phase, PruneReport};

/// One run rewrites at most a tenth of the repository, or this many bytes.
const MIN_REWRITE_LIMIT: u64 = 1 << 30;

pub(crate) fn run(repository: &Repository) -> Result<PruneReport> {
    repository.acquire(Mode::Exclusive)?;
    repository.meter.begin(Phase::Pruning, 0);
    let (files, library) = (&repository.files, &repository.library);
    let size = || Result::Ok(files.store.list(FileKind::Pack)?.iter().map(|(_, size)| u64::from(*size)).sum::<u64>());
    files.check_listing()?;
    let before = size()?;
    files.store.remove_partial_files()?;
    let replaced = repair::remove_damage(files).map_err(with_advice)?;

    let max_rewritten = (before / 10).max(MIN_REWRITE_LIMIT).to_string().parse().map_err(internal)?;
    // Deleting whole packs needs next to no space, and makes room for rewriting those that are partly used.
    for max_repack in [LimitOption::Percentage(0), LimitOption::Size(max_rewritten)] {
        let options = PruneOptions::default().instant_delete(true).fast_repack(true).max_repack(max_repack);
        let pruned = library.repository.prune_plan(&options).and_then(|plan| library.repository.prune(&options, plan));
        library.explain(pruned).map_err(with_advice)?;
    }
    repair::remove_obsolete_notes(files)?;
    Ok(PruneReport { bytes_freed: before.saturating_sub(size()?), replaced })
}

fn with_advice(mut error: Error) -> Error {
    if error.kind == ErrorKind::Damaged {
        let advice = "; no space is freed until the backups that 'cardume backup verify' names are repaired or removed";
        error.message.push_str(advice);
    }
    error
}
