//! The blocking file operations of the file templates.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use base::Uuid;
use nix::libc::{O_DIRECT, O_NOFOLLOW};

use crate::error::{Error, Result, io};
use crate::{Attachment, DiskSpec, Health, MIB, space};

/// Separates the disk's id from its index in a file name.
const INFIX: &str = ".file.disk";
/// The suffix of a disk file that is still being created.
const UNFINISHED_SUFFIX: &str = ".new";

pub(super) fn create(disk: &DiskSpec) -> Result<()> {
    let path = locate(disk)?;
    let dir = instance_dir(disk)?;
    if let Some(bytes) = length(&path)? {
        if bytes != disk.size_mib.saturating_mul(MIB) {
            return Err(Error::OtherSize { path, bytes, wanted_mib: disk.size_mib });
        }
        // An earlier attempt may have been interrupted before this sync.
        return sync_dir(&dir);
    }
    check_free_space(&path, disk.size_mib)?;
    create_dir_synced(&dir)?;
    // A crash leaves either the temporary file, which the next attempt overwrites, or the complete disk.
    let unfinished = unfinished(&path);
    let created = (|| {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .custom_flags(O_NOFOLLOW)
            .open(&unfinished)?;
        file.set_len(disk.size_mib.saturating_mul(MIB))?;
        file.sync_all()?;
        fs::rename(&unfinished, &path)
    })();
    if let Err(source) = created {
        // Report the original error. A leftover file is overwritten by the next attempt or found by `orphans`.
        let _ = fs::remove_file(&unfinished);
        return Err(io("create", &path)(source));
    }
    sync_dir(&dir)
}

pub(super) fn remove(disk: &DiskSpec) -> Result<()> {
    let path = locate(disk)?;
    let dir = instance_dir(disk)?;
    length(&path)?;
    for path in [unfinished(&path), path] {
        match fs::remove_file(&path) {
            Err(error) if !is_not_found(&error) => return Err(io("remove", &path)(error)),
            _ => {}
        }
    }
    let remaining = match fs::remove_dir(&dir) {
        // The directory holds other disks of the instance, or foreign files.
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => &dir,
        Err(error) if !is_not_found(&error) => return Err(io("remove the directory", &dir)(error)),
        _ => &disk.dir,
    };
    // Sync even if nothing was removed: an earlier attempt may have been interrupted before this.
    match sync_dir(remaining) {
        Err(Error::Io { source, .. }) if is_not_found(&source) => Ok(()),
        result => result,
    }
}

/// Moves a disk's file into the directory for its instance's new name.
pub(super) fn rename(disk: &DiskSpec, renamed: &DiskSpec) -> Result<()> {
    let (from, to) = (locate(disk)?, locate(renamed)?);
    let (old, new) = (instance_dir(disk)?, instance_dir(renamed)?);
    if length(&from)?.is_none() && length(&to)?.is_none() {
        return Err(Error::Missing { path: from });
    }
    if length(&to)?.is_none() {
        create_dir_synced(&new)?;
        fs::rename(&from, &to).map_err(io("move", &from))?;
    }
    sync_dir(&new)?;
    match fs::remove_dir(&old) {
        // The instance's other disks have not been moved yet.
        Err(error) if is_not_found(&error) || error.kind() == ErrorKind::DirectoryNotEmpty => Ok(()),
        Err(error) => Err(io("remove the directory", &old)(error)),
        Ok(()) => sync_dir(&disk.dir),
    }
}

pub(super) fn grow(disk: &DiskSpec, size_mib: u64) -> Result<()> {
    let path = locate(disk)?;
    let bytes = length(&path)?.ok_or_else(|| Error::Missing { path: path.clone() })?;
    let wanted = size_mib.saturating_mul(MIB);
    if bytes > wanted {
        return Err(Error::Shrink { path, bytes, wanted_mib: size_mib });
    }
    if bytes < wanted {
        check_free_space(&path, (wanted - bytes).div_ceil(MIB))?;
    }
    // Sync even if the size is right: an earlier attempt may have been interrupted before its sync.
    let file = OpenOptions::new().write(true).custom_flags(O_NOFOLLOW).open(&path).map_err(io("open", &path))?;
    file.set_len(wanted).and_then(|()| file.sync_all()).map_err(io("grow", &path))
}

pub(super) fn activate(disk: &DiskSpec) -> Result<Attachment> {
    let path = locate(disk)?;
    let bytes = length(&path)?.ok_or_else(|| Error::Missing { path: path.clone() })?;
    // A larger file was grown by a job that has not committed the new size yet. With a smaller one, the guest's writes
    // past the end would be lost.
    if bytes < disk.size_mib.saturating_mul(MIB) {
        return Err(Error::OtherSize { path, bytes, wanted_mib: disk.size_mib });
    }
    let direct = supports_direct_io(&path).map_err(io("open", &path))?;
    if !direct {
        tracing::warn!(path = %path.display(), "the file system has no O_DIRECT: {disk} goes through the page cache");
    }
    Ok(Attachment { path, direct })
}

/// Returns whether the file can be opened with `O_DIRECT`, or an error if it cannot be opened at all.
fn supports_direct_io(path: &Path) -> io::Result<bool> {
    let open = |flags| OpenOptions::new().read(true).write(true).custom_flags(O_NOFOLLOW | flags).open(path);
    match open(O_DIRECT) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::InvalidInput => open(0).map(|_| false),
        Err(error) => Err(error),
    }
}

pub(super) fn check(disk: &DiskSpec) -> Result<Health> {
    let path = locate(disk)?;
    Ok(match length(&path) {
        Ok(Some(bytes)) if bytes == disk.size_mib.saturating_mul(MIB) => Health::Good,
        Ok(Some(bytes)) => Health::WrongSize { path, bytes, wanted_mib: disk.size_mib },
        Ok(None) => Health::Missing { path },
        Err(Error::NotADisk { path }) => Health::NotADisk { path },
        Err(error) => return Err(error),
    })
}

pub(super) fn allocated(disk: &DiskSpec) -> Result<u64> {
    let path = locate(disk)?;
    // The unit is the same in every file system (inode(7)).
    Ok(fs::symlink_metadata(&path).map_err(io("stat", &path))?.blocks() * 512)
}

pub(super) fn orphans(dir: &Path, known: &[DiskSpec]) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for instance in entries(dir)? {
        let Some(name) = instance.file_name().and_then(|name| name.to_str()) else { continue };
        for path in entries(&instance)? {
            let Some(id) = path.file_name().and_then(|name| name.to_str()).and_then(parse_disk_id) else { continue };
            if !known.iter().any(|disk| disk.id.0 == id && disk.instance == name && disk.dir == dir) {
                found.push(path);
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Returns whether the error means that the path does not exist.
fn is_not_found(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Returns the entries of a directory, or none if it does not exist.
fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Ok(entries) => entries
            .map(|entry| entry.map(|entry| entry.path()))
            .collect::<io::Result<_>>()
            .map_err(io("read the directory", dir)),
        Err(error) if is_not_found(&error) => Ok(Vec::new()),
        Err(error) => Err(io("read the directory", dir)(error)),
    }
}

/// Parses the disk id from the name of a finished or unfinished disk file.
fn parse_disk_id(name: &str) -> Option<Uuid> {
    let (id, index) = name.strip_suffix(UNFINISHED_SUFFIX).unwrap_or(name).split_once(INFIX)?;
    index.parse::<usize>().ok()?;
    Uuid::parse_str(id).ok()
}

/// Returns the directory of the disk's instance. Rejects a name that would escape the storage directory.
fn instance_dir(disk: &DiskSpec) -> Result<PathBuf> {
    if !disk.dir.is_absolute() {
        return Err(Error::RelativeDirectory { dir: disk.dir.clone() });
    }
    let name = Path::new(&disk.instance);
    let mut parts = name.components();
    match (parts.next(), parts.next()) {
        (Some(Component::Normal(only)), None) if only == disk.instance.as_str() && !disk.instance.contains('\0') => {
            Ok(disk.dir.join(name))
        }
        _ => Err(Error::BadInstanceName { instance: disk.instance.clone() }),
    }
}

/// Returns the path of the disk, or the path at which to create it. The file is matched by id, because the index in its
/// name is the one that the disk had when it was created.
fn locate(disk: &DiskSpec) -> Result<PathBuf> {
    let dir = instance_dir(disk)?;
    let default_path = dir.join(format!("{}{INFIX}{}", disk.id, disk.index));
    if fs::symlink_metadata(&default_path).is_ok() {
        return Ok(default_path);
    }
    let moved = entries(&dir)?.into_iter().find(|path| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        !name.ends_with(UNFINISHED_SUFFIX) && parse_disk_id(name) == Some(disk.id.0)
    });
    Ok(moved.unwrap_or(default_path))
}

fn unfinished(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(UNFINISHED_SUFFIX);
    PathBuf::from(name)
}

/// Returns the file's length in bytes, or `None` if it does not exist.
fn length(path: &Path) -> Result<Option<u64>> {
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_file() => Ok(Some(meta.len())),
        Ok(_) => Err(Error::NotADisk { path: path.to_owned() }),
        Err(error) if is_not_found(&error) => Ok(None),
        Err(error) => Err(io("stat", path)(error)),
    }
}

/// Checks that `needed_mib` are free. A sparse file takes no space at first, but its guest will fill it.
fn check_free_space(path: &Path, needed_mib: u64) -> Result<()> {
    let available_mib = space(path)?.free_mib;
    if needed_mib > available_mib {
        return Err(Error::NoSpace { path: path.to_owned(), needed_mib, available_mib });
    }
    Ok(())
}

/// Creates a directory and its missing ancestors, and syncs each.
fn create_dir_synced(path: &Path) -> Result<()> {
    match fs::DirBuilder::new().mode(0o750).create(path) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let Some(parent) = path.parent() else { return Err(io("create the directory", path)(error)) };
            create_dir_synced(parent)?;
            return create_dir_synced(path);
        }
        // Sync it anyway: it may have been created just before a crash.
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => {}
        Err(error) => return Err(io("create the directory", path)(error)),
    }
    path.parent().map_or(Ok(()), sync_dir)
}

fn sync_dir(path: &Path) -> Result<()> {
    fs::File::open(path).and_then(|dir| dir.sync_all()).map_err(io("sync the directory", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn support_for_o_direct_is_detected() {
        let disk = tempfile::NamedTempFile::new().unwrap();
        assert!(supports_direct_io(disk.path()).unwrap());
        // procfs does not support `O_DIRECT` on any kernel.
        assert!(!supports_direct_io(Path::new("/proc/self/comm")).unwrap());
        assert!(supports_direct_io(Path::new("/proc/self/nosuch")).is_err());
    }
}
