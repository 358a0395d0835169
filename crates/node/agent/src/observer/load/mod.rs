//! The load of this node and its guests, for graphs and for placement. The daemon samples it.
//!
//! A hung disk holds at most three threads here, and no caller: samples are then dropped, and reads time out.

mod files;
mod rings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use model::{InstanceId, RunId, Timestamp};
use parking_lot::Mutex;
use protocol::agent::LiveInstance;
use protocol::load::{Mean, Period, Recorded, SAMPLE_INTERVAL_S, Subject};
use protocol::usage::GuestLoad;
use tokio::sync::Semaphore;

use self::files::Writer;

/// The number of samples over which a guest's load is averaged for placement: five minutes.
const PLACEMENT_SAMPLES: usize = 30;
const MAX_READERS: usize = 2;
/// How long a load counts as the present one if no sample follows.
const LOAD_TTL: Duration = Duration::from_secs(3 * SAMPLE_INTERVAL_S);

/// What this node has recorded.
pub struct LoadHistory {
    dir: PathBuf,
    writer: Arc<tokio::sync::Mutex<Writer>>,
    readers: Arc<Semaphore>,
    /// Whether the last samples were not stored.
    is_failing: Arc<AtomicBool>,
    /// The CPU use of the running guests in percent, by name, newest first. Placement must not wait for a disk.
    recent_cpu: Mutex<BTreeMap<String, VecDeque<f32>>>,
    /// The present load of the guests, and when it was noted, since the node's boot.
    present: Mutex<(Duration, BTreeMap<RunId, GuestLoad>)>,
}

impl LoadHistory {
    pub(super) fn new(dir: PathBuf) -> Self {
        let readers = Arc::new(Semaphore::new(MAX_READERS));
        let (writer, is_failing, recent_cpu, present) = Default::default();
        Self { dir, writer, readers, is_failing, recent_cpu, present }
    }

    /// Stores samples in the background. With `existing`, it also deletes the files of all other instances.
    pub fn store(&self, samples: Vec<(Subject, Mean)>, existing: Option<BTreeSet<InstanceId>>) {
        let Ok(mut writer) = Arc::clone(&self.writer).try_lock_owned() else {
            return self.is_failing.store(true, Ordering::Relaxed);
        };
        let (dir, is_failing) = (self.dir.clone(), Arc::clone(&self.is_failing));
        tokio::task::spawn_blocking(move || {
            let written = writer.write(&dir, &samples);
            let outcome = written.and(existing.map_or(Ok(()), |existing| files::prune(&dir, &existing)));
            let was_failing = is_failing.swap(outcome.is_err(), Ordering::Relaxed);
            if let (Err(error), false) = (outcome, was_failing) {
                tracing::warn!(%error, dir = %dir.display(), "cannot record the load; graphs will have a gap");
            }
        });
    }

    /// Returns the means of the period that ends `now`.
    pub async fn read(&self, subject: Subject, period: Period, now: Timestamp, timeout: Duration) -> Recorded {
        let (dir, readers) = (self.dir.clone(), Arc::clone(&self.readers));
        let read = async {
            let permit = readers.acquire_owned().await.ok()?;
            // The thread has the permit, because it outlasts the timeout.
            fsutil::blocking(move || {
                let _permit = permit;
                files::read(&dir, subject, period, now).ok()
            })
            .await
        };
        let means = tokio::time::timeout(timeout, read).await.ok().flatten();
        let is_failing = means.is_none() || self.is_failing.load(Ordering::Relaxed);
        Recorded { means: means.unwrap_or_default(), is_failing }
    }

    /// Notes the CPU use of the running guests, and forgets all others.
    pub fn note_cpu(&self, guests: impl Iterator<Item = (String, f32)>) {
        let mut recent = self.recent_cpu.lock();
        let mut before = std::mem::take(&mut *recent);
        for (name, percent) in guests {
            let mut samples = before.remove(&name).unwrap_or_default();
            samples.push_front(percent);
            samples.truncate(PLACEMENT_SAMPLES);
            recent.insert(name, samples);
        }
    }

    /// Notes the present load of all guests.
    pub fn note_present(&self, loads: BTreeMap<RunId, GuestLoad>) {
        *self.present.lock() = (guard::boottime(), loads);
    }

    /// See [`protocol::agent::Call::GuestLoads`].
    pub(crate) fn present(&self) -> BTreeMap<RunId, GuestLoad> {
        let (noted, loads) = &*self.present.lock();
        if guard::boottime() < *noted + LOAD_TTL { loads.clone() } else { BTreeMap::new() }
    }

    /// Returns a guest's recent mean load in thousandths of a CPU, unless that is zero.
    pub(crate) fn mean_cpu(&self, guest: &LiveInstance) -> Option<u32> {
        let recent = self.recent_cpu.lock();
        let samples = recent.get(&guest.instance)?;
        let percent = samples.iter().sum::<f32>() / samples.len() as f32;
        Some((percent * 10.0 * guest.vcpus as f32) as u32).filter(|load| *load > 0)
    }
}
