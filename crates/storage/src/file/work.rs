//! The blocking file operations of the file templates.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use model::Uuid;
use nix::libc::{O_DIRECT, O_NOFOLLOW};

use crate::error::{Error, Result, io};
use crate::{Attachment, DiskSpec, Health, MIB, space};

/// Separates the disk's id from its index in a file name.
const INFIX: &str = ".file.disk";
/// The suffix of a disk file that is still being created.
const UNFINISHED: &str = ".new";

pub(super) fn create(disk: &DiskSpec) -> Result<()> {
    let path = locate(disk)?;
    let folder = instance_folder(disk)?;
    if let Some(bytes) = length(&path)? {
        exactly(&path, bytes, disk.size_mib)?;
        // An earlier attempt may have been interrupted before this sync.
        return sync_folder(&folder);
    }
    room(&path, disk.size_mib)?;
    make_folder(&folder)?;
    // A crash leaves either the temporary file, which the next attempt overwrites, or the complete disk.
    let unfinished = unfinished(&path);
    let made = (|| {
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
    if let Err(source) = made {
        // Report the original error. A leftover file is overwritten by the next attempt or found by `orphans`.
        let _ = fs::remove_file(&unfinished);
        return Err(io("create", &path)(source));
    }
    sync_folder(&folder)
}

pub(super) fn remove(disk: &DiskSpec) -> Result<()> {
    let path = locate(disk)?;
    let folder = instance_folder(disk)?;
    length(&path)?;
    for path in [unfinished(&path), path] {
        match fs::remove_file(&path) {
            Err(error) if !absent(&error) => return Err(io("remove", &path)(error)),
            _ => {}
        }
    }
    let remaining = match fs::remove_dir(&folder) {
        // The directory holds other disks of the instance, or foreign files.
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => &folder,
        Err(error) if !absent(&error) => return Err(io("remove the directory", &folder)(error)),
        _ => &disk.folder,
    };
    // Sync even if nothing was removed: an earlier attempt may have been interrupted before this.
    match sync_folder(remaining) {
        Err(Error::Io { source, .. }) if absent(&source) => Ok(()),
        result => result,
    }
}

/// Moves a disk's file into the directory for its instance's new name.
pub(super) fn rename(disk: &DiskSpec, renamed: &DiskSpec) -> Result<()> {
    let (from, to) = (locate(disk)?, locate(renamed)?);
    let (old, new) = (instance_folder(disk)?, instance_folder(renamed)?);
    if length(&from)?.is_none() && length(&to)?.is_none() {
        return Err(Error::Missing { path: from });
    }
    if length(&to)?.is_none() {
        make_folder(&new)?;
        fs::rename(&from, &to).map_err(io("move", &from))?;
    }
    sync_folder(&new)?;
    match fs::remove_dir(&old) {
        // The instance's other disks have not been moved yet.
        Err(error) if absent(&error) || error.kind() == ErrorKind::DirectoryNotEmpty => Ok(()),
        Err(error) => Err(io("remove the directory", &old)(error)),
        Ok(()) => sync_folder(&disk.folder),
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
        room(&path, (wanted - bytes).div_ceil(MIB))?;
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
    let direct = opens_direct(&path).map_err(io("open", &path))?;
    if !direct {
        tracing::warn!(path = %path.display(), "the file system has no O_DIRECT: {disk} goes through the page cache");
    }
    Ok(Attachment { path, direct })
}

/// Returns whether the file can be opened with `O_DIRECT`, or an error if it cannot be opened at all.
fn opens_direct(path: &Path) -> io::Result<bool> {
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

pub(super) fn orphans(folder: &Path, known: &[DiskSpec]) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for instance in entries(folder)? {
        let Some(name) = instance.file_name().and_then(|name| name.to_str()) else { continue };
        for path in entries(&instance)? {
            let Some(id) = path.file_name().and_then(|name| name.to_str()).and_then(disk_of) else { continue };
            if !known.iter().any(|disk| disk.id.0 == id && disk.instance == name && disk.folder == folder) {
                found.push(path);
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Returns whether the error means that the path does not exist.
fn absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Returns the entries of a directory, or none if it does not exist.
fn entries(folder: &Path) -> Result<Vec<PathBuf>> {
    match fs::read_dir(folder) {
        Ok(entries) => entries
            .map(|entry| entry.map(|entry| entry.path()))
            .collect::<io::Result<_>>()
            .map_err(io("read the directory", folder)),
        Err(error) if absent(&error) => Ok(Vec::new()),
        Err(error) => Err(io("read the directory", folder)(error)),
    }
}

/// Parses the disk id from the name of a finished or unfinished disk file.
fn disk_of(name: &str) -> Option<Uuid> {
    let (id, place) = name.strip_suffix(UNFINISHED).unwrap_or(name).split_once(INFIX)?;
    place.parse::<usize>().ok()?;
    Uuid::parse_str(id).ok()
}

/// Returns the directory of the disk's instance. Rejects a name that would escape the storage directory.
fn instance_folder(disk: &DiskSpec) -> Result<PathBuf> {
    if !disk.folder.is_absolute() {
        return Err(Error::RelativeFolder { folder: disk.folder.clone() });
    }
    let name = Path::new(&disk.instance);
    let mut parts = name.components();
    match (parts.next(), parts.next()) {
        (Some(Component::Normal(only)), None) if only == disk.instance.as_str() && !disk.instance.contains('\0') => {
            Ok(disk.folder.join(name))
        }
        _ => Err(Error::BadInstanceName { instance: disk.instance.clone() }),
    }
}

/// Returns the path of the disk, or the path at which to create it. The file is matched by id, because the index in its
/// name is the one that the disk had when it was created.
fn locate(disk: &DiskSpec) -> Result<PathBuf> {
    let folder = instance_folder(disk)?;
    let usual = folder.join(format!("{}{INFIX}{}", disk.id, disk.index));
    if fs::symlink_metadata(&usual).is_ok() {
        return Ok(usual);
    }
    let moved = entries(&folder)?.into_iter().find(|path| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        !name.ends_with(UNFINISHED) && disk_of(name) == Some(disk.id.0)
    });
    Ok(moved.unwrap_or(usual))
}

fn unfinished(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(UNFINISHED);
    PathBuf::from(name)
}

/// Returns the file's length in bytes, or `None` if it does not exist.
fn length(path: &Path) -> Result<Option<u64>> {
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_file() => Ok(Some(meta.len())),
        Ok(_) => Err(Error::NotADisk { path: path.to_owned() }),
        Err(error) if absent(&error) => Ok(None),
        Err(error) => Err(io("stat", path)(error)),
    }
}

fn exactly(path: &Path, bytes: u64, wanted_mib: u64) -> Result<()> {
    if bytes == wanted_mib.saturating_mul(MIB) {
        Ok(())
    } else {
        Err(Error::OtherSize { path: path.to_owned(), bytes, wanted_mib })
    }
}

/// Checks that `needed_mib` are free. A sparse file takes no space at first, but its guest will fill it.
fn room(path: &Path, needed_mib: u64) -> Result<()> {
    let available_mib = space(path)?.free_mib;
    if needed_mib > available_mib {
        return Err(Error::NoSpace { path: path.to_owned(), needed_mib, available_mib });
    }
    Ok(())
}

/// Creates a directory and its missing ancestors, and syncs each.
fn make_folder(path: &Path) -> Result<()> {
    match fs::DirBuilder::new().mode(0o750).create(path) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let Some(parent) = path.parent() else { return Err(io("create the directory", path)(error)) };
            make_folder(parent)?;
            return make_folder(path);
        }
        // Sync it anyway: it may have been created just before a crash.
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => {}
        Err(error) => return Err(io("create the directory", path)(error)),
    }
    path.parent().map_or(Ok(()), sync_folder)
}

fn sync_folder(path: &Path) -> Result<()> {
    fs::File::open(path).and_then(|folder| folder.sync_all()).map_err(io("sync the directory", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_without_direct_access_is_told_from_one_with_it() {
        let disk = tempfile::NamedTempFile::new().unwrap();
        assert!(opens_direct(disk.path()).unwrap());
        // procfs does not support `O_DIRECT` on any kernel.
        assert!(!opens_direct(Path::new("/proc/self/comm")).unwrap());
        assert!(opens_direct(Path::new("/proc/self/nosuch")).is_err());
    }
}
