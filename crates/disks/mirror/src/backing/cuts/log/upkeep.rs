//! The snapshot log's work in the background: it admits cuts, writes their checkpoints, and sweeps after one has ended.
//!
//! Each step is short, so that the replica can close or move between any two.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::segment::SEGMENT_LEN;
use super::sweep::Sweep;
use crate::backing::cuts::Cuts;
use crate::backing::cuts::cut::Cut;
use crate::backing::{Backing, BackingError};

/// A replay can't tell a damaged last batch from a torn one, so the cuts of a quiet disk must not depend on it for long.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Upkeep {
    /// The cuts that used the snapshot log at the last step.
    members: Vec<Arc<Cut>>,
    /// The checkpoint that the members are writing, one after the other.
    checkpoint: Option<Checkpoint>,
    last_checkpoint: Option<Instant>,
    is_sweep_due: bool,
    sweep: Option<Sweep>,
}

#[derive(Clone, Copy, Debug)]
struct Checkpoint {
    position: u64,
    /// A sweep reaches only as far as the checkpoints, so it waits for a new one.
    precedes_sweep: bool,
}

impl Upkeep {
    pub fn new(members: Vec<Arc<Cut>>, is_sweep_due: bool) -> Self {
        Self { members, is_sweep_due, ..Self::default() }
    }

    /// Returns whether it has done anything. An error is that of [`Cut::change`].
    fn step(&mut self, cuts: &Cuts) -> io::Result<bool> {
        self.forget_ended();
        self.admit(cuts)?;
        if self.checkpoint.is_none() {
            self.plan_checkpoint(cuts);
        }
        // A busy guest may keep the checkpoints going, so a sweep takes turns with them.
        Ok(self.advance_checkpoint(cuts)? | self.advance_sweep(cuts)?)
    }

    /// Whether a step would do nothing for the members. Does not block.
    fn is_idle(&self, cuts: &Cuts) -> bool {
        let end = cuts.log.state.lock().end.unwrap_or_default();
        let is_current = |cut: &Arc<Cut>| cut.checkpoint().is_some_and(|own| own >= end);
        self.checkpoint.is_none() && !self.is_freeing_space() && self.members.iter().all(is_current)
    }

    fn is_freeing_space(&self) -> bool {
        self.is_sweep_due || self.checkpoint.is_some_and(|it| it.precedes_sweep) || self.sweep.is_some()
    }

    fn forget_ended(&mut self) {
        self.is_sweep_due |= self.members.extract_if(.., |cut| cut.checkpoint().is_none()).count() > 0;
    }

    fn admit(&mut self, cuts: &Cuts) -> io::Result<()> {
        for cut in cuts.log_candidates() {
            match cuts.log.end_for_joining(&cuts.meta_path()) {
                Ok(end) => cut.join(end)?,
                Err(error) => tracing::debug!(%error, "cannot use the snapshot log, so a snapshot uses its own file"),
            }
            // One that has ended meanwhile may leave a new segment to sweep.
            self.members.extend((!cut.may_join()).then_some(cut));
        }
        Ok(())
    }

    fn plan_checkpoint(&mut self, cuts: &Cuts) {
        let precedes_sweep = self.sweep.is_none() && std::mem::take(&mut self.is_sweep_due);
        let position = cuts.log.state.lock().end.unwrap_or_default();
        let is_old = self.last_checkpoint.get_or_insert_with(Instant::now).elapsed() >= CHECKPOINT_INTERVAL;
        if precedes_sweep || is_old || self.members.iter().any(|cut| cut.needs_checkpoint(position)) {
            self.checkpoint = Some(Checkpoint { position, precedes_sweep });
            self.last_checkpoint = Some(Instant::now());
        }
    }

    fn advance_checkpoint(&mut self, cuts: &Cuts) -> io::Result<bool> {
        let Some(Checkpoint { position, precedes_sweep }) = self.checkpoint else { return Ok(false) };
        let behind = self.members.iter().find(|cut| cut.checkpoint().is_some_and(|own| own < position));
        let has_space = behind.map(|cut| cut.advance_checkpoint(position)).transpose()?;
        if has_space == Some(true) {
            return Ok(true);
        }
        self.checkpoint = None;
        if precedes_sweep {
            self.begin_sweep(cuts);
        }
        // Another checkpoint or sweep may have become due meanwhile.
        Ok(has_space.is_none())
    }

    fn begin_sweep(&mut self, cuts: &Cuts) {
        let limit = self.members.iter().filter_map(|cut| cut.checkpoint()).min().unwrap_or_else(|| {
            cuts.log.abandon();
            *cuts.log.next_segment.lock() * SEGMENT_LEN
        });
        self.sweep = Sweep::new(&cuts.meta_path(), limit, self.members.clone()).inspect_err(warn_unswept).ok();
    }

    fn advance_sweep(&mut self, cuts: &Cuts) -> io::Result<bool> {
        let Some(sweep) = &mut self.sweep else { return Ok(false) };
        let goes_on = sweep.mark()?
            || sweep.free(&cuts.meta_path()).unwrap_or_else(|error| {
                // A move leaves the segments behind.
                if error.kind() != io::ErrorKind::NotFound {
                    warn_unswept(&error);
                }
                true
            });
        self.sweep.take_if(|_| !goes_on);
        Ok(true)
    }
}

fn warn_unswept(error: &io::Error) {
    tracing::warn!(%error, "cannot free the old data of a removed snapshot; the next removal tries again");
}

impl Cuts {
    fn log_candidates(&self) -> Vec<Arc<Cut>> {
        self.all.lock().values().filter(|cut| cut.may_join()).cloned().collect()
    }
}

impl Backing {
    /// Does the next step of the snapshot log's work. Returns `false` if there is none. Needs feature level 10.
    pub async fn keep_snapshot_log(&self) -> Result<bool, BackingError> {
        let cuts = &self.pool.cuts;
        if cuts.log.upkeep.try_lock().is_some_and(|upkeep| upkeep.is_idle(cuts)) && cuts.log_candidates().is_empty() {
            return Ok(false);
        }
        self.pool.change("give up a snapshot of", |pool| pool.cuts.log.upkeep.lock().step(&pool.cuts)).await
    }

    /// Whether [`Self::keep_snapshot_log`] may find work without a new cut.
    pub fn has_snapshot_log(&self) -> bool {
        let is_used = |upkeep: &Upkeep| !upkeep.members.is_empty() || upkeep.is_freeing_space();
        self.pool.cuts.log.upkeep.try_lock().is_none_or(|upkeep| is_used(&upkeep))
    }

    /// Whether the space of a cut that has ended is still being freed.
    pub async fn is_freeing_space(&self) -> Result<bool, BackingError> {
        self.pool
            .read("inspect the snapshot log of", |pool| {
                let mut upkeep = pool.cuts.log.upkeep.lock();
                upkeep.forget_ended();
                Ok(upkeep.is_freeing_space())
            })
            .await
    }
}
