//! The replica as a guest of one run sees it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use model::{RunId, State};
use tokio::sync::{oneshot, watch};

use super::Driver;
use super::actor::Message;
use crate::backing::Backing;
use crate::engine::{GuestError, GuestOp, GuestReply};
use crate::wire::{Content, Range};
use nbd::device::{Device, Extent, IoRefusal};

/// Most bytes of one write of zeroes (W8). A device without offload writes all of them, within `t_disk`.
const ZERO_PIECE: u64 = 4 << 20;

pub(crate) struct RunDevice {
    /// The replica; `None` while it is being reopened.
    pub drivers: watch::Receiver<Option<Driver>>,
    /// Bytes of the disk, as they were seen last.
    pub size: AtomicU64,
    pub states: watch::Receiver<Arc<State>>,
    pub run: RunId,
}

impl RunDevice {
    async fn ask(&self, op: GuestOp) -> Result<Option<Content>, IoRefusal> {
        let mut drivers = self.drivers.clone();
        loop {
            let (reply, answer) = oneshot::channel();
            match drivers.borrow_and_update().as_ref() {
                Some(driver) => driver.tell(Message::Guest(self.run, op.clone(), reply)),
                None => drop(reply),
            }
            match answer.await {
                Ok(GuestReply::Done) => return Ok(None),
                Ok(GuestReply::Read(content)) => return Ok(Some(content)),
                Ok(GuestReply::Error(GuestError::RunOver)) => return Err(IoRefusal::Closing),
                Ok(GuestReply::Error(GuestError::Medium)) => return Err(IoRefusal::Medium),
                // The replica is gone, not the guest: the request is repeated when it is back (W1: never an error for a
                // lost role).
                Err(_) if drivers.changed().await.is_ok() => {}
                Err(_) => std::future::pending().await,
            }
        }
    }

    /// The own medium, if it holds everything that the run may read.
    async fn complete(&self) -> Option<Backing> {
        let (reply, answer) = oneshot::channel();
        self.drivers.borrow().as_ref()?.tell(Message::Complete(self.run, reply));
        answer.await.ok()?
    }

    /// Whether replicas may be logical volumes. The primary does not know the media of the others.
    fn may_have_volumes(&self) -> bool {
        self.states.borrow().cluster.as_ref().is_some_and(|cluster| !cluster.volume_group.is_empty())
    }
}

#[async_trait]
impl Device for RunDevice {
    fn size(&self) -> u64 {
        let now = self.drivers.borrow().as_ref().map_or(0, Driver::size);
        self.size.fetch_max(now, Ordering::Relaxed).max(now)
    }

    /// The replica orders flushes by what it has acknowledged, wherever that came from.
    fn multi_conn(&self) -> bool {
        true
    }

    async fn has_holes(&self) -> bool {
        !self.may_have_volumes() && self.complete().await.is_some_and(|backing| backing.is_file())
    }

    async fn read(&self, offset: u64, len: u32) -> Result<Bytes, IoRefusal> {
        match self.ask(GuestOp::Read(Range::new(offset, u64::from(len)))).await? {
            Some(Content::Data(data)) => Ok(data),
            Some(Content::Zeroes) | None => Ok(Bytes::from(vec![0; len as usize])),
        }
    }

    async fn write(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), IoRefusal> {
        self.ask(GuestOp::Write { offset, data, fua }).await.map(drop)
    }

    async fn flush(&self) -> Result<(), IoRefusal> {
        self.ask(GuestOp::Flush).await.map(drop)
    }

    /// Ignored unless it makes holes: anywhere else it would be written, and give no space back (W8).
    async fn trim(&self, offset: u64, len: u64, fua: bool) -> Result<(), IoRefusal> {
        let punches = || async { self.complete().await.is_some_and(|backing| backing.punches_holes()) };
        if self.may_have_volumes() || !punches().await {
            return Ok(());
        }
        for range in pieces(offset, &self.map(offset, len).await?) {
            self.ask(GuestOp::Zero { range, fua }).await?;
            // That a file system has no holes shows at the first attempt.
            if !punches().await {
                break;
            }
        }
        Ok(())
    }

    /// A replica gives the space back or keeps it as it was made to, whatever `may_unmap` says.
    async fn write_zeroes(&self, offset: u64, len: u64, fua: bool, _may_unmap: bool) -> Result<(), IoRefusal> {
        if len <= ZERO_PIECE {
            return self.ask(GuestOp::Zero { range: Range::new(offset, len), fua }).await.map(drop);
        }
        for range in pieces(offset, &self.map(offset, len).await?) {
            self.ask(GuestOp::Zero { range, fua: false }).await?;
        }
        // Also for the holes that were left out: they may not be durable yet.
        if fua { self.flush().await } else { Ok(()) }
    }

    /// Holes of this replica's medium, if that is one of those that hold every acknowledged write.
    async fn map(&self, offset: u64, len: u64) -> Result<Vec<Extent>, IoRefusal> {
        let unknown = vec![Extent { len, hole: false }];
        let Some(backing) = self.complete().await else { return Ok(unknown) };
        let range = Range::new(offset, len);
        Ok(backing.allocated(range).await.map_or(unknown, |data| extents(range, &data)))
    }
}

/// Ranges of at most [`ZERO_PIECE`] bytes that cover the data in a map which begins at `offset`.
fn pieces(offset: u64, map: &[Extent]) -> Vec<Range> {
    let (mut pieces, mut at) = (Vec::<Range>::new(), offset);
    for extent in map {
        let end = at + extent.len;
        match pieces.last_mut() {
            _ if extent.hole => {}
            Some(last) if end - last.offset <= ZERO_PIECE => last.len = end - last.offset,
            _ => {
                pieces.extend((at..end).step_by(ZERO_PIECE as usize).map(|at| Range::new(at, ZERO_PIECE.min(end - at))))
            }
        }
        at = end;
    }
    pieces
}

/// A map of a range in which `data` is stored, ascending and inside it.
fn extents(range: Range, data: &[Range]) -> Vec<Extent> {
    let mut map = Vec::new();
    let mut at = range.offset;
    let mut add = |end: u64, hole: bool| {
        if end > at {
            map.push(Extent { len: end - at, hole });
            at = end;
        }
    };
    for data in data {
        add(data.offset, true);
        add(data.end(), false);
    }
    add(range.end(), true);
    map
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeroes_are_split_and_leave_holes_out() {
        const MIB: u64 = 1 << 20;
        let map = [(100, true), (9, false), (1, true), (1, false), (50, true), (1, false), (7, true)];
        let found = pieces(MIB, &map.map(|(mib, hole)| Extent { len: mib * MIB, hole }));
        let in_mib: Vec<_> = found.iter().map(|range| (range.offset / MIB, range.len / MIB)).collect();
        assert_eq!(in_mib, [(101, 4), (105, 4), (109, 3), (162, 1)]);
    }

    #[test]
    fn a_map_has_no_gaps() {
        let map = |data: &[(u64, u64)]| {
            let data: Vec<Range> = data.iter().map(|(offset, len)| Range::new(*offset, *len)).collect();
            let map = extents(Range::new(4096, 8192), &data);
            map.into_iter().map(|extent| (extent.len, extent.hole)).collect::<Vec<_>>()
        };
        assert_eq!(map(&[]), [(8192, true)]);
        assert_eq!(map(&[(4096, 8192)]), [(8192, false)]);
        assert_eq!(map(&[(4096, 512), (8192, 1024)]), [(512, false), (3584, true), (1024, false), (3072, true)]);
    }
}
