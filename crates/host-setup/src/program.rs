//! Runs the host's programs.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use serde::de::DeserializeOwned;

use crate::Error;

/// Longer than the minute for which `ifup` waits for a DHCP server.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(90);

/// After `su`, root's search path has no `sbin`.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs a program, without a shell, and returns its output.
pub(crate) fn run(words: &[impl AsRef<str>]) -> Result<Vec<u8>, Error> {
    let words = Vec::from_iter(words.iter().map(AsRef::as_ref));
    let failed = |why: String| Error::Program(words.join(" "), why);
    // `timeout` also kills the program's children, which would keep ifupdown's locks.
    let mut command = Command::new("timeout");
    command.args(["--verbose", "--kill-after=5", &PROGRAM_TIMEOUT.as_secs().to_string()]).args(&words);
    command.env("PATH", PATH).stdin(Stdio::null());
    let output = capture(&mut command).map_err(|error| failed(error.to_string()))?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ")));
    }
    Ok(output.stdout)
}

/// Collects the output in memory files. A pipe would stay open in a daemon that the program starts.
fn capture(command: &mut Command) -> io::Result<Output> {
    let create = || memfd_create("output", MFdFlags::MFD_CLOEXEC).map(File::from);
    let (stdout, stderr) = (create()?, create()?);
    let status = command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).status()?;
    let read = |mut file: File| {
        let mut bytes = Vec::new();
        file.rewind().and_then(|()| file.read_to_end(&mut bytes)).map(|_| bytes)
    };
    Ok(Output { status, stdout: read(stdout)?, stderr: read(stderr)? })
}

/// Runs a program that prints JSON.
pub(crate) fn json<T: DeserializeOwned>(words: &[&str]) -> Result<T, Error> {
    serde_json::from_slice(&run(words)?).map_err(|error| Error::Program(words.join(" "), error.to_string()))
}
