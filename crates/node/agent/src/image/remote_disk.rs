//! Converts an image on one node into a disk on another, without an intermediate copy.
//!
//! The disk's node opens the stream. The image's node presents it to `qemu-img` as a device, and sends each write as a
//! [`Frame`] of a copy.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use model::NodeId;
use nbd::device::{Device, IoRefusal};
use protocol::Failure;
use protocol::agent::TaskOwner;
use protocol::op::ImageSource;
use rpc::Upgrade;
use serde::{Deserialize, Serialize};

use super::{PATH, StreamRequest, Worker};
use crate::copier::frames::{self, Frame, Queue};
use crate::copier::{OnProgress, Target};
use crate::member::streams;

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

/// A write-only device whose writes are queued for the stream.
struct RemoteDisk {
    size: u64,
    queue: Queue,
}

impl RemoteDisk {
    async fn send(&self, frame: Frame) -> Result<(), IoRefusal> {
        self.queue.push(frame).await.map_err(|_| IoRefusal::Closing)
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
        self.send(Frame::Data { offset, data }).await
    }

    async fn flush(&self) -> Result<(), IoRefusal> {
        Ok(())
    }

    async fn trim(&self, _offset: u64, _len: u64, _fua: bool) -> Result<(), IoRefusal> {
        Ok(())
    }

    async fn write_zeroes(&self, offset: u64, len: u64, _fua: bool, _may_unmap: bool) -> Result<(), IoRefusal> {
        self.send(Frame::Zeroes { offset, len }).await
    }
}

/// Converts an opened image into the stream. It ends early if the receiver closes that.
pub(super) async fn send(worker: &Worker, request: Request, upgrade: Upgrade) -> io::Result<()> {
    let image = worker.library.opened(request.owner, &request.source);
    let image = image.ok_or_else(|| io::Error::other("the node with the file was restarted meanwhile; try again"))?;
    let (stream, image_size) = (streams::accept(upgrade).await?, image.size());
    let Request { owner, size, zeroed, .. } = request;
    let convert = |queue| async move {
        let target = images::Target::Device { device: Arc::new(RemoteDisk { size, queue }), zeroed };
        let copy = async { image.write_to(target, &|_| ()).await.map_err(|error| Failure::failed(error.to_string())) };
        worker.while_unchanged(owner, copy).await.map_err(|failure| io::Error::other(failure.text))
    };
    tokio::select! {
        sent = frames::send(stream, image_size, None, convert) => sent,
        () = worker.wait_for_end(owner) => Ok(()),
    }
}

/// Writes an image that another node has opened to a disk, and flushes that.
pub(super) async fn receive(
    worker: &Worker,
    from: NodeId,
    request: Request,
    target: Target,
    progress: OnProgress<'_>,
) -> io::Result<()> {
    let stream = worker.streams.open(from, PATH, StreamRequest::Disk(request)).await?;
    target.fill(progress, |queue| async move { frames::receive(stream, &queue, &mut 0).await }).await
}
