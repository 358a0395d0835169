//! The process that mounts a host's files. It gets the credential on its standard input, and ends when that closes.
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
use model::import_host::{DIRECTORY, FILES, MACHINES};
use nix::mount::{MntFlags, umount2};
use serde::{Deserialize, Serialize};

use crate::files::Files;
use crate::mount::HostFileSystem;

/// The hidden subcommand of `cardume` that runs [`main`].
pub const SUBCOMMAND: &str = "import-host-worker";
/// The worker's only line if it has mounted the files. Any other says why it has not.
const READY: &str = "ready";

#[derive(Serialize, Deserialize)]
pub(crate) struct Input {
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
    pub fn start(input: &Input) -> Result<Self, String> {
        static LEFTOVERS: Once = Once::new();
        // Those of workers that were killed together with an earlier daemon.
        LEFTOVERS
            .call_once(|| fs::read_dir(DIRECTORY).into_iter().flatten().flatten().for_each(|old| remove(&old.path())));
        let start = || -> io::Result<(Self, String)> {
            let mut command = Command::new("/proc/self/exe");
            let child = command.arg0("cardume").arg(SUBCOMMAND).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
            let (mut worker, mut answer) = (Self { child, directory: input.directory.clone() }, String::new());
            if let (Some(stdin), Some(stdout)) = (&mut worker.child.stdin, &mut worker.child.stdout) {
                writeln!(stdin, "{}", serde_json::to_string(input)?)?;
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

/// Removes a connection's directory, without ever entering the mount. What is left is harmless, and gone after a reboot.
fn remove(directory: &Path) {
    let _ = umount2(&directory.join(FILES), MntFlags::MNT_DETACH);
    let _ = fs::remove_dir(directory.join(FILES));
    let _ = fs::remove_dir_all(directory.join(MACHINES));
    let _ = fs::remove_dir(directory);
}

pub fn main() -> ExitCode {
    match serve() {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            let _ = writeln!(io::stdout(), "{why}");
            ExitCode::FAILURE
        }
    }
}

fn serve() -> Result<(), Box<dyn std::error::Error>> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    // The parser's error could quote the credential.
    let Input { server, directory } = serde_json::from_str(&line).map_err(|_| "the daemon starts this process")?;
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
