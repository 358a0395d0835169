//! Rolling a disk back (C8): the primary writes the snapshot's content over the chunks that have changed.
//!
//! These are ordinary writes, so they reach all members, are marked for absent replicas, and are preserved and tracked
//! by other cuts. They leave the snapshot as it is, so an interrupted rollback is simply repeated.

use std::convert::Infallible;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use model::snapshot::CutEvent;
use model::{Epoch, NodeGeneration, RunId, SnapshotId, State};
use nbd::buffer::is_zero;
use nbd::device::Device;

use super::export::Held;
use super::{CutTask, until, views};
use crate::driver::{Chain, RunDevice};
use crate::engine::{Outcome, rollback_run};
use crate::wire::{Content, Range};

/// Maximum size of a write in bytes, and their number in flight.
const WRITE_BYTES: u64 = 1 << 20;
const MAX_WRITES: usize = 8;
/// Bytes of disk whose changed ranges are listed at a time.
const LIST_BYTES: u64 = 1 << 30;
/// Polling interval while the replica is being promoted or resynchronised.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);

type Error = Box<dyn std::error::Error + Send + Sync>;

/// A rollback that this node must do.
#[derive(Clone, Copy, PartialEq)]
struct Due {
    id: SnapshotId,
    size: u64,
    by: NodeGeneration,
    epoch: Epoch,
    run: RunId,
}

impl CutTask<'_> {
    /// A primary that does not hold the snapshot fetches it first.
    fn due(&self, state: &State) -> Option<Due> {
        let (mirror, by) = (self.mirror(state)?, self.shared.me(state)?);
        let Held { id, size, .. } = Held::of(mirror, mirror.rollback?, by.node)?;
        Some(Due { id, size, by, epoch: mirror.epoch, run: views::run_of(mirror, by)? })
    }

    pub(super) async fn roll_back_when_due(&self) -> Infallible {
        loop {
            until(self.shared, self.disk, |state| self.due(state).is_some()).await;
            // In a stale state, a rollback may be due that has finished, and after which the guest has written.
            let state = self.shared.authority.barrier().await;
            let Some((due, state)) = state.and_then(|state| Some((self.due(&state)?, state))) else {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            let work = async {
                while let Err(error) = self.roll_back(due).await {
                    tracing::warn!(disk = %self.disk, error = %Chain(&*error), "a rollback was interrupted");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                while self.report(&state, due.id, CutEvent::RolledBack(due.epoch)).await != Outcome::Accepted {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                std::future::pending().await
            };
            tokio::select! {
                () = until(self.shared, self.disk, |state| self.due(state) != Some(due)) => {}
                () = work => {}
            }
            self.progress.send_modify(|progress| progress.rollback = None);
        }
    }

    async fn roll_back(&self, due: Due) -> Result<(), Error> {
        // The loop that follows the state may be busy, and not have seen the rollback yet.
        self.backing.pin_cut(Some(due.id));
        let disk = RunDevice {
            disk: self.disk,
            drivers: self.drivers.clone(),
            size: self.backing.size().into(),
            states: self.shared.authority.watch(),
            run: rollback_run(due.run),
            runtime: tokio::runtime::Handle::current(),
        };
        // The cut lists where this replica differs from it. Only a member's list is also that of the disk.
        while disk.up_to_date_backing().await.is_none() {
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
        let changed = self.backing.changed_since(due.id, Range::new(0, due.size))?;
        let (mut done, total) = (0, self.backing.cut_usage(due.id)?);
        for part in Range::new(0, due.size).pieces(LIST_BYTES) {
            let ranges: Vec<Range> = changed.runs(part).into_iter().flat_map(|run| run.pieces(WRITE_BYTES)).collect();
            let writes = stream::iter(ranges).map(|range| self.restore(&disk, due.id, range));
            let mut writes = writes.buffer_unordered(MAX_WRITES);
            while let Some(len) = writes.try_next().await? {
                done += len;
                self.progress.send_modify(|progress| progress.rollback = Some((done, total)));
            }
        }
        if disk.size() > due.size {
            disk.write_zeroes(due.size, disk.size() - due.size, false, true).await?;
        }
        Ok(disk.flush().await?)
    }

    async fn restore(&self, disk: &RunDevice, id: SnapshotId, range: Range) -> Result<u64, Error> {
        match self.backing.read_cut(id, range).await? {
            Content::Data(data) if !is_zero(&data) => disk.write(range.offset, data, false).await?,
            _ => disk.write_zeroes(range.offset, range.len, false, true).await?,
        }
        Ok(range.len)
    }
}
