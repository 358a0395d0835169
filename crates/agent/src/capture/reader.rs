//! Copies a captured disk to a new disk on this node, a part for each RPC.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use model::{Disk, DiskTemplate, RunId};
use protocol::Failure;
use protocol::agent::{CaptureRef, CaptureSource, DiskRef};
use tokio::net::UnixStream;
use tokio::time::Instant;

use super::Captures;
use crate::disks::MIB;
use crate::disks::copy::{self, Endpoint, OpenEndpoint};
use crate::to_failure;

/// How long one RPC copies before it flushes and returns.
const PART_DURATION: Duration = Duration::from_secs(2);
/// Bytes that are copied between two looks at the clock.
const SLICE_SIZE: u64 = 8 * MIB;
/// Bytes of a snapshot whose allocation is queried at a time.
const MAP_SIZE: u64 = 1024 * MIB;
/// Connections to QEMU after which its export counts as gone. It closes one that asks for an unknown export.
const MAX_CONNECTIONS: usize = 3;

/// An export of QEMU's NBD server.
struct QemuExport {
    socket: String,
    name: String,
    size: u64,
    connections: AtomicUsize,
}

#[async_trait]
impl nbd::Remote for QemuExport {
    fn name(&self) -> &str {
        &self.name
    }

    async fn connect(&self) -> Option<UnixStream> {
        match self.connections.fetch_add(1, Ordering::Relaxed) < MAX_CONNECTIONS {
            true => UnixStream::connect(&self.socket).await.ok(),
            false => None,
        }
    }

    fn size(&self) -> u64 {
        self.size
    }

    fn has_holes(&self) -> bool {
        false
    }
}

impl Captures {
    /// See [`protocol::agent::Call::CopyCapture`].
    pub(crate) async fn copy(
        &self,
        capture: CaptureRef,
        from: &Disk,
        to: &DiskRef,
        run: Option<RunId>,
        offset_mib: u64,
    ) -> Result<u64, Failure> {
        let failed = |error: io::Error| Failure::failed(format!("disk {} can't be copied: {error}", to.index));
        let size = from.size_mib * MIB;
        let target = copy::open(self.disks.copy_endpoint(to, run).await?, true).await.map_err(failed)?;
        let source = match capture {
            CaptureRef::Snapshot(id) => OpenEndpoint::Device(
                self.disks.replica_manager()?.snapshot_device(from.id, id).await.map_err(to_failure)?,
            ),
            CaptureRef::Local(id) => match self.records().source(id, from.id)? {
                CaptureSource::File { path } => copy::open(Endpoint::File(path.into()), false).await.map_err(failed)?,
                CaptureSource::Nbd { socket, export: name, .. } => {
                    let export = QemuExport { socket, name, size, connections: AtomicUsize::new(0) };
                    OpenEndpoint::Device(Arc::new(nbd::Client::new(export)))
                }
            },
        };
        // A new logical volume still has the data of earlier ones.
        let is_zeroed = to.template != DiskTemplate::Plain;
        let _turn = self.copy_lock.lock().await;
        let (deadline, mut at) = (Instant::now() + PART_DURATION, offset_mib * MIB);
        while at < size && Instant::now() < deadline {
            if is_zeroed && let CaptureRef::Snapshot(id) = capture {
                let (manager, len) = (self.disks.replica_manager()?, MAP_SIZE.min(size - at));
                let allocated = manager.snapshot_allocated(from.id, id, at, len).await.map_err(to_failure)?;
                let Some((start, _)) = allocated.first() else {
                    at += len;
                    continue;
                };
                at = at.max(start - start % MIB);
            }
            let end = size.min(at + SLICE_SIZE);
            if !is_zeroed {
                target.write_zeroes(at, end - at).await.map_err(failed)?;
            }
            copy::copy_range(&source, &target, at..end).await.map_err(failed)?;
            at = end;
        }
        target.sync().await.map_err(failed)?;
        Ok(at / MIB)
    }
}
