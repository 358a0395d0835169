//! Atomic replacement of files, fsync of directories, and blocking calls from async code.

use std::any::Any;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Which kind of crash a write must survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// A crash of the process. Nothing is synced, so after a power failure the file may be old or empty.
    Volatile,
    /// A power failure. The file and its directory are synced before the call returns.
    Durable,
}

/// Replaces the file at `path`. A concurrent reader sees either the old content or the new one, never a part.
///
/// The content is first written to `.NAME.new` in the same directory, with the permissions `mode` less the umask.
/// Callers must not write the same path concurrently.
/// After an error the old file is intact, unless only the final sync of the directory failed.
pub fn atomic_write(path: &Path, content: impl AsRef<[u8]>, mode: u32, durability: Durability) -> io::Result<()> {
    write(path, content.as_ref(), mode, durability == Durability::Durable)
}

fn write(path: &Path, content: &[u8], mode: u32, sync: bool) -> io::Result<()> {
    let mut name = OsString::from(".");
    name.push(path.file_name().ok_or(io::ErrorKind::InvalidInput)?);
    name.push(".new");
    let temporary = path.with_file_name(name);
    // A leftover is never reused: it would keep its own mode, and could be a symbolic link.
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
    let written = file.write_all(content).and_then(|()| if sync { file.sync_all() } else { Ok(()) });
    if let Err(error) = written.and_then(|()| fs::rename(&temporary, path)) {
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    if sync { sync_parent(path) } else { Ok(()) }
}

/// Makes the entries of a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Makes the creation, renaming or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_dir(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

/// Runs `work` on a blocking thread, where it continues if the caller is cancelled. A panic is propagated.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match run_erased(Box::new(move || Box::new(work()))).await.downcast() {
        Ok(result) => *result,
        Err(_) => unreachable!("the work returns a T"),
    }
}

/// Not generic, because tokio's code for a task is compiled again for each type of work.
async fn run_erased(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> Box<dyn Any + Send> {
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down and will drop the caller, which must not take that for a failure of the work.
        Err(Err(_)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[tokio::test]
    #[should_panic(expected = "in the work")]
    async fn a_panic_of_blocking_work_reaches_the_caller() {
        blocking::<()>(|| panic!("in the work")).await;
    }

    #[test]
    fn a_reader_keeps_the_old_content_and_a_leftover_link_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("key"), dir.path().join("other"));
        fs::write(&path, "old").unwrap();
        fs::write(&other, "other").unwrap();
        symlink(&other, dir.path().join(".key.new")).unwrap();
        let reader = File::open(&path).unwrap();

        atomic_write(&path, "new", 0o600, Durability::Durable).unwrap();

        assert_eq!(io::read_to_string(reader).unwrap(), "old");
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::read_to_string(&other).unwrap(), "other");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn a_failed_write_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("directory");
        fs::create_dir(&path).unwrap();
        let error = atomic_write(&path, "new", 0o644, Durability::Volatile).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
