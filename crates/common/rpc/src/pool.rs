//! Thread pools for futures whose work grows with the request or the cluster, so that they cannot delay heartbeats.
//!
//! Only the polling moves. Sockets, timers and spawned tasks still belong to the caller's runtime, so a connection that
//! such a future opens never depends on these threads. A [standalone](Pool::standalone) pool is the exception.

use std::pin::Pin;
use std::sync::OnceLock;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{JoinHandle, JoinSet};

/// Client requests, including those forwarded by other nodes.
pub static REQUESTS: Pool = Pool::new("requests", 2, || {});
/// Large messages between nodes.
pub static MESSAGES: Pool = Pool::new("messages", 2, || {});

/// Size in bytes from which a message counts as large.
pub const LARGE: usize = 64 << 10;

/// A lazily started thread pool.
#[derive(Debug)]
pub struct Pool {
    name: &'static str,
    threads: usize,
    on_start: fn(),
    /// Whether the pool also owns the sockets, timers and tasks that its futures create.
    standalone: bool,
    runtime: OnceLock<Runtime>,
}

impl Pool {
    /// Creates a pool whose threads are named `name` and call `on_start` when they start.
    pub const fn new(name: &'static str, threads: usize, on_start: fn()) -> Self {
        Self { name, threads, on_start, standalone: false, runtime: OnceLock::new() }
    }

    /// Creates a pool that is a runtime of its own: whatever its futures open or spawn stays on its threads.
    pub const fn standalone(name: &'static str, threads: usize, on_start: fn()) -> Self {
        Self { name, threads, on_start, standalone: true, runtime: OnceLock::new() }
    }

    /// Returns the runtime that owns what a future of this pool opens or spawns.
    fn owner(&self) -> Handle {
        if self.standalone { self.handle() } else { Handle::current() }
    }

    fn handle(&self) -> Handle {
        let runtime = self.runtime.get().or_else(|| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(self.threads).thread_name(self.name).on_thread_start(self.on_start);
            if self.standalone {
                builder.enable_all();
            }
            let built = builder.build().inspect_err(|error| {
                tracing::warn!(%error, pool = self.name, "cannot start the thread pool; using the main runtime");
            });
            if let Err(surplus) = self.runtime.set(built.ok()?) {
                surplus.shutdown_background();
            }
            self.runtime.get()
        });
        runtime.map_or_else(Handle::current, |runtime| runtime.handle().clone())
    }

    /// Runs a future to completion, even if the handle is dropped.
    pub fn spawn<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.handle().spawn(in_runtime(self.owner(), Box::pin(future)))
    }

    /// Runs a future as one of `tasks`.
    pub fn spawn_in<T: Send + 'static>(
        &self,
        tasks: &mut JoinSet<T>,
        future: impl Future<Output = T> + Send + 'static,
    ) {
        tasks.spawn_on(in_runtime(self.owner(), Box::pin(future)), &self.handle());
    }

    /// Runs blocking work on a further thread of this pool. It waits neither for the pool's futures nor for the blocking
    /// threads of the caller's runtime.
    pub fn spawn_blocking(&self, work: impl FnOnce() + Send + 'static) {
        drop(self.handle().spawn_blocking(work));
    }

    /// Runs a future, and cancels it if the caller is dropped. A panic is propagated.
    pub async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let mut task = JoinSet::new();
        self.spawn_in(&mut task, future);
        match task.join_next().await.map(|ended| ended.map_err(tokio::task::JoinError::try_into_panic)) {
            Some(Ok(result)) => result,
            Some(Err(Ok(panic))) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and will drop the caller.
            _ => std::future::pending().await,
        }
    }
}

/// The future is boxed, because tokio's code for a task is compiled again for each type of future.
async fn in_runtime<T>(caller_runtime: Handle, mut future: Pin<Box<dyn Future<Output = T> + Send>>) -> T {
    std::future::poll_fn(|context| {
        let _entered = caller_runtime.enter();
        future.as_mut().poll(context)
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    /// The runtime of this test has one thread.
    #[tokio::test]
    async fn a_future_that_blocks_leaves_its_callers_thread_free_for_what_it_spawns() {
        let spawned_on = REQUESTS.run(async {
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(std::thread::current().id()) });
            receiver.recv().unwrap()
        });
        assert_eq!(spawned_on.await, std::thread::current().id());
    }

    #[tokio::test]
    async fn a_future_ends_with_its_caller() {
        let (begin, begun) = oneshot::channel();
        let (held, dropped) = oneshot::channel::<()>();
        let caller = tokio::spawn(REQUESTS.run(async move {
            let _held = held;
            begin.send(()).unwrap();
            std::future::pending::<()>().await;
        }));
        begun.await.unwrap();
        caller.abort();
        dropped.await.unwrap_err();
    }

    #[tokio::test]
    async fn a_standalone_pool_keeps_spawned_tasks_and_their_timers() {
        static POOL: Pool = Pool::standalone("standalone", 1, || {});
        let spawned = async {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            std::thread::current().name().map(str::to_owned)
        };
        let thread = POOL.run(async { tokio::spawn(spawned).await }).await.unwrap();
        assert_eq!(thread.as_deref(), Some("standalone"));
    }
}
