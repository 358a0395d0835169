//! The process that mounts a host's files, or serves them to the disk process. It gets the credential on its standard
//! input, and ends when that closes.
//!
//! The daemon can't serve the mount itself, because it reads from it: a killed thread that waits for its own process
//! would wait for ever.

use std::fs::{self, DirBuilder};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Once;

use model::backup::SftpServer;
use model::fill::SourceFiles;
use model::import_host::{DIRECTORY, FILES, MACHINES};
use nix::mount::{MntFlags, umount2};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;

use crate::Error;
use crate::files::Files;
use crate::mount::HostFileSystem;

/// The hidden subcommand of `cardume` that runs [`main`].
pub const SUBCOMMAND: &str = "import-host-worker";
/// The worker's only line if it has mounted the files. Any other says why it has not.
const READY: &str = "ready";
/// The exit code after the host has refused the login, or shown another key.
const REFUSED: u8 = 2;

#[derive(Serialize, Deserialize)]
enum Input {
    Mount(Mount),
    Serve { source: SourceFiles, sizes: Vec<u64>, socket: PathBuf },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Mount {
    pub server: SftpServer,
    /// The connection's directory.
    pub directory: PathBuf,
}

/// The daemon's handle of a worker. Dropping it ends the process, and removes the connection's directory.
pub(crate) struct Worker {
    child: Child,
    directory: PathBuf,
}

impl Worker {
    /// Returns when the files are mounted.
    pub fn start(mount: Mount) -> Result<Self, String> {
        static LEFTOVERS: Once = Once::new();
        // Those of workers that were killed together with an earlier daemon.
        LEFTOVERS
            .call_once(|| fs::read_dir(DIRECTORY).into_iter().flatten().flatten().for_each(|old| remove(&old.path())));
        let start = || -> io::Result<(Self, String)> {
            let child = command().spawn()?;
            let (mut worker, mut answer) = (Self { child, directory: mount.directory.clone() }, String::new());
            if let (Some(stdin), Some(stdout)) = (&mut worker.child.stdin, &mut worker.child.stdout) {
                writeln!(stdin, "{}", serde_json::to_string(&Input::Mount(mount))?)?;
                BufReader::new(stdout).read_line(&mut answer)?;
            }
            Ok((worker, answer))
        };
        let (worker, answer) = start().map_err(|error| format!("cannot start a process: {error}"))?;
        match answer.trim_end() {
            READY => Ok(worker),
            "" => Err("the process that reads its files has ended. See the daemon log".into()),
            why => Err(why.into()),
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        remove(&self.directory);
    }
}

fn command() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("cardume").arg(SUBCOMMAND).stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}

/// Runs a worker that serves each disk of `source` under its index, until it fails or this future is dropped. `sizes` are
/// those of the disks, in bytes.
pub async fn serve(source: SourceFiles, sizes: Vec<u64>, socket: PathBuf) -> Error {
    let run = async {
        let line = serde_json::to_string(&Input::Serve { source, sizes, socket })? + "\n";
        let mut child = tokio::process::Command::from(command()).kill_on_drop(true).spawn()?;
        // Waiting would close it.
        let mut stdin = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        stdin.write_all(line.as_bytes()).await?;
        child.wait_with_output().await
    };
    match run.await {
        Ok(output) => {
            let why =
                String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or("its process has died").to_owned();
            if output.status.code() == Some(REFUSED.into()) { Error::Refused(why) } else { Error::Unavailable(why) }
        }
        Err(error) => Error::Unavailable(format!("cannot start a process: {error}")),
    }
}

/// Removes a connection's directory, without ever entering the mount. What is left is harmless, and gone after a reboot.
fn remove(directory: &Path) {
    let _ = umount2(&directory.join(FILES), MntFlags::MNT_DETACH);
    let _ = fs::remove_dir(directory.join(FILES));
    let _ = fs::remove_dir_all(directory.join(MACHINES));
    let _ = fs::remove_dir(directory);
}

pub fn main() -> ExitCode {
    let mut line = String::new();
    let _ = io::stdin().read_line(&mut line);
    let outcome = match serde_json::from_str(&line) {
        Ok(Input::Mount(input)) => mount(input).map_err(|why| Error::Unavailable(why.to_string())),
        Ok(Input::Serve { source, sizes, socket }) => {
            std::thread::spawn(|| {
                let _ = io::copy(&mut io::stdin(), &mut io::sink());
                std::process::exit(0);
            });
            crate::source::serve(&source, &sizes, &socket)
        }
        // The parser's error could quote the credential.
        Err(_) => Err(Error::Unavailable("the daemon starts this process".into())),
    };
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    let _ = writeln!(io::stdout(), "{error}");
    if matches!(error, Error::Refused(_)) { REFUSED.into() } else { ExitCode::FAILURE }
}

fn mount(Mount { server, directory }: Mount) -> Result<(), Box<dyn std::error::Error>> {
    let files = HostFileSystem::new(Files::connect(server)?);
    for name in [FILES, MACHINES] {
        DirBuilder::new().recursive(true).mode(0o700).create(directory.join(name))?;
    }
    let _session =
        disk_fuse::mount_read_only(&directory.join(FILES), files).map_err(|error| protocol::chain(&error))?;
    let served = writeln!(io::stdout(), "{READY}").and_then(|()| io::copy(&mut io::stdin(), &mut io::sink()));
    remove(&directory);
    Ok(served.map(drop)?)
}
