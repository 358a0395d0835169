//! A machine's physical drives: what is on them, and the programs that erase, partition and format them.
//!
//! Every function blocks. Whoever erases a drive passes the [`Drive`] that [`list`] has returned, and that a person or
//! a rule has judged. [`format`] and [`replace`] list the drive again, and refuse it if it has changed since.

mod erase;
mod format;
mod listing;
mod replacement;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use program::{Limit, Program};
use serde::de::DeserializeOwned;

pub use self::erase::{erase, partition};
pub use self::format::{array_name, device_of, format};
pub use self::listing::list;
pub use self::replacement::{plan_replacement, replace};
pub use protocol::drives::{Content, Drive, find};

const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// XFS zeroes a journal of up to 2 GiB, also on a slow USB drive.
const WRITE_TIMEOUT: Duration = Duration::from_secs(400);

/// Which block devices count as drives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// The machine's physical drives.
    #[default]
    Machine,
    /// For tests: only the devices that the links in this directory point to. A link's name is the serial number.
    Linked(PathBuf),
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nothing was written.
    #[error("{0}")]
    Refused(String),
    /// A program, or the kernel, has failed for this reason.
    #[error("'{0}' failed: {1}")]
    Program(String, String),
    #[error("can't read {0}: {1}")]
    Read(String, io::Error),
}

/// Runs a program, and returns its output.
fn run(timeout: Duration, words: &[&str], input: &str) -> Result<String, Error> {
    let package = match words[0] {
        "mdadm" => "mdadm",
        "mkfs.xfs" => "xfsprogs",
        "sfdisk" => "fdisk",
        "udevadm" => "udev",
        _ => "util-linux",
    };
    // In the C locale, the letters of a label that are not ASCII would be escaped.
    let program = Program::new(words[0], Limit::Total(timeout)).args(&words[1..]).envs([("LC_ALL", "C.UTF-8")]);
    // A daemon that has restarted begins again, and must be alone on the drive.
    let output = program.input(input).of_package(package).dying_with_caller().run_blocking();
    output.map_err(|error| Error::Program(words.join(" "), error.to_string()))
}

fn read(words: &[&str]) -> Result<String, Error> {
    run(READ_TIMEOUT, words, "")
}

fn read_json<T: DeserializeOwned>(words: &[&str]) -> Result<T, Error> {
    serde_json::from_str(&read(words)?).map_err(|error| Error::Program(words.join(" "), error.to_string()))
}

fn write(words: &[&str]) -> Result<(), Error> {
    run(WRITE_TIMEOUT, words, "").map(drop)
}

/// Waits until udev has let go of the devices that have changed. If it hangs or is absent, the next step says so.
fn settle() {
    let _ = read(&["udevadm", "settle"]);
}
