//! A live QEMU: its process, QMP connection, console and state.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use nix::sys::signal::Signal;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::task::AbortHandle;
use vm_handle::{Pidfd, ProcessId};

use super::disk_usage::Sampler;
use super::guest_agent::GuestAgent;
use super::qmp::Qmp;
use super::run_state::RunState;
use super::rundir::{QMP, Record, RunDir, SERIAL};
use super::status::{QueryOutcome, Status, stop_reason};
use super::{COMMAND_TIMEOUT, QUIT_TIMEOUT};
use crate::console::Hub;
use crate::error::{Error, QmpError, Result, with_causes};
use crate::logs::StartLog;
use crate::state::{Event, LiveState, Running, StopReason};
use crate::table::{Entry, Exit};

/// The initial delay before retrying a query or a connection.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(2);
/// The maximum of that delay, which doubles each time.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long to wait for QEMU's last events after it has exited. They are already in our socket.
const EVENT_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Run {
    pub record: Record,
    pub dir: RunDir,
    pub process: ProcessId,
    pub pidfd: Pidfd,
    pub console: Option<Arc<Hub>>,
    pub guest_agent: Option<GuestAgent>,
    pub sampler: Sampler,
    /// Excludes a capture from the operations that need the original block graph.
    pub block_graph: tokio::sync::Mutex<()>,
    /// QEMU's log since this daemon has known the run.
    pub log: StartLog,
    link: Mutex<Link>,
    pub status: Arc<Status>,
    /// The last migration was cancelled.
    pub cancelled: AtomicBool,
    pub exit: Exit,
    /// Keeps the thread with which the QEMU of a trial or a boot test ends.
    pub parent: Option<oneshot::Sender<()>>,
    console_task: Option<AbortHandle>,
}

/// The connection to QEMU's monitor.
#[derive(Debug)]
struct Link {
    qmp: Qmp,
    /// `None` if there was no connection.
    task: Option<AbortHandle>,
}

impl Link {
    async fn open(dir: &RunDir, status: &Arc<Status>, instance: &str) -> Result<Link> {
        let stream = connect(dir, QMP, instance).await?;
        let event_status = Arc::clone(status);
        let (qmp, task) = Qmp::open(stream, instance, move |event| event_status.apply_event(&event));
        Ok(Link { qmp, task: Some(task) })
    }
}

async fn connect(dir: &RunDir, socket: &str, instance: &str) -> Result<UnixStream> {
    let path = dir.socket(socket);
    let what = format!("connect to {} of instance {instance}", path.display());
    UnixStream::connect(path).await.map_err(Error::io(what))
}

impl Entry for Run {
    fn run(&self) -> &str {
        &self.record.run
    }

    fn instance(&self) -> &str {
        &self.record.instance
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        // Close the sockets so that the next daemon can connect. The guest keeps running.
        for task in self.link.lock().task.iter().chain(&self.console_task) {
            task.abort();
        }
    }
}

impl Run {
    /// Connects to QEMU's sockets, without waiting for it to answer. `backlog` is earlier console output.
    ///
    /// A run whose monitor can't be reached is unmanaged: its process is still watched, paused by the guard, and killed
    /// on request.
    pub async fn connect(
        record: Record,
        dir: RunDir,
        process: ProcessId,
        pidfd: Pidfd,
        backlog: &[u8],
        log: StartLog,
        events: broadcast::Sender<Event>,
    ) -> Run {
        let status = Arc::new(Status::new(&record.instance, &record.run, events));
        if dir.is_in_session() {
            status.set_in_session(true);
        }
        let link = Link::open(&dir, &status, &record.instance).await.unwrap_or_else(|error| {
            status.lose_control(with_causes(&error));
            Link { qmp: Qmp::lost(&record.instance, with_causes(&error)), task: None }
        });
        let (mut console, mut console_task) = (None, None);
        if record.serial
            && let Ok(stream) = connect(&dir, SERIAL, &record.instance).await
        {
            let (hub, typed) = Hub::new(backlog);
            console_task = Some(tokio::spawn(serve(stream, Arc::clone(&hub), typed)).abort_handle());
            console = Some(hub);
        }
        Run {
            guest_agent: GuestAgent::of(&dir),
            sampler: Sampler::default(),
            block_graph: Default::default(),
            record,
            dir,
            process,
            pidfd,
            console,
            log,
            link: Mutex::new(link),
            status,
            cancelled: AtomicBool::new(false),
            exit: Exit::pending(),
            parent: None,
            console_task,
        }
    }

    pub fn qmp(&self) -> Qmp {
        self.link.lock().qmp.clone()
    }

    /// Executes a command without arguments.
    pub async fn execute(&self, command: &str, timeout: Duration) -> Result<Value, QmpError> {
        self.qmp().execute(command, Value::Null, timeout).await
    }

    /// Queries QEMU's state, which is otherwise derived from events. `timeout` applies to each query.
    pub async fn refresh(&self, timeout: Duration) -> Result<(), QmpError> {
        let mut delay = INITIAL_RETRY_DELAY;
        loop {
            let changes = self.status.changes();
            let status = self.execute("query-status", timeout).await?;
            let migration = self.execute("query-migrate", timeout).await?;
            let status_of = |answer: &Value| answer["status"].as_str().unwrap_or_default().to_owned();
            if self.status.apply_query(changes, &status_of(&status), &status_of(&migration)) == QueryOutcome::Settled {
                return Ok(());
            }
            tokio::time::sleep(delay).await;
            delay = MAX_RETRY_DELAY.min(delay * 2);
        }
    }

    /// Wakes the guest if it has suspended itself. It would ignore the power button, and stay stopped after a reset.
    pub async fn wake(&self) -> Result<(), QmpError> {
        if self.status.guest() != LiveState::Asleep {
            return Ok(());
        }
        // QEMU refuses this if the guest has just woken by itself.
        self.qmp().try_execute("system_wakeup", Value::Null, COMMAND_TIMEOUT).await
    }

    /// Returns QEMU's own state; `None` if that is not known to us.
    pub async fn run_state(&self) -> Result<Option<RunState>, QmpError> {
        Ok(self.execute("query-status", COMMAND_TIMEOUT).await?["status"].as_str().and_then(RunState::parse))
    }

    /// Keeps the state current: queries QEMU when events are not enough, and reconnects when the connection is lost.
    /// Drop it when the run has ended.
    pub async fn follow(&self) -> Infallible {
        let mut migrations = self.status.migrations();
        loop {
            // A QEMU stopped by a signal answers once it resumes.
            if let Ok(reply) = self.execute("query-balloon", Duration::MAX).await {
                self.status.apply_balloon(&reply);
            }
            if let Err(error) = self.refresh(Duration::MAX).await {
                tracing::debug!("cannot query QEMU's state: {error}");
            }
            self.recall_guest_end();
            // Kill it, so that it is restarted as after any other crash.
            if self.status.has_crashed()
                && let Err(error) = self.kill()
            {
                tracing::warn!("cannot kill a guest that has crashed: {error}");
            }
            // With `shutdown=pause` QEMU waits for this. Otherwise it is exiting already, and may not answer.
            if self.status.has_powered_off()
                && matches!(self.execute("quit", QUIT_TIMEOUT).await, Err(QmpError::TimedOut { .. }))
                && let Err(error) = self.kill()
            {
                tracing::warn!("cannot kill the QEMU of a guest that has powered off: {error}");
            }
            let qmp = self.qmp();
            tokio::select! {
                _ = migrations.changed() => {}
                () = qmp.closed() => self.reconnect().await,
            }
        }
    }

    async fn reconnect(&self) {
        let instance = &self.record.instance;
        let mut delay = INITIAL_RETRY_DELAY;
        loop {
            // An exiting QEMU also drops the connection, so wait before logging anything.
            tokio::time::sleep(delay).await;
            match Link::open(&self.dir, &self.status, instance).await {
                Ok(link) => {
                    tracing::warn!(instance, "reconnected to QEMU's monitor");
                    *self.link.lock() = link;
                    return;
                }
                Err(error) if delay == MAX_RETRY_DELAY => self.status.lose_control(with_causes(&error)),
                Err(error) => tracing::debug!(instance, "cannot reconnect to QEMU's monitor: {error}"),
            }
            delay = MAX_RETRY_DELAY.min(delay * 2);
        }
    }

    /// Returns the run's public description.
    pub fn running(&self) -> Running {
        Running {
            instance: self.record.instance.clone(),
            run: self.record.run.clone(),
            state: self.status.state(),
            memory_mib: self.record.memory_mib,
            balloon_mib: self.status.memory_mib().map_or(0, |has| self.record.memory_mib.saturating_sub(has)),
            vcpus: self.record.vcpus,
            vm_id: Some(self.process.clone().into()),
            machine: self.record.machine.clone(),
            since: self.record.since,
            unmanaged: self.status.unmanaged(),
            halt: self.console.as_ref().and_then(|hub| hub.halt()),
        }
    }

    /// Waits for the process to exit and returns why. Called once, by the run's supervisor.
    pub async fn outcome(&self) -> io::Result<StopReason> {
        self.pidfd.exited().await?;
        let exit = self.pidfd.reap();
        // If the connection outlives the process, use the events received so far.
        let _ = tokio::time::timeout(EVENT_DRAIN_TIMEOUT, self.qmp().closed()).await;
        if let Some(hub) = &self.console {
            hub.close();
        }
        Ok(stop_reason(self.status.shutdown().as_deref(), self.exit.is_killed(), exit))
    }

    pub fn kill(&self) -> Result<()> {
        self.signal(Signal::SIGKILL)
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        let what = format!("kill process {} of instance {}", self.process.pid, self.record.instance);
        self.pidfd.signal(signal).map_err(Error::io(what))
    }
}

/// Copies bytes between QEMU's serial port and the console hub.
async fn serve(stream: UnixStream, hub: Arc<Hub>, mut typed: mpsc::Receiver<Vec<u8>>) {
    let (mut from_guest, mut to_guest) = stream.into_split();
    let show = async {
        let mut buffer = vec![0; 4096];
        while let Ok(n @ 1..) = from_guest.read(&mut buffer).await {
            hub.publish(&buffer[..n]);
        }
    };
    // A guest that does not read blocks only input, not output.
    let type_in = async {
        while let Some(bytes) = typed.recv().await {
            if to_guest.write_all(&bytes).await.is_err() {
                break;
            }
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = show => {}
        () = type_in => {}
    }
    hub.close();
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::qemu::qmp::server::Server;
    use serde_json::json;
    use std::time::SystemTime;

    const HANG_TIMEOUT: Duration = Duration::from_secs(30);

    /// Answers the queries that `follow` makes after connecting.
    async fn answer(server: &mut Server, status: &str) {
        server.greet().await;
        reply_with_state(server, status).await;
    }

    async fn reply_with_state(server: &mut Server, status: &str) {
        for answer in [json!({}), json!({"status": status}), json!({})] {
            let question = server.receive().await;
            server.send(json!({"return": answer, "id": question["id"]})).await;
        }
    }

    /// Returns a run for this process, and the listener of its monitor socket.
    pub async fn run_of(root: &std::path::Path, pid: u32) -> (Run, tokio::net::UnixListener) {
        let dir = RunDir::of(root, "r1");
        dir.create().unwrap();
        let listener = dir.listen(QMP).unwrap();
        listener.set_nonblocking(true).unwrap();
        let listener = tokio::net::UnixListener::from_std(listener).unwrap();
        let record = Record {
            instance: "vm1".into(),
            run: "r1".into(),
            memory_mib: 1,
            vcpus: 1,
            machine: "pc".into(),
            serial: false,
            since: SystemTime::now(),
            arguments: vec![],
        };
        let process = ProcessId::of(pid as i32).unwrap();
        let pidfd = process.open().unwrap().unwrap();
        let log = StartLog::from_now(root.join("vm1.log"));
        let run = Run::connect(record, dir, process, pidfd, b"", log, broadcast::channel(16).0).await;
        (run, listener)
    }

    #[tokio::test]
    async fn a_guest_that_kvm_has_stopped_counts_as_crashed() {
        let root = tempfile::tempdir().unwrap();
        let qemu = tokio::process::Command::new("sleep").arg("600").kill_on_drop(true).spawn().unwrap();
        let (run, listener) = run_of(root.path(), qemu.id().unwrap()).await;
        let talk = async {
            let mut server = Server::accept(&listener).await;
            answer(&mut server, "running").await;
            while run.running().state != LiveState::Running {
                tokio::task::yield_now().await;
            }
            server.send(json!({"event": "STOP"})).await;
            reply_with_state(&mut server, "internal-error").await;
            run.outcome().await.unwrap()
        };
        let reason = tokio::select! {
            never = run.follow() => match never {},
            reason = tokio::time::timeout(HANG_TIMEOUT, talk) => reason.unwrap(),
        };
        assert!(matches!(&reason, StopReason::Crashed { how } if how.contains("internal error")), "{reason:?}");
    }

    #[tokio::test]
    async fn a_lost_monitor_is_connected_again_and_asked_what_was_missed() {
        let root = tempfile::tempdir().unwrap();
        let (run, listener) = run_of(root.path(), std::process::id()).await;
        let talk = async {
            let mut first = Server::accept(&listener).await;
            answer(&mut first, "paused").await;
            drop(first);
            let mut second = Server::accept(&listener).await;
            answer(&mut second, "running").await;
            let question = second.receive().await;
            assert_eq!(question["execute"], "cont");
            second.send(json!({"return": {}, "id": question["id"]})).await;
            second
        };
        let command = async {
            // A command sent before the reconnect would be lost, so wait for it.
            while run.running().state != LiveState::Running {
                tokio::task::yield_now().await;
            }
            run.execute("cont", HANG_TIMEOUT).await.unwrap();
        };
        tokio::select! {
            never = run.follow() => match never {},
            both = tokio::time::timeout(HANG_TIMEOUT, async { tokio::join!(talk, command) }) => drop(both.unwrap()),
        }
    }
}
