//! Takes damaged packs out of a repository, under the exclusive lock.
//!
//! A prune, ours or restic's, keeps any one copy of a blob and reads none. So the index must not offer it a bad copy
//! beside a good one. A damaged pack is deleted only when each needed blob in it has been read from another pack, or
//! copied to one. Otherwise it stays, and stays indexed: its storage may recover.
//!
//! Copies and new index files are written first, then old index files, packs and notes are deleted, in that order. A
//! repair that is killed is finished by the next one.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use rustic_core::Id;
use rustic_core::repofile::BlobType;
use serde::Deserialize;

use super::verify;
use crate::error::{Error, ErrorKind, Result, unless_damaged};
use crate::repository::crypto::sha256;
use crate::repository::index::{Blob, IndexFile, IntactPacks, Pack};
use crate::repository::lock::Mode;
use crate::repository::packer::Packer;
use crate::repository::{Files, Repository, blobs};
use crate::store::FileKind;
use crate::{Phase, Verify, VerifyReport};

/// How many packs go into one index file that is rebuilt from their headers.
const PACKS_PER_INDEX_FILE: usize = 256;

/// Identifies a blob: its ID, and whether it is a tree.
type Key = (Id, bool);
/// One copy of a blob, and the ID of its pack.
type Stored<'a> = (&'a Blob, &'a Id);

fn key((blob, _): &Stored<'_>) -> Key {
    (blob.id, blob.kind == BlobType::Tree)
}

pub(crate) fn run(repository: &Repository) -> Result<VerifyReport> {
    repository.acquire(Mode::Exclusive)?;
    repository.meter.begin(Phase::Pruning, 0);
    // The report names the damage that is left.
    unless_damaged(remove_damage(&repository.files))?;
    verify::check(repository, &Verify { backups: Vec::new(), read_data: false, part: None })
}

/// Removes the damaged files that are redundant, and returns their names. Fails as `Damaged` if one is needed.
pub(super) fn remove_damage(files: &Files) -> Result<Vec<String>> {
    let index = Index::complete(files)?;
    let intact = IntactPacks::list(files)?;
    let mut damaged: BTreeSet<Id> =
        index.packs.values().filter(|pack| !intact.contains(pack)).map(|pack| pack.id).collect();
    let mut stored: Vec<Stored<'_>> =
        index.packs.values().flat_map(|pack| pack.blobs.iter().map(|blob| (blob, &pack.id))).collect();
    stored.sort_unstable_by_key(key);
    let by_blob = || stored.chunk_by(|one, other| key(one) == key(other));
    if damaged.is_empty() && index.unreadable.is_empty() && by_blob().all(|copies| copies.len() == 1) {
        return Ok(Vec::new());
    }

    // While it is unknown what a snapshot needs, it may need anything.
    let (needed, mut failure) = match needed_blobs(files, &stored) {
        Err(error) if error.is_damage() => (None, Some(ErrorKind::Damaged.because(error.message))),
        needed => (Some(needed?), None),
    };
    let is_needed = |copies: &&[Stored<'_>]| needed.as_ref().is_none_or(|keys| keys.contains(&key(&copies[0])));
    for &(blob, pack) in by_blob().filter(is_needed).filter(|copies| copies.len() > 1).flatten() {
        if !damaged.contains(pack) && unless_damaged(blobs::read(files, *pack, blob))?.is_none() {
            damaged.insert(*pack);
        }
    }
    damaged.iter().try_for_each(|pack| files.note_damage(*pack))?;

    // Any other blob of a damaged pack is unused, or has just been read from an intact one.
    let is_endangered = |copies: &&[Stored<'_>]| copies.iter().all(|(_, pack)| damaged.contains(*pack));
    let (packer, mut redundant) = (Packer::new(files, false), damaged.clone());
    for copies in by_blob().filter(is_needed).filter(is_endangered) {
        let (blob, pack) = copies[0];
        if let Some(content) = read_any(files, copies)? {
            packer.add(blob.kind, sha256(&content), &content)?;
            continue;
        }
        for (_, pack) in copies {
            redundant.remove(*pack);
        }
        let file = FileKind::Pack.file(*pack);
        failure = Some(ErrorKind::Damaged.because(format!("a backup needs {file}, which is missing or damaged")));
    }
    packer.finish()?;
    index.remove_packs(files, &redundant)?;
    if let Some(failure) = failure {
        return Err(failure);
    }
    remove_obsolete_notes(files)?;
    let unreadable = index.unreadable.iter().map(|id| FileKind::Index.file(*id));
    unreadable.clone().try_for_each(|file| files.store.remove(file))?;
    let packs = redundant.into_iter().map(|id| FileKind::Pack.file(id));
    Ok(packs.chain(unreadable).map(|file| file.to_string()).collect())
}

/// Removes the notes of packs and snapshots that are gone.
pub(super) fn remove_obsolete_notes(files: &Files) -> Result<()> {
    let mut noted = files.ids(FileKind::DamageNote)?;
    if !noted.is_empty() {
        let (packs, snapshots) = (files.ids(FileKind::Pack)?, files.ids(FileKind::Snapshot)?);
        noted.retain(|id| packs.binary_search(id).is_err() && snapshots.binary_search(id).is_err());
    }
    noted.into_iter().try_for_each(|id| files.store.remove(FileKind::DamageNote.file(id)))
}

fn read_any(files: &Files, copies: &[Stored<'_>]) -> Result<Option<Vec<u8>>> {
    copies.iter().find_map(|(blob, pack)| unless_damaged(blobs::read(files, **pack, blob)).transpose()).transpose()
}

/// Returns the blobs of all snapshots, including other programs'. Fails as `Damaged` unless `stored`, which is sorted,
/// has them all.
fn needed_blobs(files: &Files, stored: &[Stored<'_>]) -> Result<HashSet<Key>> {
    #[derive(Deserialize)]
    struct AnySnapshot {
        tree: Id,
    }
    #[derive(Deserialize)]
    struct AnyTree {
        nodes: Option<Vec<AnyNode>>,
    }
    #[derive(Deserialize)]
    struct AnyNode {
        content: Option<Vec<Id>>,
        subtree: Option<Id>,
    }
    let copies_of = |wanted: Key| {
        let rest = &stored[stored.partition_point(|copy| key(copy) < wanted)..];
        &rest[..rest.partition_point(|copy| key(copy) == wanted)]
    };

    let mut needed = HashSet::new();
    for snapshot in files.ids(FileKind::Snapshot)? {
        let mut trees = match files.load::<AnySnapshot>(FileKind::Snapshot.file(snapshot)) {
            // Removing a snapshot needs no lock.
            Err(Error { kind: ErrorKind::NotFound, .. }) => continue,
            loaded => vec![loaded?.tree],
        };
        let incomplete = || ErrorKind::Damaged.because(format!("data of backup {snapshot} is missing or damaged"));
        while let Some(id) = trees.pop() {
            if !needed.insert((id, true)) {
                continue;
            }
            let json = read_any(files, copies_of((id, true)))?.ok_or_else(incomplete)?;
            let tree: AnyTree = serde_json::from_slice(&json).map_err(|_| incomplete())?;
            for node in tree.nodes.unwrap_or_default() {
                trees.extend(node.subtree);
                for chunk in node.content.unwrap_or_default() {
                    if needed.insert((chunk, false)) && copies_of((chunk, false)).is_empty() {
                        return Err(incomplete());
                    }
                }
            }
        }
    }
    Ok(needed)
}

/// The whole index.
#[derive(Default)]
struct Index {
    packs: BTreeMap<Id, Pack>,
    /// The packs that each index file lists.
    listed: BTreeMap<Id, Vec<Id>>,
    unreadable: Vec<Id>,
}

impl Index {
    /// Reads the index, and adds the packs that it lacks to it, as far as their headers can be read.
    fn complete(files: &Files) -> Result<Self> {
        let mut index = Self::default();
        for id in files.ids(FileKind::Index)? {
            match unless_damaged(files.load(FileKind::Index.file(id)))? {
                Some(file) => index.add(id, file),
                None => index.unreadable.push(id),
            }
        }
        let mut unlisted = files.store.list(FileKind::Pack)?;
        unlisted.retain(|(id, _)| !index.packs.contains_key(id));
        for batch in unlisted.chunks(PACKS_PER_INDEX_FILE) {
            let mut file = IndexFile::default();
            for (id, size) in batch {
                file.packs.extend(unless_damaged(Pack::from_header(files, *id, *size))?);
            }
            if !file.packs.is_empty() {
                index.add(files.save(FileKind::Index, &file)?, file);
            }
        }
        Ok(index)
    }

    fn add(&mut self, id: Id, file: IndexFile) {
        self.listed.insert(id, file.packs.iter().map(|pack| pack.id).collect());
        self.packs.extend(file.packs.into_iter().map(|pack| (pack.id, pack)));
    }

    /// Rewrites the index files that list any of these packs, and deletes the packs.
    fn remove_packs(&self, files: &Files, removed: &BTreeSet<Id>) -> Result<()> {
        for (id, listed) in &self.listed {
            if !listed.iter().any(|pack| removed.contains(pack)) {
                continue;
            }
            let kept = listed.iter().filter(|pack| !removed.contains(*pack));
            let packs: Vec<_> = kept.map(|pack| self.packs[pack].clone()).collect();
            if !packs.is_empty() {
                files.save(FileKind::Index, &IndexFile { packs })?;
            }
            files.store.remove(FileKind::Index.file(*id))?;
        }
        removed.iter().try_for_each(|pack| files.store.remove(FileKind::Pack.file(*pack)))
    }
}
