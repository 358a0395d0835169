//! Runs the host's programs.

use std::process::{Command, Stdio};
use std::time::Duration;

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
    let output = command.env("PATH", PATH).stdin(Stdio::null()).output().map_err(|error| failed(error.to_string()))?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ")));
    }
    Ok(output.stdout)
}

/// Runs a program that prints JSON.
pub(crate) fn json<T: DeserializeOwned>(words: &[&str]) -> Result<T, Error> {
    serde_json::from_slice(&run(words)?).map_err(|error| Error::Program(words.join(" "), error.to_string()))
}
