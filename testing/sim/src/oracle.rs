//! The oracle for the values that each unit of the disk may hold.
//!
//! A value is *excluded* once a write that started after the value's acknowledgement has itself been acknowledged. All
//! other values are allowed: the last acknowledged one and any that are unanswered. The same is tracked separately for
//! flushed writes (G1).

use crate::device::UNIT;

#[derive(Clone, Debug)]
struct Value {
    stamp: u64,
    started: u64,
    acked: Option<u64>,
    flushed: Option<u64>,
}

pub struct Oracle {
    units: Vec<Vec<Value>>,
    clock: u64,
}

impl Oracle {
    pub fn new(units: usize) -> Self {
        let zero = Value { stamp: 0, started: 0, acked: Some(0), flushed: Some(0) };
        Self { units: vec![vec![zero]; units], clock: 1 }
    }

    pub fn units(&self) -> usize {
        self.units.len()
    }

    /// Returns the size of the disk in bytes.
    pub fn size(&self) -> u64 {
        self.units.len() as u64 * UNIT
    }

    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Records the start of a write. `stamp` is zero for a discard.
    pub fn begin(&mut self, units: std::ops::Range<usize>, stamp: u64) -> u64 {
        let started = self.tick();
        for unit in units {
            self.units[unit].push(Value { stamp, started, acked: None, flushed: None });
        }
        started
    }

    /// Records the acknowledgement of a write.
    pub fn ack(&mut self, units: std::ops::Range<usize>, started: u64, fua: bool) {
        let now = self.tick();
        for unit in units {
            for value in self.units[unit].iter_mut().filter(|value| value.started == started) {
                value.acked.get_or_insert(now);
                if fua {
                    value.flushed.get_or_insert(now);
                }
            }
            self.prune(unit);
        }
    }

    /// Returns the logical time, which determines what a flush started now covers.
    pub fn now(&self) -> u64 {
        self.clock
    }

    /// Records the acknowledgement of a flush that started at `since`.
    pub fn flush(&mut self, since: u64) {
        let now = self.tick();
        for unit in 0..self.units.len() {
            for value in self.units[unit].iter_mut().filter(|value| value.acked.is_some_and(|at| at <= since)) {
                value.flushed.get_or_insert(now);
            }
            self.prune(unit);
        }
    }

    /// Returns the values that a read of the unit may return.
    pub fn allowed(&self, unit: usize) -> Vec<u64> {
        let values = &self.units[unit];
        values.iter().filter(|value| !excluded(values, value, |later| later.acked)).map(|value| value.stamp).collect()
    }

    /// Returns the values that the unit may hold after a power failure.
    pub fn allowed_durable(&self, unit: usize) -> Vec<u64> {
        let values = &self.units[unit];
        values.iter().filter(|value| !excluded(values, value, |later| later.flushed)).map(|value| value.stamp).collect()
    }

    /// Returns whether [`Self::allowed`] contains the stamp.
    pub fn allows(&self, unit: usize, stamp: u64) -> bool {
        let values = &self.units[unit];
        values.iter().any(|value| value.stamp == stamp && !excluded(values, value, |later| later.acked))
    }

    /// Returns whether [`Self::allowed_durable`] contains the stamp.
    pub fn allows_durable(&self, unit: usize, stamp: u64) -> bool {
        let values = &self.units[unit];
        values.iter().any(|value| value.stamp == stamp && !excluded(values, value, |later| later.flushed))
    }

    /// Records the content exposed to a newly admitted guest, which counts as flushed (G3). The `pending` writes of a
    /// live guest may still be applied on top.
    pub fn expose(&mut self, shown: &[u64], pending: &[u64]) {
        let now = self.tick();
        for (unit, stamp) in shown.iter().enumerate() {
            self.units[unit].retain(|value| value.acked.is_none() && pending.contains(&value.started));
            self.units[unit].push(Value { stamp: *stamp, started: 0, acked: Some(0), flushed: Some(now) });
        }
    }

    /// Drops values that can never reappear, to keep the lists short. Anything that such a value excludes is also
    /// excluded by the write that excludes it.
    fn prune(&mut self, unit: usize) {
        let values = self.units[unit].clone();
        self.units[unit].retain(|value| !excluded(&values, value, |later| later.flushed));
    }
}

fn excluded(values: &[Value], value: &Value, by: impl Fn(&Value) -> Option<u64>) -> bool {
    value.acked.is_some_and(|acked| values.iter().any(|later| by(later).is_some() && acked < later.started))
}
