//! The recent load of guests, for graphs and for placement. The daemon samples it.

use std::collections::{BTreeMap, VecDeque};

use model::Timestamp;
use parking_lot::Mutex;
use protocol::agent::LiveInstance;
use protocol::load::{LoadSample, SAMPLE_TTL_S};

/// The time over which a guest's load is averaged for placement.
const LOAD_WINDOW_US: u64 = 300 * 1_000_000;

/// Samples by instance name, oldest first.
#[derive(Default)]
pub struct LoadHistory(Mutex<BTreeMap<String, VecDeque<LoadSample>>>);

impl LoadHistory {
    /// Adds samples, and drops those that have expired.
    pub fn add(&self, new: impl Iterator<Item = (String, LoadSample)>, now: Timestamp) {
        let mut samples = self.0.lock();
        for (name, sample) in new {
            samples.entry(name).or_default().push_back(sample);
        }
        samples.retain(|_, list| {
            list.retain(|sample| now.0.abs_diff(sample.at.0) <= SAMPLE_TTL_S * 1_000_000);
            !list.is_empty()
        });
    }

    /// Returns the samples of an instance.
    pub fn of(&self, instance: &str) -> Vec<LoadSample> {
        self.0.lock().get(instance).into_iter().flatten().copied().collect()
    }

    /// Returns a guest's mean load in the last [`LOAD_WINDOW_US`], in thousandths of a CPU, unless that is zero.
    pub(crate) fn mean_cpu(&self, guest: &LiveInstance) -> Option<u32> {
        let (samples, now) = (self.0.lock(), crate::member::now());
        let recent = samples
            .get(&guest.instance)?
            .iter()
            .rev()
            .take_while(|sample| now.0.abs_diff(sample.at.0) < LOAD_WINDOW_US);
        let percent = recent.clone().map(|sample| sample.cpu_percent).sum::<f32>() / recent.count().max(1) as f32;
        Some((percent * 10.0 * guest.vcpus as f32) as u32).filter(|load| *load > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_expire() {
        let (history, at) = (LoadHistory::default(), Timestamp(10_000_000));
        let sample =
            LoadSample { at, cpu_percent: 25.0, memory: 0.0, read: 0.0, written: 0.0, received: 0.0, sent: 0.0 };
        history.add([("vm1".to_owned(), sample)].into_iter(), at);
        assert_eq!(history.of("vm1"), [sample]);
        history.add(std::iter::empty(), Timestamp(at.0 + SAMPLE_TTL_S * 1_000_000 + 1));
        assert!(history.0.lock().is_empty());
    }
}
