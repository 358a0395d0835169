//! Live migration, from `xl migrate` to `xl restore`.
//!
//! By itself `xl migrate` starts the guest at the destination and destroys it here. But it asks its other side for leave before
//! it does either, over two pipes to a command that it is given. That command only sleeps, and so holds the pipes; this driver
//! opens them through it, greets `xl` in the destination's place, carries the memory away, and never gives the leave. So `xl`
//! waits with the suspended guest until this driver takes it back, by ending the command, or destroys it, by ending `xl` first.
//! A daemon that dies changes nothing of that.
//!
//! The destination gives the memory to `xl restore`, which makes a paused domain of its own configuration and that memory.
//! One byte of answer says that it has.

use std::io;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::Signal;
use nix::unistd::pipe2;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::watch;
use tokio::time::Instant;

use super::run::{Moving, Run};
use super::{Inner, disks, run, xl};
use crate::error::{Error, Result, with_causes};
use crate::logs::{self, StartLog};
use crate::migration::{MigrateOptions, Migrated, MigrationPhase, MigrationProgress};
use crate::process::ProcessId;
use crate::state::{EventKind, LiveState};

/// What a destination says first, so that `xl migrate` begins.
const GREETING: &[u8] = b"xl migration receiver ready, send binary domain data.\n";
/// What a destination answers when it has everything; anything else is its last words.
const DONE: u8 = 0;
/// Waits with the pipes. It says its number from a subshell: its own output must be the pipe whenever somebody has read that.
const HOLDER: &str = "(echo $$>\"$HOLDER\");exec sleep infinity";
/// In a run's directory: who sends its memory.
const SENDER: &str = "sender.json";
/// Bytes on their way in one piece: with small ones it takes several times as long.
const PIECE: usize = 1 << 20;
/// How often it is looked how far the guest is.
const LOOK: Duration = Duration::from_millis(50);
/// How long `xl` may take to begin, and to give a guest back.
const PATIENCE: Duration = Duration::from_secs(30);

/// The processes that have a guest which is being sent, or was.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Sender {
    xl: ProcessId,
    /// `None` as long as `xl` has not begun, and so not touched the guest.
    holder: Option<ProcessId>,
}

impl Sender {
    /// Ends the holder: `xl` then lets the guest go on here. Returns when it has done so.
    async fn give_back(&self) -> io::Result<()> {
        let xl = self.xl.open()?;
        if let Some(ends) = self.holder.as_ref().unwrap_or(&self.xl).open()? {
            ends.signal(Signal::SIGKILL)?;
        }
        match xl {
            None => Ok(()),
            Some(xl) => {
                tokio::time::timeout(PATIENCE, xl.exited()).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
            }
        }
    }

    /// Ends both, `xl` first: it can't let the guest go on.
    async fn end(&self) -> io::Result<()> {
        for process in [Some(&self.xl), self.holder.as_ref()].into_iter().flatten() {
            if let Some(process) = process.open()? {
                process.signal(Signal::SIGKILL)?;
                let _ = tokio::time::timeout(PATIENCE, process.exited()).await;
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

impl Pipes {
    /// Opens those that a holder has.
    fn of(holder: ProcessId) -> io::Result<Self> {
        let memory = pipe::OpenOptions::new().open_receiver(format!("/proc/{}/fd/0", holder.pid))?;
        let answers = pipe::OpenOptions::new().open_sender(format!("/proc/{}/fd/1", holder.pid))?;
        Ok(Self { memory, answers, holder })
    }

    /// From now on they end with this daemon, and `xl` lets the guest go on then.
    pub fn end_holder(&self) -> io::Result<()> {
        self.holder.open()?.map_or(Ok(()), |holder| holder.signal(Signal::SIGKILL))
    }

    /// Lets memory come. The second pipe has to stay open until `xl` has read what was said.
    pub async fn greet(mut self) -> io::Result<(pipe::Receiver, pipe::Sender)> {
        self.answers.write_all(GREETING).await?;
        Ok((self.memory, self.answers))
    }
}

/// Why a sending ended without success.
enum Failure {
    Cancelled,
    Failed(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Failed(error.to_string())
    }
}

/// What is said of a migration that fails.
fn failed(run: &Run, phase: MigrationPhase, reason: impl Into<String>) -> Error {
    let (instance, run) = (run.record.instance.clone(), run.record.run.clone());
    Error::Migration { instance, run, phase, reason: reason.into() }
}

/// Copies until the end of `from`.
async fn carry(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    carried: &AtomicU64,
    most: Option<u64>,
) -> io::Result<()> {
    let begun = Instant::now();
    let mut buffer = vec![0; PIECE];
    loop {
        let n = from.read(&mut buffer).await?;
        if n == 0 {
            return to.flush().await;
        }
        to.write_all(&buffer[..n]).await?;
        let total = carried.fetch_add(n as u64, Ordering::Relaxed) + n as u64;
        if let Some(most) = most {
            tokio::time::sleep_until(begun + Duration::from_secs_f64(total as f64 / most.max(1) as f64)).await;
        }
    }
}

pub(super) fn socket(stream: OwnedFd) -> io::Result<UnixStream> {
    let stream = std::os::unix::net::UnixStream::from(stream);
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

impl Inner {
    /// The source's side, from the beginning to the end.
    pub(super) async fn migrate_out(
        &self,
        run: &Run,
        stream: OwnedFd,
        options: &MigrateOptions,
        progress: &watch::Sender<MigrationProgress>,
    ) -> Result<Migrated> {
        let begun = Instant::now();
        {
            let _alone = run.without_checkpoints().await;
            let _turn = run.turn.lock().await;
            // A guest takes part in being suspended, and Xen refuses page tables that were caught half changed: it has to run.
            if run.state() != LiveState::Running {
                return Err(run.wrong_state("migrate"));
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
            disks::settle(run).await.map_err(|error| Failure::Failed(with_causes(&error)))?;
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
            reason = run.ended() => return Err(failed(run, MigrationPhase::Transfer, format!("the run has ended: {reason:?}"))),
        };
        let _turn = run.turn.lock().await;
        match sent {
            Ok(migrated) => {
                run.set_moving(Some(Moving::Sent))?;
                run.announce(EventKind::MigratedOut);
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
                    (Failure::Failed(reason), Ok(())) => failed(run, phase, described(reason, &log)),
                })
            }
        }
    }

    /// Starts `xl` with a command that sends memory, up to where it waits for its greeting.
    /// Whatever happens, its processes are noted.
    pub(super) async fn start_sending(&self, run: &Run, how: &[&str]) -> io::Result<Pipes> {
        let ours = |error: Error| io::Error::other(with_causes(&error));
        // One that was slow to end is not to be forgotten.
        if let Some(earlier) = run.dir.read_back::<Sender>(SENDER).map_err(ours)? {
            earlier.give_back().await?;
        }
        let note = run.dir.path().join("holder");
        let _ = std::fs::remove_file(&note);
        let log = logs::append(&self.config.log_dir.join(format!("{}.log", run.record.instance)));
        let log = log.map_err(ours)?;
        let mut command = xl::command(&self.config.xl, &[how, &["-s", "", &run.record.name, HOLDER]].concat());
        command.env("HOLDER", &note).stdout(Stdio::from(log.try_clone()?)).stderr(log);
        let mut child = command.spawn()?;
        let xl = ProcessId::of(child.id().unwrap_or_default() as i32)?;
        run.dir.write(SENDER, &Sender { xl: xl.clone(), holder: None }).map_err(ours)?;
        let deadline = Instant::now() + PATIENCE;
        let holder = loop {
            let said = std::fs::read_to_string(&note).unwrap_or_default();
            if let Some(pid) = said.strip_suffix('\n').and_then(|pid| pid.parse().ok()) {
                break ProcessId::of(pid)?;
            }
            if let Some(status) = child.try_wait()? {
                return Err(io::Error::other(format!("xl ended with {status}")));
            }
            if Instant::now() > deadline {
                return Err(io::Error::other("xl did not start sending"));
            }
            tokio::time::sleep(LOOK).await;
        };
        // Its exit is seen by its number; somebody has to take it all the same.
        tokio::spawn(async move { child.wait().await });
        run.dir.write(SENDER, &Sender { xl, holder: Some(holder.clone()) }).map_err(ours)?;
        Pipes::of(holder)
    }

    /// Lets a guest that was being sent, or was sent, be as it was before. Nobody else may be changing the domain.
    pub(super) async fn take_back(&self, run: &Run) -> Result<()> {
        let what = format!("take the guest of instance {} back from xl", run.record.instance);
        if let Some(sender) = run.dir.read_back::<Sender>(SENDER)? {
            sender.give_back().await.map_err(Error::io(what.clone()))?;
            let _ = std::fs::remove_file(run.dir.path().join(SENDER));
        }
        if run.is_suspended() {
            let source = io::Error::other("xl did not resume it, see its log; 'gnt-instance reboot' restarts it");
            return Err(Error::io(what)(source));
        }
        run.set_moving(None)
    }

    /// Ends what has a guest that was being sent, or was sent, without letting it go on.
    pub(super) async fn abandon(&self, run: &Run) {
        let ended = match run.dir.read_back::<Sender>(SENDER) {
            Ok(Some(sender)) => sender.end().await,
            _ => return,
        };
        if let Err(error) = ended {
            tracing::warn!(instance = run.record.instance, %error, "cannot kill the processes that sent a guest's memory");
        }
    }

    /// The destination's side, from the beginning to the end.
    pub(super) async fn accept(&self, run: &Run, stream: OwnedFd, timeout: Duration) -> Result<()> {
        let _turn = run.turn.lock().await;
        if run.moving() != Some(Moving::Incoming) {
            return Err(run.wrong_state("receive the memory of"));
        }
        let received = async {
            let stream = socket(stream)?;
            let (mut from, mut to) = stream.into_split();
            // Nothing is made before something comes.
            from.readable().await?;
            let (memory, end) = pipe2(OFlag::O_CLOEXEC)?;
            widen(&end);
            let end = pipe::Sender::from_owned_fd(end)?;
            let config = run::config(&run.dir);
            let config = config.to_string_lossy();
            let arguments = ["restore", "-p", "-e", &config, "/proc/self/fd/0"];
            let carried = AtomicU64::new(0);
            let made = {
                let making = self.create_domain(run, &arguments, Some(memory.into()), timeout);
                let carrying = async {
                    // Whatever goes wrong here, `xl` finds out by the end of its memory.
                    let _ = carry(&mut from, end, &carried, None).await;
                    std::future::pending::<()>().await
                };
                tokio::select! {
                    made = making => made.map_err(|error| with_causes(&error)),
                    () = carrying => Ok(()),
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
                run.announce(EventKind::MigratedIn);
                return Ok(());
            }
            Ok(Ok(Err(reason))) => reason,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("the memory was not here within {timeout:?}"),
        };
        // Nothing of use is left of it.
        run.condemn();
        Err(failed(run, MigrationPhase::Receive, reason))
    }
}

/// Lets a pipe hold more. It works without.
fn widen(pipe: &impl std::os::fd::AsFd) {
    let _ = fcntl(pipe, FcntlArg::F_SETPIPE_SZ(PIECE as i32));
}

/// Carries all memory to the destination and waits for its answer. The bytes, and since when the guest stands still.
async fn send(
    run: &Run,
    pipes: Pipes,
    stream: OwnedFd,
    options: &MigrateOptions,
    progress: &watch::Sender<MigrationProgress>,
    phase: &mut MigrationPhase,
) -> Result<(u64, Option<Instant>), Failure> {
    let total = run.record.memory_mib << 20;
    let carried = AtomicU64::new(0);
    widen(&pipes.memory);
    let (memory, _answers) = pipes.greet().await?;
    let (mut answers, to) = socket(stream)?.into_split();
    let sending = async {
        carry(memory, to, &carried, options.max_bandwidth).await?;
        // It ends only if `xl` does.
        Err::<(), _>(io::Error::other("xl ended"))
    };
    let answer = async {
        let mut answer = Vec::new();
        // The destination's end is not always that of the stream: one byte is enough if it is the right one.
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
            tokio::time::sleep(LOOK).await;
            let transferred = carried.load(Ordering::Relaxed);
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
    Ok((carried.load(Ordering::Relaxed), stopped))
}

/// A reason with the last words of `xl`, which say more.
pub(super) fn described(reason: String, log: &StartLog) -> String {
    let said = log.last_lines();
    if said.is_empty() { reason } else { format!("{reason}; the last output of xl:\n{said}") }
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
