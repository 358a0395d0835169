//! A backup's only directory, which lists the chunks of each of its files.

use std::io::{BufWriter, Write as _};

use rustic_core::Id;
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::BlobType;
use serde::{Deserialize, Serialize};

use super::Files;
use super::blobs::BlobReader;
use super::packer::Packer;
use super::snapshot::StoredDisk;
use crate::error::{ErrorKind, Result};

/// The file with the subject's configuration.
pub(crate) const CONFIG_FILE: &str = "config.json";

#[derive(Serialize, Deserialize)]
pub(crate) struct Tree {
    pub nodes: Vec<Node>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Node {
    pub name: String,
    #[serde(rename = "type")]
    kind: String,
    mode: u32,
    mtime: Timestamp,
    atime: Timestamp,
    ctime: Timestamp,
    uid: u32,
    gid: u32,
    #[serde(default)]
    size: u64,
    #[serde(with = "super::chunk_list")]
    pub content: Vec<Id>,
}

impl Node {
    pub fn file(name: &str, size: u64, time: Timestamp, content: Vec<Id>) -> Self {
        let (name, kind) = (name.to_owned(), "file".to_owned());
        Self { name, kind, mode: 0o600, mtime: time, atime: time, ctime: time, uid: 0, gid: 0, size, content }
    }
}

impl Tree {
    pub fn load(files: &Files, id: Id) -> Result<Self> {
        Self::parse(&BlobReader::new(files, BlobType::Tree, vec![id])?.read(id)?)
    }

    pub fn parse(json: &[u8]) -> Result<Self> {
        serde_json::from_slice(json)
            .map_err(|error| ErrorKind::Damaged.because(format!("the list of files is invalid: {error}")))
    }

    /// Stores the tree, and returns its ID. Its JSON has 70 MB for each TiB of disk, so it is never held as a whole.
    pub fn store(mut self, packer: &Packer<'_>) -> Result<Id> {
        // restic requires this order.
        self.nodes.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        packer.add_streamed(BlobType::Tree, move |output| {
            let mut json = BufWriter::new(output);
            serde_json::to_writer(&mut json, &self)?;
            json.write_all(b"\n")?;
            json.flush()
        })
    }

    /// Removes a file, and returns its chunks.
    pub fn take(&mut self, name: &str) -> Result<Vec<Id>> {
        let position = self.nodes.iter().position(|node| node.name == name);
        let position =
            position.ok_or_else(|| ErrorKind::Damaged.because(format!("the backup lacks its file {name}")))?;
        Ok(self.nodes.remove(position).content)
    }

    /// Removes a disk, and returns its chunks.
    pub fn take_disk(&mut self, disk: &StoredDisk) -> Result<Vec<Id>> {
        let chunks = self.take(&disk.name)?;
        if chunks.len() != disk.layout.chunks() {
            return Err(ErrorKind::Damaged.because(format!("{} has the wrong number of chunks", disk.name)));
        }
        Ok(chunks)
    }
}
