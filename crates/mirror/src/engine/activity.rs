//! The activity log: where writes may have left replicas that differ (S3).
//!
//! It is a set of *extents*. One is durable in the log before a write in it reaches the medium, and leaves the log when all
//! its writes are known to be on all members, and flushed there. After a loss of power it so tells what this replica may
//! have lost, or hold without the others: little beside the whole disk.

use std::collections::BTreeMap;

use super::stored::{Activity, Session};
use super::{Config, Micros};
use crate::wire::Range;

/// What is still open in an extent; nothing by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Heat {
    /// Writes of earlier sessions, or copies: until all members are known to be equal.
    open: bool,
    /// Its last write of this session, until that is known to be flushed on all members.
    write: u64,
}

impl Heat {
    /// A write of this session.
    pub fn write(seq: u64) -> Self {
        Self { open: false, write: seq }
    }

    /// Something else than that.
    pub fn open() -> Self {
        Self { open: true, write: 0 }
    }

    fn and(self, other: Self) -> Self {
        Self { open: self.open || other.open, write: self.write.max(other.write) }
    }
}

pub(super) struct ActivityLog {
    extent: u64,
    ahead: u64,
    most: usize,
    extents: BTreeMap<u64, Heat>,
    /// What was found can't be told by extents: this is for all of them.
    anywhere: Option<Heat>,
    session: Session,
    /// All writes of the session up to this one are on all members, flushed.
    flushed: u64,
    touched: Micros,
    /// What the medium has.
    stored: Activity,
    /// What it will have.
    storing: Option<Activity>,
    /// Extents that leave as soon as the bitmaps are durable that stand for them.
    leaving: BTreeMap<u64, Heat>,
    /// All that were never told.
    rest_leaves: bool,
}

impl ActivityLog {
    /// `equal`: the replica came to an orderly end, so that nothing of what was found is open.
    pub fn new(cfg: &Config, found: Activity, size: u64, equal: bool) -> Self {
        let heat = Heat { open: !equal, write: 0 };
        let anywhere = found.active.is_none();
        let numbers = |range: &Range| numbers(*range, cfg.extent_bytes).map(|number| (number, heat));
        let extents = if anywhere { BTreeMap::new() } else { found.ranges(size).iter().flat_map(numbers).collect() };
        let same = found.extent == cfg.extent_bytes;
        Self {
            extent: cfg.extent_bytes,
            ahead: cfg.extents_ahead,
            most: cfg.max_extents,
            extents,
            anywhere: anywhere.then_some(heat),
            session: Session::default(),
            flushed: 0,
            touched: Micros(0),
            // Extents of another size are written anew before anything is counted on.
            stored: if same { found } else { Activity::none(cfg.extent_bytes) },
            storing: None,
            leaving: BTreeMap::new(),
            rest_leaves: false,
        }
    }

    /// There will be a write.
    pub fn touch(&mut self, range: Range, heat: Heat, now: Micros) {
        self.touched = now;
        for number in numbers(range, self.extent) {
            let known = self.extents.get(&number).copied();
            self.extents.insert(number, known.unwrap_or_default().and(heat));
            if known.is_none() && number > 0 && self.extents.contains_key(&(number - 1)) {
                // Who writes one after the other doesn't wait for each.
                for next in number + 1..=number + self.ahead {
                    self.extents.entry(next).or_default();
                }
            }
        }
    }

    /// Whether writes there may reach the medium: what is there covers them, and what is under way does, too.
    pub fn covers(&self, range: Range) -> bool {
        let storing = |number| self.storing.as_ref().is_none_or(|storing| storing.has(number));
        numbers(range, self.extent).all(|number| self.stored.has(number) && storing(number))
    }

    /// What is to be stored now, if anything.
    pub fn begin_store(&mut self) -> Option<Activity> {
        let fits = self.anywhere.is_none() && self.extents.len() <= self.most;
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

    /// Writes are counted within a session. What others left open stays so.
    pub fn begin_session(&mut self, session: Session) {
        if self.session != session {
            self.session = session;
            self.flushed = 0;
            self.extents.values_mut().filter(|heat| **heat != Heat::default()).for_each(|heat| *heat = Heat::open());
        }
    }

    /// All writes of the session up to this one are on all members, flushed.
    pub fn flushed(&mut self, upto: u64) {
        self.flushed = self.flushed.max(upto);
    }

    /// All members are equal, and flushed, but for writes of this session.
    pub fn settle(&mut self) {
        self.extents.values_mut().chain(&mut self.anywhere).for_each(|heat| heat.open = false);
    }

    /// Chooses extents that can leave: most of them if the log begins to fill, all if nothing was written for a time.
    /// Whether there are any.
    pub fn choose_leaving(&mut self, now: Micros, rest_ms: u64) -> bool {
        let keep = match self.is_filling() {
            true => self.most / 4,
            false if now.ms_since(self.touched) >= rest_ms => 0,
            false => return false,
        };
        let mut cold: Vec<(Heat, u64)> = self
            .extents
            .iter()
            .filter(|(_, heat)| self.is_cold(**heat))
            .map(|(number, heat)| (*heat, *number))
            .collect();
        // Those that were written last are the likeliest to be written next.
        cold.sort_unstable();
        cold.truncate(cold.len().saturating_sub(keep));
        self.leaving = cold.into_iter().map(|(heat, number)| (number, heat)).collect();
        self.rest_leaves = self.anywhere.is_some_and(|heat| self.is_cold(heat));
        self.rest_leaves || !self.leaving.is_empty()
    }

    /// The bitmaps are durable as they were when the extents were chosen: those leave that were not written since.
    pub fn leave(&mut self) {
        for (number, heat) in std::mem::take(&mut self.leaving) {
            if self.extents.get(&number) == Some(&heat) {
                self.extents.remove(&number);
            }
        }
        if std::mem::take(&mut self.rest_leaves) {
            self.anywhere = None;
        }
    }

    fn is_cold(&self, heat: Heat) -> bool {
        !heat.open && heat.write <= self.flushed
    }

    /// Whether it has less room than it should.
    pub fn is_filling(&self) -> bool {
        self.anywhere.is_some() || self.extents.len() > self.most / 2
    }

    /// Whether a flush would let extents leave.
    pub fn wants_flush(&self) -> bool {
        let hot = |heat: &&Heat| !heat.open && heat.write > self.flushed;
        self.is_filling() && self.extents.values().filter(hot).count() > self.most / 4
    }
}

/// The extents that a range touches.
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
        log.touch(range, Heat::write(seq), Micros(seq));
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
    fn an_extent_leaves_when_its_last_write_is_flushed_on_all_members() {
        let mut log = log(16);
        write(&mut log, 1, 1);
        write(&mut log, 2, 2);
        assert_eq!(store(&mut log), Some(vec![1, 2]));
        log.flushed(1);
        assert!(log.choose_leaving(Micros(60_000_000), 1_000));
        log.leave();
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
        assert!(log.choose_leaving(Micros(60_000_000), 1_000));
        assert!(write(&mut log, 1, 2));
        log.leave();
        assert!(log.begin_store().is_none());
    }

    #[test]
    fn more_extents_than_there_is_room_for_are_anywhere_until_some_have_left() {
        let mut log = log(4);
        for extent in 0..5 {
            write(&mut log, extent, extent + 1);
        }
        assert_eq!(store(&mut log), None);
        assert!(write(&mut log, 77, 6), "nothing has to be stored any more");
        log.flushed(5);
        assert!(log.choose_leaving(Micros(0), 1_000));
        log.leave();
        assert_eq!(store(&mut log), Some(vec![4, 77]));
    }

    #[test]
    fn what_an_earlier_session_left_open_stays_until_all_members_are_equal() {
        let mut log = log(16);
        write(&mut log, 1, 1);
        log.begin_session(Session { start: 2, ..Session::default() });
        log.flushed(9);
        assert!(!log.choose_leaving(Micros(60_000_000), 1_000));
        log.settle();
        assert!(log.choose_leaving(Micros(60_000_000), 1_000));
    }

    #[test]
    fn what_is_written_to_an_open_extent_outlasts_that_all_else_is_equal() {
        let mut log = log(16);
        write(&mut log, 1, 1);
        log.begin_session(Session { start: 2, ..Session::default() });
        write(&mut log, 1, 5);
        log.settle();
        assert!(!log.choose_leaving(Micros(60_000_000), 1_000));
        log.flushed(5);
        assert!(log.choose_leaving(Micros(60_000_000), 1_000));
    }
}
