//! Checks that backups can be restored. Data that they share is read once.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::error::{Result, unless_damaged};
use crate::repository::Repository;
use crate::repository::blobs::{self, BlobReader};
use crate::repository::index::{self, IntactPacks, Pack};
use crate::repository::lock::Mode;
use crate::repository::snapshot::Snapshot;
use crate::repository::tree::Tree;
use crate::store::FileKind;
use crate::{Damage, Phase, Verify, VerifyReport, parallel};

pub(crate) fn run(repository: &Repository, request: &Verify) -> Result<VerifyReport> {
    repository.acquire(Mode::Shared)?;
    let files = &repository.files;
    let (snapshots, unreadable) = match request.backups.as_slice() {
        [] => Snapshot::all(files)?,
        chosen => (chosen.iter().map(|prefix| Snapshot::find(files, prefix)).collect::<Result<_>>()?, Vec::new()),
    };
    let trees = BlobReader::new(files, BlobType::Tree, snapshots.iter().map(|snapshot| snapshot.tree).collect())?;
    let tree = |snapshot: &Snapshot| unless_damaged(trees.read(snapshot.tree).and_then(|json| Tree::parse(&json)));

    let mut wanted = HashSet::new();
    for snapshot in &snapshots {
        wanted.insert(snapshot.tree);
        wanted.extend(tree(snapshot)?.into_iter().flat_map(|tree| tree.nodes).flat_map(|node| node.content));
    }
    let (bad, bytes_read) = find_bad(repository, wanted, request.read_data)?;

    let damage = |id: Id, problem: String| Damage { backup: id.to_hex().to_string(), problem };
    let mut damaged: Vec<_> = unreadable.iter().map(|id| damage(*id, "its snapshot file is damaged".into())).collect();
    for snapshot in &snapshots {
        let Some(tree) = tree(snapshot)? else {
            damaged.push(damage(snapshot.id, "its list of files is missing or damaged".into()));
            continue;
        };
        let problems = tree.nodes.iter().filter_map(|node| {
            let (count, all) = (node.content.iter().filter(|id| bad.contains(*id)).count(), node.content.len());
            (count > 0).then(|| format!("{count} of {all} chunks of {} are missing or damaged", node.name))
        });
        let problem = problems.collect::<Vec<_>>().join(", ");
        if !problem.is_empty() {
            damaged.push(damage(snapshot.id, problem));
        }
    }
    Ok(VerifyReport { backups: (snapshots.len() + unreadable.len()) as u64, bytes_read, damaged })
}

/// Returns those of the wanted blobs that have no good copy, and the number of bytes read.
fn find_bad(repository: &Repository, mut wanted: HashSet<Id>, read_data: bool) -> Result<(HashSet<Id>, u64)> {
    let files = &repository.files;
    let intact = IntactPacks::list(files)?;
    let (mut to_read, mut present) = (Vec::new(), Vec::new());
    index::scan(files, |mut pack| {
        let is_intact = intact.contains(&pack);
        pack.blobs.retain(|blob| wanted.contains(&blob.id));
        if !read_data && is_intact {
            present.extend(pack.blobs.iter().map(|blob| blob.id));
        } else if !pack.blobs.is_empty() {
            // A pack that is known to be damaged may still hold what these backups need.
            to_read.push(pack);
        }
        Ok(())
    })?;
    for id in present {
        wanted.remove(&id);
    }

    let bytes = to_read.iter().flat_map(|pack| &pack.blobs).map(|blob| u64::from(blob.length)).sum();
    repository.meter.begin(Phase::Verifying, bytes);
    let bad = parking_lot::Mutex::new(wanted);
    for Pack { id, blobs } in &to_read {
        let is_damaged = AtomicBool::new(false);
        parallel::for_each(parallel::threads(0), blobs.len(), |_, item| {
            match unless_damaged(blobs::read(files, *id, &blobs[item]))? {
                Some(_) => drop(bad.lock().remove(&blobs[item].id)),
                None => is_damaged.store(true, Ordering::Relaxed),
            }
            repository.meter.advance(blobs[item].length.into());
            Ok(())
        })?;
        if is_damaged.into_inner() {
            files.store.write(FileKind::DamageNote.file(*id), Bytes::from_static(b"damaged\n"))?;
        }
    }
    Ok((bad.into_inner(), bytes))
}
