//! Run directories, which hold what a later daemon needs to adopt the guests. They do not survive a reboot.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use fsutil::{Durability, atomic_write};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result};

/// The file in a run's directory that exists once its guest was asked to shut down.
const SHUTDOWN_REQUESTED: &str = "shutdown-requested";

/// The directory of a start trial. No run can have this name, and the shell's patterns skip it.
const TRIAL: &str = ".trial";
/// Likewise for a boot test.
const BOOT_TEST: &str = ".boot-test";

/// A run's directory.
#[derive(Debug, Clone)]
pub(crate) struct RunDir {
    path: PathBuf,
}

impl RunDir {
    #[cfg(test)]
    pub fn at(path: PathBuf) -> RunDir {
        RunDir { path }
    }

    /// Returns the directory of `run`, which need not exist.
    pub fn of(run_dir: &Path, run: &str) -> RunDir {
        RunDir { path: run_dir.join(run) }
    }

    /// Returns the directory of the start trial, which is not among [`Self::all`].
    pub fn of_trial(run_dir: &Path) -> RunDir {
        RunDir::of(run_dir, TRIAL)
    }

    /// Returns the directory of the boot test, which is not among [`Self::all`].
    pub fn of_boot_test(run_dir: &Path) -> RunDir {
        RunDir::of(run_dir, BOOT_TEST)
    }

    /// Lists the directories of all runs, live or not.
    pub fn all(run_dir: &Path) -> Result<Vec<RunDir>> {
        let what = || format!("list the runs in {}", run_dir.display());
        let entries = match fs::read_dir(run_dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(Error::io(what())(error)),
        };
        let mut dirs = Vec::new();
        for entry in entries {
            let entry = entry.map_err(Error::io(what()))?;
            if entry.file_type().is_ok_and(|kind| kind.is_dir())
                && entry.file_name() != TRIAL
                && entry.file_name() != BOOT_TEST
            {
                dirs.push(RunDir { path: entry.path() });
            }
        }
        dirs.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(dirs)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the directory, accessible only to root. Fails if it exists, since it could belong to a live run.
    pub fn create(&self) -> Result<()> {
        // A new cluster on this machine numbers its runs from the start.
        self.forget_power_off();
        DirBuilder::new().mode(0o700).create(&self.path).map_err(Error::io(format!("create {}", self.path.display())))
    }

    /// Removes the directory recursively. A missing directory is not an error.
    pub fn remove(&self) -> io::Result<()> {
        match fs::remove_dir_all(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Records that the guest is about to be asked to shut down.
    pub fn record_shutdown_request(&self) {
        // If the directory is gone, so is the run.
        let _ = fs::write(self.path.join(SHUTDOWN_REQUESTED), "");
    }

    /// Records that the guest has powered off, unless it was asked to. The record outlives the directory.
    pub fn record_power_off(&self) {
        if !self.path.join(SHUTDOWN_REQUESTED).exists()
            && let Err(error) = fs::write(self.power_off_file(), "")
        {
            tracing::warn!("can't write {}: {error}", self.power_off_file().display());
        }
    }

    /// See [`Hypervisor::has_powered_off`](crate::Hypervisor::has_powered_off).
    pub fn has_powered_off(&self) -> bool {
        self.power_off_file().exists()
    }

    pub fn forget_power_off(&self) {
        // There is usually no record.
        let _ = fs::remove_file(self.power_off_file());
    }

    fn power_off_file(&self) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        path.push(".powered-off");
        path.into()
    }

    /// Writes a JSON file in the directory.
    pub fn write(&self, name: &str, content: &impl Serialize) -> Result<()> {
        let text = serde_json::to_string_pretty(content).map_err(io::Error::from);
        let path = self.path.join(name);
        text.and_then(|text| replace(&path, &text)).map_err(Error::io(format!("write {}", path.display())))
    }

    /// Reads a JSON file in the directory; `None` if it does not exist.
    pub fn read_back<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let path = self.path.join(name);
        read_optional(&path)
            .and_then(|text| Ok(text.map(|text| serde_json::from_str(&text)).transpose()?))
            .map_err(Error::io(format!("read {}", path.display())))
    }
}

/// Reads a text file; `None` if it does not exist.
pub(crate) fn read_optional(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Replaces a file atomically. No fsync is needed, because the directory does not survive a reboot.
pub(crate) fn replace(path: &Path, text: &str) -> io::Result<()> {
    atomic_write(path, text, 0o644, Durability::Volatile)
}
