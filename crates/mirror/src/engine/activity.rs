//! The activity log: the *extents* in which replicas may differ because of recent writes (S3).
//!
//! An extent is durable in the log before a write to it reaches the backing device. It is evicted once all its writes
//! are known to be flushed on all members. After a power loss the log thus bounds what this replica may have lost, or
//! may hold alone, to a small part of the disk.

use std::collections::BTreeMap;

use super::stored::{Activity, Session};
use super::{Config, Micros};
use crate::wire::Range;

/// What keeps an extent in the log. The default is nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ExtentState {
    /// It has resync writes, or writes of earlier sessions. Set until all members are known to be equal.
    open: bool,
    /// Sequence number of its last write in this session, which must be flushed on all members.
    write: u64,
}

impl ExtentState {
    /// Returns the state after a write of this session.
    pub fn write(seq: u64) -> Self {
        Self { open: false, write: seq }
    }

    /// Returns the state after any other write.
    pub fn open() -> Self {
        Self { open: true, write: 0 }
    }

    fn merge(self, other: Self) -> Self {
        Self { open: self.open || other.open, write: self.write.max(other.write) }
    }
}

pub(super) struct ActivityLog {
    extent: u64,
    ahead: u64,
    max_extents: usize,
    extents: BTreeMap<u64, ExtentState>,
    /// Set if the loaded log did not list its extents; applies to the whole disk.
    anywhere: Option<ExtentState>,
    session: Session,
    /// All writes of the session up to this sequence number are flushed on all members.
    flushed: u64,
    touched: Micros,
    /// The log as it is on disk.
    stored: Activity,
    /// The log that is being written.
    storing: Option<Activity>,
    /// Extents to evict once the bitmaps that take over for them are durable.
    evicting: BTreeMap<u64, ExtentState>,
    /// Whether `anywhere` is cleared with that eviction.
    evicting_anywhere: bool,
}

impl ActivityLog {
    /// Creates the log from what was loaded. `equal` means that the replica shut down cleanly, so no loaded extent is
    /// pending.
    pub fn new(cfg: &Config, found: Activity, size: u64, equal: bool) -> Self {
        let state = ExtentState { open: !equal, write: 0 };
        let anywhere = found.active.is_none();
        let numbers = |range: &Range| numbers(*range, cfg.extent_bytes).map(|number| (number, state));
        let extents = if anywhere { BTreeMap::new() } else { found.ranges(size).iter().flat_map(numbers).collect() };
        let same = found.extent == cfg.extent_bytes;
        Self {
            extent: cfg.extent_bytes,
            ahead: cfg.extents_ahead,
            max_extents: cfg.max_extents,
            extents,
            anywhere: anywhere.then_some(state),
            session: Session::default(),
            flushed: 0,
            touched: Micros(0),
            // A log with another extent size must be rewritten before it covers any write.
            stored: if same { found } else { Activity::none(cfg.extent_bytes) },
            storing: None,
            evicting: BTreeMap::new(),
            evicting_anywhere: false,
        }
    }

    /// Records an upcoming write.
    pub fn touch(&mut self, range: Range, state: ExtentState, now: Micros) {
        self.touched = now;
        for number in numbers(range, self.extent) {
            let known = self.extents.get(&number).copied();
            self.extents.insert(number, known.unwrap_or_default().merge(state));
            if known.is_none() && number > 0 && self.extents.contains_key(&(number - 1)) {
                // Sequential writes: activate the next extents too, to avoid a log update for each.
                for next in number + 1..=number + self.ahead {
                    self.extents.entry(next).or_default();
                }
            }
        }
    }

    /// Whether a write to `range` may be submitted: both the stored log and the one being written cover it.
    pub fn covers(&self, range: Range) -> bool {
        let storing = |number| self.storing.as_ref().is_none_or(|storing| storing.has(number));
        numbers(range, self.extent).all(|number| self.stored.has(number) && storing(number))
    }

    /// Returns the log to store now, if it has changed and no store is in progress.
    pub fn begin_store(&mut self) -> Option<Activity> {
        let fits = self.anywhere.is_none() && self.extents.len() <= self.max_extents;
        let active = fits.then(|| self.extents.keys().copied().collect());
        let wanted = Activity { extent: self.extent, active };
        if self.storing.is_some() || wanted == self.stored {
            return None;
        }
        self.storing = Some(wanted.clone());
        Some(wanted)
    }

    pub fn end_store(&mut self) {
        self.stored = self.storing.take().unwrap_or_else(|| self.stored.clone());
    }

    /// Starts a session. Sequence numbers are per session, so extents written in earlier ones stay pending.
    pub fn begin_session(&mut self, session: Session) {
        if self.session != session {
            self.session = session;
            self.flushed = 0;
            self.extents
                .values_mut()
                .filter(|state| **state != ExtentState::default())
                .for_each(|state| *state = ExtentState::open());
        }
    }

    /// Records that all writes of the session up to `upto` are flushed on all members.
    pub fn flushed(&mut self, upto: u64) {
        self.flushed = self.flushed.max(upto);
    }

    /// Records that all members are equal and flushed, except for writes of this session.
    pub fn settle(&mut self) {
        self.extents.values_mut().chain(&mut self.anywhere).for_each(|state| state.open = false);
    }

    /// Selects cold extents to evict: most of them if the log is filling up, all of them if the disk is idle. Returns
    /// whether there are any.
    pub fn select_evictions(&mut self, now: Micros, idle_ms: u64) -> bool {
        let keep = match self.is_filling() {
            true => self.max_extents / 4,
            false if now.ms_since(self.touched) >= idle_ms => 0,
            false => return false,
        };
        let mut cold: Vec<(ExtentState, u64)> = self
            .extents
            .iter()
            .filter(|(_, state)| self.is_cold(**state))
            .map(|(number, state)| (*state, *number))
            .collect();
        // Keep the most recently written extents.
        cold.sort_unstable();
        cold.truncate(cold.len().saturating_sub(keep));
        self.evicting = cold.into_iter().map(|(state, number)| (number, state)).collect();
        self.evicting_anywhere = self.anywhere.is_some_and(|state| self.is_cold(state));
        self.evicting_anywhere || !self.evicting.is_empty()
    }

    /// Evicts the selected extents that were not written since. The bitmaps must be durable as of the selection.
    pub fn evict(&mut self) {
        for (number, state) in std::mem::take(&mut self.evicting) {
            if self.extents.get(&number) == Some(&state) {
                self.extents.remove(&number);
            }
        }
        if std::mem::take(&mut self.evicting_anywhere) {
            self.anywhere = None;
        }
    }

    fn is_cold(&self, state: ExtentState) -> bool {
        !state.open && state.write <= self.flushed
    }

    /// Whether the log is more than half full, or covers the whole disk.
    pub fn is_filling(&self) -> bool {
        self.anywhere.is_some() || self.extents.len() > self.max_extents / 2
    }

    /// Whether a flush is needed to make extents evictable.
    pub fn wants_flush(&self) -> bool {
        let hot = |state: &&ExtentState| !state.open && state.write > self.flushed;
        self.is_filling() && self.extents.values().filter(hot).count() > self.max_extents / 4
    }
}

/// Returns the numbers of the extents that a range touches.
fn numbers(range: Range, extent: u64) -> std::ops::Range<u64> {
    range.offset / extent..range.end().div_ceil(extent)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXTENT: u64 = 1 << 20;

    fn log(most: usize) -> ActivityLog {
        let cfg = Config { max_extents: most, extents_ahead: 0, ..Config::default() };
        ActivityLog::new(&cfg, Activity::none(EXTENT), 1 << 40, true)
    }

    fn write(log: &mut ActivityLog, extent: u64, seq: u64) -> bool {
        let range = Range::new(extent * EXTENT + 512, 4096);
        log.touch(range, ExtentState::write(seq), Micros(seq));
        log.covers(range)
    }

    fn store(log: &mut ActivityLog) -> Option<Vec<u64>> {
        let stored = log.begin_store().expect("there is something to store");
        log.end_store();
        stored.active.map(|active| active.into_iter().collect())
    }

    #[test]
    fn a_write_waits_until_its_extent_is_stored() {
        let mut log = log(16);
        assert!(!write(&mut log, 3, 1));
        assert!(log.begin_store().is_some());
        assert!(!write(&mut log, 3, 2), "it is not there yet");
        log.end_store();
        assert!(write(&mut log, 3, 3));
        assert!(log.begin_store().is_none(), "nothing has changed");
    }

    #[test]
    fn an_extent_is_evicted_once_its_last_write_is_flushed_on_all_members() {
        let mut log = log(16);
        write(&mut log, 1, 1);
        write(&mut log, 2, 2);
        assert_eq!(store(&mut log), Some(vec![1, 2]));
        log.flushed(1);
        assert!(log.select_evictions(Micros(60_000_000), 1_000));
        log.evict();
        assert!(log.begin_store().is_some());
        assert!(!write(&mut log, 1, 3), "the stored log may already lack the extent");
        log.end_store();
        assert_eq!(store(&mut log), Some(vec![1, 2]));
    }

    #[test]
    fn an_extent_stays_that_is_written_while_the_bitmaps_are_stored() {
        let mut log = log(16);
        write(&mut log, 1, 1);
        store(&mut log);
        log.flushed(1);
        assert!(log.select_evictions(Micros(60_000_000), 1_000));
        assert!(write(&mut log, 1, 2));
        log.evict();
        assert!(log.begin_store().is_none());
    }

    #[test]
    fn an_overfull_log_covers_the_whole_disk_until_extents_are_evicted() {
        let mut log = log(4);
        for extent in 0..5 {
            write(&mut log, extent, extent + 1);
        }
        assert_eq!(store(&mut log), None);
        assert!(write(&mut log, 77, 6), "nothing has to be stored any more");
        log.flushed(5);
        assert!(log.select_evictions(Micros(0), 1_000));
        log.evict();
        assert_eq!(store(&mut log), Some(vec![4, 77]));
    }

    #[test]
    fn extents_of_an_earlier_session_stay_until_all_members_are_equal() {
        let mut log = log(16);
        write(&mut log, 1, 1);
        log.begin_session(Session { start: 2, ..Session::default() });
        log.flushed(9);
        assert!(!log.select_evictions(Micros(60_000_000), 1_000));
        log.settle();
        assert!(log.select_evictions(Micros(60_000_000), 1_000));
    }

    #[test]
    fn a_new_write_keeps_an_old_extent_until_it_is_flushed() {
        let mut log = log(16);
        write(&mut log, 1, 1);
        log.begin_session(Session { start: 2, ..Session::default() });
        write(&mut log, 1, 5);
        log.settle();
        assert!(!log.select_evictions(Micros(60_000_000), 1_000));
        log.flushed(5);
        assert!(log.select_evictions(Micros(60_000_000), 1_000));
    }
}
