//! Finds the blobs that snapshots need. A prune or a repair may delete all others, so every doubt is an error.

use std::collections::{BTreeSet, HashSet};

use parking_lot::Mutex;
use rustic_core::Id;
use serde::Deserialize;

use crate::error::{Error, ErrorKind, Result, unless_damaged};
use crate::parallel::{self, MAX_REQUESTS};
use crate::repository::full_index::Stored;
use crate::repository::index::Key;
use crate::repository::{Files, blobs, receipts};
use crate::store::FileKind;

/// How many bytes of trees are read at once, unless one is larger. A tree has 70 MB for each TiB of disk.
const TREE_MEMORY: usize = 64 << 20;

/// A snapshot of any program.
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

/// A tree, and a snapshot that needs it.
struct NeededTree {
    id: Id,
    snapshot: Id,
}

/// Returns the content of the first good copy of a blob.
pub(super) fn read_any(files: &Files, copies: &[Stored<'_>]) -> Result<Option<Vec<u8>>> {
    copies.iter().find_map(|(blob, pack)| unless_damaged(blobs::read(files, **pack, blob)).transpose()).transpose()
}

/// Returns the blobs of all snapshots, including other programs'. Fails as `Damaged` unless `stored`, which is sorted,
/// has them all.
pub(super) fn needed_blobs(files: &Files, stored: &[Stored<'_>]) -> Result<HashSet<Key>> {
    let copies_of = |wanted: Key| {
        let rest = &stored[stored.partition_point(|(blob, _)| blob.key() < wanted)..];
        &rest[..rest.partition_point(|(blob, _)| blob.key() == wanted)]
    };
    let (needed, mut trees) = (Mutex::new(HashSet::new()), root_trees(files)?);
    while !trees.is_empty() {
        trees.retain(|tree| needed.lock().insert(Key::Tree(tree.id)));
        let copies = trees.iter().flat_map(|tree| copies_of(Key::Tree(tree.id)));
        let largest = copies.map(|(blob, _)| blob.uncompressed_length.unwrap_or(blob.length)).fold(1, u32::max);
        let subtrees = Mutex::new(Vec::new());
        parallel::for_each((TREE_MEMORY / largest as usize).clamp(1, MAX_REQUESTS), trees.len(), |_, item| {
            let NeededTree { id, snapshot } = trees[item];
            let incomplete = || ErrorKind::Damaged.because(format!("data of backup {snapshot} is missing or damaged"));
            let json = read_any(files, copies_of(Key::Tree(id)))?.ok_or_else(incomplete)?;
            let tree: AnyTree = serde_json::from_slice(&json).map_err(|_| incomplete())?;
            drop(json);
            let mut needed = needed.lock();
            for node in tree.nodes.unwrap_or_default() {
                subtrees.lock().extend(node.subtree.map(|id| NeededTree { id, snapshot }));
                for chunk in node.content.into_iter().flatten().map(Key::Data) {
                    if needed.insert(chunk) && copies_of(chunk).is_empty() {
                        return Err(incomplete());
                    }
                }
            }
            Ok(())
        })?;
        trees = subtrees.into_inner();
    }
    Ok(needed.into_inner())
}

/// Reads every snapshot, and replaces the inventory by their IDs.
///
/// A listing is not enough: after an I/O error, OpenSSH omits files and reports nothing. So the snapshots that the last
/// prune or this node has seen are read by name too, and only the target's word that one does not exist frees its data.
/// Not even that does while the snapshot has a receipt, or is in the roster.
fn root_trees(files: &Files) -> Result<Vec<NeededTree>> {
    let inventory = FileKind::Inventory.file(Id::default());
    let recorded: BTreeSet<Id> = match unless_damaged(files.load(inventory)) {
        Ok(recorded) => recorded.unwrap_or_default(),
        // Some S3 servers do not say plainly that an object is missing.
        Err(_) if files.ids(FileKind::Inventory)?.is_empty() => BTreeSet::new(),
        Err(error) => return Err(error.kind.because(format!("{error}; if only {inventory} is unreadable, delete it"))),
    };
    let mut known = recorded.clone();
    known.extend(files.cached(FileKind::Snapshot));
    known.extend(receipts::all_expected(files)?);
    known.extend(files.ids(FileKind::Snapshot)?);
    // A failed read removes the cached copy, so the name is recorded first.
    if known != recorded {
        files.replace(inventory, &known)?;
    }
    let (known, trees) = (Vec::from_iter(known), Mutex::new(Vec::new()));
    parallel::for_each(MAX_REQUESTS, known.len(), |_, item| {
        let snapshot = known[item];
        match files.load::<AnySnapshot>(FileKind::Snapshot.file(snapshot)) {
            Err(Error { kind: ErrorKind::NotFound, .. }) => Ok(()),
            loaded => loaded.map(|loaded| trees.lock().push(NeededTree { id: loaded.tree, snapshot })),
        }
    })?;
    let trees = trees.into_inner();
    // One wrong answer must not cost a backup: neither a short listing, nor a false report that a file is missing.
    let read: BTreeSet<Id> = trees.iter().map(|tree| tree.snapshot).collect();
    if let Some(missed) = files.ids(FileKind::Snapshot)?.into_iter().find(|id| !read.contains(id)) {
        return Err(
            ErrorKind::Busy.because(format!("the target lists backup {missed}, which it did not have a moment ago"))
        );
    }
    if read.len() < known.len() {
        // Listed again, since a backup may have been forgotten meanwhile.
        let expected = receipts::all_expected(files)?;
        if let Some(lost) = known.iter().find(|id| !read.contains(id) && expected.contains(id)) {
            return Err(ErrorKind::Vanished.because(format!(
                "backup {lost} has vanished, so nothing was deleted; 'cardume backup verify --quick' says what to do, \
                 on a cluster that has feature level 10"
            )));
        }
        files.replace(inventory, &read)?;
    }
    Ok(trees)
}
