//! Turns the stream of events into a listing or into files, and accounts for what is missing.

use std::io;
use std::path::Path;

use schemars::JsonSchema;
use serde::Serialize;

use crate::event::malformed;
use crate::extract::Extraction;
use crate::text::MAX_PATH;
use crate::{Entry, Event, Filesystem, Finding, GuestPath, Kind, Text};

const MAX_LISTED: usize = 100_000;
const MAX_FINDINGS: usize = 1000;

/// The result of a [`Retrieval`].
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct Report {
    /// The backup's ID.
    pub backup: Text,
    /// What is on its disks.
    pub filesystems: Vec<Filesystem>,
    /// The listing: the content of a directory, or one file.
    pub entries: Vec<Entry>,
    /// The file or directory that was created.
    pub output: Option<Text>,
    /// The number of regular files that were extracted.
    pub files: u64,
    pub bytes: u64,
    /// What is never extracted: special files, and links that lead outside.
    pub skipped: Findings,
    /// What could not be read or written. The result is complete only if there is nothing here.
    pub failed: Findings,
}

/// A bounded list of findings.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct Findings {
    /// How many there are.
    pub count: u64,
    /// The first thousand.
    pub first: Vec<Finding>,
}

impl Findings {
    pub(crate) fn add(&mut self, path: &Text, reason: &[u8]) {
        let shortened = |bytes: &[u8]| Text::new(&bytes[..bytes.len().min(MAX_PATH)]);
        self.count += 1;
        if self.first.len() < MAX_FINDINGS {
            self.first.push(Finding { path: shortened(&path.0), reason: shortened(reason) });
        }
    }
}

/// The receiver of a stream. If it is dropped before [`Event::End`], it removes all that it has written.
#[derive(Default)]
pub struct Retrieval {
    extraction: Option<Extraction>,
    report: Report,
    has_entry: bool,
}

impl Retrieval {
    /// Prepares a listing.
    pub fn listing() -> Self {
        Self::default()
    }

    /// Prepares to extract `path` as `name` in `directory`, which is created if it is missing. Fails if the name is taken.
    pub fn extraction(path: &GuestPath, directory: &Path, name: Text) -> io::Result<Self> {
        Ok(Self { extraction: Some(Extraction::new(path, directory, name)?), ..Self::default() })
    }

    /// Returns the number of files and of bytes that have been extracted.
    pub fn progress(&self) -> (u64, u64) {
        (self.report.files, self.report.bytes)
    }

    /// Handles the next event. Returns the report after the last one.
    pub fn handle(&mut self, event: Event) -> io::Result<Option<Report>> {
        let report = &mut self.report;
        self.has_entry |= matches!(event, Event::Entry { .. });
        match (event, &mut self.extraction) {
            (Event::Backup(id), _) => report.backup = id,
            (Event::Notice(_), _) => {}
            (Event::Filesystems(filesystems), _) => report.filesystems = filesystems,
            (Event::Entry { depth, entry }, Some(extraction)) => extraction.add(depth, &entry, report)?,
            (Event::Entry { depth: 0, entry }, None) if entry.kind == Kind::Directory => {}
            (Event::Entry { entry, .. }, None) => list(entry, report)?,
            (Event::Data(data), Some(extraction)) => extraction.write(&data, report)?,
            (Event::Data(_), None) => return Err(malformed("a listing has data")),
            (Event::Unreadable(Finding { path, reason }), extraction) => {
                report.failed.add(&path, &reason.0);
                if let Some(extraction) = extraction {
                    extraction.discard_incomplete_file(report)?;
                }
            }
            (Event::Stage(_) | Event::Inspected(_), _) => return Err(malformed("it is that of an import")),
            (Event::Failed(reason), _) => return Err(io::Error::other(reason.to_string())),
            (Event::End, _) if !self.has_entry && report.failed.count == 0 => return Err(malformed("it is empty")),
            (Event::End, extraction) => {
                if let Some(extraction) = extraction.take() {
                    extraction.finish(report)?;
                }
                return Ok(Some(std::mem::take(report)));
            }
        }
        Ok(None)
    }
}

fn list(entry: Entry, report: &mut Report) -> io::Result<()> {
    if entry.target.iter().chain([&entry.name]).any(|text| text.0.len() > MAX_PATH) {
        return Err(malformed("a name is too long"));
    }
    if report.entries.len() == MAX_LISTED {
        let text = format!("the directory has more than {MAX_LISTED} entries; name one of them, or extract it");
        return Err(io::Error::other(text));
    }
    report.entries.push(entry);
    Ok(())
}
