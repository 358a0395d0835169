//! Detects the format of an image, and checks its headers and tables before `qemu-img` reads it.
//!
//! These checks do not protect the node; the sandbox does. They give a reason for a refusal, and they find truncation:
//! `qemu-img` reads zeroes beyond the end of a file, and `qemu-img check` often does not report that.

mod descriptor;
mod esxi;
#[cfg(test)]
mod fuzz;
mod header;
mod qcow2;
mod raw;
mod vdi;
mod vhd;
pub(crate) mod vhdx;
mod vmdk;

use std::cell::Cell;
use std::path::Path;

pub use self::header::{Header, Parent};
pub(crate) use self::raw::check_partitions;
use crate::task::Task;
use crate::window::{SECTOR, Window};
use crate::{Config, Error, Format, Result};

/// A checked image, as `qemu-img` is to read it.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    pub format: Format,
    /// QEMU's block driver.
    pub driver: &'static str,
    pub file: Window,
    /// The files that `file` names, if it is a VMDK descriptor.
    pub extents: Vec<ExtentFile>,
    pub header: Header,
    /// The size of the disk in bytes.
    pub size: u64,
    /// Whether `qemu-img check` can judge it.
    pub checkable: bool,
    /// Whether it has a log that must be replayed before it can be read.
    pub has_log: bool,
}

/// An extent of a VMDK that we have opened.
#[derive(Clone, Debug)]
pub(crate) struct ExtentFile {
    extent: descriptor::Extent,
    pub file: Window,
}

impl Disk {
    fn new(format: Format, driver: &'static str, file: &Window, size: u64) -> Self {
        Self {
            format,
            driver,
            file: file.clone(),
            extents: Vec::new(),
            header: Header::opaque(file),
            size,
            checkable: false,
            has_log: false,
        }
    }

    /// Returns the file for `qemu-img` to open. In place of a VMDK descriptor that is one of our own, which names the
    /// extents as the files that are passed from the index `first_extent` on.
    pub fn file_to_pass(&self, first_extent: usize) -> Result<Window> {
        if self.extents.is_empty() { Ok(self.file.clone()) } else { vmdk::own_descriptor(self, first_extent) }
    }

    /// Returns the file that is the disk byte for byte, if there is one; with its name, if it is an extent.
    pub fn plain_file(&self) -> Option<(&Window, Option<&str>)> {
        let (file, name) = match &self.extents[..] {
            [] if self.format == Format::Raw => (&self.file, None),
            [only] if only.extent.kind == (descriptor::Kind::Flat { start: 0 }) => {
                (&only.file, Some(&*only.extent.name))
            }
            _ => return None,
        };
        (self.header.parent.is_none() && (file.offset, file.len) == (0, self.size)).then_some((file, name))
    }

    /// Returns whether it is a checkpoint of Hyper-V, which `qemu-img` can't open.
    pub fn is_differencing_vhdx(&self) -> bool {
        self.format == Format::Vhdx && self.header.parent.is_some()
    }

    /// Takes the bytes of a file as they are.
    pub fn raw(format: Format, file: &Window) -> Self {
        Self::new(format, "raw", file, file.len)
    }
}

/// Inspects a file. `path` is given if it is the user's file itself, beside which a VMDK's extents may be.
pub(crate) fn inspect(task: &Task, config: &Config, file: &Window, path: Option<&Path>) -> Result<Disk> {
    let inspector = Inspector { task, config, file, table_bytes: Cell::new(0) };
    let head = file.read_padded(0, SECTOR)?;
    crate::unpack::refuse_non_images(&head)?;
    match &head[..] {
        [b'Q', b'F', b'I', 0xfb, ..] => qcow2::inspect(&inspector),
        [b'K', b'D', b'M', b'V', ..] => vmdk::inspect(&inspector),
        // ESXi's two formats of snapshots.
        [b'C', b'O', b'W', b'D', ..] | [0xbe, 0xba, 0xfe, 0xca, 0, 0, 0, 0, ..] => Err(differencing()),
        [b'L', b'U', b'K', b'S', 0xba, 0xbe, ..] => Err(Error::Encrypted),
        _ if head.starts_with(vhdx::SIGNATURE) => vhdx::inspect(&inspector),
        _ if head.starts_with(vhd::COOKIE) => vhd::inspect_dynamic(&inspector),
        _ if head[64..].starts_with(vdi::SIGNATURE) => vdi::inspect(&inspector),
        _ if descriptor::is_descriptor(&head) => vmdk::inspect_descriptor(&inspector, path),
        _ => vhd::inspect_fixed(file)?.map_or_else(|| raw::inspect(file), Ok),
    }
}

/// A file that is being inspected.
struct Inspector<'a> {
    task: &'a Task,
    config: &'a Config,
    file: &'a Window,
    table_bytes: Cell<u64>,
}

impl Inspector<'_> {
    /// Calls `visit` with the index and the bytes of each entry of a table.
    fn table(
        &self,
        at: u64,
        entries: u64,
        entry_size: u64,
        mut visit: impl FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<()> {
        const ENTRIES_AT_A_TIME: u64 = 1 << 16;
        let len = entries.saturating_mul(entry_size);
        self.file.require(at, len, "a table")?;
        // This bounds the work on an image whose entries all point to one table.
        self.table_bytes.set(self.table_bytes.get().saturating_add(len));
        if self.table_bytes.get() > self.file.len {
            return Err(Error::Damaged("its tables overlap".into()));
        }
        for first in (0..entries).step_by(ENTRIES_AT_A_TIME as usize) {
            self.task.check()?;
            let len = ENTRIES_AT_A_TIME.min(entries - first) * entry_size;
            let bytes = self.file.read(at + first * entry_size, len, "a table")?;
            (first..)
                .zip(bytes.chunks_exact(entry_size as usize))
                .try_for_each(|(index, entry)| visit(index, entry))?;
        }
        Ok(())
    }

    /// Fails unless the file contains a range of the disk's data.
    fn data(&self, at: u64, len: u64) -> Result<()> {
        self.file.require(at, len, "its data")
    }
}

fn unsupported(what: &str) -> Error {
    Error::Invalid(format!("it is {what}, which is not supported. Extract or convert it to raw or qcow2"))
}

fn differencing() -> Error {
    Error::References(
        "it holds only the differences from a parent disk. Merge or delete the machine's snapshots, or clone the \
         disk, then use the result"
            .into(),
    )
}

fn invalid_header() -> Error {
    Error::Damaged("its header is invalid".into())
}
