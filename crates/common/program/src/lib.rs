//! Runs an outside program to its end, and collects its output.
//!
//! The program runs in `/`, in the C locale and in a process group of its own. That group is killed if the program
//! exceeds its [`Limit`], or if the caller stops waiting. What it leaves running after its exit is left alone.
//!
//! Guests, dpkg and servers such as `qemu-nbd` must outlive their callers, and are not run through this crate.

#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::sync::Notify;
use tokio::time::timeout;

/// A search path that does not depend on the caller's, which could contain anything, and after `su` lacks `sbin`.
pub const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Bytes that are kept of each stream by default. A list of a million extents fits.
const MAX_OUTPUT: usize = 64 << 20;
/// How long the output may go on after the exit. A daemon that the program has started can hold it open for ever.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// When a program is killed.
#[derive(Clone, Copy, Debug)]
pub enum Limit {
    /// This long after its start.
    Total(Duration),
    /// When it has printed nothing for this long. For work that grows with the data, and reports its progress.
    Silence(Duration),
    /// Only when the caller stops waiting.
    None,
}

/// Why a program has no result. The texts follow the program's name.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It does not exist.
    #[error("it is not installed{}", .0.map(|package| format!("; install the package {package}")).unwrap_or_default())]
    Missing(Option<&'static str>),
    /// It could not be started or waited for.
    #[error("it can't be run: {0}")]
    Io(#[from] io::Error),
    /// It has exceeded [`Limit::Total`].
    #[error("it has not ended within {} s, and was killed", .0.as_secs())]
    TimedOut(Duration),
    /// It has exceeded [`Limit::Silence`].
    #[error("it has made no progress for {} s, and was killed", .0.as_secs())]
    Stalled(Duration),
    /// It has printed more than is kept.
    #[error("its output is too large")]
    TooMuchOutput,
    /// It has not exited with 0.
    #[error("{}", if .message.is_empty() { .status.to_string() } else { .message.clone() })]
    Failed {
        /// How it has ended.
        status: ExitStatus,
        /// Its standard error, on one line.
        message: String,
    },
}

/// What a program has printed, and how it has ended.
#[derive(Debug)]
pub struct Output {
    /// How it has ended.
    pub status: ExitStatus,
    /// The beginning of its standard output.
    pub stdout: String,
    /// The beginning of its standard error.
    pub stderr: String,
    /// Whether some of its standard output was dropped.
    pub is_truncated: bool,
}

impl Output {
    /// Returns the whole standard output of a program that has succeeded.
    pub fn checked(self) -> Result<String, Error> {
        if !self.status.success() {
            let message = Vec::from_iter(self.stderr.trim().lines().map(str::trim)).join("; ");
            return Err(Error::Failed { status: self.status, message });
        }
        if self.is_truncated { Err(Error::TooMuchOutput) } else { Ok(self.stdout) }
    }
}

/// A program with its arguments and environment.
#[derive(Debug)]
pub struct Program {
    command: Command,
    limit: Limit,
    input: Vec<u8>,
    package: Option<&'static str>,
    max_output: usize,
    dies_with_caller: bool,
}

impl Program {
    /// Returns a program that inherits the environment, and has no input.
    pub fn new(name: impl AsRef<OsStr>, limit: Limit) -> Self {
        let mut command = Command::new(name);
        // Its messages are matched, and quoted in ours.
        command.env("LC_ALL", "C").current_dir("/").process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self { command, limit, input: Vec::new(), package: None, max_output: MAX_OUTPUT, dies_with_caller: false }
    }

    /// Adds arguments.
    pub fn args(mut self, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        self.command.args(arguments);
        self
    }

    /// Sets variables of its environment.
    pub fn envs(mut self, variables: impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>) -> Self {
        self.command.envs(variables);
        self
    }

    /// Removes a variable from its environment.
    pub fn without_env(mut self, name: &str) -> Self {
        self.command.env_remove(name);
        self
    }

    /// Leaves nothing in its environment but this search path.
    pub fn with_only_path(mut self, path: &str) -> Self {
        self.command.env_clear().env("PATH", path);
        self
    }

    /// Runs it as this user and group.
    pub fn with_user(mut self, uid: u32, gid: u32) -> Self {
        self.command.uid(uid).gid(gid);
        self
    }

    /// Gives it these bytes on its standard input. It need not read them.
    pub fn input(mut self, input: impl Into<Vec<u8>>) -> Self {
        self.command.stdin(Stdio::piped());
        Self { input: input.into(), ..self }
    }

    /// Makes a file its standard input.
    pub fn input_file(mut self, file: File) -> Self {
        self.command.stdin(file);
        self
    }

    /// Sends its output to files, and collects none. A daemon that it starts can write to those after this process has
    /// exited, whereas a pipe would then kill it.
    pub fn output_files(mut self, stdout: File, stderr: File) -> Self {
        self.command.stdout(stdout).stderr(stderr);
        self
    }

    /// Names the Debian package that [`Error::Missing`] advises.
    pub fn of_package(self, package: &'static str) -> Self {
        Self { package: Some(package), ..self }
    }

    /// Keeps only so many bytes of each stream.
    pub fn max_output(self, max_output: usize) -> Self {
        Self { max_output, ..self }
    }

    /// Also kills its group if this process dies first, even of SIGKILL. That is no default: a fence agent or a command
    /// that restarts the daemon has to finish.
    pub fn dying_with_caller(self) -> Self {
        Self { dies_with_caller: true, ..self }
    }

    /// Runs it, and returns its standard output if it succeeds.
    pub async fn run(self) -> Result<String, Error> {
        self.output().await?.checked()
    }

    /// Like [`Self::run`], for code that is not async.
    pub fn run_blocking(self) -> Result<String, Error> {
        let run = || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(self.run());
        // On a thread of its own, since the caller's may belong to a runtime.
        std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Runs it. Any exit status is a result.
    pub async fn output(self) -> Result<Output, Error> {
        self.follow(|_| {}).await
    }

    /// Like [`Self::output`], and passes on each piece of its standard error as it comes.
    pub async fn follow(mut self, on_stderr: impl FnMut(&[u8])) -> Result<Output, Error> {
        let mut group = match self.command.spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(Error::Missing(self.package)),
            spawned => Group(spawned?),
        };
        let _lifeline = group.0.id().filter(|_| self.dies_with_caller).map(Lifeline::join).transpose()?;
        let (stdin, mut stdout, mut stderr) =
            (group.0.stdin.take(), Stream::new(group.0.stdout.take()), Stream::new(group.0.stderr.take()));
        let progress = Notify::new();
        let status = {
            let write = async {
                if let Some(mut stdin) = stdin {
                    // If it has stopped reading, its exit status says why.
                    let _ = stdin.write_all(&self.input).await;
                }
                io::Result::Ok(())
            };
            let read_stdout = stdout.read(self.max_output, &progress, |_| {});
            let read_stderr = stderr.read(self.max_output, &progress, on_stderr);
            let mut exchange = std::pin::pin!(async { tokio::try_join!(write, read_stdout, read_stderr) });
            let end = async {
                tokio::select! {
                    exchanged = &mut exchange => {
                        exchanged?;
                        group.0.wait().await
                    }
                    status = group.0.wait() => {
                        timeout(OUTPUT_TIMEOUT, exchange).await.ok().transpose()?;
                        status
                    }
                }
            };
            tokio::select! {
                // After a stall of this process, a program that has ended in time is not called late.
                biased;
                status = end => status?,
                exceeded = self.limit.exceeded(&progress) => return Err(exceeded),
            }
        };
        let is_truncated = stdout.is_truncated;
        Ok(Output { status, stdout: stdout.finish(), stderr: stderr.finish(), is_truncated })
    }
}

impl Limit {
    async fn exceeded(self, progress: &Notify) -> Error {
        match self {
            Limit::Total(limit) => {
                tokio::time::sleep(limit).await;
                Error::TimedOut(limit)
            }
            Limit::Silence(limit) => {
                while timeout(limit, progress.notified()).await.is_ok() {}
                Error::Stalled(limit)
            }
            Limit::None => std::future::pending().await,
        }
    }
}

/// The leader of a process group. Unless it has been reaped, the group is killed when this is dropped. Nothing waits
/// for that, since a process that hangs in the kernel does not exit.
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        // The group may just have exited.
        let _ = self.0.id().map(|pid| killpg(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL));
    }
}

/// A shell that kills its process group when its input ends, which the death of this process causes. The kernel's
/// parent-death signal would not reach the program's children.
struct Lifeline(Child);

impl Lifeline {
    fn join(group: u32) -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "read -r line; kill -s KILL 0"]).current_dir("/").process_group(group.cast_signed());
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Self)
    }
}

impl Drop for Lifeline {
    fn drop(&mut self) {
        // Before its input is closed. It may have died with its group.
        let _ = self.0.start_kill();
    }
}

/// A program's standard output or error.
struct Stream<R> {
    /// `None` after its end.
    pipe: Option<R>,
    kept: Vec<u8>,
    is_truncated: bool,
}

impl<R: AsyncRead + Unpin + Send + 'static> Stream<R> {
    fn new(pipe: Option<R>) -> Self {
        Self { pipe, kept: Vec::new(), is_truncated: false }
    }

    /// Reads to the end, also beyond `max`, so that the program is not blocked.
    async fn read(&mut self, max: usize, progress: &Notify, mut on_piece: impl FnMut(&[u8])) -> io::Result<()> {
        let mut buffer = vec![0; 16 << 10];
        while let Some(pipe) = &mut self.pipe {
            let length = pipe.read(&mut buffer).await?;
            if length == 0 {
                self.pipe = None;
                break;
            }
            progress.notify_one();
            on_piece(&buffer[..length]);
            let room = max - self.kept.len();
            self.is_truncated |= length > room;
            self.kept.extend_from_slice(&buffer[..length.min(room)]);
        }
        Ok(())
    }

    fn finish(self) -> String {
        // A process that still has the pipe would die of SIGPIPE at its next message.
        if let Some(mut pipe) = self.pipe {
            tokio::spawn(async move { tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await });
        }
        String::from_utf8_lossy(&self.kept).into_owned()
    }
}
