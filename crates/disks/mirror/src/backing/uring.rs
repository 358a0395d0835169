//! Reads, writes and syncs of a replica's data through io_uring.
//!
//! A [`Queue`] passes requests to a [`Ring`], which the replica's thread drives.
//!
//! # Invariants
//! - The ring owns a request from before the kernel sees it until its completion has been read. The request owns its
//!   buffer and keeps the file open and locked, so dropping the future that waits for it changes nothing.
//! - A ring is not dropped while a request is in flight.
//! - The ring keeps its registered buffer allocated, so that these addresses always mean the pages that the kernel has pinned.
//!
//! If the process is killed, each request that has started keeps a reference to the open file in the kernel. The `flock`
//! belongs to the open file, so the next process gets it only after the last one has completed (protocol, section 6). An
//! append to the snapshot log is not waited for: no write has followed it, and the next process uses another segment.
#![allow(unsafe_code)] // The kernel uses a buffer after the call that submits it has returned.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use io_uring::types::{Fd, FsyncFlags};
use io_uring::{IoUring, opcode, squeue};
use nbd::buffer::{Buffer, Region};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, oneshot};

use super::error::BackingError;
use super::polling::Awaited;
use super::pool::InFlightGuard;
use crate::wire::Range;

/// Maximum number of requests in the kernel. The submission queue has as many entries, so it is never full.
const DEPTH: usize = 128;
/// The largest request, in bytes, for which a wake-up is a notable part of the latency.
const MAX_POLLED_BYTES: usize = 32 << 10;
/// Delay after `io_uring_enter` fails, which it does for lack of memory.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// An operation on the data. Offsets, lengths and buffers are aligned for direct I/O.
pub(super) enum Op {
    Read(u64, Buffer),
    Write(u64, Bytes),
    Sync,
    /// A write to a segment of the snapshot log, which is durable when it completes.
    Append(Arc<File>, u64, Bytes),
}

impl Op {
    /// Returns the number of bytes to transfer.
    fn len(&self) -> usize {
        match self {
            Op::Read(_, buffer) => buffer.as_ref().len(),
            Op::Write(_, data) | Op::Append(_, _, data) => data.len(),
            Op::Sync => 0,
        }
    }
}

/// The completed operation, or `None` if it was cut short without an error of the device and must be repeated.
pub(super) type Outcome = Result<Option<Op>, BackingError>;

struct Request {
    op: Op,
    guard: InFlightGuard,
    reply: oneshot::Sender<Outcome>,
}

impl Request {
    fn entry(&mut self, registered: Option<&Region>) -> squeue::Entry {
        let device = self.guard.pool().device();
        let file = if let Op::Append(file, ..) = &self.op { file.as_raw_fd() } else { device.as_raw_fd() };
        // A longer transfer is cut short.
        let (file, len) = (Fd(file), u32::try_from(self.op.len()).unwrap_or(u32::MAX));
        let is_registered = |data: &[u8]| registered.is_some_and(|region| region.contains(data));
        let entry = match &mut self.op {
            Op::Read(offset, buffer) if is_registered(buffer.as_ref()) => {
                opcode::ReadFixed::new(file, buffer.as_mut().as_mut_ptr(), len, 0).offset(*offset).build()
            }
            Op::Write(offset, data) | Op::Append(_, offset, data) if is_registered(data) => {
                opcode::WriteFixed::new(file, data.as_ptr(), len, 0).offset(*offset).build()
            }
            Op::Read(offset, buffer) => {
                opcode::Read::new(file, buffer.as_mut().as_mut_ptr(), len).offset(*offset).build()
            }
            Op::Write(offset, data) | Op::Append(_, offset, data) => {
                opcode::Write::new(file, data.as_ptr(), len).offset(*offset).build()
            }
            Op::Sync => opcode::Fsync::new(file).flags(FsyncFlags::DATASYNC).build(),
        };
        // FUSE would do all of the I/O during the submission.
        if device.is_fuse { entry.flags(squeue::Flags::ASYNC) } else { entry }
    }

    /// Reports the kernel's result, a number of bytes or a negated `errno`.
    fn complete(self, result: i32) {
        let Self { op, guard, reply } = self;
        if let Op::Write(offset, data) = &op {
            guard.pool().device().written.record(Range::new(*offset, data.len() as u64));
        }
        let (attempt, fatal) = match op {
            Op::Read(..) => ("read", false),
            Op::Write(..) => ("write", true),
            Op::Sync => ("sync", true),
            Op::Append(..) => ("append to the snapshot log of", false),
        };
        let result = match usize::try_from(result) {
            Ok(done) => Ok((done == op.len()).then_some(op)),
            // The kernel cancels a request for which it cannot start a worker.
            Err(_) if matches!(-result, libc::EINTR | libc::ECANCELED) => Ok(None),
            // EFAULT: the registered buffer was replaced before the request started.
            Err(_) if matches!(-result, libc::EAGAIN | libc::EFAULT) && !matches!(op, Op::Sync) => Ok(None),
            // The pool repeats it, and reports the lack of space.
            Err(_) if matches!(-result, libc::ENOSPC | libc::EDQUOT) && matches!(op, Op::Write(..)) => Ok(None),
            Err(_) => Err(io::Error::from_raw_os_error(-result)),
        };
        let _ = reply.send(guard.finish(attempt, fatal, result));
    }
}

/// The sending side of a ring.
#[derive(Clone, Debug)]
pub(super) struct Queue(mpsc::UnboundedSender<Request>);

impl Queue {
    /// Runs an operation on the backing that `guard` belongs to.
    pub async fn run(&self, guard: InFlightGuard, op: Op) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        let _ = self.0.send(Request { op, guard, reply });
        outcome.await.unwrap_or(Err(BackingError::ShuttingDown))
    }
}

/// An io_uring instance and its requests.
pub(super) struct Ring {
    ring: AsyncFd<IoUring>,
    requests: mpsc::UnboundedReceiver<Request>,
    /// The requests in flight. The index is the entry's user data.
    slots: Vec<Option<Request>>,
    free: Vec<usize>,
    /// The thread's huge pages, when they were last offered to the kernel, and whether it took them.
    region: Option<Region>,
    is_registered: bool,
    /// Whether a small request has arrived or completed since [`Self::take_event`].
    has_event: bool,
}

impl Ring {
    /// Creates a ring whose completions wake the current runtime. Fails before Linux 5.19, and where io_uring is disabled.
    pub fn new() -> io::Result<(Self, Queue)> {
        let ring = IoUring::builder().dontfork().setup_coop_taskrun().build(DEPTH as u32)?;
        // If this fails, so does each later registration.
        let _ = ring.submitter().register_buffers_sparse(1);
        // SAFETY: an `IoUring` owns its descriptor until it is dropped, and this one is never replaced.
        let ring = unsafe { AsyncFd::register_with_interest(ring, Interest::READABLE) }?;
        let (queue, requests) = mpsc::unbounded_channel();
        let (slots, free) = ((0..DEPTH).map(|_| None).collect(), (0..DEPTH).collect());
        Ok((Self { ring, requests, slots, free, region: None, is_registered: false, has_event: false }, Queue(queue)))
    }

    /// Reports completions and takes new requests. Is ready when there is something to [submit](Self::submit).
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // Readiness is cleared first, so that no later completion is missed.
        while let Poll::Ready(Ok(mut ready)) = self.ring.poll_read_ready(context) {
            ready.clear_ready();
        }
        self.complete();
        self.register_buffers();
        while let Some(&index) = self.free.last()
            && let Poll::Ready(Some(request)) = self.requests.poll_recv(context)
        {
            if let Err(failed) = request.guard.pool().check_usable() {
                let _ = request.reply.send(Err(failed));
                continue;
            }
            self.has_event |= request.op.len() <= MAX_POLLED_BYTES;
            let registered = self.region.as_ref().filter(|_| self.is_registered);
            let entry = self.slots[index].insert(request).entry(registered).user_data(index as u64);
            // SAFETY: the entry refers to the buffer and the file of the request in the slot. Nothing uses or drops that
            // request until `complete` has read its completion, which `drop` waits for.
            let pushed = unsafe { self.ring.get_mut().submission().push(&entry) };
            assert!(pushed.is_ok(), "the submission queue has an entry for each slot");
            self.free.pop();
        }
        if self.ring.get_mut().submission().is_empty() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Whether a request is in flight.
    pub fn is_busy(&self) -> bool {
        self.free.len() < DEPTH
    }

    /// Returns what the thread now waits for, if a small request has arrived or completed since the last call.
    pub fn take_event(&mut self) -> Option<Awaited> {
        let awaited = if self.is_busy() { Awaited::Device } else { Awaited::Request };
        std::mem::take(&mut self.has_event).then_some(awaited)
    }

    /// Keeps the thread's huge pages registered, so that the kernel need not pin pages for each request.
    fn register_buffers(&mut self) {
        let region = Region::of_this_thread();
        if region == self.region {
            return;
        }
        let (start, iov_len) = region.as_ref().map_or((std::ptr::null(), 0), Region::raw_parts);
        let buffer = [libc::iovec { iov_base: start.cast_mut().cast(), iov_len }];
        // SAFETY: `self.region` keeps the memory allocated. The kernel accesses only the parts that requests own.
        let result = unsafe { self.ring.get_ref().submitter().register_buffers_update(0, &buffer, None) };
        self.is_registered = result.inspect_err(|error| tracing::debug!(%error, "cannot register buffers")).is_ok();
        self.region = region;
    }

    /// Submits the new requests with one system call, which may block. What the kernel does not take stays queued.
    pub fn submit(&self) {
        self.enter(0);
    }

    fn enter(&self, completions: usize) {
        if let Err(error) = self.ring.get_ref().submit_and_wait(completions) {
            tracing::debug!(%error, "io_uring_enter failed and will be repeated");
            std::thread::sleep(RETRY_DELAY);
        }
    }

    fn complete(&mut self) {
        for completion in self.ring.get_mut().completion() {
            let index = completion.user_data() as usize;
            if let Some(request) = self.slots[index].take() {
                self.free.push(index);
                self.has_event |= request.op.len() <= MAX_POLLED_BYTES;
                request.complete(completion.result());
            }
        }
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        while self.is_busy() {
            self.enter(1);
            self.complete();
        }
    }
}
