//! A directory of this node, which may be on a network file system or a removable disk.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Component, Path, PathBuf};

use model::backup::{Access, NodeDirectory, Share, Space};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use super::{Entry, FileSystem, is_missing, removable, share};
use crate::error::{ErrorKind, Result};
use crate::store::throttle::Throttle;

/// The unit in which a file is written, in bytes.
const WRITE_SIZE: usize = 256 << 10;

pub(in crate::store) struct Local {
    root: PathBuf,
    throttle: Throttle,
    /// Keeps a removable disk or a share mounted.
    mount: Option<File>,
}

impl Local {
    pub fn new(root: &Path, throttle: Throttle) -> Result<Self> {
        if !root.is_absolute() {
            return Err(ErrorKind::Invalid.because(format!("{} is not an absolute path", root.display())));
        }
        Ok(Self { root: root.to_owned(), throttle, mount: None })
    }

    /// Mounts the directory's disk, if it is on a removable one.
    pub fn of_node(directory: &NodeDirectory, access: Access, throttle: Throttle) -> Result<Self> {
        let Some(disk) = directory.disk else { return Self::new(Path::new(&directory.path), throttle) };
        Ok(Self::within(removable::mount(disk, access == Access::ReadOnly)?, &directory.path, throttle))
    }

    /// Mounts the share.
    pub fn of_share(share: &Share, access: Access, throttle: Throttle) -> Result<Self> {
        Ok(Self::within(share::mount(share, access == Access::ReadOnly)?, &share.path, throttle))
    }

    fn within(mount: File, path: &str, throttle: Throttle) -> Self {
        Self { root: format!("/proc/self/fd/{}/{path}", mount.as_raw_fd()).into(), throttle, mount: Some(mount) }
    }

    /// The path may come from another node.
    fn resolve(&self, path: &str) -> io::Result<PathBuf> {
        if !Path::new(path).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path leads out of the repository"));
        }
        Ok(self.root.join(path))
    }
}

impl FileSystem for Local {
    fn create_root(&self) -> io::Result<()> {
        let missing: Vec<_> = self.root.ancestors().take_while(|path| !path.exists()).collect();
        DirBuilder::new().recursive(true).mode(0o700).create(&self.root)?;
        missing.into_iter().try_for_each(fsutil::sync_parent)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        let path = self.resolve(path)?;
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            // Whoever created it may not have synced it yet.
            _ => fsutil::sync_parent(&path),
        }
    }

    fn list(&self, path: &str) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(self.resolve(path)?)? {
            let entry = entry?;
            let meta = match entry.metadata() {
                // Removed since the directory was read.
                Err(error) if is_missing(&error) => continue,
                meta => meta?,
            };
            if let Ok(name) = entry.file_name().into_string()
                && (meta.is_file() || meta.is_dir())
            {
                entries.push(Entry { name, is_directory: meta.is_dir(), size: meta.len(), modified: meta.mtime() });
            }
        }
        Ok(entries)
    }

    fn size(&self, path: &str) -> io::Result<u64> {
        fs::metadata(self.resolve(path)?).map(|meta| meta.len())
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        let file = File::open(self.resolve(path)?)?;
        let range = range.map_or_else(|| file.metadata().map(|meta| 0..meta.len()), Ok)?;
        let mut content = super::buffer_for(&range)?;
        self.throttle.wait(content.len());
        file.read_exact_at(&mut content, range.start).map(|()| content)
    }

    fn write(&self, path: &str, content: &[u8]) -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(self.resolve(path)?)?;
        // Guests may use the same device, and the sync of a whole pack would fill its queue. Network file systems have
        // the major number 0.
        let may_delay_guests = self.mount.is_none() && nix::sys::stat::major(file.metadata()?.dev()) != 0;
        for part in content.chunks(WRITE_SIZE) {
            self.throttle.wait(part.len());
            file.write_all(part)?;
            if may_delay_guests {
                crate::priority::write_back(&file)?;
            }
        }
        file.sync_all()?;
        // A backup must not push the guests' data out of the page cache.
        let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let to = self.resolve(to)?;
        fs::rename(self.resolve(from)?, &to).and_then(|()| fsutil::sync_parent(&to))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.resolve(path)?;
        fs::remove_file(&path).and_then(|()| fsutil::sync_parent(&path))
    }

    fn space(&self) -> io::Result<Option<Space>> {
        let space = nix::sys::statvfs::statvfs(&self.root)?;
        Ok(Space::from_blocks(space.fragment_size(), space.blocks(), space.blocks_free(), space.blocks_available()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_leads_out_of_the_repository() {
        let dir = tempfile::tempdir().unwrap();
        let files = Local::new(&dir.path().join("repo"), Throttle::default()).unwrap();
        files.create_root().unwrap();
        files.write("inside", b"x").unwrap();
        for path in ["../outside", dir.path().join("outside").to_str().unwrap()] {
            assert_eq!(files.write(path, b"x").unwrap_err().kind(), io::ErrorKind::InvalidInput);
            assert_eq!(files.rename("inside", path).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        }
    }
}
