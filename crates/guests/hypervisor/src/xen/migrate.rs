//! Live migration, from `xl migrate` to `xl restore`.
//!
//! On its own, `xl migrate` would start the guest on the destination and destroy it here. But it first asks the other
//! side for permission, over two pipes to a transport command. Our command, the *holder*, only sleeps and keeps the
//! pipes open. The driver opens them through `/proc`, sends the destination's greeting, relays the memory, and never
//! gives permission. So `xl` waits with the suspended guest until the driver either resumes it, by killing the holder,
//! or destroys it, by killing `xl` first. A daemon crash changes nothing about that.
//!
//! The destination feeds the memory to `xl restore`, which creates a paused domain with the destination's own
//! configuration. A one-byte reply confirms that.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::Signal;
use nix::unistd::pipe2;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::watch;
use tokio::time::Instant;
use vm_handle::ProcessId;

use super::run::{Moving, Run};
use super::{Inner, disks, run, xl};
use crate::error::{Error, Result, with_causes};
use crate::logs::StartLog;
use crate::migration::{MigrateOptions, Migrated, MigrationPhase, MigrationProgress, socket};
use crate::state::{EventKind, LiveState};

/// The receiver's greeting, which makes `xl migrate` start.
const GREETING: &[u8] = b"xl migration receiver ready, send binary domain data.\n";
/// The destination's reply on success. Anything else is an error message.
const DONE: u8 = 0;
/// The holder's shell command. It writes its PID from a subshell, so that its own output is the pipe whenever the PID
/// can be read.
const HOLDER: &str = "(echo $$>\"$HOLDER\");exec sleep infinity";
/// The file in a run's directory that records the sending processes.
const SENDER: &str = "sender.json";
/// The buffer and pipe size in bytes. Small buffers make a migration several times slower.
const BUFFER_SIZE: usize = 1 << 20;
/// How often progress is polled.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long `xl` may take to start sending, or to resume a guest.
const SENDER_TIMEOUT: Duration = Duration::from_secs(30);

/// The processes that control a guest during and after an outgoing migration.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Sender {
    xl: ProcessId,
    /// `None` until `xl` has started the holder; it has not touched the guest before that.
    holder: Option<ProcessId>,
}

impl Sender {
    /// Kills the holder, which makes `xl` resume the guest here, and waits for that.
    async fn resume_guest(&self) -> io::Result<()> {
        let xl = self.xl.open()?;
        if let Some(ends) = self.holder.as_ref().unwrap_or(&self.xl).open()? {
            ends.signal(Signal::SIGKILL)?;
        }
        match xl {
            None => Ok(()),
            Some(xl) => {
                tokio::time::timeout(SENDER_TIMEOUT, xl.exited()).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
            }
        }
    }

    /// Kills both processes, `xl` first so that it cannot resume the guest.
    async fn end(&self) -> io::Result<()> {
        for process in [Some(&self.xl), self.holder.as_ref()].into_iter().flatten() {
            if let Some(process) = process.open()? {
                process.signal(Signal::SIGKILL)?;
                let _ = tokio::time::timeout(SENDER_TIMEOUT, process.exited()).await;
            }
        }
        Ok(())
    }
}

/// The pipes to `xl`.
pub(super) struct Pipes {
    pub memory: pipe::Receiver,
    answers: pipe::Sender,
    holder: ProcessId,
}

fn memory_path(holder: &ProcessId) -> PathBuf {
    format!("/proc/{}/fd/0", holder.pid).into()
}

impl Pipes {
    /// Opens the holder's pipes.
    fn of(holder: ProcessId) -> io::Result<Self> {
        let memory = pipe::OpenOptions::new().open_receiver(memory_path(&holder))?;
        let answers = pipe::OpenOptions::new().open_sender(format!("/proc/{}/fd/1", holder.pid))?;
        Ok(Self { memory, answers, holder })
    }

    /// Opens the pipes of a run whose `xl` waits for the greeting.
    pub fn reopen(run: &Run) -> io::Result<Self> {
        let holder = run.dir.read_back::<Sender>(SENDER).map_err(io::Error::other)?.and_then(|sender| sender.holder);
        match holder {
            Some(holder) if holder.open()?.is_some() => Self::of(holder),
            _ => Err(io::Error::other("xl has ended")),
        }
    }

    /// Returns where another process can open the memory's pipe, while the holder lives.
    pub fn memory_path(&self) -> PathBuf {
        memory_path(&self.holder)
    }

    /// Kills the holder, so that the pipes close with their reader and `xl` then resumes the guest.
    pub fn end_holder(&self) -> io::Result<()> {
        self.holder.open()?.map_or(Ok(()), |holder| holder.signal(Signal::SIGKILL))
    }

    /// Sends the greeting, which starts the transfer. The second pipe must stay open until `xl` has read it.
    pub async fn greet(mut self) -> io::Result<(pipe::Receiver, pipe::Sender)> {
        self.answers.write_all(GREETING).await?;
        Ok((self.memory, self.answers))
    }
}

/// Why an outgoing migration did not complete.
enum Failure {
    Cancelled,
    Failed(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Failed(error.to_string())
    }
}

fn failed(run: &Run, phase: MigrationPhase, reason: impl Into<String>) -> Error {
    let (instance, run) = (run.record.instance.clone(), run.record.run.clone());
    Error::Migration { instance, run, phase, reason: reason.into() }
}

/// Copies until the end of `from`, counting the bytes and limiting the rate.
async fn relay(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    relayed: &AtomicU64,
    max_rate: Option<u64>,
) -> io::Result<()> {
    let begun = Instant::now();
    let mut buffer = vec![0; BUFFER_SIZE];
    loop {
        let n = from.read(&mut buffer).await?;
        if n == 0 {
            return to.flush().await;
        }
        to.write_all(&buffer[..n]).await?;
        let total = relayed.fetch_add(n as u64, Ordering::Relaxed) + n as u64;
        if let Some(max_rate) = max_rate {
            tokio::time::sleep_until(begun + Duration::from_secs_f64(total as f64 / max_rate.max(1) as f64)).await;
        }
    }
}

impl Inner {
    /// Runs the source side of a migration.
    pub(super) async fn migrate_out(
        &self,
        run: &Run,
        stream: OwnedFd,
        options: &MigrateOptions,
        progress: &watch::Sender<MigrationProgress>,
    ) -> Result<Migrated> {
        let begun = Instant::now();
        {
            let _lock = run.lock.lock().await;
            // The guest must be running: it cooperates in its suspension, and Xen rejects page tables caught in
            // mid-update.
            if run.state() != LiveState::Running || run.is_in_session() {
                return Err(run.running().wrong_state("migrate"));
            }
            run.set_moving(Some(Moving::Sending))?;
            run.cancelled.send_replace(false);
        }
        let log = StartLog::from_now(self.config.log_dir.join(format!("{}.log", run.record.instance)));
        let mut phase = MigrationPhase::Setup;
        let sent = async {
            let pipes = self.start_sending(run, &["migrate"]).await?;
            let setup_ms = begun.elapsed().as_millis() as u64;
            phase = MigrationPhase::Transfer;
            let (bytes, stopped) = send(run, pipes, stream, options, progress, &mut phase).await?;
            disks::flush_writes(run).await.map_err(|error| Failure::Failed(with_causes(&error)))?;
            let downtime_ms = stopped.map_or(0, |stopped| stopped.elapsed().as_millis() as u64);
            let total_ms = begun.elapsed().as_millis() as u64;
            Ok::<_, Failure>(Migrated { total_ms, downtime_ms, setup_ms, bytes, guest: LiveState::Running })
        };
        let mut cancelled = run.cancelled.subscribe();
        let sent = tokio::select! {
            sent = tokio::time::timeout(options.timeout, sent) => sent.unwrap_or_else(|_| {
                Err(Failure::Failed(format!("it was not done within {:?} and was cancelled", options.timeout)))
            }),
            Ok(_) = cancelled.wait_for(|cancelled| *cancelled) => Err(Failure::Cancelled),
            reason = run.exit.wait() => return Err(failed(run, MigrationPhase::Transfer, format!("the run has ended: {reason:?}"))),
        };
        let _lock = run.lock.lock().await;
        match sent {
            Ok(migrated) => {
                run.set_moving(Some(Moving::Sent))?;
                run.emit(EventKind::MigratedOut);
                Ok(migrated)
            }
            Err(failure) => {
                let kept = self.take_back(run).await;
                Err(match (failure, kept) {
                    (_, Err(error)) => error,
                    (Failure::Cancelled, Ok(())) => {
                        let (instance, run) = (run.record.instance.clone(), run.record.run.clone());
                        Error::Cancelled { instance, run, phase }
                    }
                    (Failure::Failed(reason), Ok(())) => failed(run, phase, with_xl_log(reason, &log)),
                })
            }
        }
    }

    /// Starts an `xl` command that sends memory, and returns once it waits for the greeting. Its processes are recorded
    /// even on failure.
    pub(super) async fn start_sending(&self, run: &Run, how: &[&str]) -> io::Result<Pipes> {
        let ours = |error: Error| io::Error::other(with_causes(&error));
        // An earlier sender may still be running; stop it before its record is overwritten.
        if let Some(earlier) = run.dir.read_back::<Sender>(SENDER).map_err(ours)? {
            earlier.resume_guest().await?;
        }
        let pid_file = run.dir.path().join("holder");
        let _ = std::fs::remove_file(&pid_file);
        let path = self.config.log_dir.join(format!("{}.log", run.record.instance));
        let (log, _) = StartLog::open(Some(path), &run.dir).map_err(ours)?;
        let mut command = xl::command(&self.config.xl, &[how, &["-s", "", &run.record.name, HOLDER]].concat());
        command.env("HOLDER", &pid_file).stdout(Stdio::from(log.try_clone()?)).stderr(log);
        let mut child = command.spawn()?;
        let xl = ProcessId::of(child.id().unwrap_or_default() as i32)?;
        run.dir.write(SENDER, &Sender { xl: xl.clone(), holder: None }).map_err(ours)?;
        let deadline = Instant::now() + SENDER_TIMEOUT;
        let holder = loop {
            let output = std::fs::read_to_string(&pid_file).unwrap_or_default();
            if let Some(pid) = output.strip_suffix('\n').and_then(|pid| pid.parse().ok()) {
                break ProcessId::of(pid)?;
            }
            if let Some(status) = child.try_wait()? {
                return Err(io::Error::other(format!("xl ended with {status}")));
            }
            if Instant::now() > deadline {
                return Err(io::Error::other("xl did not start sending"));
            }
            tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
        };
        // Its exit is observed through a pidfd, but it still has to be reaped.
        tokio::spawn(async move { child.wait().await });
        run.dir.write(SENDER, &Sender { xl, holder: Some(holder.clone()) }).map_err(ours)?;
        Pipes::of(holder)
    }

    /// Resumes a guest on this node during or after an outgoing migration. No other operation may be changing the
    /// domain.
    pub(super) async fn take_back(&self, run: &Run) -> Result<()> {
        let what = format!("take the guest of instance {} back from xl", run.record.instance);
        if let Some(sender) = run.dir.read_back::<Sender>(SENDER)? {
            sender.resume_guest().await.map_err(Error::io(what.clone()))?;
            let _ = std::fs::remove_file(run.dir.path().join(SENDER));
        }
        if run.is_suspended() {
            let source = io::Error::other("xl did not resume it, see its log; 'cardume instance reboot' restarts it");
            return Err(Error::io(what)(source));
        }
        run.set_moving(None)
    }

    /// Kills the processes of an outgoing migration without resuming the guest.
    pub(super) async fn abandon(&self, run: &Run) {
        let ended = match run.dir.read_back::<Sender>(SENDER) {
            Ok(Some(sender)) => sender.end().await,
            _ => return,
        };
        if let Err(error) = ended {
            tracing::warn!(instance = run.record.instance, %error, "cannot kill the processes that sent a guest's memory");
        }
    }

    /// Runs the destination side of a migration.
    pub(super) async fn accept(&self, run: &Run, stream: OwnedFd, timeout: Duration) -> Result<()> {
        let _lock = run.lock.lock().await;
        if run.moving() != Some(Moving::Incoming) {
            return Err(run.running().wrong_state("receive the memory of"));
        }
        let received = async {
            let stream = socket(stream)?;
            let (mut from, mut to) = stream.into_split();
            // Create nothing until data arrives.
            from.readable().await?;
            let (memory, end) = pipe2(OFlag::O_CLOEXEC)?;
            enlarge_pipe(&end);
            let end = pipe::Sender::from_owned_fd(end)?;
            let config = run::config(&run.dir);
            let config = config.to_string_lossy();
            let arguments = ["restore", "-p", "-e", &config, "/proc/self/fd/0"];
            let relayed = AtomicU64::new(0);
            let made = {
                let making = self.create_domain(run, &arguments, Some(memory.into()), timeout);
                let relaying = async {
                    // On any error here, `xl` sees a truncated stream and fails.
                    let _ = relay(&mut from, end, &relayed, None).await;
                    std::future::pending::<()>().await
                };
                tokio::select! {
                    made = making => made.map_err(|error| with_causes(&error)),
                    () = relaying => Ok(()),
                }
            };
            let answer = made.as_ref().map_or_else(|error| error.as_bytes(), |()| &[DONE]);
            let _ = to.write_all(answer).await;
            io::Result::Ok(made)
        };
        let mut cancelled = run.cancelled.subscribe();
        let received = tokio::select! {
            received = tokio::time::timeout(timeout, received) => received,
            Ok(_) = cancelled.wait_for(|cancelled| *cancelled) => Ok(Err(io::Error::other("the run was ended"))),
        };
        let reason = match received {
            Ok(Ok(Ok(()))) => {
                run.set_moving(None)?;
                run.emit(EventKind::MigratedIn);
                return Ok(());
            }
            Ok(Ok(Err(reason))) => reason,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("the memory was not here within {timeout:?}"),
        };
        // The run is useless now.
        run.exit.mark_killed();
        Err(failed(run, MigrationPhase::Receive, reason))
    }
}

/// Enlarges a pipe's buffer, as an optimization.
fn enlarge_pipe(pipe: &impl std::os::fd::AsFd) {
    let _ = fcntl(pipe, FcntlArg::F_SETPIPE_SZ(BUFFER_SIZE as i32));
}

/// Relays the memory to the destination and waits for its reply. Returns the bytes sent and when the guest was
/// suspended.
async fn send(
    run: &Run,
    pipes: Pipes,
    stream: OwnedFd,
    options: &MigrateOptions,
    progress: &watch::Sender<MigrationProgress>,
    phase: &mut MigrationPhase,
) -> Result<(u64, Option<Instant>), Failure> {
    let total = run.record.memory_mib << 20;
    let relayed = AtomicU64::new(0);
    enlarge_pipe(&pipes.memory);
    let (memory, _answers) = pipes.greet().await?;
    let (mut answers, to) = socket(stream)?.into_split();
    let sending = async {
        relay(memory, to, &relayed, options.max_bandwidth).await?;
        // The stream ends only if `xl` exits.
        Err::<(), _>(io::Error::other("xl ended"))
    };
    let answer = async {
        let mut answer = Vec::new();
        // Do not wait for end of stream after a success byte: it may not come.
        if answers.read_buf(&mut answer).await? > 0 && answer[0] != DONE {
            answers.read_to_end(&mut answer).await?;
        }
        match answer.first() {
            Some(&DONE) => Ok(()),
            Some(_) => Err(io::Error::other(format!("the destination says: {}", String::from_utf8_lossy(&answer)))),
            None => Err(io::Error::other("the destination went away")),
        }
    };
    let mut stopped = None;
    let watching = async {
        loop {
            tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
            let transferred = relayed.load(Ordering::Relaxed);
            if stopped.is_none() && run.is_suspended() {
                stopped = Some(Instant::now());
                *phase = MigrationPhase::Switchover;
            }
            let remaining = total.saturating_sub(transferred);
            let switching = stopped.is_some();
            progress.send_replace(MigrationProgress { transferred, remaining, total, dirty_rate: 0, switching });
        }
    };
    tokio::select! {
        biased;
        answer = answer => answer?,
        sent = sending => sent?,
        () = watching => {}
    }
    Ok((relayed.load(Ordering::Relaxed), stopped))
}

/// Appends the end of `xl`'s log to a reason.
fn with_xl_log(reason: String, log: &StartLog) -> String {
    let output = log.last_lines();
    if output.is_empty() { reason } else { format!("{reason}; the last output of xl:\n{output}") }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_frozen_sender_is_read_and_written_as_it_was() {
        let dir = crate::rundir::RunDir::at(frozen::path(1, "node/run/xen-pvm/run-7"));
        let sender: super::Sender = dir.read_back(super::SENDER).unwrap().unwrap();
        assert_eq!(serde_json::json!(sender), frozen::json(&dir.path().join(super::SENDER)));
    }
}
