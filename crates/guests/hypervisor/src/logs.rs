//! The per-instance log files: the hypervisor's output and the console.
//!
//! No guest stays down for lack of a log. The hypervisor's output then goes to the run's directory, because errors quote
//! it, and the console's is only shown.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::error::{Error, Result, with_causes};
use crate::rundir::RunDir;

/// Number of log lines included in an error.
const LOG_LINES: usize = 10;
/// The size in bytes above which a log is rotated.
pub(crate) const MAX_LOG_SIZE: u64 = 1024 * 1024;
/// The hypervisor's log in a run's directory, if it has none in the log directory.
const SUBSTITUTE: &str = "output.log";

/// The part of the hypervisor's log written after some point.
#[derive(Debug, Clone)]
pub(crate) struct StartLog {
    path: PathBuf,
    from: u64,
}

impl StartLog {
    /// Starts at the current end of the log.
    pub fn from_now(path: PathBuf) -> StartLog {
        let from = path.metadata().map_or(0, |metadata| metadata.len());
        StartLog { path, from }
    }

    /// Opens the hypervisor's log of a run at `path`, or else its substitute.
    pub fn open(path: Option<PathBuf>, dir: &RunDir) -> Result<(File, StartLog)> {
        let (file, path) = match path.and_then(|path| Some((open(&path)?, path))) {
            Some(opened) => opened,
            None => (append(&dir.path().join(SUBSTITUTE))?, dir.path().join(SUBSTITUTE)),
        };
        Ok((file, StartLog::from_now(path)))
    }

    /// Follows the log that an earlier daemon has [opened](Self::open).
    pub fn adopt(path: PathBuf, dir: &RunDir) -> StartLog {
        StartLog::from_now(Some(dir.path().join(SUBSTITUTE)).filter(|own| own.exists()).unwrap_or(path))
    }

    /// Whether it is the substitute in this directory.
    pub fn is_in(&self, dir: &RunDir) -> bool {
        self.path.starts_with(dir.path())
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the last lines written since then.
    pub fn last_lines(&self) -> String {
        let text = tail(&self.path, self.from, 16 * 1024).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }
}

/// Returns up to `limit` bytes from the end of a file, but none before `from`. A missing file counts as empty.
pub(crate) fn tail(path: &Path, from: u64, limit: u64) -> io::Result<Vec<u8>> {
    let mut file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let length = file.metadata()?.len();
    // The log was rotated in the meantime.
    let from = if from > length { 0 } else { from };
    file.seek(SeekFrom::Start(from.max(length.saturating_sub(limit))))?;
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Creates a directory for the driver, if it does not exist.
pub(crate) fn make_dir(path: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o750).create(path).map_err(Error::io(format!("create {}", path.display())))
}

/// Opens a log for appending, after a rotation if that is due. `None` if it can't be written.
pub(crate) fn open(path: &Path) -> Option<File> {
    // `cap_logs` needs no new file to shorten it.
    let _ = rotate(path);
    let opened = path.parent().map_or(Ok(()), make_dir).and_then(|()| append(path));
    opened.inspect_err(|error| tracing::warn!("going on without a log: {}", with_causes(error))).ok()
}

/// Fails unless a new log could be written in this directory. Leaves no file. Blocks.
pub fn try_logs(dir: &Path) -> Result<()> {
    make_dir(dir)?;
    let written = tempfile::tempfile_in(dir).and_then(|mut file| file.write_all(b"\n"));
    written.map_err(Error::io(format!("write in {}", dir.display())))
}

/// Renames a log that is too large to `.1`, replacing the previous one.
fn rotate(path: &Path) -> Result<()> {
    if path.metadata().is_ok_and(|metadata| metadata.len() > MAX_LOG_SIZE) {
        let mut old = path.as_os_str().to_owned();
        old.push(".1");
        std::fs::rename(path, &old).map_err(Error::io(format!("rename {}", path.display())))?;
    }
    Ok(())
}

/// Rotates the large logs in a directory while they are being written: the last MiB of each replaces its `.1` file, and
/// the log is truncated. Writers append, so they need no notification. Blocks.
pub fn cap_logs(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let is_log = path.extension().is_some_and(|it| it == "log" || it == "console");
        if is_log
            && entry.metadata().is_ok_and(|metadata| metadata.len() > MAX_LOG_SIZE)
            && let Err(error) = copy_and_truncate(&path)
        {
            tracing::warn!("can't rotate {}: {error}", path.display());
        }
    }
}

fn copy_and_truncate(path: &Path) -> io::Result<()> {
    let last = tail(path, 0, MAX_LOG_SIZE)?;
    // Truncate first, to free space if the log has filled the file system.
    OpenOptions::new().write(true).open(path)?.set_len(0)?;
    let mut old = path.as_os_str().to_owned();
    old.push(".1");
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o640).open(old)?.write_all(&last)
}

fn append(path: &Path) -> Result<File> {
    OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o640)
        .open(path)
        .map_err(Error::io(format!("write {}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_log_is_rotated_and_one_old_one_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let (path, old) = (dir.path().join("vm1.log"), dir.path().join("vm1.log.1"));
        rotate(&path).unwrap();
        std::fs::write(&path, "short").unwrap();
        rotate(&path).unwrap();
        assert!(path.exists() && !old.exists());
        for byte in *b"ab" {
            std::fs::write(&path, vec![byte; MAX_LOG_SIZE as usize + 1]).unwrap();
            rotate(&path).unwrap();
            assert!(!path.exists());
            assert_eq!(std::fs::read(&old).unwrap()[0], byte);
        }
    }

    #[test]
    fn a_log_is_capped_while_it_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let [path, old, short] = ["vm1.console", "vm1.console.1", "vm1.log"].map(|name| dir.path().join(name));
        std::fs::write(&short, "short").unwrap();
        let mut log = append(&path).unwrap();
        log.write_all(&vec![b'a'; 3 * MAX_LOG_SIZE as usize]).unwrap();
        log.write_all(b"end").unwrap();
        let since = StartLog::from_now(path.clone());
        cap_logs(dir.path());
        log.write_all(b"more").unwrap();
        cap_logs(dir.path());
        let kept = std::fs::read(old).unwrap();
        assert!(kept.len() as u64 == MAX_LOG_SIZE && kept.ends_with(b"end"));
        assert_eq!(std::fs::read(path).unwrap(), b"more");
        assert_eq!(since.last_lines(), "more");
        assert_eq!(std::fs::read(short).unwrap(), b"short");
    }

    #[test]
    fn the_log_of_a_start_is_what_was_written_since() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("vm1.log");
        let lines: Vec<String> = (1..=20).map(|n| format!("line {n}\n")).collect();
        std::fs::write(&path, lines.concat()).unwrap();
        let log = |from| StartLog { path: path.clone(), from }.last_lines();
        assert_eq!(log(0), lines[10..].concat().trim_end());
        assert_eq!(log(lines.concat().len() as u64), "");
        assert_eq!(tail(&path, 0, 8).unwrap(), b"line 20\n");
        assert_eq!(tail(&dir.path().join("none"), 0, 8).unwrap(), b"");
    }
}
