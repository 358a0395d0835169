//! Moves the files of an open replica (protocol, section 19).
//!
//! The files are copied while they are in use. Then the I/O pauses, the rest is copied, and the backing continues on the
//! copy. The engine sees only a slow I/O, so the replica stays in sync throughout.
//!
//! # Invariants
//! - A move is committed only if the copy was completed, and synced, within the same pause (M2).
//! - Before that, a target that fails or hangs delays the replica's I/O only by pauses of at most [`PAUSE_TIMEOUT`]. While
//!   it hangs, though, the replica's files stay locked, so it can't be reopened.

mod data;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use fsutil::blocking;
use tokio::time::{Instant, sleep, timeout};

use self::data::DataCopy;
use super::cuts::{CutCopies, Cuts};
use super::data::{BackingDevice, Space, create};
use super::meta::Meta;
use super::pool::Pool;
use super::{Backing, BackingError, Paths};
use crate::pacing::Pacer;

/// How long a step copies.
const STEP_DURATION: Duration = Duration::from_secs(1);
/// For how long a pause starts transfers.
const PAUSED_COPY_DURATION: Duration = Duration::from_millis(100);
/// The I/O continues after this long, whatever the target does. It is far below `t_disk`.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of overlong pauses after which a move fails.
const MAX_OVERRUNS: u32 = 10;
/// The sum of the pauses at which a move fails.
const TOTAL_PAUSE_TIMEOUT: Duration = Duration::from_secs(60);

/// How far a move has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relocated {
    /// About this many bytes are left.
    Copying(u64),
    /// Everything was copied once, so the move can be finished.
    Ready,
    /// The backing uses the new files.
    Done,
}

/// A move in progress. It exists only in memory: a reopened replica begins again.
#[derive(Debug)]
pub(super) struct Relocation {
    to: Paths,
    data: DataCopy,
    cuts: CutCopies,
    /// The bytes of cuts that the last attempt left.
    cuts_left: u64,
    is_ready: bool,
    /// Whether the last attempt copied all that was written before it.
    has_caught_up: bool,
    /// The number of passes that fell behind the guest. Each halves the time that the I/O runs between two pauses.
    throttle: u32,
    paused: Duration,
    overruns: u32,
}

impl Backing {
    /// Whether a move to these files has begun.
    pub async fn is_relocating_to(&self, to: &Paths) -> bool {
        self.pool.relocation.lock().await.as_ref().is_some_and(|relocation| relocation.to == *to)
    }

    /// Begins a move, in place of any other. `to.data` is a link to a block device, or is created as a file.
    pub async fn begin_relocation(&self, to: &Paths, sparse: bool, pacer: Pacer) -> Result<(), BackingError> {
        let mut slot = self.pool.relocation.clone().lock_owned().await;
        let (to, source, size) = (to.clone(), self.pool.device(), self.size());
        blocking(move || {
            *slot = None;
            let is_new = !to.data.is_symlink();
            if is_new {
                create(&to.data, size, if sparse { Space::Sparse } else { Space::Reserved })?;
            }
            // The lock also refuses the source under another name.
            let target = BackingDevice::open(&to.data, Duration::ZERO)?;
            target.check_size(size)?;
            // Digests are not moved, and those from an earlier stay in that pool are stale (R5).
            super::kept_digests::remove(&to.meta)?;
            Cuts::remove_all(&to.meta)?;
            *slot = Some(Relocation {
                data: DataCopy::begin(source, target, size, is_new, pacer),
                cuts: CutCopies::new(&to.meta),
                to,
                cuts_left: 0,
                is_ready: false,
                has_caught_up: false,
                throttle: 0,
                paused: Duration::ZERO,
                overruns: 0,
            });
            Ok(())
        })
        .await
    }

    /// Abandons a move, and closes its files.
    pub async fn cancel_relocation(&self) {
        let mut slot = self.pool.relocation.clone().lock_owned().await;
        blocking(move || *slot = None).await;
    }

    /// Continues a move for about a second. With `commit`, which must durably make the new files the ones that are
    /// opened, it also tries to finish. An error abandons the move. The future must not be dropped.
    pub async fn relocate(
        &self,
        commit: Option<impl FnOnce() -> io::Result<()> + Send + 'static>,
    ) -> Result<Relocated, BackingError> {
        let (pool, end) = (&self.pool, Instant::now() + STEP_DURATION);
        let mut slot = pool.relocation.lock().await;
        let not_begun = || BackingError::io("move", &pool.device().path, io::Error::other("the move was abandoned"));
        let mut relocation = slot.take().ok_or_else(not_begun)?;
        let Some(commit) = commit.filter(|_| relocation.is_ready) else {
            let relocation = slot.insert(relocation.advance(pool, STEP_DURATION, false).await?.0);
            return Ok(if relocation.is_ready { Relocated::Ready } else { relocation.progress() });
        };
        while Instant::now() < end {
            if pool.cuts.is_any_incomplete() {
                sleep(STEP_DURATION).await;
                break;
            }
            let run_time = relocation.run_time()?;
            if run_time < PAUSED_COPY_DURATION {
                // A sync of the target alone could take longer.
                sleep(run_time).await;
            } else {
                relocation = relocation.advance(pool, run_time, false).await?.0;
            }
            if !relocation.has_caught_up && relocation.throttle == 0 {
                continue;
            }
            let paused_at = Instant::now();
            let Ok(pause) = timeout(PAUSE_TIMEOUT, pool.gate.clone().write_owned()).await else {
                relocation.record_overrun()?;
                break;
            };
            let mut attempt = std::pin::pin!(relocation.advance(pool, PAUSED_COPY_DURATION, true));
            let Ok(result) = tokio::time::timeout_at(paused_at + PAUSE_TIMEOUT, &mut attempt).await else {
                drop(pause);
                relocation = attempt.await?.0;
                relocation.record_overrun()?;
                break;
            };
            let meta;
            (relocation, meta) = result?;
            relocation.paused += paused_at.elapsed();
            if let Some(meta) = meta {
                let pool = pool.clone();
                return blocking(move || {
                    let _pause = pause;
                    pool.replace_files(relocation.data.target, meta, commit)?;
                    relocation.cuts.adopt(&pool.cuts);
                    Ok(Relocated::Done)
                })
                .await;
            }
        }
        Ok(slot.insert(relocation).progress())
    }
}

impl Relocation {
    fn progress(&self) -> Relocated {
        Relocated::Copying(self.data.left() + self.cuts_left)
    }

    /// Returns how long the I/O runs before the next pause.
    fn run_time(&mut self) -> Result<Duration, BackingError> {
        self.throttle += u32::from(std::mem::take(&mut self.data.is_falling_behind));
        if self.paused > TOTAL_PAUSE_TIMEOUT {
            let why = io::Error::other("the disk is written much faster than it can be copied");
            return Err(BackingError::io("switch to", &self.to.data, why));
        }
        Ok(STEP_DURATION / 2_u32.saturating_pow(self.throttle))
    }

    fn record_overrun(&mut self) -> Result<(), BackingError> {
        self.overruns += 1;
        if self.overruns < MAX_OVERRUNS {
            return Ok(());
        }
        let why = format!("the storage was too slow for a pause of {PAUSE_TIMEOUT:?}, {MAX_OVERRUNS} times");
        Err(BackingError::io("switch to", &self.to.data, io::Error::other(why)))
    }

    /// Starts transfers for at most `time`. If the I/O `is_paused` and nothing is left, also copies the meta file.
    async fn advance(
        mut self,
        pool: &Arc<Pool>,
        time: Duration,
        is_paused: bool,
    ) -> Result<(Self, Option<Meta>), BackingError> {
        let pool = pool.clone();
        blocking(move || {
            pool.check_usable()?;
            if pool.size() != self.data.size {
                return Err(BackingError::Short { path: self.to.data, found: self.data.size, wanted: pool.size() });
            }
            // Each has its own time, or a busy disk would starve its cuts.
            let timer = || {
                let end = Instant::now() + time / 2;
                move || Instant::now() < end
            };
            let has_data = self.data.catch_up(&timer())?;
            // It may have been deleted to make space.
            std::fs::metadata(&self.to.data).map_err(|source| BackingError::io("find", &self.to.data, source))?;
            let cuts = self.cuts.catch_up(&pool.cuts, &timer());
            self.cuts_left =
                cuts.map_err(|source| BackingError::io("copy the snapshots for", &self.to.data, source))?;
            self.is_ready |= !self.data.is_first_pass && self.cuts_left == 0;
            self.has_caught_up = has_data && self.cuts_left == 0;
            if !is_paused || !self.has_caught_up {
                return Ok((self, None));
            }
            let mut meta = Meta::copy(&pool.meta, &self.to.meta)?;
            pool.copy_trailer(&self.data.target, &mut meta)
                .map_err(|source| BackingError::io("copy the trailer to", &self.to.data, source))?;
            Ok((self, Some(meta)))
        })
        .await
    }
}
