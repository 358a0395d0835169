//! Converts an image on one node into a disk on another, without an intermediate copy.
//!
//! The disk's node opens the stream. The image's node presents it to `qemu-img` as a device, and sends each write as a
//! frame: a kind, an offset, a length and, for data and errors, that many bytes. Nothing is acknowledged: the receiver
//! executes overlapping frames in order, and has succeeded once it has seen [`END`] and flushed the disk.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt as _, StreamExt as _};
use images::Target;
use model::NodeId;
use nbd::device::{Device, IoRefusal};
use protocol::agent::TaskOwner;
use protocol::op::ImageSource;
use rpc::Upgrade;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;

use super::{StreamRequest, Worker, unless_idle};
use crate::disks::copy::{self, Endpoint, OpenEndpoint};

/// Its length is the size of the image. It is the first frame, and is repeated while there is nothing to write.
const SIZE: u8 = b'S';
/// Bytes to write.
const DATA: u8 = b'D';
/// A range to fill with zeroes.
const ZEROES: u8 = b'Z';
/// The image is complete.
const END: u8 = b'E';
/// The conversion has failed, with this message.
const FAILED: u8 = b'F';

/// How often the receiver hears from a sender that is reading a long run of zeroes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Frames that wait to be sent, or to be written.
const QUEUE_LENGTH: usize = 4;
/// Writes in flight. One at a time, each would wait for the other replica's reply to the previous one.
const MAX_WRITES: usize = 8;

/// Asks for an image that the master has had the other node open.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub(super) owner: TaskOwner,
    pub(super) source: ImageSource,
    /// Size of the disk, in bytes.
    pub(super) size: u64,
    /// Whether the disk reads as zeroes.
    pub(super) zeroed: bool,
}

struct Frame {
    kind: u8,
    offset: u64,
    length: u64,
    data: Bytes,
}

impl Frame {
    fn empty(kind: u8, offset: u64, length: u64) -> Self {
        Self { kind, offset, length, data: Bytes::new() }
    }

    fn with_data(kind: u8, offset: u64, data: Bytes) -> Self {
        Self { kind, offset, length: data.len() as u64, data }
    }

    async fn write(&self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        stream.write_all(&[&[self.kind][..], &self.offset.to_be_bytes(), &self.length.to_be_bytes()].concat()).await?;
        stream.write_all(&self.data).await?;
        stream.flush().await
    }

    async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let (kind, offset, length) = (stream.read_u8().await?, stream.read_u64().await?, stream.read_u64().await?);
        let size = if matches!(kind, DATA | FAILED) { usize::try_from(length).unwrap_or(usize::MAX) } else { 0 };
        model::limits::NBD_REQUEST_SIZE.check(size).map_err(|limit| io::Error::other(format!("a frame {limit}")))?;
        let mut data = vec![0; size];
        stream.read_exact(&mut data).await?;
        Ok(Self { kind, offset, length, data: data.into() })
    }
}

/// A write-only device whose writes are queued for the stream.
struct RemoteDisk {
    size: u64,
    frames: mpsc::Sender<Frame>,
}

impl RemoteDisk {
    async fn send(&self, frame: Frame) -> Result<(), IoRefusal> {
        self.frames.send(frame).await.map_err(|_| IoRefusal::Closing)
    }
}

#[async_trait]
impl Device for RemoteDisk {
    fn size(&self) -> u64 {
        self.size
    }

    async fn read(&self, _offset: u64, _len: u32) -> Result<Bytes, IoRefusal> {
        Err(IoRefusal::BackingFailed)
    }

    async fn write(&self, offset: u64, data: Bytes, _fua: bool) -> Result<(), IoRefusal> {
        self.send(Frame::with_data(DATA, offset, data)).await
    }

    async fn flush(&self) -> Result<(), IoRefusal> {
        Ok(())
    }

    async fn trim(&self, _offset: u64, _len: u64, _fua: bool) -> Result<(), IoRefusal> {
        Ok(())
    }

    async fn write_zeroes(&self, offset: u64, len: u64, _fua: bool, _may_unmap: bool) -> Result<(), IoRefusal> {
        self.send(Frame::empty(ZEROES, offset, len)).await
    }
}

/// Converts an opened image into the stream. It ends early if the receiver closes that.
pub(super) async fn send(worker: &Worker, request: Request, upgrade: Upgrade) -> io::Result<()> {
    let image = worker.library.opened(request.owner, &request.source);
    let image = image.ok_or_else(|| io::Error::other("the node with the file was restarted meanwhile; try again"))?;
    let mut stream = upgrade.accept().await?;
    Frame::empty(SIZE, 0, image.size()).write(&mut stream).await?;
    let (frames, mut queue) = mpsc::channel(QUEUE_LENGTH);
    let convert = async {
        let disk = Arc::new(RemoteDisk { size: request.size, frames });
        let last = match image.write_to(Target::Device { device: disk.clone(), zeroed: request.zeroed }, &|_| ()).await
        {
            Ok(()) => Frame::empty(END, 0, 0),
            Err(error) => Frame::with_data(FAILED, 0, error.to_string().into()),
        };
        disk.send(last).await.map_err(io::Error::from)
    };
    let forward = async {
        let keepalive = |_| Some(Frame::empty(SIZE, 0, image.size()));
        while let Some(frame) = tokio::time::timeout(KEEPALIVE_INTERVAL, queue.recv()).await.unwrap_or_else(keepalive) {
            // No timeout: the receiver may take long to zero a volume. It closes the stream when its job ends.
            frame.write(&mut stream).await?;
            if matches!(frame.kind, END | FAILED) {
                break;
            }
        }
        stream.shutdown().await
    };
    tokio::select! {
        sent = async { tokio::try_join!(convert, forward) } => sent.map(drop),
        () = worker.wait_for_end(request.owner) => Ok(()),
    }
}

/// Writes an image that another node has opened to a disk, and flushes that. `progress` receives an offset in the image
/// and its size.
pub(super) async fn receive(
    worker: &Worker,
    from: NodeId,
    request: Request,
    disk: Endpoint,
    progress: &(dyn Fn(u64, u64) + Send + Sync),
) -> io::Result<()> {
    let size = request.size;
    let stream = worker.connect(from, StreamRequest::Disk(request)).await?;
    apply(stream, disk, size, progress).await
}

async fn apply(
    mut stream: impl AsyncRead + Unpin,
    disk: Endpoint,
    size: u64,
    progress: &(dyn Fn(u64, u64) + Send + Sync),
) -> io::Result<()> {
    let disk = copy::open(disk, true).await?;
    let (frames, queue) = mpsc::channel(QUEUE_LENGTH);
    let read = async move {
        loop {
            let frame = unless_idle(Frame::read(&mut stream)).await;
            let frame = frame.map_err(|error| io::Error::other(format!("its transfer was interrupted ({error})")))?;
            let is_last = matches!(frame.kind, END | FAILED);
            if frames.send(frame).await.is_err() || is_last {
                return Ok::<(), io::Error>(());
            }
        }
    };
    tokio::try_join!(read, execute(queue, &disk, size, progress)).map(drop)
}

/// Executes frames up to [`END`], and flushes the disk.
async fn execute(
    mut queue: mpsc::Receiver<Frame>,
    disk: &OpenEndpoint,
    size: u64,
    progress: &(dyn Fn(u64, u64) + Send + Sync),
) -> io::Result<()> {
    let mut image_size = size;
    // The writes in flight and their ranges, oldest first.
    let (mut writes, mut ranges) =
        (FuturesOrdered::<BoxFuture<'_, io::Result<()>>>::new(), VecDeque::<Range<u64>>::new());
    loop {
        let frame = tokio::select! {
            biased;
            Some(written) = writes.next() => {
                written?;
                progress(ranges.pop_front().map_or(0, |range| range.start.min(image_size)), image_size);
                continue;
            }
            frame = queue.recv(), if ranges.len() < MAX_WRITES => frame,
        };
        let Some(Frame { kind, offset, length, data }) = frame else { break };
        let end = offset.saturating_add(length);
        if kind == END || kind != SIZE && ranges.iter().any(|range| range.start < end && offset < range.end) {
            while writes.next().await.transpose()?.is_some() {}
            ranges.clear();
        }
        match kind {
            SIZE => image_size = length,
            END => return disk.sync().await,
            FAILED => return Err(io::Error::other(String::from_utf8_lossy(&data).into_owned())),
            DATA | ZEROES if end <= size => {
                ranges.push_back(offset..end);
                writes.push_back(match kind {
                    DATA => disk.write(offset, data).boxed(),
                    _ => disk.write_zeroes(offset, length).boxed(),
                });
            }
            _ => break,
        }
    }
    Err(io::Error::other("the other node has sent an invalid frame"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies frames to a disk of 4 KiB that is filled with ones, and returns its content.
    async fn applied(frames: Vec<Frame>) -> io::Result<Vec<u8>> {
        let mut stream = Vec::new();
        for frame in frames {
            frame.write(&mut stream).await?;
        }
        let disk = tempfile::NamedTempFile::new()?;
        std::fs::write(&disk, [1; 4096])?;
        apply(stream.as_slice(), Endpoint::File(disk.path().into()), 4096, &|_, _| ()).await?;
        std::fs::read(&disk)
    }

    /// A disk whose writes complete only when the test adds permits, and fail once it closes the semaphore.
    struct HeldDisk {
        /// The offset of each write that has begun, and `None` for a flush.
        begun: parking_lot::Mutex<Vec<Option<u64>>>,
        permits: tokio::sync::Semaphore,
    }

    #[async_trait]
    impl Device for HeldDisk {
        fn size(&self) -> u64 {
            4096
        }

        async fn read(&self, _offset: u64, _len: u32) -> Result<Bytes, IoRefusal> {
            Err(IoRefusal::BackingFailed)
        }

        async fn write(&self, offset: u64, _data: Bytes, _fua: bool) -> Result<(), IoRefusal> {
            self.begun.lock().push(Some(offset));
            self.permits.acquire().await.map(|permit| permit.forget()).map_err(|_| IoRefusal::NoSpace)
        }

        async fn flush(&self) -> Result<(), IoRefusal> {
            self.begun.lock().push(None);
            Ok(())
        }

        async fn trim(&self, _offset: u64, _len: u64, _fua: bool) -> Result<(), IoRefusal> {
            Ok(())
        }

        async fn write_zeroes(&self, offset: u64, _len: u64, fua: bool, _may_unmap: bool) -> Result<(), IoRefusal> {
            self.write(offset, Bytes::new(), fua).await
        }
    }

    #[test]
    fn only_an_overlapping_write_and_the_flush_wait_for_earlier_writes() {
        for last_fails in [false, true] {
            let disk = Arc::new(HeldDisk { begun: Default::default(), permits: tokio::sync::Semaphore::new(0) });
            let (frames, queue) = mpsc::channel(4);
            let data = |offset| Frame::with_data(DATA, offset, vec![7; 512].into());
            for frame in [Frame::empty(ZEROES, 0, 1024), data(1024), data(512), Frame::empty(END, 0, 0)] {
                frames.try_send(frame).unwrap();
            }
            let endpoint = OpenEndpoint::Device(disk.clone());
            let mut executing = Box::pin(execute(queue, &endpoint, disk.size(), &|_, _| ()));
            assert!(executing.as_mut().now_or_never().is_none());
            assert_eq!(*disk.begun.lock(), [Some(0), Some(1024)]);
            disk.permits.add_permits(2);
            assert!(executing.as_mut().now_or_never().is_none());
            assert_eq!(disk.begun.lock()[2..], [Some(512)]);
            if last_fails {
                disk.permits.close()
            } else {
                disk.permits.add_permits(1)
            }
            assert_eq!(executing.now_or_never().unwrap().is_err(), last_fails);
            assert_eq!(disk.begun.lock().contains(&None), !last_fails);
        }
    }

    #[tokio::test]
    async fn only_a_complete_stream_within_the_disk_succeeds() {
        let data = |offset| Frame::with_data(DATA, offset, vec![7; 1024].into());
        let end = || Frame::empty(END, 0, 0);
        let content = applied(vec![data(0), Frame::empty(ZEROES, 1024, 2048), end()]).await.unwrap();
        assert_eq!(content, [[7; 1024], [0; 1024], [0; 1024], [1; 1024]].concat());
        for (frames, why) in [
            (vec![data(0)], "interrupted"),
            (vec![data(3584), end()], "invalid frame"),
            (vec![Frame::empty(ZEROES, u64::MAX, 2), end()], "invalid frame"),
            (vec![Frame::empty(DATA, 0, 1 << 40)], "limit"),
            (vec![data(0), Frame::with_data(FAILED, 0, "it is damaged".into())], "it is damaged"),
        ] {
            let error = applied(frames).await.unwrap_err().to_string();
            assert!(error.contains(why), "{why}: {error}");
        }
    }
}
