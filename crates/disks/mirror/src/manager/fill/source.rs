//! What a disk is filled from.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use model::DiskId;
use nbd::device::{Device, IoRefusal};
use nbd::wire::{ALLOCATION, MAX_RANGE, Negotiation, STATE_ZERO};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;

const CONNECT_DELAY: Duration = Duration::from_millis(2);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The server knows its holes by heart, so this only keeps a stopped one from holding a thread.
const HOLES_TIMEOUT: Duration = Duration::from_secs(5);
/// The reads in flight that the disks of an instance have together. The server limits a process's connections.
const CONNECTIONS: usize = model::limits::NBD_CONNECTIONS_PER_PROCESS.value / 2;

/// The source has lost this data.
#[derive(Debug)]
pub(super) struct Damaged;

/// Content that never changes. While it is out of reach, calls wait: an outage is neither an error nor a hole (Z5).
#[async_trait]
pub(super) trait Source: Send + Sync + 'static {
    async fn read(&self, offset: u64, len: u32) -> Result<Bytes, Damaged>;

    /// Returns the parts of a range that are known to be zeroes.
    async fn holes(&self, range: Range<u64>) -> Vec<Range<u64>>;
}

/// Returns the socket on which the daemon serves the source of the disks with this fill map. `run_dir` is that of the
/// replica manager.
pub fn source_socket(run_dir: &Path, map: DiskId) -> PathBuf {
    run_dir.join(format!("sources/{map}/nbd"))
}

#[derive(Clone)]
pub(super) struct Export {
    pub socket: PathBuf,
    pub name: String,
    pub size: u64,
}

#[async_trait]
impl nbd::Remote for Export {
    fn name(&self) -> &str {
        &self.name
    }

    async fn connect(&self) -> Option<UnixStream> {
        // The client comes back at once if the server accepts it and then refuses the export.
        tokio::time::sleep(CONNECT_DELAY).await;
        loop {
            match UnixStream::connect(&self.socket).await {
                Ok(stream) => return Some(stream),
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    fn size(&self) -> u64 {
        self.size
    }

    fn has_holes(&self) -> bool {
        true
    }
}

impl Export {
    fn holes(&self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        let stream = std::os::unix::net::UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(HOLES_TIMEOUT))?;
        let mut connection = nbd::Connection::open(stream, Negotiation::structured(&self.name, &[ALLOCATION]))?;
        let mut holes = Vec::<Range<u64>>::new();
        let mut position = range.start;
        while let Some(&context) = connection.export.contexts.get(ALLOCATION).filter(|_| position < range.end) {
            let requested = MAX_RANGE.min(range.end - position) as u32;
            for (len, state) in connection.block_status(context, position, requested)? {
                let end = range.end.min(position + u64::from(len));
                match holes.last_mut() {
                    _ if state & STATE_ZERO == 0 => {}
                    Some(last) if last.end == position => last.end = end,
                    _ => holes.push(position..end),
                }
                position = end;
            }
        }
        connection.disconnect();
        Ok(holes)
    }
}

/// An NBD export whose server disconnects in an outage, and answers with an error only for damaged data.
pub(super) struct NbdSource {
    client: nbd::Client<Export>,
    connections: Semaphore,
}

impl NbdSource {
    /// `disks` is the number of disks that share the server.
    pub fn new(export: Export, disks: usize) -> Self {
        Self { client: nbd::Client::new(export), connections: Semaphore::new((CONNECTIONS / disks).max(1)) }
    }
}

#[async_trait]
impl Source for NbdSource {
    async fn read(&self, offset: u64, len: u32) -> Result<Bytes, Damaged> {
        let _permit = self.connections.acquire().await;
        loop {
            match self.client.read(offset, len).await {
                Ok(content) => return Ok(content),
                Err(IoRefusal::BackingFailed) => return Err(Damaged),
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn holes(&self, range: Range<u64>) -> Vec<Range<u64>> {
        loop {
            let (export, range) = (self.client.remote().clone(), range.clone());
            match fsutil::blocking(move || export.holes(range)).await {
                Ok(holes) => return holes,
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }
}
