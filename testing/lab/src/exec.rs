//! Running commands inside a node.

use std::ffi::OsString;
use std::io::{Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::mounts::BIN;
use crate::sys::{self, PidFd, Terminal};
use crate::{Error, Node, Pty, ceph, coverage, emulated, layout};

/// The default timeout of a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// How long to wait for further output after a command has exited.
const OUTPUT_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Debian's default `PATH`.
pub(crate) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A builder for a command to run inside a node.
#[derive(Debug, Clone)]
pub struct Exec {
    node: Node,
    args: Vec<OsString>,
    input: Vec<u8>,
    timeout: Duration,
    env: Vec<(OsString, OsString)>,
    /// Whether to run in the node's namespaces even if the node is an emulated machine.
    outside_machine: bool,
}

/// The result of a finished command.
#[derive(Debug, Clone)]
pub struct Output {
    /// The exit status. Death by a signal is reported as 128 + the signal number, as in a shell.
    pub status: ExitStatus,
    /// Standard output, with invalid UTF-8 replaced.
    pub stdout: String,
    /// Standard error, with invalid UTF-8 replaced.
    pub stderr: String,
    /// The command's run time.
    pub elapsed: Duration,
}

impl Exec {
    pub(crate) fn new(node: Node, args: Vec<OsString>) -> Exec {
        Exec { node, args, input: Vec::new(), timeout: COMMAND_TIMEOUT, env: Vec::new(), outside_machine: false }
    }

    /// Builds a command that runs in a node's namespaces, outside any emulated machine.
    pub(crate) fn in_namespaces(node: Node, args: Vec<OsString>) -> Exec {
        Exec { outside_machine: true, ..Exec::new(node, args) }
    }

    /// Sets the command's standard input, which is empty by default.
    pub fn input(mut self, input: impl Into<Vec<u8>>) -> Exec {
        self.input = input.into();
        self
    }

    /// Sets the time after which the command is killed and an error is returned. The default is five minutes.
    pub fn timeout(mut self, timeout: Duration) -> Exec {
        self.timeout = timeout;
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Exec {
        self.env.push((name.into(), value.into()));
        self
    }

    /// Runs the command to completion. A non-zero exit code is not an error; see [`Output::status`].
    pub fn output(self) -> Result<Output, Error> {
        let timeout = self.timeout;
        self.spawn()?.finish(timeout)
    }

    /// Like [`Self::output`], but a non-zero exit code is an error.
    pub(crate) fn checked(self) -> Result<Output, Error> {
        let command = format!("{} on {}", self.line(), self.node.name);
        let output = self.output()?;
        if output.status.success() {
            Ok(output)
        } else {
            Err(Error::Program { command, message: output.stdout + &output.stderr })
        }
    }

    /// Starts the command without waiting for it.
    pub fn spawn(mut self) -> Result<Running, Error> {
        let input = std::mem::take(&mut self.input);
        let mut command = self.command(Terminal::Inherited)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // Use a new process group, so that the command's children can be killed with it.
        command.process_group(0);
        let started = Instant::now();
        let mut child = command.spawn().map_err(Error::exec(&self.node.name, &self.line()))?;
        if let Some(mut stdin) = child.stdin.take()
            && !input.is_empty()
        {
            // The command need not read all of its input.
            thread::spawn(move || stdin.write_all(&input));
        }
        Ok(Running { child, node: self.node.name.clone(), line: self.line(), started })
    }

    /// Starts the command on a new pseudo-terminal.
    pub fn pty(self) -> Result<Pty, Error> {
        Pty::start(&self)
    }

    /// Runs the command to completion with the caller's standard input, output and error.
    pub fn status(self) -> Result<ExitStatus, Error> {
        let mut command = self.command(Terminal::Inherited)?;
        command.status().map_err(Error::exec(&self.node.name, &self.line()))
    }

    pub(crate) fn node_name(&self) -> &str {
        &self.node.name
    }

    /// Returns the command line, for messages.
    pub(crate) fn line(&self) -> String {
        self.args.iter().map(|arg| arg.to_string_lossy()).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn command(&self, terminal: Terminal) -> Result<Command, Error> {
        let namespaces = self.node.namespaces()?;
        let into_machine = !self.outside_machine && self.node.is_emulated()?;
        let args =
            if into_machine { emulated::ssh_command(&self.args, &self.env, terminal) } else { self.args.clone() };
        let (program, args) = args
            .split_first()
            .ok_or_else(|| Error::exec(&self.node.name, "")(std::io::Error::other("no command was given")))?;
        let mut command = Command::new(program);
        command.args(args).env_clear().envs(environment());
        command.envs(std::env::var_os("TERM").map(|term| ("TERM", term)));
        if self.node.name == layout::CEPH {
            command.env("CEPH_CONF", ceph::CONFIG_FILE);
        }
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        sys::enter(&mut command, namespaces, terminal);
        Ok(command)
    }
}

/// Returns a node's environment. For reproducibility, only the logging and `CARDUME_*` variables are inherited.
pub(crate) fn environment() -> Vec<(OsString, OsString)> {
    let path = format!("{BIN}:{PATH}");
    let fixed = [("PATH", path.as_str()), ("HOME", "/root"), ("USER", "root"), ("LANG", "C.UTF-8")];
    let passed = std::env::vars_os().filter(|(name, _)| {
        let name = name.to_string_lossy();
        name.starts_with("RUST_LOG") || name.starts_with("RUST_BACKTRACE") || name.starts_with("CARDUME_")
    });
    // The drives that a node sees are the host's.
    let settings = [("CARDUME_WEB_LIBRARIES", crate::WEB_LIBRARIES), ("CARDUME_IGNORE_DRIVES", "all")];
    let fixed = fixed.into_iter().chain(settings);
    // Last, so that no variable of the caller lets a node format those.
    let drives = ("CARDUME_DRIVE_LINKS".into(), crate::drive::LINKS.into());
    fixed.map(|(name, value)| (name.into(), value.into())).chain(passed).chain([drives]).collect()
}

/// A command running inside a node. It is killed on drop.
#[derive(Debug)]
pub struct Running {
    child: Child,
    node: String,
    line: String,
    started: Instant,
}

impl Running {
    /// Takes the standard output pipe for streaming. [`finish`](Self::finish) then returns no standard output.
    pub fn take_stdout(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Sends a signal to the command's process group.
    pub fn signal(&self, signal: Signal) -> Result<(), Error> {
        killpg(Pid::from_raw(self.child.id() as i32), signal)
            .map_err(|error| Error::exec(&self.node, &self.line)(error.into()))
    }

    /// Returns whether the command has exited.
    pub fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for the command to exit. After `timeout`, kills it and returns an error.
    pub fn finish(mut self, timeout: Duration) -> Result<Output, Error> {
        let failed = |error| Error::exec(&self.node, &self.line)(error);
        let deadline = Instant::now() + timeout;
        let stdout = collect(self.child.stdout.take());
        let stderr = collect(self.child.stderr.take());
        let ended = PidFd::open(self.child.id() as i32).and_then(|fd| fd.wait(timeout)).map_err(failed)?;
        let elapsed = self.started.elapsed();
        // A background child may keep the pipes open, so stop reading when they go idle.
        let received = |from: mpsc::Receiver<Vec<u8>>| {
            let mut bytes = Vec::new();
            let idle_timeout = || OUTPUT_IDLE_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
            while let Ok(more) = from.recv_timeout(idle_timeout()) {
                bytes.extend(more);
            }
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let (stdout, stderr) = (received(stdout), received(stderr));
        if !ended {
            return Err(Error::timeout(format!("end of '{}'", self.line), &self.node, timeout, stdout + &stderr));
        }
        let status = self.child.wait().map_err(failed)?;
        coverage::record(&self.line, status);
        Ok(Output { status, stdout, stderr, elapsed })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // After the child has been reaped, its PID may be reused.
        if let Ok(None) = self.child.try_wait() {
            let _ = self.signal(Signal::SIGKILL);
            let _ = self.child.wait();
        }
    }
}

/// Reads a pipe until EOF on a new thread.
fn collect(pipe: Option<impl Read + Send + 'static>) -> mpsc::Receiver<Vec<u8>> {
    let (to, from) = mpsc::channel();
    if let Some(mut pipe) = pipe {
        thread::spawn(move || {
            let mut buffer = vec![0; 16 * 1024];
            while let Ok(n @ 1..) = pipe.read(&mut buffer) {
                if to.send(buffer[..n].to_vec()).is_err() {
                    break;
                }
            }
        });
    }
    from
}

impl Output {
    /// Returns the exit code.
    pub fn code(&self) -> i32 {
        self.status.code().unwrap_or_else(|| 128 + self.status.signal().unwrap_or(0))
    }
}
