//! Fetching a cut from a holder (C6), over a connection of its own.
//!
//! The replica cuts its own data, compares that with the holder's by digests, and corrects what differs. This needs no
//! primary and assumes nothing about either replica's content, so it also works while the instance is stopped.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use model::snapshot::{CutEvent, Keeps};
use model::{Level, NodeId, SnapshotId, State};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::export::{self, Held};
use super::{CutTask, Shared, until, views};
use crate::backing::CHUNK;
use crate::driver::{Chain, Exchange, FetchRequest};
use crate::engine::Outcome;
use crate::wire::{Frame, MAX_RANGES, Range};

/// Bytes that are compared at a time.
const PIECE_BYTES: u64 = 4 << 20;
/// Bytes whose changes always fit in one frame: at most every other chunk begins a range.
const CHANGES_BYTES: u64 = 2 * CHUNK * MAX_RANGES as u64;
/// Delay after a failed attempt. It doubles up to the maximum.
const RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(600);
/// How often a report is proposed before the cut is fetched again.
const REPORT_ATTEMPTS: u32 = 60;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// A cut that this replica lacks.
struct Missing {
    id: SnapshotId,
    size: u64,
    keeps: Keeps,
    /// The live nodes that hold it, members first: a stale replica would make more look changed.
    sources: Vec<NodeId>,
}

impl CutTask<'_> {
    /// Returns what to fetch, a rollback's snapshot first. A resync has priority, and leaves less to fetch.
    fn missing(&self, state: &State) -> Vec<Missing> {
        let Some(mirror) = self.mirror(state).filter(|mirror| mirror.is_member(self.replica)) else {
            return Vec::new();
        };
        // The primary's data is what a new replica has got, and another holder may be about to be replaced for damage.
        let primary = mirror.primary.map(|primary| primary.node);
        let lacking = mirror.cuts.iter().filter(|(_, it)| !it.holders.contains(&self.replica));
        let missing = lacking.filter(|(_, cut)| cut.keeps != Keeps::TemporaryData).map(|(id, cut)| {
            let holders = cut.holders.iter().filter_map(|rid| Some(mirror.replicas.get(rid)?.node));
            let mut sources: Vec<_> = holders.filter(|node| state.nodes.get(node).is_some_and(|it| !it.dead)).collect();
            sources.sort_by_key(|node| (!mirror.is_member_on(*node), Some(*node) != primary));
            Missing { id: *id, size: cut.size_mib << 20, keeps: cut.keeps, sources }
        });
        let mut missing: Vec<_> = missing.filter(|it| !it.sources.is_empty()).collect();
        missing.sort_by_key(|it| mirror.rollback != Some(it.id));
        missing
    }

    pub(super) async fn fetch_missing(&self) -> Infallible {
        // The number of failed attempts for each cut, and the time of the next.
        let mut failures: BTreeMap<SnapshotId, (u32, Instant)> = BTreeMap::new();
        loop {
            until(self.shared, self.disk, |state| !self.missing(state).is_empty()).await;
            let known = self.missing(&self.shared.authority.watch().borrow());
            failures.retain(|id, _| known.iter().any(|it| it.id == *id));
            let Some(next) = known.iter().find(|it| failures.get(&it.id).is_none_or(|(_, at)| *at <= Instant::now()))
            else {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            let count = failures.get(&next.id).map_or(0, |(count, _)| *count);
            if let Err(error) = self.fetch(next.id, count as usize).await {
                let (disk, snapshot, error) = (self.disk, next.id, Chain(&*error));
                tracing::warn!(%disk, %snapshot, %error, "cannot fetch a snapshot from another replica; will try again");
            }
            // After a success too: the replica may have to give the cut up again at once.
            let delay = RETRY_DELAY.saturating_mul(1 << count.min(16)).min(MAX_RETRY_DELAY);
            failures.insert(next.id, (count + 1, Instant::now() + delay));
        }
    }

    async fn fetch(&self, id: SnapshotId, attempt: usize) -> Result<(), Error> {
        let state = self.shared.authority.barrier().await.ok_or("the cluster's quorum is unreachable")?;
        let Some(cut) = self.missing(&state).into_iter().find(|it| it.id == id) else { return Ok(()) };
        if cut.keeps == Keeps::Data && self.backing.is_short_of_space().await? {
            return Err(super::NO_SPACE.into());
        }
        let _turn = self.shared.fetches.acquire().await;
        let holder = cut.sources[attempt % cut.sources.len()];
        let mut source = self.shared.connector.exchange(holder).await?;
        source.send(&Frame::Fetch { disk: self.disk, id, keeps: cut.keeps }).await?;
        self.backing.begin_fetched_cut(id, cut.size, cut.keeps).await?;
        if let Err(error) = self.copy(&mut source, &cut).await {
            self.backing.give_up_cut(id, "it could not be fetched".into()).await?;
            return Err(error);
        }
        for _ in 0..REPORT_ATTEMPTS {
            let state = self.shared.authority.watch().borrow().clone();
            if self.mirror(&state).is_some_and(|mirror| !mirror.holds(id, holder)) {
                return Err("the holder's copy was discarded meanwhile".into());
            }
            if self.report(&state, id, CutEvent::Held).await != Outcome::Unknown {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    async fn copy(
        &self,
        source: &mut Exchange<impl AsyncRead + AsyncWrite + Unpin>,
        cut: &Missing,
    ) -> Result<(), Error> {
        let (id, has_data, refused) = (cut.id, cut.keeps == Keeps::Data, "the holder can't read it");
        let mut at = self.skip_holes(source, cut, 0).await?;
        while at < cut.size {
            let (part, started) = (Range::new(at, CHANGES_BYTES.min(cut.size - at)), Instant::now());
            while at < part.end() {
                let range = Range::new(at, PIECE_BYTES.min(cut.size - at));
                source.send(&Frame::Digest { id: 0, range }).await?;
                let own = self.backing.cut_digest(id, range, has_data).await?;
                match source.receive().await? {
                    Frame::Digested { digest: Some(theirs), .. } if theirs == own => {}
                    Frame::Digested { digest: Some(_), .. } if !has_data => self.backing.add_changes(id, range)?,
                    Frame::Digested { digest: Some(_), .. } => {
                        source.send(&Frame::Read { id: 0, range }).await?;
                        let Frame::Data { content: Some(content), .. } = source.receive().await? else {
                            return Err(refused.into());
                        };
                        self.backing.correct_cut(id, range, content).await?;
                    }
                    _ => return Err(refused.into()),
                }
                at = self.skip_holes(source, cut, range.end()).await?;
            }
            if !has_data {
                // Asked last: a chunk that the holder does not list now had the cut's content when it was compared.
                source.send(&Frame::Changes { range: part }).await?;
                let Frame::Changed { ranges } = source.receive().await? else { return Err(refused.into()) };
                ranges.into_iter().try_for_each(|range| self.backing.add_changes(id, range))?;
            }
            if at < cut.size {
                // Leave the devices to the guests for half of the time.
                tokio::time::sleep(started.elapsed().min(Duration::from_secs(10))).await;
            }
        }
        Ok(self.backing.complete_cut(id).await?)
    }

    /// Returns the first piece from `at` on that may not be zeroes in both cuts.
    async fn skip_holes(
        &self,
        source: &mut Exchange<impl AsyncRead + AsyncWrite + Unpin>,
        cut: &Missing,
        at: u64,
    ) -> Result<u64, Error> {
        if at >= cut.size || self.shared.authority.watch().borrow().level < Level::LARGE_DISKS {
            return Ok(at);
        }
        let own = self.backing.cut_hole(cut.id, Range::new(at, cut.size - at)).await?;
        if own < PIECE_BYTES {
            return Ok(at);
        }
        source.send(&Frame::Seek { id: 0, range: Range::new(at, own) }).await?;
        let Frame::Hole { len, .. } = source.receive().await? else { return Err("the holder can't read it".into()) };
        Ok(at + own.min(len) / PIECE_BYTES * PIECE_BYTES)
    }
}

/// Answers a node that fetches a cut, or releases parts of one. Closing the connection refuses it.
pub(in crate::manager) async fn serve(shared: Arc<Shared>, peer: NodeId, request: FetchRequest) {
    let (disk, snapshot) = (request.disk, request.id);
    if let Err(error) = answer(&shared, peer, request).await {
        tracing::warn!(%disk, %snapshot, %peer, error = %Chain(&*error), "cannot send a snapshot to another replica");
    }
}

async fn answer(shared: &Shared, peer: NodeId, request: FetchRequest) -> Result<(), Error> {
    let FetchRequest { mut exchange, disk, id, keeps } = request;
    let (state, at_cut) = (shared.authority.watch().borrow().clone(), keeps != Keeps::Changes);
    let mirror = views::find(&state, disk).map(|(_, mirror)| mirror).filter(|it| it.replica_on(peer).is_some());
    mirror.and_then(|it| Held::of(it, id, shared.config.node)).ok_or("it is not held here, or not the peer's")?;
    let drivers = shared.slot(disk).ok_or("the replica is gone")?.driver.clone();
    while let Ok(request) = exchange.receive().await {
        let backing = export::backing(&drivers).await.ok_or("the replica is closed")?;
        backing.check_cut(id, at_cut)?;
        let reply = match request {
            Frame::Digest { id: number, range } => {
                Frame::Digested { id: number, digest: Some(backing.cut_digest(id, range, at_cut).await?) }
            }
            Frame::Seek { id: number, range } => Frame::Hole { id: number, len: backing.cut_hole(id, range).await? },
            Frame::Read { id: number, range } => {
                Frame::Data { id: number, content: Some(backing.read_cut(id, range).await?) }
            }
            Frame::Changes { range } if range.len <= CHANGES_BYTES && range.offset.is_multiple_of(CHUNK) => {
                Frame::Changed { ranges: backing.changed_since(id, range)?.runs(range) }
            }
            Frame::Release { ranges } => {
                for range in ranges {
                    backing.release_cut(id, range).await?;
                }
                Frame::Pong
            }
            _ => return Err("the peer sent an unexpected frame".into()),
        };
        drop(backing);
        exchange.send(&reply).await?;
    }
    Ok(())
}
