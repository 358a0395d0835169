//! Makes an instance's disks readable as they were at one instant, for backups, clones and exports.
//!
//! - `snapshots`: the built-in mirror, whose disk process does the work.
//! - `local`: all other storage. QEMU keeps the old data of a running guest; a stopped instance is read in place.
//! - `records`: the local captures that exist, for this daemon and the next.
//! - `reader`: copies a captured disk to another disk.

mod local;
mod reader;
mod records;
mod snapshots;

use std::sync::Arc;
use std::time::Duration;

use hypervisor::GuestAgentState;
use model::{DiskId, RunId};
use protocol::Failure;
use protocol::agent::{CaptureRef, CaptureSource, Freezing};

pub(crate) use self::local::Begin;
pub(super) use self::local::remove_leftovers;
pub(super) use self::records::Captures;
use super::{Agent, run_name};

/// The time after which the file systems are thawed, if this daemon exits while they are frozen.
const FREEZE_DURATION: Duration = Duration::from_secs(30);

impl Agent {
    /// See [`protocol::agent::Call::OpenCapture`].
    pub(super) async fn open_capture(
        &self,
        capture: CaptureRef,
        disks: &[DiskId],
    ) -> Result<Vec<CaptureSource>, Failure> {
        let mut sources = Vec::new();
        for disk in disks {
            sources.push(match capture {
                CaptureRef::Snapshot(snapshot) => self.snapshot_source(snapshot, *disk).await?,
                CaptureRef::Local(id) => self.captures.source(id, *disk)?,
            });
        }
        Ok(sources)
    }

    /// Awaits `work` with the guest's file systems frozen, if that is wanted and possible. A freeze that was in effect
    /// before stays so.
    async fn while_frozen<T>(
        &self,
        run: RunId,
        is_wanted: bool,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<(T, Freezing), Failure> {
        let name = run_name(run);
        match self.qemu.guest_report(&name).map(|report| report.agent).filter(|_| is_wanted) {
            None | Some(GuestAgentState::NotRunning) => return Ok((work.await?, Freezing::Skipped)),
            Some(GuestAgentState::Frozen) => return Ok((work.await?, Freezing::Frozen)),
            Some(_) => {}
        }
        if let Err(error) = self.qemu.freeze(&name, FREEZE_DURATION).await {
            return Ok((work.await?, Freezing::Failed(crate::chain(&error))));
        }
        let outcome = work.await;
        let freezing = match self.qemu.thaw(&name).await {
            Ok(true) => Freezing::Frozen,
            Ok(false) => Freezing::Failed("the freeze ended early".into()),
            Err(error) => Freezing::Failed(crate::chain(&error)),
        };
        Ok((outcome?, freezing))
    }

    /// Runs work to its end even if the RPC is dropped, so that a frozen guest is thawed.
    async fn detached<T: Send + 'static, F>(self: &Arc<Self>, work: impl FnOnce(Arc<Self>) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        tokio::spawn(work(Arc::clone(self))).await.unwrap_or_else(|error| Err(Failure::failed(error.to_string())))
    }
}
