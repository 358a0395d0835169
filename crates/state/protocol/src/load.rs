//! The load of instances and nodes over time (`docs/operating/history.md`).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use model::{InstanceId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};

/// Seconds between two samples.
pub const SAMPLE_INTERVAL_S: u64 = 10;

/// JSON has only the leading digits of an `f32`, so that a client would read 128 MiB as 134217730 bytes.
fn with_all_digits<S: Serializer>(value: &f32, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(f64::from(*value))
}

/// The mean load of an instance or a node during one step.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LoadSample {
    /// In [`Graphs`], the start of the step; otherwise its end.
    pub at: Timestamp,
    /// CPU time, in percent of all its vCPUs. It includes the emulation of devices.
    pub cpu_percent: f32,
    /// The node's physical memory that it occupies, in bytes.
    #[serde(serialize_with = "with_all_digits")]
    pub memory: f32,
    /// Bytes per second that it read from its disks.
    pub read: f32,
    /// Bytes per second that it wrote to its disks.
    pub written: f32,
    /// Bytes per second that it received.
    pub received: f32,
    /// Bytes per second that it sent.
    pub sent: f32,
}

/// The time that a graph covers. Its steps are numbered from 1970, and define the layout of the nodes' load files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Period {
    /// In steps of 10 seconds.
    #[default]
    Hour,
    /// In steps of 5 minutes.
    Day,
    /// In steps of 30 minutes.
    Week,
    /// In steps of a day.
    Year,
}

impl Period {
    /// All periods, shortest first.
    pub const ALL: [Self; 4] = [Self::Hour, Self::Day, Self::Week, Self::Year];

    /// Returns its name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hour => "hour",
            Self::Day => "day",
            Self::Week => "week",
            Self::Year => "year",
        }
    }

    /// Looks up a period by its name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|period| period.name() == name)
    }

    /// Returns the length of a step in seconds.
    pub fn step_s(self) -> u64 {
        match self {
            Self::Hour => SAMPLE_INTERVAL_S,
            Self::Day => 300,
            Self::Week => 1800,
            Self::Year => 86_400,
        }
    }

    /// Returns the number of its steps.
    pub fn steps(self) -> u32 {
        match self {
            Self::Hour => 360,
            Self::Day => 288,
            Self::Week => 336,
            Self::Year => 365,
        }
    }

    /// Returns the step that contains a time.
    pub fn step_at(self, at: Timestamp) -> u32 {
        u32::try_from(at.0 / 1_000_000 / self.step_s()).unwrap_or(u32::MAX)
    }

    /// Returns when a step begins.
    pub fn start_of(self, step: u32) -> Timestamp {
        Timestamp(u64::from(step).saturating_mul(self.step_s() * 1_000_000))
    }

    /// Returns the steps of the period that ends `now`.
    pub fn window(self, now: Timestamp) -> RangeInclusive<u32> {
        self.step_at(now).saturating_sub(self.steps() - 1)..=self.step_at(now)
    }
}

/// The load of an instance or a node during a period.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Graphs {
    /// The start of the first step.
    pub start: Timestamp,
    /// The time of the request.
    pub end: Timestamp,
    /// The length of a step in seconds.
    pub step_s: u64,
    /// The steps of which something is known, oldest first.
    pub samples: Vec<LoadSample>,
    /// The nodes that did not answer. What they have recorded is missing.
    pub unreachable: Vec<String>,
    /// The nodes that can't read or write their records.
    pub failing: Vec<String>,
}

impl Graphs {
    /// Returns the period that ends at `end`, without samples.
    pub fn empty(period: Period, end: Timestamp) -> Self {
        let start = period.start_of(*period.window(end).start());
        Self { start, end, step_s: period.step_s(), samples: Vec::new(), unreachable: Vec::new(), failing: Vec::new() }
    }
}

/// Whose load a node records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// Its own.
    Node,
    /// That of an instance, while it runs there.
    Instance(InstanceId),
}

/// One node's part of [`Graphs`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recorded {
    /// Oldest first.
    pub means: Vec<Mean>,
    /// Whether it can't read or write its records.
    pub is_failing: bool,
}

/// The mean of some samples in one step.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mean {
    pub step: u32,
    /// The number of samples.
    pub count: u32,
    /// In the order of the fields of [`LoadSample`].
    pub values: [f32; 6],
}

impl Mean {
    /// Combines the means of each step, weighted by their counts. The result is sorted.
    pub fn merge(means: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut merged = BTreeMap::new();
        for mean in means {
            let total = merged.entry(mean.step).or_insert(Self { count: 0, ..mean });
            total.count = total.count.saturating_add(mean.count);
            let share = mean.count as f32 / total.count.max(1) as f32;
            for (value, added) in total.values.iter_mut().zip(mean.values) {
                *value += (added - *value) * share;
            }
        }
        merged.into_values().collect()
    }

    /// Returns it as clients read it.
    pub fn sample(&self, at: Timestamp) -> LoadSample {
        let [cpu_percent, memory, read, written, received, sent] = self.values;
        LoadSample { at, cpu_percent, memory, read, written, received, sent }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_step_of_a_migration_is_weighted_by_the_time_on_each_node() {
        let mean = |step, count, value| Mean { step, count, values: [value; 6] };
        let merged = Mean::merge([mean(9, 1, 50.0), mean(7, 4, 1.0), mean(9, 3, 10.0)]);
        assert_eq!(merged, [mean(7, 4, 1.0), mean(9, 4, 20.0)]);
    }
}
