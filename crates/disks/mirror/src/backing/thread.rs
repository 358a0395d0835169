//! The thread of a replica.
//!
//! It owns a single-threaded runtime and an io_uring. The runtime has the replica's engine, its replication connections
//! and its NBD clients, so a request stays on one thread from the socket to the backing device and back. The loop runs
//! the tasks that are ready, and then submits all the I/O that they have queued. With nothing left to do, it may
//! [poll](Polling) before it sleeps.
//!
//! The runtime's blocking threads do what the ring does not, and everything if the kernel refuses io_uring. Replicas
//! share no threads, so a hung device delays no other.
//!
//! # Blocked submissions
//! A submission can block, for example when the file system has to read an extent tree from a device that hangs. The
//! engine must go on, to answer its peers and to fail the device after `t_disk` (S7). So the loop submits outside the
//! runtime, and a *spare* thread runs the runtime for as long as a submission is blocked.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Once};
use std::task::{Context, Poll, Waker};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Notify, oneshot};

use super::polling::Polling;
use super::uring::{Queue, Ring};

/// Interval at which the spare thread checks a busy replica's thread. Twice this is well below `t_peer`.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Maximum number of tasks that run between two submissions.
const TASKS_PER_SUBMISSION: u32 = 16;

/// A replica's thread. When this is dropped, the thread waits for its I/O, drops its tasks and exits.
#[derive(Debug)]
pub struct ReplicaThread {
    runtime: Handle,
    pub(super) queue: Option<Queue>,
    poll_max_micros: Arc<AtomicU64>,
    /// Dropped to stop the thread.
    _running: oneshot::Sender<()>,
}

impl ReplicaThread {
    /// Starts the thread. It and its auxiliary threads call `on_start` first.
    pub async fn start(on_start: fn()) -> io::Result<Self> {
        let (started, result) = oneshot::channel();
        thread::Builder::new().name("replica".to_owned()).spawn(move || {
            on_start();
            match Executor::new(on_start) {
                Ok(executor) => run(&executor, started),
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        result.await.map_err(io::Error::other)?
    }

    /// Returns the thread's runtime.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Sets for how long the thread may poll before it sleeps. At first it never polls.
    pub fn set_poll_max(&self, limit: Duration) {
        self.poll_max_micros.store(limit.as_micros() as u64, Ordering::Relaxed);
    }

    /// Whether the kernel has provided an io_uring.
    pub fn has_io_uring(&self) -> bool {
        self.queue.is_some()
    }
}

fn run(executor: &Executor, started: oneshot::Sender<io::Result<ReplicaThread>>) {
    static WARNING: Once = Once::new();
    let runtime = &executor.shared.runtime;
    let created = runtime.block_on(async { Ring::new() }).inspect_err(|error| {
        WARNING
            .call_once(|| tracing::warn!(%error, "cannot use io_uring: mirrored disks use threads, which is slower"));
    });
    let (mut ring, queue) = created.ok().unzip();
    let (running, mut stopped) = oneshot::channel();
    let poll_max_micros = Arc::new(AtomicU64::new(0));
    let waker = Waker::noop().clone();
    POLLER.set(Some(Poller {
        polling: Polling::default(),
        origin: Instant::now(),
        max_micros: poll_max_micros.clone(),
        awaits_device: false,
        waker,
    }));
    let _ = started.send(Ok(ReplicaThread {
        runtime: runtime.handle().clone(),
        queue,
        poll_max_micros,
        _running: running,
    }));
    let mut recycling = pin!(nbd::buffer::recycle());
    while runtime.block_on(async {
        tokio::select! {
            biased;
            _ = &mut stopped => false,
            () = poll_fn(|context| ring.as_mut().map_or(Poll::Pending, |ring| poll_ring(ring, context))) => true,
            never = &mut recycling => match never {},
        }
    }) {
        executor.may_block(|| ring.iter().for_each(Ring::submit));
    }
    POLLER.set(None);
    executor.may_block(|| drop(ring));
}

thread_local! {
    /// Set on a replica's thread, but not on its spare, which therefore never polls.
    static POLLER: RefCell<Option<Poller>> = const { RefCell::new(None) };
}

struct Poller {
    polling: Polling,
    origin: Instant,
    max_micros: Arc<AtomicU64>,
    awaits_device: bool,
    /// Wakes the loop in [`run`].
    waker: Waker,
}

fn poll_ring(ring: &mut Ring, context: &mut Context<'_>) -> Poll<()> {
    let has_requests = ring.poll(context);
    POLLER.with_borrow_mut(|poller| {
        let Some(poller) = poller else { return };
        poller.awaits_device = ring.is_busy();
        poller.waker.clone_from(context.waker());
        if let Some(awaited) = ring.take_event() {
            let limit = Duration::from_micros(poller.max_micros.load(Ordering::Relaxed));
            poller.polling.on_event(poller.origin.elapsed(), awaited, limit);
        }
    });
    has_requests
}

/// Runs when no task is ready. A runtime that has been woken checks its sockets, timers and ring without sleeping.
fn before_sleep() {
    POLLER.with_borrow_mut(|poller| {
        if let Some(poller) = poller
            && poller.polling.should_poll(poller.origin.elapsed())
        {
            // The hypervisor that was just woken may be waiting for this CPU.
            thread::yield_now();
            poller.waker.wake_by_ref();
        }
    });
}

/// A completion ends the thread's sleep like a signal, and the runtime would need another system call to learn why.
fn after_sleep() {
    POLLER.with_borrow(|poller| {
        poller.iter().filter(|poller| poller.awaits_device).for_each(|poller| poller.waker.wake_by_ref());
    });
}

/// A single-threaded runtime with a spare thread.
struct Executor {
    shared: Arc<Shared>,
    spare: JoinHandle<()>,
}

struct Shared {
    runtime: Runtime,
    /// Counts the beginnings and the ends of calls that may block, so it is odd during one.
    calls: AtomicU64,
    returned: Notify,
    stopped: AtomicBool,
}

impl Executor {
    fn new(on_start: fn()) -> io::Result<Self> {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .event_interval(TASKS_PER_SUBMISSION)
            .thread_name("replica-io")
            .on_thread_start(on_start)
            .on_thread_park(before_sleep)
            .on_thread_unpark(after_sleep)
            .build()?;
        let shared = Arc::new(Shared { runtime, calls: 0.into(), returned: Notify::new(), stopped: false.into() });
        let watched = shared.clone();
        let spare = thread::Builder::new().name("replica-spare".to_owned()).spawn(move || {
            on_start();
            watched.run_spare();
        })?;
        Ok(Self { shared, spare })
    }

    /// Makes a call that normally returns at once. If it does not, the runtime's tasks continue on the spare thread.
    fn may_block(&self, call: impl FnOnce()) {
        self.shared.calls.fetch_add(1, Ordering::SeqCst);
        self.spare.thread().unpark();
        call();
        self.shared.calls.fetch_add(1, Ordering::SeqCst);
        self.shared.returned.notify_one();
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::SeqCst);
        self.spare.thread().unpark();
    }
}

impl Shared {
    fn run_spare(&self) {
        while !self.stopped.load(Ordering::SeqCst) {
            let seen = self.calls.load(Ordering::SeqCst);
            let unchanged = || self.calls.load(Ordering::SeqCst) == seen;
            thread::sleep(CHECK_INTERVAL);
            if seen.is_multiple_of(2) {
                // This returns at once if a call has begun in the meantime.
                thread::park();
            } else if unchanged() {
                self.runtime.block_on(async {
                    while unchanged() {
                        self.returned.notified().await;
                    }
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn tasks_and_timers_run_while_a_call_blocks() {
        let executor = Executor::new(|| {}).unwrap();
        for _ in 0..3 {
            let (unblock, blocked) = mpsc::channel();
            let task = executor.shared.runtime.spawn(async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                unblock.send(()).unwrap();
                tokio::time::sleep(3 * CHECK_INTERVAL).await;
            });
            executor.may_block(|| blocked.recv_timeout(Duration::from_secs(20)).expect("the task did not run"));
            executor.shared.runtime.block_on(task).unwrap();
        }
    }
}
