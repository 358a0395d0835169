//! Outgoing migrations: those in progress, and the outcomes of finished ones.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hypervisor::{Hypervisor, LiveState, MigrateOptions, Migrated, MigrationProgress};
use model::params::{HvParams, MigrationCaps};
use model::{RunId, Uuid};
use parking_lot::Mutex;
use protocol::agent::Sending;
use protocol::op::MigrationMode;
use protocol::{ErrorCode, Failure};
use rpc::{ByteStream, Client, Lane};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use super::{DRAIN_TIMEOUT, MIGRATION_TIMEOUT};
use crate::hypervisors::run_name;
use crate::records::{Record, Records};
use crate::tunnel::{self, Role, Tunnel};

/// Timeout for the target to open the stream.
const STREAM_OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Initial downtime limit: the guest is paused once its remaining memory can be sent within this time.
const DEFAULT_DOWNTIME_THRESHOLD: Duration = Duration::from_millis(20);
/// The longest downtime that QEMU accepts.
const MAX_DOWNTIME_THRESHOLD: Duration = Duration::from_secs(2000);
/// Interval for repeating a cancellation, in case the transfer was just starting.
const CANCEL_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the migration options for a guest with these parameters.
pub fn options(hvparams: &model::Params) -> MigrateOptions {
    let hv = HvParams::decode(hvparams);
    let millis = |millis| (millis > 0).then(|| Duration::from_millis(millis).min(MAX_DOWNTIME_THRESHOLD));
    let downtime_limit = millis(hv.migration_downtime).unwrap_or(DEFAULT_DOWNTIME_THRESHOLD);
    MigrateOptions {
        max_bandwidth: (hv.migration_bandwidth > 0).then(|| hv.migration_bandwidth.saturating_mul(1 << 20)),
        downtime_limit,
        max_downtime: millis(hv.migration_max_downtime).unwrap_or(downtime_limit),
        throttle: hv.migration_throttle || hv.migration_caps == MigrationCaps::AutoConverge,
        timeout: MIGRATION_TIMEOUT,
    }
}

/// An outgoing transfer of guest memory.
pub struct Transfer {
    pub driver: Arc<dyn Hypervisor>,
    pub records: Records,
    /// The instance's name, for messages.
    pub instance: String,
    pub run: RunId,
    pub migration: Uuid,
    pub mode: MigrationMode,
    pub options: MigrateOptions,
    pub fault_points: Option<PathBuf>,
}

/// The target of a transfer.
pub struct Destination {
    pub client: Client,
    pub node: u64,
    pub address: SocketAddr,
    /// The header of the memory stream.
    pub arrival: Bytes,
    /// The header of the traffic redirection stream.
    pub frames: Bytes,
    /// How long it may stop reading.
    pub stall_timeout: Duration,
}

/// The status of one transfer, kept until its run ends or is sent again.
pub struct Entry {
    migration: Uuid,
    now: watch::Sender<Sending>,
    cancelled: AtomicBool,
}

/// All transfers, by run.
#[derive(Default)]
pub struct Sends(Mutex<BTreeMap<RunId, Arc<Entry>>>);

impl Entry {
    fn new(migration: Uuid, now: Sending) -> Arc<Self> {
        Arc::new(Self { migration, now: watch::Sender::new(now), cancelled: AtomicBool::new(false) })
    }

    /// Returns the current progress.
    pub fn progress(&self) -> Sending {
        self.now.borrow().clone()
    }

    /// Returns the progress once the transfer has ended, or after `within`.
    pub async fn ended(&self, within: Duration) -> Sending {
        let mut now = self.now.subscribe();
        // A timeout is not an error: the current progress is returned either way.
        let _ = tokio::time::timeout(within, now.wait_for(|now| !is_active(now))).await;
        self.progress()
    }

    fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::SeqCst)
    }
}

fn is_active(sending: &Sending) -> bool {
    matches!(sending, Sending::Active { .. })
}

impl Sends {
    /// Returns a run's transfer for `migration`, if this daemon knows it.
    pub fn find(&self, run: RunId, migration: Uuid) -> Option<Arc<Entry>> {
        self.0.lock().get(&run).filter(|entry| entry.migration == migration).cloned()
    }

    /// For how long the guest was paused when its latest transfer completed.
    pub fn downtime_ms(&self, run: RunId) -> Option<u64> {
        match self.0.lock().get(&run)?.progress() {
            Sending::Complete { downtime_ms, .. } => downtime_ms,
            _ => None,
        }
    }

    /// Starts a transfer in the background. Idempotent. Entries of runs that are not in `live` are dropped.
    pub fn begin(&self, transfer: Transfer, destination: Destination, live: &[RunId]) -> Result<Sending, Failure> {
        let mut sends = self.0.lock();
        sends.retain(|run, _| live.contains(run));
        transfer.records.retain_runs(live);
        match sends.get(&transfer.run) {
            Some(entry) if entry.migration == transfer.migration => return Ok(entry.progress()),
            Some(entry) if is_active(&entry.progress()) => {
                let text = format!("{} is still being sent by migration {}", transfer.instance, entry.migration);
                return Err(Failure::refused(ErrorCode::WrongState, text));
            }
            _ => {}
        }
        let begun = Sending::Active { transferred: 0, remaining: 0, total: 0 };
        let entry = Entry::new(transfer.migration, begun.clone());
        sends.insert(transfer.run, Arc::clone(&entry));
        tokio::spawn(async move {
            let outcome = transfer.execute(&entry, destination).await.unwrap_or_else(|why| Sending::Failed { why });
            tracing::info!(instance = transfer.instance, ?outcome, "the transfer of a guest has ended");
            entry.now.send_replace(outcome);
        });
        Ok(begun)
    }

    /// Cancels a run's transfer, or prevents it from starting. Returns once it has stopped.
    pub async fn cancel(&self, driver: &dyn Hypervisor, run: RunId, migration: Uuid) -> hypervisor::Result<()> {
        let entry = {
            let why = || Sending::Failed { why: "it was cancelled before it began".into() };
            let mut sends = self.0.lock();
            let known = sends.get(&run).filter(|entry| entry.migration == migration).cloned();
            known.unwrap_or_else(|| {
                let entry = Entry::new(migration, why());
                sends.insert(run, Arc::clone(&entry));
                entry
            })
        };
        entry.cancelled.store(true, Ordering::SeqCst);
        loop {
            driver.migrate_cancel(&run_name(run)).await?;
            if !is_active(&entry.ended(CANCEL_RETRY_INTERVAL).await) {
                return Ok(());
            }
        }
    }
}

impl Transfer {
    async fn execute(&self, entry: &Entry, destination: Destination) -> Result<Sending, String> {
        let name = run_name(self.run);
        let found = self.driver.list().await.into_iter().find(|running| running.run == name);
        let state = found.map(|running| running.state);
        let paused = match state {
            Some(LiveState::Running | LiveState::Asleep | LiveState::IoError) => false,
            Some(LiveState::Paused) => true,
            Some(state) => return Err(format!("{} is in state {state}", self.instance)),
            None => return Err(format!("{} does not run on this node", self.instance)),
        };
        let record = Record { migration: self.migration, paused };
        self.records.write(self.run, record).map_err(|error| format!("cannot record the migration: {error}"))?;

        let begun = tokio::time::Instant::now();
        let Destination { client, node, address, arrival, frames, stall_timeout } = destination;
        let (stream, frames) = tokio::join!(
            client.open_stream(node, address, Lane::Bulk, super::PATH, arrival, STREAM_OPEN_TIMEOUT),
            client.open_stream(node, address, Lane::Bulk, super::FRAMES_PATH, frames, STREAM_OPEN_TIMEOUT),
        );
        let stream = stream
            .map_err(|error| format!("the destination does not accept the memory stream: {}", crate::chain(&error)))?;
        let stream = stream.tolerate_stalls(Some(stall_timeout)).map_err(|error| crate::chain(&error))?;
        tracing::debug!(elapsed = ?begun.elapsed(), "the destination accepted the memory stream");
        // Without this stream, a few more frames are lost.
        let mut frames = frames.ok();
        let sent = self.send(entry, paused, stream, &mut frames).await;
        crate::fault::point(self.fault_points.as_ref(), || "node.sending.complete".into()).await;
        match sent {
            Ok(migrated) => {
                tracing::debug!(elapsed = ?begun.elapsed(), ?migrated, "the memory is sent");
                Ok(Sending::Complete {
                    total_ms: Some(migrated.total_ms),
                    downtime_ms: Some(migrated.downtime_ms),
                    bytes: migrated.bytes,
                    paused: match self.mode {
                        MigrationMode::Live => migrated.guest == LiveState::Paused,
                        MigrationMode::NonLive => paused,
                    },
                })
            }
            Err(error) => {
                if self.mode == MigrationMode::NonLive && !paused {
                    // If the guest has exited, there is nothing to resume.
                    let _ = self.driver.resume(&name).await;
                }
                if frames.is_none() {
                    // Its traffic may have been redirected; an announcement brings it back.
                    let _ = self.driver.announce(&name).await;
                }
                Err(crate::chain(&error))
            }
        }
    }

    /// Sends all memory over `stream`, and signals on `frames` when the guest is paused for the switchover.
    async fn send(
        &self,
        entry: &Entry,
        paused: bool,
        stream: ByteStream,
        frames: &mut Option<ByteStream>,
    ) -> hypervisor::Result<Migrated> {
        let name = run_name(self.run);
        let failed = |source| hypervisor::Error::Io { what: "make a socket for the guest's memory".into(), source };
        let (end, ours) = tunnel::socket_pair().map_err(failed)?;
        let fault_points = self.fault_points.clone();
        let begun = async move { crate::fault::point(fault_points.as_ref(), || "node.sending.begun".into()).await };
        let mut tunnel_task = Tunnel::start(ours, stream, Role::Source, begun);
        if self.mode == MigrationMode::NonLive && !paused {
            self.driver.pause(&name).await?;
        }
        let (progress, mut updates) = watch::channel(MigrationProgress::default());
        if entry.is_cancelled() {
            let (instance, phase) = (self.instance.clone(), hypervisor::MigrationPhase::Setup);
            return Err(hypervisor::Error::Cancelled { instance, run: name, phase });
        }
        let mut sending = std::pin::pin!(self.driver.migrate_out(&name, end, &self.options, progress));
        let sent = loop {
            tokio::select! {
                sent = &mut sending => break sent,
                Ok(()) = updates.changed() => {
                    let MigrationProgress { transferred, remaining, total, switching, .. } = *updates.borrow();
                    if switching {
                        tunnel_task.stop_pacing();
                    }
                    if let Some(mut frames) = frames.take_if(|_| switching) {
                        tracing::debug!(run = name, "the guest is paused for the switchover");
                        // If this is lost, the master redirects the traffic later.
                        let _ = frames.write_all(&[1]).await;
                        let _ = frames.shutdown().await;
                    }
                    entry.now.send_replace(Sending::Active { transferred, remaining, total });
                }
            }
        };
        if sent.is_ok() {
            // Both hypervisors have closed their ends, so let the stream drain.
            tokio::spawn(async move { tunnel_task.ended(DRAIN_TIMEOUT).await });
        }
        sent
    }
}

/// Infers the progress of a transfer that an earlier daemon started from the run's current state.
pub fn infer_progress(state: Option<LiveState>, record: Option<Record>) -> Sending {
    let failed = |why: &str| Sending::Failed { why: why.into() };
    match (state, record) {
        (_, None) => failed("it was not begun"),
        (None, _) => failed("the guest has ended"),
        (Some(LiveState::PostMigrate), Some(record)) => {
            Sending::Complete { total_ms: None, downtime_ms: None, bytes: 0, paused: record.paused }
        }
        (Some(LiveState::Migrating), _) => Sending::Active { transferred: 0, remaining: 0, total: 0 },
        (Some(_), _) => failed("the daemon was restarted meanwhile"),
    }
}
