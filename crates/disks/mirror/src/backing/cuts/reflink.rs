//! Lets the file system keep the old data of a user's snapshot (C15).
//!
//! A reflink of one chunk costs more than a copy, and one of the whole disk would hold the guest for as long as the
//! file is fragmented. So the cut begins like any other, and its unchanged chunks are linked step by step.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use model::SnapshotId;
use model::snapshot::Keeps;

use super::chunks::CHUNK;
use super::copies::{differing_runs, slice};
use super::cut::Cut;
use super::file::{Holds, data_offset};
use super::{CutState, Sharing};
use crate::backing::data::BackingDevice;
use crate::backing::pool::Pool;
use crate::backing::{Backing, BackingError, sys};
use crate::wire::{Content, Range};

/// Bytes that are linked in one step, during which the file system holds the guest's I/O. That time grows with
/// the number of extents, and earlier snapshots may have left one for each block.
const STEP_BYTES: u64 = 4 << 20;
/// The same for a hole, which has no extents.
const MAX_HOLE_STEP_BYTES: u64 = 16 << 30;

impl Cut {
    /// Returns the offset of the next step, if one is due.
    fn next_reflink(&self) -> Option<u64> {
        let tracked = self.tracked.lock();
        let Sharing::Until(offset) = tracked.sharing else { return None };
        (tracked.state == CutState::Complete && tracked.keeps == Keeps::Data).then_some(offset)
    }

    fn unchanged(&self, range: Range) -> Vec<Range> {
        self.tracked.lock().unchanged(range)
    }

    /// A chunk that is overwritten meanwhile is read from the snapshot log, because preserving it in this file needs the
    /// same lock.
    fn reflink(&self, data: &BackingDevice) -> io::Result<()> {
        self.change(|file, _| {
            let Some(offset) = self.next_reflink() else { return Ok(()) };
            let link = |run: Range| sys::reflink(data, run, file, data_offset(self.size) + run.offset);
            let hole = data.hole(Range::new(offset, MAX_HOLE_STEP_BYTES)).unwrap_or(0);
            let step = Range::new(offset, (hole - hole % STEP_BYTES).max(STEP_BYTES));
            let sharing = if offset >= self.size {
                file.sync_all()?;
                self.write_header(file, Holds::Everything)?;
                Sharing::Whole
            } else if let Err(error) = self.unchanged(step).into_iter().try_for_each(link) {
                tracing::debug!(snapshot = %self.id, %error, "a snapshot cannot use reflinks, and copies its old data");
                Sharing::Refused(offset)
            } else {
                if offset == 0 {
                    // XFS would take 128 KiB for each small write, and so reach the reserve much sooner than copies.
                    drop(sys::set_cow_extent_size(data, CHUNK as u32));
                }
                Sharing::Until(step.end())
            };
            self.tracked.lock().sharing = sharing;
            Ok(())
        })
    }

    /// Only a cut with all chunks in its own file survives. A rollback to it must then restore each of them.
    pub(super) fn detach_from_data(&self) -> io::Result<()> {
        if self.tracked.lock().sharing != Sharing::Whole {
            return self.give_up("the replica's data went back in time".into());
        }
        self.tracked.lock().insert_range(Range::new(0, self.size));
        self.sync_bitmap()
    }

    fn restore(&self, range: Range, data: &[u8]) -> io::Result<()> {
        self.change(|file, _| {
            for run in self.unchanged(range) {
                let part = &data[(run.offset - range.offset) as usize..][..run.len as usize];
                file.write_all_at(part, data_offset(self.size) + run.offset)?;
            }
            file.sync_data()
        })
    }
}

impl Backing {
    /// Links the next part of a user's snapshot. Returns `false` if there is nothing to do.
    pub async fn reflink_cut(&self, id: SnapshotId) -> Result<bool, BackingError> {
        let cut = self.pool.cuts.get(id)?;
        if cut.next_reflink().is_none() || !self.is_file() {
            return Ok(false);
        }
        self.change_cuts(move |pool| cut.reflink(&pool.device())).await.map(|()| true)
    }

    /// Links a run of changed chunks from a user's snapshot into a thin clone. Returns `false` if some of them are
    /// not in its file, but in memory or in the snapshot log. The caller must check afterwards that the cut has lasted.
    pub(in crate::backing) async fn link_old_data(
        &self,
        id: SnapshotId,
        run: Range,
        target: Arc<BackingDevice>,
    ) -> Result<bool, BackingError> {
        let cut = self.pool.cuts.get(id)?;
        // The guest's first writes wait for this file.
        for piece in run.pieces(STEP_BYTES) {
            let (cut, target) = (Arc::clone(&cut), Arc::clone(&target));
            let old = Range::new(data_offset(cut.size) + piece.offset, piece.len);
            // A move may replace the file between two pieces.
            let link = move |_: &Pool| match cut.durable_file() {
                Some(file) if cut.has_in_own_file(&file, piece)? => {
                    sys::reflink(&*file, old, &*target, piece.offset).map(|()| true)
                }
                _ => Ok(false),
            };
            if !self.pool.read("share a snapshot of", link).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn sharing_cuts(&self) -> Vec<Arc<Cut>> {
        let shares = |cut: &&Arc<Cut>| !matches!(cut.tracked.lock().sharing, Sharing::Until(0) | Sharing::Refused(0));
        self.pool.cuts.all.lock().values().filter(shares).cloned().collect()
    }

    /// Names the cut of a rollback. Writes wait for space instead of giving it up, which would leave a mixed disk.
    pub fn pin_cut(&self, id: Option<SnapshotId>) {
        *self.pool.cuts.pinned.lock() = id;
    }

    pub(in crate::backing) fn is_rolling_back_shared(&self) -> bool {
        let is_pinned = self.pool.cuts.pinned.lock().is_some();
        is_pinned && !self.sharing_cuts().is_empty()
    }

    /// Writes only the chunks that differ. After a crash, a rollback covers whole extents of the activity log (C4),
    /// and would take new space for all their shared blocks.
    pub(in crate::backing) async fn write_differences(
        &self,
        range: Range,
        content: Content,
    ) -> Result<(), BackingError> {
        // A range of zeroes may be too long to read. One that can't be read is written whole, which may heal it.
        let is_data = matches!(&content, Content::Data(data) if data.len() as u64 == range.len);
        let old = if is_data { self.read(range).await.ok() } else { None };
        let Some(old) = old else { return self.write_content(range, content).await };
        for run in differing_runs(&old, &content, range) {
            self.write_content(run, slice(&content, range, run)).await?;
        }
        Ok(())
    }

    /// A write to a shared block needs new space even in a reserved file, and the guest comes first (C3).
    pub(in crate::backing) async fn write_without_sharing(
        &self,
        range: Range,
        content: Content,
    ) -> Result<(), BackingError> {
        let mut cuts = self.sharing_cuts();
        let pinned = *self.pool.cuts.pinned.lock();
        cuts.retain(|cut| Some(cut.id) != pinned && !self.pool.cuts.is_protected(cut));
        if cuts.is_empty() {
            return Err(BackingError::NoSpace);
        }
        self.change_cuts(move |_| cuts.iter().try_for_each(|cut| cut.give_up_space())).await?;
        self.write_content(range, content).await
    }

    /// Restores an unreadable block (R4) in the cuts that would keep the bad sector.
    pub(super) async fn restore_sharing_cuts(&self, range: Range, data: Bytes) -> Result<(), BackingError> {
        let cuts = self.sharing_cuts();
        self.change_cuts(move |_| cuts.iter().try_for_each(|cut| cut.restore(range, &data))).await
    }
}
