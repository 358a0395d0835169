//! Finds the backups that may hold wrong data, although all of it is readable.
//!
//! Version 0.8.0 took a disk's unchanged chunks from the parent's disk of the same index and size. After a disk was
//! removed or inserted, that was another disk, and each later backup inherited the error. The manifests show where this
//! can have happened. They are expensive to reach and expire with their backups, so each new backup records the result.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::RangeInclusive;

use model::backup::Doubt;
use rustic_core::Id;
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::BlobType;

use crate::error::{Result, unless_damaged};
use crate::manifest::Storage;
use crate::repository::blobs::BlobReader;
use crate::repository::snapshot::{Snapshot, StoredDisk};
use crate::repository::tree::{CONFIG_FILE, Tree};
use crate::repository::{Files, Repository};

/// By the ID of the backup.
pub(super) type Doubts = HashMap<Id, Doubt>;
/// The manifests that were read, by the ID of the backup; `None` if one is damaged.
type Manifests = HashMap<Id, Option<Storage>>;

/// Returns the doubts about `snapshots`, which are in order, and the count for the next backup's
/// [`examined`](crate::repository::lineage::Lineage::examined).
pub(super) fn find(files: &Files, snapshots: &[Snapshot]) -> Result<(Doubts, usize)> {
    let mut chains = BTreeMap::<&str, Vec<&Snapshot>>::new();
    for snapshot in snapshots {
        chains.entry(&snapshot.subject.id).or_default().push(snapshot);
    }
    let unexamined: Vec<_> = chains.values().map(Vec::as_slice).filter(|chain| needs_manifests(chain)).collect();
    let manifests = read_manifests(files, &unexamined)?;
    let affected = unexamined.iter().flat_map(|chain| affected(chain, &manifests));
    let mut doubts: Doubts = affected.map(|id| (id, Doubt::OtherDisk)).collect();
    for chain in chains.values() {
        // The newest backup's record lacks those whose files were missing when it was made.
        let lineages = chain.iter().filter_map(|snapshot| snapshot.lineage.as_ref());
        let mut seen = HashSet::new();
        for (doubt, range) in lineages.flat_map(|lineage| &lineage.doubts).filter(|(_, range)| seen.insert(range)) {
            let named = chain.iter().filter(|snapshot| range.contains(&snapshot.order()));
            doubts.extend(named.map(|snapshot| (snapshot.id, *doubt)));
        }
    }
    let old = snapshots.iter().filter(|snapshot| snapshot.lineage.is_none());
    let is_incomplete = old.clone().any(|snapshot| matches!(manifests.get(&snapshot.id), Some(None)));
    Ok((doubts, if is_incomplete { 0 } else { old.count() }))
}

/// Returns the doubts about one subject's backups as the next one records them.
pub(super) fn ranges(chain: &[Snapshot], doubts: &Doubts) -> Vec<(Doubt, RangeInclusive<Timestamp>)> {
    let runs = chain.chunk_by(|one, next| doubts.get(&one.id) == doubts.get(&next.id));
    runs.filter_map(|run| Some((*doubts.get(&run.first()?.id)?, run.first()?.order()..=run.last()?.order()))).collect()
}

/// Returns `parent`, and the backups of its `chain` from which it has inherited one of the chunks that differ from the
/// disk. These are given with their IDs in `parent`. The search for a chunk ends where a comparison has confirmed it.
pub(super) fn with_differing_chunks(
    repository: &Repository,
    chain: &[Snapshot],
    (parent, disk): (&Snapshot, &StoredDisk),
    mut differing: Vec<(usize, Id)>,
) -> Result<Vec<Id>> {
    let before = Vec::from_iter(chain.iter().take_while(|snapshot| snapshot.id != parent.id));
    let trees = BlobReader::new(&repository.files, BlobType::Tree, before.iter().map(|older| older.tree).collect())?;
    let cursor_of =
        |snapshot: &Snapshot, disk: &StoredDisk| snapshot.lineage.as_ref()?.cursors.get(&disk.name).copied();
    let (mut found, mut cursor, all) = (vec![parent.id], cursor_of(parent, disk), disk.layout.chunks());
    for older in before.into_iter().rev() {
        let is_same = |stored: &&StoredDisk| stored.identity() == disk.identity() && stored.layout == disk.layout;
        let Some(stored) = older.disks.iter().find(is_same) else { break };
        // The backups since `older` have compared the chunks from its cursor on, and have wrapped around at the end.
        if let (Some(first), Some(end)) = (cursor_of(older, stored), cursor) {
            let distance = |chunk: usize| (chunk + all - first % all) % all;
            differing.retain(|(chunk, _)| distance(*chunk) >= distance(end));
        }
        cursor = cursor_of(older, stored);
        repository.meter.tick();
        let chunks = trees.read(older.tree).and_then(|json| Tree::parse(&json)?.take_disk(stored));
        let Some(chunks) = unless_damaged(chunks)? else { continue };
        differing.retain(|(chunk, id)| chunks[*chunk] == *id);
        if differing.is_empty() {
            break;
        }
        found.push(older.id);
    }
    Ok(found)
}

fn needs_manifests(chain: &[&Snapshot]) -> bool {
    // Sizes rule nothing out: a disk may have grown to the size of the one whose index it took.
    let has_second_disk = |snapshot: &&Snapshot| {
        snapshot.disks.iter().any(|disk| disk.name.starts_with("disk") && disk.name != "disk0.raw")
    };
    let old = chain.iter().filter(|snapshot| snapshot.lineage.is_none()).count();
    let examined = chain.last().and_then(|newest| newest.lineage.as_ref()).map_or(0, |lineage| lineage.examined);
    old >= 2 && old > examined && chain.iter().any(has_second_disk)
}

/// Reads enough manifests that each of the others has the disks of the one before it. Each round scans the index once.
fn read_manifests(files: &Files, chains: &[&[&Snapshot]]) -> Result<Manifests> {
    let mut manifests = Manifests::new();
    if chains.is_empty() {
        return Ok(manifests);
    }
    let trees = chains.iter().copied().flatten().map(|snapshot| snapshot.tree).collect();
    let trees = BlobReader::new(files, BlobType::Tree, trees)?;
    let look_alike = |one: &&Snapshot, next: &&Snapshot| {
        one.info().disks == next.info().disks && one.labels.get("cluster") == next.labels.get("cluster")
    };
    let mut runs: Vec<_> = chains.iter().flat_map(|chain| chain.chunk_by(look_alike)).collect();
    while !runs.is_empty() {
        let mut contents = HashMap::new();
        for end in runs.iter().flat_map(|run| [run[0], run[run.len() - 1]]) {
            if !manifests.contains_key(&end.id) && !contents.contains_key(&end.id) {
                let chunks = trees.read(end.tree).and_then(|json| Tree::parse(&json)?.take(CONFIG_FILE));
                contents.insert(end.id, unless_damaged(chunks)?.unwrap_or_default());
            }
        }
        let blobs = BlobReader::new(files, BlobType::Data, contents.values().flatten().copied().collect())?;
        for (id, chunks) in contents {
            let parts = unless_damaged(chunks.into_iter().map(|chunk| blobs.read(chunk)).collect::<Result<Vec<_>>>())?;
            manifests.insert(id, parts.and_then(|parts| Storage::parse(&parts.concat())));
        }
        // A removed disk never returns, so a run with equal ends has no change. The others are bisected.
        runs.retain(|run| {
            let (first, last) = (&manifests[&run[0].id], &manifests[&run[run.len() - 1].id]);
            run.len() > 2 && (first.is_none() || first != last)
        });
        runs = runs.into_iter().flat_map(|run| [&run[..=run.len() / 2], &run[run.len() / 2..]]).collect();
    }
    Ok(manifests)
}

/// Returns the backups in which a disk has moved to the index of an equally large one, or inherits from such a backup.
fn affected(chain: &[&Snapshot], manifests: &Manifests) -> Vec<Id> {
    // For each disk: its last backup, its file in that, and whether that file is affected.
    let mut previous = BTreeMap::<_, (&Snapshot, String, bool)>::new();
    let (mut storage, mut found) = (None, Vec::new());
    for &snapshot in chain {
        storage = manifests.get(&snapshot.id).map_or(storage, Option::as_ref);
        // Only mirrored disks track their changes.
        let Some(storage) = storage.filter(|storage| storage.disk_template.is_mirrored()) else { continue };
        for (index, identity) in storage.disks.iter().enumerate() {
            // The disks of the firmware have other names, which do not depend on the index.
            let Ok(disk) = snapshot.disk(&format!("disk{index}.raw")) else { continue };
            let is_affected = previous.get(&identity.id).is_some_and(|(parent, name, was_affected)| {
                let are_old = snapshot.lineage.is_none() && parent.lineage.is_none();
                let inherits = are_old && parent.disk(&disk.name).is_ok_and(|old| old.layout == disk.layout);
                inherits && (*name != disk.name || *was_affected)
            });
            previous.insert(identity.id, (snapshot, disk.name.clone(), is_affected));
            found.extend(is_affected.then_some(snapshot.id));
        }
    }
    found
}
