//! The files in the state and run directories that both the guard and the daemon use.

use std::fs::{File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// Where a node's identity is in its state directory.
pub fn identity_dir(state_dir: &Path) -> PathBuf {
    state_dir.join("identity")
}

/// A file in a node's state directory with the length of the cluster's leases: elections, and how patient a guard is, follow
/// from it.
pub fn lease_mark(state_dir: &Path) -> PathBuf {
    state_dir.join("lease")
}

/// How long leases are, milliseconds, as far as the node with this state directory knows.
pub fn noted_lease(state_dir: &Path) -> u32 {
    let noted = std::fs::read_to_string(lease_mark(state_dir)).ok().and_then(|text| text.trim().parse().ok());
    noted.unwrap_or(model::LEASE_MS)
}

/// The file that is locked where two daemons may not share a folder.
pub fn lock_file(dir: &Path) -> PathBuf {
    dir.join("lock")
}

/// Locks a file that is there for that, and writes down who did. `None`: somebody has it.
pub fn try_lock(path: &Path) -> io::Result<Option<File>> {
    let mut file = File::options().create(true).truncate(false).write(true).open(path)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Ok(None),
        Err(TryLockError::Error(error)) => return Err(error),
    }
    file.set_len(0)?;
    writeln!(file, "{}", std::process::id())?;
    Ok(Some(file))
}

/// Who has [locked](try_lock) a file, if somebody has: the process, if it has come to write that down.
pub(crate) fn holder(path: &Path) -> io::Result<Option<Option<i32>>> {
    let file = match File::options().read(true).write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(None),
        Err(TryLockError::WouldBlock) => Ok(Some(io::read_to_string(file)?.trim().parse().ok())),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_a_lock_is_known() {
        let dir = tempfile::tempdir().unwrap();
        let path = lock_file(dir.path());
        assert_eq!(holder(&path).unwrap(), None);
        let file = try_lock(&path).unwrap().unwrap();
        assert_eq!(holder(&path).unwrap(), Some(Some(std::process::id() as i32)));
        assert!(try_lock(&path).unwrap().is_none());
        drop(file);
        assert_eq!(holder(&path).unwrap(), None, "a former holder does not count");
    }
}
