//! The index, which says in which pack each blob is. It is read one file at a time, and never held as a whole.

use std::collections::HashMap;

use rustic_core::Id;
use rustic_core::repofile::BlobType;
use serde::{Deserialize, Serialize};

use super::Files;
use crate::error::{Result, unless_damaged};
use crate::store::FileKind;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct IndexFile {
    pub packs: Vec<Pack>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Pack {
    pub id: Id,
    pub blobs: Vec<Blob>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Blob {
    pub id: Id,
    #[serde(rename = "type")]
    pub kind: BlobType,
    pub offset: u32,
    pub length: u32,
    /// Present if the blob is compressed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uncompressed_length: Option<u32>,
}

impl Pack {
    /// Returns the size of the file: the blobs, the encrypted header with an entry for each, and the header's length.
    fn size(&self) -> u64 {
        let size = |blob: &Blob| u64::from(blob.length) + if blob.uncompressed_length.is_some() { 41 } else { 37 };
        self.blobs.iter().map(size).sum::<u64>() + 32 + 4
    }
}

/// Calls `visit` for each pack in the index, and returns the IDs of the index files. A file that is damaged, or that a
/// prune has just replaced, is skipped: its blobs count as missing.
pub(crate) fn scan(files: &Files, mut visit: impl FnMut(Pack) -> Result<()>) -> Result<Vec<Id>> {
    let ids = files.ids(FileKind::Index)?;
    for id in &ids {
        let index: Option<IndexFile> = unless_damaged(files.load(FileKind::Index.file(*id)))?;
        index.unwrap_or_default().packs.into_iter().try_for_each(&mut visit)?;
    }
    Ok(ids)
}

/// The sizes of the packs that exist and are not noted as damaged.
pub(crate) struct IntactPacks(HashMap<Id, u32>);

impl IntactPacks {
    pub fn list(files: &Files) -> Result<Self> {
        let mut packs: HashMap<_, _> = files.store.list(FileKind::Pack)?.into_iter().collect();
        for id in files.ids(FileKind::DamageNote)? {
            packs.remove(&id);
        }
        Ok(Self(packs))
    }

    pub fn contains(&self, pack: &Pack) -> bool {
        self.0.get(&pack.id).is_some_and(|size| u64::from(*size) == pack.size())
    }
}
