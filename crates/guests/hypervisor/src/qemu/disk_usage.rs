//! Byte counters and latency histograms of a guest's disks.
//!
//! QEMU keeps them at the virtual device, so they cover every disk template, and include what the guest waits for a
//! rate limit or a restarting daemon. Each run has a task that queries them on demand, one query at a time. A reader
//! whose QEMU is slow or stopped gets the previous sample.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::Inner;
use super::run::Run;
use crate::error::QmpError;
use crate::machine::MAX_DISKS;

/// The upper bounds of the latency buckets, in microseconds. One more bucket has the rest. A running guest keeps the
/// bounds that it was given.
pub const LATENCY_BOUNDS_US: [u64; 11] =
    [100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 100_000, 1_000_000, 10_000_000];

/// How long a sample is reused, which limits the work that readers can cause in QEMU.
const SAMPLE_TTL: Duration = Duration::from_secs(1);
/// How long a reader waits for new samples of all guests together.
const SAMPLE_TIMEOUT: Duration = Duration::from_millis(50);

/// The I/O of one disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    /// Bytes read in this run.
    pub read_bytes: u64,
    /// Bytes written in this run.
    pub written_bytes: u64,
    /// Of reads, writes and flushes, since this daemon's first sample.
    pub latencies: [Latency; 3],
    /// When QEMU answered.
    pub sampled_at: Instant,
}

/// A histogram of completed requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Latency {
    /// The number of requests in each bucket of [`LATENCY_BOUNDS_US`].
    pub buckets: [u64; LATENCY_BOUNDS_US.len() + 1],
    /// Their total time.
    pub sum: Duration,
}

/// A guest's disks, by ID.
pub type DiskUsages = BTreeMap<String, DiskUsage>;

/// The exchange between a run's sampling task and its readers.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    wanted: Notify,
    latest: watch::Sender<(Option<Instant>, DiskUsages)>,
}

impl Inner {
    pub(super) async fn disk_usage(&self) -> BTreeMap<String, DiskUsages> {
        let (runs, now) = (self.table.all(), Instant::now());
        let is_fresh = |(at, _): &(Option<Instant>, DiskUsages)| at.is_some_and(|at| at + SAMPLE_TTL > now);
        for run in runs.iter().filter(|run| !is_fresh(&run.sampler.latest.borrow())) {
            run.sampler.wanted.notify_waiters();
        }
        let all_fresh = async {
            for run in &runs {
                drop(run.sampler.latest.subscribe().wait_for(is_fresh).await);
            }
        };
        // After the timeout, the previous samples serve.
        let _ = tokio::time::timeout(SAMPLE_TIMEOUT, all_fresh).await;
        runs.iter().map(|run| (run.record.run.clone(), run.sampler.latest.borrow().1.clone())).collect()
    }
}

impl Run {
    /// Takes a sample whenever one is wanted. Drop it when the run has ended.
    pub(super) async fn sample_disks(&self) -> Infallible {
        let mut first = DiskUsages::new();
        loop {
            self.sampler.wanted.notified().await;
            let sample = self.query_disks(&mut first).await.unwrap_or_else(|error| {
                tracing::debug!(instance = self.record.instance, "cannot query the disks' statistics: {error}");
                DiskUsages::new()
            });
            self.sampler.latest.send_replace((Some(Instant::now()), sample));
        }
    }

    /// Latencies are relative to each disk's `first` sample, because QEMU's total time begins before its histogram.
    pub(super) async fn query_disks(&self, first: &mut DiskUsages) -> Result<DiskUsages, QmpError> {
        // Without a timeout, so that queries do not pile up in a stopped QEMU.
        let devices = self.execute("query-blockstats", Duration::MAX).await?;
        let mut sample = DiskUsages::new();
        for (id, path, stats) in devices.as_array().into_iter().flatten().filter_map(as_disk).take(MAX_DISKS) {
            let Some(mut usage) = parse(stats) else { continue };
            // Only once: replacing a histogram frees memory that the I/O thread may be using.
            if stats["rd_latency_histogram"].is_null() {
                let arguments = json!({"id": path, "boundaries": LATENCY_BOUNDS_US.map(|us| us * 1000)});
                self.qmp().execute("block-latency-histogram-set", arguments, Duration::MAX).await?;
                first.remove(id);
            }
            let before = first.entry(id.to_owned()).or_insert(usage).latencies;
            for (latency, before) in usage.latencies.iter_mut().zip(before) {
                latency.sum = latency.sum.saturating_sub(before.sum);
                latency.buckets = std::array::from_fn(|i| latency.buckets[i].saturating_sub(before.buckets[i]));
            }
            sample.insert(id.to_owned(), usage);
        }
        first.retain(|id, _| sample.contains_key(id));
        Ok(sample)
    }
}

/// Returns the ID, device path and statistics of a disk; `None` for CD drives and the firmware's flash memory.
fn as_disk(device: &Value) -> Option<(&str, &str, &Value)> {
    let (id, path) = (device["node-name"].as_str()?, device["qdev"].as_str()?);
    path.contains(&format!("{id}-dev")).then(|| (id, path, &device["stats"]))
}

fn parse(stats: &Value) -> Option<DiskUsage> {
    let latency = |kind: &str| {
        let sum = Duration::from_nanos(stats[format!("{kind}_total_time_ns")].as_u64()?);
        let buckets = Option::deserialize(&stats[format!("{kind}_latency_histogram")]["bins"]).ok()?;
        let latency = Latency { buckets: buckets.unwrap_or_default(), sum };
        // QEMU is not trusted, and readers add the buckets up.
        latency.buckets.into_iter().try_fold(0, u64::checked_add).map(|_| latency)
    };
    Some(DiskUsage {
        read_bytes: stats["rd_bytes"].as_u64()?,
        written_bytes: stats["wr_bytes"].as_u64()?,
        latencies: [latency("rd")?, latency("wr")?, latency("flush")?],
        sampled_at: Instant::now(),
    })
}
