//! The files of a package, as they will lie on the machine. Owners are all root: `dpkg-deb` is told so.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;

use crate::tools;

/// A folder that stands for `/`. Paths in it are given without the first slash.
pub struct Tree(PathBuf);

impl Tree {
    /// One in this folder, which is made with the first file.
    pub fn new(root: &Path) -> Self {
        Self(root.to_owned())
    }

    /// Where it is.
    pub fn root(&self) -> &Path {
        &self.0
    }

    /// Where a file is, in a folder that is made if it isn't there.
    pub fn place(&self, path: &str) -> anyhow::Result<PathBuf> {
        let place = self.0.join(path);
        let folder = place.parent().unwrap_or(&self.0);
        fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        Ok(place)
    }

    /// Writes a file.
    pub fn file(&self, path: &str, mode: u32, content: impl AsRef<[u8]>) -> anyhow::Result<()> {
        let place = self.place(path)?;
        fs::write(&place, content)
            .and_then(|()| fs::set_permissions(&place, Permissions::from_mode(mode)))
            .with_context(|| format!("cannot write {}", place.display()))
    }

    /// Makes a symbolic link.
    pub fn link(&self, target: &str, path: &str) -> anyhow::Result<()> {
        let place = self.place(path)?;
        symlink(target, &place).with_context(|| format!("cannot create the link {}", place.display()))
    }

    /// Compresses files in the way that Debian's policy wants for documents. Their names get `.gz`.
    pub fn compress<P: AsRef<Path>>(&self, paths: &[P]) -> anyhow::Result<()> {
        tools::output(
            Command::new("gzip").current_dir(&self.0).args(["-9n", "--"]).args(paths.iter().map(AsRef::as_ref)),
            "gzip",
        )?;
        Ok(())
    }

    /// The files in it, without folders and links, in order.
    pub fn files(&self) -> anyhow::Result<Vec<String>> {
        let mut found = Vec::new();
        let mut folders = vec![self.0.clone()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(&folder).with_context(|| format!("cannot list {}", folder.display()))? {
                let entry = entry?;
                let kind = entry.file_type()?;
                if kind.is_dir() {
                    folders.push(entry.path());
                } else if kind.is_file() {
                    found.push(entry.path().strip_prefix(&self.0)?.to_string_lossy().into_owned());
                }
            }
        }
        found.sort();
        Ok(found)
    }
}
