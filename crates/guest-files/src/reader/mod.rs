//! The process that reads disks with libguestfs.
//!
//! It gets a [`Request`] as a line on its standard input, and writes [`Event`]s to its standard output. It exits when its
//! input closes. It is the first process of a PID namespace and writes only to a private tmpfs, so however it ends, the
//! kernel removes the appliance and all temporary files.

mod confine;
mod fstab;
mod libguestfs;
mod mounts;
mod walk;

use std::io::{self, Read as _, Write as _};
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdout, Command};

use self::libguestfs::Appliance;
use crate::{Event, GuestPath, Text};

/// The hidden subcommand of `cardume` that calls [`main`].
pub const SUBCOMMAND: &str = "file-reader";
/// The user and group of the reader and its appliance. No guest and no other program has them.
pub const USER: (u32, u32) = (64_779, 64_779);

/// A crafted file system can make the appliance hang.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// The error is a message, which may quote the guest.
type Result<T> = std::result::Result<T, Text>;

/// What to read.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    /// The socket of an NBD server that admits [`USER`].
    pub socket: PathBuf,
    /// Its exports, in the guest's order.
    pub disks: Vec<String>,
    /// Their total size in bytes.
    pub size: u64,
    /// The QEMU executable.
    pub qemu: PathBuf,
    /// Whether KVM is usable.
    pub kvm: bool,
    /// The name of the only file system to mount.
    pub filesystem: Option<String>,
    /// The file or directory.
    pub path: GuestPath,
    /// Whether to send the whole tree with its data, instead of a listing.
    pub extract: bool,
}

/// A running reader. Dropping this kills it.
pub struct Reader {
    child: Child,
    events: BufReader<ChildStdout>,
}

impl Reader {
    /// Starts this program's [`SUBCOMMAND`]. This needs root.
    pub async fn start(request: &Request) -> io::Result<Self> {
        let mut command = Command::new("/proc/self/exe");
        command.arg0("cardume").arg(SUBCOMMAND).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").envs(libguestfs::environment(request));
        let (runtime, (sender, spawned)) = (tokio::runtime::Handle::current(), tokio::sync::oneshot::channel());
        // A PID namespace applies to all later children of the thread that creates it, so that thread can't be reused.
        std::thread::Builder::new().spawn(move || {
            let _runtime = runtime.enter();
            let _ =
                sender.send(unshare(CloneFlags::CLONE_NEWPID).map_err(io::Error::from).and_then(|()| command.spawn()));
        })?;
        let mut child = spawned.await.map_err(io::Error::other)??;
        let (stdin, stdout) = child.stdin.as_mut().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        stdin.write_all((serde_json::to_string(request)? + "\n").as_bytes()).await?;
        Ok(Self { child, events: BufReader::new(stdout) })
    }

    /// Returns the next event, which is [`Event::Failed`] if the reader has died or hangs.
    pub async fn next(&mut self) -> Event {
        let reason = match tokio::time::timeout(STALL_TIMEOUT, Event::read(&mut self.events)).await {
            Ok(Ok(event)) => return event,
            Ok(Err(error)) => format!("the process that reads the files has failed ({error}); check the free memory"),
            Err(_) => format!("libguestfs made no progress for {} s", STALL_TIMEOUT.as_secs()),
        };
        Event::Failed(Text::new(reason))
    }

    /// Kills the reader, and waits until its appliance is gone too.
    pub async fn end(mut self) {
        // It may have exited.
        let _ = self.child.kill().await;
    }
}

/// Runs the reader. Call this before the process has started any thread.
pub fn main() -> ExitCode {
    let line = io::stdin().lines().next().and_then(io::Result::ok);
    let Some(request) = line.and_then(|line| serde_json::from_str(&line).ok()) else {
        eprintln!("cardume: the file reader got no request; only the daemon starts it");
        return ExitCode::FAILURE;
    };
    let last = read(&request).map_or_else(Event::Failed, |()| Event::End);
    send(last).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn read(request: &Request) -> Result<()> {
    let unconfined = |error| Text::new(format!("cannot confine libguestfs: {error}"));
    confine::enter(request).map_err(unconfined)?;
    std::thread::spawn(|| {
        let _ = io::stdin().read(&mut [0]);
        std::process::exit(1);
    });
    let appliance = Appliance::launch(confine::SOCKET, &request.disks)?;
    confine::limit_memory().map_err(unconfined)?;
    let missing = mounts::mount(&appliance, request.filesystem.as_deref())?;
    walk::Walk { appliance: &appliance, request, missing }.run()
}

fn send(event: Event) -> Result<()> {
    let mut stdout = io::stdout().lock();
    let sent = event.encode().and_then(|frame| stdout.write_all(&frame)).and_then(|()| stdout.flush());
    sent.map_err(|error| Text::new(error.to_string()))
}

/// Returns a message with its cause.
fn because(what: &str, cause: &Text) -> Text {
    Text([what.as_bytes(), b": ", &cause.0].concat())
}
