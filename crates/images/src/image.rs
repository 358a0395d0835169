//! An image that has been checked.

use std::fs::File;

use crate::{Config, Error, Format, OnProgress, Result, Source, Target};

/// An image that has passed its checks. It holds its files open, including temporary ones, until it is dropped.
#[derive(Debug)]
pub struct Image {
    format: Format,
    size: u64,
}

impl Image {
    /// Downloads, verifies, unpacks and checks an image, as far as it needs that. An uncompressed local image without a
    /// checksum is not copied, and only its metadata is read.
    pub async fn open(_config: &Config, _source: &Source, _progress: OnProgress<'_>) -> Result<Image> {
        Err(Error::Environment("this build can't read images".into()))
    }

    /// Returns the format, after unpacking.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Returns the size of the disk in the image, in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Writes the image to the start of a disk, and flushes that. After a failure the disk's content is undefined.
    pub async fn write_to(&self, _target: Target, _progress: OnProgress<'_>) -> Result<()> {
        Err(Error::Environment("this build can't read images".into()))
    }

    /// Writes the image to an empty file that is open for reading and writing, and flushes it. Returns the file's
    /// format: an ISO is copied byte for byte, and anything else becomes an uncompressed qcow2 without holes.
    pub async fn save(&self, _file: &File, _progress: OnProgress<'_>) -> Result<Format> {
        Err(Error::Environment("this build can't read images".into()))
    }
}
